//! `odradek reassign`.

mod disks;
mod factors;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use odradek_client::error::ClientError;
use odradek_client::kafka::log_dirs::ReplicaSizes;
use odradek_client::text::input::read_text_or_stdin;
use odradek_operations::cluster::partitions::disks::{self as disk_moves, DiskMove};
use odradek_operations::cluster::partitions::moves::{self, MoveOptions, MovePace, ongoing};
use odradek_operations::cluster::partitions::throttle::{self, ThrottleRate};
use odradek_proto::admin::{
    OngoingReassignment, PartitionOutcome, PlanReassignmentRequest, PlanReassignmentResponse, PlannedMove, Reassignment,
};
use odradek_terminal::output::{self, OutputFormat, Page, Table, ids};
use serde::{Deserialize, Serialize};

use self::factors::LoweredFactors;
use super::Context;
use super::disk_outlook::{self, DiskOutlookEntry};
use super::elect::{OutcomeEntry, failure, outcome_table, partitions};
use super::pace;
use crate::args::{ReassignCancelArgs, ReassignCommand, ReassignPlanArgs, ReassignRunArgs};

/// How often the progress of reassignments is polled while watching them.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PLAN_BYTES_MAX: u64 = 256 * 1024 * 1024;

pub async fn execute(context: &Context, command: ReassignCommand) -> Result<(), ClientError> {
    match command {
        ReassignCommand::Plan(command) => plan(context, command).await,
        ReassignCommand::Run(command) => run(context, command).await,
        ReassignCommand::Disk(command) => disks::run(context, command).await,
        ReassignCommand::Watch { topics } => watch_all(context, topics).await,
        ReassignCommand::Cancel(command) => cancel(context, command).await,
        ReassignCommand::Throttle { rate } => set_throttle(context, rate).await,
        ReassignCommand::List { topics } => list(context, topics).await,
    }
}

/// A reassignment plan in the JSON format of `kafka-reassign-partitions.sh`. Of the additional fields, only
/// `emptied_brokers` has an effect when the plan is run.
#[derive(Serialize, Deserialize)]
struct ReassignmentPlan {
    #[serde(default = "first_version")]
    version: i32,
    partitions: Vec<PlanEntry>,
    /// The total bytes that the new replicas have to fetch. `None` if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    disks: Vec<DiskOutlookEntry>,
    /// The brokers that the plan empties. Automatic placement then avoids them, until they are recommissioned or an
    /// operator assigns them a replica.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    emptied_brokers: Vec<i32>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

/// As in Kafka, a plan need not state its version.
fn first_version() -> i32 {
    1
}

type UnknownFields = BTreeMap<String, serde_json::Value>;

#[derive(Default, Serialize, Deserialize)]
struct PlanEntry {
    topic: String,
    partition: i32,
    replicas: Vec<i32>,
    /// The target log directory for each of `replicas`, or `any`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    log_dirs: Option<Vec<String>>,
    #[serde(default)]
    current: Vec<i32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    /// The balancer goal that this move serves. It is shown only in text, and is no part of a plan file.
    #[serde(skip)]
    goal: String,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl PlanEntry {
    fn disk_moves(&self) -> Result<Vec<DiskMove>, ClientError> {
        let Self { topic, partition, replicas, .. } = self;
        let paths = self.log_dirs.as_deref().unwrap_or_default();
        if !paths.is_empty() && paths.len() != replicas.len() {
            return Err(ClientError::failed(format!(
                "{topic}-{partition} has {} and {} log_dirs; name a directory or \"any\" for each replica",
                output::counted(replicas.len(), "replica"),
                paths.len()
            )));
        }
        let named = replicas.iter().zip(paths).filter(|(_, path)| *path != "any");
        let one = |(broker, path): (&i32, &String)| DiskMove {
            topic: topic.clone(),
            partition: *partition,
            broker: *broker,
            directory: path.clone(),
        };
        Ok(named.map(one).collect())
    }

    fn adding(&self) -> Vec<i32> {
        self.replicas.iter().copied().filter(|id| !self.current.contains(id)).collect()
    }
}

async fn plan(context: &Context, command: ReassignPlanArgs) -> Result<(), ClientError> {
    let request = PlanReassignmentRequest {
        topics: odradek_operations::cluster::selection::topic_names(&mut context.admin()?, command.topic).await?,
        brokers: command.brokers,
        replication_factor: command.replication_factor.unwrap_or(0),
        needs_sizes: true,
        ..Default::default()
    };
    let subject = request.topics.join(",");
    let PlanReassignmentResponse { moves, findings, disks, emptied_brokers, .. } =
        context.admin()?.call(&subject, request).await?;
    for finding in findings {
        output::note(&format!("warning: {}; see `{}`", finding.text, finding.next_command));
    }
    let sizes = moves::sizes(context, &moves).await;
    let plan =
        ReassignmentPlan { disks: disk_outlook::entries(&disks), emptied_brokers, ..plan_with_sizes(moves, &sizes) };
    output::print(context.output, &plan, |plan| text_of_plan(plan, context.output))
}

fn plan_with_sizes(moves: Vec<PlannedMove>, sizes: &ReplicaSizes) -> ReassignmentPlan {
    let partitions = moves.into_iter().map(|planned| {
        let bytes = moves::bytes_to_copy(&planned, sizes);
        let PlannedMove { topic, partition, current, target, goal } = planned;
        PlanEntry { topic, partition, replicas: target, current, bytes, goal, ..Default::default() }
    });
    let partitions: Vec<PlanEntry> = partitions.collect();
    let bytes = partitions.iter().map(|partition| partition.bytes).sum();
    ReassignmentPlan {
        version: 1,
        partitions,
        bytes,
        disks: Vec::new(),
        emptied_brokers: Vec::new(),
        unknown: UnknownFields::new(),
    }
}

fn text_of_plan(plan: &ReassignmentPlan, format: OutputFormat) -> Page {
    let size = |bytes: Option<u64>| output::number(bytes.map(|bytes| format.bytes(bytes)));
    let row = |one: &PlanEntry| {
        let partition = one.partition.to_string();
        let lists = [&one.current, &one.replicas, &one.adding()].map(|list| ids(list));
        [&[one.topic.clone(), partition][..], &lists, &[size(one.bytes), output::dash(&one.goal)]].concat()
    };
    let rows: Vec<Vec<String>> = plan.partitions.iter().map(row).collect();

    let moved: usize = plan.partitions.iter().map(|one| one.adding().len()).sum();
    let total = plan.bytes.map_or_else(|| "of unknown size".to_owned(), output::bytes);
    let page = Page::from(
        Table::new(&["TOPIC", "PARTITION", "FROM", "TO", "NEW ON", "BYTES", "GOAL"], &rows)
            .if_empty("nothing has to move"),
    )
    .lines((!rows.is_empty()).then(|| {
        format!(
            "{} {}; {} {}, {total}",
            output::counted(rows.len(), "partition"),
            if rows.len() == 1 { "changes" } else { "change" },
            output::counted(moved, "replica"),
            if moved == 1 { "moves" } else { "move" }
        )
    }));
    disk_outlook::append(page, &plan.disks, format).lines(emptied_lines(&plan.emptied_brokers))
}

fn emptied_lines(brokers: &[i32]) -> impl Iterator<Item = String> {
    brokers
        .iter()
        .map(|id| format!("broker {id} stays empty after these moves, until `odradek broker recommission {id}`"))
}

fn read_plan(context: &Context, path: &Path) -> Result<ReassignmentPlan, ClientError> {
    let name = path.display();
    let text = read_text_or_stdin(&*context.world.fs, path, PLAN_BYTES_MAX)?;
    let plan: ReassignmentPlan = serde_json::from_str(&text).map_err(|error| {
        ClientError::failed(format!("{name}: {error}; a plan is what `odradek reassign plan --output json` prints"))
    })?;
    let of_entries = plan.partitions.iter().flat_map(|one| one.unknown.keys());
    for field in BTreeSet::from_iter(plan.unknown.keys().chain(of_entries)) {
        output::note(&format!(
            "warning: {name}: the field {field} has no effect; a partition has topic, partition, replicas and log_dirs"
        ));
    }
    match plan.version {
        1 => Ok(plan),
        version => Err(ClientError::failed(format!("{name}: version {version} of a plan is not known, only 1"))),
    }
}

async fn run(context: &Context, command: ReassignRunArgs) -> Result<(), ClientError> {
    let reassignment = |topic: String, partition, replicas| Reassignment {
        topic,
        partition: Some(partition),
        replicas,
        cancel: false,
    };
    let mut to_disks = Vec::new();
    let mut emptied = Vec::new();
    let reassignments: Vec<Reassignment> = match &command.plan {
        Some(path) => {
            let ReassignmentPlan { partitions, emptied_brokers, .. } = read_plan(context, path)?;
            emptied = emptied_brokers;
            for one in &partitions {
                to_disks.extend(one.disk_moves()?);
            }
            partitions.into_iter().map(|one| reassignment(one.topic, one.partition, one.replicas)).collect()
        }
        None => command.moves.into_iter().map(|one| reassignment(one.topic, one.partition, one.replicas)).collect(),
    };
    let topics: Vec<String> = reassignments.iter().map(|one| one.topic.clone()).collect();

    let mut named = BTreeSet::new();
    if let Some(twice) = reassignments.iter().find(|one| !named.insert((one.topic.clone(), one.partition()))) {
        return Err(ClientError::usage(format!(
            "{}:{} is named twice, so nothing is started; give each partition one list of replicas",
            twice.topic,
            twice.partition()
        )));
    }

    disk_moves::check_directories(context, &mut to_disks).await?;
    if command.throttle.is_some() && !to_disks.is_empty() {
        output::note(
            "--throttle does not limit moves between disks; the brokers' replica.alter.log.dirs.io.max.bytes.per.second does",
        );
    }

    let options = MoveOptions {
        rate: command.throttle,
        keep_replication_factor: command.keep_replication_factor,
        emptied: &emptied,
    };
    if command.throttle.is_none() {
        pace::warn_of_throttle(moves::inherited_throttle(context, &reassignments).await);
    }
    if command.dry_run {
        return preview(context, &reassignments, &to_disks, options).await;
    }

    let lowered = LoweredFactors::find(context, &reassignments).await?;
    let mut outcomes = moves::start(context, &reassignments, options).await?;
    lowered.warn(&outcomes);
    disk_moves::start_after(context, &to_disks, &mut outcomes).await?;
    report(context, outcomes, "begun", command.watch)?;

    if command.watch {
        watch_brokers(context, &topics).await?;
        disks::watch_arrival(context, &to_disks).await?;
    }

    // Remove the throttle only if no reassignment is running any more, because others may depend on it.
    if command.throttle.is_some() && ongoing(&mut context.admin()?, &[]).await?.is_empty() {
        throttle::change(context, None).await?;
    } else if command.throttle.is_some() {
        output::note("the throttle stays until `odradek reassign throttle off`");
    }
    Ok(())
}

#[derive(Serialize)]
struct PreviewReport {
    partitions: Vec<OutcomeEntry>,
    disks: Vec<DiskOutlookEntry>,
    disk_moves: Vec<DiskMove>,
}

async fn preview(
    context: &Context,
    wanted: &[Reassignment],
    to_disks: &[DiskMove],
    options: MoveOptions<'_>,
) -> Result<(), ClientError> {
    let response = moves::preview(context, wanted, options).await?;
    LoweredFactors::find(context, wanted).await?.warn(&response.partitions);
    let disk_moves = disk_moves::due_after(to_disks, &response.partitions);
    let partitions = response.partitions.into_iter().map(OutcomeEntry::from).collect();
    let preview = PreviewReport { partitions, disks: disk_outlook::entries(&response.disks), disk_moves };
    output::print(context.output, &preview, |preview| {
        let mut page = Page::from(outcome_table(&preview.partitions, "would begin").if_empty("no partition matches"));
        if !preview.disk_moves.is_empty() {
            page = page.line("").table(disks::preview_table(&preview.disk_moves));
        }
        disk_outlook::append(page, &preview.disks, context.output).lines(emptied_lines(options.emptied))
    })?;
    match preview.partitions.iter().filter(|one| one.is_refused()).count() {
        0 => Ok(()),
        refused => {
            Err(failure(&preview.partitions, format!("{refused} of {} partitions would be refused", wanted.len())))
        }
    }
}

#[derive(Serialize)]
struct ThrottleReport {
    /// The new throttle rate, or `None` if the throttle was removed.
    bytes_per_second: Option<u64>,
    partitions: usize,
}

async fn set_throttle(context: &Context, ThrottleRate(rate): ThrottleRate) -> Result<(), ClientError> {
    let partitions = throttle::change(context, rate).await?;
    output::print(context.output, &ThrottleReport { bytes_per_second: rate, partitions }, |_| match rate {
        Some(rate) => format!(
            "each broker copies at most {}/s for the moves of {}",
            output::bytes(rate),
            output::counted(partitions, "partition")
        ),
        None => "replication is not throttled".to_owned(),
    })
}

async fn cancel(context: &Context, command: ReassignCancelArgs) -> Result<(), ClientError> {
    let mut admin = context.admin()?;
    let between_disks = disks::running(context, &[]).await;
    let on_disks: BTreeSet<_> = between_disks.iter().map(|one| (one.to.topic.clone(), one.to.partition)).collect();
    let on_brokers: BTreeSet<_> =
        ongoing(&mut admin, &[]).await?.into_iter().map(|one| (one.topic, one.partition)).collect();

    let mut cancelled: Vec<(String, i32)> = match (&command.plan, command.all) {
        (Some(path), _) => {
            read_plan(context, path)?.partitions.into_iter().map(|one| (one.topic, one.partition)).collect()
        }
        (None, true) => on_brokers.union(&on_disks).cloned().collect(),
        (None, false) => {
            let named = partitions(&mut admin, &command.targets).await?;
            let is_whole =
                |topic: &str| command.targets.iter().any(|one| one.partition.is_none() && one.topic == topic);
            // If a whole topic was named, cancel only those of its partitions that are moving.
            let is_meant = |at: &(String, i32)| !is_whole(&at.0) || on_brokers.contains(at) || on_disks.contains(at);
            named.iter().map(|one| (one.topic.clone(), one.partition())).filter(is_meant).collect()
        }
    };

    let selected = BTreeSet::from_iter(cancelled.iter().cloned());
    let back = between_disks.iter().filter(|one| selected.contains(&(one.to.topic.clone(), one.to.partition)));
    let of_disks = disk_moves::cancel(context, back).await?;
    cancelled.retain(|at| on_brokers.contains(at) || !on_disks.contains(at));
    let mut outcomes = moves::cancel(&mut admin, cancelled).await?;
    disk_moves::merge(&mut outcomes, of_disks);
    report(context, outcomes, "cancelled", false)
}

#[derive(Serialize)]
struct OutcomesReport {
    partitions: Vec<OutcomeEntry>,
}

/// Prints the result for each partition, and fails if any was rejected. `is_begin` is true if progress output follows
/// (`--watch`). JSON and TSV output then omit the results, unless some were rejected.
fn report(context: &Context, outcomes: Vec<PartitionOutcome>, done: &str, is_begin: bool) -> Result<(), ClientError> {
    let outcomes = OutcomesReport { partitions: outcomes.into_iter().map(OutcomeEntry::from).collect() };
    let refused = outcomes.partitions.iter().filter(|one| one.is_refused()).count();
    if !is_begin || context.output == OutputFormat::Text || refused > 0 {
        output::print(context.output, &outcomes, |outcomes| {
            outcome_table(&outcomes.partitions, done).if_empty("no partition matches")
        })?;
    }
    match refused {
        0 => Ok(()),
        refused => Err(failure(
            &outcomes.partitions,
            format!("{refused} of {} partitions were refused", outcomes.partitions.len()),
        )),
    }
}

#[derive(Serialize)]
struct ReassignmentsReport {
    reassignments: Vec<ReassignmentEntry>,
    disk_moves: Vec<disk_moves::RunningDiskMove>,
}

#[derive(Serialize)]
struct ReassignmentEntry {
    topic: String,
    partition: i32,
    leader: Option<i32>,
    replicas: Vec<i32>,
    adding: Vec<i32>,
    removing: Vec<i32>,
    isr: Vec<i32>,
}

async fn list(context: &Context, topics: Vec<String>) -> Result<(), ClientError> {
    let topics = odradek_operations::cluster::selection::topic_names(&mut context.admin()?, topics).await?;
    let ongoing = ongoing(&mut context.admin()?, &topics).await?.into_iter().map(|one| ReassignmentEntry {
        topic: one.topic,
        partition: one.partition,
        leader: (one.leader >= 0).then_some(one.leader),
        replicas: one.replicas,
        adding: one.adding,
        removing: one.removing,
        isr: one.isr,
    });

    let listing =
        ReassignmentsReport { reassignments: ongoing.collect(), disk_moves: disks::running(context, &topics).await };
    output::print(context.output, &listing, |listing| {
        let row = |one: &ReassignmentEntry| {
            vec![
                one.topic.clone(),
                one.partition.to_string(),
                ids(&one.replicas),
                ids(&one.adding),
                ids(&one.removing),
                ids(&one.isr),
            ]
        };
        let rows: Vec<Vec<String>> = listing.reassignments.iter().map(row).collect();
        let of_brokers = Table::new(&["TOPIC", "PARTITION", "REPLICAS", "ADDING", "REMOVING", "ISR"], &rows);
        let of_disks = disks::table(&listing.disk_moves, context.output);
        match (rows.is_empty(), listing.disk_moves.is_empty()) {
            (_, true) => Page::from(of_brokers.if_empty("no partition is being reassigned")),
            (true, false) => Page::from(of_disks),
            (false, false) => Page::from(of_brokers).line("").table(of_disks),
        }
    })
}

#[derive(Clone, Default, Serialize, PartialEq)]
struct ReassignmentProgress {
    partitions_left: usize,
    /// The bytes that the new replicas have already copied, out of `bytes_total`. `None` if unknown.
    bytes_done: Option<u64>,
    bytes_total: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    seconds_left: Option<u64>,
}

impl ReassignmentProgress {
    fn bytes_left(&self) -> Option<u64> {
        Some(self.bytes_total?.saturating_sub(self.bytes_done?))
    }
}

/// Prints the progress of reassignments whenever it changes.
#[derive(Default)]
struct ReassignmentPrinter {
    last: Option<ReassignmentProgress>,
    pace: Option<MovePace>,
}

impl ReassignmentPrinter {
    fn show(&mut self, context: &Context, progress: ReassignmentProgress) -> Result<(), ClientError> {
        if self.last.as_ref() == Some(&progress) {
            return Ok(());
        }
        let now = context.world.instant();
        let left = progress.bytes_left();
        let pace = *self.pace.get_or_insert_with(|| MovePace::new(now, left));
        let shown = ReassignmentProgress { seconds_left: pace.seconds_left(left, now), ..progress.clone() };
        self.last = Some(progress);
        output::print(context.output, &shown, text_of_progress)
    }
}

async fn watch_all(context: &Context, topics: Vec<String>) -> Result<(), ClientError> {
    let topics = odradek_operations::cluster::selection::topic_names(&mut context.admin()?, topics).await?;
    watch_brokers(context, &topics).await?;
    let running = disks::running(context, &topics).await;
    disks::watch_arrival(context, &Vec::from_iter(running.into_iter().map(|one| one.to))).await
}

/// Prints the progress of the reassignments of `topics` until no partition is moving between brokers any more.
async fn watch_brokers(context: &Context, topics: &[String]) -> Result<(), ClientError> {
    let mut admin = context.admin()?;
    let mut printer = ReassignmentPrinter::default();
    loop {
        let ongoing = ongoing(&mut admin, topics).await?;
        if ongoing.is_empty() {
            return Ok(());
        }
        printer.show(context, progress(&ongoing, &moves::sizes(context, &ongoing).await))?;
        context.world.sleep(POLL_INTERVAL).await;
    }
}

fn text_of_progress(progress: &ReassignmentProgress) -> String {
    match (progress.partitions_left, progress.bytes_done, progress.bytes_total) {
        (0, _, _) => "done: no partition is being reassigned".to_owned(),
        (left, Some(done), Some(total)) => format!(
            "{} to go, {} of {} are there{}",
            output::counted(left, "partition"),
            output::bytes(done),
            output::bytes(total),
            pace::text(progress.seconds_left)
        ),
        (left, _, _) => format!("{} to go", output::counted(left, "partition")),
    }
}

fn progress(ongoing: &[OngoingReassignment], sizes: &ReplicaSizes) -> ReassignmentProgress {
    let sum = moves::all_copied(ongoing, sizes);
    ReassignmentProgress {
        partitions_left: ongoing.len(),
        bytes_done: sum.map(|sum| sum.done),
        bytes_total: sum.map(|sum| sum.total),
        seconds_left: None,
    }
}
