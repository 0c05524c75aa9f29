//! Registration with the active controller (KIP-631).

use std::sync::Arc;
use std::time::Duration;

use odradek_broker_storage::LogDirs;
use odradek_common::config::BrokerConfig;
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, Uuid};
use odradek_metadata::LogPosition;
use odradek_metadata::broker_copy::FILE_NAME;
use odradek_metadata::schema_registry::{
    SCHEMA_REGISTRY_FEATURE, SCHEMA_REGISTRY_LISTENER_FEATURE, SCHEMA_REGISTRY_LOG_FEATURE,
};
use odradek_metadata::shared_configs::shared_features;
use odradek_node::World;
use odradek_proto::broker::RegisterBrokerRequest;
use odradek_proto::metadata::{Endpoint, FeatureRange};

use super::supported_features;
use crate::metadata::{ControllerClient, ControllerError, ELECTION_BACKOFF};

/// How much longer than the session timeout a broker retries while its ID is taken, because the previous process may
/// have only just died.
const DUPLICATE_GRACE: Duration = Duration::from_secs(3);

/// Tells the controller that this process obeys the config with this name. Release 0.6.0 caches the writes of a topic
/// even if that config is false.
const WRITE_CACHING_FEATURE: &str = "odradek.write.caching";

/// Why a broker cannot join the cluster.
#[derive(Debug, thiserror::Error)]
pub enum RegistrationError {
    #[error(
        "broker {id} is registered by another process that is alive; give this one a node.id of its own, or stop the \
         other ({message})"
    )]
    Duplicate { id: BrokerId, message: String },
    #[error("the controllers belong to a different cluster than this broker's log directories ({message})")]
    OtherCluster { message: String },
    #[error(
        "broker {id} cannot join: {cause} with --broker-config or --broker-metadata. To discard this broker's metadata \
         instead, remove {FILE_NAME} from its log directories before the recovery; the logs of topics that it does not \
         find are then set aside"
    )]
    OtherHistory { id: BrokerId, cause: ControllerError },
    #[error(
        "{message} If the last upgrade was not finalized, start this node with release 0.6.0 again, and first run that \
         release's `odradek quorum features upgrade --execute`."
    )]
    UnsupportedLevel { message: String },
    #[error("the controller refuses broker {id}: {code}: {message}")]
    Refused { id: BrokerId, code: ErrorCode, message: String },
    #[error(
        "broker {id} could not register within initial.broker.registration.timeout.ms: {cause}; check \
         controller.quorum.voters, and that a majority of the controllers is running"
    )]
    Controller { id: BrokerId, cause: ControllerError },
}

/// Registers with the controller and returns the new broker epoch. A success, or a rejection as a duplicate, is
/// recorded in the log directories for the next process.
pub async fn register(
    world: &World,
    controller: &ControllerClient,
    config: &BrokerConfig,
    dirs: &Arc<LogDirs>,
    request: RegisterBrokerRequest,
) -> Result<BrokerEpoch, RegistrationError> {
    let id = config.node_id;
    let timeout = config.lifecycle.session_timeout + DUPLICATE_GRACE;
    let duplicate_until = world.instant() + timeout;
    let deadline = world.instant() + config.lifecycle.registration_timeout;
    let mut backoff = ELECTION_BACKOFF;
    let mut is_refusal_stored = request.refused_files_id != 0;

    loop {
        let response = match controller.register(request.clone(), config.lifecycle.registration_timeout).await {
            Ok(response) => response,
            // An operator may be recovering the quorum.
            Err(ControllerError::OtherHistory(_)) if world.instant() < deadline => continue,
            Err(cause @ ControllerError::OtherHistory(_)) => return Err(RegistrationError::OtherHistory { id, cause }),
            Err(cause) => return Err(RegistrationError::Controller { id, cause }),
        };

        let code = i16::try_from(response.error_code).map_or(ErrorCode::UnknownServerError, ErrorCode::from_code);
        let message = response.error_message;
        if code == ErrorCode::DuplicateBrokerRegistration && !is_refusal_stored {
            let dirs = dirs.clone();
            let files_id = request.files_id;
            world.spawn_blocking(move || dirs.record_refusal(files_id)).await;
            is_refusal_stored = true;
        }

        // A newly active controller needs a few seconds to determine whether the previous process is still running.
        let retried_until =
            if code == ErrorCode::BrokerNotAvailable { deadline.max(duplicate_until) } else { duplicate_until };
        match code {
            ErrorCode::None => {
                let position = response.position.map_or(LogPosition::unknown(response.broker_epoch), Into::into);
                controller.history.start_at(Some(position));
                let dirs = dirs.clone();
                let has_durable_default = !config.topics.config().write_caching;
                world.spawn_blocking(move || dirs.record_registration(has_durable_default)).await;
                return Ok(BrokerEpoch(response.broker_epoch));
            }
            ErrorCode::DuplicateBrokerRegistration | ErrorCode::BrokerNotAvailable
                if world.instant() < retried_until =>
            {
                tracing::info!(
                    event = "broker.id_taken", recurring = "", broker = %id, cause = message,
                    "this id is still registered; waiting for the previous process to stop"
                );
                world.back_off(&mut backoff).await;
            }
            ErrorCode::DuplicateBrokerRegistration => return Err(RegistrationError::Duplicate { id, message }),
            ErrorCode::InconsistentClusterId => return Err(RegistrationError::OtherCluster { message }),
            ErrorCode::UnsupportedVersion => return Err(RegistrationError::UnsupportedLevel { message }),
            code => return Err(RegistrationError::Refused { id, code, message }),
        }
    }
}

/// How this broker's last run ended, according to its log directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastStop {
    /// The broker epoch of that run, if it stopped cleanly.
    pub epoch: Option<BrokerEpoch>,
    /// True if a log has lost records since that run.
    pub has_lost: bool,
    /// True if that run or an earlier one may have seen the `_schemas` topic.
    pub has_schemas: bool,
    /// The `files_id` to send in the `RegisterBrokerRequest`, which identifies the files in the log directories.
    pub files_id: u64,
    pub refused_files_id: Option<u64>,
    /// True if the files were restored from a copy, or if writes that were only in the page cache may have been lost.
    pub may_lack_writes: bool,
    /// True if the files are not a copy, so that they have all synced writes.
    pub has_synced_writes: bool,
    /// True if that run synced the records of every topic for which no dynamic config enables write caching.
    pub had_durable_default: bool,
    /// True if that run had begun its graceful shutdown.
    pub was_leaving: bool,
    pub stored_offset: i64,
}

/// Builds the request that registers this process with the controller.
pub fn request(
    config: &BrokerConfig,
    cluster_id: &str,
    incarnation: Uuid,
    endpoints: Vec<Endpoint>,
    log_dirs: &[Uuid],
    previous: LastStop,
) -> RegisterBrokerRequest {
    let epoch = previous.epoch.unwrap_or(BrokerEpoch::NONE);
    let announced = [
        Some(WRITE_CACHING_FEATURE),
        Some(SCHEMA_REGISTRY_FEATURE),
        config.schema_registry.as_ref().map(|_| SCHEMA_REGISTRY_LISTENER_FEATURE),
        previous.has_schemas.then_some(SCHEMA_REGISTRY_LOG_FEATURE),
    ];
    let range = |name: &str| FeatureRange { name: name.to_owned(), min_level: 0, max_level: 1 };
    let shared = shared_features(config).map(|name| range(&name));

    RegisterBrokerRequest {
        cluster_id: cluster_id.to_owned(),
        broker_id: config.node_id.0,
        incarnation_id: incarnation.0.to_vec(),
        endpoints,
        features: supported_features()
            .into_iter()
            .chain(announced.into_iter().flatten().map(range))
            .chain(shared)
            .collect(),
        rack: config.rack.clone(),
        has_remote_storage: config.remote_store().is_some(),
        log_dirs: log_dirs.iter().map(|id| id.0.to_vec()).collect(),
        files_id: previous.files_id,
        refused_files_id: previous.refused_files_id.unwrap_or(0),
        has_copied_files: previous.may_lack_writes,
        has_synced_writes: previous.has_synced_writes,
        had_durable_default: previous.had_durable_default,
        was_leaving: previous.was_leaving,
        stored_offset: previous.stored_offset,
        previous_broker_epoch: if previous.has_lost { BrokerEpoch::NONE.0 } else { epoch.0 },
        previous_broker_epoch_but_for_losses: if previous.has_lost { epoch.0.max(0) } else { 0 },
    }
}
