//! The metadata image that every part of the broker reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use odradek_metadata::Image;
use odradek_metadata::acls::AclPolicy;
use odradek_node::World;
use parking_lot::Mutex;
use tokio::sync::watch;

use odradek_node::thread_copies::ThreadCopies;

/// The current image. Cheap to clone. A reader may keep its image for any time: a newer one replaces it in the cache
/// without waiting for readers.
#[derive(Clone, Debug)]
pub struct MetadataCache {
    image: Arc<watch::Sender<Arc<Image>>>,
    /// Per-thread copies of the same image, for readers that do not wait for changes.
    copies: Arc<ThreadCopies<Image>>,
    /// The metadata offset that all components of the broker have applied.
    published: Arc<watch::Sender<i64>>,
    versions: Arc<SecurityVersions>,
    adopted: Arc<AdoptedPolicy>,
}

/// The policy that a broker without an authorizer has taken from the other brokers.
#[derive(Debug, Default)]
struct AdoptedPolicy {
    /// True if there is a policy. The requests of a cluster without ACLs read only this, and take no lock.
    is_set: AtomicBool,
    policy: Mutex<Option<Arc<AclPolicy>>>,
}

/// The versions with which a connection validates its cached ACL and quota decisions without loading the image. Each is
/// updated after the image.
#[derive(Debug, Default)]
struct SecurityVersions {
    acl_changes: AtomicU64,
    quotas: AtomicU64,
}

impl Default for MetadataCache {
    fn default() -> Self {
        let image = Arc::new(Image::new());
        let published = image.offset();
        Self {
            image: Arc::new(watch::Sender::new(image)),
            copies: Arc::default(),
            published: Arc::new(watch::Sender::new(published)),
            versions: Arc::default(),
            adopted: Arc::default(),
        }
    }
}

impl MetadataCache {
    pub fn image(&self) -> Arc<Image> {
        self.copies.get()
    }

    /// Returns a counter that increases whenever the ACLs change. An authorization result stays valid while the counter
    /// keeps the value that was read before it.
    pub fn acl_changes(&self) -> u64 {
        self.versions.acl_changes.load(Ordering::Acquire)
    }

    /// Returns the policy that this broker applies because its own authorizer is missing.
    pub fn adopted_policy(&self) -> Option<Arc<AclPolicy>> {
        if self.adopted.is_set.load(Ordering::Acquire) { self.adopted.policy.lock().clone() } else { None }
    }

    /// Replaces the adopted policy. Returns true if it has changed, which counts as a change of the ACLs.
    pub fn adopt_policy(&self, policy: Option<AclPolicy>) -> bool {
        let mut adopted = self.adopted.policy.lock();
        if adopted.as_deref() == policy.as_ref() {
            return false;
        }
        *adopted = policy.map(Arc::new);
        self.adopted.is_set.store(adopted.is_some(), Ordering::Release);
        self.versions.acl_changes.fetch_add(1, Ordering::Release);
        true
    }

    /// [`Image::quotas_version`] of the current image.
    pub fn quotas_version(&self) -> u64 {
        self.versions.quotas.load(Ordering::Acquire)
    }

    /// Notifies of each new image.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Image>> {
        self.image.subscribe()
    }

    /// Returns the metadata offset that all components of this broker have applied, or -1 initially.
    pub fn published_offset(&self) -> i64 {
        *self.published.borrow()
    }

    /// Returns a receiver that is notified whenever `published_offset` advances.
    pub fn subscribe_published(&self) -> watch::Receiver<i64> {
        self.published.subscribe()
    }

    /// Waits up to `limit` until all components have applied the metadata up to `offset`. Returns false on timeout.
    pub async fn wait_for_offset(&self, world: &World, offset: i64, limit: Duration) -> bool {
        if self.published_offset() >= offset {
            return true;
        }
        let mut published = self.published.subscribe();
        let reached = published.wait_for(|published| *published >= offset);
        matches!(world.timeout(limit, reached).await, Ok(Ok(_)))
    }

    /// Replaces the current image. Only the metadata publisher and tests call this.
    pub fn set_image(&self, image: Arc<Image>) {
        let acls = image.acls_version();
        let quotas = image.quotas_version();
        // Update the per-thread copies first, because a notified subscriber may read one.
        self.copies.replace(Image::clone(&image));
        if self.image.send_replace(image).acls_version() != acls {
            self.versions.acl_changes.fetch_add(1, Ordering::Release);
        }
        self.versions.quotas.store(quotas, Ordering::Release);
    }

    /// Records that all components have applied the metadata up to `offset`. Only the metadata publisher calls this.
    pub fn set_published(&self, offset: i64) {
        self.published.send_replace(offset);
    }
}
