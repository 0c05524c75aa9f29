//! `odradek reassign disk`, and the handling of moves between a broker's log directories in the other `reassign`
//! commands.

use std::collections::BTreeSet;
use std::time::Duration;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_common::{BrokerId, PartitionIndex};
use odradek_operations::cluster::partitions::disks::{self, DiskMove, ReplicaPlaces, RunningDiskMove};
use odradek_terminal::output::{self, OutputFormat, Table};

use super::{POLL_INTERVAL, ReassignmentPrinter, ReassignmentProgress, report};
use crate::args::ReassignDiskArgs;
use crate::commands::Context;
use crate::commands::elect::partitions;

/// The timeout for listing the brokers' moves between disks. It is short, because the commands that list them can
/// otherwise be served by the controllers alone.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn run(context: &Context, command: ReassignDiskArgs) -> Result<(), ClientError> {
    let ReassignDiskArgs { targets, broker, to, watch } = command;
    let image = context.brokers().await?.read_image().await?;

    let mut moves = Vec::new();
    for target in targets {
        let named = partitions(&mut context.admin()?, std::slice::from_ref(&target)).await?;
        let is_held = |index: &i32| {
            let partition = image.partition_by_name(&target.topic, PartitionIndex(*index));
            partition.is_some_and(|partition| partition.replicas.contains(&BrokerId(broker)))
        };
        let held: Vec<i32> = named.iter().map(|one| one.partition()).filter(is_held).collect();

        if held.is_empty() {
            let topic = &target.topic;
            let name = target.partition.map_or(topic.clone(), |index| format!("{topic}-{index}"));
            let message = format!(
                "broker {broker} has no replica of {name}; `odradek topic describe {topic}` shows the replicas"
            );
            return Err(ClientError::new(ErrorKind::NotFound, message));
        }

        let one = |partition| DiskMove { topic: target.topic.clone(), partition, broker, directory: to.clone() };
        moves.extend(held.into_iter().map(one));
    }

    disks::check_directories(context, &mut moves).await?;
    report(context, disks::start(context, &moves).await?, "begun", watch)?;
    if watch { watch_arrival(context, &moves).await } else { Ok(()) }
}

/// Lists the running moves between disks for `topics`, or for all topics if that is empty. If a broker does not
/// respond, prints a warning that the list may be incomplete.
pub async fn running(context: &Context, topics: &[String]) -> Vec<RunningDiskMove> {
    let brief = context.within(SURVEY_TIMEOUT);
    let read = async { ReplicaPlaces::read(&mut brief.brokers().await?, Vec::new()).await };
    let (mut running, gap) = match read.await {
        Ok(mut places) => (places.running(), places.gaps.pop()),
        Err(error) => (Vec::new(), Some(error)),
    };
    if let Some(gap) = gap {
        output::note(&format!("warning: moves between disks may be missing: {gap}"));
    }
    running.retain(|one| topics.is_empty() || topics.contains(&one.to.topic));
    running
}

/// Prints the progress until every replica has arrived in its target directory, and then a final message.
///
/// # Errors
///
/// Fails if a replica has been neither in its target directory nor being copied there for the duration of `--timeout`.
pub async fn watch_arrival(context: &Context, moves: &[DiskMove]) -> Result<(), ClientError> {
    let mut printer = ReassignmentPrinter::default();
    if moves.is_empty() {
        return printer.show(context, ReassignmentProgress::default());
    }

    let mut brokers = context.brokers().await?;
    let mut retries = brokers.retries();
    loop {
        let mut places = ReplicaPlaces::read(&mut brokers, disks::brokers_of(moves)).await?;
        let left: Vec<&DiskMove> = moves.iter().filter(|one| !places.has_arrived(one)).collect();
        if left.is_empty() {
            return printer.show(context, ReassignmentProgress::default());
        }

        match left.iter().find(|one| places.progress(one).is_none()) {
            Some(lost) if retries.is_over() => return Err(places.gaps.pop().unwrap_or_else(|| has_ended(lost))),
            Some(_) => {}
            None => retries = brokers.retries(),
        }

        let running: Option<Vec<_>> = left.iter().map(|one| places.progress(one)).collect();
        let progress = ReassignmentProgress {
            partitions_left: BTreeSet::from_iter(left.iter().map(|one| (&one.topic, one.partition))).len(),
            bytes_done: running.as_ref().map(|all| all.iter().map(|one| one.bytes_done).sum()),
            bytes_total: running.as_ref().map(|all| all.iter().map(|one| one.bytes_total).sum()),
            seconds_left: None,
        };
        printer.show(context, progress)?;
        context.world.sleep(POLL_INTERVAL).await;
    }
}

fn has_ended(DiskMove { topic, partition, broker, directory }: &DiskMove) -> ClientError {
    ClientError::failed(format!(
        "{topic}-{partition} is not in {directory}, and broker {broker} no longer copies it; the move was cancelled, or the \
         broker's log says why it failed"
    ))
}

pub fn preview_table(moves: &[DiskMove]) -> Table {
    let row =
        |one: &DiskMove| [one.topic.clone(), one.partition.to_string(), one.broker.to_string(), one.directory.clone()];
    Table::new(&["TOPIC", "PARTITION", "BROKER", "TO DIRECTORY"], moves.iter().map(row))
}

pub fn table(moves: &[RunningDiskMove], format: OutputFormat) -> Table {
    let row = |one: &RunningDiskMove| {
        [
            one.to.topic.clone(),
            one.to.partition.to_string(),
            one.to.broker.to_string(),
            one.from.clone(),
            one.to.directory.clone(),
            format.bytes(one.bytes_done),
            format.bytes(one.bytes_total),
        ]
    };
    Table::new(&["TOPIC", "PARTITION", "BROKER", "FROM", "TO", "COPIED", "OF"], moves.iter().map(row))
}
