//! The restore of a backup, stretched over the whole run, and new backups meanwhile. Each topic is restored in two pieces, and then
//! its committed offset. A backup holds every topic that was restored before it began, exactly as the old backup has it.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use odradek_common::Uuid;
use odradek_proto::admin::{ExportedTopic, ReplicaAssignment};

use super::{END_TIMEOUT, Job, JobContext, Workload};
use crate::client::Client;

const TOPICS: u8 = 30;
const GROUP: &str = "restored";
const PACE: Duration = Duration::from_millis(700);
const NAME: &str = "the taker of backups";

/// See the module.
#[derive(Default)]
pub struct Restores {
    /// The number of topics whose restore is acknowledged, with their offsets.
    restored: Cell<u8>,
}

fn topic_id(number: u8) -> Uuid {
    Uuid([number + 1; 16])
}

/// A topic of the old backup.
fn saved(number: u8) -> ExportedTopic {
    let assignment = |partition: i32| ReplicaAssignment {
        partition: Some(partition),
        brokers: (0..3).map(|replica| 1 + (i32::from(number) + partition + replica) % 3).collect(),
    };
    ExportedTopic {
        name: format!("restored-{number}"),
        topic_id: topic_id(number).to_string(),
        partitions: 2,
        replication_factor: 3,
        assignments: vec![assignment(0), assignment(1)],
        configs: [("retention.bytes".to_owned(), format!("100000{number}"))].into(),
        ..Default::default()
    }
}

fn saved_offset(number: u8) -> i64 {
    1_000 + i64::from(number)
}

impl Restores {
    async fn restore(self: Rc<Self>, context: JobContext) {
        let mut client = context.client();
        while self.restored.get() < TOPICS && !context.history.stops() {
            // An interrupted restore is repeated from its start.
            match restore_once(&mut client, self.restored.get()).await {
                Ok(()) => {
                    self.restored.set(self.restored.get() + 1);
                    context.history.count_work("topic restored from a backup");
                }
                Err(failure) => {
                    context.history.note(format_args!("the restore is interrupted: {failure}"));
                    client.forget_coordinators();
                }
            }
            context.world.sleep(PACE).await;
        }
    }

    async fn take_backups(self: Rc<Self>, context: JobContext) {
        context.history.expects(NAME);
        while !context.history.stops() {
            if self.compare_topics(&context).await.is_ok() {
                context.history.progressed(NAME);
            }
            context.world.sleep(PACE).await;
        }
    }

    /// An error is a failed request.
    async fn compare_topics(&self, context: &JobContext) -> Result<(), String> {
        let restored = self.restored.get();
        let topics = context.client().export_topics().await.map_err(|status| status.message().to_owned())?;
        for expected in (0..restored).map(saved) {
            let found = topics.iter().find(|topic| topic.name == expected.name);
            if found != Some(&expected) {
                context.history.broken(format!("a backup has {found:?} where {expected:?} was restored"));
            }
        }
        context.history.count_work("backup compared");
        Ok(())
    }

    /// An error is a failed request.
    async fn compare_offsets(&self, context: &JobContext) -> Result<(), String> {
        let mut client = context.client();
        for number in 0..self.restored.get() {
            let name = saved(number).name;
            let offsets =
                client.committed(GROUP, &name, &[1], false).await.map_err(|failure| format!("{failure:?}"))?;
            let found = offsets.get(&1).map(|committed| committed.offset);
            if found != Some(saved_offset(number)) {
                context.history.broken(format!("the restored offset of {name} is {found:?}"));
            }
        }
        Ok(())
    }
}

async fn restore_once(client: &mut Client, number: u8) -> Result<(), String> {
    let topic = saved(number);
    for (assignment, partitions) in topic.assignments.iter().zip(1..) {
        let piece =
            ExportedTopic { partitions, replication_factor: 0, assignments: vec![assignment.clone()], ..topic.clone() };
        client.restore_topic(&piece).await.map_err(|status| status.message().to_owned())?;
    }
    client.commit_to(GROUP, topic_id(number), 1, saved_offset(number)).await.map_err(|failure| format!("{failure:?}"))
}

impl Workload for Restores {
    fn jobs(self: Rc<Self>, context: &JobContext) -> Vec<Job> {
        vec![Box::pin(self.clone().restore(context.clone())), Box::pin(self.take_backups(context.clone()))]
    }

    fn verdict(self: Rc<Self>, context: JobContext) -> Job {
        Box::pin(async move {
            if self.restored.get() == 0 {
                return context.history.broken("liveness: no topic is restored");
            }
            let limit = context.world.instant() + END_TIMEOUT;
            while let Err(failure) = self.compare_topics(&context).await.and(self.compare_offsets(&context).await) {
                if context.world.instant() > limit {
                    return context.history.broken(format!("liveness: the restore cannot be compared: {failure}"));
                }
                context.pause().await;
            }
        })
    }
}
