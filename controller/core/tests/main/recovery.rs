//! The metadata of a recovered quorum.

use odradek_common::{BrokerId, ControllerId};
use odradek_controller_core::recovery::recover;
use odradek_metadata::ControllerRegistration;

use crate::cluster::Cluster;

#[test]
fn only_partitions_with_enough_running_replicas_keep_their_leader_and_all_counters_jump() {
    let (mut cluster, brokers) = Cluster::with_brokers(3);
    cluster.create_on("seen", &[2, 1, 3]);
    cluster.create_on("unseen", &[2, 3]);
    let before = cluster.image.clone();
    let survivor = ControllerRegistration { id: ControllerId(103), host: "h".to_owned(), port: 1, has_moved: false };
    let recovered = recover(&before, &survivor, &[BrokerId(1), BrokerId(3)].into()).expect("consistent");
    let epochs =
        |cluster: &Cluster| (cluster.partition("seen").leader_epoch.0, cluster.partition("seen").partition_epoch.0);
    let former = epochs(&cluster);
    cluster.image = recovered.image;

    assert_eq!(cluster.state("seen"), "leader 2 isr [2,1,3]");
    assert_eq!((cluster.state("unseen").as_str(), recovered.waiting_partitions), ("leader -1 isr []", 1));
    assert_eq!(epochs(&cluster), (former.0 + 100_000, former.1 + 100_000));
    assert_eq!(cluster.image.offset(), before.offset() + 1_000_000_000);
    assert_eq!(cluster.image.next_producer_id(), before.next_producer_id() + 1_000_000_000);
    assert_eq!(cluster.image.controllers().collect::<Vec<_>>(), [&survivor]);
    let epoch = |id| cluster.image.broker(BrokerId(id)).expect("registered").epoch;
    assert_eq!((epoch(1), epoch(2).0), (brokers[0].epoch, cluster.image.offset()), "a silent process is replaced");
    assert_eq!(cluster.image.topic_id("unseen"), before.topic_id("unseen"));
}
