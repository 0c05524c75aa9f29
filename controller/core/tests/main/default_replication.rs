//! The replication factor and the minimum ISR size that nobody chose.

use std::time::Duration;

use odradek_common::config::BrokerConfig;
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, PartitionIndex};
use odradek_controller_core::access::Access;
use odradek_controller_core::brokers::RegisterBroker;
use odradek_controller_core::configs::ConfigOperation;
use odradek_controller_core::create_partitions::NewPartitions;
use odradek_controller_core::decommission::MOVES_AT_ONCE;
use odradek_controller_core::effective::TopicSettings;
use odradek_controller_core::topics::NewTopic;
use odradek_metadata::acls::ForwardedSender;
use odradek_metadata::proto::{PartitionRecord, Record, TopicRecord, record::Kind};
use odradek_metadata::shared_configs::shared_features;
use odradek_metadata::{ConfigResource, FeatureRange};

use crate::alter_partition::set_isr;
use crate::cluster::{Broker, CLUSTER_ID, Cluster, settings};
use crate::configs::{alter, set};
use crate::decommission::{catch_up, decommission};
use crate::reassignment::{ask, show};

const OFFSETS: &str = "__consumer_offsets";
const MIN_ISR: &str = "min.insync.replicas";

/// A cluster whose brokers register their config files, which those of [`Cluster::start`] do not, as in 0.6.0.
struct Scene {
    cluster: Cluster,
    brokers: Vec<Broker>,
}

impl Scene {
    fn with_brokers(count: i32) -> Self {
        let mut scene = Self { cluster: Cluster::new(settings(&[])), brokers: Vec::new() };
        (1..=count).for_each(|id| scene.start(id, ""));
        scene
    }

    /// Starts a broker whose config file has these further lines.
    fn start(&mut self, id: i32, lines: &str) {
        let text = format!("node.id={id}\ncontroller.quorum.voters=100@localhost:1\nlog.dirs=d\n{lines}");
        let (config, _) = BrokerConfig::load(&text, "broker.properties", &[]).expect("valid");
        let mut request = RegisterBroker { rack: config.rack.clone(), ..self.cluster.registration(id) };
        request.features.extend(shared_features(&config).map(|name| FeatureRange { name, min_level: 0, max_level: 1 }));
        let epoch = self.cluster.register(&request).expect("registered");
        let mut broker = Broker { id: BrokerId(id), epoch, incarnation: request.incarnation, stream: 0 };
        self.cluster.reconnect(&mut broker);
        self.brokers.push(broker);
    }

    fn kill(&mut self, id: i32) {
        let position = self.brokers.iter().position(|broker| broker.id.0 == id).expect("running");
        let broker = self.brokers.remove(position);
        self.cluster.kill(&broker);
        self.cluster.pass(Duration::from_secs(2), &mut Vec::from_iter(&mut self.brokers));
        assert!(self.cluster.fenced().contains(&id));
    }

    fn create(&mut self, name: &str, partitions: i32, replication_factor: i16) -> i16 {
        let topic = NewTopic { name: name.to_owned(), partitions, replication_factor, ..NewTopic::default() };
        self.cluster.create(topic).expect("created").replication_factor
    }

    /// Lets every reassignment start and complete.
    fn settle(&mut self) {
        self.cluster.tick();
        while self.cluster.image.partitions().any(|(.., partition)| partition.is_reassigning()) {
            catch_up(&mut self.cluster, &self.brokers);
        }
    }

    fn state(&self, topic: &str) -> String {
        show(self.cluster.partition(topic))
    }

    fn factors(&self, topic: &str) -> Vec<usize> {
        let topic = self.cluster.image.topic_by_name(topic).expect("a topic");
        topic.partitions().map(|(_, partition)| partition.replicas.len()).collect()
    }

    fn minimums(&self, topic: &str) -> Vec<usize> {
        let image = &self.cluster.image;
        let topic = image.topic_by_name(topic).expect("a topic");
        let of_topic = TopicSettings::of(topic, image, self.cluster.decider.settings());
        topic.partitions().map(|(_, partition)| of_topic.min_in_sync_of(partition, image)).collect()
    }
}

#[test]
fn a_new_topic_has_a_replica_on_each_broker_up_to_three() {
    for (brokers, expected) in [(1, (1, 1)), (2, (2, 1)), (3, (3, 2)), (5, (3, 2))] {
        let mut scene = Scene::with_brokers(brokers);
        for name in ["t", OFFSETS] {
            assert_eq!((scene.create(name, 1, -1), scene.minimums(name)[0]), expected, "{name} on {brokers}");
        }
    }

    // A broker that is down lowers neither number.
    let mut scene = Scene::with_brokers(3);
    scene.kill(3);
    assert_eq!((scene.create("t", 1, -1), scene.minimums("t")), (3, vec![2]));
}

#[test]
fn a_topic_gains_one_replica_at_a_time_and_its_isr_always_meets_its_minimum() {
    let mut scene = Scene::with_brokers(1);
    scene.create("t", 1, -1);
    (2..=4).for_each(|id| scene.start(id, ""));
    scene.cluster.tick();
    for (state, minimum) in [
        ("[1,2] +[2] -[] leader 1 isr [1]", 1),
        ("[1,2,3] +[3] -[] leader 1 isr [1,2]", 1),
        ("[1,2,3] leader 1 isr [1,2,3]", 2),
    ] {
        assert_eq!((scene.state("t").as_str(), scene.minimums("t")[0]), (state, minimum));
        catch_up(&mut scene.cluster, &scene.brokers);
    }
    scene.settle();
    assert_eq!(scene.factors("t"), [3]);
}

#[test]
fn new_replicas_go_to_other_racks_a_few_at_once_also_after_a_failover() {
    let mut scene = Scene::with_brokers(0);
    scene.start(1, "broker.rack=a");
    scene.create("t", 50, -1);
    for (id, rack) in [(2, "a"), (3, "b"), (4, "b"), (5, "c")] {
        scene.start(id, &format!("broker.rack={rack}"));
    }
    scene.cluster.tick();
    assert_eq!(scene.cluster.image.partitions().filter(|(.., one)| one.is_reassigning()).count(), MOVES_AT_ONCE);

    scene.cluster.change_leader(settings(&[]));
    scene.cluster.pass(Duration::from_secs(60), &mut Vec::from_iter(&mut scene.brokers));
    scene.settle();
    let image = &scene.cluster.image;
    for (_, index, partition) in image.partitions() {
        let mut racks = Vec::from_iter(partition.replicas.iter().filter_map(|id| image.broker(*id)?.rack.as_deref()));
        racks.sort_unstable();
        assert_eq!(racks, ["a", "b", "c"], "{index}");
    }
}

#[test]
fn a_new_replica_on_a_failed_broker_gives_way_to_another_broker() {
    let mut scene = Scene::with_brokers(1);
    scene.create("t", 1, -1);
    scene.start(2, "");
    scene.cluster.tick();
    scene.kill(2);
    assert_eq!(scene.state("t"), "[1,2] +[2] -[] leader 1 isr [1]");
    scene.start(3, "");
    scene.cluster.tick();
    scene.settle();
    assert_eq!(scene.state("t"), "[1,3] leader 1 isr [1,3]");
}

#[test]
fn a_chosen_replication_factor_stays() {
    let mut scene = Scene::with_brokers(2);
    scene.create("requested", 1, 1);
    scene.create(OFFSETS, 1, 1);
    scene.cluster.create_on("assigned", &[1]);
    for (name, target) in [("lowered", &[1][..]), ("moved", &[2, 1])] {
        scene.create(name, 1, -1);
        ask(&mut scene.cluster, name, target, true).expect("valid");
    }
    scene.cluster.change_leader(settings(&["default.replication.factor=1"]));
    scene.create("configured", 1, -1);

    scene.start(3, "");
    scene.cluster.pass(Duration::from_secs(60), &mut Vec::from_iter(&mut scene.brokers));
    scene.settle();
    let names = ["requested", OFFSETS, "assigned", "lowered", "configured", "moved"];
    assert_eq!(names.map(|name| scene.factors(name)[0]), [1, 1, 1, 1, 1, 3]);
}

#[test]
fn a_cancelled_replica_is_not_added_again_at_once() {
    let mut scene = Scene::with_brokers(1);
    scene.create("t", 1, -1);
    scene.start(2, "");
    scene.cluster.tick();
    ask(&mut scene.cluster, "t", &[], true).expect("cancelled");
    scene.settle();
    assert_eq!(scene.factors("t"), [1]);
    let topic = scene.cluster.image.topic_by_name("t").expect("a topic");
    assert!(scene.cluster.image.has_default_factor(topic), "a cancellation chooses no replication factor");
}

#[test]
fn added_partitions_follow_the_cluster_too() {
    let mut scene = Scene::with_brokers(1);
    scene.create("t", 1, -1);
    let more = [NewPartitions { topic: "t".to_owned(), count: 2, assignments: None }];
    scene.cluster.run(|decider, context| decider.create_partitions(context, &more, false));
    scene.start(2, "");
    scene.settle();
    assert_eq!(scene.factors("t"), [2, 2]);
}

/// Returns the records with which 0.6.0 creates two topics whose only replica is on broker 1.
fn topics_of_former_release() -> Vec<Record> {
    let topics = [(7_u8, OFFSETS), (8, "t")].into_iter().flat_map(|(id, name)| {
        let partition = PartitionRecord {
            topic_id: vec![id; 16],
            replicas: vec![1],
            isr: vec![1],
            leader: 1,
            ..Default::default()
        };
        [Kind::Topic(TopicRecord { name: name.to_owned(), topic_id: vec![id; 16] }), Kind::Partition(partition)]
    });
    topics.map(|kind| Record { kind: Some(kind) }).collect()
}

#[test]
fn existing_internal_topics_follow_the_files_of_all_brokers_and_users_topics_stay() {
    let [one, two] = [1, 2].map(|factor| format!("offsets.topic.replication.factor={factor}"));
    for (files, has_old_broker, expected) in [
        (["", "", ""], false, 3),
        ([one.as_str(), "", ""], false, 1),
        ([one.as_str(), two.as_str(), ""], false, 2),
        (["", "", ""], true, 1),
    ] {
        let mut scene = Scene::with_brokers(0);
        (1..).zip(files).for_each(|(id, lines)| scene.start(id, lines));
        if has_old_broker {
            scene.cluster.join(4, BrokerEpoch::NONE);
        }
        let offset = scene.cluster.image.offset();
        scene.cluster.image.apply_records(&topics_of_former_release(), offset).expect("valid");
        scene.cluster.change_leader(settings(&[]));

        scene.cluster.pass(Duration::from_secs(60), &mut Vec::from_iter(&mut scene.brokers));
        scene.settle();
        assert_eq!([scene.factors(OFFSETS), scene.factors("t")], [[expected], [1]], "{files:?} {has_old_broker}");
    }
}

#[test]
fn the_number_in_a_brokers_request_counts_only_if_a_file_may_have_it() {
    for (lines, has_old_broker, expected) in
        [("", false, 3), ("offsets.topic.replication.factor=2", false, 2), ("", true, 2)]
    {
        let mut scene = Scene::with_brokers(2);
        scene.start(3, lines);
        if has_old_broker {
            scene.cluster.join(4, BrokerEpoch::NONE);
        }
        let topic = NewTopic { name: OFFSETS.to_owned(), partitions: 1, replication_factor: 2, ..NewTopic::default() };
        scene.cluster.run(|decider, context| {
            context.access =
                Access::forwarded(None, Some(&ForwardedSender { is_for_broker: true, ..Default::default() }));
            decider.create_topics(context, &[topic], false)
        });
        assert_eq!(scene.factors(OFFSETS), [expected], "{lines:?} {has_old_broker}");
    }
}

#[test]
fn a_cluster_shrinks_to_one_broker_unless_a_replication_factor_was_chosen() {
    let mut scene = Scene::with_brokers(4);
    scene.create("t", 8, -1);
    scene.create(OFFSETS, 1, -1);
    scene.create("chosen", 1, 2);
    for (id, replicas) in [(4, 3), (3, 2)] {
        decommission(&mut scene.cluster, id).expect("possible");
        scene.settle();
        assert_eq!((scene.factors("t"), scene.factors(OFFSETS)), (vec![replicas; 8], vec![replicas]));
    }
    assert_eq!(decommission(&mut scene.cluster, 2), Err(ErrorCode::InvalidReplicationFactor));

    ask(&mut scene.cluster, "chosen", &[1], true).expect("valid");
    decommission(&mut scene.cluster, 2).expect("possible");
    assert_eq!((scene.state(OFFSETS).as_str(), scene.cluster.image.brokers().count()), ("[1] leader 1 isr [1]", 1));
}

#[test]
fn a_decommission_drops_no_replica_that_a_stopped_broker_could_take() {
    let mut scene = Scene::with_brokers(3);
    scene.create("t", 1, -1);
    scene.start(4, "");
    scene.kill(4);
    assert_eq!(decommission(&mut scene.cluster, 3), Err(ErrorCode::InvalidReplicationFactor));
}

#[test]
fn a_cluster_gives_up_two_lost_brokers_and_names_the_one_that_it_still_waits_for() {
    let mut scene = Scene::with_brokers(3);
    scene.create("t", 1, -1);
    [2, 3].into_iter().for_each(|id| scene.kill(id));
    let progress = decommission(&mut scene.cluster, 3).expect("possible");
    assert_eq!(progress.left[0].waits_for, [BrokerId(2)]);

    decommission(&mut scene.cluster, 2).expect("possible");
    scene.cluster.tick();
    assert_eq!((scene.state("t").as_str(), scene.minimums("t")), ("[1] leader 1 isr [1]", vec![1]));
}

/// KAFKA-21266. With the minimum of partition 0, broker 2 would not be eligible, and would be truncated to whatever
/// broker 1 has left.
#[test]
fn each_partition_has_its_own_minimum() {
    let mut scene = Scene::with_brokers(3);
    let assignments = [0, 1].map(|index| (PartitionIndex(index), [1, 2, 3].map(BrokerId).to_vec())).to_vec();
    let configs = vec![(MIN_ISR.to_owned(), Some("2".to_owned()))];
    let topic = NewTopic { name: "t".to_owned(), partitions: -1, replication_factor: -1, assignments, configs };
    scene.cluster.create(topic).expect("created");
    ask(&mut scene.cluster, "t", &[3], true).expect("valid");
    assert_eq!(scene.minimums("t"), [1, 2]);

    [3, 2, 1].into_iter().for_each(|id| scene.kill(id));
    let second = scene.cluster.image.partition_by_name("t", PartitionIndex(1)).expect("a partition");
    assert_eq!(show(second), "[1,2,3] leader -1 isr [] elr [1,2] last 1");
}

#[test]
fn the_elr_relies_only_on_a_minimum_that_every_replica_would_enforce() {
    for (third_file, expected) in [
        (Some(""), "leader 1 isr [1] elr [2,3]"),
        (Some("min.insync.replicas=3"), "leader 1 isr [1] elr [2,3]"),
        (Some("min.insync.replicas=1"), "leader 1 isr [1]"),
        // A broker of 0.6.0.
        (None, "leader 1 isr [1]"),
    ] {
        let mut scene = Scene::with_brokers(2);
        match third_file {
            Some(lines) => scene.start(3, lines),
            None => drop(scene.cluster.start(3)),
        }
        scene.cluster.create_on("t", &[1, 2, 3]);
        set_isr(&mut scene.cluster, &scene.brokers[0], "t", &[1]).expect("valid");
        assert_eq!(scene.cluster.state("t"), expected, "{third_file:?}");
    }
}

#[test]
fn a_cluster_wide_minimum_wins_until_it_is_removed() {
    let mut scene = Scene::with_brokers(3);
    scene.create("t", 1, -1);
    let all = ConfigResource::cluster();
    assert_eq!(scene.cluster.image.config(&all, MIN_ISR), None);
    for (operation, expected) in [(set("1"), 1), (set("5"), 3), (ConfigOperation::Delete, 2)] {
        alter(&mut scene.cluster, &all, &[(MIN_ISR, operation)]).expect("valid");
        assert_eq!(scene.minimums("t"), [expected]);
    }
}

#[test]
fn a_leader_that_meets_a_lowered_minimum_alone_ends_the_eligibility_of_the_others() {
    let mut scene = Scene::with_brokers(3);
    scene.cluster.create_on("t", &[1, 2, 3]);
    let mut second = scene.brokers[1].clone();
    [3, 2, 1].into_iter().for_each(|id| scene.kill(id));
    alter(&mut scene.cluster, &ConfigResource::topic("t"), &[(MIN_ISR, set("1"))]).expect("valid");
    scene.cluster.reconnect(&mut second);
    assert_eq!(scene.cluster.state("t"), "leader 2 isr [2]");
}

#[test]
fn files_that_differ_in_their_replication_are_reported() {
    let mut scene = Scene::with_brokers(1);
    scene.start(2, "min.insync.replicas=1\noffsets.topic.replication.factor=1");
    let differing =
        |scene: &Scene| Vec::from_iter(scene.cluster.image.config_disagreements().iter().map(|one| one.config.name));
    assert_eq!(differing(&scene), [MIN_ISR, "offsets.topic.replication.factor"]);
    alter(&mut scene.cluster, &ConfigResource::cluster(), &[(MIN_ISR, set("2"))]).expect("valid");
    assert_eq!(differing(&scene), ["offsets.topic.replication.factor"]);
}

#[test]
fn a_failover_does_not_impose_the_minimum_in_one_controllers_file() {
    let Scene { mut cluster, .. } = Scene::with_brokers(3);
    cluster.change_leader(settings(&["min.insync.replicas=3"]));
    cluster.run(|decider, context| decider.begin(context, CLUSTER_ID, &[], None)).expect("the same cluster");
    assert_eq!(cluster.image.config(&ConfigResource::cluster(), MIN_ISR), None);
}
