//! The configs of the schema registry: its listener, and the subject name strategies of topics.
//!
//! The schema registry has no security settings of its own. It uses those of one of the broker's listeners, so that
//! users, key stores and dynamic changes apply to both.

use super::listener::{HostPort, Listener};
use super::node::confined;
use super::reader::ConfigReader;

const LISTENER: &str = "odradek.registry.listener";

/// The HTTP listener of the schema registry, from `odradek.registry.listener`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegistryListener {
    /// The address to bind. An empty host means all interfaces, and port 0 lets the OS pick a free port.
    pub address: HostPort,
    /// The name of the broker listener whose TLS and authentication settings the schema registry uses.
    pub listener: String,
    pub has_tls: bool,
}

impl RegistryListener {
    pub(super) fn read(reader: &mut ConfigReader<'_>, listeners: &[Listener], inter_broker: &str) -> Option<Self> {
        let text = reader.text(LISTENER).filter(|text| !text.is_empty())?;
        let (name, address) = text.split_once("://").unwrap_or(("", text));
        let name = name.to_ascii_uppercase();
        let address = address.trim_end_matches('/').parse::<HostPort>();
        let address = address.map_err(|problem| reader.refuse(LISTENER, problem)).ok()?;
        let mut address = confined(reader, address);
        if address.host == "0.0.0.0" {
            address.host.clear();
        }

        // Unless a listener is named, use the most secure client listener, or the first among equals. The inter-broker
        // listener is the last resort, so that clients keep their own permissions.
        let rank = |it: &&Listener| (it.name != inter_broker, it.protocol.has_tls(), it.protocol.has_sasl());
        let named = listeners.iter().find(|listener| listener.name == name);
        let chosen = named.or_else(|| listeners.iter().rev().max_by_key(rank))?;
        let has_tls = chosen.protocol.has_tls();

        let scheme = if has_tls { "HTTPS" } else { "HTTP" };
        if named.is_none() && !name.is_empty() && name != scheme {
            let names = Vec::from_iter(listeners.iter().map(|listener| listener.name.as_str())).join(", ");
            let problem = format!(
                "the registry takes the TLS and authentication settings of one of `listeners`: write NAME://{address} \
                 with one of {names}, or only {address} for {} ({scheme})",
                chosen.name
            );
            reader.refuse(LISTENER, problem);
        }

        let is_same = |it: &&Listener| address.port != 0 && it.address == address;
        if let Some(same) = listeners.iter().find(is_same) {
            reader.refuse(LISTENER, format!("needs a port of its own, and {same} has this one"));
        }
        Some(Self { address, listener: chosen.name.clone(), has_tls })
    }

    pub fn url(&self, host: &str, port: u16) -> String {
        let scheme = if self.has_tls { "https" } else { "http" };
        format!("{scheme}://{}", HostPort::text(host, port))
    }
}

/// The subject name strategy, from `confluent.key.subject.name.strategy` or `confluent.value.subject.name.strategy`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SubjectStrategy {
    /// The subject is `TOPIC-key` or `TOPIC-value`.
    #[default]
    Topic,
    /// The subject is the fully qualified name of the record's type.
    Record,
    /// The subject is `TOPIC-` followed by the fully qualified name of the record's type.
    TopicAndRecord,
}

#[cfg(test)]
mod tests {
    use crate::config::BrokerConfig;

    const TWO: &str = "listeners=A://:1,B://:2\nlistener.security.protocol.map=A:PLAINTEXT,B:PLAINTEXT\n\
                       inter.broker.listener.name=A";

    fn read(value: &str, more: &str) -> String {
        let text = format!("node.id=1\ncontroller.quorum.voters=9@c:1\nodradek.registry.listener={value}\n{more}");
        match BrokerConfig::load(&text, "f", &[]).map(|loaded| loaded.0.schema_registry) {
            Ok(Some(it)) => format!("{} {}", it.listener, it.url(&it.address.host, it.address.port)),
            Ok(None) => "off".to_owned(),
            Err(errors) => errors.to_string(),
        }
    }

    #[test]
    fn the_registry_follows_a_listener_of_clients() {
        for (value, more, expected) in [
            ("", "", "off"),
            (":8081", "listeners=PLAINTEXT://:9092", "PLAINTEXT http://:8081"),
            ("http://0.0.0.0:8081/", "", "PLAINTEXT http://:8081"),
            ("[::1]:0", TWO, "B http://[::1]:0"),
            ("a://h:8081", TWO, "A http://h:8081"),
            ("https://:8081", TWO, "write NAME://:8081 with one of A, B, or only :8081 for B (HTTP)"),
            ("8081", "", "`8081` is not HOST:PORT"),
            (":9092", "", "needs a port of its own"),
        ] {
            let found = read(value, more);
            assert!(found.contains(expected), "{value}: {found}");
        }
    }
}
