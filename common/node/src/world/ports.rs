//! Binds and connects TCP sockets so that a restarted node gets its port back.
//!
//! The kernel takes the local ports of outgoing connections from its ephemeral range. The port of a stopped node in that range
//! can go to any connection, even to an attempt to reach that node, which then connects to itself.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::names;

/// Another program's closed connection holds its port for 60 s (TIME_WAIT).
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(70);
/// A listener belongs to a process that is about to end, or to one that keeps the port.
const LISTENER_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval of the checks for a free port and for a stop. It does not grow, because a start waits for the port.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time after which the next address of a host is tried beside the earlier ones.
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);
/// The addresses of a host with many are tried more quickly, so that all attempts begin within this time.
const ATTEMPT_DELAYS_MAX: Duration = Duration::from_millis(400);

static IS_STOPPING: AtomicBool = AtomicBool::new(false);

/// Ends all waits for a port, because the process stops.
pub fn stop_waiting_for_ports() {
    IS_STOPPING.store(true, Ordering::Relaxed);
}

/// Listens on the first usable address of a host. Retries while a connection holds the port.
pub(super) async fn bind(host: &str, port: u16, backlog: u32) -> io::Result<TcpListener> {
    let addresses = tokio::select! {
        biased;
        addresses = local_addresses(host, port) => addresses?,
        () = stopping() => return Err(io::Error::other(format!("the process stops before {host} is resolved"))),
    };
    let first = bind_within(LISTENER_TIMEOUT, &addresses, backlog).await;
    if !is_in_use(&first) || has_listener(&addresses).await {
        return first;
    }
    tracing::warn!(
        event = "port.busy",
        port,
        "a connection of another program holds the port; retrying for {} s. Choose a port outside \
         net.ipv4.ip_local_port_range",
        CONNECTION_TIMEOUT.as_secs()
    );
    let listener = bind_within(CONNECTION_TIMEOUT, &addresses, backlog).await?;
    tracing::info!(event = "port.bound", port, "the port is free again");
    Ok(listener)
}

/// The addresses that a listener tries, in their order.
async fn local_addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if host.is_empty() {
        // The second one serves a kernel without IPv6.
        return Ok(vec![(Ipv6Addr::UNSPECIFIED, port).into(), (Ipv4Addr::UNSPECIFIED, port).into()]);
    }
    let mut addresses = names::addresses(host, port).await?;
    // Java binds a name's IPv4 address, and its clients try that first.
    addresses.sort_by_key(SocketAddr::is_ipv6);
    Ok(addresses)
}

async fn stopping() {
    while !IS_STOPPING.load(Ordering::Relaxed) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Connects to the first address of a host that accepts.
pub(super) async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    first_connected(&names::addresses(host, port).await?, connect_address).await
}

async fn connect_address(address: SocketAddr) -> io::Result<TcpStream> {
    refuse_loop(socket_for(address)?.connect(address).await?)
}

/// Starts an attempt for each address in turn, when the one before has failed or is slow. Returns the first connection, or
/// else the error of the last address.
pub(super) async fn first_connected<A: Copy, T, F: Future<Output = io::Result<T>>>(
    addresses: &[A],
    attempt: impl Fn(A) -> F,
) -> io::Result<T> {
    let delay = ATTEMPT_DELAY.min(ATTEMPT_DELAYS_MAX / addresses.len().max(1) as u32);
    let mut failure = io::Error::new(ErrorKind::NotFound, "the host has no address");
    let mut running = FuturesUnordered::new();
    let mut started = 0;
    loop {
        if let Some(address) = addresses.get(started) {
            started += 1;
            let is_last = started == addresses.len();
            let connecting = attempt(*address);
            running.push(async move { (is_last, connecting.await) });
        }
        let ended = if started < addresses.len() {
            tokio::time::timeout(delay, running.next()).await
        } else {
            Ok(running.next().await)
        };
        match ended {
            Ok(Some((_, Ok(connection)))) => return Ok(connection),
            Ok(Some((true, Err(error)))) => failure = error,
            Ok(Some((false, Err(_)))) | Err(_) => {}
            Ok(None) => return Err(failure),
        }
    }
}

async fn bind_within(timeout: Duration, addresses: &[SocketAddr], backlog: u32) -> io::Result<TcpListener> {
    let began = Instant::now();
    loop {
        let result = listen_on_first(addresses, backlog);
        if !is_in_use(&result) || began.elapsed() >= timeout || IS_STOPPING.load(Ordering::Relaxed) {
            return result;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Skips addresses that this machine lacks. It does not skip a busy one: two programs would then share the host and port.
fn listen_on_first(addresses: &[SocketAddr], backlog: u32) -> io::Result<TcpListener> {
    let mut result = Err(ErrorKind::AddrNotAvailable.into());
    for address in addresses {
        result = listen(*address, backlog);
        if result.is_ok() || is_in_use(&result) {
            break;
        }
    }
    result
}

fn listen(address: SocketAddr, backlog: u32) -> io::Result<TcpListener> {
    let socket = socket_for(address)?;
    if address.is_ipv6() {
        // The default is `net.ipv6.bindv6only`.
        rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
    }
    socket.bind(address)?;
    socket.listen(backlog)
}

fn is_in_use(result: &io::Result<TcpListener>) -> bool {
    result.as_ref().is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}

/// Linux connects an unspecified address to the loopback interface.
async fn has_listener(addresses: &[SocketAddr]) -> bool {
    // The last address determines the error, and IPv6 may be switched off.
    let mut addresses = addresses.to_vec();
    addresses.sort_by_key(SocketAddr::is_ipv4);
    let attempt = tokio::time::timeout(LISTENER_TIMEOUT, first_connected(&addresses, connect_address)).await;
    !matches!(attempt, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

fn socket_for(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Linux lets a listener share its port with connections if all of them have this option.
    socket.set_reuseaddr(true)?;
    Ok(socket)
}

/// Treats a connection to itself as refused: nothing listens on that port.
fn refuse_loop(stream: TcpStream) -> io::Result<TcpStream> {
    if stream.local_addr()? != stream.peer_addr()? {
        return Ok(stream);
    }
    // A reset leaves no TIME_WAIT behind.
    rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO))?;
    Err(rustix::io::Errno::CONNREFUSED.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_to_itself_is_refused_and_frees_its_port() {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("bound");
        let address = socket.local_addr().expect("bound");
        let looped = socket.connect(address).await.expect("connected to itself");
        assert_eq!(refuse_loop(looped).expect_err("refused").kind(), ErrorKind::ConnectionRefused);
        bind_within(Duration::ZERO, &[address], 1).await.expect("the port is free");
    }

    #[tokio::test]
    async fn silent_and_refusing_addresses_do_not_hide_one_that_accepts() {
        let attempt = |behaviour| async move {
            match behaviour {
                "silent" => std::future::pending().await,
                "accepts" => Ok(()),
                error => Err(io::Error::other(error)),
            }
        };
        first_connected(&["silent", "refuses", "silent", "accepts", "silent"], attempt).await.expect("connected");
        assert_eq!(first_connected(&["first", "last"], attempt).await.expect_err("refused").to_string(), "last");
        assert!(first_connected(&[], attempt).await.is_err());
    }

    #[tokio::test]
    async fn a_busy_address_is_not_replaced_by_the_next() {
        let taken = bind("127.0.0.1", 0, 8).await.expect("bound");
        let busy = taken.local_addr().expect("bound");
        let free = ([127, 0, 0, 1], 0).into();
        assert!(is_in_use(&listen_on_first(&[busy, free], 1)));
        assert!(is_in_use(&bind("", busy.port(), 1).await));
    }

    #[tokio::test]
    async fn a_listener_blocks_a_port_and_a_nodes_connection_does_not() {
        let listener = bind("127.0.0.1", 0, 8).await.expect("bound");
        let port = listener.local_addr().expect("bound").port();
        assert!(is_in_use(&bind("127.0.0.1", port, 1).await));
        // Connections of other programs may share a local port, so one attempt may fail.
        for _ in 0..5 {
            let connection = connect("127.0.0.1", port).await.expect("connected");
            let local = connection.local_addr().expect("connected");
            if bind_within(Duration::ZERO, &[local], 1).await.is_ok() {
                return;
            }
        }
        panic!("no local port of a connection could be bound");
    }
}
