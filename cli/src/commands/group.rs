//! `odradek group`.

mod csv;
mod delayed;
mod history;
mod lag;
mod offsets;
mod removal;
mod topology;

use std::collections::{BTreeMap, HashMap};

use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::relay::groups::{SHARE, STREAMS};
use odradek_client::text::names::NamePattern;
use odradek_operations::backlog::{Backlog, UnfinishedCounts};
use odradek_operations::cluster::ClusterAdmin;
use odradek_operations::cluster::groups::{self, OffsetLoss, check_complete, task_names};
use odradek_operations::cluster::selection;
use odradek_operations::insight::lag::{longest_ms, total_delayed, total_records};
use odradek_operations::insight::queue::QueueTotals;
use odradek_proto::admin::{
    DescribeGroupRequest, DescribeGroupResponse, GroupMember, GroupOffset, GroupOutcome, ListGroupsRequest,
    ListGroupsResponse, TopicPartitions,
};
use odradek_terminal::output::{self, OutputFormat, Page, Table, counted, dash, ids, number};
use serde::Serialize;

use super::{Context, question};
use crate::args::{GroupCommand, GroupDescribeArgs, GroupListArgs, GroupSelection};

const NO_GROUPS: &str = "there are no groups; a consumer makes one when it joins";

pub async fn execute(context: &Context, command: GroupCommand) -> Result<(), ClientError> {
    match command {
        GroupCommand::List(command) => list(context, command).await,
        GroupCommand::Describe(command) => describe(context, command).await,
        GroupCommand::Delayed { group, limit } => delayed::list(context, group, limit).await,
        GroupCommand::Members { group } => members(context, group).await,
        GroupCommand::ResetOffsets(command) => offsets::reset(context, command).await,
        GroupCommand::Lag(command) => lag::lag(context, command).await,
        GroupCommand::Why { group, sample } => lag::why(context, group, sample).await,
        GroupCommand::Delete { groups, dry_run, execute } => {
            let names = selection::group_names(&mut context.admin()?, &groups).await?;
            let has_pattern =
                groups.iter().any(|typed| odradek_client::text::names::is_pattern(typed) && !names.contains(typed));
            let is_preview = dry_run || has_pattern && !execute;
            if !is_preview && question::is_due(execute) {
                confirm_deletion(context, &names).await?;
            }
            delete(context, names, is_preview.then(|| output::preview_hint(dry_run))).await
        }
        GroupCommand::RemoveMembers { group, members, dry_run } => {
            removal::remove(context, group, members, dry_run).await
        }
        GroupCommand::DeleteOffsets { group, topic, flags } => offsets::delete(context, group, topic, flags).await,
    }
}

// ---------------------------------------------------------------- list

#[derive(Serialize)]
struct GroupsReport {
    groups: Vec<GroupEntry>,
}

#[derive(Serialize)]
struct GroupEntry {
    group: String,
    #[serde(rename = "type")]
    kind: String,
    state: String,
    protocol_type: String,
    coordinator: i32,
}

async fn list_groups(admin: &mut ClusterAdmin, request: ListGroupsRequest) -> Result<ListGroupsResponse, ClientError> {
    admin.call("groups", request).await
}

struct SelectedGroups {
    names: Vec<String>,
    /// Why groups may be missing from `names`.
    failures: Vec<ClientError>,
}

impl SelectedGroups {
    async fn read(admin: &mut ClusterAdmin, groups: GroupSelection) -> Result<Self, ClientError> {
        if !groups.all_groups {
            return Ok(Self { names: selection::group_names(admin, &groups.groups).await?, failures: Vec::new() });
        }
        let answer = list_groups(admin, ListGroupsRequest::default()).await?;
        let failures = Vec::from_iter(check_complete("some groups are missing", &answer.failures).err());
        Ok(Self { names: answer.groups.into_iter().map(|group| group.group).collect(), failures })
    }
}

/// Runs `work` for each selected group. Its `bool` argument is true for all but the first group, so that their outputs
/// can be separated.
///
/// A failure other than a broken pipe does not stop the remaining groups, and all failures are reported at the end. If
/// they all have the same exit code, the command exits with it.
async fn for_each_group(
    admin: &mut ClusterAdmin,
    groups: GroupSelection,
    mut work: impl AsyncFnMut(&mut ClusterAdmin, &str, bool) -> Result<(), ClientError>,
) -> Result<(), ClientError> {
    let SelectedGroups { names, mut failures } = SelectedGroups::read(admin, groups).await?;
    for (position, group) in names.iter().enumerate() {
        match work(admin, group, position > 0).await {
            Err(error) if error.is_broken_pipe() => return Err(error),
            Err(error) if names.len() > 1 && !error.message.contains(&format!("group {group}")) => {
                failures.push(error.reworded(|message| format!("group {group}: {message}")));
            }
            outcome => failures.extend(outcome.err()),
        }
    }
    output::fail_with_all(failures)
}

async fn list(context: &Context, command: GroupListArgs) -> Result<(), ClientError> {
    let request = ListGroupsRequest { states: command.state, types: command.kind, ..Default::default() };
    let is_filtered = !request.states.is_empty() || !request.types.is_empty() || command.pattern.is_some();
    let typed = command.pattern.as_deref().unwrap_or("*");
    let pattern = NamePattern::parse(typed)?;
    let is_named = |name: &str| name == typed || pattern.as_ref().is_some_and(|pattern| pattern.matches(name));

    let answer = list_groups(&mut context.admin()?, request).await?;
    let groups = answer.groups.into_iter().filter(|group| is_named(&group.group)).map(|group| GroupEntry {
        group: group.group,
        kind: group.r#type,
        state: group.state,
        protocol_type: group.protocol_type,
        coordinator: group.coordinator,
    });
    let listing = GroupsReport { groups: groups.collect() };

    output::print(context.output, &listing, |listing| {
        let row = |group: &GroupEntry| {
            vec![
                group.group.clone(),
                group.kind.clone(),
                group.state.clone(),
                group.coordinator.to_string(),
                dash(&group.protocol_type),
            ]
        };
        let rows: Vec<Vec<String>> = listing.groups.iter().map(row).collect();
        Table::new(&["GROUP", "TYPE", "STATE", "COORDINATOR", "PROTOCOL"], &rows)
            .optional(&["PROTOCOL", "COORDINATOR"])
            .if_empty(if is_filtered { "no group matches" } else { NO_GROUPS })
    })?;
    check_complete("the list is not complete", &answer.failures)
}

// ---------------------------------------------------------------- describe

#[derive(Serialize)]
struct GroupReport {
    group: String,
    #[serde(rename = "type")]
    kind: String,
    state: String,
    protocol_type: String,
    /// The assignor that the members agreed on, such as `range`.
    assignor: Option<String>,
    coordinator: i32,
    coordinator_address: String,
    members: usize,
    /// The total lag in records over all partitions. `None` if the group has no committed offsets, or if the lag of any
    /// partition with a committed offset is unknown.
    lag: Option<i64>,
    /// The largest time lag of any partition. `None` if the group has no committed offsets, if the time lag of any
    /// partition with a committed offset is unknown, or if it is 0 although records seem to be unread.
    lag_seconds: Option<f64>,
    /// The number of a share group's delayed records, whose delivery is not due yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    delayed: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    queue: Option<QueueTotals>,
    partitions: Vec<GroupPartitionEntry>,
}

#[derive(Serialize)]
struct GroupPartitionEntry {
    topic: String,
    partition: i32,
    committed: Option<i64>,
    metadata: String,
    log_end: Option<i64>,
    lag: Option<i64>,
    /// The age of the oldest record that the group has not consumed. A delayed record's age counts from its due time.
    lag_seconds: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delayed: Option<i64>,
    /// The number of members that this partition is assigned to. Only set for a share group.
    #[serde(skip_serializing_if = "Option::is_none")]
    members: Option<i32>,
    /// The member that the partition is assigned to, or the first of several.
    member_id: Option<String>,
    instance_id: Option<String>,
    client_id: Option<String>,
    host: Option<String>,
    error: Option<String>,
}

async fn ask(admin: &mut ClusterAdmin, group: &str, history: bool) -> Result<DescribeGroupResponse, ClientError> {
    let ask = DescribeGroupRequest { group: Some(group.to_owned()), history, ..Default::default() };
    admin.call(&format!("group {group}"), ask).await.map_err(|error| error.about_group(group))
}

async fn describe(context: &Context, command: GroupDescribeArgs) -> Result<(), ClientError> {
    let GroupDescribeArgs { groups, history, topology } = command;
    let admin = &mut context.admin()?;
    if topology && !history {
        let one = async |admin: &mut ClusterAdmin, group: &str, follows| {
            topology::print(context, admin, group, follows).await
        };
        return for_each_group(admin, groups, one).await;
    }

    let SelectedGroups { names, mut failures } = SelectedGroups::read(admin, groups).await?;
    let answers = match names.as_slice() {
        [group] => vec![ask(admin, group, history).await],
        names => groups::describe_each(admin, names, history).await?,
    };
    let print = if history { print_history } else { print_description };
    for (position, answer) in answers.into_iter().enumerate() {
        match answer.and_then(|answer| print(context, answer, position > 0)) {
            Err(error) if error.is_broken_pipe() => return Err(error),
            outcome => failures.extend(outcome.err()),
        }
    }
    output::fail_with_all(failures)
}

fn print_history(context: &Context, mut answer: DescribeGroupResponse, follows: bool) -> Result<(), ClientError> {
    let Some(history) = answer.history.take() else {
        let message = format!(
            "group {}: its coordinator, broker {}, returned no history; only brokers of Odradek keep one",
            answer.group, answer.coordinator
        );
        return Err(ClientError::failed(message));
    };
    output::print(context.output, &history::of(&answer, history), |history| {
        history::text(history, context.output).apart(follows)
    })
}

fn print_description(context: &Context, answer: DescribeGroupResponse, follows: bool) -> Result<(), ClientError> {
    let members: HashMap<&str, &GroupMember> =
        answer.members.iter().map(|member| (member.member_id.as_str(), member)).collect();
    let partitions: Vec<GroupPartitionEntry> = answer
        .offsets
        .iter()
        .map(|offset| partition(offset, members.get(offset.member_id.as_str()).copied(), answer.r#type == SHARE))
        .collect();

    let described = GroupReport {
        kind: answer.r#type,
        delayed: total_delayed(&answer.offsets),
        queue: QueueTotals::of(&answer.offsets),
        state: answer.state,
        protocol_type: answer.protocol_type,
        assignor: (!answer.protocol.is_empty()).then_some(answer.protocol),
        coordinator: answer.coordinator,
        coordinator_address: answer.coordinator_address,
        members: answer.members.len(),
        lag: total_records(&answer.offsets),
        lag_seconds: longest_ms(&answer.offsets).map(|age| age as f64 / 1_000.0),
        partitions,
        group: answer.group,
    };

    output::print(context.output, &described, |described| description(described, context.output).apart(follows))?;
    check_complete(&format!("group {}: log ends are missing", described.group), &answer.failures)
}

fn partition(offset: &GroupOffset, member: Option<&GroupMember>, is_share: bool) -> GroupPartitionEntry {
    GroupPartitionEntry {
        topic: offset.topic.clone(),
        partition: offset.partition,
        committed: offset.committed,
        metadata: offset.metadata.clone(),
        log_end: offset.log_end,
        lag: offset.lag,
        delayed: offset.delayed,
        members: is_share.then_some(offset.members),
        lag_seconds: offset.lag_ms.map(|lag_ms| lag_ms as f64 / 1_000.0),
        member_id: member.map(|member| member.member_id.clone()),
        instance_id: member.and_then(|member| member.instance_id.clone()),
        client_id: member.map(|member| member.client_id.clone()),
        host: member.map(|member| member.host.clone()),
        error: (!offset.error.is_empty()).then(|| offset.error.clone()),
    }
}

/// Formats seconds with one decimal place. A positive value is shown as at least 0.1, so that it cannot be mistaken for
/// zero.
fn seconds(seconds: Option<f64>) -> String {
    match seconds {
        None => "-".to_owned(),
        Some(seconds) if seconds > 0.0 => format!("{:.1}", seconds.max(0.1)),
        Some(_) => "0.0".to_owned(),
    }
}

fn description(described: &GroupReport, format: OutputFormat) -> Page {
    let known = described.partitions.iter().filter_map(|partition| partition.lag).reduce(i64::saturating_add);
    let unknown = known.map_or_else(|| "unknown".to_owned(), |known| format!("at least {known}"));
    let mut head = vec![
        ("group", described.group.clone()),
        ("state", described.state.clone()),
        ("coordinator", format!("{} ({})", described.coordinator, described.coordinator_address)),
        ("assignor", described.assignor.clone().unwrap_or_else(|| "-".to_owned())),
        ("members", described.members.to_string()),
        ("lag", described.lag.map_or(unknown, |lag| lag.to_string())),
        (
            "behind",
            described.lag_seconds.map_or_else(|| "unknown".to_owned(), |lag| format!("{} s", seconds(Some(lag)))),
        ),
    ];

    if [SHARE, STREAMS].contains(&described.kind.as_str()) {
        head.insert(1, ("type", described.kind.clone()));
    }
    head.extend(described.delayed.map(|records| ("delayed", records.to_string())));
    let present =
        described.queue.iter().flat_map(|it| [("in flight", it.locked), ("retrying", it.retrying), ("held", it.held)]);
    head.extend(present.filter(|(_, records)| *records > 0).map(|(name, records)| (name, records.to_string())));

    // TSV output has the same columns for all group types, so share groups get their own columns only in text output.
    let is_shared = described.kind == SHARE && format != OutputFormat::Tsv;
    let row = |partition: &GroupPartitionEntry| {
        let mut row = vec![
            partition.topic.clone(),
            partition.partition.to_string(),
            number(partition.committed),
            partition.log_end.map_or_else(|| dash(partition.error.as_deref().unwrap_or("")), |end| end.to_string()),
            number(partition.lag),
            seconds(partition.lag_seconds),
        ];
        if is_shared {
            row.extend([number(partition.delayed), number(partition.members)]);
        } else {
            let of_member = [&partition.member_id, &partition.client_id, &partition.host];
            row.extend(of_member.map(|text| dash(text.as_deref().unwrap_or(""))));
        }
        row
    };

    let mut rows: Vec<Vec<String>> = described.partitions.iter().map(row).collect();
    if format == OutputFormat::Tsv {
        // In TSV, the rows of several groups follow each other without a heading, so each row names its group.
        rows.iter_mut().for_each(|row| row.push(described.group.clone()));
    }

    let table = if is_shared {
        Table::new(&["TOPIC", "PARTITION", "START", "LOG END", "LAG", "SECONDS", "DELAYED", "MEMBERS"], rows)
            .if_empty("the group has no start offsets, and no member has a partition")
    } else {
        Table::new(&["TOPIC", "PARTITION", "COMMITTED", "LOG END", "LAG", "SECONDS", "MEMBER", "CLIENT", "HOST"], rows)
            .optional(&["MEMBER", "HOST", "LOG END"])
            .if_empty("the group has no committed offsets, and no member has a partition")
    };
    Page::default().fields(head).table(table)
}

// ---------------------------------------------------------------- members

#[derive(Serialize)]
struct MembersReport {
    group: String,
    state: String,
    assignor: Option<String>,
    members: Vec<MemberEntry>,
}

#[derive(Serialize)]
struct MemberEntry {
    member_id: String,
    instance_id: Option<String>,
    client_id: String,
    host: String,
    /// The number of assigned partitions.
    partitions: usize,
    assigned: Vec<AssignedTopic>,
    /// The member's Kafka Streams tasks. Only set for a streams group.
    #[serde(flatten)]
    tasks: Option<MemberTasks>,
}

#[derive(Serialize)]
struct MemberTasks {
    process_id: String,
    active_tasks: Vec<String>,
    standby_tasks: Vec<String>,
    warmup_tasks: Vec<String>,
}

#[derive(Serialize)]
struct AssignedTopic {
    topic: String,
    partitions: Vec<i32>,
}

async fn members(context: &Context, group: String) -> Result<(), ClientError> {
    let answer = ask(&mut context.admin()?, &group, false).await?;
    let assigned = |topic: TopicPartitions| AssignedTopic { topic: topic.topic, partitions: topic.partitions };
    let members = answer.members.into_iter().map(|member| MemberEntry {
        tasks: (answer.r#type == STREAMS).then(|| MemberTasks {
            process_id: member.process_id.clone(),
            active_tasks: task_names(&member, "active"),
            standby_tasks: task_names(&member, "standby"),
            warmup_tasks: task_names(&member, "warmup"),
        }),
        member_id: member.member_id,
        instance_id: member.instance_id,
        client_id: member.client_id,
        host: member.host,
        partitions: member.assigned.iter().map(|topic| topic.partitions.len()).sum(),
        assigned: member.assigned.into_iter().map(assigned).collect(),
    });

    let mut members = MembersReport {
        group: answer.group,
        state: answer.state,
        assignor: (!answer.protocol.is_empty()).then_some(answer.protocol),
        members: members.collect(),
    };
    members.members.sort_by(|a, b| (&a.client_id, &a.member_id).cmp(&(&b.client_id, &b.member_id)));
    output::print(context.output, &members, text_of_members)
}

fn text_of_members(members: &MembersReport) -> Table {
    let row = |member: &MemberEntry| {
        let assigned = member.assigned.iter().map(|topic| format!("{}:{}", topic.topic, ids(&topic.partitions)));
        let mut row = vec![
            member.member_id.clone(),
            dash(member.instance_id.as_deref().unwrap_or("")),
            dash(&member.client_id),
            member.host.clone(),
            member.partitions.to_string(),
            dash(&assigned.collect::<Vec<_>>().join(" ")),
        ];
        if let Some(MemberTasks { process_id, active_tasks, standby_tasks, warmup_tasks }) = &member.tasks {
            row.extend([active_tasks, standby_tasks, warmup_tasks].map(|tasks| dash(&tasks.join(" "))));
            row.push(process_id.clone());
        }
        row
    };

    let rows: Vec<Vec<String>> = members.members.iter().map(row).collect();
    let head = ["MEMBER", "INSTANCE", "CLIENT", "HOST", "PARTITIONS", "ASSIGNED"];
    if members.members.iter().any(|member| member.tasks.is_some()) {
        return Table::new(&[&head[..], &["ACTIVE", "STANDBY", "WARMUP", "PROCESS"]].concat(), &rows).optional(&[
            "PROCESS",
            "ASSIGNED",
            "WARMUP",
            "PARTITIONS",
            "HOST",
        ]);
    }
    Table::new(&head, &rows).if_empty(format!("group {} has no members (state {})", members.group, members.state))
}

// ---------------------------------------------------------------- delete

#[derive(Serialize)]
struct GroupDeletionReport {
    groups: Vec<GroupDeletionEntry>,
}

#[derive(Serialize)]
struct GroupDeletionEntry {
    group: String,
    deleted: bool,
    error: Option<String>,
    /// The numbers of records that the group has not finished processing. Only set for a share group.
    #[serde(skip_serializing_if = "Option::is_none")]
    unfinished: Option<UnfinishedCounts>,
    /// The committed offsets that the deletion would discard. Only set in a preview.
    #[serde(skip_serializing_if = "Option::is_none")]
    loss: Option<OffsetLoss>,
}

/// Counts the unfinished records of each share group in `groups`. Groups of other types are omitted.
async fn unfinished(context: &Context, groups: &[String]) -> BTreeMap<String, UnfinishedCounts> {
    let request = ListGroupsRequest { types: vec![SHARE.to_owned()], ..Default::default() };
    let listed = async { list_groups(&mut context.admin()?, request).await }.await.unwrap_or_default().groups;
    let mut counts = BTreeMap::new();
    for listing in
        listed.into_iter().filter(|one| one.r#type.eq_ignore_ascii_case(SHARE) && groups.contains(&one.group))
    {
        let found = Backlog::count(context, &listing.group, |_| Some(i64::MAX)).await;
        counts.insert(listing.group, found);
    }
    counts
}

/// Prompts for confirmation before groups are deleted. Groups whose deletion would fail, or that have no committed
/// offsets, need none.
async fn confirm_deletion(context: &Context, names: &[String]) -> Result<(), ClientError> {
    let outcomes = groups::delete(&mut context.admin()?, names.to_vec(), true).await?;
    let mut names = Vec::from_iter(outcomes.into_iter().filter(|one| one.error.is_empty()).map(|one| one.group));
    let losses = OffsetLoss::read(context, &names, |_| true).await;
    names.retain(|name| losses.get(name).is_none_or(|loss| loss.partitions > 0));
    if names.is_empty() {
        return Ok(());
    }
    let lost = names.iter().map(|name| question::lost_offsets(name, losses.get(name)));
    question::confirm(Page::default().lines(lost), "This cannot be undone. Delete?")
}

/// Deletes the groups and prints the results. If `preview` is set, only validates the deletion, and prints that text as
/// the last line.
async fn delete(context: &Context, groups: Vec<String>, preview: Option<String>) -> Result<(), ClientError> {
    let validate_only = preview.is_some();
    let cluster = context.target()?.label();
    let unfinished = unfinished(context, &groups).await;
    let losses = if validate_only { OffsetLoss::read(context, &groups, |_| true).await } else { BTreeMap::new() };
    let outcomes = groups::delete(&mut context.admin()?, groups, validate_only).await?;

    let is_done = |outcome: &GroupOutcome| outcome.error.is_empty();
    let failed: Vec<&GroupOutcome> = outcomes.iter().filter(|outcome| !is_done(outcome)).collect();
    let deleted = outcomes.iter().map(|outcome| GroupDeletionEntry {
        group: outcome.group.clone(),
        deleted: is_done(outcome) && !validate_only,
        error: (!is_done(outcome)).then(|| outcome.error.clone()),
        unfinished: if is_done(outcome) { unfinished.get(&outcome.group).copied() } else { None },
        loss: if is_done(outcome) { losses.get(&outcome.group).copied() } else { None },
    });
    let deleted = GroupDeletionReport { groups: deleted.collect() };

    // If the only group has failed, the error message is enough and no table is printed.
    if failed.len() < outcomes.len() || outcomes.len() > 1 || context.output == OutputFormat::Json {
        output::print(context.output, &deleted, |deleted| {
            let row = |group: &GroupDeletionEntry| {
                vec![
                    group.group.clone(),
                    group
                        .error
                        .clone()
                        .unwrap_or_else(|| if validate_only { "can be deleted" } else { "deleted" }.to_owned()),
                ]
            };
            let total = format!("{} on {cluster}", counted(deleted.groups.len(), "group"));
            let verb = if validate_only { "would forget" } else { "has forgotten" };
            let forgotten = deleted
                .groups
                .iter()
                .filter_map(|one| Some(format!("{} {verb} {}", one.group, one.unfinished?.text()?)));
            let losing = deleted
                .groups
                .iter()
                .filter(|one| one.unfinished.is_none() && one.loss.is_some_and(|loss| loss.partitions > 0));
            Page::from(Table::new(&["GROUP", "RESULT"], deleted.groups.iter().map(row)))
                .lines(losing.map(|one| question::lost_offsets(&one.group, one.loss.as_ref())))
                .lines(forgotten)
                .lines(preview.into_iter().flat_map(|hint| [total.clone(), hint]))
        })?;
    }

    let Some(first) = failed.first() else { return Ok(()) };
    let is_alike = failed.iter().all(|outcome| outcome.error == first.error);
    let kind = if is_alike { ErrorKind::of_name(&first.error) } else { ErrorKind::Failed };
    let others = match failed.len() {
        1 => String::new(),
        count => format!(" (and {} more groups failed)", count - 1),
    };
    let error = ClientError::new(kind, format!("{} ({}){others}", first.message, first.error));
    Err(if failed.len() == 1 { error.about_group(&first.group) } else { error })
}
