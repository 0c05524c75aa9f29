//! Health findings for the groups that need an operator's attention: those that have lost unread records, are lagging,
//! or may be lagging.

use odradek_client::text::counted;
use odradek_common::unread::ABANDONED_MS;

use super::evidence::HealthVerdict;
use super::health::{FindingSubject, HealthFinding};
use super::lag::{GroupLag, command};
use super::{ReaderClock, span};

/// The most groups listed individually for each kind of problem. Any further ones are counted in a single finding.
const GROUPS_NAMED_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupTrouble {
    Lost,
    Late,
    Unknown,
}

impl GroupLag {
    /// Returns the group's most severe problem that needs an operator. The lag of abandoned groups is ignored, because
    /// it would keep a cluster unhealthy for days. A leaderless partition is reported by a separate finding.
    pub fn trouble(&self, late_ms: i64, now_ms: i64) -> Option<GroupTrouble> {
        match self.lateness(late_ms) {
            _ if self.has_lost() => Some(GroupTrouble::Lost),
            _ if self.loss.is_some() && self.is_throw_away || !self.is_meant_to_run(late_ms, now_ms) => None,
            HealthVerdict::Bad => Some(GroupTrouble::Late),
            HealthVerdict::Unknown if self.doubt.is_some() => Some(GroupTrouble::Unknown),
            HealthVerdict::Unknown | HealthVerdict::Good => None,
        }
    }

    /// Returns true if records were deleted before the group read them, and that loss has not been acknowledged.
    pub fn has_lost(&self) -> bool {
        self.loss.is_some() && self.is_loss_open
    }

    pub(super) fn is_meant_to_run(&self, late_ms: i64, now_ms: i64) -> bool {
        self.idle_since_ms.is_none_or(|since| now_ms.saturating_sub(since) < late_ms.saturating_add(ABANDONED_MS))
    }
}

/// Returns the health findings for `groups`, which must be sorted worst first.
pub(super) fn findings(groups: &[GroupLag], late_ms: i64, clock: ReaderClock) -> Vec<HealthFinding> {
    let mut findings = Vec::new();
    for (trouble, kind) in
        [(GroupTrouble::Lost, "lost"), (GroupTrouble::Late, "late"), (GroupTrouble::Unknown, "unknown")]
    {
        let verdict = if trouble == GroupTrouble::Unknown { HealthVerdict::Unknown } else { HealthVerdict::Bad };
        let mut troubled = groups.iter().filter(|group| group.trouble(late_ms, clock.now_ms) == Some(trouble));
        findings.extend(troubled.by_ref().take(GROUPS_NAMED_MAX).map(|group| HealthFinding {
            kind,
            verdict,
            problem: problem(group, trouble, clock),
            next_command: command("group why", &group.group),
            remedy: None,
            subject: FindingSubject::Group(group.group.clone(), trouble),
        }));

        let more = troubled.count();
        findings.extend((more > 0).then(|| HealthFinding {
            kind,
            verdict,
            problem: counted(more, "more group"),
            next_command: "odradek group lag".to_owned(),
            remedy: None,
            subject: FindingSubject::MoreGroups(more, trouble),
        }));
    }
    findings
}

fn problem(lag: &GroupLag, trouble: GroupTrouble, clock: ReaderClock) -> String {
    let group = &lag.group;
    let why = lag.why(clock);
    match trouble {
        GroupTrouble::Lost => format!("{group}: {why}"),
        GroupTrouble::Late => {
            let topic = lag.topic.as_deref().unwrap_or_default();
            let bound = if lag.age.is_exact() { "" } else { "at least " };
            format!("{group} is {bound}{} behind on {topic}: {why}", span(lag.age.min_ms))
        }
        GroupTrouble::Unknown => format!("{group} may be lagging: {why}"),
    }
}

#[cfg(test)]
mod tests {
    use odradek_common::TopicId;
    use odradek_common::unread::HarmlessDeletions;
    use odradek_proto::admin::{DescribeGroupResponse, FirstDueOffset, GroupHistory, GroupMember, GroupOffset};
    use odradek_wire::own::ALL_READ;

    use super::*;
    use crate::insight::CLOCK;
    use crate::insight::group_watch::{GroupWatch, LogFacts};
    use crate::insight::lag::GroupFacts;

    /// The member, the committed offset, the log's start and end, and the timestamp of the first unread record.
    type Partition = (&'static str, Option<i64>, i64, i64, i64);

    const NOW: i64 = CLOCK.now_ms;
    const HOUR: i64 = 3_600_000;

    /// The verdict and the findings after surveys that are ten minutes apart.
    fn judged(protocol_type: &str, surveys: &[&[Partition]]) -> String {
        let mut watch = GroupWatch::default();
        let mut lag = GroupLag::default();
        for (partitions, left) in surveys.iter().zip((0..surveys.len() as i64).rev()) {
            let offset = |(partition, &(member, committed, _, end, _)): (i32, &Partition)| GroupOffset {
                topic: if member == "-" { "old" } else { "orders" }.to_owned(),
                partition,
                member_id: member.replace('-', ""),
                committed,
                log_end: Some(end),
                lag: committed.map(|committed| end - committed),
                ..Default::default()
            };
            let has_member = partitions.iter().any(|partition| partition.0 == "a");
            let mut group = DescribeGroupResponse {
                group: "g".to_owned(),
                state: "Stable".to_owned(),
                protocol_type: protocol_type.to_owned(),
                members: Vec::from_iter(has_member.then(GroupMember::default)),
                offsets: (0..).zip(*partitions).map(offset).collect(),
                ..Default::default()
            };
            let facts = |offset: &GroupOffset| {
                let (_, _, log_start, _, timestamp) = partitions[offset.partition as usize];
                Some(LogFacts { topic_id: TopicId::default(), log_start, harmless: None, timestamp })
            };
            let now_ms = NOW - left * 600_000;
            watch.observe(&mut group, facts, now_ms);
            let transactions = &Default::default();
            lag = GroupFacts { group: &group, earlier: None, transactions, watch: &watch }.explain_at(now_ms);
        }
        let found = findings(std::slice::from_ref(&lag), 300_000, CLOCK);
        let words = found.first().map_or(lag.why(CLOCK), |one| format!("[{}] {}", one.kind, one.problem));
        format!("{:?}: {words}", lag.verdict(300_000))
    }

    #[test]
    fn deleted_records_are_lost_and_not_read() {
        let all = ("", Some(100), 10_000, 10_000, ALL_READ);
        assert_eq!(judged("consumer", &[&[all]]), "Bad: up to 9,900 records of orders were deleted unread");
        let some = "up to 100 records of orders were deleted unread";
        for (member, age_ms, expected) in [
            ("", HOUR / 2, format!("Bad: [late] g is at least 30 min behind on orders: {some}; no members")),
            ("a", 9 * HOUR, format!("Bad: [lost] g: {some}; members are behind on 1 of 1 partitions")),
        ] {
            assert_eq!(judged("consumer", &[&[(member, Some(100), 200, 300, NOW - age_ms)]]), expected);
        }
        let left_behind = [("a", Some(5), 0, 5, ALL_READ), ("-", Some(100), 10_000, 10_000, ALL_READ)];
        assert_eq!(judged("consumer", &[&left_behind]), "Good: caught up");
    }

    #[test]
    fn the_leader_the_coordinator_and_the_ledger_decide_what_is_a_loss() {
        let mut markers = HarmlessDeletions::default();
        markers.note_empty(100..200);
        let unknown = HarmlessDeletions::default();
        let ledger = |open| Some(GroupHistory { open_losses: Some(open), ..Default::default() });
        let due = FirstDueOffset { topic: "orders".into(), partition: 0, committed: 100, first_due: 200 };
        let stored = ledger(0).map(|history| GroupHistory { first_due: vec![due], ..history });
        for (what, harmless, history, expected) in [
            ("the leader knows", markers, ledger(0), (None, None)),
            ("the coordinator knows", unknown, stored, (None, None)),
            ("the coordinator is silent", unknown, None, (None, None)),
            ("the loss is open", unknown, ledger(1), (Some(100), Some(GroupTrouble::Lost))),
            ("the loss is acknowledged", unknown, ledger(0), (Some(100), None)),
        ] {
            let offset = GroupOffset {
                topic: "orders".into(),
                member_id: "a".into(),
                committed: Some(100),
                log_end: Some(200),
                lag: Some(100),
                ..Default::default()
            };
            let members = vec![GroupMember::default()];
            let mut group = DescribeGroupResponse { members, offsets: vec![offset], history, ..Default::default() };
            let mut watch = GroupWatch::default();
            let topic_id = TopicId::default();
            let facts = |_: &GroupOffset| {
                Some(LogFacts { topic_id, log_start: 200, harmless: Some(harmless), timestamp: ALL_READ })
            };
            watch.observe(&mut group, facts, NOW);
            let transactions = &Default::default();
            let lag = GroupFacts { group: &group, earlier: None, transactions, watch: &watch }.explain_at(NOW);
            assert_eq!((lag.loss.as_ref().map(|loss| loss.records), lag.trouble(300_000, NOW)), expected, "{what}");
        }
    }

    #[test]
    fn an_offset_beyond_the_end_is_not_caught_up() {
        assert_eq!(
            judged("consumer", &[&[("a", Some(1_100), 0, 100, ALL_READ)]]),
            "Unknown: [unknown] g may be lagging: its offset 1100 lies beyond the end of orders:0, which is 100"
        );
    }

    #[test]
    fn a_clock_that_is_ahead_hides_no_lag() {
        let ahead: &[Partition] = &[("", Some(0), 0, 500, NOW + HOUR)];
        let words = "the timestamps of orders:0 are 1 h ahead; no members";
        assert_eq!(judged("consumer", &[ahead]), format!("Unknown: [unknown] g may be lagging: {words}"));
        assert_eq!(
            judged("consumer", &[ahead, ahead]),
            format!("Bad: [late] g is at least 10 min behind on orders: {words}")
        );
        let surveys: [&[Partition]; 2] = [&[("a", Some(5), 0, 5, ALL_READ)], &[("a", Some(8), 0, 9, NOW + HOUR)]];
        assert_eq!(judged("consumer", &surveys), "Good: normal between two commits");
    }

    #[test]
    fn a_partition_without_a_commit_is_unknown_unless_it_is_empty_or_young() {
        let with = |start, end, timestamp| [("a", Some(5), 0, 5, ALL_READ), ("a", None, start, end, timestamp)];
        let words = "orders:1 has 700 records and no commit";
        assert_eq!(
            judged("consumer", &[&with(0, 700, NOW - HOUR)]),
            format!("Unknown: [unknown] g may be lagging: {words}")
        );
        assert_eq!(judged("consumer", &[&with(0, 700, NOW - 60_000)]), format!("Good: {words}"));
        assert_eq!(judged("consumer", &[&with(700, 700, ALL_READ)]), "Good: caught up");
        let growing = [600, 700, 700].map(|end| with(0, end, NOW - HOUR));
        assert_eq!(
            judged("consumer", &[&growing[0], &growing[1], &growing[2]]),
            format!("Bad: [late] g is at least 10 min behind on orders: {words}")
        );
        assert_eq!(judged("consumer", &[&[("a", None, 0, 9, NOW - HOUR)]]), "Unknown: no committed offsets");
    }

    #[test]
    fn commits_without_members_are_consumers_that_use_assign() {
        let at = |member, committed| [(member, Some(committed), 0, 900, NOW - 9 * HOUR)];
        let late = |why: &str| format!("Bad: [late] g is 9 h behind on orders: {why}");
        let running = &late("commits without members, as with assign(); the last at +0s");
        for (protocol_type, surveys, expected) in [
            ("", &[at("", 1)][..], &*late("no members; consumers that use assign() may run")),
            ("", &[at("", 1), at("", 1)], &late("no members, and no commit within 10 min")),
            ("", &[at("", 1), at("", 2)], running),
            ("consumer", &[at("", 1), at("", 2)], running),
            ("consumer", &[at("a", 1), at("", 2)], &late("no members")),
        ] {
            let surveys: Vec<&[Partition]> = surveys.iter().map(|survey| &survey[..]).collect();
            assert_eq!(judged(protocol_type, &surveys), expected);
        }
    }

    #[test]
    fn only_the_times_that_the_coordinator_stores_show_that_a_group_is_abandoned() {
        let [recently, long_ago] = [Some(NOW - 360_000), Some(NOW - 2 * HOUR)];
        for (emptied_ms, committed_ms, is_late) in
            [(recently, long_ago, true), (long_ago, recently, true), (None, None, true), (long_ago, long_ago, false)]
        {
            let lag_ms = Some(3 * HOUR);
            let offset =
                GroupOffset { committed: Some(0), log_end: Some(5), lag: Some(5), lag_ms, ..Default::default() };
            let history = Some(GroupHistory { emptied_ms, committed_ms, ..Default::default() });
            let group = &DescribeGroupResponse { offsets: vec![offset], history, ..Default::default() };
            let facts =
                GroupFacts { group, earlier: None, transactions: &Default::default(), watch: &Default::default() };
            assert_eq!(facts.explain_at(NOW).trouble(300_000, NOW), is_late.then_some(GroupTrouble::Late));
        }
    }
}
