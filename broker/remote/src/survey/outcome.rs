//! Replaces what a survey expects by what the restored cluster has. A partition that an earlier restore has created keeps its head,
//! whatever the store has gained since.

use std::collections::BTreeSet;
use std::time::Duration;

use odradek_client::Client;
use odradek_client::admin::PAGE;
use odradek_client::cluster::topics::logs;
use odradek_client::error::ClientError;
use odradek_client::text::{counted, some_of};
use odradek_common::{PartitionIndex, TopicIdPartition};
use odradek_proto::admin::{OffsetPosition, QuorumStatusRequest};

use super::{PartitionLoss, RestoreSurvey};
use crate::RestoredOffsets;

/// For one round of questions. A leader that starts does not hold up the others.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
const ROUND_PAUSE: Duration = Duration::from_millis(100);

impl RestoreSurvey {
    /// Asks the leaders of all topics but the `absent` ones. It waits for as long as more of them answer within the client's timeout.
    ///
    /// # Errors
    /// A partition does not serve, and that is not because it downloads its records.
    pub async fn read_outcome(&mut self, client: &Client, absent: &BTreeSet<String>) -> Result<(), ClientError> {
        let world = &client.world;
        let restored = RestoredOffsets::read(client, "cluster restore").await;
        for one in self.partitions.iter_mut().filter(|one| one.is_compacted && !absent.contains(&one.topic)) {
            let at = TopicIdPartition { topic_id: one.topic_id, partition: PartitionIndex(one.partition) };
            restored.get(&at).into_iter().for_each(|restored| one.adopt_gaps(restored));
        }
        let is_awaited = |one: &&PartitionLoss| !one.is_served && !absent.contains(&one.topic);
        let mut progressed_at = world.instant();
        let mut count = usize::MAX;
        loop {
            let awaited = Vec::from_iter(self.partitions.iter().filter(is_awaited));
            if awaited.is_empty() {
                return Ok(());
            }
            if awaited.len() < std::mem::replace(&mut count, awaited.len()) {
                progressed_at = world.instant();
            } else if world.instant().saturating_since(progressed_at) > client.options.timeout {
                let note = explain(client, &awaited).await?;
                self.notes.push(note);
                return Ok(());
            } else {
                world.sleep(ROUND_PAUSE).await;
            }
            let mut topics = Vec::from_iter(awaited.iter().map(|one| one.topic.clone()));
            topics.dedup();
            for some in topics.chunks(PAGE) {
                self.ask_leaders(client, some).await?;
            }
        }
    }

    async fn ask_leaders(&mut self, client: &Client, topics: &[String]) -> Result<(), ClientError> {
        let mut brokers = client.brokers().await?;
        brokers.timeout = brokers.timeout.min(ROUND_TIMEOUT.max(client.options.timeout / 4));
        let starts = logs::offsets(&mut brokers, topics, OffsetPosition::LogStart, None).await.unwrap_or_default();
        let ends = logs::offsets(&mut brokers, topics, OffsetPosition::LogEnd, None).await.unwrap_or_default();
        for one in self.partitions.iter_mut().filter(|one| !one.is_served) {
            let at = (one.topic.clone(), one.partition);
            if let (Some(Some(start)), Some(Some(end))) = (starts.get(&at), ends.get(&at)) {
                one.adopt(*start, *end);
            }
        }
        Ok(())
    }
}

impl PartitionLoss {
    /// A compacted log has copied what the store had at its restore. Objects that arrive later do not reach it.
    fn adopt_gaps(&mut self, restored: &RestoredOffsets) {
        let gaps = Vec::from_iter(restored.lost.iter().map(|lost| (lost.start.0, lost.end.0)));
        let known = self.missing.iter().copied().reduce(|(from, _), (_, to)| (from, to));
        if gaps
            .iter()
            .any(|(from, to)| *to > self.start_offset && known.is_none_or(|known| *from < known.0 || known.1 < *to))
        {
            self.advise_new_restore();
            self.missing = gaps;
            self.count_lost();
        }
    }

    fn advise_new_restore(&mut self) {
        self.problem = Some(format!(
            "the store has offsets {} to {}, and the partition lacks some of them; to restore it anew, stop its clients, run \
             `odradek topic delete --purge` for it, and repeat this command with --merge; the purge takes up to half of \
             odradek.remote.max.loss.ms and a minute",
            self.start_offset,
            self.end_offset - 1
        ));
    }

    fn adopt(&mut self, start: i64, end: i64) {
        let lacks_records = self.start_offset < self.end_offset && (start > self.start_offset || end < self.end_offset);
        if lacks_records {
            self.advise_new_restore();
            self.last_timestamp_ms = None;
        }
        self.start_offset = start;
        self.end_offset = end;
        self.is_served = true;
        // Markers and new records at the end bring nothing back.
        if lacks_records {
            self.count_lost();
        }
    }
}

/// A cluster that has a claim has found the former one's in its own store.
async fn explain(client: &Client, awaited: &[&PartitionLoss]) -> Result<String, ClientError> {
    let status = client.controllers("cluster restore").await?.call("quorum", QuorumStatusRequest::default()).await?;
    let count = counted(awaited.len(), "partition");
    let names = some_of(awaited.iter().map(|one| one.name()));
    if status.remote_incarnation.is_empty() {
        return Err(ClientError::failed(format!(
            "the topics exist, but the brokers do not find this backup in their store, so nobody serves {count} ({names}); \
             correct their odradek.remote.url, restart them, and repeat this command"
        )));
    }
    if awaited.iter().all(|one| one.is_compacted) {
        return Ok(format!("The leaders still download {count}, whose rows show what to expect: {names}."));
    }
    Err(ClientError::failed(format!(
        "the topics exist, but nobody serves {count} ({names}); see `odradek status`, and repeat this command"
    )))
}
