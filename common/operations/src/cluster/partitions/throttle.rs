//! Throttles the replication traffic of reassignments (KIP-73).
//!
//! A throttle consists of configs: a rate on each broker, and on each topic the list of throttled replicas. Kafka's own
//! tool uses the same configs, so either tool can remove the other's throttle. The cluster never removes them by
//! itself.
//!
//! A broker has one rate for all moves. New moves therefore never change the rate of a broker that a running throttled
//! move uses. Only [`change`] does.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odradek_client::error::ClientError;
use odradek_client::text::units::{byte_rate, exact_bytes};
use odradek_client::text::{ValueError, ids};
use odradek_common::PartitionIndex;
use odradek_common::config::VALUE_BYTES_MAX;
use odradek_proto::admin::ConfigResourceType::{self, Broker, Topic};
use odradek_proto::admin::{AlterConfigsRequest, ConfigResource, OngoingReassignment, Reassignment};

use super::moves::ongoing;
use crate::Client;
use crate::cluster::configs::changes::{alter_all, set_or_delete};
use crate::cluster::identity::at_controllers;
use crate::cluster::{BrokerClient, ClusterAdmin, Image, configs};

const RATES: [&str; 2] = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];
const REPLICAS: [&str; 2] = ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];
/// How long to look for the controllers, to which a firewall may drop packets.
const CONTROLLER_SEARCH_MAX: Duration = Duration::from_secs(3);

/// A throttle rate in bytes per second. `None` removes the throttle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ThrottleRate(pub Option<u64>);

/// Parses a throttle rate. Zero is rejected, because it would stall the reassignments forever.
pub fn parse_rate(text: &str) -> Result<u64, ValueError> {
    let rate = byte_rate(text).ok().filter(|rate| (1..=i64::MAX as u64).contains(rate));
    rate.ok_or(ValueError::Expected("a rate above 0, such as 20MiB/s"))
}

/// The throttled replicas of one topic, as partition and broker ID. `sources` may serve the copy, and `targets` fetch
/// it.
#[derive(Default)]
struct ThrottledReplicas {
    sources: BTreeSet<(i32, i32)>,
    targets: BTreeSet<(i32, i32)>,
}

impl ThrottledReplicas {
    fn add(&mut self, partition: i32, current: &[i32], target: &[i32]) {
        let adding: Vec<_> = target.iter().filter(|id| !current.contains(id)).map(|id| (partition, *id)).collect();
        if !adding.is_empty() {
            self.sources.extend(current.iter().map(|id| (partition, *id)));
            self.targets.extend(adding);
        }
    }

    /// Returns the values of the two [`REPLICAS`] configs. A list that is too long for a config value becomes `*`.
    fn values(&self) -> [String; 2] {
        [&self.sources, &self.targets].map(|replicas| {
            let list = Vec::from_iter(replicas.iter().map(|(partition, id)| format!("{partition}:{id}"))).join(",");
            if list.len() > VALUE_BYTES_MAX { "*".to_owned() } else { list }
        })
    }
}

/// Throttles the running reassignments to `rate`, or removes the throttle from all topics and brokers if it is
/// `None`. Returns the number of running reassignments.
pub async fn change(client: &Client, rate: Option<u64>) -> Result<usize, ClientError> {
    let mut admin = client.admin()?;
    let mut brokers = client.brokers().await?;
    let running = ongoing(&mut admin, &[]).await?;
    match rate {
        Some(_) if running.is_empty() => {
            return Err(ClientError::failed(
                "no partition is being reassigned; `odradek reassign run --throttle RATE` starts moves with a throttle",
            ));
        }
        Some(rate) => {
            let mut plan = ThrottlePlan::new(rate);
            running.iter().for_each(|one| plan.add_running(one));
            plan.apply(&mut admin, &mut brokers).await?;
        }
        None => remove(&mut admin, &mut brokers).await?,
    }
    Ok(running.len())
}

/// New moves ask for another rate than a running move has on a broker that they share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ThrottleConflict {
    pub broker: i32,
    /// The rate in force.
    pub rate: u64,
}

/// The configs that throttle some moves.
pub struct ThrottlePlan {
    /// In bytes per second, for each broker and direction.
    rate: u64,
    topics: BTreeMap<String, ThrottledReplicas>,
    /// The brokers that keep their rates, because only other throttled moves use them.
    spared: BTreeSet<i32>,
    pub conflict: Option<ThrottleConflict>,
}

impl ThrottlePlan {
    fn new(rate: u64) -> Self {
        Self { rate, topics: BTreeMap::new(), spared: BTreeSet::new(), conflict: None }
    }

    /// Plans a throttle for the `planned` moves, which leaves the pace of all other running moves as it is.
    pub async fn read(client: &Client, planned: &[Reassignment], rate: u64) -> Result<Self, ClientError> {
        let mut admin = client.admin()?;
        let mut brokers = client.brokers().await?;
        let image = brokers.recent_image().await?;
        let named = BTreeSet::from_iter(planned.iter().map(|one| (one.topic.as_str(), one.partition())));
        let running = ongoing(&mut admin, &[]).await?;
        let (replaced, mut others): (Vec<_>, Vec<_>) =
            running.iter().partition(|one| named.contains(&(one.topic.as_str(), one.partition)));

        let mut plan = Self::new(rate);
        replaced.into_iter().for_each(|one| plan.add_running(one));
        for one in planned {
            // Skip an unknown partition, since the request that starts the reassignments will report it.
            if let Some(partition) = image.partition_by_name(&one.topic, PartitionIndex(one.partition())) {
                let current: Vec<i32> = partition.replicas.iter().map(|id| id.0).collect();
                plan.topics.entry(one.topic.clone()).or_default().add(one.partition(), &current, &one.replicas);
            }
        }
        if others.is_empty() {
            return Ok(plan);
        }

        let topics = BTreeSet::from_iter(others.iter().map(|one| one.topic.clone()));
        let lists = replica_lists(&mut brokers, topics.into_iter()).await?;
        let configs = ThrottleConfigs { rates: rates(&mut admin).await?.0, lists };
        others.retain(|one| {
            let copy = PartitionCopy { topic: &one.topic, partition: one.partition, targets: Some(&one.adding) };
            !configs.limits(&copy, ends(&image, &copy)).is_empty()
        });
        plan.respect(&others, &configs);
        Ok(plan)
    }

    fn add_running(&mut self, one: &OngoingReassignment) {
        let current: Vec<i32> = one.replicas.iter().copied().filter(|id| !one.adding.contains(id)).collect();
        self.topics.entry(one.topic.clone()).or_default().add(one.partition, &current, &one.adding);
    }

    /// Keeps the rates and the replica lists of the running moves that are `throttled`.
    fn respect(&mut self, throttled: &[&OngoingReassignment], configs: &ThrottleConfigs) {
        let replicas = self.topics.values().flat_map(|lists| lists.sources.iter().chain(&lists.targets));
        let used = BTreeSet::from_iter(replicas.map(|(_, id)| *id));
        let held = BTreeSet::from_iter(throttled.iter().flat_map(|one| &one.replicas).copied());
        self.spared = &held - &used;
        self.conflict = held.intersection(&used).find_map(|&broker| {
            let mut rates = (0..RATES.len()).filter_map(|side| configs.rate(side, broker)?);
            Some(ThrottleConflict { broker, rate: rates.find(|rate| *rate != self.rate)? })
        });
        for one in throttled {
            if self.topics.contains_key(&one.topic) {
                self.add_running(one);
            }
        }
    }

    /// Fails if the plan would change the rate of a running move.
    pub(super) fn check(&self) -> Result<(), ClientError> {
        let Some(ThrottleConflict { broker, rate }) = self.conflict else { return Ok(()) };
        let [present, wanted] = [rate, self.rate].map(|rate| exact_bytes(rate).replace(' ', ""));
        Err(ClientError::failed(format!(
            "a running move is throttled to {present}/s on broker {broker}, which has one rate for all moves; use \
             --throttle {present}/s, or first change the rate of the running moves with `odradek reassign throttle {wanted}/s`"
        )))
    }

    pub(super) async fn apply(
        mut self,
        admin: &mut ClusterAdmin,
        brokers: &mut BrokerClient,
    ) -> Result<(), ClientError> {
        self.check()?;
        self.topics.retain(|_, replicas| !replicas.targets.is_empty());
        if self.topics.is_empty() {
            return Ok(());
        }

        // A broker that cannot be reached does not prevent the moves, since the other end of each copy has the rate too.
        for broker in crate::cluster::brokers::list(admin).await? {
            if !self.spared.contains(&broker.broker_id) {
                set_rates(admin, brokers, broker.broker_id.to_string(), broker.fenced, Some(self.rate)).await?;
            }
        }
        let lists = self.topics.into_iter();
        let lists =
            lists.map(|(topic, lists)| request(Topic, topic, REPLICAS.into_iter().zip(lists.values().map(Some))));
        alter_all(admin, &lists.collect::<Vec<_>>(), false).await
    }
}

/// Removes the throttled replica lists from all topics, and the throttle rates from the cluster default and the
/// brokers. Fails if a broker that is down may keep its rate.
async fn remove(admin: &mut ClusterAdmin, brokers: &mut BrokerClient) -> Result<(), ClientError> {
    let topics = brokers.metadata(None).await?.topics.into_iter().filter_map(|topic| Some(topic.name?.into()));
    let throttled = replica_lists(brokers, topics).await?.into_keys();
    let removals = throttled.map(|topic| request(Topic, topic, REPLICAS.map(|name| (name, None))));
    alter_all(admin, &removals.collect::<Vec<_>>(), false).await?;

    // Remove the rates last, so that the throttle is still detected if the removal is interrupted.
    let registered = crate::cluster::brokers::list(admin).await?;
    let down = Vec::from_iter(registered.iter().filter(|broker| broker.fenced).map(|broker| broker.broker_id));
    let (rates, mut gaps) = rates(admin).await?;
    let mut missed = Vec::new();
    for owner in BTreeSet::from_iter(rates.into_keys().chain(down.iter().map(i32::to_string))) {
        let id = owner.parse::<i32>().ok();
        let is_down = id.is_some_and(|id| !registered.iter().any(|broker| broker.broker_id == id && !broker.fenced));
        if !set_rates(admin, brokers, owner, is_down, None).await? {
            missed.extend(id);
        }
    }
    if !missed.is_empty() {
        gaps.push(ClientError::failed(format!("broker {} is down", ids(&missed))));
    }
    let Some(gap) = gaps.pop() else { return Ok(()) };
    Err(gap.reworded(|gap| format!("{gap}; it may keep its rate, so remove the throttle again when it is back")))
}

/// Sets or deletes the rates of a broker, or of the cluster default if `owner` is empty. Returns false if the broker is
/// down and no controller of Odradek can be reached, because the Kafka protocol needs the broker itself.
async fn set_rates(
    admin: &mut ClusterAdmin,
    brokers: &mut BrokerClient,
    owner: String,
    is_down: bool,
    rate: Option<u64>,
) -> Result<bool, ClientError> {
    let subject = format!("broker {owner}");
    let request = request(Broker, owner, RATES.map(|name| (name, rate.map(|rate| rate.to_string()))));
    if is_down && matches!(admin, ClusterAdmin::Brokers(_)) {
        return Ok(at_controllers(brokers, &subject, &request, CONTROLLER_SEARCH_MAX).await?.is_some());
    }
    admin.call(&subject, request).await.map(|_| true)
}

/// Config values by the name of their broker or topic, and then by the name of the config.
type ConfigsByOwner = BTreeMap<String, BTreeMap<String, String>>;

/// Returns the configs of the brokers that have a rate, and an error for each broker whose configs are missing. The
/// empty name is the cluster-wide default.
async fn rates(admin: &mut ClusterAdmin) -> Result<(ConfigsByOwner, Vec<ClientError>), ClientError> {
    let (resources, gaps) = configs::list(admin, Broker).await?;
    let throttled = resources.into_iter().filter(|one| RATES.iter().any(|name| one.configs.contains_key(*name)));
    let named =
        throttled.map(|one| (one.resource.unwrap_or_default().name().to_owned(), one.configs.into_iter().collect()));
    Ok((named.collect(), gaps))
}

/// Returns the [`REPLICAS`] configs of those `topics` that list any replica.
async fn replica_lists(
    brokers: &mut BrokerClient,
    topics: impl Iterator<Item = String>,
) -> Result<ConfigsByOwner, ClientError> {
    let mut lists = configs::effective(brokers, topics.map(|topic| (Topic, topic)).collect(), &REPLICAS).await?;
    lists.retain(|_, lists| lists.values().any(|list| !list.is_empty()));
    Ok(lists)
}

/// A partition that brokers copy, or are about to.
pub struct PartitionCopy<'a> {
    pub topic: &'a str,
    pub partition: i32,
    /// The target replicas. Those in the ISR copy nothing. `None` stands for any broker, as in a decommission.
    pub targets: Option<&'a [i32]>,
}

/// The throttle that is in force for some copies. A rate limits only the replicas that their topic lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ThrottleReach {
    /// The number of partitions that are throttled.
    pub partitions: usize,
    /// The lowest rate that applies to them or, if there are none, that is configured. `None` if brokers hide it.
    pub rate: Option<u64>,
}

impl ThrottleReach {
    /// Finds out which of `copies` are throttled. Returns `None` if no rate is configured at all.
    pub async fn read(client: &Client, copies: &[PartitionCopy<'_>]) -> Result<Option<Self>, ClientError> {
        let (rates, mut gaps) = rates(&mut client.admin()?).await?;
        if rates.is_empty() {
            return gaps.pop().map_or(Ok(None), Err);
        }
        let mut brokers = client.brokers().await?;
        let topics = BTreeSet::from_iter(copies.iter().map(|copy| copy.topic.to_owned()));
        let lists = replica_lists(&mut brokers, topics.into_iter()).await?;
        let image = brokers.recent_image().await?;

        let configs = ThrottleConfigs { rates, lists };
        let limits = copies.iter().map(|copy| configs.limits(copy, ends(&image, copy)));
        let limits = Vec::from_iter(limits.filter(|limits| !limits.is_empty()));
        let configured =
            configs.rates.values().flat_map(|own| RATES.iter().filter_map(|name| own.get(*name)?.parse().ok()));
        let rate = if limits.is_empty() { configured.min() } else { limits.iter().flatten().flatten().min().copied() };
        Ok(Some(Self { partitions: limits.len(), rate }))
    }

    /// Returns the throttle that will slow `copies` although their caller sets none. It is only for a warning, so an
    /// error gives `None`.
    pub async fn inherited(client: &Client, copies: &[PartitionCopy<'_>]) -> Option<Self> {
        if copies.is_empty() {
            return None;
        }
        let reach = Self::read(&client.within(CONTROLLER_SEARCH_MAX), copies).await;
        reach.ok().flatten().filter(|reach| reach.partitions > 0)
    }
}

/// Returns the brokers that send a copy, and those that fetch it.
fn ends(image: &Image, copy: &PartitionCopy<'_>) -> [Vec<i32>; 2] {
    let Some(partition) = image.partition_by_name(copy.topic, PartitionIndex(copy.partition)) else {
        return Default::default();
    };
    let mut targets = copy.targets.map_or_else(|| image.brokers().map(|broker| broker.id.0).collect(), <[i32]>::to_vec);
    targets.retain(|id| !partition.isr.iter().any(|member| member.0 == *id));
    [Vec::from_iter((!targets.is_empty()).then_some(partition.leader.0)), targets]
}

struct ThrottleConfigs {
    rates: ConfigsByOwner,
    lists: ConfigsByOwner,
}

impl ThrottleConfigs {
    /// Returns a broker's rate for one side of a copy, if it has one. A hidden rate is `Some(None)`.
    fn rate(&self, side: usize, id: i32) -> Option<Option<u64>> {
        let rate = [id.to_string(), String::new()].iter().find_map(|owner| self.rates.get(owner)?.get(RATES[side]))?;
        // Kafka's default, `i64::MAX`, means no limit.
        Some(rate.trim().parse().ok()).filter(|rate| *rate != Some(i64::MAX as u64))
    }

    /// Returns the rate of each of the `ends` that throttles `copy`. A hidden rate is `None`.
    fn limits(&self, copy: &PartitionCopy<'_>, ends: [Vec<i32>; 2]) -> Vec<Option<u64>> {
        let limit = |side: usize, id: i32| {
            let own = format!("{}:{id}", copy.partition);
            let mut listed = self.lists.get(copy.topic)?.get(REPLICAS[side])?.split(',').map(str::trim);
            listed.find(|entry| *entry == "*" || *entry == own)?;
            self.rate(side, id)
        };
        let sides = ends.into_iter().enumerate().flat_map(|(side, ids)| ids.into_iter().map(move |id| (side, id)));
        sides.filter_map(|(side, id)| limit(side, id)).collect()
    }
}

/// Builds a request that sets configs on one resource. A value of `None` deletes the config.
fn request(
    kind: ConfigResourceType,
    name: String,
    values: impl IntoIterator<Item = (&'static str, Option<String>)>,
) -> AlterConfigsRequest {
    let changes = values.into_iter().map(|(name, value)| set_or_delete(name, value));
    let resource = Some(ConfigResource { r#type: kind.into(), name: Some(name) });
    AlterConfigsRequest { resource, changes: changes.collect(), ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_partitions_with_new_replicas_are_listed() {
        let mut replicas = ThrottledReplicas::default();
        replicas.add(0, &[1, 2], &[2, 3]);
        replicas.add(1, &[1, 2], &[2, 1]);
        assert_eq!(replicas.values(), ["0:1,0:2", "0:3"]);
    }

    #[test]
    fn a_list_above_the_size_of_a_config_names_all_replicas() {
        let mut replicas = ThrottledReplicas::default();
        (0..3000).for_each(|partition| replicas.add(partition, &[1, 2], &[3]));
        let [sources, targets] = replicas.values();
        assert_eq!((sources.as_str(), targets.split(',').count()), ("*", 3000));
    }

    #[test]
    fn new_moves_keep_the_rate_and_the_lists_of_a_running_one() {
        let running =
            OngoingReassignment { topic: "t".into(), replicas: vec![2, 1], adding: vec![2], ..Default::default() };
        let rates = [(String::new(), [(RATES[1].to_owned(), "1024".to_owned())].into())].into();
        let configs = ThrottleConfigs { rates, lists: BTreeMap::new() };
        for (source, rate, shared, spared) in
            [(2, 9_000, Some(2), &[1][..]), (1, 10, Some(1), &[2]), (2, 1024, None, &[1]), (3, 9_000, None, &[1, 2])]
        {
            let mut plan = ThrottlePlan::new(rate);
            plan.topics.entry("t".into()).or_default().add(1, &[source], &[4]);
            plan.respect(&[&running], &configs);
            assert_eq!(plan.conflict, shared.map(|broker| ThrottleConflict { broker, rate: 1024 }));
            assert_eq!(plan.spared, BTreeSet::from_iter(spared.iter().copied()));
            assert_eq!(plan.topics["t"].values()[1], "0:2,1:4");
        }
    }

    #[test]
    fn a_rate_limits_only_the_listed_replicas_of_its_own_side() {
        let of =
            |owner: &str, name: &str, value: &str| (owner.to_owned(), [(name.to_owned(), value.to_owned())].into());
        let configs = ThrottleConfigs {
            rates: [of("", RATES[1], "900"), of("1", RATES[0], "100"), of("3", RATES[1], "300")].into(),
            lists: [of("sent", REPLICAS[0], "0:1, 0:2"), of("fetched", REPLICAS[1], "*")].into(),
        };
        for (topic, partition, leader, target, expected) in [
            ("sent", 0, 1, 3, Some(100)),
            ("sent", 1, 1, 3, None),
            ("sent", 0, 2, 3, None),
            ("fetched", 7, 1, 3, Some(300)),
            ("fetched", 7, 1, 4, Some(900)),
            ("other", 0, 1, 3, None),
        ] {
            let limits =
                configs.limits(&PartitionCopy { topic, partition, targets: None }, [vec![leader], vec![target]]);
            assert_eq!(limits, Vec::from_iter(expected.map(Some)), "{topic}:{partition} from {leader} to {target}");
        }
    }
}
