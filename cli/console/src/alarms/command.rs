//! `odradek console alarm`: reads and changes the alarms in a console's directory, whether or not that console runs.

use std::path::Path;
use std::process::ExitCode;

use clap::Subcommand;
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::text::time;
use odradek_node::World;
use odradek_terminal::output::{self, OutputFormat, Page, Table};
use serde_json::{Value, json};

use super::channel::{AlarmChannel, ChannelDraft, ChannelKind, SECRET_VARIABLE, URL_VARIABLE, interval_text};
use super::delivery::deliver;
use super::engine::{AlarmEvent, SilenceFilter};
use super::files::AlarmFiles;
use super::message::AlarmMessage;
use super::outbox::ChannelRefusal;
use super::refusal::AlarmRefusal;
use super::rule::{AlarmRule, RuleDraft, duration_text, word};
use super::settings::{AlarmSettings, SettingsChange, SilenceDraft};
use super::state::AlarmState;
use super::withdrawal;
use super::wording::MessageLanguage::En;

#[derive(Debug, Subcommand)]
pub enum AlarmCommand {
    /// Show the alarms, rules, channels and silences.
    #[command(visible_alias = "ls")]
    List {
        #[arg(from_global)]
        output: OutputFormat,
    },
    /// Add a rule, or replace the rule of that name.
    #[command(after_help = "\
Examples:
  odradek console alarm add billing --kind lag --threshold 2m --match 'billing-*' --for 5m --level critical
  odradek console alarm add no-orders --kind rate-below --threshold 1 --match orders --for 10m")]
    Add(RuleDraft),
    /// Delete a rule.
    #[command(visible_alias = "rm")]
    Delete { name: String },
    /// Suppress alarm notifications for some time.
    #[command(after_help = "\
Example:
  odradek console alarm silence --rule broker-down --match 2 --for 2h --reason 'new disk'")]
    Silence(SilenceDraft),
    /// End a silence. `list` shows the ids.
    Unsilence { id: u64 },
    /// Add a channel, or replace the channel of that name.
    #[command(after_help = "\
The environment supplies the secrets: ODRADEK_ALARM_URL the webhook's URL, and ODRADEK_ALARM_SECRET the key of signatures, the
password for mail, or Alertmanager's bearer token.

Examples:
  ODRADEK_ALARM_URL=$(cat hook.txt) odradek console alarm add-channel ops --kind slack --remind 1h
  ODRADEK_ALARM_URL=http://alertmanager:9093 odradek console alarm add-channel pager --kind alertmanager --heartbeat 1m
  odradek console alarm add-channel night --kind mail --server mail.example.com:587 --from kafka@example.com --to ops@example.com")]
    AddChannel(ChannelDraft),
    /// Delete a channel with its waiting messages, and withdraw its alarms.
    DeleteChannel { name: String },
    /// Send a test message to a channel. Fails if a recipient misses it, or if the console's messages are stuck.
    TestChannel { name: String },
    /// Show the alarms that fired and resolved, the newest first.
    History {
        #[arg(from_global)]
        output: OutputFormat,
    },
}

pub fn run_command(directory: &Path, command: AlarmCommand) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(ClientError::from);
    let code = match runtime.and_then(|runtime| runtime.block_on(execute(directory, command))) {
        Err(error) if !error.is_broken_pipe() => {
            output::note(&error.message);
            odradek_terminal::exit_code(error.kind)
        }
        _ => ExitCode::SUCCESS,
    };
    output::finish(code)
}

async fn execute(directory: &Path, command: AlarmCommand) -> Result<(), ClientError> {
    // A mistyped directory would accept changes that no console reads.
    if !directory.is_dir() {
        let message = format!("there is no directory {}; give the console's own with --dir", directory.display());
        return Err(ClientError::new(ErrorKind::NotFound, message));
    }

    let world = World::real();
    let files = AlarmFiles::new(directory);
    let now_ms = world.timestamp().0;
    let (settings, warning) = files.read_settings().map_err(AlarmRefusal::from)?;
    warning.iter().for_each(|warning| output::note(warning));
    let state = || files.read_state().map_err(AlarmRefusal::from);

    let change = match command {
        AlarmCommand::List { output } => return list(output, &settings, &state()?, now_ms),
        AlarmCommand::History { output } => return history(output, &state()?),
        AlarmCommand::TestChannel { name } => {
            return test(&world, settings.channel(&name)?, &state().unwrap_or_default()).await;
        }
        AlarmCommand::Add(draft) => SettingsChange::PutRule(draft.check()?),
        AlarmCommand::Delete { name } => SettingsChange::DeleteRule(name),
        AlarmCommand::Silence(draft) => SettingsChange::Silence(draft.check()?),
        AlarmCommand::Unsilence { id } => SettingsChange::Unsilence(id),
        AlarmCommand::AddChannel(draft) => SettingsChange::PutChannel(with_secrets(&draft)?),
        AlarmCommand::DeleteChannel { name } => SettingsChange::DeleteChannel(name),
    };
    let failure = withdrawal::before_change(&world, &settings, &change, &state().unwrap_or_default()).await?;
    let changed = files.change_settings(&change, now_ms)?;

    let verb = |existed: bool| if existed { "replaced" } else { "added" };
    let text = match change {
        SettingsChange::PutRule(rule) => {
            let verb = verb(settings.rule(&rule.name).is_ok());
            format!("{verb} rule {}: {} for {}", rule.name, En.condition(&rule), En.span(rule.duration_ms))
        }
        SettingsChange::PutChannel(AlarmChannel { name, .. }) => {
            format!("{} channel {name}; `test-channel {name}` tries it", verb(settings.channel(&name).is_ok()))
        }
        SettingsChange::Silence(plan) => {
            format!("silence {} lasts until {}", changed.next_id - 1, time::both(now_ms + plan.duration_ms))
        }
        SettingsChange::DeleteRule(name) => format!("deleted rule {name}"),
        SettingsChange::DeleteChannel(name) => format!("deleted channel {name}"),
        SettingsChange::Unsilence(id) => format!("ended silence {id}"),
    };
    if let Some(failure) = failure {
        output::note(&format!("warning: {}", failure.text(En)));
    }
    report(text)
}

/// Sends a test message, and also reports the channel's recent failures, because a successful test does not prove that
/// real notifications arrive.
async fn test(world: &World, channel: &AlarmChannel, state: &AlarmState) -> Result<(), ClientError> {
    let AlarmChannel { name, kind, .. } = channel;
    let now_ms = world.timestamp().0;
    let outcome = deliver(world, channel, &AlarmMessage::test(&state.origin, channel.language)).await;
    let missed = outcome.map_err(|failure| ClientError::failed(format!("{name}: {}", failure.text(*kind, En))))?;
    if let Some(refusal) = ChannelRefusal::of_recipients(missed.iter(), now_ms) {
        let text = refusal.text(*kind, En);
        return Err(ClientError::failed(format!("{name}: only some recipients have the test message. {text}")));
    }

    let accepted = format!("channel {name} accepted a test message");
    let outbox = state.outboxes.get(&channel.id).cloned().unwrap_or_default();
    if let Some(trouble) = outbox.trouble {
        return Err(ClientError::failed(format!(
            "{accepted}, but the console's own have failed since {}, with {} waiting. {}",
            time::both(trouble.since_ms),
            outbox.waiting_count(),
            trouble.failure.text(*kind, En)
        )));
    }
    if let Some(refusal) = outbox.recent_refusal(now_ms) {
        let at = time::both(refusal.at_ms);
        return report(format!("{accepted}, but refused another at {at}. {}", refusal.text(*kind, En)));
    }
    report(accepted)
}

fn report(text: String) -> Result<(), ClientError> {
    output::print(OutputFormat::Text, &text, String::clone)
}

fn with_secrets(draft: &ChannelDraft) -> Result<AlarmChannel, ClientError> {
    let variable = |name| std::env::var(name).unwrap_or_default();
    // Ignore the secret's environment variable if this channel needs none: it may still be set for another channel.
    let is_used = draft.kind.takes_secret() && (draft.kind != ChannelKind::Mail || draft.user.is_some());
    let secret = if is_used { variable(SECRET_VARIABLE) } else { String::new() };
    draft.check(&variable(URL_VARIABLE), &secret).map_err(|refusal| match refusal {
        AlarmRefusal::Url => ClientError::usage(format!("{} Put it into {URL_VARIABLE}.", refusal.text(En))),
        AlarmRefusal::MailLogin => ClientError::usage(format!("{} Put that into {SECRET_VARIABLE}.", refusal.text(En))),
        refusal => refusal.into(),
    })
}

fn list(format: OutputFormat, settings: &AlarmSettings, state: &AlarmState, now_ms: i64) -> Result<(), ClientError> {
    let silences = SilenceFilter::new(&settings.silences, now_ms);
    let alarms = state.engine.alarms().map(|(rule, alarm)| {
        let firing = if silences.covers(rule, &alarm.name) { "silenced" } else { "firing" };
        let phase = if alarm.is_firing() { firing } else { "pending" };
        let since = time::format(alarm.since_ms);
        json!({"rule": rule.name, "subject": alarm.name, "state": phase, "level": rule.level, "since": since})
    });

    let channels = settings.channels.iter().map(|channel| {
        let outbox = state.outboxes.get(&channel.id).cloned().unwrap_or_default();
        json!({
            "name": channel.name,
            "kind": channel.kind,
            "language": channel.language,
            "level": channel.level,
            "remind": interval_text(channel.remind_ms),
            "heartbeat": interval_text(channel.heartbeat_ms),
            "waiting": outbox.waiting_count(),
            "dropped": outbox.dropped,
            "refused": outbox.refused,
            "partial": outbox.partial,
            "refusal": outbox.recent_refusal(now_ms).map(|refusal| refusal.text(channel.kind, En)),
            "failure": outbox.trouble.map(|trouble| trouble.failure.text(channel.kind, En)),
        })
    });

    let silences = settings.active_silences(now_ms).map(|one| {
        let until = time::format(one.until_ms);
        json!({"id": one.id, "rule": one.rule, "match": one.pattern, "until": until, "reason": one.reason})
    });

    let report = json!({
        "alarms": alarms.collect::<Value>(),
        "rules": settings.rules.iter().map(rule_entry).collect::<Value>(),
        "channels": channels.collect::<Value>(),
        "silences": silences.collect::<Value>(),
    });

    output::print(format, &report, |report| {
        let rules = ["name", "kind", "threshold", "match", "for", "level", "channels"];
        let channels = [
            "name",
            "kind",
            "language",
            "level",
            "remind",
            "heartbeat",
            "waiting",
            "dropped",
            "refused",
            "partial",
            "failure",
        ];
        let refusals = report["channels"].as_array().into_iter().flatten();
        let refusals = refusals.filter_map(|it| Some(format!("{}: {}", it["name"].as_str()?, it["refusal"].as_str()?)));

        Page::from(table(&report["alarms"], &["rule", "subject", "state", "level", "since"]).if_empty("no alarms"))
            .line("")
            .table(table(&report["rules"], &rules).if_empty("no rules"))
            .line("")
            .table(table(&report["channels"], &channels).if_empty("no channels, so alarms notify nobody"))
            .lines(refusals)
            .line("")
            .table(table(&report["silences"], &["id", "rule", "match", "until", "reason"]).if_empty("no silences"))
    })
}

fn rule_entry(rule: &AlarmRule) -> Value {
    json!({
        "name": rule.name,
        "kind": word(&rule.kind),
        "threshold": rule.threshold_text(),
        "match": rule.pattern,
        "for": duration_text(rule.duration_ms),
        "level": rule.level,
        "channels": rule.channels,
    })
}

fn history(format: OutputFormat, state: &AlarmState) -> Result<(), ClientError> {
    let entry = |event: &AlarmEvent| {
        json!({
            "time": time::format(event.at_ms),
            "rule": event.rule.name,
            "status": event.change,
            "silenced": event.is_silenced,
            "count": event.count,
            "subjects": event.subjects.iter().map(|subject| subject.name.as_str()).collect::<Value>(),
        })
    };
    output::print(format, &json!({"events": state.history.iter().map(entry).collect::<Value>()}), |report| {
        table(&report["events"], &["time", "rule", "status", "silenced", "count", "subjects"])
            .if_empty("no alarm has fired")
    })
}

/// Builds a table with one row per element of the JSON array `objects`, and one column per entry of `fields`.
fn table(objects: &Value, fields: &[&str]) -> Table {
    fn cell(value: &Value) -> String {
        output::dash(&match value {
            Value::Null => String::new(),
            Value::String(text) => text.clone(),
            Value::Array(items) => items.iter().map(cell).collect::<Vec<_>>().join(","),
            other => other.to_string(),
        })
    }
    let head: Vec<String> = fields.iter().map(|field| field.to_uppercase()).collect();
    let row = |object: &Value| fields.iter().map(|field| cell(&object[field])).collect::<Vec<_>>();
    Table::new(&head.iter().map(String::as_str).collect::<Vec<_>>(), objects.as_array().into_iter().flatten().map(row))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::alarms::channel::tests::draft;
    use crate::alarms::settings::SilencePlan;

    #[derive(Parser)]
    struct AlarmLine {
        #[command(subcommand)]
        command: AlarmCommand,
    }

    #[test]
    fn the_words_of_a_change_make_that_change() {
        let pattern = "--help 'a',*".to_owned();
        let routed = AlarmRule {
            id: 0,
            pattern: pattern.clone(),
            channels: vec!["a".into(), "b".into()],
            ..AlarmRule::defaults().remove(8)
        };
        let login = ChannelDraft { user: Some("-u".into()), heartbeat: Some("90s".into()), ..draft(ChannelKind::Mail) };
        for change in [
            SettingsChange::PutRule(routed),
            SettingsChange::PutChannel(login.check("", "hidden").unwrap()),
            SettingsChange::Silence(SilencePlan { rule: None, pattern, duration_ms: 90_000, reason: "- a\nb".into() }),
        ] {
            assert!(!change.words().concat().contains("hidden"));
            let parsed = match AlarmLine::parse_from(["alarm".to_owned()].into_iter().chain(change.words())).command {
                AlarmCommand::Add(draft) => draft.check().map(SettingsChange::PutRule),
                AlarmCommand::AddChannel(draft) => draft.check("", "hidden").map(SettingsChange::PutChannel),
                AlarmCommand::Silence(draft) => draft.check().map(SettingsChange::Silence),
                other => panic!("{other:?}"),
            };
            assert_eq!(parsed, Ok(change));
        }
    }
}
