//! Decides how a streams group reacts to a heartbeat. No state changes here: the decision is a list of records.
//!
//! 1. The member's record is updated. The group's first member also sets the topology.
//! 2. The group epoch is bumped if members, topics or configs have changed.
//! 3. The target assignment is computed for that epoch. It is empty while topics are missing or have the wrong
//!    partition counts.
//! 4. The member moves one step towards its target.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_common::config::StreamsGroupSettings;
use odradek_common::{ErrorCode, optional_assert};
use odradek_wire::create_topics_request::CreatableTopic;
use odradek_wire::{StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};

use super::assign::{self, StickyMember};
use super::layout::{LayoutError, StreamsStatus, TaskLayout};
use super::request::{TaskOffsets, claimed_tasks, is_same_topology, stored_topology, task_offsets, update_info};
use super::{ASSIGNOR, DerivedTasks, StreamsGroup, StreamsMember};
use crate::group::consumer::{MemberChange, TargetAssignment};
use crate::group::journal::{Cause, CauseKind, TOPICS_CHANGED};
use crate::group::messages::{GroupClient, GroupRefusal};
use crate::group::records::{
    AssignmentBasis, ConsumerRecord, GroupEpoch, MemberInfo, Partitions, StreamsRecord, StreamsTopology, TargetEpoch,
    TaskSet, without_epochs,
};
use crate::group::topics::GroupTopics;
use crate::group::turn::GroupTurn;

/// The heartbeat of a member that joins or stays.
pub(in crate::group) struct StreamsHeartbeat<'a> {
    pub group: &'a StreamsGroup,
    pub client: &'a GroupClient,
    pub request: &'a StreamsGroupHeartbeatRequest,
    pub settings: &'a StreamsGroupSettings,
    pub topics: &'a GroupTopics,
    /// True during the initial rebalance delay, in which the group waits for more members before its first assignment.
    pub is_gathering: bool,
}

/// The result of [`StreamsHeartbeat::decide`].
#[derive(Default)]
pub(in crate::group) struct StreamsDecision {
    pub records: Vec<StreamsRecord>,
    pub causes: Vec<Cause>,
    /// The previous member ID, if a static member has rejoined under a new one.
    pub replaced: Option<Arc<str>>,
    pub response: StreamsGroupHeartbeatResponse,
    /// The internal topics to create.
    pub missing_topics: Vec<CreatableTopic>,
    /// Why the target assignment is delayed, if it is.
    pub(super) delay: Option<&'static str>,
    /// True if the member reported tasks that differ from its assignment, and this response does not yet carry the
    /// correct ones.
    pub(super) is_correction_pending: bool,
    /// The status and message that explain why no tasks can be assigned, such as missing topics.
    pub(super) obstacle: Option<(StreamsStatus, String)>,
    pub(super) tasks: Arc<DerivedTasks>,
}

impl StreamsDecision {
    fn write(&mut self, records: impl IntoIterator<Item = ConsumerRecord<TaskSet>>) {
        self.records.extend(records.into_iter().map(StreamsRecord::Members));
    }
}

impl StreamsHeartbeat<'_> {
    pub fn decide(&self, turn: &mut GroupTurn<'_>) -> Result<StreamsDecision, GroupRefusal> {
        let Self { group, request, .. } = *self;
        let claimed = claimed_tasks(request);
        let claimed = claimed.as_ref();
        let id = request.member_id.as_str().into();
        let known = group.members.find_member(&id, request.member_epoch, request.instance_id.as_deref(), claimed)?;
        let before = &known.member;
        let mut member = before.clone();
        update_info(&mut member.info, self.client, request);

        let mut decision = StreamsDecision { replaced: known.replaced.clone(), ..StreamsDecision::default() };
        decision.causes.extend(known.arrival(&group.members, &member));
        decision.write(known.replacement.iter().cloned());
        if member.info != before.info {
            decision.write([ConsumerRecord::Member(id, Some(member.info.clone()))]);
        }

        let topology = self.topology(&mut decision)?;
        // The broker has only authorised the topics in the request, but the response's statuses and endpoints name
        // those of the group's topology.
        let is_stale = member.info.streams.topology_epoch < topology.epoch;
        if is_stale && !topology.topic_names().all(|name| self.client.topics.accepts(name)) {
            let message =
                "The group's topology is newer, and uses topics that the client is not authorized to describe.";
            return Err(GroupRefusal::new(ErrorCode::TopicAuthorizationFailed, message));
        }

        let tasks = self.derive_tasks(&topology, &mut decision)?;
        if decision.obstacle.is_none() {
            self.check_claimed(&tasks.layout)?;
        }
        decision.tasks = tasks.clone();

        let epoch = self.revise_group(&before.info, &member, &topology, &mut decision, turn);
        let (target_epoch, target) = self.assign(&member, epoch, &topology, &tasks.layout, &mut decision, turn);
        if !before.current.is_reconciled_to(target_epoch) {
            let next = group.reconcile(&member, known.replaced.as_ref(), target_epoch, target.into_owned(), claimed)?;
            member.current = Arc::new(next);
            decision.write(group.members.record_step(&before.current, &member, turn));
        }

        // A member that missed a response reports its previous tasks, only once. It must then be sent the current ones,
        // or it would never learn them.
        let needs_correction = match claimed {
            Some(claimed) => *claimed != without_epochs(&member.current.assigned),
            None => group.pending_corrections.contains(&member.id),
        };
        decision.response = self.response(before, &member, needs_correction, &topology, &decision);
        decision.is_correction_pending = needs_correction && decision.response.active_tasks.is_none();
        Ok(decision)
    }

    /// Returns the group's topology. The first member sets it. A different topology in a heartbeat is ignored if its
    /// epoch is older, and refused otherwise.
    fn topology(&self, decision: &mut StreamsDecision) -> Result<Arc<StreamsTopology>, GroupRefusal> {
        match (&self.group.topology, self.request.topology.as_ref().map(stored_topology)) {
            (Some(own), Some(new)) if new.epoch > own.epoch => {
                Err(GroupRefusal::new(ErrorCode::InvalidRequest, "Topology updates are not supported yet."))
            }
            (Some(own), Some(new)) if new.epoch == own.epoch && !is_same_topology(own, &new) => {
                let message = format!(
                    "The group has another topology in epoch {}. Run the same version of the application in all members.",
                    own.epoch
                );
                Err(GroupRefusal::new(ErrorCode::StreamsInvalidTopologyEpoch, message))
            }
            (Some(own), _) => Ok(own.clone()),
            (None, Some(new)) => {
                let new = Arc::new(new);
                decision.records.push(StreamsRecord::Topology(Some(new.clone())));
                Ok(new)
            }
            (None, None) => {
                let message = "The group's topology could not be loaded. The member must rejoin to send it again.";
                Err(GroupRefusal::new(ErrorCode::FencedMemberEpoch, message))
            }
        }
    }

    /// Returns the tasks to assign, which are none while topics are not ready. Once the topics are ready, the result is
    /// reused until the metadata image changes.
    fn derive_tasks(
        &self,
        topology: &StreamsTopology,
        decision: &mut StreamsDecision,
    ) -> Result<Arc<DerivedTasks>, GroupRefusal> {
        let version = self.topics.version();
        if let Some(known) = self.group.derived.as_ref().filter(|known| known.version == version) {
            optional_assert!(known.metadata_hash == topology.hash(self.topics), "the same image has the same topics");
            return Ok(known.clone());
        }

        let layout = match topology.layout(self.topics) {
            Ok(layout) => layout,
            Err(LayoutError::Invalid(why)) => return Err(GroupRefusal::new(ErrorCode::StreamsInvalidTopology, why)),
            Err(LayoutError::NotReady { status, detail, missing }) => {
                decision.obstacle = Some((status, detail));
                decision.missing_topics = missing;
                TaskLayout::new()
            }
        };
        Ok(Arc::new(DerivedTasks { version, layout, metadata_hash: topology.hash(self.topics) }))
    }

    /// Refuses a member that reports tasks which do not exist.
    fn check_claimed(&self, layout: &TaskLayout) -> Result<(), GroupRefusal> {
        let invalid = |what: String| Err(GroupRefusal::new(ErrorCode::InvalidRequest, what));
        let StreamsGroupHeartbeatRequest { active_tasks, standby_tasks, warmup_tasks, .. } = self.request;
        for claimed in [active_tasks, standby_tasks, warmup_tasks].into_iter().flatten().flatten() {
            let id = claimed.subtopology_id.as_str();
            let Some(count) = layout.get(id).map(|tasks| tasks.count) else {
                return invalid(format!("Subtopology {id} does not exist in the topology."));
            };
            if let Some(task) = claimed.partitions.iter().find(|task| !(0..count).contains(*task)) {
                return invalid(format!(
                    "Task {task} for subtopology {id} is invalid. Number of tasks for this subtopology: {count}"
                ));
            }
        }
        Ok(())
    }

    /// Bumps the group epoch if members, topics or configs have changed. Returns the resulting group epoch.
    fn revise_group(
        &self,
        before: &MemberInfo,
        member: &StreamsMember,
        topology: &StreamsTopology,
        decision: &mut StreamsDecision,
        turn: &mut GroupTurn<'_>,
    ) -> i32 {
        let StreamsGroup { members, basis: former, .. } = self.group;
        let metadata_hash = decision.tasks.metadata_hash;
        let obstacle = decision.obstacle.as_ref().map(|(_, detail)| detail.as_str());
        let ready_topology = obstacle.is_none().then_some(topology.epoch);
        let basis = AssignmentBasis { ready_topology, configs: assignment_configs(self.settings) };

        let mut why = if decision.replaced.is_none() && members.member(&member.id).is_none() {
            format!("{} joins", member.id)
        } else if self.affects_assignment(before, &member.info) {
            decision.causes.push(member.cause(CauseKind::MemberChanged, ""));
            format!("{} has changed", member.id)
        } else if metadata_hash != members.metadata_hash() || ready_topology != former.ready_topology {
            decision.causes.push(Cause::of_group(CauseKind::Topics, TOPICS_CHANGED));
            "topics have changed".to_owned()
        } else if basis != *former {
            decision.causes.push(Cause::of_group(CauseKind::Settings, ""));
            "configs have changed".to_owned()
        } else {
            return members.epoch();
        };

        if let Some(obstacle) = obstacle {
            why = format!("{why}; not ready: {obstacle}");
        }
        let epoch = members.epoch() + 1;
        turn.note_of_group(&members.id, format!("epoch {epoch}: {why}"));
        decision.records.push(StreamsRecord::Epoch(GroupEpoch { epoch, metadata_hash }, basis));
        epoch
    }

    /// Returns true if a change of the member's metadata requires a rebalance. A static member may return from another
    /// host, or with another endpoint, without causing one.
    fn affects_assignment(&self, old: &MemberInfo, new: &MemberInfo) -> bool {
        if self.request.instance_id.is_none() {
            return old != new;
        }
        old.rack_id != new.rack_id
            || old.streams.process_id != new.streams.process_id
            || old.streams.topology_epoch != new.streams.topology_epoch
            || old.streams.tags != new.streams.tags
    }

    /// Computes a new target assignment if one is needed and not delayed. Returns the target epoch and the member's
    /// part of the assignment.
    fn assign(
        &self,
        member: &StreamsMember,
        epoch: i32,
        topology: &StreamsTopology,
        layout: &TaskLayout,
        decision: &mut StreamsDecision,
        turn: &mut GroupTurn<'_>,
    ) -> (i32, Cow<'_, Partitions<TaskSet>>) {
        let members = &self.group.members;
        let is_outdated = epoch > members.target_epoch();
        if self.is_gathering {
            decision.delay = Some("initial rebalance delay");
        } else if is_outdated && !members.is_assignment_due(turn.wall().0, self.settings.assignment_interval_ms) {
            decision.delay = Some("assignment interval");
        }
        if !is_outdated || decision.delay.is_some() {
            return (members.target_epoch(), members.target_of(member));
        }

        let change = MemberChange { updated: Some(member), gone: decision.replaced.as_slice() };
        let offsets = self.request.task_offsets.as_deref().map(|offsets| task_offsets(offsets, topology, layout));
        let mut target = self.group.assign(epoch, change, offsets.as_ref(), layout, self.settings, turn);
        let own = target.take(&member.id);
        decision.write(target.records);
        (epoch, Cow::Owned(own))
    }
}

impl StreamsGroup {
    /// Returns the records of the first assignment, at the end of the initial rebalance delay. If topics have changed
    /// meanwhile it returns none, and the next heartbeat bumps the epoch and assigns.
    pub(in crate::group) fn assign_gathered(
        &self,
        settings: &StreamsGroupSettings,
        topics: &GroupTopics,
        turn: &mut GroupTurn<'_>,
    ) -> Vec<ConsumerRecord<TaskSet>> {
        let members = &self.members;
        let Some(topology) = &self.topology else { return Vec::new() };
        if members.epoch() <= members.target_epoch() || topology.hash(topics) != members.metadata_hash() {
            return Vec::new();
        }
        let layout = topology.layout(topics).unwrap_or_default();
        self.assign(members.epoch(), MemberChange::default(), None, &layout, settings, turn).records
    }

    /// Runs the sticky assignor for `epoch`. `reported` holds the task offsets from the heartbeat of the member in
    /// `change.updated`.
    fn assign(
        &self,
        epoch: i32,
        change: MemberChange<'_, TaskSet>,
        reported: Option<&TaskOffsets>,
        layout: &TaskLayout,
        settings: &StreamsGroupSettings,
        turn: &mut GroupTurn<'_>,
    ) -> TargetAssignment<TaskSet> {
        turn.note_of_group(&self.members.id, format!("epoch {epoch} is assigned by {ASSIGNOR}"));
        self.members.retarget(TargetEpoch { epoch, timestamp: turn.wall().0 }, change, |members| {
            let members = members.iter().map(|member| {
                let reported = reported.filter(|_| change.updated.is_some_and(|updated| updated.id == member.id));
                StickyMember {
                    process: &member.info.streams.process_id,
                    target: self.members.target_of(member).into_owned(),
                    offsets: reported.or_else(|| Some(&self.progress.get(&member.id)?.offsets)),
                }
            });
            assign::assign(&members.collect::<Vec<_>>(), layout, settings.standby_replicas)
        })
    }
}

/// Returns the configs whose change causes a rebalance, in the form in which Kafka stores them.
fn assignment_configs(settings: &StreamsGroupSettings) -> BTreeMap<String, String> {
    let configs = [
        ("num.standby.replicas", settings.standby_replicas.to_string()),
        ("rack.aware.assignment.tags", settings.rack_aware_tags.join(",")),
    ];
    configs.into_iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| (name.to_owned(), value)).collect()
}
