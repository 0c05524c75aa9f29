//! Passes the state of a source to the decider, which compares it with this cluster's and decides what changes.

use std::sync::Arc;

use odradek_client::kafka::BrokerClient;
use odradek_client::relay::Relay;
use odradek_common::{ApiError, ErrorCode};
use odradek_controller_core::mirrors::{MirrorFinding, MirrorNote, SourceAccess, SourceTopic, UNPROTECTED};
use odradek_controller_core::{Context, Decider, Decision};
use odradek_metadata::mirrors::{Mirror, MirrorId, MirrorStopKind};

use super::remarks::{MirrorRemarks, remark};
use super::source::{SourceError, SourceReader, SourceState};
use super::{MirrorManager, is_same_source};

/// The maximum number of findings in one decision. Decisions are kept small because broker heartbeats queue behind
/// them.
const FINDINGS_PER_DECISION: usize = 500;
/// The approximate number of records that the topics passed to one decision may need. A decision can hold about twice
/// as many.
const RECORDS_PER_DECISION: usize = 5_000;
/// The maximum number of decisions for synchronising a source's ACLs, or its quotas. Each changes a few thousand of
/// them.
const DECISIONS_PER_LIST_MAX: usize = 100;

/// A decision that applies the source's state locally. Its response lists what it could not apply.
pub(super) type FollowDecision = Decision<Result<Vec<MirrorNote>, ApiError>>;

impl MirrorManager {
    /// Synchronises topics, partitions, configs, ACLs and quotas with the source now. Returns the remaining problems
    /// and notes.
    pub async fn reconcile(&self, mirror: &Mirror) -> Result<MirrorRemarks, ApiError> {
        Ok(self.reconcile_with(mirror, &mut self.source(mirror).await?, &self.local()).await)
    }

    pub(super) async fn reconcile_with(
        &self,
        mirror: &Mirror,
        client: &mut BrokerClient,
        local: &Relay,
    ) -> MirrorRemarks {
        let memory = self.memory(mirror.id);
        let _turn = memory.reconciling.lock().await;
        let state = self.read_protected(mirror, client, local).await;
        *memory.source.lock() = Some((mirror.clone(), client.sibling()));
        let outcome = match state {
            Ok(None) => {
                let stopped = self.decide(mirror, |decider, context, id| decider.stop_unprotected_mirror(context, id));
                stopped.await.map(|()| MirrorRemarks::of_problem(remark("source", UNPROTECTED, "")))
            }
            Ok(Some(state)) => {
                let followed = self.follow(mirror, state).await;
                followed.inspect(|remarks| memory.knowledge.lock().last_reading = Some(remarks.clone()))
            }
            Err(error) => self.explain(mirror, client, error).await,
        };
        let remarks = outcome.unwrap_or_else(|error| {
            let message = format!("the source's changes cannot be applied: {}", error.message);
            MirrorRemarks::of_problem(remark("unknown", message, "`odradek status` shows the controllers"))
        });
        memory.knowledge.lock().source = Some(remarks.clone());
        remarks
    }

    /// Reads the source's state, or returns `None` if the mirror [must not copy](Self::is_unprotected) it.
    async fn read_protected(
        &self,
        mirror: &Mirror,
        client: &mut BrokerClient,
        local: &Relay,
    ) -> Result<Option<SourceState>, SourceError> {
        let state = SourceReader { client, mirror }.read(local).await?;
        Ok((!self.is_unprotected(client, mirror).await?).then_some(state))
    }

    async fn follow(&self, mirror: &Mirror, state: SourceState) -> Result<MirrorRemarks, ApiError> {
        let SourceState { topics, losses, group_configs, access: SourceAccess { acls, quotas }, mut remarks } = state;
        self.note_findings(mirror, losses).await?;
        // Copy ACLs before the topics that they protect. If the source's ACLs cannot be read, the topics are copied
        // anyway.
        if let Some(acls) = acls {
            let names = names_of(&topics);
            let left_out =
                self.settle(mirror, move |decider, context, id| decider.follow_source_acls(context, id, &acls, &names));
            remarks.add_left_out(mirror, left_out.await?);
        }
        for topics in by_decision(topics) {
            let left_out =
                self.decide(mirror, move |decider, context, id| decider.follow_source_topics(context, id, &topics));
            remarks.add_left_out(mirror, left_out.await?);
        }
        if !group_configs.is_empty() {
            let left_out = self
                .settle(mirror, move |decider, context, id| decider.follow_source_groups(context, id, &group_configs));
            remarks.add_left_out(mirror, left_out.await?);
        }
        if let Some(quotas) = quotas {
            let left_out =
                self.settle(mirror, move |decider, context, id| decider.follow_source_quotas(context, id, &quotas));
            remarks.add_left_out(mirror, left_out.await?);
        }
        Ok(remarks)
    }

    /// Repeats the decision `follow` until it produces no more records, and returns what it could not apply.
    async fn settle(
        &self,
        mirror: &Mirror,
        follow: impl Fn(&mut Decider, &mut Context<'_>, MirrorId) -> FollowDecision + Send + Sync + 'static,
    ) -> Result<Vec<MirrorNote>, ApiError> {
        for follow in std::iter::repeat_n(Arc::new(follow), DECISIONS_PER_LIST_MAX) {
            let decided = self.decide(mirror, move |decider, context, id| {
                let decision = follow(decider, context, id);
                let is_settled = decision.records.is_empty();
                decision.map(|result| result.map(|left_out| is_settled.then_some(left_out)))
            });
            if let Some(left_out) = decided.await? {
                return Ok(left_out);
            }
        }
        Err(ApiError::new(ErrorCode::PolicyViolation, "its ACLs, quotas or group configs take more than one round"))
    }

    /// Turns a failure to read the source into a remark, and stops the mirror if the source is now a different cluster.
    ///
    /// That is first confirmed at the mirror's configured addresses, because a former broker's address may have been
    /// reused by anyone.
    async fn explain(
        &self,
        mirror: &Mirror,
        client: &BrokerClient,
        mut error: SourceError,
    ) -> Result<MirrorRemarks, ApiError> {
        if let SourceError::OtherCluster { .. } = error {
            let client = &mut BrokerClient::new(&client.world, mirror.source_addresses.clone(), client.timeout);
            let confirmed = SourceReader { client, mirror }.identify().await.err();
            error = confirmed.unwrap_or_else(|| SourceError::Silent("one address leads to another cluster".to_owned()));
        }
        if let SourceError::OtherCluster { .. } = error {
            let kind = MirrorStopKind::OtherCluster;
            let detail = error.to_string();
            self.decide(mirror, move |decider, context, id| decider.stop_mirror(context, id, kind, &detail)).await?;
        }
        Ok(MirrorRemarks::of_problem(remark("source", error.to_string(), error.remedy())))
    }

    pub(super) async fn note_findings(&self, mirror: &Mirror, findings: Vec<MirrorFinding>) -> Result<(), ApiError> {
        for findings in findings.chunks(FINDINGS_PER_DECISION).map(<[_]>::to_vec) {
            self.decide(mirror, move |decider, context, id| decider.note_mirror_findings(context, id, &findings))
                .await?;
        }
        Ok(())
    }

    /// Takes a decision that is based on what was read from the source. Fails if the mirror's addresses or settings
    /// have changed since.
    pub(super) async fn decide<T: Send + 'static>(
        &self,
        mirror: &Mirror,
        decide: impl FnOnce(&mut Decider, &mut Context<'_>, MirrorId) -> Decision<Result<T, ApiError>> + Send + 'static,
    ) -> Result<T, ApiError> {
        let read_for = mirror.clone();
        let decided = self.decider.decide(move |decider, context| {
            if decider.image().mirror(read_for.id).is_some_and(|mirror| !is_same_source(mirror, &read_for)) {
                return decider.answer(Err(ApiError::new(ErrorCode::InvalidRequest, "the mirror has just changed")));
            }
            decide(decider, context, read_for.id)
        });
        decided.await.map_err(|refusal| ApiError::new(ErrorCode::NotController, refusal.to_string()))?
    }
}

pub(super) fn names_of(topics: &[SourceTopic]) -> Vec<String> {
    topics.iter().map(|topic| topic.name.clone()).collect()
}

/// Splits `topics` into parts of up to `RECORDS_PER_DECISION` records. A larger topic gets a part of its own.
pub(super) fn by_decision(topics: Vec<SourceTopic>) -> Vec<Vec<SourceTopic>> {
    let mut parts = Vec::<(usize, Vec<SourceTopic>)>::new();
    for topic in topics {
        let records = 2 + topic.partitions.unsigned_abs() as usize + topic.configs.iter().flatten().count();
        match parts.last_mut().filter(|(sum, _)| sum + records <= RECORDS_PER_DECISION) {
            Some((sum, part)) => {
                *sum += records;
                part.push(topic);
            }
            None => parts.push((records, vec![topic])),
        }
    }
    parts.into_iter().map(|(_, part)| part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_topic_has_a_decision_of_its_own() {
        let topics = [2_000, 2_000, 2_000, 9_000, 1].map(|partitions| SourceTopic { partitions, ..Default::default() });
        assert_eq!(Vec::from_iter(by_decision(topics.into()).iter().map(Vec::len)), [2, 1, 1, 1]);
    }
}
