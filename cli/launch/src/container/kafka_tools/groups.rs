//! `kafka-consumer-groups`.
//!
//! Kafka's tool reports a missing group or topic, and a group that is still active, on standard output and exits with
//! 0. Scripts with `set -e` rely on that. Any other failure is an error here.

use std::time::Duration;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::text::{time, units};
use odradek_common::ErrorCode;
use odradek_operations::cluster::{ClusterAdmin, groups};
use odradek_operations::reset::reset_offsets;
use odradek_proto::admin::{
    DescribeGroupRequest, DescribeGroupResponse, GroupMember, ListGroupsRequest, OffsetReset, ResetKind, ResetOffset,
};
use odradek_terminal::Context;
use odradek_terminal::output::{dash, number};

use super::{join, table};

/// The group types that Kafka's tool lists. Share groups and streams groups have tools of their own.
const TYPES: [&str; 2] = ["classic", "consumer"];
const FAILED: &str = "\nError: Executing consumer group command failed due to";
const ERRORS_PACKAGE: &str = "org.apache.kafka.common.errors";

#[derive(Debug, clap::Args)]
pub struct DescribeGroupsArgs {
    /// Default: all consumer groups.
    #[arg(long)]
    group: Option<String>,
    #[arg(long)]
    members: bool,
}

#[derive(Debug, clap::Args)]
pub struct ResetOffsetsArgs {
    /// Default: all consumer groups.
    #[arg(long)]
    group: Option<String>,
    #[arg(long, value_parser = partitions, required_unless_present = "all_topics", conflicts_with = "all_topics")]
    topic: Vec<(String, Vec<i32>)>,
    #[arg(long)]
    all_topics: bool,
    #[command(flatten)]
    to: ResetTarget,
    #[arg(long)]
    execute: bool,
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct ResetTarget {
    #[arg(long)]
    to_earliest: bool,
    #[arg(long)]
    to_latest: bool,
    #[arg(long)]
    to_offset: Option<i64>,
    #[arg(long)]
    shift_by: Option<i64>,
    #[arg(long, value_parser = time::moment_utc)]
    to_datetime: Option<i64>,
    #[arg(long, value_parser = units::duration)]
    by_duration: Option<Duration>,
}

/// Parses `TOPIC` or `TOPIC:0,1`.
fn partitions(text: &str) -> Result<(String, Vec<i32>), &'static str> {
    let (topic, list) = text.split_once(':').map_or((text, None), |(topic, list)| (topic, Some(list)));
    let indexes = list.into_iter().flat_map(|list| list.split(',')).map(|index| index.trim().parse().ok());
    match indexes.collect() {
        Some(indexes) if !topic.is_empty() => Ok((topic.to_owned(), indexes)),
        _ => Err("it takes TOPIC or TOPIC:0,1"),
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

/// Describes a group of any type, or returns `None` if no group has this name.
async fn find(admin: &mut ClusterAdmin, name: &str) -> Result<Option<DescribeGroupResponse>, ClientError> {
    match admin.call(name, DescribeGroupRequest { group: Some(name.to_owned()), ..Default::default() }).await {
        Ok(group) => Ok(Some(group)),
        Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

pub async fn list(admin: &mut ClusterAdmin) -> Result<String, ClientError> {
    Ok(join(names(admin, None).await?.iter().map(|name| format!("{name}\n")), ""))
}

pub async fn describe(admin: &mut ClusterAdmin, args: &DescribeGroupsArgs) -> Result<String, ClientError> {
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

pub async fn delete(admin: &mut ClusterAdmin, name: &str) -> Result<String, ClientError> {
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

pub async fn reset(context: &Context, args: &ResetOffsetsArgs) -> Result<String, ClientError> {
    let admin = &mut context.admin()?;
    let resets = args.resets(context.world.timestamp().0);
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

impl ResetOffsetsArgs {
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
