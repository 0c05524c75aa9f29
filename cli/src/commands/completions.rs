//! `odradek completions`: a short script for each shell, and the candidates that the script requests on every Tab.
//!
//! clap completes commands, flags and fixed values; `names` adds those of the cluster. A request never fails and prints no error.

mod bash;
mod names;

use std::ffi::{OsStr, OsString};
use std::sync::{Arc, OnceLock};

use clap::{Arg, Command, CommandFactory};
use clap_complete::engine::{self, ArgValueCompleter};
use odradek_client::error::ClientError;
use odradek_terminal::output;

use self::bash::BashLine;
use self::names::NameKind;
use crate::args::{Args, Shell};

/// The argument under the cursor if it takes names, with the part of the name that is typed.
type NameRequest = Arc<OnceLock<(NameKind, String)>>;

/// A word for the position of the cursor.
struct Candidate {
    word: String,
    /// One line, or empty.
    help: String,
}

/// Prints the shell's script.
pub fn execute(shell: Shell) -> Result<(), ClientError> {
    output::verbatim(match shell {
        Shell::Bash => include_str!("completions/odradek.bash"),
        Shell::Zsh => include_str!("completions/odradek.zsh"),
        Shell::Fish => include_str!("completions/odradek.fish"),
    })
}

/// Prints the candidates for the last of `words`. bash passes the whole line instead, and the text that it will replace.
pub async fn complete(shell: Shell, words: Vec<String>) -> Result<(), ClientError> {
    let lines: Vec<String> = match (shell, words.as_slice()) {
        (_, []) => Vec::new(),
        (Shell::Bash, [line, rest @ ..]) => {
            let line = BashLine::parse(line);
            let replaced = rest.first().map_or("", String::as_str);
            candidates(&line.words).await.iter().filter_map(|found| line.replacement(replaced, &found.word)).collect()
        }
        (Shell::Zsh, _) => {
            let line = |found: &Candidate| found.line(found.word.replace('\\', r"\\").replace(':', r"\:"), ':');
            candidates(&words).await.iter().map(line).collect()
        }
        (Shell::Fish, _) => candidates(&words).await.iter().map(|found| found.line(found.word.clone(), '\t')).collect(),
    };
    let _ = output::verbatim(&lines.into_iter().map(|line| line + "\n").collect::<String>());
    odradek_operations::sign_in::SignInSession::finish_refreshes();
    // The runtime would wait for a name lookup that has not returned.
    std::process::exit(0)
}

impl Candidate {
    fn line(&self, word: String, separator: char) -> String {
        if self.help.is_empty() { word } else { format!("{word}{separator}{}", self.help) }
    }
}

async fn candidates(words: &[String]) -> Vec<Candidate> {
    let Some((current, earlier)) = words.split_last() else { return Vec::new() };
    let request = NameRequest::default();
    let mut command = with_names(Args::command(), "", &request);
    let arguments = words.iter().map(OsString::from).collect();
    let dir = std::env::current_dir().ok();
    let fixed = engine::complete(&mut command, arguments, earlier.len(), dir.as_deref()).unwrap_or_default();
    let fixed = fixed.iter().map(|found| {
        let help = found.get_help().map(ToString::to_string).unwrap_or_default();
        let help = help.lines().next().and_then(|line| line.split(". ").next()).unwrap_or_default().to_owned();
        Candidate { word: found.get_value().to_string_lossy().into_owned(), help }
    });
    let (flags, mut found): (Vec<_>, Vec<_>) = fixed.partition(|found| found.word.starts_with('-'));
    // Flags would bury the names and commands.
    if current.starts_with('-') || found.is_empty() && request.get().is_none() {
        found.extend(flags);
    }
    if let Some((kind, typed)) = request.get() {
        // Such as `--topic=` or `1,2,`.
        let prefix = current.strip_suffix(typed.as_str()).unwrap_or_default();
        let names = names::list(*kind, typed, earlier).await.into_iter().filter(|name| name.starts_with(typed));
        found.extend(names.map(|name| Candidate { word: format!("{prefix}{name}"), help: String::new() }));
    }
    found.retain(|found| !found.word.is_empty() && !found.word.contains(char::is_control));
    found
}

/// Makes the arguments that take names report to `request`. clap's completers cannot await the cluster themselves.
fn with_names(command: Command, parent: &str, request: &NameRequest) -> Command {
    let path = format!("{parent}/{}", command.get_name());
    let report = |arg: Arg| {
        let Some(kind) = NameKind::of(&path, &arg) else { return arg };
        let request = request.clone();
        arg.add(ArgValueCompleter::new(move |typed: &OsStr| {
            if let Some(typed) = typed.to_str().filter(|typed| !typed.starts_with('-')) {
                let _ = request.set((kind, typed.to_owned()));
            }
            Vec::new()
        }))
    };
    command.mut_args(report).mut_subcommands(|subcommand| with_names(subcommand, &path, request))
}
