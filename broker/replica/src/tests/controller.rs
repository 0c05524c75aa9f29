//! A controller made of an image: it decides what these tests need, and publishes to every live broker.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use odradek_broker_replica::{
    ControllerChannel, IsrChange, IsrChangeResult, IsrCommitted, LogReport, RemoteCommit, ReplicaManager,
};
use odradek_common::{BrokerEpoch, ErrorCode, LeaderEpoch, PartitionEpoch, TopicIdPartition, Uuid};
use odradek_metadata::losses::Loss;
use odradek_metadata::{CommittedStart, Delta, DeltaTracker, Image, PartitionRegistration, directory, proto};
use odradek_node::world::BoxFuture;
use parking_lot::{Mutex, ReentrantMutex};
use proto::record::Kind;

pub type Managers = Arc<Mutex<BTreeMap<i32, Arc<ReplicaManager>>>>;

/// Decides as the real one does, as far as these tests go, and publishes to every live broker at once.
pub struct Controller {
    deciding: ReentrantMutex<()>,
    tracker: Mutex<DeltaTracker>,
    managers: Managers,
    /// Of lost records.
    pub reports: Mutex<Vec<(i32, LogReport)>>,
    /// Whether ISR changes and log starts get through.
    pub is_reachable: AtomicBool,
    /// The log directories that brokers have reported for their replicas.
    pub reported_directories: Mutex<Vec<(TopicIdPartition, Uuid)>>,
    /// Brokers that get no metadata at the moment, with the last that they got.
    deaf: Mutex<BTreeMap<i32, Image>>,
}

impl Controller {
    pub fn new(managers: Managers) -> Arc<Self> {
        Arc::new(Self {
            deciding: ReentrantMutex::new(()),
            tracker: Mutex::default(),
            managers,
            reports: Mutex::default(),
            is_reachable: AtomicBool::new(true),
            reported_directories: Mutex::default(),
            deaf: Mutex::default(),
        })
    }

    pub fn image(&self) -> Image {
        self.tracker.lock().image().clone()
    }

    pub fn apply(&self, kinds: Vec<Kind>) {
        let records: Vec<_> = kinds.into_iter().map(|kind| proto::Record { kind: Some(kind) }).collect();
        let _deciding = self.deciding.lock();
        let mut tracker = self.tracker.lock();
        let offset = tracker.image().offset() + 1;
        tracker.apply_records(&records, offset).expect("the records fit");
        let delta = tracker.publish();
        // Under the lock, so that every broker sees the deltas in their order.
        let image = Arc::new(delta.after.clone());
        let deaf = self.deaf.lock();
        let managers: Vec<_> = (self.managers.lock().iter())
            .filter(|(id, _)| !deaf.contains_key(id))
            .map(|(_, manager)| manager.clone())
            .collect();
        drop(deaf);
        for manager in managers {
            manager.publish(&image, &delta);
        }
    }

    /// The broker hears of nothing until [`Controller::hear`].
    pub fn deafen(&self, id: i32) {
        let tracker = self.tracker.lock();
        self.deaf.lock().insert(id, tracker.image().clone());
    }

    /// The broker hears of all that has changed meanwhile as one change.
    pub fn hear(&self, id: i32) {
        let tracker = self.tracker.lock();
        let before = self.deaf.lock().remove(&id).expect("a deaf broker");
        let manager = self.managers.lock().get(&id).cloned().expect("the broker is up");
        let image = tracker.image();
        manager.publish(&Arc::new(image.clone()), &Delta::between(&before, image));
    }

    /// A replica that has lost records leaves the ISR, and leads only if it is the only one.
    fn take_report(&self, broker: i32, report: &LogReport) -> Result<PartitionEpoch, ErrorCode> {
        let at = report.partition;
        let find = |image: &Image| image.partition(at.topic_id, at.partition).cloned().ok_or(ErrorCode::UnknownTopicId);
        let partition = find(&self.image())?;
        if report.has_lost {
            self.reports.lock().push((broker, *report));
            self.leave_isr(broker, at, &partition);
        }
        Ok(find(&self.image())?.partition_epoch)
    }

    fn leave_isr(&self, broker: i32, at: TopicIdPartition, partition: &PartitionRegistration) {
        let mut isr: Vec<i32> = partition.isr.iter().map(|id| id.0).filter(|id| *id != broker).collect();
        if partition.replicas.len() == 1 {
            isr.push(broker);
        }
        self.apply(vec![Kind::PartitionChange(proto::PartitionChangeRecord {
            topic_id: at.topic_id.0.to_vec(),
            partition: at.partition.0,
            leader: Some(isr.first().copied().unwrap_or(-1)),
            isr: Some(proto::Ids { ids: isr }),
            ..proto::PartitionChangeRecord::default()
        })]);
    }

    /// A replica whose directory is lost leaves the ISR.
    fn take_directory(&self, broker: i32, at: TopicIdPartition, directory: Uuid) {
        self.reported_directories.lock().push((at, directory));
        let partition = self.image().partition(at.topic_id, at.partition).cloned();
        if let Some(partition) = partition.filter(|_| directory == directory::LOST) {
            self.leave_isr(broker, at, &partition);
        }
    }

    pub fn move_start(&self, at: TopicIdPartition, start: CommittedStart) -> ErrorCode {
        // The lock keeps the topic from being deleted between the check and the record.
        let _deciding = self.deciding.lock();
        let image = self.image();
        match image.partition(at.topic_id, at.partition) {
            Some(partition) if partition.leader_epoch == start.leader_epoch => {
                self.apply(vec![Kind::PartitionChange(proto::PartitionChangeRecord {
                    topic_id: at.topic_id.0.to_vec(),
                    partition: at.partition.0,
                    log_start: partition.log_start.max(Some(start)).map(Into::into),
                    ..proto::PartitionChangeRecord::default()
                })]);
                ErrorCode::None
            }
            _ => ErrorCode::FencedLeaderEpoch,
        }
    }

    fn alter(&self, change: &IsrChange) -> Result<IsrCommitted, ErrorCode> {
        let image = self.image();
        let partition = image.partition(change.partition.topic_id, change.partition.partition);
        let partition = partition.ok_or(ErrorCode::UnknownTopicId)?;
        let proposal = &change.proposal;
        if proposal.leader_epoch != partition.leader_epoch {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        if proposal.partition_epoch != partition.partition_epoch {
            return Err(ErrorCode::InvalidUpdateVersion);
        }
        for member in &proposal.isr {
            let broker = image.broker(member.broker).filter(|broker| broker.is_active());
            if broker.is_none_or(|broker| member.epoch != BrokerEpoch::NONE && member.epoch != broker.epoch) {
                return Err(ErrorCode::IneligibleReplica);
            }
        }
        let isr: Vec<i32> = proposal.isr.iter().map(|member| member.broker.0).collect();
        self.apply(vec![Kind::PartitionChange(proto::PartitionChangeRecord {
            topic_id: change.partition.topic_id.0.to_vec(),
            partition: change.partition.partition.0,
            isr: Some(proto::Ids { ids: isr }),
            ..proto::PartitionChangeRecord::default()
        })]);
        Ok(IsrCommitted {
            leader_epoch: proposal.leader_epoch,
            partition_epoch: PartitionEpoch(proposal.partition_epoch.0 + 1),
            isr: proposal.isr.iter().map(|member| member.broker).collect(),
        })
    }
}

/// The controller as a broker reaches it.
pub struct BrokerClient {
    pub controller: Arc<Controller>,
    pub broker: i32,
}

impl ControllerChannel for BrokerClient {
    fn alter_partition(&self, changes: Vec<IsrChange>) -> BoxFuture<Result<Vec<IsrChangeResult>, ErrorCode>> {
        let controller = self.controller.clone();
        Box::pin(async move {
            if !controller.is_reachable.load(Ordering::Acquire) {
                return Err(ErrorCode::NetworkException);
            }
            let result =
                |change: &IsrChange| IsrChangeResult { partition: change.partition, result: controller.alter(change) };
            Ok(changes.iter().map(result).collect())
        })
    }

    fn assign_directories(
        &self,
        replicas: Vec<(TopicIdPartition, Uuid)>,
    ) -> BoxFuture<Result<Vec<ErrorCode>, ErrorCode>> {
        let controller = self.controller.clone();
        let broker = self.broker;
        Box::pin(async move {
            replicas.iter().for_each(|(at, directory)| controller.take_directory(broker, *at, *directory));
            Ok(vec![ErrorCode::None; replicas.len()])
        })
    }

    fn report_logs(
        &self,
        logs: Vec<LogReport>,
    ) -> BoxFuture<Result<Vec<Result<PartitionEpoch, ErrorCode>>, ErrorCode>> {
        let controller = self.controller.clone();
        let broker = self.broker;
        Box::pin(async move {
            // A broker that is not in service yet would miss the metadata that follows.
            if !controller.managers.lock().contains_key(&broker) {
                return Err(ErrorCode::NetworkException);
            }
            Ok(logs.iter().map(|report| controller.take_report(broker, report)).collect())
        })
    }

    /// Grants it while all replicas are in sync.
    fn leave_isr_for_repair(&self, report: LogReport, _: LeaderEpoch) -> BoxFuture<Result<(), ErrorCode>> {
        let at = report.partition;
        let controller = self.controller.clone();
        let broker = self.broker;
        Box::pin(async move {
            let partition = controller.image().partition(at.topic_id, at.partition).cloned();
            let partition =
                partition.filter(|it| it.isr.len() == it.replicas.len()).ok_or(ErrorCode::NotEnoughReplicas)?;
            controller.apply(vec![Kind::PartitionChange(proto::PartitionChangeRecord {
                topic_id: at.topic_id.0.to_vec(),
                partition: at.partition.0,
                isr: Some(proto::Ids { ids: partition.isr.iter().map(|id| id.0).filter(|id| *id != broker).collect() }),
                ..proto::PartitionChangeRecord::default()
            })]);
            Ok(())
        })
    }

    /// Gives each new range an entry of its own.
    fn report_losses(&self, losses: Vec<Loss>) -> BoxFuture<Result<(), ErrorCode>> {
        let controller = self.controller.clone();
        Box::pin(async move {
            for loss in losses {
                let image = controller.image();
                let ledger = image.losses();
                if !ledger.of_partition(loss.partition).any(|known| (known.from, known.to) == (loss.from, loss.to)) {
                    controller.apply(vec![Loss { id: ledger.next_id(), ..loss }.record()]);
                }
            }
            Ok(())
        })
    }

    /// Commits only log starts, because these brokers have no store. The simulation tests tiered storage.
    fn commit_remote(&self, commit: RemoteCommit) -> BoxFuture<Result<Vec<ErrorCode>, ErrorCode>> {
        let controller = self.controller.clone();
        Box::pin(async move {
            if !controller.is_reachable.load(Ordering::Acquire) {
                return Err(ErrorCode::NetworkException);
            }
            Ok(commit.log_starts.iter().map(|(at, start)| controller.move_start(*at, *start)).collect())
        })
    }
}
