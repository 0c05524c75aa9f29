//! The first records of a cluster, and the registrations of the controllers.

use odradek_common::ControllerId;
use odradek_metadata::proto::{self, record::Kind};
use odradek_metadata::{ControllerRegistration, Image, features};

use crate::decider::{Context, Decider, Decision};
use crate::liveness::Liveness;

/// The metadata log, or the bootstrap file, has a different cluster ID than this controller's directory.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the metadata log belongs to cluster {found}, but this controller was formatted for {expected}: it is in the wrong quorum"
)]
pub struct WrongCluster {
    pub expected: String,
    pub found: String,
}

impl Decider {
    /// Makes the first decision after this controller becomes active. The cluster's first active controller writes the
    /// cluster ID and the feature levels, and every one updates the controllers' registrations.
    ///
    /// `bootstrap` is used only for a cluster's first records. After a takeover from Kafka, it holds the topics with
    /// their partitions and configs, the brokers' last registrations, producer IDs, ACLs, credentials and quotas. For a
    /// new cluster, it holds only the initial users, and no feature levels.
    ///
    /// A new cluster starts at the highest feature levels. In metadata of an older release, the record level is raised.
    ///
    /// # Errors
    /// Returns [`WrongCluster`] if the cluster IDs differ. The controller must then stop.
    pub fn begin(
        &mut self,
        context: &mut Context<'_>,
        cluster_id: &str,
        controllers: &[ControllerRegistration],
        bootstrap: Option<&Image>,
    ) -> Decision<Result<(), WrongCluster>> {
        let mut draft = self.draft(context);
        if self.overlay.cluster_id().is_empty() {
            if let Some(found) = bootstrap.map(Image::cluster_id).filter(|found| *found != cluster_id) {
                let expected = cluster_id.to_owned();
                let found = found.to_owned();
                return self.answer(Err(WrongCluster { expected, found }));
            }

            draft.push(Kind::Cluster(proto::ClusterRecord { cluster_id: cluster_id.to_owned() }));
            let with_levels = bootstrap.filter(|image| odradek_metadata::bootstrap::is_adopted(image));
            for feature in features::SUPPORTED {
                // Features that describe the format of the metadata log are not inherited from the old cluster's log.
                let level = match with_levels.filter(|_| !features::changes_log(feature.name)) {
                    Some(image) => image.feature_level(feature.name).clamp(feature.min_level, feature.max_level),
                    None => feature.max_level,
                };
                draft.push(Kind::FeatureLevel(proto::FeatureLevelRecord {
                    name: feature.name.to_owned(),
                    level: i32::from(level),
                }));
            }

            let is_written_above =
                |kind: &Kind| matches!(kind, Kind::Cluster(_) | Kind::FeatureLevel(_) | Kind::RegisterController(_));
            let taken_over = bootstrap.into_iter().flat_map(Image::to_records).filter_map(|record| record.kind);
            taken_over.filter(|kind| !is_written_above(kind)).for_each(|kind| draft.push(kind));

            // Gives the brokers time to register again.
            self.liveness = Liveness::new(&self.settings, &draft.image, context.now.instant);
            draft.agree_on_min_insync(&self.settings);
        } else if self.overlay.cluster_id() != cluster_id {
            let found = self.overlay.cluster_id().to_owned();
            return self.answer(Err(WrongCluster { expected: cluster_id.to_owned(), found }));
        }

        if draft.image.feature_level(features::RECORDS) < features::RECORD_LEVEL {
            let name = features::RECORDS.to_owned();
            draft.push(Kind::FeatureLevel(proto::FeatureLevelRecord { name, level: features::RECORD_LEVEL.into() }));
        }
        draft.register_controllers(controllers);
        self.decide(draft, Ok(()))
    }

    /// Registers `controllers`, the current members of the quorum. From `kraft.version` 1, it also unregisters all
    /// others.
    pub fn register_controllers(
        &mut self,
        context: &mut Context<'_>,
        controllers: &[ControllerRegistration],
    ) -> Decision<()> {
        let mut draft = self.draft(context);
        draft.register_controllers(controllers);
        self.decide(draft, ())
    }
}

impl crate::decider::Draft {
    fn register_controllers(&mut self, controllers: &[ControllerRegistration]) {
        for controller in controllers {
            if self.image.controller(controller.id) != Some(controller) {
                self.push(controller.record());
            }
        }
        if self.image.feature_level(features::KRAFT_VERSION) >= 1 {
            let registered = self.image.controllers().map(|registered| registered.id);
            let gone: Vec<ControllerId> = registered.filter(|id| controllers.iter().all(|one| one.id != *id)).collect();
            for id in gone {
                self.push(Kind::UnregisterController(proto::UnregisterControllerRecord { controller_id: id.0 }));
            }
        }
    }
}
