//! The metadata image that every part of the broker reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use odradek_metadata::Image;
use odradek_node::World;
use tokio::sync::watch;

use odradek_node::thread_copies::ThreadCopies;

/// The current image. Cheap to clone. A reader may keep its image for any time: a newer one replaces it in the cache without
/// waiting for readers.
#[derive(Clone, Debug)]
pub struct MetadataCache {
    image: Arc<watch::Sender<Arc<Image>>>,
    /// The same image, for readers that do not wait for changes.
    copies: Arc<ThreadCopies<Image>>,
    /// The offset up to which every part of the broker has acted.
    published: Arc<watch::Sender<i64>>,
    versions: Arc<SecurityVersions>,
}

/// Numbers by which a connection checks its former decisions without taking the image. Each changes after the image does.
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
        }
    }
}

impl MetadataCache {
    pub fn image(&self) -> Arc<Image> {
        self.copies.get()
    }

    /// Rises with each change of the ACLs. A decision holds as long as the number that was read before it.
    pub fn acl_changes(&self) -> u64 {
        self.versions.acl_changes.load(Ordering::Acquire)
    }

    /// [`Image::quotas_version`] of the current image.
    pub fn quotas_version(&self) -> u64 {
        self.versions.quotas.load(Ordering::Acquire)
    }

    /// Notifies of each new image.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Image>> {
        self.image.subscribe()
    }

    /// The metadata offset up to which every part of this broker has acted; -1 at first.
    pub fn published_offset(&self) -> i64 {
        *self.published.borrow()
    }

    /// Notifies of each growth of `published_offset`.
    pub fn subscribe_published(&self) -> watch::Receiver<i64> {
        self.published.subscribe()
    }

    /// Waits until this broker has published `offset`, and returns whether it did so in time.
    pub async fn wait_for_offset(&self, world: &World, offset: i64, limit: Duration) -> bool {
        if self.published_offset() >= offset {
            return true;
        }
        let mut published = self.published.subscribe();
        let reached = published.wait_for(|published| *published >= offset);
        matches!(world.timeout(limit, reached).await, Ok(Ok(_)))
    }

    /// Only the publisher calls this, and tests.
    pub fn set_image(&self, image: Arc<Image>) {
        let acls = image.acls_version();
        let quotas = image.quotas_version();
        // Copies first: a subscriber that is notified may read one.
        self.copies.replace(Image::clone(&image));
        if self.image.send_replace(image).acls_version() != acls {
            self.versions.acl_changes.fetch_add(1, Ordering::Release);
        }
        self.versions.quotas.store(quotas, Ordering::Release);
    }

    /// Only the publisher calls this.
    pub fn set_published(&self, offset: i64) {
        self.published.send_replace(offset);
    }
}
