//! `kafka-configs`.

use clap::ArgGroup;
use odradek_client::access::users::PasswordTerms;
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::kafka::BrokerClient;
use odradek_common::security::{QuotaEntity, QuotaName, ScramMechanism, Secret};
use odradek_operations::Client;
use odradek_operations::cluster::configs::ConfigOwnerKind;
use odradek_operations::cluster::configs::changes::{ConfigAlteration, set_or_delete};
use odradek_operations::cluster::users::PasswordPlan;
use odradek_operations::cluster::{kafka_tools, quotas, users};
use odradek_proto::admin::{ConfigResourceType, DescribeGroupRequest};
use odradek_wire::describe_configs_response::DescribeConfigsResourceResult as Config;

use super::{join, plain_name, refuse};

/// Kafka's names of the config sources, indexed by their code in DescribeConfigs.
const SOURCES: [&str; 9] = [
    "UNKNOWN",
    "DYNAMIC_TOPIC_CONFIG",
    "DYNAMIC_BROKER_CONFIG",
    "DYNAMIC_DEFAULT_BROKER_CONFIG",
    "STATIC_BROKER_CONFIG",
    "DEFAULT_CONFIG",
    "DYNAMIC_BROKER_LOGGER_CONFIG",
    "DYNAMIC_CLIENT_METRICS_CONFIG",
    "DYNAMIC_GROUP_CONFIG",
];
pub const DEFAULT_SOURCE: i8 = 5;

#[derive(clap::Args)]
#[command(group = ArgGroup::new("entity").required(true))]
pub struct ConfigsArgs {
    #[arg(long, requires = "change")]
    alter: bool,
    #[arg(long, required_unless_present = "alter", conflicts_with_all = ["alter", "change"])]
    describe: bool,
    #[arg(long, conflicts_with = "alter")]
    all: bool,
    #[arg(long, value_parser = ["topics", "brokers", "users", "groups"])]
    entity_type: Option<String>,
    #[arg(long, group = "entity", value_parser = plain_name)]
    entity_name: Option<String>,
    #[arg(long, group = "entity")]
    entity_default: bool,
    #[arg(long, group = "entity", value_parser = plain_name)]
    topic: Option<String>,
    #[arg(long, group = "entity", value_parser = plain_name)]
    broker: Option<String>,
    #[arg(long, group = "entity", value_parser = plain_name)]
    user: Option<String>,
    #[arg(long, group = "entity", value_parser = plain_name)]
    group: Option<String>,
    #[arg(long, group = "change")]
    add_config: Option<String>,
    #[arg(long, group = "change", value_delimiter = ',')]
    delete_config: Vec<String>,
}

impl ConfigsArgs {
    /// Returns the kind of the entity, and its name, which is empty for the defaults of all brokers.
    fn entity(&self) -> (&str, &str) {
        let flags = [("topic", &self.topic), ("broker", &self.broker), ("user", &self.user), ("group", &self.group)];
        let flagged = flags.into_iter().find_map(|(kind, name)| Some((kind, name.as_deref()?)));
        match (flagged, self.entity_type.as_deref(), &self.entity_name) {
            (Some(entity), None, _) => entity,
            (None, Some(kinds), Some(name)) => (kinds.trim_end_matches('s'), name),
            (None, Some("brokers"), None) => ("broker", ""),
            _ => refuse("name one topic, broker, user or group"),
        }
    }
}

/// Splits `a=1,b=[x,y]` into names and values, without the brackets.
fn split_configs(list: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut depth = 0;
    let items = list.split(move |letter| {
        depth += i32::from(letter == '[') - i32::from(letter == ']');
        letter == ',' && depth == 0
    });
    items.map(|item| {
        let (name, value) = item.split_once('=').unwrap_or_else(|| refuse("--add-config takes NAME=VALUE,..."));
        let value = match value.trim().strip_prefix('[') {
            Some(rest) => rest.strip_suffix(']').unwrap_or_else(|| refuse("a bracket is not closed")),
            None => value.trim(),
        };
        (name.trim(), value)
    })
}

pub async fn run(client: &Client, args: &ConfigsArgs) -> Result<String, ClientError> {
    let (kind, name) = args.entity();
    let added = Vec::from_iter(args.add_config.iter().flat_map(|list| split_configs(list)));
    match kind {
        "user" if args.describe => return describe_user(&mut client.brokers().await?, name).await,
        _ if args.describe => return describe(client, args.all, kind, name).await,
        "user" => set_password(client, name, &added).await?,
        _ => {
            let added = added.iter().map(|(name, value)| set_or_delete(name, Some((*value).to_owned())));
            let deleted = args.delete_config.iter().map(|name| set_or_delete(name.trim(), None));
            let kind = match kind {
                "topic" => ConfigOwnerKind::Topic,
                "group" => ConfigOwnerKind::Group,
                _ => ConfigOwnerKind::Broker,
            };
            let changes = &Vec::from_iter(added.chain(deleted));
            let owners = &[name.to_owned()];
            let alteration = ConfigAlteration { kind, owners, changes, validate_only: false, force: false };
            alteration.send(&mut client.admin()?).await?;
        }
    }
    if name.is_empty() {
        return Ok("Completed updating default config for brokers in the cluster.\n".to_owned());
    }
    Ok(format!("Completed updating config for {kind} {name}.\n"))
}

/// Applies configs such as `SCRAM-SHA-256=[iterations=8192,password=secret]`.
async fn set_password(client: &Client, user: &str, configs: &[(&str, &str)]) -> Result<(), ClientError> {
    const UNSUPPORTED: &str = "only the SCRAM password of a user can be set, and `odradek quota` sets quotas";
    let mut terms = PasswordTerms { user: user.to_owned(), is_new: false, mechanisms: Vec::new(), iterations: None };
    let mut passwords = Vec::new();
    for (mechanism, list) in configs {
        terms.mechanisms.push(ScramMechanism::from_name(mechanism).unwrap_or_else(|| refuse(UNSUPPORTED)));
        for item in list.split(',') {
            match item.split_once('=') {
                Some(("password", password)) => passwords.push(password),
                Some(("iterations", count)) if let Ok(count) = count.parse() => terms.iterations = Some(count),
                _ => refuse("a mechanism takes [password=TEXT] or [iterations=NUMBER,password=TEXT]"),
            }
        }
    }
    let Some(password) = passwords.first() else { refuse(UNSUPPORTED) };
    if passwords != vec![*password; configs.len()] {
        refuse("all mechanisms of a user share one password");
    }

    // Odradek replaces the passwords of all mechanisms, and Kafka only those that are named.
    let current = users::mechanisms(&mut client.brokers().await?, user).await?;
    if current.keys().any(|mechanism| !terms.mechanisms.contains(mechanism)) {
        refuse("the user's other password would change too, so name both mechanisms in one call");
    }
    terms.is_new = current.is_empty();
    let plan = PasswordPlan { user: user.to_owned(), mechanisms: terms.mechanisms_after(current)? };
    plan.apply(client, &Secret::new(*password)).await.map_err(|failure| failure.error)
}

async fn describe(client: &Client, all: bool, kind: &str, name: &str) -> Result<String, ClientError> {
    let brokers = &mut client.brokers().await?;
    let (resource_type, own_source) = match kind {
        "topic" => (ConfigResourceType::Topic, "DYNAMIC_TOPIC_CONFIG"),
        "group" => (ConfigResourceType::Group, "DYNAMIC_GROUP_CONFIG"),
        _ if name.is_empty() => (ConfigResourceType::Broker, "DYNAMIC_DEFAULT_BROKER_CONFIG"),
        _ => (ConfigResourceType::Broker, "DYNAMIC_BROKER_CONFIG"),
    };
    let absent = format!("The {kind} '{name}' doesn't exist and doesn't have dynamic config.\n");
    let mut configs = match kafka_tools::configs(brokers, resource_type, name).await {
        Err(error) if error.kind == ErrorKind::NotFound && !all => return Ok(absent),
        configs => configs?,
    };
    configs.retain(|config| all || source_name(config.config_source) == own_source);
    configs.sort_by(|one, other| one.name.cmp(&other.name));

    // DescribeConfigs succeeds for any group name.
    if resource_type == ConfigResourceType::Group && configs.is_empty() {
        let request = DescribeGroupRequest { group: Some(name.to_owned()), ..Default::default() };
        if client.admin()?.call(name, request).await.is_err_and(|error| error.kind == ErrorKind::NotFound) {
            return Ok(absent);
        }
    }

    let heading = if name.is_empty() {
        "Default configs for brokers in the cluster are:\n".to_owned()
    } else {
        format!("{} configs for {kind} {name} are:\n", if all { "All" } else { "Dynamic" })
    };
    Ok(heading + &join(configs.iter().map(config_line), ""))
}

fn source_name(code: i8) -> &'static str {
    usize::try_from(code).ok().and_then(|code| SOURCES.get(code)).unwrap_or(&SOURCES[0])
}

fn config_line(config: &Config) -> String {
    let synonyms = config.synonyms.iter().map(|synonym| {
        format!("{}:{}={}", source_name(synonym.source), synonym.name, synonym.value.as_deref().unwrap_or("null"))
    });
    let value = config.value.as_deref().unwrap_or("null");
    format!("  {}={value} sensitive={} synonyms={{{}}}\n", config.name, config.is_sensitive, join(synonyms, ", "))
}

/// Describes a user's quotas and SCRAM credentials.
async fn describe_user(brokers: &mut BrokerClient, name: &str) -> Result<String, ClientError> {
    let user = QuotaEntity::User(QuotaName::Named(name.into()));
    let own = quotas::list(brokers).await?.into_iter().filter(|((entity, _), _)| *entity == user);
    let quotas = own.map(|((_, key), limit)| format!("{}={}", key.name(), java_double(limit))).collect();
    let mechanisms = users::mechanisms(brokers, name).await?.into_iter();
    let credentials = mechanisms.map(|(mechanism, count)| format!("{}=iterations={count}", mechanism.name())).collect();

    let lists: [(&str, Vec<String>); 2] = [("Quota", quotas), ("SCRAM credential", credentials)];
    let mut text = String::new();
    for (kind, mut list) in lists.into_iter().filter(|(_, list)| !list.is_empty()) {
        list.sort();
        text += &format!("{kind} configs for user-principal '{name}' are {}\n", list.join(", "));
    }
    Ok(text)
}

/// Formats a positive number as Java's `Double.toString` does, such as `1024.0` or `1.0E8`.
fn java_double(number: f64) -> String {
    if (1e-3..1e7).contains(&number) {
        return format!("{number:?}");
    }
    let text = format!("{number:E}");
    if text.contains('.') { text } else { text.replace('E', ".0E") }
}
