//! Reports the shared configs whose values differ between brokers, or are unknown.
//!
//! The values are in the brokers' registrations, so these conditions also cover brokers that are down.

use odradek_client::text::some_of;
use odradek_common::BrokerId;
use odradek_common::config::{STANDARD_AUTHORIZER, SharedConfig, SharingRule};
use odradek_common::security::{NodeKind, NodeName};
use odradek_common::time::Timestamp;
use odradek_metadata::shared_configs::ConfigDisagreement;
use odradek_metadata::{ConfigResource, Image};
use odradek_node::problems::ProblemKind;
use odradek_proto::admin::NodeCondition;
use parking_lot::Mutex;

/// The conditions of the last check, which tell when this controller first found each.
#[derive(Debug, Default)]
pub struct SharedConfigConditions(Mutex<Vec<NodeCondition>>);

impl SharedConfigConditions {
    pub fn check(&self, image: &Image, now: Timestamp) -> Vec<NodeCondition> {
        let mut conditions =
            Vec::from_iter(image.config_disagreements().iter().filter_map(|one| of_disagreement(image, one)));
        conditions.extend(of_unknown(image));

        let mut last = self.0.lock();
        for condition in &mut conditions {
            let earlier = last.iter().find(|earlier| earlier.message == condition.message);
            condition.since_ms = earlier.map_or(now.0, |earlier| earlier.since_ms);
        }
        last.clone_from(&conditions);
        conditions
    }
}

fn of_disagreement(
    image: &Image,
    ConfigDisagreement { config, brokers }: &ConfigDisagreement,
) -> Option<NodeCondition> {
    let name = config.name;
    let safest = config.safest(brokers.keys().map(|value| Some(value.as_str())));
    // The condition belongs to the brokers whose value is not used, or else to the minority.
    let (_, odd) = brokers.iter().min_by_key(|(value, ids)| (safest.as_ref() == Some(*value), ids.len()))?;
    let (usual, _) = brokers.iter().find(|(_, ids)| *ids != odd)?;

    let values = brokers.iter().map(|(value, ids)| format!("{} on {}", shown(value), named(ids)));
    let effect = match &safest {
        Some(value) => format!("until they agree, all of them use {}", shown(value)),
        None if *config == SharedConfig::AUTHORIZER => "a broker without it allows all access".to_owned(),
        None => "each of them uses its own".to_owned(),
    };
    let message = format!("the brokers differ in {name}: {}; {effect}", Vec::from_iter(values).join(", but "));

    let is_dynamic = |id: &&BrokerId| config.deletes() && image.config(&ConfigResource::broker(**id), name).is_some();
    let line = match *config {
        SharedConfig::AUTHORIZER => format!("{name}={STANDARD_AUTHORIZER}"),
        SharedConfig::SUPER_USERS => format!("the same {name}"),
        _ if usual.is_empty() => format!("the same {name}, or none,"),
        _ => format!("one value, such as {name}={usual},"),
    };
    let mut remedy = match brokers.values().flatten().find(is_dynamic) {
        Some(id) => format!("run `odradek config unset broker/{id} {name}`, and set it for all brokers or for topics"),
        None => format!("write {line} into the files of all brokers, and restart those that change"),
    };
    remedy += &removal_advice(image, brokers.values().flatten().copied());

    let is_security = config.rule == SharingRule::OwnSecurity;
    let kind = if is_security { ProblemKind::SecurityConfigDiffers } else { ProblemKind::ConfigDiffers };
    Some(condition(*odd.first()?, kind, name, message, remedy))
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
    let remedy =
        format!("start {} with this release{}", named(&unknown), removal_advice(image, unknown.iter().copied()));
    Some(condition(first, ProblemKind::ConfigUnknown, "", message, remedy))
}

/// A broker that never returns would otherwise keep its values for ever.
fn removal_advice(image: &Image, mut ids: impl Iterator<Item = BrokerId>) -> String {
    let down = ids.find(|id| !image.is_alive(*id));
    let advice = |id| format!("; if broker {id} is gone for good, `odradek broker unregister {id}` drops its values");
    down.map(advice).unwrap_or_default()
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
