//! Broker registration. Each broker ID has at most one live process, which must belong to this cluster and support the
//! finalized features (Kafka's `ClusterControlManager.registerBroker`, KIP-631, KIP-866, KIP-966).

use odradek_common::api_error::ApiError;
use odradek_common::config::Authorization;
use odradek_common::security::{NodeKind, NodeName};
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, TopicIdPartition, Uuid};
use odradek_metadata::proto::{self, record::Kind};
use odradek_metadata::shared_configs::{admission_of, authorization_of};
use odradek_metadata::{
    BrokerRegistration, DirectoryId, Endpoint, FeatureRange, Image, directory, register_broker_record,
};

use crate::decider::{Context, Decider, Decision, Draft, Event};
use crate::effective::TopicSettingsCache;
use crate::elections::IsrDeparture;
use crate::features;
use crate::kept_configs::check_retention_without;
use crate::power_failure::PowerFailure;
use crate::settings::Settings;
use crate::tiering::check_broker_without_store;

/// A broker's registration request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegisterBroker {
    pub cluster_id: String,
    pub broker_id: BrokerId,
    /// Identifies the broker process. It changes at every start.
    pub incarnation: Uuid,
    pub endpoints: Vec<Endpoint>,
    pub features: Vec<FeatureRange>,
    pub rack: Option<String>,
    pub log_dirs: Vec<DirectoryId>,
    /// The epoch of the previous registration if the broker shut down cleanly, or -1 otherwise (KIP-966).
    pub previous_broker_epoch: BrokerEpoch,
    pub has_remote_storage: bool,
    /// Identifies the files of the log directories during one boot of the machine. See
    /// [`odradek_metadata::BrokerPast`].
    pub files_id: u64,
    /// The `files_id` with which a registration from these directories was rejected since their last successful one. It
    /// differs from the current ID after a reboot.
    pub refused_files_id: Option<u64>,
    /// True if the files were restored from a copy, or if the page cache may have been lost.
    pub may_lack_writes: bool,
    /// True if no file looks restored from a copy, so that fsynced writes should have survived.
    pub has_synced_writes: bool,
    /// True if the last process synced the records of every topic for which no dynamic config enables write caching.
    pub had_durable_default: bool,
    /// True if the last process had stored that it was about to ask for its controlled shutdown.
    pub was_leaving: bool,
    /// The offset of the metadata that was stored in the log directories when the process started.
    pub stored_offset: i64,
    /// True if the request may come from a copy of the registered broker at another address, and some process still
    /// accepts connections on the registered address.
    pub is_old_address_served: bool,
}

impl Decider {
    /// Registers a broker as fenced and returns its epoch. The same process may retry the request.
    ///
    /// # Errors
    /// - INCONSISTENT_CLUSTER_ID or INVALID_REGISTRATION, after which the broker should stop.
    /// - DUPLICATE_BROKER_REGISTRATION or BROKER_NOT_AVAILABLE if another process with this ID may be alive, or if this
    ///   one may run on a stale copy of its directories. BROKER_NOT_AVAILABLE also while the controller awaits the
    ///   first heartbeats of the broker's followers. The broker may retry.
    /// - UNSUPPORTED_VERSION if the broker does not support a finalized feature, or cannot read the metadata log's
    ///   records.
    pub fn register_broker(
        &mut self,
        context: &mut Context<'_>,
        request: &RegisterBroker,
    ) -> Decision<Result<BrokerEpoch, ApiError>> {
        if let Err(error) = self.check_registration(request) {
            return self.answer(Err(error));
        }

        let id = request.broker_id;
        let existing = self.overlay.broker(id).cloned();
        let mut draft = self.draft(context);
        if let Some(existing) = existing.as_ref().filter(|existing| existing.incarnation != request.incarnation)
            && let Err(error) = self.check_successor(&mut draft, existing, request, context.now.instant)
        {
            return self.decide(draft, Err(error));
        }

        let mut wanted = BrokerRegistration {
            id,
            epoch: BrokerEpoch(context.next_offset),
            incarnation: request.incarnation,
            endpoints: request.endpoints.clone(),
            rack: request.rack.clone(),
            features: request.features.clone(),
            fenced: true,
            in_controlled_shutdown: false,
            decommissioning: existing.as_ref().is_some_and(|existing| existing.decommissioning),
            fenced_by_operator: existing.as_ref().is_some_and(|existing| existing.fenced_by_operator),
            log_dirs: request.log_dirs.clone(),
            has_remote_storage: request.has_remote_storage,
            past: existing.as_ref().map(|existing| existing.past.clone()).unwrap_or_default(),
        };
        wanted.log_dirs.sort_unstable();

        match existing {
            Some(existing) if existing.incarnation == request.incarnation => {
                wanted.epoch = existing.epoch;
                wanted.fenced = existing.fenced;
                wanted.in_controlled_shutdown = existing.in_controlled_shutdown;
                draft.keep_chosen_configs(id, Some(&mut wanted.features));
                if wanted != *existing {
                    draft.push(Kind::RegisterBroker(register_broker_record(&wanted)));
                }
            }
            existing => {
                let departure = departure_after(existing.as_deref(), request);
                let is_clean = matches!(departure, IsrDeparture::Clean(_));

                if is_clean && draft.awaits_first_heartbeats(id, &self.liveness, context.now.instant) {
                    let message = format!("The controller has not heard from the followers of broker {id} yet.");
                    return self.decide(draft, Err(ApiError::new(ErrorCode::BrokerNotAvailable, message)));
                }

                // While a partition is waiting for its replicas' log ends, keep the older stored offset. A second
                // restart stores newer metadata, but does not make the logs any newer.
                let is_awaited = draft.held(id).any(|(topic, index, partition)| {
                    draft.awaits_log_ends(TopicIdPartition { topic_id: topic.id, partition: index }, partition)
                });
                let earlier = if is_awaited { wanted.past.stored_offset } else { None };
                let stored = (!is_clean || existing.is_none()).then_some(request.stored_offset);
                wanted.past.stored_offset = earlier.into_iter().chain(stored).min();
                wanted.past.files_id = request.files_id;
                wanted.past.fenced_offset = 0;
                wanted.past.flush_changes.retain(|_, change| change.changed_offset > request.stored_offset);

                draft.keep_chosen_configs(id, Some(&mut wanted.features));
                draft.push(Kind::RegisterBroker(register_broker_record(&wanted)));
                draft.event(Event::BrokerRegistered { broker: id, epoch: wanted.epoch, unclean: !is_clean });
                draft.guard_schema_ids_on_registration(&wanted, request.stored_offset, context.now.wall);

                if is_clean {
                    draft.remove_unheard_followers(id, &self.liveness, &self.settings);
                }
                if let (IsrDeparture::Unclean(_), Some(existing)) = (departure, &existing) {
                    draft.power_failure = PowerFailure::of(existing, request);
                }
                draft.handle_ended_registration(departure, &self.settings);
                draft.power_failure = None;

                let had: &[DirectoryId] = existing.as_ref().map_or(&[], |existing| &existing.log_dirs);
                draft.replace_lost_directory(&wanted, had, &self.settings);
                self.liveness.register(id, wanted.epoch, context.now.instant);
            }
        }
        self.decide(draft, Ok(wanted.epoch))
    }

    /// Removes a broker's registration. It leaves the ISRs and ELRs, but stays in the replica lists of its partitions.
    /// Without ELR, the last member of an ISR stays in it.
    ///
    /// # Errors
    /// BROKER_ID_NOT_REGISTERED; INVALID_REQUEST if the other brokers would delete more without it.
    pub fn unregister_broker(&mut self, context: &mut Context<'_>, id: BrokerId) -> Decision<Result<(), ApiError>> {
        match self.check_removal(context, id) {
            Ok(()) => self.force_unregistration(context, id),
            refusal => self.answer(refusal),
        }
    }

    pub(crate) fn check_removal(&self, context: &Context<'_>, id: BrokerId) -> Result<(), ApiError> {
        let mut draft = self.draft(context);
        draft.remove_registration(registered(&self.overlay, id)?);
        check_retention_without(id, &self.overlay, &draft.image)
    }

    /// As [`Self::unregister_broker`], even if a retention becomes shorter.
    pub fn force_unregistration(&mut self, context: &mut Context<'_>, id: BrokerId) -> Decision<Result<(), ApiError>> {
        let broker = match registered(&self.overlay, id) {
            Ok(broker) => broker.clone(),
            Err(error) => return self.answer(Err(error)),
        };
        let mut draft = self.draft(context);
        draft.unregister(&broker, &self.settings);
        self.liveness.remove(id);
        self.decide(draft, Ok(()))
    }

    fn check_registration(&self, request: &RegisterBroker) -> Result<(), ApiError> {
        let id = request.broker_id;
        if request.cluster_id != self.overlay.cluster_id() {
            return Err(ApiError::new(
                ErrorCode::InconsistentClusterId,
                format!(
                    "Expected cluster ID {}, but got cluster ID {}. The broker's directories belong to another cluster, \
                     or it is sent to the wrong controllers.",
                    self.overlay.cluster_id(),
                    request.cluster_id
                ),
            ));
        }

        check_shape(request)?;
        for other in self.overlay.brokers().filter(|other| other.id != id) {
            if let Some(shared) = other.log_dirs.iter().find(|dir| request.log_dirs.contains(dir)) {
                let message = format!("Broker {} is already registered with directory {shared}", other.id);
                return Err(ApiError::new(ErrorCode::InvalidRegistration, message));
            }
        }

        features::check_broker(id, &request.features, self.overlay.features())?;
        if !request.has_remote_storage {
            check_broker_without_store(&self.overlay, id)?;
        }
        self.check_admission(request)?;
        self.check_authorization(request)
    }

    /// Refuses a broker that lacks `ssl.client.auth` on a listener on which the cluster requires certificates. If the
    /// broker with the omission has registered first, the new one is refused, so that the cluster does not look closed.
    fn check_admission(&self, request: &RegisterBroker) -> Result<(), ApiError> {
        let admission = admission_of(&request.features, &request.endpoints);
        let is_new = self.overlay.broker(request.broker_id).is_none();
        let refusal = |message| ApiError::new(ErrorCode::InvalidRegistration, message);
        if is_new
            && self.settings.requires_certificates
            && let Some(listener) = admission.unguarded.first()
        {
            return Err(refusal(format!(
                "The controllers require certificates, but this broker lacks ssl.client.auth, and would admit anybody on \
                 {listener}. Add ssl.client.auth=required (or none, to admit anybody on purpose) to its config."
            )));
        }
        for (id, other) in self.overlay.broker_admissions() {
            admission.check_beside(id, &other).map_err(|missing| refusal(missing.to_string()))?;
            if is_new && let Some(listener) = other.unguarded.intersection(&admission.mutual).next() {
                return Err(refusal(format!(
                    "This broker requires certificates on {listener}, but broker {id} lacks ssl.client.auth, and admits \
                     anybody there. Add ssl.client.auth=required (or none, to admit anybody on purpose) to that \
                     broker's config and restart it, or unregister it if it is gone."
                )));
            }
        }
        Ok(())
    }

    /// Refuses a broker without an authorizer if the cluster enforces ACLs. The broker's previous registration counts
    /// too, so a cluster's only broker cannot lose its authorizer unnoticed. Also refuses a new broker that would
    /// make the cluster enforce ACLs while this controller or a registered broker has no authorizer.
    fn check_authorization(&self, request: &RegisterBroker) -> Result<(), ApiError> {
        let Some(authorization) = authorization_of(&request.features) else { return Ok(()) };
        let has_acls = self.overlay.acl_count() > 0;
        let broker = NodeName { kind: NodeKind::Broker, id: request.broker_id.0 };
        let controller = NodeName { kind: NodeKind::Controller, id: self.settings.controller_id.0 };
        let controller = (controller, Some(self.settings.authorization));

        let is_open_beside = |(_, other): &(NodeName, Option<Authorization>)| {
            other.is_some_and(|other| other.check([(broker, Some(authorization))], has_acls).is_err())
        };
        if self.overlay.broker(request.broker_id).is_none()
            && let Some((NodeName { kind, id }, _)) =
                [controller].into_iter().chain(self.overlay.broker_authorizations()).find(is_open_beside)
        {
            let message = format!(
                "This broker has an authorizer, but {kind} {id} has none, and would allow all access. Add \
                 authorizer.class.name and super.users to that node's config and restart it, or unregister it if it is \
                 gone. In a cluster without ACLs, remove authorizer.class.name from this broker's config instead."
            );
            return Err(ApiError::new(ErrorCode::InvalidRegistration, message));
        }

        let checked = if self.overlay.admits_missing_authorizers() {
            authorization.check([controller], has_acls)
        } else {
            authorization.check(self.overlay.broker_authorizations().chain([controller]), has_acls)
        };
        checked.map_err(|missing| ApiError::new(ErrorCode::InvalidRegistration, missing.to_string()))
    }
}

/// Classifies how the broker's previous process ended, which determines whether its logs can be trusted.
fn departure_after(existing: Option<&BrokerRegistration>, request: &RegisterBroker) -> IsrDeparture {
    let id = request.broker_id;
    let Some(existing) = existing else { return IsrDeparture::Clean(id) };
    if request.previous_broker_epoch == existing.epoch {
        IsrDeparture::Clean(id)
    } else if request.previous_broker_epoch != BrokerEpoch::NONE && request.previous_broker_epoch < existing.epoch {
        // Every start removes the clean shutdown marker, so a marker from an older epoch must come from a restored copy
        // of the directories.
        IsrDeparture::Restored(id)
    } else if request.has_files_of(existing) {
        IsrDeparture::Crashed(id)
    } else {
        IsrDeparture::Unclean(id)
    }
}

pub(crate) fn registered(image: &Image, id: BrokerId) -> Result<&BrokerRegistration, ApiError> {
    image.broker(id).map(|broker| &**broker).ok_or_else(|| {
        ApiError::new(ErrorCode::BrokerIdNotRegistered, format!("Broker ID {id} is not currently registered"))
    })
}

fn check_shape(request: &RegisterBroker) -> Result<(), ApiError> {
    let invalid = |message: &str| Err(ApiError::new(ErrorCode::InvalidRegistration, message));
    if request.broker_id.0 < 0 {
        return invalid(&format!("Invalid broker id {}: it must not be negative", request.broker_id));
    }
    if request.incarnation.is_zero() {
        return invalid("No incarnation id specified in request");
    }
    if request.endpoints.is_empty() {
        return invalid("No listeners specified in request");
    }

    for (position, endpoint) in request.endpoints.iter().enumerate() {
        if request.endpoints.iter().take(position).any(|earlier| earlier.listener == endpoint.listener) {
            return invalid(&format!("Duplicate listener {} in request", endpoint.listener));
        }
        if endpoint.host.is_empty() || endpoint.port == 0 {
            return invalid(&format!("Listener {} names no host or port to connect to", endpoint.listener));
        }
    }

    if request.log_dirs.is_empty() {
        return invalid("No directories specified in request");
    }
    if request.log_dirs.iter().any(|id| directory::is_reserved(*id)) {
        return invalid("Reserved directory ID in request");
    }
    let mut sorted = request.log_dirs.clone();
    sorted.sort_unstable();
    if sorted.windows(2).any(|pair| pair.first() == pair.last()) {
        return invalid("Duplicate directory ID in request");
    }
    Ok(())
}

impl Draft {
    pub(crate) fn unregister(&mut self, broker: &BrokerRegistration, settings: &Settings) {
        self.remove_registration(broker);
        self.handle_ended_registration(IsrDeparture::Unregistered(broker.id), settings);
        self.release_emptied(broker.id);
    }

    fn remove_registration(&mut self, broker: &BrokerRegistration) {
        self.keep_chosen_configs(broker.id, None);
        self.push(Kind::UnregisterBroker(proto::UnregisterBrokerRecord {
            broker_id: broker.id.0,
            broker_epoch: broker.epoch.0,
        }));
    }

    /// Reassigns a broker's replicas to its new log directories if all its disks were replaced. The replicas would
    /// otherwise count as offline for ever. Does nothing if the broker still has one of the directories that it `had`,
    /// because the missing ones may return with their data.
    fn replace_lost_directory(&mut self, broker: &BrokerRegistration, had: &[DirectoryId], settings: &Settings) {
        let new = match broker.log_dirs.as_slice() {
            all if all.is_empty() || all.iter().any(|id| had.contains(id)) => return,
            [only] => *only,
            _ => directory::UNASSIGNED,
        };

        let elsewhere = self.select_partitions_on(broker.id, |partition| {
            partition
                .directory(broker.id)
                .is_some_and(|id| !broker.log_dirs.contains(&id) && !directory::is_reserved(id))
        });
        let mut cache = TopicSettingsCache::default();
        for at in elsewhere {
            let Some(topic_settings) = cache.get(at, &self.image, settings) else { continue };
            self.change_partition(at, topic_settings, |change| change.directory(broker.id, new));
        }
    }
}
