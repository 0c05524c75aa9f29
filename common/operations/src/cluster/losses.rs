//! The data loss ledger: lists, formats and acknowledges its entries, and converts them for the admin API. This module
//! also lets an operator give up records that no replica can read.

use std::time::Duration;

use odradek_client::admin::{Admin, PAGE};
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::kafka::BrokerClient;
use odradek_client::text::{counted, quote};
use odradek_common::{ErrorCode, TopicId};
use odradek_metadata::Image;
use odradek_metadata::losses::{Loss, LossCause};
use odradek_proto::admin::{self as proto, AcknowledgeLossesRequest, ListLossesRequest};
use odradek_proto::broker::RecordsToGiveUp;
use odradek_wire::{AlterReplicaLogDirsRequest, RawTaggedField, own};
use prost::Message as _;
use serde::Serialize;

use super::usage;

/// The most losses that `odradek status` lists individually. Further ones are only counted.
const NAMED_MAX: usize = 3;
/// The state of a corrupt replica that has records which no replica can read.
const AWAITS_OPERATOR: &str = "awaits_operator";

/// Returns the entries of the data loss ledger, newest first.
pub async fn list(admin: &mut Admin, include_acknowledged: bool) -> Result<Vec<proto::Loss>, ClientError> {
    let mut losses: Vec<proto::Loss> = Vec::new();
    loop {
        let before_id = losses.last().map_or(0, |last| last.id);
        let request = ListLossesRequest { include_acknowledged, limit: PAGE as i32, before_id, ..Default::default() };
        admin.renew();
        let page = admin.call("losses", request).await?;
        losses.extend(page.losses);
        if !page.more {
            return Ok(losses);
        }
    }
}

pub async fn find(admin: &mut Admin, id: i64) -> Result<proto::Loss, ClientError> {
    let before_id = id.saturating_add(1);
    let request = ListLossesRequest { include_acknowledged: true, limit: 1, before_id, ..Default::default() };
    let found = admin.call("losses", request).await?.losses.pop().filter(|loss| loss.id == id);
    found.ok_or_else(|| {
        ClientError::new(
            ErrorKind::NotFound,
            format!("there is no loss {id}; `odradek loss list --all` shows the ledger"),
        )
    })
}

/// Acknowledges losses, and returns those of `ids` that were not already acknowledged.
pub async fn acknowledge(admin: &mut Admin, ids: Vec<i64>) -> Result<Vec<i64>, ClientError> {
    if ids.is_empty() {
        return Ok(ids);
    }
    admin.renew();
    Ok(admin.call("losses", AcknowledgeLossesRequest { ids, ..Default::default() }).await?.ids)
}

/// A replica with records that no replica can read. Its broker keeps trying until an operator gives them up.
#[derive(Clone, Debug, Serialize)]
pub struct UnreadableReplica {
    pub broker_id: i32,
    pub partition: i32,
    pub from_offset: i64,
    /// The exclusive end of the affected range. Readable records within the range are not lost.
    pub to_offset: i64,
    /// True if the log cannot be opened. It is then truncated at its first unreadable block, which is at `from_offset`
    /// or later, and all later records are lost, including readable ones and those from `to_offset` on.
    pub truncates_log: bool,
}

/// Returns the replicas of a topic that are waiting for [`give_up`]. Fails if there are none.
pub async fn unreadable(
    brokers: &mut BrokerClient,
    topic: &str,
    partition: Option<i32>,
) -> Result<Vec<UnreadableReplica>, ClientError> {
    let (dirs, mut gaps) = usage::log_dirs(brokers, Vec::new()).await?;
    let mut found = Vec::new();
    for dir in dirs {
        for replica in dir.integrity.into_iter().flat_map(|integrity| integrity.marked) {
            let is_named = replica.topic == topic && partition.is_none_or(|partition| partition == replica.partition);
            if is_named && replica.state == AWAITS_OPERATOR {
                let proto::CorruptReplica { partition, from_offset, to_offset, is_log_closed, .. } = replica;
                let broker_id = dir.broker_id;
                found.push(UnreadableReplica {
                    broker_id,
                    partition,
                    from_offset,
                    to_offset,
                    truncates_log: is_log_closed,
                });
            }
        }
    }

    if !found.is_empty() {
        return Ok(found);
    }
    let name = partition.map_or_else(|| topic.to_owned(), |partition| format!("{topic}:{partition}"));
    let message =
        format!("no replica of {name} waits for unreadable records to be given up; `odradek status` shows the repairs");
    Err(gaps.pop().unwrap_or_else(|| ClientError::new(ErrorKind::NotFound, message)))
}

/// Permits a broker to drop the unreadable records of `replica`. The broker does so unless some replica can read them
/// again by then.
pub async fn give_up(
    brokers: &mut BrokerClient,
    within: Duration,
    topic_id: TopicId,
    replica: &UnreadableReplica,
) -> Result<(), ClientError> {
    let UnreadableReplica { broker_id, partition, from_offset, to_offset, .. } = *replica;
    let records = RecordsToGiveUp { topic_id: topic_id.0.to_vec(), partition, from_offset, to_offset };
    let field = RawTaggedField { tag: own::GIVE_UP_RECORDS, data: records.encode_to_vec().into() };
    let request = AlterReplicaLogDirsRequest { dirs: Vec::new(), unknown_tagged_fields: vec![field] };
    let response = async {
        brokers.refresh().await?;
        brokers.call_broker(broker_id, within, (2, 2), &request).await
    };
    let response = response.await;
    let response = response.map_err(|failure| brokers.error_for("loss give-up", failure))?;

    let result = response.results.first().and_then(|topic| topic.partitions.first());
    let code = result.map_or(ErrorCode::UnknownServerError, |result| ErrorCode::from_code(result.error_code));
    let reason = match code {
        ErrorCode::None => return Ok(()),
        ErrorCode::InvalidRequest => "the state of the replica has changed; run the command again",
        code => code.name(),
    };
    Err(ClientError::refused(code, format!("broker {broker_id}: {reason}")))
}

/// Returns the command that prints the saved copy of lost records (a truncated tail or a segment). It must be run on
/// the machine of the broker that has the copy.
pub fn dump_command(copy: &proto::LossCopy) -> Option<String> {
    (!copy.path.is_empty()).then(|| format!("odradek log dump {} --records", quote(&copy.path)))
}

/// Returns true if the entry recorded a possible loss, and it has turned out that nothing was lost.
pub fn is_resolved(loss: &proto::Loss) -> bool {
    loss.acknowledged && loss.from_offset.is_some() && loss.from_offset == loss.to_offset
}

/// Formats the lost offsets as `100-1099`, `100-`, `none` or `unknown`. `100-1099+` means that later offsets may be
/// lost too.
pub fn offsets(loss: &proto::Loss) -> String {
    let more = if matches!(loss.cause.as_str(), "unclean_election" | "lost_replicas") { "+" } else { "" };
    match (loss.from_offset, loss.to_offset) {
        _ if is_resolved(loss) => "none".to_owned(),
        (Some(from), Some(to)) => format!("{from}-{}{more}", to.saturating_sub(1)),
        (Some(from), None) => format!("{from}-"),
        (None, _) => "unknown".to_owned(),
    }
}

/// Summarises the unacknowledged losses for the quorum status. Returns `None` if there are none.
pub fn open(image: &Image) -> Option<proto::OpenLosses> {
    let count = image.losses().open_count();
    let newest = image.losses().all().rev().filter(|loss| !loss.is_acknowledged).take(NAMED_MAX.min(count));
    (count > 0).then(|| proto::OpenLosses { count: count as i32, newest: newest.map(listing).collect() })
}

pub fn listing(loss: &Loss) -> proto::Loss {
    let copies = loss.copies.iter().map(|copy| proto::LossCopy { broker_id: copy.broker_id, path: copy.path.clone() });
    let has_topic = loss.cause != LossCause::Overflow;
    proto::Loss {
        id: loss.id,
        cause: loss.cause.as_str_name().trim_start_matches("LOSS_CAUSE_").to_ascii_lowercase(),
        summary: summary(loss),
        topic: loss.topic.clone(),
        topic_id: if has_topic { loss.partition.topic_id.to_string() } else { String::new() },
        partition: loss.partition.partition.0,
        from_offset: loss.from.map(|offset| offset.0),
        to_offset: loss.to.map(|offset| offset.0),
        reader: loss.reader.clone(),
        first_timestamp_ms: loss.first_at.0,
        last_timestamp_ms: loss.last_at.0,
        count: loss.count,
        copies: copies.collect(),
        acknowledged: loss.is_acknowledged,
    }
}

fn summary(loss: &Loss) -> String {
    let reader = &loss.reader;
    let why = match loss.cause {
        LossCause::Overflow => {
            return format!("the ledger is full, and could not record {}", counted(loss.count as usize, "report"));
        }
        LossCause::Cut if loss.to.is_none() => "the replica that had acknowledged them was moved away".to_owned(),
        LossCause::Cut => "they were truncated because the leader did not have them".to_owned(),
        LossCause::UncleanElection => "an unclean leader election".to_owned(),
        LossCause::LostReplicas => {
            "every in-sync replica may have lost power, had unreadable records, or restarted on a replaced or restored disk".to_owned()
        }
        LossCause::DamagedSegment => "a segment cannot be read".to_owned(),
        LossCause::LostObject => "an object in the store is missing or corrupt".to_owned(),
        LossCause::Restore => "it was restored from the object store".to_owned(),
        LossCause::Failover => "its mirror failed over".to_owned(),
        LossCause::Unread => format!("they were deleted before group {reader} had read them"),
        LossCause::Uncopied => format!("the source deleted them before mirror {reader} had copied them"),
    };

    let what = match (loss.from, loss.to) {
        _ if loss.is_resolved() => "lost nothing, as a replica with all its records has shown".to_owned(),
        // After an election, no replica may be left that shows where the log ended, so the range is only a lower bound.
        (Some(from), Some(to)) if loss.is_caused_by_election() => {
            format!("lost at least offsets {from} to {}", to.0.saturating_sub(1))
        }
        (Some(from), Some(to)) => format!("lost offsets {from} to {}", to.0.saturating_sub(1)),
        (Some(from), None) => format!("may have lost records from offset {from} on"),
        (None, _) => "may have lost its last records".to_owned(),
    };
    format!("{}:{} {what}: {why}", loss.topic, loss.partition.partition)
}
