//! `odradek loss`.

use odradek_client::error::ClientError;
use odradek_operations::cluster::losses::{self, UnreadableReplica};
use odradek_proto::admin::Loss;
use odradek_terminal::output::{self, Page, Table};
use serde::Serialize;

use super::{Context, question};
use crate::args::{LossCommand, LossFlags, TopicOrPartition};

#[derive(Serialize)]
struct LossEntry {
    id: i64,
    cause: String,
    summary: String,
    topic: String,
    topic_id: String,
    partition: i32,
    from_offset: Option<i64>,
    /// The offset after the last record that is known to be lost. After `unclean_election` and `lost_replicas`, later
    /// records may be lost too.
    to_offset: Option<i64>,
    /// The consumer group or mirror that missed the records, if the loss concerns only one reader.
    reader: Option<String>,
    first_timestamp_ms: i64,
    last_timestamp_ms: i64,
    count: u32,
    copies: Vec<LossCopyEntry>,
    acknowledged: bool,
    /// True if the loss was only suspected, and it has turned out that no records were lost.
    resolved: bool,
    #[serde(skip)]
    offsets: String,
}

#[derive(Serialize)]
struct LossCopyEntry {
    broker_id: i32,
    path: Option<String>,
    /// A command that prints the surviving copy of the records, to be run on that broker's machine.
    command: Option<String>,
}

#[derive(Serialize)]
struct LossesReport {
    losses: Vec<LossEntry>,
}

#[derive(Serialize)]
struct AcknowledgementReport {
    acknowledged: Vec<i64>,
}

#[derive(Serialize)]
struct GiveUpReport {
    executed: bool,
    topic: String,
    replicas: Vec<UnreadableReplica>,
}

pub async fn execute(context: &Context, command: LossCommand) -> Result<(), ClientError> {
    let admin = async || context.controllers("loss").await;
    let clock = context.clock();
    let time = |at_ms| (clock.format)(at_ms, clock.now_ms);
    match command {
        LossCommand::List { all } => {
            let losses = losses::list(&mut admin().await?, all).await?.into_iter().map(LossEntry::from).collect();
            output::print(context.output, &LossesReport { losses }, |report| {
                let empty = if all { "no data loss has been recorded" } else { "there is no unacknowledged data loss" };
                table(&report.losses, time).if_empty(empty)
            })
        }
        LossCommand::Show { id } => {
            let loss = LossEntry::from(losses::find(&mut admin().await?, id).await?);
            output::print(context.output, &loss, |loss| page(loss, time))
        }
        LossCommand::Ack { mut ids, all } => {
            let admin = &mut admin().await?;
            if all {
                ids = losses::list(admin, false).await?.iter().rev().map(|loss| loss.id).collect();
            }
            let report = AcknowledgementReport { acknowledged: losses::acknowledge(admin, ids).await? };
            output::print(context.output, &report, |report| match report.acknowledged.len() {
                0 => "nothing was left to acknowledge".to_owned(),
                1 => "acknowledged 1 loss".to_owned(),
                count => format!("acknowledged {count} losses"),
            })
        }
        LossCommand::GiveUp { target, flags } => give_up(context, target, flags).await,
    }
}

async fn give_up(context: &Context, target: TopicOrPartition, flags: LossFlags) -> Result<(), ClientError> {
    let TopicOrPartition { topic, partition } = target;
    let brokers = &mut context.brokers().await?;
    let replicas = losses::unreadable(brokers, &topic, partition).await?;
    let report = GiveUpReport { executed: !flags.dry_run, topic, replicas };

    let lines = |verb: &str| {
        let line = |replica: &UnreadableReplica| {
            let UnreadableReplica { broker_id, partition, from_offset, to_offset, truncates_log } = *replica;
            let name = format!("{}:{partition}", report.topic);
            let records = if truncates_log {
                format!(
                    "all records of {name} from its first unreadable block on, which is at offset {from_offset} or later"
                )
            } else {
                format!("the unreadable records of {name} between offsets {from_offset} and {}", to_offset - 1)
            };
            format!("Broker {broker_id} {verb} {records}.")
        };
        Page::default().lines(report.replicas.iter().map(line))
    };

    if flags.dry_run {
        return output::print(context.output, &report, |_| lines("would give up").line(question::NOT_DONE));
    }
    if question::is_due(flags.yes) {
        question::confirm(lines("would give up"), "Consumers will not get them. Give them up?")?;
    }

    let topic_id = brokers.recent_image().await?.topic_id(&report.topic);
    let topic_id = topic_id.ok_or_else(|| ClientError::failed(format!("the topic {} was deleted", report.topic)))?;
    for replica in &report.replicas {
        losses::give_up(brokers, context.options.timeout, topic_id, replica).await?;
    }
    let next = "`odradek loss list` shows the loss within a few seconds, unless the disk works again by then.";
    output::print(context.output, &report, |_| lines("gives up").line(next))
}

impl LossEntry {
    fn state(&self) -> &'static str {
        match (self.resolved, self.acknowledged) {
            (true, _) => "resolved",
            (_, true) => "acknowledged",
            _ => "open",
        }
    }
}

impl From<Loss> for LossEntry {
    fn from(loss: Loss) -> Self {
        let some = |text: String| (!text.is_empty()).then_some(text);
        let copies = loss.copies.iter().map(|copy| LossCopyEntry {
            broker_id: copy.broker_id,
            path: some(copy.path.clone()),
            command: losses::dump_command(copy),
        });
        Self {
            copies: copies.collect(),
            offsets: losses::offsets(&loss),
            resolved: losses::is_resolved(&loss),
            id: loss.id,
            cause: loss.cause,
            summary: loss.summary,
            topic: loss.topic,
            topic_id: loss.topic_id,
            partition: loss.partition,
            from_offset: loss.from_offset,
            to_offset: loss.to_offset,
            reader: some(loss.reader),
            first_timestamp_ms: loss.first_timestamp_ms,
            last_timestamp_ms: loss.last_timestamp_ms,
            count: loss.count,
            acknowledged: loss.acknowledged,
        }
    }
}

fn table(losses: &[LossEntry], time: impl Fn(i64) -> String) -> Table {
    let row = |loss: &LossEntry| {
        let mut brokers: Vec<i32> = loss.copies.iter().map(|copy| copy.broker_id).collect();
        brokers.sort_unstable();
        brokers.dedup();
        [
            loss.id.to_string(),
            time(loss.first_timestamp_ms),
            if loss.topic.is_empty() { "-".to_owned() } else { format!("{}:{}", loss.topic, loss.partition) },
            loss.offsets.clone(),
            loss.reader.as_ref().map_or_else(|| loss.cause.clone(), |reader| format!("{} ({reader})", loss.cause)),
            output::ids(&brokers),
            loss.state().to_owned(),
        ]
    };
    Table::new(&["ID", "TIME", "PARTITION", "OFFSETS", "CAUSE", "MAY BE ON", "STATE"], losses.iter().map(row))
}

fn page(loss: &LossEntry, time: impl Fn(i64) -> String) -> Page {
    let id = loss.id;
    let mut fields = vec![("cause", loss.cause.clone()), ("time", time(loss.first_timestamp_ms))];
    if loss.count > 1 {
        fields.push(("repeats", format!("{}, the last at {}", loss.count, time(loss.last_timestamp_ms))));
    }
    fields.extend((!loss.topic_id.is_empty()).then(|| ("topic id", loss.topic_id.clone())));
    fields.extend(loss.copies.iter().map(|LossCopyEntry { broker_id, command, .. }| match command {
        Some(command) => ("kept", format!("by broker {broker_id}; on its machine: {command}")),
        None => ("may be", format!("in the log of broker {broker_id}")),
    }));
    if loss.copies.iter().filter_map(|copy| copy.path.as_deref()).any(|path| path.ends_with(".segment")) {
        let place = "the file is in a stray log; `odradek broker strays --output json` shows its directory";
        fields.push(("if moved", place.to_owned()));
    }
    let end = if loss.acknowledged {
        format!("It is {}.", loss.state())
    } else {
        format!("The cluster is unhealthy until `odradek loss ack {id}`.")
    };
    Page::of(format!("loss {id}: {}", loss.summary)).fields(fields).line(end)
}
