//! `odradek loss`.

use odradek_client::error::ClientError;
use odradek_operations::cluster::losses;
use odradek_proto::admin::Loss;
use odradek_terminal::output::{self, Page, Table};
use serde::Serialize;

use super::Context;
use crate::args::LossCommand;

#[derive(Serialize)]
struct LossEntry {
    id: i64,
    cause: String,
    summary: String,
    topic: String,
    topic_id: String,
    partition: i32,
    from_offset: Option<i64>,
    /// Behind the last lost one.
    to_offset: Option<i64>,
    /// The group or the mirror.
    reader: Option<String>,
    first_timestamp_ms: i64,
    last_timestamp_ms: i64,
    count: u32,
    copies: Vec<LossCopyEntry>,
    acknowledged: bool,
    /// It was a doubt, and nothing was lost.
    resolved: bool,
    #[serde(skip)]
    offsets: String,
}

#[derive(Serialize)]
struct LossCopyEntry {
    broker_id: i32,
    path: Option<String>,
    /// Prints the records, on that broker's machine.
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

pub async fn execute(context: &Context, command: LossCommand) -> Result<(), ClientError> {
    let admin = &mut context.controllers("loss").await?;
    let clock = context.clock();
    let time = |at_ms| (clock.format)(at_ms, clock.now_ms);
    match command {
        LossCommand::List { all } => {
            let losses = losses::list(admin, all).await?.into_iter().map(LossEntry::from).collect();
            output::print(context.output, &LossesReport { losses }, |report| {
                let empty = if all { "no data loss has been recorded" } else { "there is no unacknowledged data loss" };
                table(&report.losses, time).if_empty(empty)
            })
        }
        LossCommand::Show { id } => {
            output::print(context.output, &LossEntry::from(losses::find(admin, id).await?), |loss| page(loss, time))
        }
        LossCommand::Ack { mut ids, all } => {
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
    }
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
    let end = if loss.acknowledged {
        format!("It is {}.", loss.state())
    } else {
        format!("The cluster is unhealthy until `odradek loss ack {id}`.")
    };
    Page::of(format!("loss {id}: {}", loss.summary)).fields(fields).line(end)
}
