//! Power failures: durable topics get leaders without an operator, and the ledger records only evidence of a rollback.

use std::time::Duration;

use odradek_common::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicIdPartition, Uuid};
use odradek_controller_core::balance::UsageReport;
use odradek_controller_core::brokers::RegisterBroker;
use odradek_controller_core::unclean_recovery::{LogEnd, LogReport, ReportLogs};
use odradek_metadata::{ConfigResource, FeatureRange};

use crate::cluster::{Broker, Cluster, settings};
use crate::configs::{alter, set};

const WRITE_CACHING: &str = "odradek.write.caching";
const ORDERS: [[i32; 3]; 6] = [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]];

/// A cluster with the topic `t` on all its brokers, and `min.insync.replicas=2`.
struct Site {
    cluster: Cluster,
    /// The running brokers, each with the end of its log.
    running: Vec<(Broker, i64)>,
}

impl Site {
    fn new(brokers: i32) -> Self {
        let mut site = Self { cluster: Cluster::new(settings(&["min.insync.replicas=2"])), running: Vec::new() };
        site.cluster.has_losses = true;
        (1..=brokers).for_each(|id| site.start_with(id, 7, |request| request.stored_offset = 0));
        site.cluster.create_on("t", &Vec::from_iter(1..=brokers));
        site
    }

    fn at(&self) -> TopicIdPartition {
        TopicIdPartition { topic_id: self.cluster.image.topic_id("t").expect("a topic"), partition: PartitionIndex(0) }
    }

    /// Registers a broker that has its own directories and the default configs, unless `change` says otherwise.
    fn register(&mut self, id: i32, change: impl FnOnce(&mut RegisterBroker)) -> Broker {
        let mut request = RegisterBroker {
            may_lack_writes: true,
            has_synced_writes: true,
            had_durable_default: true,
            stored_offset: self.cluster.image.offset(),
            ..self.cluster.registration(id)
        };
        request.features.push(FeatureRange { name: WRITE_CACHING.to_owned(), min_level: 0, max_level: 1 });
        change(&mut request);
        let epoch = self.cluster.register(&request).expect("registered");
        Broker { id: BrokerId(id), epoch, incarnation: request.incarnation, stream: 0 }
    }

    fn start_with(&mut self, id: i32, log_end: i64, change: impl FnOnce(&mut RegisterBroker)) {
        let mut broker = self.register(id, change);
        self.cluster.reconnect(&mut broker);
        self.running.push((broker, log_end));
    }

    /// The broker's stored metadata is from before any fencing.
    fn start(&mut self, id: i32, log_end: i64) {
        let stored_offset = self.cluster.image.broker(BrokerId(id)).expect("registered").epoch.0;
        self.start_with(id, log_end, |request| request.stored_offset = stored_offset);
    }

    fn start_empty(&mut self, id: i32) {
        // The controller accepts other directories only once the old process has been fenced.
        self.pass(30);
        self.start_with(id, 0, |request| {
            request.log_dirs = vec![Uuid([200; 16])];
            request.has_synced_writes = false;
            request.stored_offset = 0;
        });
    }

    fn kill_brokers(&mut self) {
        self.running.drain(..).for_each(|(broker, _)| self.cluster.kill(&broker));
    }

    fn restart_controller(&mut self) {
        self.cluster.change_leader(self.cluster.decider.settings().clone());
        self.running.iter_mut().for_each(|(broker, _)| self.cluster.reconnect(broker));
    }

    fn cut_power(&mut self) {
        self.kill_brokers();
        self.restart_controller();
    }

    /// Time passes, and the running brokers report their log ends while the partition has no leader.
    fn pass(&mut self, seconds: u32) {
        let partition = self.at();
        for _ in 0..seconds {
            for (broker, log_end) in &self.running {
                let last_epoch = if *log_end == 0 { LeaderEpoch::NONE } else { LeaderEpoch(0) };
                let end = LogEnd { last_epoch, log_end: Offset(*log_end) };
                let logs = vec![LogReport { partition, has_lost_records: false, end }];
                let request = ReportLogs { broker_id: broker.id, broker_epoch: broker.epoch, logs };
                self.cluster.run(|decider, context| decider.report_logs(context, &request)).expect("registered");
            }
            let mut heard = Vec::from_iter(self.running.iter_mut().map(|(broker, _)| broker));
            self.cluster.pass(Duration::from_secs(1), &mut heard);
        }
    }

    fn report_high_watermark(&mut self, offset: i64) {
        let leader = &self.running[0].0;
        let high_watermarks = vec![(self.at(), Offset(offset))];
        let report =
            UsageReport { broker_id: leader.id, broker_epoch: leader.epoch, high_watermarks, ..UsageReport::default() };
        self.cluster.run(|decider, _| decider.report_usage(report)).expect("registered");
    }

    fn configure(&mut self, resource: &ConfigResource, name: &str, value: &str) {
        alter(&mut self.cluster, resource, &[(name, set(value))]).expect("valid");
    }

    /// The leader of `t`, and the two offsets of each of its entries in the ledger.
    fn outcome(&self) -> (i32, Vec<[Option<i64>; 2]>) {
        let losses = self.cluster.image.losses().of_partition(self.at());
        let offsets = losses.map(|loss| [loss.from, loss.to].map(|offset| offset.map(|offset| offset.0)));
        (self.cluster.partition("t").leader.0, offsets.collect())
    }
}

#[test]
fn a_single_replica_is_doubted_only_if_it_has_cached_its_writes_or_may_be_a_copy() {
    let topic = ConfigResource::topic("t");
    let other = ConfigResource::topic("other");
    let cluster = ConfigResource::cluster();
    let broker = ConfigResource::broker(BrokerId(1));
    for (story, configs, doubts) in [
        ("the defaults", &[][..], 0),
        ("the defaults", &[(&topic, WRITE_CACHING, "true")], 1),
        ("the defaults", &[(&cluster, WRITE_CACHING, "true")], 1),
        ("the defaults", &[(&cluster, WRITE_CACHING, "true"), (&broker, WRITE_CACHING, "false")], 0),
        ("the defaults", &[(&topic, WRITE_CACHING, "true"), (&topic, "flush.messages", "1")], 0),
        ("caching in the file", &[], 1),
        ("caching in the file", &[(&topic, WRITE_CACHING, "false")], 0),
        ("release 0.6.0", &[(&topic, WRITE_CACHING, "false")], 1),
        ("release 0.6.0", &[(&topic, "flush.messages", "1")], 0),
        ("a copy", &[], 1),
        ("an earlier life", &[], 1),
        ("late configs", &[(&topic, WRITE_CACHING, "false")], 0),
        ("late configs", &[(&cluster, WRITE_CACHING, "false"), (&cluster, "log.flush.interval.messages", "1")], 0),
        ("late configs", &[(&topic, WRITE_CACHING, "true"), (&topic, WRITE_CACHING, "false")], 1),
        ("late configs", &[(&topic, WRITE_CACHING, "true"), (&topic, "flush.messages", "1")], 1),
        ("late configs", &[(&other, WRITE_CACHING, "true"), (&other, WRITE_CACHING, "false")], 0),
        ("late configs", &[(&cluster, WRITE_CACHING, "true"), (&topic, WRITE_CACHING, "false")], 1),
        ("late configs", &[(&cluster, WRITE_CACHING, "true"), (&broker, WRITE_CACHING, "false")], 1),
        ("late configs", &[(&broker, WRITE_CACHING, "true"), (&broker, WRITE_CACHING, "false")], 1),
        ("late configs and caching in the file", &[(&topic, WRITE_CACHING, "false")], 1),
        ("late configs", &[(&topic, "flush.messages", "1000")], 0),
    ] {
        let mut site = Site::new(1);
        if story == "release 0.6.0" {
            site.cut_power();
            site.start_with(1, 7, |request| _ = request.features.pop());
        }
        let epoch = site.running[0].0.epoch;
        site.cluster.create_on("other", &[1]);
        configs.iter().for_each(|(resource, name, value)| site.configure(resource, name, value));
        site.cut_power();
        site.start_with(1, 7, |request| match story {
            "caching in the file" | "release 0.6.0" => request.had_durable_default = false,
            "a copy" => request.has_synced_writes = false,
            "an earlier life" => request.stored_offset = epoch.0 - 1,
            "late configs" => request.stored_offset = epoch.0,
            "late configs and caching in the file" => {
                (request.stored_offset, request.had_durable_default) = (epoch.0, false)
            }
            _ => {}
        });
        assert_eq!(site.outcome(), (1, vec![[None, None]; doubts]), "{story} {configs:?}");
    }
}

#[test]
fn a_late_change_casts_no_doubt_on_a_topic_that_is_durable_by_its_own_configs() {
    let [topic, other] = ["t", "other"].map(ConfigResource::topic);
    let cluster = ConfigResource::cluster();
    for own in [&[(WRITE_CACHING, "false")][..], &[(WRITE_CACHING, "true"), ("flush.messages", "1")]] {
        for (changed, had_durable_default) in [(&other, false), (&cluster, false), (&cluster, true)] {
            let mut site = Site::new(1);
            site.cluster.create_on("other", &[1]);
            site.configure(&cluster, WRITE_CACHING, "true");
            own.iter().for_each(|(name, value)| site.configure(&topic, name, value));
            let stored_offset = site.cluster.image.offset();
            site.cut_power();
            site.configure(changed, WRITE_CACHING, "false");
            site.start_with(1, 7, |request| {
                request.stored_offset = stored_offset;
                request.had_durable_default = had_durable_default;
            });
            assert_eq!(site.outcome(), (1, vec![]), "{own:?} {changed:?} {had_durable_default}");
            assert_eq!(site.cluster.image.losses().all().count(), 1, "the other topic has cached its writes");
        }
    }
}

#[test]
fn a_power_failure_before_a_broker_has_stored_its_registration_is_no_rollback() {
    let mut site = Site::new(1);
    let stored_offset = site.cluster.image.offset();
    for _ in 0..2 {
        site.cut_power();
        site.register(1, |request| request.stored_offset = stored_offset);
    }
    site.cut_power();
    site.start_with(1, 7, |request| request.stored_offset = stored_offset);
    assert_eq!(site.outcome(), (1, vec![]));
}

#[test]
fn a_power_failure_during_a_graceful_shutdown_is_no_rollback() {
    for (was_leaving, doubts) in [(true, 0), (false, 1)] {
        let mut site = Site::new(1);
        let stored_offset = site.cluster.image.offset();
        assert!((0..2).any(|_| site.cluster.ask_to_shut_down(&site.running[0].0).should_shut_down));
        site.cut_power();
        site.start_with(1, 7, |request| {
            request.stored_offset = stored_offset;
            request.was_leaving = was_leaving;
        });
        assert_eq!(site.outcome(), (1, vec![[None, None]; doubts]), "{was_leaving}");
    }
}

#[test]
fn a_log_that_ends_before_the_reported_high_watermark_has_lost_records() {
    for (brokers, high_watermark, losses) in [(1, 7, 0), (1, 9, 1), (3, 7, 0), (3, 9, 1)] {
        let mut site = Site::new(brokers);
        site.report_high_watermark(high_watermark);
        // The second election must not record the same loss again.
        for _ in 0..2 {
            site.kill_brokers();
            site.pass(30);
            (1..=brokers).for_each(|id| site.start(id, 7));
            site.pass(1);
            assert_eq!(site.outcome(), (1, vec![[Some(7), Some(9)]; losses]), "{brokers} {high_watermark}");
        }
    }
}

#[test]
fn logs_that_end_before_the_reported_high_watermark_wait_for_the_missing_broker() {
    let mut site = Site::new(3);
    site.report_high_watermark(9);
    site.kill_brokers();
    site.pass(30);
    [1, 2].into_iter().for_each(|id| site.start(id, 7));
    site.pass(30);
    assert_eq!(site.outcome(), (-1, vec![]));
    site.start(3, 9);
    site.pass(1);
    assert_eq!(site.outcome(), (3, vec![]));
}

#[test]
fn two_disks_of_three_are_enough_in_any_order_and_through_a_second_failure() {
    let setbacks: [fn(&mut Site); 3] = [|_| {}, Site::restart_controller, Site::cut_power];
    let third_fates = ["returns", "stays away", "returns empty", "returns empty first"];
    for (order, fate) in ORDERS.into_iter().flat_map(|order| third_fates.map(|fate| (order, fate))) {
        for (setback, pauses) in (0..setbacks.len()).flat_map(|setback| (0..8).map(move |pauses| (setback, pauses))) {
            let [first, second, third] = order;
            let pause = |site: &mut Site, bit: u32| site.pass(if pauses >> bit & 1 == 1 { 30 } else { 0 });
            let mut site = Site::new(3);
            site.cut_power();
            if fate == "returns empty first" {
                site.start_empty(third);
            }
            pause(&mut site, 0);
            site.start(first, 7);
            pause(&mut site, 1);
            site.start(second, 7);
            pause(&mut site, 2);

            setbacks[setback](&mut site);
            if site.running.is_empty() {
                [second, first].into_iter().for_each(|id| site.start(id, 7));
            }
            match fate {
                "returns" => site.start(third, 7),
                "returns empty" => site.start_empty(third),
                _ => {}
            }
            site.pass(30);
            let (leader, losses) = site.outcome();
            let is_complete = [first, second].contains(&leader) || leader == third && fate == "returns";
            let state = site.cluster.state("t");
            assert!(is_complete && losses.is_empty(), "{order:?} {fate} {setback} {pauses}: {state} {losses:?}");
        }
    }
}

#[test]
fn a_rolled_back_volume_does_not_lead_before_the_logs_are_compared() {
    for (order, has_failover) in ORDERS.into_iter().flat_map(|order| [(order, false), (order, true)]) {
        let mut site = Site::new(3);
        site.cut_power();
        site.pass(30);
        site.start(order[0], 3);
        if has_failover {
            site.restart_controller();
        }
        site.pass(30);
        assert_eq!(site.outcome(), (-1, vec![]), "{order:?} {has_failover}");
        site.start(order[1], 7);
        site.pass(10);
        assert_eq!(site.outcome(), (order[1], vec![]), "{order:?} {has_failover}");
    }
}
