//! Compares the topics of a site with those of the other one, their source, on the brokers' disks (rule 17). Nobody may write to
//! either side meanwhile.

use bytes::Bytes;
use odradek_records::{Batches, EndTxnMarker};

use super::replicas::{batches, by_keys};
use crate::cluster::Cluster;
use crate::mirroring::perform;
use crate::mixes::compare_replicas;
use crate::workload::Topic;
use crate::workload::transactions::settled;

/// One partition at both sites.
struct MirroredLogs {
    name: String,
    is_compacted: bool,
    source: Vec<u8>,
    copy: Vec<u8>,
}

/// Waits until the replicas of each site agree, so that one stands for all.
fn read_logs(cluster: &mut Cluster<'_>, topics: &[Topic]) -> Vec<MirroredLogs> {
    let sites = [cluster.site().other(), cluster.site()];
    sites.into_iter().for_each(|site| cluster.at(site, |cluster| compare_replicas(cluster, topics)));
    let read = |(topic, partition): (&Topic, i32)| {
        let [source, copy] = sites.map(|site| cluster.log_bytes(&site.broker(1), topic.name, partition));
        let name = format!("{}-{partition}", topic.name);
        assert!(!copy.is_empty(), "rule 17: nothing of {name} was copied");
        MirroredLogs { name, is_compacted: topic.configs.contains(&("cleanup.policy", "compact")), source, copy }
    };
    topics.iter().flat_map(|topic| (0..topic.partitions).map(move |partition| (topic, partition))).map(read).collect()
}

impl MirroredLogs {
    /// The batches of the source and of the copy from their first difference on, each with its offset.
    fn tails(self, cluster: &Cluster<'_>) -> [Vec<(i64, Bytes)>; 2] {
        let [source, copy] = [self.source, self.copy].map(batches);
        let common = source.iter().zip(&copy).take_while(|(source, copy)| source == copy).count();
        cluster.history.count_work_by("mirrored batch compared", common as u64);
        [source, copy].map(|log| log.into_iter().skip(common).collect())
    }
}

/// Both sides have the same batches. Each compacts by itself, so compacted topics agree on the last value of each key.
pub fn check_equal(cluster: &mut Cluster<'_>, topics: &[Topic]) {
    for logs in read_logs(cluster, topics) {
        let name = logs.name.clone();
        if logs.is_compacted {
            let difference = by_keys(vec![("the source".to_owned(), logs.source), ("the copy".to_owned(), logs.copy)]);
            assert_eq!(difference, None, "rule 17: {name}");
        } else {
            let [source, copy] = logs.tails(cluster).map(|tail| tail.into_iter().next());
            assert!(source == copy, "rule 17: {name}: the source has {source:?} where the copy has {copy:?}");
        }
    }
}

/// The copy is the beginning of the source, followed by the aborts of all transactions that were open there.
pub fn check_failed_over(cluster: &mut Cluster<'_>, topics: &[Topic]) {
    let all = topics.to_vec();
    perform(cluster, cluster.site(), "the transactions end", async |context| {
        for Topic { name, partitions, .. } in all {
            for partition in 0..partitions {
                if !settled(&context, &mut context.client(), name, partition).await {
                    return context.history.broken(format!("rule 17: a transaction stays open in {name}-{partition}"));
                }
            }
        }
    });
    for logs in read_logs(cluster, topics).into_iter().filter(|logs| !logs.is_compacted) {
        let name = logs.name.clone();
        let [missing, added] = logs.tails(cluster);
        cluster.history.count_work_by("batch missing after a failover", missing.len() as u64);
        for (offset, bytes) in added {
            let marker = Batches::new(bytes).flatten().find_map(|batch| EndTxnMarker::of_batch(&batch).ok().flatten());
            assert!(
                marker.is_some_and(|(marker, _)| !marker.is_commit),
                "rule 17: {name}/{offset} is not the source's"
            );
            cluster.history.count_work("transaction aborted by a failover");
        }
    }
}
