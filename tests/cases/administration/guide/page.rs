//! The commands of a guide page, and the comparison of their shown output with the printed one.

use anyhow::{Context, bail, ensure};
use odradek_tests::cluster::repository;

use super::script;

/// The directory of the pages' scripts, from the top of the repository.
pub(super) const SCRIPTS: &str = "tests/cases/administration/guide/scripts";

/// Languages of blocks that are shown and not run. `bash` is for commands that no test can run.
const NOT_RUN: [&str; 12] =
    ["text", "properties", "yaml", "toml", "ini", "json", "python", "java", "go", "js", "dockerfile", "bash"];

/// A page of the guide, or a section of one.
pub struct GuidePage {
    pub(super) name: String,
    /// A section keeps the numbers of its lines: all lines before it are empty.
    pub(super) text: String,
    pub(super) steps: Vec<GuideStep>,
}

impl GuidePage {
    /// Reads a page together with its [`script`].
    pub fn read(name: &str) -> anyhow::Result<Self> {
        let text = std::fs::read_to_string(repository().join("docs/guide").join(name));
        let mut page = Self::parse(name, text.context(name.to_owned())?)?;
        let path = repository().join(SCRIPTS).join(name).with_extension("txt");
        if path.exists() {
            let merged = script::merge(&std::fs::read_to_string(&path)?, page.steps);
            page.steps = merged.with_context(|| path.display().to_string())?;
        }
        Ok(page)
    }

    pub(super) fn parse(name: &str, text: String) -> anyhow::Result<Self> {
        Ok(Self { name: name.to_owned(), steps: steps(&text).context(name.to_owned())?, text })
    }

    /// The part below a heading, with its subsections.
    pub fn section(&self, title: &str) -> anyhow::Result<Self> {
        let mut text = String::new();
        let mut level = None;
        let mut is_code = false;
        for line in self.text.lines() {
            is_code ^= line.starts_with("```");
            let depth = if is_code { 0 } else { line.len() - line.trim_start_matches('#').len() };
            match level {
                Some(level) if (1..=level).contains(&depth) => break,
                Some(_) => text += line,
                None if depth > 0 && line[depth..].trim() == title => level = Some(depth),
                None => {}
            }
            text.push('\n');
        }
        ensure!(level.is_some(), "{} has no heading {title:?}", self.name);

        let first = text.len() - text.trim_start_matches('\n').len();
        let lines = first + 1..=text.lines().count();
        let steps = self.steps.iter().filter(|step| lines.contains(&step.line)).cloned().collect();
        Ok(Self { name: self.name.clone(), text, steps })
    }

    pub fn commands(&self) -> impl Iterator<Item = &str> {
        self.steps.iter().map(|step| step.command.as_str())
    }

    /// Says where a step is written, for an error message.
    pub(super) fn origin(&self, step: &GuideStep) -> String {
        match step.script_line {
            Some(line) => format!("{SCRIPTS}/{}:{line}", self.name.replace(".md", ".txt")),
            None => format!("{}:{}", self.name, step.line),
        }
    }

    /// The text of each block of this language.
    pub fn blocks_of(&self, language: &str) -> Vec<String> {
        // `parse` has accepted the blocks.
        let found = blocks(&self.text).unwrap_or_default().into_iter().filter(|(found, _)| found == language);
        found.map(|(_, lines)| lines.iter().map(|(_, line)| format!("{line}\n")).collect()).collect()
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct GuideStep {
    /// Of the page, from 1.
    pub line: usize,
    /// The line in the page's script, if the page does not show this command.
    pub script_line: Option<usize>,
    pub command: String,
    /// `None`: the page shows no output.
    pub shown: Option<Vec<String>>,
    /// Whether the command is repeated until it prints what is shown.
    pub is_repeated: bool,
    /// The exit status that the command must have.
    pub status: u8,
}

impl GuideStep {
    fn new(line: usize, command: String, shown: Option<Vec<String>>) -> Self {
        Self { line, script_line: None, is_repeated: command.contains("# until"), command, shown, status: 0 }
    }
}

/// The language of a fenced block with its lines, which are numbered from 1.
type FencedBlock<'a> = (String, Vec<(usize, &'a str)>);

fn blocks(text: &str) -> anyhow::Result<Vec<FencedBlock<'_>>> {
    let mut blocks = Vec::new();
    let mut open: Option<FencedBlock<'_>> = None;
    for (number, line) in (1..).zip(text.lines()) {
        ensure!(!line.starts_with(' ') || !line.trim().starts_with("```"), "line {number}: an indented fence");
        match (line.strip_prefix("```"), open.take()) {
            (Some(language), None) => open = Some((language.to_owned(), Vec::new())),
            (Some(""), Some(block)) => blocks.push(block),
            (Some(_), Some(_)) => bail!("line {number}: a block begins in a block"),
            (None, Some((language, mut lines))) => {
                lines.push((number, line));
                open = Some((language, lines));
            }
            (None, None) => {}
        }
    }
    ensure!(open.is_none(), "the last block has no end");
    Ok(blocks)
}

pub(super) fn steps(text: &str) -> anyhow::Result<Vec<GuideStep>> {
    let mut steps = Vec::new();
    for (language, lines) in blocks(text)? {
        match language.as_str() {
            "console" => steps.extend(console(&lines)?),
            "sh" => {
                let command: Vec<&str> = lines.iter().map(|(_, line)| *line).collect();
                let line = lines.first().map_or(0, |(number, _)| *number);
                steps.push(GuideStep::new(line, command.join("\n"), None));
            }
            other if NOT_RUN.contains(&other) => {}
            other => bail!("blocks of `{other}` mean nothing in the guide: console, sh, {}", NOT_RUN.join(", ")),
        }
    }
    Ok(steps)
}

pub(super) fn console(lines: &[(usize, &str)]) -> anyhow::Result<Vec<GuideStep>> {
    let mut steps: Vec<GuideStep> = Vec::new();
    for (number, line) in lines {
        let last = steps.last_mut().and_then(|step| step.shown.as_mut().map(|shown| (&mut step.command, shown)));
        match (line.strip_prefix("$ "), line.strip_prefix("> "), last) {
            (Some(command), _, _) => {
                steps.push(GuideStep::new(*number, command.to_owned(), Some(Vec::new())));
            }
            (None, Some(more), Some((command, shown))) if shown.is_empty() => {
                command.push('\n');
                command.push_str(more);
            }
            (None, _, Some((_, shown))) => shown.push((*line).to_owned()),
            (None, _, None) => bail!("line {number}: a block of console begins with a command after `$ `"),
        }
    }
    Ok(steps)
}

// ---------------------------------------------------------------- what is shown, and what is printed

fn normal(line: &str) -> String {
    line.split_whitespace().collect::<Vec<_>>().join(" ").replace("...", "…")
}

fn normal_lines<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut lines: Vec<String> = lines.map(normal).collect();
    lines.truncate(lines.iter().rposition(|line| !line.is_empty()).map_or(0, |last| last + 1));
    lines
}

/// Whether `items` are what `pattern` says, an item that `is_any` being any number of items.
fn matches<P, T>(
    pattern: &[P],
    items: &[T],
    is_any: impl Fn(&P) -> bool + Copy,
    fits: impl Fn(&P, &T) -> bool + Copy,
) -> bool {
    // Where to go on from after the last that stood for any, should what follows not fit.
    let mut at = 0;
    let mut item = 0;
    let mut retry = None;
    while item < items.len() {
        if pattern.get(at).is_some_and(is_any) {
            at += 1;
            retry = Some((at, item));
        } else if pattern.get(at).is_some_and(|part| fits(part, &items[item])) {
            (at, item) = (at + 1, item + 1);
        } else if let Some((back_at, back_item)) = retry {
            (at, item) = (back_at, back_item + 1);
            retry = Some((back_at, back_item + 1));
        } else {
            return false;
        }
    }
    pattern[at..].iter().all(is_any)
}

fn line_matches(shown: &str, printed: &str) -> bool {
    let shown: Vec<char> = shown.chars().collect();
    let printed: Vec<char> = printed.chars().collect();
    matches(&shown, &printed, |part| *part == '…', |part, found| part == found)
}

pub(super) fn is_as_shown(shown: &[String], printed: &str) -> bool {
    let shown = normal_lines(shown.iter().map(String::as_str));
    let printed = normal_lines(printed.lines());
    matches(&shown, &printed, |line| line == "…", |line, found| line_matches(line, found))
}

#[test]
fn what_is_elided_may_be_anything() {
    let is = |shown: &str, printed: &str| is_as_shown(&shown.lines().map(str::to_owned).collect::<Vec<_>>(), printed);
    for (shown, printed) in [
        ("", "\n"),
        ("a  b", " a b\n"),
        ("took … ms", "took 5.2 ms"),
        ("a…c…e", "abcde"),
        ("first\n...\nlast", "first\nlast"),
        ("first\n…\nlast", "first\n1\nlast\n2\nlast\n"),
        ("…", "anything\nat all"),
    ] {
        assert!(is(shown, printed), "{shown:?} is {printed:?}");
    }
    for (shown, printed) in
        [("", "a"), ("a", ""), ("a", "b"), ("a…c", "abd"), ("first\n…\nlast", "first\nlast\n1"), ("… b", "a c\nb")]
    {
        assert!(!is(shown, printed), "{shown:?} is not {printed:?}");
    }
}

#[test]
fn pages_are_read_as_their_reader_does() -> anyhow::Result<()> {
    let text =
        "Text\n```console\n$ one\nout\n$ two <<END\n> in\n> END\n$ three\n```\n```sh\nfour\n```\n```text\nno\n```\n";
    let step = |line, command: &str, shown: Option<&[&str]>| {
        GuideStep::new(line, command.to_owned(), shown.map(|lines| lines.iter().map(|&line| line.into()).collect()))
    };
    let expected = [
        step(3, "one", Some(&["out"])),
        step(5, "two <<END\nin\nEND", Some(&[])),
        step(8, "three", Some(&[])),
        step(11, "four", None),
    ];
    assert_eq!(steps(text)?, expected);
    for wrong in ["```console\nout\n```", "```shell\nls\n```", "```sh\nls", " ```sh\n", "```sh\n```sh\n```"] {
        assert!(steps(wrong).is_err(), "{wrong:?}");
    }
    Ok(())
}

#[test]
fn a_section_ends_at_the_next_heading_of_its_level() -> anyhow::Result<()> {
    let text = "# Page\n## One\n```sh\n# no heading\n```\n### Below\n```yaml\na: b\n```\n## Two\n```sh\ntwo\n```\n";
    let page = GuidePage::parse("page.md", text.to_owned())?;
    let one = page.section("One")?;
    let two = page.section("Two")?;
    assert_eq!(one.commands().collect::<Vec<_>>(), ["# no heading"]);
    assert_eq!(one.blocks_of("yaml"), ["a: b\n"]);
    assert_eq!(two.steps, [GuideStep::new(12, "two".to_owned(), None)]);
    assert!(page.section("no heading").is_err());
    Ok(())
}
