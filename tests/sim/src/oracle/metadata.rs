//! Checks the metadata in two ways. The Metadata responses of all brokers name one leader for each leader epoch of a
//! partition. The metadata streams of the controllers agree: an image that is built from nothing (from a snapshot and the
//! entries after it, or from all entries) equals, at every offset, the image that was built from another controller's
//! entries. At the end, all brokers have the same metadata.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use odradek_common::Uuid;
use odradek_metadata::Image;
use odradek_node::grpc;
use odradek_proto::broker::broker_service_client::BrokerServiceClient;
use odradek_proto::broker::{MetadataRequest, MetadataUpdate, metadata_update::Kind};
use odradek_wire::MetadataResponse;
use parking_lot::Mutex;
use tonic::Streaming;

use crate::cluster::Site;
use crate::workload::{Job, JobContext, Workload};

const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of images that are kept for comparison, those of the last offsets.
const IMAGES_MAX: usize = 2_000;
/// Time limit for all replicas to be in sync after a fault.
const HEALING_MAX: Duration = crate::faults::HEALING_MAX;

#[derive(Default)]
struct MetadataHistory {
    cluster_id: String,
    /// Images by offset, from the streams of the controllers that were followed.
    images: BTreeMap<i64, Image>,
    leaders: BTreeMap<(Uuid, i32, i32), i32>,
}

/// Watches the metadata of a cluster.
pub struct Metadata {
    known: Mutex<MetadataHistory>,
}

impl Metadata {
    pub fn new() -> Rc<Self> {
        Rc::new(Self { known: Mutex::default() })
    }

    fn note_leader(&self, context: &JobContext, at: (Uuid, i32, i32), leader: i32, source: &str) {
        if leader < 0 {
            return;
        }
        let before = *self.known.lock().leaders.entry(at).or_insert(leader);
        if before != leader {
            context.history.broken(format!(
                "two leaders: partition {} of {} at leader epoch {}: {before}, and {leader} by {source}",
                at.1, at.0, at.2
            ));
        }
    }

    /// Asks one broker after the other.
    async fn watch_brokers(self: Rc<Self>, context: JobContext) {
        let mut client = context.client();
        for (host, port) in context.bootstrap.clone().iter().cycle() {
            if context.history.stops() {
                return;
            }
            if let Ok(response) = client.metadata_of(host, *port).await {
                context.history.count_work("broker's metadata read");
                self.known.lock().cluster_id =
                    response.cluster_id.as_ref().map(ToString::to_string).unwrap_or_default();
                for topic in &response.topics {
                    for partition in &topic.partitions {
                        let at = (topic.topic_id, partition.partition_index, partition.leader_epoch);
                        self.note_leader(&context, at, partition.leader_id, host);
                    }
                }
            }
            context.world.sleep(Duration::from_millis(300)).await;
        }
    }

    /// Opens the metadata stream of a random controller, from `next_offset` on.
    async fn open(&self, context: &JobContext, next_offset: i64) -> Option<(String, Streaming<MetadataUpdate>)> {
        let cluster_id = self.known.lock().cluster_id.clone();
        let is_true_history = || !context.history.has_other_history.load(std::sync::atomic::Ordering::Relaxed);
        let mut controllers = crate::addresses::controllers(Site::of_brokers(&context.bootstrap));
        let (host, port) = controllers.swap_remove(context.below(controllers.len() as u64) as usize);
        let mut client = BrokerServiceClient::new(grpc::channel(&context.world, &host, port));
        let request = MetadataRequest { broker_id: 1, cluster_id, next_offset };
        let opened = context.world.timeout(OPEN_TIMEOUT, client.metadata(request)).await;
        is_true_history().then_some((host, opened.ok()?.ok()?.into_inner()))
    }

    /// Follows the entries, first from one controller and then from another.
    async fn follow(self: Rc<Self>, context: JobContext) {
        let mut image = Image::new();
        while !context.history.stops() {
            context.world.sleep(Duration::from_millis(200)).await;
            let Some((host, mut stream)) = self.open(&context, image.offset() + 1).await else { continue };
            // The controller changes from time to time, even if it works.
            let until = context.world.instant() + Duration::from_millis(2_000 + context.below(8_000));
            while context.world.instant() < until && !context.history.stops() {
                let Ok(next) = context.world.timeout(Duration::from_secs(1), stream.message()).await else { continue };
                let Ok(Some(update)) = next else { break };
                if !self.take(&context, &host, &mut image, update) {
                    break;
                }
            }
        }
    }

    /// Replays one message. Returns `false` if the stream is of no further use.
    fn take(&self, context: &JobContext, host: &str, image: &mut Image, update: MetadataUpdate) -> bool {
        let before = matches!(update.kind, Some(Kind::Delta(_))).then(|| image.clone());
        match replay(image, update) {
            Ok(ReplayProgress::Partial) => return true,
            Ok(ReplayProgress::Whole) => {}
            // A controller that lags behind this reader sends entries that the image contains already.
            Ok(ReplayProgress::Old) => return true,
            Err(error) => {
                context.history.broken(format!("the metadata of {host} does not fit: {error}"));
                return false;
            }
        }
        context.history.count_work("metadata entry replayed");
        if let Some(before) = &before {
            super::balance::check_entry(context, before, image);
        }
        for (topic, index, partition) in image.partitions() {
            let at = (topic.id, index.0, partition.leader_epoch.0);
            self.note_leader(context, at, partition.leader.0, host);
        }
        let known = &mut *self.known.lock();
        known.images.insert(image.offset(), image.clone());
        while known.images.len() > IMAGES_MAX {
            known.images.pop_first();
        }
        true
    }

    /// Builds an image from nothing again and again, each time from the stream of a random controller.
    async fn start_over(self: Rc<Self>, context: JobContext) {
        while !context.history.stops() {
            context.world.sleep(Duration::from_millis(2_500)).await;
            let Some((host, mut stream)) = self.open(&context, 0).await else { continue };
            let mut image = Image::new();
            let mut compared = 0;
            loop {
                let next = context.world.timeout(OPEN_TIMEOUT, stream.message()).await;
                let Ok(Ok(Some(update))) = next else { break };
                let committed = update.committed_offset;
                let is_snapshot = matches!(update.kind, Some(Kind::Snapshot(_)));
                match replay(&mut image, update) {
                    Ok(ReplayProgress::Partial | ReplayProgress::Old) => continue,
                    Ok(ReplayProgress::Whole) => {}
                    Err(error) => {
                        context.history.broken(format!("the metadata of {host} does not fit: {error}"));
                        break;
                    }
                }
                if is_snapshot {
                    context.history.count_work("metadata snapshot taken");
                }
                if let Some(expected) = self.known.lock().images.get(&image.offset()) {
                    compared += 1;
                    if let Some(difference) = difference(expected, &image) {
                        context.history.broken(format!(
                            "snapshot and changes are not the log: at {} by {host}: {difference}",
                            image.offset()
                        ));
                    }
                }
                if image.offset() >= committed {
                    break;
                }
            }
            context.history.count_work_by("metadata image compared", compared);
        }
    }

    /// The present metadata of a random controller, or the reason why there is none.
    async fn current(&self, context: &JobContext) -> Result<Image, String> {
        let (host, mut stream) = self.open(context, 0).await.ok_or("no controller gives its metadata")?;
        let mut image = Image::new();
        while let Ok(Ok(Some(update))) = context.world.timeout(OPEN_TIMEOUT, stream.message()).await {
            let committed = update.committed_offset;
            match replay(&mut image, update) {
                Ok(ReplayProgress::Whole) if image.offset() >= committed => return Ok(image),
                Ok(_) => {}
                Err(error) => {
                    context.history.broken(format!("the metadata of {host} does not fit: {error}"));
                    break;
                }
            }
        }
        Err(format!("{host} does not give its metadata"))
    }

    /// Checks liveness: within `HEALING_MAX`, each partition has a leader and all its replicas in sync.
    pub async fn in_sync(self: Rc<Self>, context: JobContext) {
        let limit = context.world.instant() + HEALING_MAX;
        while let Some(why) = self.current(&context).await.map_or_else(Some, |image| unhealed(&image)) {
            if context.world.instant() > limit {
                return context.history.broken(format!("liveness: {HEALING_MAX:?} after a fault: {why}"));
            }
            context.world.sleep(Duration::from_millis(300)).await;
        }
    }

    /// Checks, after the last fault and the last change, that all brokers have the metadata of the controllers.
    async fn heal(self: Rc<Self>, context: JobContext) {
        let limit = context.world.instant() + HEALING_MAX;
        while let Some(why) = self.wrong(&context).await {
            if context.world.instant() > limit {
                return context.history.broken(format!("liveness: {HEALING_MAX:?} after the last fault: {why}"));
            }
            context.world.sleep(Duration::from_millis(500)).await;
        }
        context.history.count_work("cluster healed");
    }

    async fn wrong(&self, context: &JobContext) -> Option<String> {
        let image = match self.current(context).await {
            Ok(image) => image,
            Err(why) => return Some(why),
        };
        if let Some(why) = unhealed(&image) {
            return Some(why);
        }
        let mut client = context.client();
        for (host, port) in &context.bootstrap {
            match client.metadata_of(host, *port).await {
                Ok(response) => {
                    if let Some(what) = differs(&image, &response) {
                        return Some(format!("{host} knows something else: {what}"));
                    }
                }
                // A broker that was decommissioned does not respond any more.
                Err(_) if context.bootstrap.len() > image.brokers().count() => {}
                Err(failure) => return Some(format!("{host}: {failure:?}")),
            }
        }
        None
    }
}

enum ReplayProgress {
    /// The snapshot has further chunks.
    Partial,
    /// The image is complete at its offset.
    Whole,
    /// The message contains nothing new.
    Old,
}

/// Replays a message as a broker does.
fn replay(image: &mut Image, update: MetadataUpdate) -> Result<ReplayProgress, String> {
    match update.kind {
        None => Ok(ReplayProgress::Old),
        Some(Kind::Delta(delta)) if delta.offset <= image.offset() => Ok(ReplayProgress::Old),
        Some(Kind::Delta(delta)) if delta.offset > image.offset() + 1 => {
            Err(format!("{} follows {}", delta.offset, image.offset()))
        }
        Some(Kind::Delta(delta)) => {
            image.apply_records(&delta.records, delta.offset).map_err(|error| error.to_string())?;
            Ok(ReplayProgress::Whole)
        }
        Some(Kind::Snapshot(chunk)) => {
            if chunk.last_offset < image.offset() && !chunk.records.is_empty() {
                return Ok(ReplayProgress::Old);
            }
            // The first chunk starts from an empty image. It sets the image's offset, by which later chunks are
            // recognized.
            if image.offset() != chunk.last_offset {
                *image = Image::new();
            }
            chunk
                .records
                .iter()
                .try_for_each(|record| image.replay(record, chunk.last_offset))
                .map_err(|error| error.to_string())?;
            image.set_offset(chunk.last_offset);
            Ok(if chunk.is_last { ReplayProgress::Whole } else { ReplayProgress::Partial })
        }
    }
}

/// Describes the first difference between two images of one offset.
fn difference(a: &Image, b: &Image) -> Option<String> {
    if a == b {
        return None;
    }
    let lines = |image: &Image| {
        let text = format!("{image:#?}");
        text.lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let a = lines(a);
    let b = lines(b);
    let at = a.iter().zip(&b).position(|(a, b)| a != b).unwrap_or(a.len().min(b.len()));
    let near = |lines: &[String]| lines[at.saturating_sub(6).min(lines.len())..(at + 2).min(lines.len())].join(" ");
    Some(format!("{} where {} was due", near(&b), near(&a)))
}

/// Describes a partition that has no leader, lacks replicas in its ISR, or is being reassigned.
fn unhealed(image: &Image) -> Option<String> {
    image.partitions().find_map(|(topic, index, partition)| {
        let is_whole = partition.has_leader() && partition.isr.len() == partition.replicas.len();
        (!is_whole || partition.is_reassigning()).then(|| format!("{}-{}: {partition:?}", topic.name, index.0))
    })
}

/// Describes the first difference between the image and a broker's metadata.
fn differs(image: &Image, response: &MetadataResponse) -> Option<String> {
    if response.topics.len() != image.topic_count() {
        return Some(format!("{} topics of {}", response.topics.len(), image.topic_count()));
    }
    for topic in &response.topics {
        let name = topic.name.as_deref().unwrap_or_default();
        let Some(known) = image.topic_by_name(name).filter(|known| known.id == topic.topic_id) else {
            return Some(format!("topic {name} ({})", topic.topic_id));
        };
        for (index, partition) in known.partitions() {
            let found = topic.partitions.iter().find(|found| found.partition_index == index.0);
            let isr: Vec<i32> = partition.isr.iter().map(|broker| broker.0).collect();
            let replicas: Vec<i32> = partition.replicas.iter().map(|broker| broker.0).collect();
            let is_same = found.is_some_and(|found| {
                (found.leader_id, found.leader_epoch) == (partition.leader.0, partition.leader_epoch.0)
                    && (&found.isr_nodes, &found.replica_nodes) == (&isr, &replicas)
            });
            if !is_same {
                return Some(format!("{name}-{}: {found:?} where {partition:?} was due", index.0));
            }
        }
    }
    None
}

impl Workload for Metadata {
    fn jobs(self: Rc<Self>, context: &JobContext) -> Vec<Job> {
        vec![
            Box::pin(self.clone().watch_brokers(context.clone())),
            Box::pin(self.clone().follow(context.clone())),
            Box::pin(self.clone().start_over(context.clone())),
        ]
    }

    fn verdict(self: Rc<Self>, context: JobContext) -> Job {
        Box::pin(self.heal(context))
    }
}
