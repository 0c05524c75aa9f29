//! Operations on the balancer (status, pause, broker maintenance), and the messages for the findings of the balancer
//! and of reassignment plans.

use std::time::Duration;

use odradek_client::admin::Admin;
use odradek_client::error::ClientError;
use odradek_client::text::{bytes, counted, some_of};
use odradek_metadata::plan::{DiskOutlook, Finding, FindingKind, Plan, PlannedMove};
use odradek_proto::admin::{self as proto, DescribeBalanceRequest, PauseBalanceRequest, SetMaintenanceRequest};

use crate::insight::lag::command;

/// The highest severity level of a finding, followed by `NOTE` and `DETAIL`.
pub const PROBLEM: &str = "problem";
pub const NOTE: &str = "note";
pub const DETAIL: &str = "detail";

pub async fn describe(admin: &mut Admin) -> Result<proto::BalanceStatus, ClientError> {
    admin.call("balance", DescribeBalanceRequest::default()).await
}

/// Pauses the balancer for `duration`, or indefinitely if it is `None`. A zero duration resumes it. Returns the time at
/// which the pause ends.
pub async fn pause(admin: &mut Admin, duration: Option<Duration>) -> Result<Option<i64>, ClientError> {
    let request = PauseBalanceRequest { duration_ms: duration.map(millis), ..Default::default() };
    Ok(admin.call("balance", request).await?.until_timestamp_ms)
}

/// Puts a broker into maintenance for `duration`, or ends its maintenance if that is zero. Returns the time at which
/// the maintenance ends.
pub async fn set_maintenance(admin: &mut Admin, id: i32, duration: Duration) -> Result<Option<i64>, ClientError> {
    let request =
        SetMaintenanceRequest { broker_id: Some(id), duration_ms: Some(millis(duration)), ..Default::default() };
    Ok(admin.call(&format!("broker {id}"), request).await?.until_timestamp_ms)
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

pub fn plan_response(plan: &Plan) -> proto::PlanReassignmentResponse {
    proto::PlanReassignmentResponse {
        moves: plan.moves.iter().map(move_listing).collect(),
        findings: plan.findings.iter().map(|finding| finding_listing(finding, DETAIL)).collect(),
        disks: plan.disks.iter().map(disk_listing).collect(),
        emptied_brokers: plan.emptied.iter().map(|id| id.0).collect(),
        ..Default::default()
    }
}

pub fn disk_listing(disk: &DiskOutlook) -> proto::DiskOutlook {
    proto::DiskOutlook {
        broker_id: disk.broker.0,
        disk: i32::try_from(disk.disk).unwrap_or(i32::MAX),
        total_bytes: disk.total_bytes,
        used_bytes: disk.used_bytes,
        resulting_bytes: disk.resulting_bytes,
        is_above_limit: disk.is_above_limit,
        is_nearly_full: disk.is_above_ceiling,
    }
}

pub fn move_listing(planned: &PlannedMove) -> proto::PlannedMove {
    proto::PlannedMove {
        topic: planned.partition.topic.clone(),
        partition: planned.partition.partition.0,
        current: planned.current.iter().map(|id| id.0).collect(),
        target: planned.target.iter().map(|id| id.0).collect(),
        goal: planned.goal.name().to_owned(),
    }
}

pub fn finding_listing(finding: &Finding, level: &str) -> proto::BalanceFinding {
    let (kind, text, next_command) = words(finding);
    proto::BalanceFinding {
        kind: kind.to_owned(),
        level: level.to_owned(),
        text,
        next_command,
        brokers: finding.brokers.iter().map(|id| id.0).collect(),
        until_timestamp_ms: finding.until.map(|until| until.0),
    }
}

/// Returns a finding's text, followed by the time until which it applies, if it has one. `time` formats that timestamp.
pub fn text_with_end(finding: &proto::BalanceFinding, time: impl Fn(i64) -> String) -> String {
    match finding.until_timestamp_ms {
        Some(until_ms) => format!("{} (until {})", finding.text, time(until_ms)),
        None => finding.text.clone(),
    }
}

fn partitions_of(finding: &Finding) -> String {
    let names = finding.partitions.iter().map(|one| format!("{}:{}", one.topic, one.partition));
    let names = Vec::from_iter(names).join(", ");
    match finding.count.saturating_sub(finding.partitions.len()) {
        0 => names,
        more => format!("{names} and {}", counted(more, "other partition")),
    }
}

/// Returns a finding's kind name, its message, and the command to suggest to the operator.
fn words(finding: &Finding) -> (&'static str, String, String) {
    let partitions = partitions_of(finding);
    let brokers =
        format!("{} {}", if finding.brokers.len() == 1 { "broker" } else { "brokers" }, some_of(&finding.brokers));
    let (is, has, its) = if finding.brokers.len() == 1 { ("is", "has", "its") } else { ("are", "have", "their") };
    let [broker, other] = [finding.brokers.first(), finding.brokers.last()].map(|id| id.map_or(0, |id| id.0));
    let first = finding.partitions.first();
    let describe = first.map(|one| command("topic describe", &one.topic)).unwrap_or_default();
    let odradek = |words: &str| format!("odradek {words}");
    let stays = format!("a lost replica stays in {partitions}");
    let or_open = if finding.brokers.is_empty() {
        String::new()
    } else {
        format!(", or open {brokers} again: end the maintenance or the cordon, or run `odradek broker recommission`")
    };

    match finding.kind {
        FindingKind::Outage => (
            "outage",
            format!(
                "nothing moves, because {brokers} are down and copying would overload the rest; start them, or \
                 decommission those that are permanently lost"
            ),
            odradek("broker list"),
        ),
        FindingKind::RackSilent => {
            let rack = finding.rack.as_deref().unwrap_or_default();
            ("rack_silent", format!("all of rack {rack} is down: {brokers}"), odradek("broker list"))
        }
        FindingKind::NoSource => (
            "no_source",
            format!("{stays}: there is no leader to copy from; start a broker that was in sync"),
            describe,
        ),
        FindingKind::NoBroker => (
            "no_broker",
            format!("{stays}: each broker that may take one has a replica already; add a broker{or_open}"),
            odradek("broker list"),
        ),
        FindingKind::NoRoom => (
            "no_room",
            format!(
                "{stays}: no other broker has enough disk space; enlarge a disk, add a disk or a broker, or raise \
                 odradek.balance.disk.percent{or_open}"
            ),
            odradek("broker log-dirs"),
        ),
        FindingKind::EligibleLeader => (
            "eligible_leader",
            format!("{stays}: it may still lead, and too few others would be in sync; add or start a broker{or_open}"),
            describe,
        ),
        FindingKind::Stalled => (
            "stalled",
            format!(
                "nothing has been copied for 5 minutes for {partitions}; check the new brokers, or cancel the moves"
            ),
            odradek("reassign list"),
        ),
        FindingKind::RackFull => (
            "rack_full",
            format!(
                "the replicas of {partitions} are unevenly spread across racks: the other racks have no disk space; enlarge a \
                 disk or add a broker there"
            ),
            odradek("broker log-dirs"),
        ),
        FindingKind::DiskFull => (
            "disk_full",
            format!(
                "{brokers} {has} a disk above odradek.balance.disk.percent, and no permitted move relieves it; enlarge the \
                 disk, add a broker, shorten retention or remove stray logs; a further disk helps only after `odradek reassign \
                 disk` has moved replicas onto it"
            ),
            odradek("broker log-dirs"),
        ),
        FindingKind::Paused => ("paused", "an operator has paused the balancer".to_owned(), odradek("balance resume")),
        FindingKind::Absent => (
            "absent",
            format!("{brokers} {is} down and may return, so {its} replicas stay"),
            odradek(&format!("broker describe {broker}")),
        ),
        FindingKind::Lost => (
            "lost",
            format!("{brokers} {has} been down for too long, so {its} replicas count as lost"),
            odradek("broker list"),
        ),
        FindingKind::Maintenance => (
            "maintenance",
            format!(
                "{brokers} {is} in maintenance, so neither the balancer nor a plan moves replicas from or to there"
            ),
            odradek(&format!("broker maintenance {broker} --end")),
        ),
        FindingKind::Held => (
            "held",
            format!("the balancer leaves {partitions} alone, because an operator has cancelled the move"),
            odradek("balance resume"),
        ),
        FindingKind::Placed => (
            "placed",
            format!("the balancer only repairs what an operator has reassigned: {partitions}"),
            odradek("balance resume"),
        ),
        FindingKind::Reassigning => (
            "reassigning",
            format!("the balancer waits for an operator's reassignment of {partitions}"),
            odradek("reassign list"),
        ),
        FindingKind::Blocked => (
            "blocked",
            format!("an operator's reassignment of {partitions} cannot complete, because {brokers} {is} lost"),
            first
                .map(|one| command("reassign cancel", &format!("{}:{}", one.topic, one.partition)))
                .unwrap_or_default(),
        ),
        FindingKind::Decommission => (
            "decommission",
            format!("rack and balancing moves wait for the decommission of {brokers}"),
            odradek(&format!("broker decommission {broker}")),
        ),
        FindingKind::Freeing => (
            "freeing",
            format!(
                "the next moves need disk space that other replicas are about to free: {partitions}; wait until their files \
                 are deleted, after file.delete.delay.ms"
            ),
            odradek("broker log-dirs"),
        ),
        FindingKind::NoTarget => (
            "no_target",
            format!(
                "the decommission of {brokers} waits, because no other broker can take {partitions}; add or start a broker, or \
                 enlarge a disk"
            ),
            odradek(&format!("broker decommission {broker} --dry-run")),
        ),
        FindingKind::NoProgress => (
            "no_progress",
            format!(
                "the replicas of {partitions} on {brokers} have copied nothing for too long, so they count as lost; \
                 check the disks there, or add a broker to which they can move"
            ),
            odradek(&format!("broker log-dirs {broker}")),
        ),
        FindingKind::Emptied if finding.count > 0 => (
            "emptied",
            format!("{brokers} {is} kept empty, but still {has} {partitions}; reassign them, or release the broker"),
            odradek(&format!("broker recommission {broker}")),
        ),
        FindingKind::Emptied => (
            "emptied",
            format!("an operator has emptied {brokers}, so no replicas are placed there"),
            odradek(&format!("broker recommission {broker}")),
        ),
        FindingKind::StopsWrites => (
            "stops_writes",
            format!(
                "the moves of {partitions} will be refused, because they would fill a disk of {brokers} until it takes no \
                 records; add a broker or enlarge the disk, or plan again after the other moves"
            ),
            odradek("broker log-dirs"),
        ),
        FindingKind::PassesLimit => (
            "passes_limit",
            format!(
                "the moves take a disk of {brokers} above odradek.balance.disk.percent; add a broker or enlarge the disk"
            ),
            odradek("broker log-dirs"),
        ),
        FindingKind::Relieved => (
            "relieved",
            format!(
                "{brokers} {has} lately been too full, for {its} disks or compared with the others, so moves onto it are delayed"
            ),
            odradek("balance resume"),
        ),
        FindingKind::Settling => (
            "settling",
            "rack and balancing moves wait until all brokers have been up for odradek.balance.settle.ms".to_owned(),
            odradek("reassign plan"),
        ),
        FindingKind::Unmeasured => (
            "unmeasured",
            format!("the sizes on {brokers} are not known, so disk usage is not balanced"),
            odradek("broker log-dirs"),
        ),
        FindingKind::OneRack => {
            ("one_rack", format!("the loss of one rack would take {partitions} offline"), odradek("reassign plan"))
        }
        FindingKind::Advice => (
            "advice",
            format!(
                "the balancer only advises, and would move {partitions} because of lost replicas, rack placement or disk space"
            ),
            odradek("config set brokers odradek.balance.mode=repair"),
        ),
        FindingKind::LittleRoom => (
            "little_room",
            format!(
                "{brokers} {is} close to odradek.balance.disk.percent or filling fast, so balancing moves no replicas there; \
                 enlarge the disk or remove stray logs"
            ),
            odradek("broker log-dirs"),
        ),
        FindingKind::Oversized => (
            "oversized",
            format!(
                "a broker's share is smaller than {partitions}; the rest is balanced; shorten the topic's retention, or \
                 add partitions and wait for its records to expire"
            ),
            describe,
        ),
        FindingKind::Uneven => (
            "uneven",
            format!(
                "after all moves, broker {broker} is {} fuller than broker {other}: racks, disk space or partition sizes \
                 allow no better move; shorten the retention of large topics, or raise odradek.balance.floor.bytes to accept it",
                bytes(finding.bytes)
            ),
            odradek("broker log-dirs"),
        ),
    }
}
