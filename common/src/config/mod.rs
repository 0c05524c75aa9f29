//! Configuration: `.properties` files with Kafka's names, types, bounds and defaults.
//!
//! This module turns text into typed structs, warnings and errors. Only `providers`, `jvm_options` and `omissions`
//! read files.
//! `common/schema/*.json` has Kafka's definitions of all configs, and `support` says how Odradek treats each. An
//! invalid value prevents startup, with an error that names the config, its position and the valid values. An unknown
//! name only causes a warning, so that files written for other Kafka versions work.
//!
//! A process calls `BrokerConfig::from_properties` or `ControllerConfig::from_properties`. `TopicDefaults` resolves the
//! configs of a topic: the topic's own value, the value of the broker's synonym (`log.segment.bytes` for
//! `segment.bytes`), or Kafka's default.

#![cfg_attr(not(test), deny(clippy::unwrap_used, clippy::indexing_slicing))]

mod admission;
mod balance;
mod broker;
mod client_metrics;
mod controller;
mod definition;
mod dynamic;
mod group;
mod ignored;
mod invalid;
mod jvm_options;
mod line;
mod listener;
mod logging;
mod memory;
mod metrics;
mod node;
mod omissions;
mod own;
mod properties;
mod providers;
mod reader;
mod registry;
mod remote;
mod sections;
mod security;
mod share;
mod shared;
mod streams;
mod support;
mod threads;
mod tiering;
mod topic;
mod update_mode;
mod values;
mod warnings;

#[cfg(test)]
mod compatibility;

pub use admission::Admission;
pub use balance::{BalanceConfig, BalanceMode};
pub use broker::BrokerConfig;
pub use client_metrics::{ClientMatch, client_matches};
pub use controller::{BrokersConfig, ControllerConfig, QuorumConfig};
pub use definition::{
    ConfigDefinition, ConfigType, VALUE_BYTES_MAX, broker_definition, broker_definitions, check_value_size,
    client_metrics_definitions, edit_list, group_definition, group_definitions, topic_definition, topic_definitions,
};
pub use dynamic::{DynamicConfigs, Overrides, check_dynamic, without_effect};
pub use group::{ConsumerGroupSettings, GroupLimits, group_synonym};
pub use ignored::IgnoredConfig;
pub use invalid::{InvalidConfig, ValueProblem};
pub use jvm_options::JVM_VARIABLES;
pub use line::property_line;
pub use listener::{AddressError, HostPort, Listener, SecurityProtocol, Voter};
pub use logging::LoggingConfig;
pub use memory::BrokerMemory;
pub use metrics::{MetricsConfig, OtlpConfig};
pub use omissions::{OPEN_CONTROLLERS, Omissions, refusal_of_first_users};
pub use properties::{Properties, Property, PropertyPosition};
pub use providers::ConfigSources;
pub use reader::{ConfigError, ConfigErrors, ConfigWarning};
pub use registry::{RegistryListener, SubjectStrategy};
pub use remote::RemoteConfig;
pub use sections::{
    CleanerConfig, GroupConfig, IpOverride, LifecycleConfig, ListenerLimits, LogManagerConfig, NetworkConfig,
    OffsetsConfig, ReplicaSelector, ReplicationConfig, TopicCreationConfig, TransactionConfig,
};
pub use security::jvm::is_jvm_security_option;
pub use security::kerberos::{
    KerberosCache, KerberosKeytab, KerberosLogin, KerberosService, KerberosSystem, kerberos_config_file,
};
pub use security::{
    Assertion, AuthorizerSettings, ClientAuth, ClientConfig, ClientSecurity, JwtSettings, KeyStoreSettings,
    ListenerSecurity, LoginRefresh, MechanismSettings, MetricsSecurity, OAuthGrant, OAuthHttp, OAuthLogin, OAuthUrl,
    QuotaSettings, STANDARD_AUTHORIZER, SaslLogin, SaslMechanism, SaslServerSettings, SaslVerifier, SecurityConfig,
    SignedAssertion, StoreFormat, TlsSettings, TlsVersion, TokenSettings, TokenSource, TrustStoreSettings,
    UnsecuredJwtSettings, is_secret_config, is_secret_value,
};
pub use security::{Authorization, MissingAuthorizer};
pub use security::{CertificateDemand, TlsDuty};
pub use security::{DependentLogins, UnusableSecurityConfig, is_security_config};
pub use security::{SIGN_IN_PREFIX, SignInSettings};
pub use share::{DELIVER_AFTER_HEADER, DELIVER_AT_HEADER, ShareConfig, ShareGroupSettings, ShareOffsetReset};
pub use shared::{SHARED_CONFIGS, SharedConfig, SharingRule};
pub use streams::{StreamsConfig, StreamsGroupSettings};
pub use support::{ConfigOwner, Support, broker_support, documentation, topic_support};
pub use tiering::check_remote_change;
pub use topic::{
    CleanupPolicy, CompressionType, EffectiveTopicConfig, MessageTimestampType, TopicConfig, TopicDefaults,
    broker_synonym, topic_default, validate_topic_config,
};
pub use update_mode::{UpdateMode, dynamic_definition, listener_config, unit_synonyms, update_mode};
pub use values::ConfigValues;
pub use warnings::{confluent_counterpart, joint_warnings};
