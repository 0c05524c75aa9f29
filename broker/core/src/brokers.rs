//! The broker epochs that a partition leader needs in order to maintain its ISR.

use odradek_common::{BrokerEpoch, BrokerId};
use odradek_metadata::{DirectoryId, Image};

/// A view of the broker registrations in this broker's metadata.
pub trait Brokers {
    /// Returns the epoch of the broker's current registration, even if it is fenced, or `None` if it is not registered.
    fn epoch(&self, broker: BrokerId) -> Option<BrokerEpoch>;

    /// Returns the broker's epoch if it is eligible for an ISR, which means that it is neither fenced nor shutting down
    /// (KIP-841).
    fn active_epoch(&self, broker: BrokerId) -> Option<BrokerEpoch>;

    /// Returns false if this log directory of the broker has failed (KIP-858).
    fn is_online(&self, broker: BrokerId, directory: DirectoryId) -> bool;
}

impl Brokers for Image {
    fn epoch(&self, broker: BrokerId) -> Option<BrokerEpoch> {
        self.broker(broker).map(|registration| registration.epoch)
    }

    fn active_epoch(&self, broker: BrokerId) -> Option<BrokerEpoch> {
        self.broker(broker).filter(|registration| registration.is_active()).map(|registration| registration.epoch)
    }

    fn is_online(&self, broker: BrokerId, directory: DirectoryId) -> bool {
        self.broker(broker).is_some_and(|registration| registration.has_online_directory(directory))
    }
}
