//! One streams group on both clusters, and the requests of its members.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_common::{ErrorCode, Uuid};
use odradek_tests::commits::commit_of;
use odradek_tests::differential::{ComparedCluster, Pair};
use odradek_tests::{ensure_eq, wait_for};
use odradek_wire::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use odradek_wire::describe_configs_request::DescribeConfigsResource;
use odradek_wire::streams_group_heartbeat_request::{KeyValue, Subtopology, TaskIds, TopicInfo, Topology};
use odradek_wire::{
    AlterConfigsRequest, DescribeConfigsRequest, OffsetCommitRequest, Request, Str, StreamsGroupDescribeRequest,
    StreamsGroupDescribeResponse, StreamsGroupHeartbeatRequest as Heartbeat, StreamsGroupHeartbeatResponse,
};

use super::super::{prepare, topic};

/// It has four partitions.
pub const INPUT: &str = "streamed";
/// It has two.
pub const NARROW: &str = "streamed-narrow";
pub const LIMIT: Duration = Duration::from_secs(60);
const GROUP_RESOURCE: i8 = 32;

pub fn names(names: &[&str]) -> Vec<Str> {
    names.iter().map(|name| Str::from(*name)).collect()
}

pub fn reading(id: &str, topics: &[&str]) -> Subtopology {
    Subtopology { subtopology_id: id.into(), source_topics: names(topics), ..Default::default() }
}

pub fn internal(name: &str, partitions: i32) -> TopicInfo {
    TopicInfo { name: name.into(), partitions, ..Default::default() }
}

pub fn key_value(key: &str, value: &str) -> KeyValue {
    KeyValue { key: key.into(), value: value.into(), ..Default::default() }
}

pub fn tasks(id: &str, partitions: &[i32]) -> TaskIds {
    TaskIds { subtopology_id: id.into(), partitions: partitions.to_vec(), ..Default::default() }
}

pub struct StreamsGroup<'a> {
    pub pair: &'a mut Pair,
    pub id: String,
    /// Of StreamsGroupHeartbeat.
    pub version: i16,
    /// Members join with these.
    pub subtopologies: Vec<Subtopology>,
    /// A member has sent the description of the topology.
    pub is_described: bool,
    /// The heartbeat that confirms each member's last response: to Apache Kafka, and to us.
    confirmations: BTreeMap<String, [Heartbeat; 2]>,
}

impl<'a> StreamsGroup<'a> {
    pub fn new(pair: &'a mut Pair, what: &str, version: i16) -> Self {
        let id = format!("streams-{what}-{version}");
        Self {
            pair,
            id,
            version,
            subtopologies: vec![reading("0", &[INPUT])],
            is_described: false,
            confirmations: BTreeMap::new(),
        }
    }

    /// Gives the topology a store, whose changelog exists.
    pub fn add_store(&mut self) -> anyhow::Result<()> {
        let changelog = format!("{}-changelog", self.id);
        self.subtopologies[0].state_changelog_topics = vec![internal(&changelog, 0)];
        prepare(self.pair, vec![topic(&changelog, 4, 1)])?;
        // Apache Kafka tells its coordinator of a topic after it leads it, and before it leads the next one.
        prepare(self.pair, vec![topic(&format!("after-{changelog}"), 1, 1)])
    }

    /// A heartbeat without changes.
    pub fn at(&self, member: &str, member_epoch: i32) -> Heartbeat {
        Heartbeat { group_id: self.id.as_str().into(), member_id: member.into(), member_epoch, ..Default::default() }
    }

    pub fn owning(&self, member: &str, epoch: i32, active: Vec<TaskIds>) -> Heartbeat {
        Heartbeat {
            active_tasks: Some(active),
            standby_tasks: Some(Vec::new()),
            warmup_tasks: Some(Vec::new()),
            ..self.at(member, epoch)
        }
    }

    pub fn joining(&self, member: &str) -> Heartbeat {
        Heartbeat {
            rebalance_timeout_ms: 60_000,
            topology: Some(Topology { epoch: 1, subtopologies: self.subtopologies.clone(), ..Default::default() }),
            process_id: Some(format!("process-of-{member}").into()),
            client_tags: Some(Vec::new()),
            ..self.owning(member, 0, Vec::new())
        }
    }

    /// A member's epoch at Apache Kafka.
    pub fn epoch(&self, member: &str) -> i32 {
        self.confirmations.get(member).map_or(0, |[theirs, _]| theirs.member_epoch)
    }

    /// Notes a case that does not provoke what it is there for.
    pub fn expect<T: PartialEq + std::fmt::Debug>(&mut self, what: &str, theirs: T, expected: T) {
        if theirs != expected {
            let error = anyhow::anyhow!("Apache Kafka answers {theirs:?} where the case has {expected:?}");
            self.pair.fail(&format!("{}: {what}", self.id), &error);
        }
    }

    /// Compares the responses to any request, and returns Apache Kafka's.
    pub fn same<R: Request + Clone>(&mut self, what: &str, version: i16, request: &R) -> anyhow::Result<R::Response> {
        let case = format!("{}: {what}", self.id);
        Ok(self.pair.same_in_own_names(&case, version, |_| request.clone(), |_, _| (), |_| ())?.0)
    }

    /// Returns the codes of the statuses in Apache Kafka's response.
    pub fn beat(&mut self, what: &str, request: Heartbeat, expected: ErrorCode) -> anyhow::Result<Vec<i8>> {
        self.exchange(what, [request.clone(), request], expected)
    }

    pub fn has_status(&mut self, what: &str, request: Heartbeat, expected: &[i8]) -> anyhow::Result<()> {
        let statuses = self.beat(what, request, ErrorCode::None)?;
        self.expect(what, statuses.as_slice(), expected);
        Ok(())
    }

    pub fn join(&mut self, member: &str) -> anyhow::Result<()> {
        self.has_status(&format!("{member} joins"), self.joining(member), &[])
    }

    pub fn leave(&mut self, member: &str) -> anyhow::Result<()> {
        self.beat(&format!("{member} leaves"), self.at(member, -1), ErrorCode::None).map(drop)
    }

    /// Each member in turn reports the tasks that it was given last.
    pub fn confirm(&mut self, what: &str, members: &[&str]) -> anyhow::Result<()> {
        for (step, member) in members.iter().enumerate() {
            let requests = self.confirmations.get(*member).cloned().unwrap_or_default();
            self.exchange(&format!("{what}, step {step} by {member}"), requests, ErrorCode::None)?;
        }
        Ok(())
    }

    fn exchange(&mut self, what: &str, requests: [Heartbeat; 2], expected: ErrorCode) -> anyhow::Result<Vec<i8>> {
        let case = format!("{}: {what}", self.id);
        let request = |side: &ComparedCluster| requests[usize::from(!side.is_kafka())].clone();
        let is_first = self.confirmations.is_empty();
        let level = |answer: &mut StreamsGroupHeartbeatResponse| {
            // Apache Kafka asks once, and then backs off. We ask until a description has come.
            answer.topology_description_required &= is_first || self.is_described;
            // Members only send it back. Ours also changes when a member leaves.
            answer.endpoint_information_epoch = 0;
            answer.status.iter_mut().flatten().for_each(|status| sort_topics(&mut status.status_detail));
            level_tasks(answer);
        };
        let (theirs, ours) = self.pair.same_in_own_names(&case, self.version, request, |_, _| (), level)?;
        self.expect(what, ErrorCode::from_code(theirs.error_code), expected);
        let member = requests[0].member_id.as_str();
        let idle = self.owning(member, 0, Vec::new());
        let next = self.confirmations.entry(member.to_owned()).or_insert([idle.clone(), idle]);
        for (next, answer) in next.iter_mut().zip([&theirs, &ours]).filter(|(_, answer)| answer.error_code == 0) {
            next.member_epoch = answer.member_epoch;
            next.endpoint_information_epoch = answer.endpoint_information_epoch;
            let roles =
                [(&mut next.active_tasks, &answer.active_tasks), (&mut next.standby_tasks, &answer.standby_tasks)];
            for (owned, given) in roles.into_iter().filter(|(_, given)| given.is_some()) {
                *owned = Some(given.iter().flatten().map(|ids| tasks(&ids.subtopology_id, &ids.partitions)).collect());
            }
        }
        Ok(theirs.status.iter().flatten().map(|status| status.status_code).collect())
    }

    /// The state is empty for a group that is not found.
    pub fn describe(&mut self, what: &str, state: &str) -> anyhow::Result<()> {
        let request = StreamsGroupDescribeRequest {
            group_ids: names(&[&self.id]),
            include_authorized_operations: self.version > 0,
            include_topology_description: self.version > 0,
            ..Default::default()
        };
        let case = format!("{}: {what}", self.id);
        let (theirs, _) =
            self.pair.same_in_own_names(&case, self.version, |_| request.clone(), |_, _| (), level_described)?;
        self.expect(what, theirs.groups[0].group_state.as_str(), state);
        Ok(())
    }

    /// Expects these numbers of active tasks in the members' assignments, at Apache Kafka and here. Kafka 4.4.0 omits
    /// the tasks that a member has still to revoke (KAFKA-21182).
    pub fn describe_revocation(&mut self, what: &str, expected: [usize; 2]) -> anyhow::Result<()> {
        let request = StreamsGroupDescribeRequest { group_ids: names(&[&self.id]), ..Default::default() };
        let (theirs, ours) = self.pair.both(self.version, &request)?;
        let counts = [theirs, ours].map(|answer| {
            let tasks = answer.groups[0].members.iter().flat_map(|member| &member.assignment.active_tasks);
            tasks.map(|ids| ids.partitions.len()).sum::<usize>()
        });
        ensure_eq!(counts, expected, "{what}");

        let level = |answer: &mut StreamsGroupDescribeResponse| {
            level_described(answer);
            answer.groups[0].members.iter_mut().for_each(|member| member.assignment.active_tasks.clear());
        };
        let case = format!("{}: {what}", self.id);
        self.pair.same_in_own_names(&case, self.version, |_| request.clone(), |_, _| (), level).map(drop)
    }

    /// Expects STREAMS_INVALID_TOPOLOGY_EPOCH here, where Kafka 4.4.0 returns INVALID_REQUEST (KAFKA-21370).
    pub fn refuse_topology_epoch<R: Request>(
        &mut self,
        what: &str,
        version: i16,
        request: &R,
        code: impl Fn(R::Response) -> i16,
    ) -> anyhow::Result<()> {
        let (theirs, ours) = self.pair.both(version, request)?;
        let codes = [theirs, ours].map(code).map(ErrorCode::from_code);
        ensure_eq!(codes, [ErrorCode::InvalidRequest, ErrorCode::StreamsInvalidTopologyEpoch], "{what}");
        Ok(())
    }

    pub fn committing(&self, member: &str, epoch: i32, topic: &str) -> OffsetCommitRequest {
        OffsetCommitRequest {
            group_id: self.id.as_str().into(),
            member_id: member.into(),
            generation_id_or_member_epoch: epoch,
            topics: vec![commit_of(topic, Uuid::ZERO, &[(0, 7, Some("noted"))])],
            ..Default::default()
        }
    }

    /// Replaces the group's configs, and waits until both brokers have them.
    pub fn configure(&mut self, configs: &[(&str, &str)]) -> anyhow::Result<()> {
        let config = |&(name, value): &(&str, &str)| AlterableConfig {
            name: name.into(),
            value: Some(value.into()),
            ..Default::default()
        };
        let resource = AlterConfigsResource {
            resource_type: GROUP_RESOURCE,
            resource_name: self.id.as_str().into(),
            configs: configs.iter().map(config).collect(),
            ..Default::default()
        };
        self.pair.both(1, &AlterConfigsRequest { resources: vec![resource], ..Default::default() })?;
        configs.iter().try_for_each(|&config| self.await_config(GROUP_RESOURCE, &self.id.clone(), config))
    }

    pub fn await_config(
        &mut self,
        resource_type: i8,
        resource: &str,
        (name, value): (&str, &str),
    ) -> anyhow::Result<()> {
        let resource = DescribeConfigsResource {
            resource_type,
            resource_name: resource.into(),
            configuration_keys: Some(names(&[name])),
            ..Default::default()
        };
        let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
        wait_for(name, LIMIT, || {
            let (theirs, ours) = self.pair.both(4, &request)?;
            let found = [&theirs, &ours].map(|answer| answer.results[0].configs.first()?.value.as_deref());
            ensure_eq!(found, [Some(value); 2]);
            Ok(Some(()))
        })
    }
}

/// Apache Kafka's choice among equally good assignments follows the order of its hash tables, so only the numbers of tasks count.
fn level_partitions(partitions: &mut [i32]) {
    partitions.fill(0);
}

/// Apache Kafka lists missing topics in no defined order.
fn sort_topics(detail: &mut Str) {
    if let Some((text, list)) = detail.split_once("missing: ") {
        let mut topics: Vec<_> = list.split(", ").collect();
        topics.sort_unstable();
        *detail = format!("{text}missing: {}", topics.join(", ")).into();
    }
}

fn level_tasks(answer: &mut StreamsGroupHeartbeatResponse) {
    for role in [&mut answer.active_tasks, &mut answer.standby_tasks].into_iter().flatten() {
        role.sort_by_key(|ids| ids.subtopology_id.clone());
        role.iter_mut().for_each(|ids| level_partitions(&mut ids.partitions));
    }
    let endpoints = answer.partitions_by_user_endpoint.as_deref_mut().unwrap_or_default();
    endpoints.sort_by_key(|endpoint| endpoint.user_endpoint.port);
    for endpoint in endpoints {
        let topics = endpoint.active_partitions.iter_mut().chain(&mut endpoint.standby_partitions);
        topics.for_each(|topic| level_partitions(&mut topic.partitions));
    }
}

fn level_described(answer: &mut StreamsGroupDescribeResponse) {
    for group in &mut answer.groups {
        group.members.sort_by_key(|member| member.member_id.clone());
        let assignments =
            group.members.iter_mut().flat_map(|member| [&mut member.assignment, &mut member.target_assignment]);
        for assignment in assignments {
            let all = assignment.active_tasks.iter_mut().chain(&mut assignment.standby_tasks);
            all.for_each(|ids| level_partitions(&mut ids.partitions));
        }
    }
}
