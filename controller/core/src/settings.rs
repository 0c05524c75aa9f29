//! The settings that decisions depend on, from the controller's configuration file. Names in backticks are configs.

use std::time::Duration;

use odradek_common::ControllerId;
use odradek_common::config::{
    Authorization, BalanceConfig, ClientAuth, ControllerConfig, GroupLimits, TokenSettings, TopicDefaults,
};
use odradek_common::quota::QuotaWindows;

/// Static settings. [`crate::effective::TopicSettings`] adds the overrides of a topic and of the cluster.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `node.id`
    pub controller_id: ControllerId,
    /// `num.partitions`
    pub num_partitions: i32,
    /// `default.replication.factor`, if it is set.
    pub default_replication_factor: Option<i16>,
    /// The defaults of topic configs.
    pub topics: TopicDefaults,
    /// The limits of group configs.
    pub groups: GroupLimits,
    /// `delete.topic.enable`
    pub delete_topic_enable: bool,
    /// `odradek.topic.undelete.ms`
    pub undelete_period: Duration,
    /// `broker.session.timeout.ms`: a broker that is silent for longer is fenced.
    pub session_timeout: Duration,
    /// `odradek.fence.silent.min.ms`: the minimum heartbeat timeout, unless another broker reports the broker as
    /// unresponsive.
    pub silence_min: Duration,
    /// `odradek.fence.witnessed.ms`: how late a heartbeat must be before another broker's report suffices to fence the
    /// broker.
    pub reported_silence_delay: Duration,
    /// `odradek.fence.disconnected.ms`: the time that a broker has to reconnect, on top of twice the connection time
    /// that it reports.
    pub disconnect_grace: Duration,
    /// `auto.leader.rebalance.enable`
    pub leader_rebalance_enable: bool,
    /// `leader.imbalance.check.interval.seconds`
    pub leader_imbalance_check_interval: Duration,
    /// `odradek.balance.*`, without the dynamic configs.
    pub balance: BalanceConfig,
    /// `controller.quota.window.num` and `controller.quota.window.size.seconds`
    pub mutation_windows: QuotaWindows,
    /// `delegation.token.*`
    pub tokens: TokenSettings,
    /// `authorizer.class.name` and its options.
    pub authorization: Authorization,
    /// True if the controller's listener has `ssl.client.auth=required`.
    pub requires_certificates: bool,
}

impl Default for Settings {
    /// The defaults of the configuration.
    fn default() -> Self {
        Self {
            controller_id: ControllerId(1),
            num_partitions: 1,
            default_replication_factor: None,
            topics: TopicDefaults::default(),
            groups: GroupLimits::default(),
            delete_topic_enable: true,
            undelete_period: Duration::from_secs(86_400),
            session_timeout: Duration::from_secs(9),
            silence_min: Duration::from_secs(3),
            reported_silence_delay: Duration::from_millis(500),
            disconnect_grace: Duration::from_millis(500),
            leader_rebalance_enable: true,
            leader_imbalance_check_interval: Duration::from_secs(300),
            balance: BalanceConfig::default(),
            tokens: TokenSettings::default(),
            authorization: Authorization::Missing,
            requires_certificates: false,
            mutation_windows: QuotaWindows::default(),
        }
    }
}

impl From<&ControllerConfig> for Settings {
    fn from(config: &ControllerConfig) -> Self {
        Self {
            controller_id: config.node_id,
            num_partitions: config.topic_creation.partitions_default,
            default_replication_factor: (config.has_default_replication_factor)
                .then_some(config.topic_creation.replication_factor_default),
            topics: config.topics.clone(),
            groups: config.groups.clone(),
            delete_topic_enable: config.topic_creation.delete_enable,
            undelete_period: config.topic_creation.undelete_period,
            session_timeout: config.brokers.session_timeout,
            silence_min: config.brokers.silence_min,
            reported_silence_delay: config.brokers.reported_silence_delay,
            disconnect_grace: config.brokers.disconnect_grace,
            leader_rebalance_enable: config.brokers.leader_rebalance_enable,
            leader_imbalance_check_interval: config.brokers.leader_imbalance_check_interval,
            balance: config.balance.clone(),
            mutation_windows: QuotaWindows {
                count: config.quotas.controller_windows,
                length: config.quotas.controller_window,
            },
            tokens: config.security.tokens.clone(),
            authorization: config.security.authorization(),
            requires_certificates: (config.security.listeners.iter())
                .any(|listener| listener.tls.as_ref().is_some_and(|tls| tls.client_auth == ClientAuth::Required)),
        }
    }
}
