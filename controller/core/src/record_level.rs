//! The guard of the first ACL, credential, token or quota in a cluster with nodes of several versions.
//!
//! A node stops at a record that it does not know. The first record of level 1 is therefore written only if every registered broker
//! and every controller reads that level. From then on no older broker may register. Brokers state their level when they register.
//! The shell asks the other controllers before each attempt, and passes their answers to [`Decider::set_voter_levels`].

use std::collections::BTreeMap;

use odradek_common::{BrokerId, ControllerId, ErrorCode};
use odradek_metadata::FeatureRange;
use odradek_metadata::features::{SECURITY_RECORD_LEVEL, record_level};

use crate::decider::Decider;
use crate::error::ApiError;

const RECORDS: &str = "ACLs, SCRAM credentials, delegation tokens and quotas";

impl Decider {
    /// Replaces the record levels of the other controllers. One that is missing did not answer.
    pub fn set_voter_levels(&mut self, levels: BTreeMap<ControllerId, i16>) {
        self.voter_levels = levels;
    }

    /// # Errors
    /// UNSUPPORTED_VERSION, with the name of a node that may not be able to read records of level 1.
    pub(crate) fn check_security_readers(&self) -> Result<(), ApiError> {
        if self.overlay.has_security_records() {
            return Ok(());
        }
        let old_broker = self.overlay.brokers().find(|broker| record_level(&broker.features) < SECURITY_RECORD_LEVEL);
        let of_broker = old_broker.map(|broker| {
            format!("Broker {} is too old to read {RECORDS}. Upgrade it, or unregister it if it is gone.", broker.id)
        });
        let mut voters =
            self.overlay.controllers().map(|voter| voter.id).filter(|id| *id != self.settings.controller_id);
        let of_voter = |id| match self.voter_levels.get(&id) {
            Some(level) if *level >= SECURITY_RECORD_LEVEL => None,
            Some(_) => Some(format!("Controller {id} is too old to read {RECORDS}. Upgrade it.")),
            None => Some(format!(
                "Controller {id} does not answer, and may be too old to read {RECORDS}. All controllers must run when the \
                 first of these is created."
            )),
        };
        match of_broker.or_else(|| voters.find_map(of_voter)) {
            Some(message) => Err(ApiError::new(ErrorCode::UnsupportedVersion, message)),
            None => Ok(()),
        }
    }

    /// # Errors
    /// UNSUPPORTED_VERSION if a broker with these ranges cannot read the metadata log.
    pub(crate) fn check_record_level(&self, id: BrokerId, ranges: &[FeatureRange]) -> Result<(), ApiError> {
        if !self.overlay.has_security_records() || record_level(ranges) >= SECURITY_RECORD_LEVEL {
            return Ok(());
        }
        let message =
            format!("Unable to register because broker {id} is too old to read this cluster's {RECORDS}. Upgrade it.");
        Err(ApiError::new(ErrorCode::UnsupportedVersion, message))
    }
}
