//! Backups of a cluster's metadata and committed offsets, in the form of `odradek_client::backup`.
//!
//! [`read`] reads a cluster. [`diff`] compares a backup with a cluster, and [`restore`] writes the items that a cluster lacks.

pub mod diff;
pub mod restore;

use odradek_client::admin::{Admin, error_of};
use odradek_client::backup::BackupPart;
use odradek_client::backup::contents::{BackupHeader, ClusterContents};
use odradek_client::error::ClientError;
use odradek_client::relay::groups::backup::{TopicOffsets, read_offsets};
use odradek_proto::admin as proto;

use crate::Client;

/// Reads a cluster while it serves.
///
/// The offsets come first, and the metadata second. A topic that is deleted between both loses its offsets with itself, and one
/// that is created between both had no offset before. The other order could keep a topic and miss its offsets.
pub async fn read(
    client: &Client,
    admin: &mut Admin,
    without: &[BackupPart],
    accepts_stale: bool,
) -> Result<ClusterContents, ClientError> {
    let created = odradek_client::text::time::format(client.world.timestamp().0);
    let offsets = if without.contains(&BackupPart::Offsets) { Vec::new() } else { committed(client).await? };
    let lacks = |part| without.contains(&part);
    let include_secrets = !(lacks(BackupPart::Secrets) || lacks(BackupPart::Users) && lacks(BackupPart::Configs));
    let request = proto::ExportMetadataRequest { include_secrets, min_metadata_offset: accepts_stale.then_some(0) };
    let mut contents = ClusterContents { header: BackupHeader { created, ..Default::default() }, ..Default::default() };
    for part in admin.export(request).await? {
        contents.add(part)?;
    }
    contents.add_offsets(offsets);
    contents.leave_out(without);
    Ok(contents)
}

/// Reads the parts of a cluster that a backup has.
async fn read_counterpart(
    saved: &ClusterContents,
    client: &Client,
    admin: &mut Admin,
) -> Result<ClusterContents, ClientError> {
    let mut unread = saved.header.without.clone();
    // Without a secret to compare, the right to read them is not needed.
    unread.extend((!saved.has_secrets()).then_some(BackupPart::Secrets));
    read(client, admin, &unread, false).await
}

async fn committed(client: &Client) -> Result<Vec<TopicOffsets>, ClientError> {
    let read = async {
        let offsets = client.brokers().await?.relayed(async |relay| read_offsets(relay).await).await?;
        offsets.map_err(|error| error_of("offsets", &odradek_client::relay::status::status(&error)))
    };
    read.await.map_err(|mut error: ClientError| {
        if error.denial().is_none() {
            error.message =
                format!("the committed offsets cannot be read: {error}; `--without offsets` leaves them out");
        }
        error
    })
}
