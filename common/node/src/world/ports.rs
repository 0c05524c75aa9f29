//! Binds and connects TCP sockets so that a restarted node gets its port back.
//!
//! The kernel takes the local ports of outgoing connections from its ephemeral range. The port of a stopped node in that range
//! can go to any connection, even to an attempt to reach that node, which then connects to itself.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};

/// Another program's closed connection holds its port for 60 s (TIME_WAIT).
const CONNECTION_PATIENCE: Duration = Duration::from_secs(70);
/// A listener belongs to a process that is about to end, or to one that keeps the port.
const LISTENER_PATIENCE: Duration = Duration::from_secs(1);
const BIND_PAUSE: Duration = Duration::from_millis(50);

static IS_STOPPING: AtomicBool = AtomicBool::new(false);

/// Ends all waits for a port, because the process stops.
pub fn stop_waiting_for_ports() {
    IS_STOPPING.store(true, Ordering::Relaxed);
}

/// Listens on the first usable address of a host. Retries while a connection holds the port.
pub(super) async fn bind(host: &str, port: u16, backlog: u32) -> io::Result<TcpListener> {
    let first = bind_within(LISTENER_PATIENCE, host, port, backlog).await;
    if !is_in_use(&first) || has_listener(host, port).await {
        return first;
    }
    tracing::warn!(
        event = "port.busy",
        port,
        "a connection of another program holds the port; retrying for {} s. Choose a port outside \
         net.ipv4.ip_local_port_range",
        CONNECTION_PATIENCE.as_secs()
    );
    let listener = bind_within(CONNECTION_PATIENCE, host, port, backlog).await?;
    tracing::info!(event = "port.bound", port, "the port is free again");
    Ok(listener)
}

/// Connects to the first address of a host that accepts.
pub(super) async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    first_usable(host, port, |address| async move { refuse_loop(socket_for(address)?.connect(address).await?) }).await
}

async fn bind_within(patience: Duration, host: &str, port: u16, backlog: u32) -> io::Result<TcpListener> {
    let listen = |address| async move {
        let socket = socket_for(address)?;
        socket.bind(address)?;
        socket.listen(backlog)
    };
    let began = Instant::now();
    loop {
        let result = first_usable(host, port, listen).await;
        if !is_in_use(&result) || began.elapsed() >= patience || IS_STOPPING.load(Ordering::Relaxed) {
            return result;
        }
        tokio::time::sleep(BIND_PAUSE).await;
    }
}

fn is_in_use(result: &io::Result<TcpListener>) -> bool {
    result.as_ref().is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}

async fn has_listener(host: &str, port: u16) -> bool {
    let attempt = tokio::time::timeout(LISTENER_PATIENCE, connect(host, port)).await;
    !matches!(attempt, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

async fn first_usable<T, F: Future<Output = io::Result<T>>>(
    host: &str,
    port: u16,
    attempt: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut last = None;
    for address in lookup_host((host, port)).await? {
        match attempt(address).await {
            Ok(socket) => return Ok(socket),
            Err(error) => last = Some(error),
        }
    }
    Err(last.unwrap_or_else(|| io::Error::new(ErrorKind::NotFound, format!("{host} is the name of no address"))))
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
        bind_within(Duration::ZERO, "127.0.0.1", address.port(), 1).await.expect("the port is free");
    }

    #[tokio::test]
    async fn a_listener_blocks_a_port_and_a_nodes_connection_does_not() {
        let listener = bind("127.0.0.1", 0, 8).await.expect("bound");
        let port = listener.local_addr().expect("bound").port();
        assert!(is_in_use(&bind("127.0.0.1", port, 1).await));
        // Connections of other programs may share a local port, so one attempt may fail.
        for _ in 0..5 {
            let connection = connect("127.0.0.1", port).await.expect("connected");
            let local = connection.local_addr().expect("connected").port();
            if bind_within(Duration::ZERO, "127.0.0.1", local, 1).await.is_ok() {
                return;
            }
        }
        panic!("no local port of a connection could be bound");
    }
}
