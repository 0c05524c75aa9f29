//! Addresses in configs: `PLAINTEXT://host:port` (listeners), `1@host:port` (voters), `host:port` (bootstrap servers).

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

/// Why an address, or a list of listeners or controllers, cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error("`{text}` is not {form}")]
    Malformed { text: String, form: &'static str },
    #[error("`{0}` has no port from 0 to 65535")]
    NoPort(String),
    #[error("`{host}` is not a valid host name: {unfit:?} is not allowed")]
    InvalidHost { host: String, unfit: char },
    #[error("each listener must have a different name, and {0} appears twice")]
    SameName(String),
    #[error("each listener must have a different port, and {0} has that of {1}")]
    SamePort(Box<Listener>, Box<Listener>),
    #[error("{0} shares its id, address or directory id with another controller")]
    SameController(String),
    #[error(
        "no protocol is known for listener {0}: add {0}:PLAINTEXT (or :SSL, :SASL_SSL) to listener.security.protocol.map"
    )]
    NoProtocol(String),
}

impl AddressError {
    pub(crate) fn malformed(text: &str, form: &'static str) -> Self {
        Self::Malformed { text: text.to_owned(), form }
    }
}

/// A host name or IP address with a port.
///
/// IPv6 addresses are written in brackets: `[::1]:9092`. As in Kafka, they are also accepted without brackets, which is
/// what a template such as `$(POD_IP):9092` produces.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct HostPort {
    /// The host name or IP address, without brackets. In a listener, an empty host means all interfaces.
    pub host: String,
    /// In a listener, 0 means a free port chosen by the system.
    pub port: u16,
}

impl HostPort {
    /// Formats `host:port`, with brackets around an IPv6 address. The port is generic because protocol messages use
    /// various integer types.
    pub fn text(host: &str, port: impl fmt::Display) -> String {
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    /// Returns true if the host is the wildcard address `0.0.0.0` or `::`, in any notation.
    pub fn is_unspecified(&self) -> bool {
        self.host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_unspecified())
    }

    /// Returns true if the host is `localhost` or a loopback address, which other machines cannot reach.
    pub fn is_loopback(&self) -> bool {
        self.host.eq_ignore_ascii_case("localhost")
            || self.host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
    }
}

impl FromStr for HostPort {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let wrong = || AddressError::malformed(text, "HOST:PORT");
        let (host, port) = text.trim().rsplit_once(':').ok_or_else(wrong)?;
        let port = port.parse().map_err(|_| AddressError::NoPort(text.to_owned()))?;
        let host = match host.strip_prefix('[') {
            Some(address) => address.strip_suffix(']').ok_or_else(wrong)?,
            None if host.parse::<Ipv6Addr>().is_ok() => host,
            None if host.contains([':', '/', '@', ' ']) => return Err(wrong()),
            None => host,
        };
        if let Some(unfit) = host.chars().find(|letter| !is_of_host(*letter)) {
            return Err(AddressError::InvalidHost { host: host.to_owned(), unfit });
        }
        Ok(Self { host: host.to_owned(), port })
    }
}

/// Returns true if `letter` is allowed in a host. `:` and `%` occur in IPv6 addresses.
fn is_of_host(letter: char) -> bool {
    letter.is_alphanumeric() || matches!(letter, '.' | '-' | '_' | ':' | '%')
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Self::text(&self.host, self.port))
    }
}

/// How a listener's connections are protected.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum SecurityProtocol {
    Plaintext,
    Ssl,
    SaslPlaintext,
    SaslSsl,
}

impl SecurityProtocol {
    /// All protocols, in the order of their IDs.
    const ALL: [Self; 4] = [Self::Plaintext, Self::Ssl, Self::SaslPlaintext, Self::SaslSsl];

    pub fn with(has_tls: bool, has_sasl: bool) -> Self {
        match (has_tls, has_sasl) {
            (false, false) => Self::Plaintext,
            (true, false) => Self::Ssl,
            (false, true) => Self::SaslPlaintext,
            (true, true) => Self::SaslSsl,
        }
    }

    pub fn has_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    pub fn has_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }

    /// Returns the ID used in Kafka's protocol and in the metadata.
    pub fn id(self) -> i16 {
        self as i16
    }

    pub fn from_id(id: i16) -> Option<Self> {
        Self::ALL.into_iter().find(|protocol| protocol.id() == id)
    }

    /// Returns Kafka's name for the protocol, such as `SASL_SSL`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Plaintext => "PLAINTEXT",
            Self::Ssl => "SSL",
            Self::SaslPlaintext => "SASL_PLAINTEXT",
            Self::SaslSsl => "SASL_SSL",
        }
    }
}

impl FromStr for SecurityProtocol {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        Self::ALL
            .into_iter()
            .find(|protocol| protocol.name().eq_ignore_ascii_case(text.trim()))
            .ok_or_else(|| AddressError::malformed(text, "one of PLAINTEXT, SSL, SASL_PLAINTEXT, SASL_SSL"))
    }
}

/// An address that a node listens on or advertises.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Listener {
    /// The listener name in upper case, such as `PLAINTEXT` or `CONTROLLER`.
    pub name: String,
    pub address: HostPort,
    pub protocol: SecurityProtocol,
}

impl Listener {
    /// Returns the address to bind, given `all` listeners of the node.
    ///
    /// As in Java, `0.0.0.0` and an empty host both mean all IPv4 and IPv6 addresses. They mean only IPv4 if another
    /// listener has an IPv6 address on the same port.
    pub fn bind_address(&self, all: &[Listener]) -> HostPort {
        let HostPort { host, port } = &self.address;
        let is_shared =
            *port != 0 && all.iter().any(|other| other.address.port == *port && other.address.host.contains(':'));
        let host = match host.as_str() {
            "" | "0.0.0.0" if is_shared => "0.0.0.0",
            "0.0.0.0" => "",
            host => host,
        };
        HostPort { host: host.to_owned(), port: *port }
    }
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.name, self.address)
    }
}

/// A controller of the quorum, `1@host:port`.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Voter {
    pub id: i32,
    pub address: HostPort,
}

impl Voter {
    /// Returns this voter with the address at which to connect to it. An address in the local config (`configured`)
    /// takes precedence over the registered one, unless the controller has since changed its address (`has_moved`).
    pub fn reached_at(self, has_moved: bool, configured: &[Voter]) -> Self {
        configured.iter().find(|voter| voter.id == self.id && !has_moved).cloned().unwrap_or(self)
    }
}

impl FromStr for Voter {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let wrong = || AddressError::malformed(text, "ID@HOST:PORT, as 1@controller1.example.com:9093");
        let (id, address) = text.trim().split_once('@').ok_or_else(wrong)?;
        let id = id.parse().ok().filter(|id| *id >= 0).ok_or_else(wrong)?;
        let address = controller_address(address)?;
        if address.host.is_empty() || address.port == 0 {
            return Err(wrong());
        }
        Ok(Self { id, address })
    }
}

/// Parses `HOST:PORT`. As in Kafka, a listener name prefix such as `CONTROLLER://` is accepted and ignored.
pub(super) fn controller_address(text: &str) -> Result<HostPort, AddressError> {
    text.split_once("://").map_or(text, |(_, address)| address).parse()
}

/// Parses `listener.security.protocol.map`: `NAME:PROTOCOL,...`.
pub(super) fn protocol_map(text: &str) -> Result<Vec<(String, SecurityProtocol)>, AddressError> {
    super::definition::items(text)
        .map(|item| {
            let (name, protocol) = item
                .split_once(':')
                .ok_or_else(|| AddressError::malformed(item, "LISTENER:PROTOCOL, as CLIENTS:PLAINTEXT"))?;
            Ok((name.trim().to_ascii_uppercase(), protocol.parse()?))
        })
        .collect()
}

/// Parses `listeners` or `advertised.listeners`. `may_share_port` allows several listeners with the same address, which
/// is valid for advertised listeners. `protocol_of` maps a listener name to its protocol.
pub(super) fn listeners(
    text: &str,
    may_share_port: bool,
    protocol_of: impl Fn(&str) -> Result<SecurityProtocol, AddressError>,
) -> Result<Vec<Listener>, AddressError> {
    let mut parsed: Vec<Listener> = Vec::new();
    for item in super::definition::items(text) {
        let (name, address) = item
            .split_once("://")
            .ok_or_else(|| AddressError::malformed(item, "NAME://HOST:PORT, as PLAINTEXT://:9092"))?;
        let name = name.to_ascii_uppercase();
        let listener = Listener { address: address.parse()?, protocol: protocol_of(&name)?, name };
        if parsed.iter().any(|other| other.name == listener.name) {
            return Err(AddressError::SameName(listener.name));
        }
        let clashes = |other: &&Listener| other.address == listener.address && other.address.port != 0;
        if let Some(other) = parsed.iter().find(clashes).filter(|_| !may_share_port) {
            return Err(AddressError::SamePort(other.clone().into(), listener.into()));
        }
        parsed.push(listener);
    }
    Ok(parsed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_and_written_alike() {
        for text in ["localhost:9092", "[::1]:9092", ":9092", "10.0.0.1:0"] {
            assert_eq!(text.parse::<HostPort>().map(|address| address.to_string()), Ok(text.to_owned()));
        }
        for text in [
            "",
            "localhost",
            "localhost:",
            "localhost:70000",
            "::1",
            "fd00::7",
            "[::1:9092",
            "a b:1",
            "a/b:1",
            "\"a\":1",
            "{a}:1",
        ] {
            assert!(text.parse::<HostPort>().is_err(), "{text}");
        }
    }

    #[test]
    fn an_ipv6_address_without_brackets_ends_at_the_last_colon() {
        assert_eq!("fd00::7:9092".parse::<HostPort>().expect("valid").to_string(), "[fd00::7]:9092");
    }

    #[test]
    fn a_wildcard_binds_both_families_unless_ipv6_has_its_own_listener() {
        for (text, expected) in [
            ("A://:1,B://0.0.0.0:2,C://[::]:3,D://h:4", ":1 :2 [::]:3 h:4"),
            ("A://0.0.0.0:1,B://[::1]:1,C://:2,D://[::1]:2", "0.0.0.0:1 [::1]:1 0.0.0.0:2 [::1]:2"),
            ("A://:0,B://[::1]:0", ":0 [::1]:0"),
        ] {
            let all = listeners(text, false, |_| Ok(SecurityProtocol::Plaintext)).expect("valid");
            let bound = Vec::from_iter(all.iter().map(|listener| listener.bind_address(&all).to_string()));
            assert_eq!(bound.join(" "), expected);
        }
    }

    #[test]
    fn voters_need_an_id_a_host_and_a_port() {
        let voter: Voter = "3@c.example.com:9093".parse().expect("valid");
        assert_eq!((voter.id, voter.address.to_string().as_str()), (3, "c.example.com:9093"));
        for text in ["c:9093", "-1@c:9093", "x@c:9093", "1@:9093", "1@c:0", "1@c"] {
            assert!(text.parse::<Voter>().is_err(), "{text}");
        }
    }

    #[test]
    fn listeners_have_different_names_and_ports() {
        let plain = |_: &str| Ok(SecurityProtocol::Plaintext);
        assert_eq!(listeners("plaintext://:9092, B://h:9093", false, plain).expect("valid").len(), 2);
        for text in ["A://:1,A://:2", "A://:1,B://:1", "A:9092", "A://9092"] {
            assert!(listeners(text, false, plain).is_err(), "{text}");
        }
        assert!(listeners("A://h:1,B://h:1", true, plain).is_ok());
        assert!(protocol_map("A").is_err());
        assert!(protocol_map("A:TLS").is_err());
        assert_eq!(protocol_map("a:ssl").expect("valid"), [("A".to_owned(), SecurityProtocol::Ssl)]);
    }
}
