//! Reads the metadata of a controller on this machine: from its process with its own credentials, or from its directory
//! if it is stopped. The metadata decides whether this version starts with the config, and which mirrors it stops.

use std::fmt::Display;
use std::time::Duration;

use futures::future::join_all;
use odradek_client::admin::Admin;
use odradek_client::error::ClientError;
use odradek_client::kafka::BrokerClient;
use odradek_client::mirror_source::SourceSettings;
use odradek_common::config::ControllerConfig;
use odradek_controller::ControllerOptions;
use odradek_controller::raft::recovery::SurvivingLog;
use odradek_doctor::{MetadataFacts, SourceFacts, UsedController};
use odradek_launch::combined::controller_address;
use odradek_metadata::Image;
use odradek_metadata::mirrors::Mirror;
use odradek_node::{World, grpc};
use odradek_operations::cluster::mirrors::has_authorizer;
use odradek_proto::admin::QuorumStatusRequest;
use odradek_proto::broker::MetadataRequest;
use odradek_proto::broker::broker_service_client::BrokerServiceClient;
use odradek_proto::broker::metadata_update::Kind;

use super::quorum::{ANSWER_MAX, as_controller};

pub async fn read(world: &World, controller: &UsedController, timeout: Duration) -> (Option<Image>, MetadataFacts) {
    let timeout = timeout.min(ANSWER_MAX);
    let config = &controller.config;
    let reading = async {
        if controller.is_running { of_process(world, config, timeout).await } else { of_directory(world, config).await }
    };
    let image = match world.timeout(timeout, reading).await.map_err(failed).flatten() {
        Ok(image) => image,
        Err(error) => return (None, MetadataFacts::Unknown(error.message)),
    };

    let is_open = !image.denies_by_default(config.security.authorization());
    let mirrors = image
        .mirrors()
        .filter(|mirror| is_open && !mirror.is_promoted && !mirror.allows_unprotected && mirror.stop.is_none());
    let sources = mirrors.map(|mirror| async move {
        let source = match world.timeout(timeout, ask_source(world, mirror, timeout)).await.map_err(failed).flatten() {
            Ok(true) => SourceFacts::Protected,
            Ok(false) => SourceFacts::Open,
            Err(error) => SourceFacts::Unknown(error.message),
        };
        (mirror.name.to_string(), source)
    });
    let mirrors = join_all(sources).await;
    (Some(image), MetadataFacts::Mirrors(mirrors))
}

async fn ask_source(world: &World, mirror: &Mirror, timeout: Duration) -> Result<bool, ClientError> {
    let world = SourceSettings::decode(mirror.source_settings.expose())?.open(world, &mirror.name).await?;
    has_authorizer(&mut BrokerClient::new(&world, mirror.source_addresses.clone(), timeout)).await
}

async fn of_directory(world: &World, config: &ControllerConfig) -> Result<Image, ClientError> {
    Ok(SurvivingLog::open(world, config, &ControllerOptions::default()).await.map_err(failed)?.copy.image)
}

/// Follows the metadata stream, as a broker does, up to the offset that the controller has applied.
async fn of_process(world: &World, config: &ControllerConfig, timeout: Duration) -> Result<Image, ClientError> {
    let world = as_controller(world, config, timeout).await?;
    let address = controller_address(&world, config);
    let mut client = BrokerServiceClient::new(grpc::channel(&world, &address.host, address.port))
        .max_decoding_message_size(usize::MAX);
    let status = Admin::new(&world, vec![address], timeout).call("quorum", QuorumStatusRequest { local: true }).await?;
    let mut image = Image::new();
    if status.cluster_id.is_empty() || status.high_watermark < 0 {
        return Ok(image);
    }

    let refused = |status: tonic::Status| ClientError::failed(grpc::cause(&status));
    let request = MetadataRequest { broker_id: config.node_id.0, cluster_id: status.cluster_id, next_offset: 0 };
    let mut updates = client.metadata(request).await.map_err(refused)?.into_inner();
    let mut snapshot = Image::new();
    while let Some(update) = updates.message().await.map_err(refused)? {
        match update.kind {
            Some(Kind::Delta(delta)) => image.apply_records(&delta.records, delta.offset).map_err(failed)?,
            Some(Kind::Snapshot(chunk)) => {
                snapshot.apply_records(&chunk.records, chunk.last_offset).map_err(failed)?;
                if chunk.is_last {
                    image = std::mem::take(&mut snapshot);
                }
            }
            None => {}
        }
        if image.offset() >= update.committed_offset {
            return Ok(image);
        }
    }
    Err(ClientError::failed("the controller has ended its metadata stream"))
}

fn failed(error: impl Display) -> ClientError {
    ClientError::failed(format!("{error:#}"))
}
