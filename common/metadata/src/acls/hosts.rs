//! The hosts of ACLs: `*`, an address, or a range in CIDR notation (KIP-1276).
//!
//! Hosts are compared as addresses, so every spelling of one matches. Kafka compares text, and matches only Java's
//! spelling. A host name matches no client. A range must not be IPv4-mapped. An IPv4 client on an IPv6 socket counts as
//! IPv4.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

/// An address range encoded as a prefix tree key: the address family, then one byte for each bit of the network prefix.
/// The key of `*` is empty. A range contains an address if its key is a prefix of the address's key.
pub(super) struct HostKey {
    bytes: [u8; 129],
    length: usize,
}

impl HostKey {
    pub fn of_address(address: IpAddr) -> Self {
        let (family, bits, length) = match address.to_canonical() {
            IpAddr::V4(address) => (4, u128::from(address.to_bits()) << 96, 32),
            IpAddr::V6(address) => (6, address.to_bits(), 128),
        };
        let mut bytes = [family; 129];
        for (index, byte) in bytes[1..=length].iter_mut().enumerate() {
            *byte = (bits >> (127 - index)) as u8 & 1;
        }
        Self { bytes, length: 1 + length }
    }

    /// Parses an ACL's host. Returns `None` if it can match no client.
    pub fn of_acl(host: &str) -> Option<Self> {
        if host == "*" {
            return Some(Self { bytes: [0; 129], length: 0 });
        }
        let range = host_range(host)?;
        Some(Self { length: 1 + usize::from(range.prefix_len()), ..Self::of_address(range.addr()) })
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// Parses any spelling of an IP address. An IPv4-mapped address becomes IPv4.
pub fn host_address(text: &str) -> Option<IpAddr> {
    let text = text.strip_prefix('[').and_then(|inner| inner.strip_suffix(']')).unwrap_or(text);
    match text.split_once('%') {
        // Java appends the zone to a link-local address, but client addresses here have none.
        Some((address, _)) => address.parse().ok().filter(Ipv6Addr::is_unicast_link_local).map(IpAddr::V6),
        None => text.parse().ok().map(|address: IpAddr| address.to_canonical()),
    }
}

/// Returns the addresses that an ACL's host names, or `None` for `*` and for a host that matches no client.
pub fn host_range(host: &str) -> Option<IpNet> {
    parse_range(host).or_else(|| host_address(host).map(IpNet::from))
}

/// Returns true if an ACL with this host applies to nobody, as with a host name.
pub fn matches_no_client(host: &str) -> bool {
    HostKey::of_acl(host).is_none()
}

/// Returns true if two hosts are the same text, or spell the same address or range.
pub fn is_same_host(one: &str, other: &str) -> bool {
    one == other || host_range(one).is_some_and(|range| Some(range) == host_range(other))
}

/// Formats an address as Java prints it, which is the only spelling that matches in Kafka.
pub fn host_text(address: IpAddr) -> String {
    match address.to_canonical() {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => address.segments().map(|segment| format!("{segment:x}")).join(":"),
    }
}

/// Formats the range that contains `address` and whose [`HostKey`] has this length.
pub(super) fn range_text(address: IpAddr, key_length: usize) -> String {
    let bits = key_length.checked_sub(1).and_then(|bits| u8::try_from(bits).ok());
    match bits.and_then(|bits| IpNet::new(address.to_canonical(), bits).ok()) {
        None => "*".to_owned(),
        Some(range) if range.prefix_len() == range.max_prefix_len() => host_text(address),
        Some(range) => range.trunc().to_string(),
    }
}

/// The error for an ACL host that contains a slash but is not a valid CIDR range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("write a range as 192.168.0.0/24 or 2001:db8::/32, and an IPv4 range in IPv4 notation")]
pub struct InvalidRange;

/// Checks a host that contains a slash.
pub fn check_range(host: &str) -> Result<(), InvalidRange> {
    parse_range(host).map(drop).ok_or(InvalidRange)
}

/// Parses a CIDR range as Kafka does: bits after the network prefix are ignored, and numbers with leading zeros are
/// decimal.
fn parse_range(host: &str) -> Option<IpNet> {
    let (address, bits) = host.split_once('/')?;
    if address.contains(':') {
        let address = address.strip_prefix('[').and_then(|inner| inner.strip_suffix(']')).unwrap_or(address);
        let address = address.parse::<Ipv6Addr>().ok().filter(|address| address.to_ipv4_mapped().is_none())?;
        return IpNet::new(address.into(), bits.parse().ok()?).ok();
    }
    let number = |text: &str, digits_max: usize| {
        text.parse::<u8>().ok().filter(|_| text.len() <= digits_max && !text.starts_with('+'))
    };
    let octets: Vec<u8> = address.splitn(5, '.').map(|octet| number(octet, 3)).collect::<Option<_>>()?;
    IpNet::new(Ipv4Addr::from(<[u8; 4]>::try_from(octets).ok()?).into(), number(bits, 2)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_match_as_addresses() {
        for (host, address, expected) in [
            ("*", "::1", true),
            ("10.0.0.1", "10.0.0.1", true),
            ("10.0.0.1", "::ffff:10.0.0.1", true),
            ("10.0.0.1", "10.0.0.2", false),
            ("010.0.0.1", "10.0.0.1", false),
            ("::ffff:10.0.0.1", "10.0.0.1", true),
            ("0:0:0:0:0:FFFF:a00:1", "10.0.0.1", true),
            ("localhost", "127.0.0.1", false),
            ("0:0:0:0:0:0:0:1", "::1", true),
            ("::1", "::1", true),
            ("[::0001]", "::1", true),
            ("::1", "::2", false),
            ("FE80::1%eth0", "fe80::1", true),
            ("2001:db8:0:0:0:0:0:a", "2001:db8::a", true),
            ("2001:DB8:0:0:0:0:0:A", "2001:db8::a", true),
            ("fe80:0:0:0:0:0:0:1%2", "fe80::1", true),
            ("10.0.0.1%2", "10.0.0.1", false),
            ("10.0.0.0/24", "10.0.0.0", true),
            ("10.0.0.0/24", "::ffff:10.0.0.255", true),
            ("10.0.0.0/24", "10.0.1.0", false),
            ("010.0.0.77/08", "10.9.9.9", true),
            ("0.0.0.0/0", "8.8.8.8", true),
            ("0.0.0.0/0", "::1", false),
            ("::/0", "8.8.8.8", false),
            ("::1/128", "::1", true),
            ("2001:DB8::/33", "2001:db8:7fff::1", true),
            ("2001:DB8::/33", "2001:db8:8000::1", false),
        ] {
            let key = HostKey::of_address(address.parse().expect("an address"));
            let matches = HostKey::of_acl(host).is_some_and(|range| key.as_bytes().starts_with(range.as_bytes()));
            assert_eq!(matches, expected, "{host} and {address}");
        }
    }

    #[test]
    fn spellings_of_one_host_are_the_same() {
        for (one, other, expected) in [
            ("::1", "0:0:0:0:0:0:0:1", true),
            ("::ffff:10.0.0.1", "10.0.0.1", true),
            ("2001:DB8::/32", "2001:db8:0::/32", true),
            ("gateway", "gateway", true),
            ("gateway", "router", false),
            ("10.0.0.1", "10.0.0.0/8", false),
            ("*", "10.0.0.1", false),
        ] {
            assert_eq!(is_same_host(one, other), expected, "{one} and {other}");
        }
    }

    #[test]
    fn malformed_ranges_are_refused() {
        let v4 = ["/", "10.0.0.0/", "10.0.0.0/33", "10.0.0/8", "10.0.0.0.0/8", "256.0.0.0/8", "10.0.0.0/+8", "a/8"];
        for host in v4.into_iter().chain(["::/129", "::/-1", "::ffff:10.0.0.0/104", "g::/8", "10.0.0.0/8/8"]) {
            assert!(check_range(host).is_err(), "{host}");
        }
    }
}
