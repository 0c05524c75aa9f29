//! Resolves host names, and checks whether a node could bind its ports and connect to its controllers. It sends no data
//! over any connection.
//!
//! A probe binds with `SO_REUSEADDR`, as the nodes do, and never listens. It therefore fails where a node would fail,
//! and does not prevent a starting node from binding its port.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::time::Instant;

use dns_lookup::{LookupError, LookupErrorKind};
use odradek_node::grpc::CONNECT_TIMEOUT;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

use super::{process, text};
use crate::facts::{Holder, Lookup, LookupFailure, PortFacts, PortState};
use crate::node::Node;

/// The state LISTEN in `/proc/net/tcp`.
const LISTENING: &str = "0A";

/// Resolves `host` with the system's resolver. Blocks without a timeout.
pub fn look_up(host: &str) -> Lookup {
    let began = Instant::now();
    let outcome = dns_lookup::lookup_host(host).map(|found| {
        let mut addresses = Vec::new();
        for address in found {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses
    });
    let failure = |error: LookupError| LookupFailure {
        reason: error.to_string().replace("failed to lookup address information: ", ""),
        is_temporary: matches!(error.kind(), LookupErrorKind::Again),
    };
    Lookup { outcome: Some(outcome.map_err(failure)), time: began.elapsed() }
}

/// Tries each address with the nodes' connect timeout. Returns the last error if all fail, and `None` if one connects.
pub fn connect_fault(addresses: &[IpAddr], port: u16) -> Option<String> {
    let mut fault = None;
    for address in addresses {
        fault = Some(TcpStream::connect_timeout(&SocketAddr::new(*address, port), CONNECT_TIMEOUT).err()?.to_string());
    }
    fault
}

pub fn is_own(address: IpAddr) -> bool {
    address.to_canonical().is_loopback() || bind(SocketAddr::new(address, 0)).is_ok()
}

/// Checks whether each of the node's listeners could bind its port. Skips a listener whose host does not resolve.
pub fn read_ports(node: &Node, lookups: &BTreeMap<String, Lookup>) -> Vec<PortFacts> {
    let each = node.sockets().into_iter().filter_map(|(listener, address)| {
        let mut addresses = match address.host.as_str() {
            "" => vec![Ipv6Addr::UNSPECIFIED.into(), Ipv4Addr::UNSPECIFIED.into()],
            "0.0.0.0" => vec![Ipv4Addr::UNSPECIFIED.into()],
            host => lookups.get(host)?.addresses().to_vec(),
        };
        // Do as a node does: try the IPv4 addresses of a name first, and skip those that this machine lacks.
        addresses.sort_by_key(|one| one.is_ipv6() && !address.host.is_empty());
        let states = addresses.iter().map(|one| state(SocketAddr::new(*one, address.port)));
        let state = states.min_by_key(|state| matches!(state, PortState::NotOfThisMachine | PortState::Failed(_)))?;
        Some(PortFacts { listener: listener.to_owned(), host: address.host, port: address.port, state })
    });
    each.collect()
}

/// Returns true if a socket listens at this port on all interfaces, and so also at a loopback address that no config
/// names.
pub fn is_on_all_interfaces(port: &PortFacts) -> bool {
    matches!(state(SocketAddr::new(Ipv4Addr::new(127, 0, 0, 254).into(), port.port)), PortState::Listening(_))
}

fn state(address: SocketAddr) -> PortState {
    match bind(address) {
        Ok(()) => PortState::Free,
        Err(Errno::ADDRINUSE) => listener(address).map_or(PortState::HeldByConnection, PortState::Listening),
        Err(Errno::ACCESS) => listener(address).map_or(PortState::Privileged, PortState::Listening),
        Err(Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT) => PortState::NotOfThisMachine,
        Err(error) => PortState::Failed(error.to_string()),
    }
}

fn bind(address: SocketAddr) -> Result<(), Errno> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = rustix::net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    rustix::net::bind(&socket, &address)
}

fn listener(address: SocketAddr) -> Option<Holder> {
    let Some(table) = text("/proc/net/tcp") else { return Some(Holder::default()) };
    let table = format!("{table}\n{}", text("/proc/net/tcp6").unwrap_or_default());
    let (user, inode) = listener_in(&table, address)?;
    let pid = process::with_descriptor(Path::new(&format!("socket:[{inode}]")));
    Some(Holder { user: Some(process::user_name(user)), ..process::holder(pid) })
}

/// Returns the user ID and the inode of the socket that listens at `wanted`. `proc_net(5)` defines the table.
fn listener_in(table: &str, wanted: SocketAddr) -> Option<(u32, &str)> {
    table.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, local, _, LISTENING, _, _, _, user, _, inode, ..] = *fields.as_slice() else { return None };
        let (address, port) = local.split_once(':')?;
        // The address is printed in words of 32 bits, in the machine's byte order.
        let words = (0..address.len()).step_by(8).map(|at| u32::from_str_radix(address.get(at..at + 8)?, 16).ok());
        let bytes: Vec<u8> = words.collect::<Option<Vec<_>>>()?.into_iter().flat_map(u32::to_ne_bytes).collect();
        let of_version_4 = <[u8; 4]>::try_from(bytes.as_slice()).map(IpAddr::from);
        let address = of_version_4.or_else(|_| <[u8; 16]>::try_from(bytes.as_slice()).map(IpAddr::from)).ok()?;
        let overlaps =
            address.is_unspecified() || wanted.ip().is_unspecified() || address.to_canonical() == wanted.ip();
        (overlaps && u16::from_str_radix(port, 16) == Ok(wanted.port())).then_some((user.parse().ok()?, inode))
    })
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_listener_is_found_at_its_address_and_by_the_wildcard() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        for wanted in [address, (Ipv4Addr::UNSPECIFIED, address.port()).into()] {
            let PortState::Listening(holder) = state(wanted) else { panic!("{wanted} is not taken") };
            assert_eq!(holder.user.unwrap().id, rustix::process::geteuid().as_raw());
        }
        assert!(matches!(state(([127, 0, 0, 2], address.port()).into()), PortState::Free));
    }
}
