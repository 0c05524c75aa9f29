//! `kafka-consumer-groups`.
//!
//! Kafka's tool reports a missing group or topic, and a group that is still active, on standard output and exits with
//! 0. Scripts with `set -e` rely on that. Any other failure is an error here.

use std::time::Duration;

use clap::ArgGroup;
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::text::{time, units};
use odradek_common::ErrorCode;
use odradek_operations::Client;
use odradek_operations::cluster::{ClusterAdmin, groups};
use odradek_operations::reset::reset_offsets;
use odradek_proto::admin::{
    DescribeGroupRequest, DescribeGroupResponse, GroupMember, ListGroupsRequest, OffsetReset, ResetKind, ResetOffset,
};
use odradek_terminal::output::{dash, number};

use super::{join, plain_name, table};

/// The group types that Kafka's tool handles. Share groups and streams groups have tools of their own.
const TYPES: [&str; 2] = ["classic", "consumer"];
const FAILED: &str = "\nError: Executing consumer group command failed due to";
const ERRORS_PACKAGE: &str = "org.apache.kafka.common.errors";

#[derive(clap::Args)]
#[command(group = ArgGroup::new("action").required(true), group = ArgGroup::new("groups").conflicts_with("list"))]
#[command(group = ArgGroup::new("topics").conflicts_with_all(NOT_RESET))]
pub struct GroupsArgs {
    #[arg(long, group = "action")]
    list: bool,
    #[arg(long, group = "action", requires = "groups")]
    describe: bool,
    #[arg(long, group = "action", requires = "groups", conflicts_with = "all_groups")]
    delete: bool,
    #[arg(long, group = "action", requires_all = ["groups", "topics", "target"])]
    reset_offsets: bool,
    #[arg(long, group = "groups", value_parser = plain_name)]
    group: Option<String>,
    #[arg(long, group = "groups")]
    all_groups: bool,
    #[arg(long, conflicts_with_all = ["list", "delete", "reset_offsets"])]
    members: bool,
    #[arg(long, group = "topics", value_parser = partitions)]
    topic: Vec<(String, Vec<i32>)>,
    #[arg(long, group = "topics")]
    all_topics: bool,
    #[command(flatten)]
    to: ResetTarget,
    #[arg(long, conflicts_with_all = NOT_RESET)]
    execute: bool,
    #[arg(long, conflicts_with = "execute", conflicts_with_all = NOT_RESET)]
    dry_run: bool,
}

const NOT_RESET: [&str; 3] = ["list", "describe", "delete"];

#[derive(clap::Args)]
#[group(id = "target", multiple = false, conflicts_with_all = NOT_RESET)]
struct ResetTarget {
    #[arg(long)]
    to_earliest: bool,
    #[arg(long)]
    to_latest: bool,
    #[arg(long, allow_negative_numbers = true)]
    to_offset: Option<i64>,
    #[arg(long, allow_negative_numbers = true)]
    shift_by: Option<i64>,
    #[arg(long, value_parser = datetime)]
    to_datetime: Option<i64>,
    #[arg(long, value_parser = iso_duration)]
    by_duration: Option<Duration>,
}

pub async fn run(client: &Client, args: &GroupsArgs) -> Result<String, ClientError> {
    let admin = &mut client.admin()?;
    match &args.group {
        Some(name) if args.delete => delete(admin, name).await,
        _ if args.list => list(admin).await,
        _ if args.describe => describe(admin, args).await,
        _ => reset(admin, args, client.world.timestamp().0).await,
    }
}

fn datetime(text: &str) -> Result<i64, &'static str> {
    let has_millis = text.contains('T') && text.contains('.');
    time::moment_utc(text).ok().filter(|_| has_millis).ok_or("it takes a time such as 2026-01-31T08:00:00.000")
}

fn iso_duration(text: &str) -> Result<Duration, &'static str> {
    units::duration(text).ok().filter(|_| text.starts_with(['P', 'p'])).ok_or("it takes a duration such as PT1H30M")
}

/// Parses `TOPIC` or `TOPIC:0,1`.
fn partitions(text: &str) -> Result<(String, Vec<i32>), &'static str> {
    let (topic, list) = text.split_once(':').map_or((text, None), |(topic, list)| (topic, Some(list)));
    let indexes = list.into_iter().flat_map(|list| list.split(',')).map(|index| index.trim().parse().ok());
    match indexes.collect() {
        Some(indexes) => Ok((plain_name(topic)?, indexes)),
        None => Err("it takes TOPIC or TOPIC:0,1"),
    }
}

/// Returns the given name, or else the names of all consumer groups. Groups with another protocol type, such as Kafka
/// Connect's, are left out.
async fn names(admin: &mut ClusterAdmin, named: Option<&String>) -> Result<Vec<String>, ClientError> {
    if let Some(name) = named {
        return Ok(vec![name.clone()]);
    }
    let request = ListGroupsRequest { types: TYPES.map(str::to_owned).into(), ..Default::default() };
    let response = admin.call("groups", request).await?;
    groups::check_complete("the list of groups is incomplete", &response.failures)?;
    let consumers = response.groups.into_iter().filter(|group| ["", "consumer"].contains(&&*group.protocol_type));
    Ok(consumers.map(|group| group.group).collect())
}

/// Describes a consumer group, or returns `None` if no group has this name.
pub async fn find(admin: &mut ClusterAdmin, name: &str) -> Result<Option<DescribeGroupResponse>, ClientError> {
    match admin.call(name, DescribeGroupRequest { group: Some(name.to_owned()), ..Default::default() }).await {
        Ok(group) if TYPES.contains(&group.r#type.as_str()) => Ok(Some(group)),
        Ok(group) => Err(ClientError::failed(format!("{name} is a {} group; use `odradek group`", group.r#type))),
        Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

async fn list(admin: &mut ClusterAdmin) -> Result<String, ClientError> {
    Ok(join(names(admin, None).await?.iter().map(|name| format!("{name}\n")), ""))
}

async fn describe(admin: &mut ClusterAdmin, args: &GroupsArgs) -> Result<String, ClientError> {
    let mut text = String::new();
    for name in names(admin, args.group.as_ref()).await? {
        let Some(group) = find(admin, &name).await? else {
            text += &format!("{FAILED} {ERRORS_PACKAGE}.GroupIdNotFoundException: Group {name} not found.\n");
            continue;
        };
        match group.state.as_str() {
            "Stable" => {}
            "Empty" => eprintln!("\nConsumer group '{name}' has no active members."),
            _ => eprintln!("\nWarning: Consumer group '{name}' is rebalancing."),
        }
        if args.members {
            text += &format!("\n{}", members_table(&group));
        } else if !group.offsets.is_empty() {
            text += &format!("\n{}", offsets_table(&group));
        }
    }
    Ok(text)
}

fn offsets_table(group: &DescribeGroupResponse) -> String {
    let columns = [
        ("GROUP", 15),
        ("TOPIC", 15),
        ("PARTITION", 10),
        ("CURRENT-OFFSET", 15),
        ("LOG-END-OFFSET", 15),
        ("LAG", 15),
        ("CONSUMER-ID", 15),
        ("HOST", 15),
        ("CLIENT-ID", 0),
    ];
    let rows = group.offsets.iter().map(|offset| {
        let member = group.members.iter().find(|member| member.member_id == offset.member_id);
        let at = [group.group.clone(), offset.topic.clone(), offset.partition.to_string()];
        let lag = offset.log_end.zip(offset.committed).map(|(end, committed)| end - committed);
        let offsets = [offset.committed, offset.log_end, lag].map(number);
        let owner = member.map_or([""; 3], |member| [&*member.member_id, &*member.host, &*member.client_id]);
        [at, offsets, owner.map(dash)].concat()
    });
    table(&columns, rows.collect(), ' ')
}

fn members_table(group: &DescribeGroupResponse) -> String {
    let has_static = group.members.iter().any(|member| member.instance_id.is_some());
    let mut columns = vec![("GROUP", 15), ("CONSUMER-ID", 15)];
    columns.extend(has_static.then_some(("GROUP-INSTANCE-ID", 17)));
    columns.extend([("HOST", 15), ("CLIENT-ID", 15), ("#PARTITIONS", 15)]);

    let mut rows = Vec::new();
    for GroupMember { member_id, instance_id, host, client_id, assigned, .. } in &group.members {
        let partitions: usize = assigned.iter().map(|topic| topic.partitions.len()).sum();
        let mut row = vec![group.group.clone(), member_id.clone()];
        row.extend(has_static.then(|| instance_id.clone().unwrap_or_default()));
        row.extend([host.clone(), client_id.clone(), partitions.to_string()]);
        rows.push(row);
    }
    table(&columns, rows, ' ')
}

async fn delete(admin: &mut ClusterAdmin, name: &str) -> Result<String, ClientError> {
    let outcomes = groups::delete(admin, vec![name.to_owned()], false).await?;
    let Some(failed) = outcomes.iter().find(|outcome| !outcome.error.is_empty()) else {
        return Ok(format!("Deletion of requested consumer groups ('{name}') was successful.\n"));
    };
    let cause = match ErrorCode::from_name(&failed.error) {
        Some(ErrorCode::NonEmptyGroup) => "GroupNotEmptyException: The group is not empty.",
        Some(ErrorCode::GroupIdNotFound) => "GroupIdNotFoundException: The group id does not exist.",
        _ => return Err(ClientError::failed(&failed.message)),
    };
    Ok(format!(
        "\nError: Deletion of some consumer groups failed:\n\
         * Group '{name}' could not be deleted due to: {ERRORS_PACKAGE}.{cause}\n"
    ))
}

async fn reset(admin: &mut ClusterAdmin, args: &GroupsArgs, now_ms: i64) -> Result<String, ClientError> {
    let resets = args.resets(now_ms);
    if !args.execute && !args.dry_run {
        eprintln!("WARN: nothing is changed without --execute");
    }

    let mut text = String::new();
    let mut rows = Vec::new();
    // In Kafka, a group without rows also widens the column.
    let mut group_width = 15;
    for name in names(admin, args.group.as_ref()).await? {
        group_width = name.chars().count().max(group_width);
        if let Some(DescribeGroupResponse { state, .. }) = find(admin, &name).await?
            && state != "Empty"
        {
            text += &format!(
                "\nError: Assignments can only be reset if the group '{name}' is inactive, but the current state is \
                 {state}.\n"
            );
            continue;
        }

        let offsets = reset_offsets(admin, &name, false, resets.clone(), !args.execute).await?.offsets;
        if let Some(failed) = offsets.iter().find(|offset| !offset.error.is_empty()) {
            if ErrorKind::of_name(&failed.error) == ErrorKind::NotFound {
                return Ok(format!("{text}{FAILED} {}\n", failed.message));
            }
            return Err(ClientError::failed(format!("group {name}: {} ({})", failed.message, failed.error)));
        }
        if resets.iter().any(|reset| reset.kind() == ResetKind::Timestamp) {
            text += &warnings_of_late_time(admin, &name, &resets, &offsets).await?;
        }
        for offset in offsets {
            rows.push(vec![name.clone(), offset.topic, offset.partition.to_string(), offset.new_offset.to_string()]);
        }
    }
    let columns = [("GROUP", group_width), ("TOPIC", 15), ("PARTITION", 10), ("NEW-OFFSET", 0)];
    Ok(format!("{text}\n{}", table(&columns, rows, ' ')))
}

/// Returns Kafka's warning for each partition that has no record at or after the time of a reset. Such a partition is
/// reset to its end.
async fn warnings_of_late_time(
    admin: &mut ClusterAdmin,
    group: &str,
    resets: &[OffsetReset],
    offsets: &[ResetOffset],
) -> Result<String, ClientError> {
    let to_end = resets.iter().map(|reset| OffsetReset { kind: ResetKind::Latest.into(), ..reset.clone() });
    let ends = reset_offsets(admin, group, false, to_end.collect(), true).await?.offsets;
    let late = offsets.iter().zip(&ends).filter(|(offset, end)| offset.new_offset == end.new_offset);
    let warnings = late.map(|(ResetOffset { topic, partition, .. }, _)| {
        format!("\nWarn: Partition {partition} from topic {topic} is empty. Falling back to latest known offset.\n")
    });
    Ok(warnings.collect())
}

impl GroupsArgs {
    fn resets(&self, now_ms: i64) -> Vec<OffsetReset> {
        let (kind, value) = match self.to {
            ResetTarget { to_offset: Some(offset), .. } => (ResetKind::Offset, offset.max(0)),
            ResetTarget { shift_by: Some(records), .. } => (ResetKind::Shift, records),
            ResetTarget { to_datetime: Some(time_ms), .. } => (ResetKind::Timestamp, time_ms),
            ResetTarget { by_duration: Some(age), .. } => {
                (ResetKind::Timestamp, (now_ms - i64::try_from(age.as_millis()).unwrap_or(i64::MAX)).max(0))
            }
            ResetTarget { to_earliest: true, .. } => (ResetKind::Earliest, 0),
            ResetTarget { .. } => (ResetKind::Latest, 0),
        };
        // An empty topic name selects all partitions for which the group has a committed offset.
        let selected = self.topic.iter().cloned().chain(self.all_topics.then(Default::default));
        let resets = selected.map(|(topic, partitions)| OffsetReset {
            topic: Some(topic),
            partitions,
            kind: kind.into(),
            value: Some(value),
            ..Default::default()
        });
        resets.collect()
    }
}
