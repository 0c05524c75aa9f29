//! Reports the shared configs whose values differ between brokers, are unknown, or have lost their line.
//!
//! The values are in the brokers' registrations, so these conditions also cover brokers that are down. A remedy never
//! names a value, or an order of steps, that deletes more than the values in force.

use odradek_client::text::some_of;
use odradek_common::BrokerId;
use odradek_common::config::{SHARED_CONFIGS, STANDARD_AUTHORIZER, SharedConfig, SharingRule};
use odradek_common::security::{NodeKind, NodeName};
use odradek_common::time::Timestamp;
use odradek_metadata::shared_configs::{ConfigDisagreement, kept_value};
use odradek_metadata::{ConfigResource, Image};
use odradek_node::problems::ProblemKind;
use odradek_proto::admin::NodeCondition;
use parking_lot::Mutex;

/// While no policy applies, either one would delete more, so the user has to choose.
const POLICY_REMEDY: &str = "write the log.cleanup.policy that your topics need into the files of all brokers, and restart \
                             those that change; in topics without a cleanup.policy, `delete` then removes all records \
                             older than the retention, and `compact` all but the last record of each key";

/// The conditions of the last check, which tell when this controller first found each.
#[derive(Debug, Default)]
pub struct SharedConfigConditions(Mutex<Vec<NodeCondition>>);

impl SharedConfigConditions {
    pub fn check(&self, image: &Image, now: Timestamp) -> Vec<NodeCondition> {
        let mut conditions =
            Vec::from_iter(image.config_disagreements().iter().filter_map(|one| of_disagreement(image, one)));
        conditions.extend(SHARED_CONFIGS.iter().filter_map(|config| of_kept(image, *config)));
        conditions.extend(of_unknown(image));
        conditions.extend(of_unguarded(image));

        let mut last = self.0.lock();
        for condition in &mut conditions {
            let earlier = last.iter().find(|earlier| earlier.message == condition.message);
            condition.since_ms = earlier.map_or(now.0, |earlier| earlier.since_ms);
        }
        last.clone_from(&conditions);
        conditions
    }
}

fn of_disagreement(image: &Image, disagreement: &ConfigDisagreement) -> Option<NodeCondition> {
    let ConfigDisagreement { config, brokers } = disagreement;
    let name = config.name;
    let safest = config.safest(brokers.keys().map(|value| Some(value.as_str())));
    // The condition belongs to the brokers whose value is not used, or else to the minority.
    let (_, odd) = brokers.iter().min_by_key(|(value, ids)| (safest.as_ref() == Some(*value), ids.len()))?;

    let values = brokers.iter().map(|(value, ids)| format!("{} on {}", shown(value), named(ids)));
    let effect = match &safest {
        Some(value) => format!("until they agree, all of them use {}", shown(value)),
        None if *config == SharedConfig::AUTHORIZER => "a broker without it may allow all access".to_owned(),
        None => "each of them uses its own".to_owned(),
    };
    let message = format!("the brokers differ in {name}: {}; {effect}", Vec::from_iter(values).join(", but "));

    let is_security = config.rule == SharingRule::OwnSecurity;
    let order = if is_security { "or" } else { "only then" };
    let mut remedy = remedy_for(image, disagreement, safest.as_deref());
    if let Some(id) = brokers.values().flatten().find(|id| !image.is_alive(**id)) {
        remedy += &format!("; {order}, if broker {id} is gone for good, run `odradek broker unregister {id}`");
    }

    let kind = if is_security { ProblemKind::SecurityConfigDiffers } else { ProblemKind::ConfigDiffers };
    Some(condition(*odd.first()?, kind, name, message, remedy))
}

fn remedy_for(
    image: &Image,
    ConfigDisagreement { config, brokers }: &ConfigDisagreement,
    safest: Option<&str>,
) -> String {
    let name = config.name;
    let write = |line: String| format!("write {line} into the files of all brokers, and restart those that change");
    if *config == SharedConfig::AUTHORIZER {
        // Spreading the authorizer of a broker that was only a trial would lock out all clients.
        if image.admits_missing_authorizers()
            && let Some(ids) = brokers.get(STANDARD_AUTHORIZER)
            && ids.iter().all(|id| !image.is_alive(*id))
        {
            return format!("start {} again, without {name} unless the cluster is moving to ACLs", named(ids));
        }
        return write(format!("{name}={STANDARD_AUTHORIZER}"));
    }
    if !config.deletes() && brokers.contains_key("") {
        return write(format!("the same {name}, or none,"));
    }
    let Some(value) = safest else { return write(format!("the same {name}")) };
    let Some(holders) = brokers.get(value) else { return POLICY_REMEDY.to_owned() };

    let is_dynamic = |id: &BrokerId| config.deletes() && image.config(&ConfigResource::broker(*id), name).is_some();
    if holders.iter().all(is_dynamic)
        && let Some(id) = holders.first()
    {
        return format!(
            "run `odradek config set brokers {name}={value}`, and only then `odradek config unset broker/{id} {name}`"
        );
    }
    match brokers.values().flatten().find(|id| is_dynamic(id) && !holders.contains(id)) {
        Some(id) => format!("run `odradek config unset broker/{id} {name}`"),
        None => write(format!("{name}={value}")),
    }
}

/// Reports the brokers for which the controller keeps an earlier value, unless a dynamic config overrides it.
fn of_kept(image: &Image, config: SharedConfig) -> Option<NodeCondition> {
    let name = config.name;
    let keeping = image.brokers().filter(|broker| image.broker_config(broker.id, name).is_none());
    let (ids, values): (Vec<BrokerId>, Vec<&str>) =
        keeping.filter_map(|broker| Some((broker.id, kept_value(&broker.features, config)?))).unzip();
    let value = config.safest(values.into_iter().map(Some))?;

    let brokers = named(&ids);
    let missing = format!("the line {name}={value} was in use, but is missing on {brokers}");
    let (message, remedy) = if config.rule == SharingRule::CommonPolicies {
        (format!("{missing}; no default cleanup policy applies there"), POLICY_REMEDY.to_owned())
    } else {
        (
            format!("{missing}; it stays in force, because the default would delete more"),
            format!("write {name}={value} into the config of {brokers}, and restart each"),
        )
    };
    Some(condition(*ids.first()?, ProblemKind::ConfigDiffers, name, message, remedy))
}

/// Brokers of release 0.6.0 use their own values, so nothing is suspended while there are only those.
fn of_unknown(image: &Image) -> Option<NodeCondition> {
    let unknown = Vec::from_iter(image.brokers_with_unknown_configs());
    if unknown.len() == image.brokers().count() {
        return None;
    }
    let first = *unknown.first()?;
    let message = format!(
        "the defaults of {} are unknown, so the other brokers do not delete, compact or expire anything by the \
         defaults in their files",
        named(&unknown)
    );
    let mut remedy = format!("start {} with this release", named(&unknown));
    if let Some(id) = unknown.iter().find(|id| !image.is_alive(**id)) {
        remedy += &format!(
            "; if broker {id} is gone for good, give the other brokers the retention configs of its file, and only \
             then run `odradek broker unregister {id}`"
        );
    }
    Some(condition(first, ProblemKind::ConfigUnknown, "", message, remedy))
}

/// A broker still runs without `ssl.client.auth` after a rolling restart has added it to the others.
fn of_unguarded(image: &Image) -> Option<NodeCondition> {
    let admissions = Vec::from_iter(image.broker_admissions());
    let is_required = |listener: &&String| admissions.iter().any(|(_, other)| other.mutual.contains(*listener));
    let (id, listener) =
        admissions.iter().find_map(|(id, own)| Some((*id, own.unguarded.iter().find(is_required)?)))?;
    let message = format!("broker {id} admits anybody on {listener}, where other brokers require a certificate");
    let remedy = format!("write ssl.client.auth=required into the file of broker {id}, and restart it");
    Some(condition(BrokerId(id), ProblemKind::SecurityConfigDiffers, "ssl.client.auth", message, remedy))
}

fn condition(broker: BrokerId, kind: ProblemKind, subject: &str, message: String, remedy: String) -> NodeCondition {
    NodeCondition {
        node: NodeName { kind: NodeKind::Broker, id: broker.0 }.to_string(),
        event: kind.event().to_owned(),
        subject: subject.to_owned(),
        message,
        remedy,
        since_ms: 0,
    }
}

fn named(ids: &[BrokerId]) -> String {
    format!("{} {}", if ids.len() == 1 { "broker" } else { "brokers" }, some_of(ids))
}

fn shown(value: &str) -> &str {
    if value.is_empty() { "none" } else { value }
}

#[cfg(test)]
mod tests {
    use odradek_common::config::BrokerConfig;
    use odradek_metadata::ResourceType;
    use odradek_metadata::proto::record::Kind;
    use odradek_metadata::proto::{ConfigRecord, FeatureRange, Record, RegisterBrokerRecord};
    use odradek_metadata::shared_configs::shared_features;

    use super::*;

    const RETENTION: &str = "log.retention.ms";

    fn replay(image: &mut Image, kind: Kind) {
        image.replay(&Record { kind: Some(kind) }, 1).expect("it fits");
    }

    fn image_of(files: &[&str]) -> Image {
        let mut image = Image::new();
        for (broker_id, lines) in (1..).zip(files) {
            let text = format!("node.id=1\ncontroller.quorum.voters=101@localhost:9093\nlog.dirs=d\n{lines}\n");
            let (file, _) = BrokerConfig::load(&text, "test.properties", &[]).expect("a valid file");
            let features = shared_features(&file).map(|name| FeatureRange { name, min_level: 0, max_level: 1 });
            let broker = RegisterBrokerRecord {
                broker_id,
                incarnation_id: vec![7; 16],
                features: features.collect(),
                ..RegisterBrokerRecord::default()
            };
            replay(&mut image, Kind::RegisterBroker(broker));
        }
        image
    }

    fn check(image: &Image, expected: &str) {
        let conditions = SharedConfigConditions::default().check(image, Timestamp(0));
        assert_eq!(conditions.len(), 1, "{conditions:?}");
        assert!(conditions[0].remedy.starts_with(expected), "{conditions:?}");
    }

    #[test]
    fn a_remedy_names_no_value_that_deletes_more() {
        check(&image_of(&["log.cleanup.policy=compact", "", ""]), POLICY_REMEDY);
        check(&image_of(&["log.cleanup.policy=compact,delete", ""]), "write log.cleanup.policy=delete into");
        let three = ["log.retention.hours=720", "log.retention.hours=2160", ""];
        check(&image_of(&three), "write log.retention.ms=7776000000 into");
        let own = ["log.message.timestamp.type=LogAppendTime", "", ""];
        check(&image_of(&own), "write the same log.message.timestamp.type into");
    }

    #[test]
    fn the_dynamic_retention_of_one_broker_is_unset_only_when_others_have_it() {
        for (other, value, expected) in [
            ("", "-1", "run `odradek config set brokers log.retention.ms=-1`, and only then"),
            ("", "5", "run `odradek config unset broker/1 log.retention.ms`"),
            ("log.retention.ms=-1", "-1", "write log.retention.ms=-1 into"),
        ] {
            let mut image = image_of(&["", other, ""]);
            let record = ConfigRecord {
                resource_type: ResourceType::Broker.code().into(),
                resource_name: "1".to_owned(),
                name: RETENTION.to_owned(),
                value: Some(value.to_owned()),
            };
            replay(&mut image, Kind::Config(record));
            check(&image, expected);
        }
    }
}
