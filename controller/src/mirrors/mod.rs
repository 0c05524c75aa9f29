//! The active controller's work for mirrors. Brokers copy the records, and everything else is synchronised with the
//! source from here.
//!
//! - `task`: the loops of one mirror, and the conditions that it logs
//! - `source`: reads the source's topics, configs, ACLs and quotas; `reconcile` passes them to the decider
//! - `reports`: collects the state of this cluster's leaders; `status` evaluates it; `preview` describes a mirror
//!   before it exists
//! - `sides`, `queries`: requests to the leaders of both clusters; `starts` finds the records that only the source has
//! - `source_groups`, `offsets`: read and copy the committed offsets of groups
//! - `promote`, `truncation`, `uncommitted`, `verify`: promotion, reversal, truncation and verification
//!
//! No request changes the source. Nothing here is durable: a new active controller reads both clusters again.

pub mod offsets;
pub mod preview;
pub mod promote;
mod queries;
mod reconcile;
pub mod remarks;
pub mod reports;
pub mod sides;
pub mod source;
mod source_groups;
mod starts;
pub mod status;
mod task;
pub mod truncation;
mod uncommitted;
pub mod verify;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odradek_client::kafka::BrokerClient;
use odradek_client::mirror_source::SourceSettings;
use odradek_client::relay::{BrokerRoute, Relay};
use odradek_common::config::Authorization;
use odradek_common::{ApiError, ErrorCode};
use odradek_metadata::Image;
use odradek_metadata::mirrors::{Mirror, MirrorId};
use odradek_node::World;
use odradek_node::world::TaskHandle;
use odradek_operations::cluster::mirrors::has_authorizer;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tonic::Status;

use self::offsets::OffsetCopier;
use self::sides::MirrorSides;
use self::source::SourceError;
use self::status::MirrorKnowledge;
use crate::decider::DeciderHandle;
use crate::raft::RaftNode;

/// The timeout of one request to the source cluster, including retries.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a request to this cluster's brokers, including retries.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a task for each mirror while this controller is active, and shares their state with the admin calls. Cheap to
/// clone.
#[derive(Clone)]
pub struct MirrorManager {
    pub world: World,
    node: RaftNode,
    decider: DeciderHandle,
    route: Arc<BrokerRoute>,
    authorization: Authorization,
    memories: Arc<Mutex<BTreeMap<MirrorId, Arc<MirrorMemory>>>>,
}

/// The in-memory state that a mirror's task shares with the admin calls for that mirror.
#[derive(Default)]
struct MirrorMemory {
    /// The mirror definition that a source client was opened for, and that client without its connections. It caches
    /// the authentication tokens and the last known brokers.
    source: Mutex<Option<(Mirror, BrokerClient)>>,
    /// Held from reading the source until the resulting decisions are taken, so that an older state is never applied
    /// after a newer one.
    reconciling: tokio::sync::Mutex<()>,
    copier: Arc<tokio::sync::Mutex<OffsetCopier>>,
    knowledge: Mutex<MirrorKnowledge>,
}

/// Aborts a task when dropped.
struct TaskGuard(TaskHandle);

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl MirrorManager {
    pub fn new(
        world: World,
        node: RaftNode,
        decider: DeciderHandle,
        route: Arc<BrokerRoute>,
        authorization: Authorization,
    ) -> Self {
        Self { world, node, decider, route, authorization, memories: Arc::default() }
    }

    /// Starts and stops the mirrors' tasks whenever the metadata or the quorum's leader changes. Never returns.
    pub async fn run(&self) {
        let mut applied = self.node.view.subscribe();
        let mut tasks = BTreeMap::new();
        loop {
            self.assign_tasks(&mut tasks);
            tokio::select! {
                biased;
                () = self.node.leader_changed() => {}
                Ok(()) = applied.changed() => {}
            }
        }
    }

    fn assign_tasks(&self, tasks: &mut BTreeMap<MirrorId, (Arc<Mirror>, TaskGuard)>) {
        let image = self.image();
        let is_active = self.decider.is_leader();
        let wanted = |id: &MirrorId| image.mirror(*id).filter(|_| is_active);
        tasks.retain(|id, (started, _)| wanted(id).is_some_and(|mirror| is_same_source(started, mirror)));
        self.memories.lock().retain(|id, _| wanted(id).is_some());
        for mirror in image.mirrors().filter(|_| is_active) {
            let start = || TaskGuard(self.world.spawn("mirror", task::run(self.clone(), mirror.clone())));
            tasks.entry(mirror.id).or_insert_with(|| (mirror.clone(), start()));
        }
    }

    pub fn image(&self) -> Image {
        self.node.view.image()
    }

    /// Returns a client for this cluster's brokers, with the controller's own permissions.
    pub fn local(&self) -> Relay {
        let view = self.node.view.clone();
        Relay::new(&self.world, move || view.image(), LOCAL_TIMEOUT).by_route((*self.route).clone())
    }

    /// Returns a client for the mirror's source. It has not connected yet, so the caller must check the source's
    /// cluster ID.
    pub async fn source(&self, mirror: &Mirror) -> Result<BrokerClient, ApiError> {
        if let Some((opened_for, client)) = &*self.memory(mirror.id).source.lock()
            && is_same_source(opened_for, mirror)
        {
            return Ok(client.sibling());
        }
        let opening =
            async { SourceSettings::decode(mirror.source_settings.expose())?.open(&self.world, &mirror.name).await };
        let world = opening.await.map_err(|error| ApiError::new(ErrorCode::InvalidRequest, error.message))?;
        Ok(BrokerClient::new(&world, mirror.source_addresses.clone(), SOURCE_TIMEOUT))
    }

    /// Returns true if the mirror must not copy, because its source has an authorizer, this cluster does not deny by
    /// default, and no operator has allowed that. A topic without ACLs may be open only to super users at the source,
    /// whose `allow.everyone.if.no.acl.found` a client cannot read.
    pub async fn is_unprotected(&self, source: &mut BrokerClient, mirror: &Mirror) -> Result<bool, SourceError> {
        if mirror.allows_unprotected || self.image().denies_by_default(self.authorization) {
            return Ok(false);
        }
        Ok(has_authorizer(source).await?)
    }

    pub async fn sides(&self, mirror: &Mirror) -> Result<MirrorSides, ApiError> {
        Ok(MirrorSides::new(&self.world, self.source(mirror).await?, self.local()))
    }

    pub fn copier(&self, id: MirrorId) -> Arc<tokio::sync::Mutex<OffsetCopier>> {
        self.memory(id).copier.clone()
    }

    /// Runs `work` on a worker task, because admin calls are served on Raft's thread. The task is aborted if the call
    /// is dropped.
    pub async fn apart<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> Result<T, Status> {
        let (sender, result) = oneshot::channel();
        let _task = TaskGuard(self.world.spawn("mirror call", async move { drop(sender.send(work.await)) }));
        result.await.map_err(|_| Status::unavailable("this controller is stopping"))
    }

    /// Returns the shared state of a mirror. A mirror that does not exist yet gets a temporary state, which is not
    /// stored.
    fn memory(&self, id: MirrorId) -> Arc<MirrorMemory> {
        self.image().mirror(id).map(|_| self.memories.lock().entry(id).or_default().clone()).unwrap_or_default()
    }
}

fn is_same_source(one: &Mirror, other: &Mirror) -> bool {
    one.source_addresses == other.source_addresses && one.source_settings == other.source_settings
}
