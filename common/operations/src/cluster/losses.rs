//! The ledger of losses: its entries in the admin API's form and in words, their list, and their acknowledgement.

use odradek_client::admin::{Admin, PAGE};
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::text::{counted, quote};
use odradek_metadata::Image;
use odradek_metadata::losses::{Loss, LossCause};
use odradek_proto::admin::{self as proto, AcknowledgeLossesRequest, ListLossesRequest};

/// `odradek status` counts further ones.
const NAMED_MAX: usize = 3;

/// The newest first.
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

/// Returns those of `ids` that nobody had acknowledged.
pub async fn acknowledge(admin: &mut Admin, ids: Vec<i64>) -> Result<Vec<i64>, ClientError> {
    if ids.is_empty() {
        return Ok(ids);
    }
    admin.renew();
    Ok(admin.call("losses", AcknowledgeLossesRequest { ids, ..Default::default() }).await?.ids)
}

/// The command that prints the records of a kept tail, on its broker's machine.
pub fn dump_command(copy: &proto::LossCopy) -> Option<String> {
    (!copy.path.is_empty()).then(|| format!("odradek log dump {} --records", quote(&copy.path)))
}

/// Whether the entry was a doubt, and has turned out to be no loss.
pub fn is_resolved(loss: &proto::Loss) -> bool {
    loss.acknowledged && loss.from_offset.is_some() && loss.from_offset == loss.to_offset
}

/// The offsets as `100-1099`, `100-` or `unknown`. `100-1099+`: later ones may be lost too.
pub fn offsets(loss: &proto::Loss) -> String {
    let more = if matches!(loss.cause.as_str(), "unclean_election" | "lost_replicas") { "+" } else { "" };
    match (loss.from_offset, loss.to_offset) {
        _ if is_resolved(loss) => "none".to_owned(),
        (Some(from), Some(to)) => format!("{from}-{}{more}", to.saturating_sub(1)),
        (Some(from), None) => format!("{from}-"),
        (None, _) => "unknown".to_owned(),
    }
}

/// The losses that nobody has acknowledged, for the status of the quorum.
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
        LossCause::Cut => "they were truncated because the leader did not have them".to_owned(),
        LossCause::UncleanElection => "an unclean leader election".to_owned(),
        LossCause::LostReplicas => {
            "every in-sync replica may have lost power or restarted on a replaced or restored disk".to_owned()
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
        // No replica may be left that shows how far the log went.
        (Some(from), Some(to)) if loss.is_of_election() => {
            format!("lost at least offsets {from} to {}", to.0.saturating_sub(1))
        }
        (Some(from), Some(to)) => format!("lost offsets {from} to {}", to.0.saturating_sub(1)),
        (Some(from), None) => format!("may have lost records from offset {from} on"),
        (None, _) => "may have lost its last records".to_owned(),
    };
    format!("{}:{} {what}: {why}", loss.topic, loss.partition.partition)
}
