//! The network between the nodes of a cluster, and between them and their clients: a TCP proxy in front of each node, which
//! knows who came through it and can stop the bytes of any pair, one way or both.
//!
//! A blocked link moves no byte and reports no error, as in a partitioned network: open connections stay open, and new ones
//! reach no node. `Network::heal` lets the bytes flow again, or resets the connections that hung, as after a long partition.
//!
//! A link may have a [`LinkShape`]: a distance and a rate. Its bytes are delayed in a line, so the distance alone bounds no rate.
//!
//! The first bytes identify the sender: a broker names itself in its Kafka requests, and the process behind a gRPC or TLS
//! connection is found by the connection's ports in `/proc`, which is slow. So the nodes need no configuration, and the tests
//! no permission. Any other sender is a client.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use odradek_node::security::tls::HANDSHAKE_BYTE;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::{OnceCell, mpsc, watch};

use crate::cluster::free_port;

const CHUNK_BYTES: usize = 256 << 10;
/// The chunks that are on their way in one direction of a connection.
const LINE_CHUNKS: usize = 1024;
/// A link with a rate passes its bytes in this many pieces a second.
const PIECES_PER_SECOND: u64 = 50;

/// The distance and the rate of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LinkShape {
    pub round_trip: Duration,
    /// For each connection and direction.
    pub bytes_per_second: Option<u64>,
}

impl LinkShape {
    pub fn far(round_trip_ms: u64) -> Self {
        Self { round_trip: Duration::from_millis(round_trip_ms), bytes_per_second: None }
    }
}

/// An end of a link: a node by its place in the cluster, or every client.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum LinkEnd {
    Clients,
    Node(usize),
}

#[derive(Clone, Default, Debug)]
struct LinkRules {
    /// (from, to): no byte goes there.
    blocked: HashSet<(LinkEnd, LinkEnd)>,
    /// The nodes whose ports drop all packets. Their outgoing connections work.
    closed: HashSet<LinkEnd>,
    /// The addresses that new connections to a node reach, instead of its own.
    redirects: HashMap<LinkEnd, String>,
    /// The bytes of any link take this much longer.
    delay: Duration,
    /// In both directions. They outlast a healing.
    shapes: HashMap<(LinkEnd, LinkEnd), LinkShape>,
    /// How often a link was reset when it was healed.
    resets: HashMap<(LinkEnd, LinkEnd), u64>,
}

impl LinkRules {
    fn resets(&self, link: (LinkEnd, LinkEnd)) -> u64 {
        let (from, to) = link;
        [link, (to, from)].iter().filter_map(|way| self.resets.get(way)).sum()
    }
}

#[derive(Debug)]
struct NetworkState {
    rules: watch::Sender<Arc<LinkRules>>,
    names: Vec<String>,
    /// The process of each node, while it runs.
    pids: Mutex<Vec<Option<u32>>>,
}

#[derive(Debug)]
pub struct Network {
    shared: Arc<NetworkState>,
    addresses: Vec<String>,
    /// Its end closes all connections.
    runtime: Runtime,
}

impl Network {
    /// For each node, by name, a proxy on a port of 127.0.0.1 in front of its target (`host:port`), which need not be listening
    /// yet.
    pub fn start(nodes: &[(String, u16, String)]) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        let shared = Arc::new(NetworkState {
            rules: watch::Sender::default(),
            names: nodes.iter().map(|(name, ..)| name.clone()).collect(),
            pids: Mutex::new(vec![None; nodes.len()]),
        });
        let mut addresses = Vec::new();
        for (index, (_, port, target)) in nodes.iter().enumerate() {
            let listener = runtime.block_on(TcpListener::bind(("127.0.0.1", *port)));
            let listener = listener.with_context(|| format!("listen on {port}"))?;
            addresses.push(listener.local_addr()?.to_string());
            runtime.spawn(accept(shared.clone(), listener, LinkEnd::Node(index), target.clone()));
        }
        Ok(Self { shared, addresses, runtime })
    }

    /// Starts another proxy of a node, for a further listener at `target`. Returns its address.
    pub fn add_proxy(&self, node: usize, target: String) -> anyhow::Result<String> {
        let listener = self.runtime.block_on(TcpListener::bind(("127.0.0.1", free_port())))?;
        let address = listener.local_addr()?.to_string();
        self.runtime.spawn(accept(self.shared.clone(), listener, LinkEnd::Node(node), target));
        Ok(address)
    }

    /// The address of a node's proxy.
    pub fn address(&self, node: usize) -> &str {
        &self.addresses[node]
    }

    /// Sets the process of a node, after a start.
    pub fn set_pid(&self, node: usize, pid: u32) {
        self.shared.pids.lock()[node] = Some(pid);
    }

    fn change(&self, change: impl FnOnce(&mut LinkRules)) {
        self.shared.rules.send_modify(|rules| change(Arc::make_mut(rules)));
    }

    /// Gives a link a distance and a rate.
    pub fn shape(&self, one: LinkEnd, other: LinkEnd, shape: LinkShape) {
        self.change(|rules| rules.shapes.extend([((one, other), shape), ((other, one), shape)]));
    }

    /// Shapes the links of a node to all other nodes.
    pub fn shape_node(&self, node: usize, shape: LinkShape) {
        for other in (0..self.addresses.len()).filter(|other| *other != node) {
            self.shape(LinkEnd::Node(node), LinkEnd::Node(other), shape);
        }
    }

    /// Shapes all links between nodes.
    pub fn shape_nodes(&self, shape: LinkShape) {
        (0..self.addresses.len()).for_each(|node| self.shape_node(node, shape));
    }

    /// Ends the open connections of a link.
    pub fn reset(&self, one: LinkEnd, other: LinkEnd) {
        self.change(|rules| *rules.resets.entry((one, other)).or_default() += 1);
    }

    /// Blocks one direction of a link.
    pub fn block(&self, from: LinkEnd, to: LinkEnd) {
        self.change(|rules| _ = rules.blocked.insert((from, to)));
    }

    /// Blocks all connections to a node's port, as a firewall does.
    pub fn close_port(&self, node: LinkEnd) {
        self.change(|rules| _ = rules.closed.insert(node));
    }

    /// Leads new connections to a node to `target`, as a stale DNS record does. Open ones stay as they are.
    pub fn redirect(&self, node: LinkEnd, target: &str) {
        self.change(|rules| _ = rules.redirects.insert(node, target.to_owned()));
    }

    /// Blocks all links of a node, in both directions.
    pub fn isolate(&self, node: usize) {
        let others =
            (0..self.addresses.len()).filter(|other| *other != node).map(LinkEnd::Node).chain([LinkEnd::Clients]);
        self.change(|rules| {
            for other in others {
                rules.blocked.extend([(LinkEnd::Node(node), other), (other, LinkEnd::Node(node))]);
            }
        });
    }

    /// Delays the bytes of all links, until `heal`.
    pub fn delay(&self, delay: Duration) {
        self.change(|rules| rules.delay = delay);
    }

    /// Unblocks all links. With `reset`, the connections that hung are reset instead of continued.
    pub fn heal(&self, reset: bool) {
        self.change(|rules| {
            rules.delay = Duration::ZERO;
            rules.closed.clear();
            for link in rules.blocked.drain().filter(|_| reset) {
                *rules.resets.entry(link).or_default() += 1;
            }
        });
    }
}

async fn accept(shared: Arc<NetworkState>, listener: TcpListener, to: LinkEnd, target: String) {
    loop {
        // A process without free descriptors may have one a little later.
        let Ok((client, from)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        };
        let shared = shared.clone();
        let target = target.clone();
        tokio::spawn(async move {
            // An error closes both ends, which notice it.
            let _ = connect(shared, client, from, to, &target).await;
        });
    }
}

/// A connection through a proxy. Its sender is identified on demand, as that is slow.
#[derive(Clone)]
struct ProxiedConnection {
    shared: Arc<NetworkState>,
    first: Arc<[u8]>,
    /// The sender's port, and the proxy's.
    ports: (u16, u16),
    from: Arc<OnceCell<LinkEnd>>,
    to: LinkEnd,
    /// The rules when it was opened.
    former: Arc<LinkRules>,
}

impl ProxiedConnection {
    async fn from(&self) -> LinkEnd {
        let find = async || {
            let shared = self.shared.clone();
            let first = self.first.clone();
            let ports = self.ports;
            tokio::task::spawn_blocking(move || shared.who(&first, ports)).await.unwrap_or(LinkEnd::Clients)
        };
        *self.from.get_or_init(find).await
    }

    /// Whether it is blocked: there, or back.
    async fn is_blocked(&self, rules: &LinkRules, is_back: bool) -> bool {
        if rules.closed.contains(&self.to) {
            return true;
        }
        if !rules.blocked.iter().any(|(from, to)| self.to == if is_back { *from } else { *to }) {
            return false;
        }
        let from = self.from().await;
        let to = self.to;
        rules.blocked.contains(&if is_back { (to, from) } else { (from, to) })
    }

    async fn shape(&self, rules: &LinkRules) -> LinkShape {
        let mut shape = LinkShape::default();
        if rules.shapes.keys().any(|(_, to)| *to == self.to) {
            shape = rules.shapes.get(&(self.from().await, self.to)).copied().unwrap_or_default();
        }
        LinkShape { round_trip: shape.round_trip + 2 * rules.delay, ..shape }
    }

    async fn is_reset(&self, rules: &LinkRules) -> bool {
        if rules.resets == self.former.resets {
            return false;
        }
        let link = (self.from().await, self.to);
        rules.resets(link) != self.former.resets(link)
    }

    /// Waits while one way is blocked, and for ever after a reset: the rules may change between the checks of `reset` and this one.
    async fn passable(&self, rules: &mut watch::Receiver<Arc<LinkRules>>, is_back: bool) {
        loop {
            let now = rules.borrow_and_update().clone();
            let is_open = !self.is_blocked(&now, is_back).await && !self.is_reset(&now).await;
            // The network outlives its connections: it owns the runtime that they are tasks of.
            if is_open || rules.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits until it is reset.
    async fn reset(&self, rules: &mut watch::Receiver<Arc<LinkRules>>) {
        loop {
            let now = rules.borrow_and_update().clone();
            if self.is_reset(&now).await || rules.changed().await.is_err() {
                return;
            }
        }
    }
}

async fn connect(
    shared: Arc<NetworkState>,
    mut client: TcpStream,
    peer: SocketAddr,
    to: LinkEnd,
    target: &str,
) -> std::io::Result<()> {
    let mut first = vec![0; 4096];
    let count = client.read(&mut first).await?;
    first.truncate(count);
    let mut rules = shared.rules.subscribe();
    let ports = (peer.port(), client.local_addr()?.port());
    let former = rules.borrow_and_update().clone();
    let ends = ProxiedConnection { shared, first: first.into(), ports, from: Arc::default(), to, former };
    tokio::select! {
        biased;
        () = ends.reset(&mut rules) => Ok(()),
        outcome = carry(&ends, client, target) => outcome,
    }
}

async fn carry(ends: &ProxiedConnection, mut client: TcpStream, target: &str) -> std::io::Result<()> {
    let mut there = ends.shared.rules.subscribe();
    let mut back = ends.shared.rules.subscribe();
    ends.passable(&mut there, false).await;
    ends.passable(&mut back, true).await;
    // TCP's handshake, and the way of the first bytes.
    let rules = there.borrow().clone();
    sleep_until(Instant::now() + ends.shape(&rules).await.round_trip * 3 / 2).await;
    let mut server = TcpStream::connect(rules.redirects.get(&ends.to).map_or(target, String::as_str)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    server.write_all(&ends.first).await?;
    let (client_reader, client_writer) = client.split();
    let (server_reader, server_writer) = server.split();
    tokio::select! {
        biased;
        outcome = pump(client_reader, server_writer, &mut there, ends, false) => outcome,
        outcome = pump(server_reader, client_writer, &mut back, ends, true) => outcome,
    }
}

/// A timer takes a millisecond at least, even for a time that has passed.
async fn sleep_until(time: Instant) {
    if time > Instant::now() {
        tokio::time::sleep_until(time.into()).await;
    }
}

/// Carries one direction of a connection, until its end has arrived.
async fn pump(
    mut from: impl AsyncReadExt + Unpin,
    mut to: impl AsyncWriteExt + Unpin,
    rules: &mut watch::Receiver<Arc<LinkRules>>,
    ends: &ProxiedConnection,
    is_back: bool,
) -> std::io::Result<()> {
    let (line, mut arrivals) = mpsc::channel::<(Instant, Vec<u8>)>(LINE_CHUNKS);
    let present_shape = async || {
        let rules = ends.shared.rules.borrow().clone();
        ends.shape(&rules).await
    };
    let receive = async {
        let mut buffer = Vec::with_capacity(CHUNK_BYTES);
        let mut free_at = Instant::now();
        loop {
            let rate = present_shape().await.bytes_per_second;
            let piece = rate.map_or(u64::MAX, |rate| rate.div_ceil(PIECES_PER_SECOND));
            buffer.clear();
            // An error ends the stream, too.
            let count = (&mut from).take(piece).read_buf(&mut buffer).await.unwrap_or(0);
            let shape = present_shape().await;
            let transfer = Duration::from_secs_f64(rate.map_or(0.0, |rate| count as f64 / rate as f64));
            // A timer that was late takes nothing from the rate.
            free_at = (free_at + transfer).max(Instant::now());
            let _ = line.send((free_at + shape.round_trip / 2, buffer.clone())).await;
            if count == 0 {
                return std::future::pending().await;
            }
            sleep_until(free_at).await;
            if shape.round_trip.is_zero() {
                // A near link holds nothing.
                drop(line.reserve_many(LINE_CHUNKS).await);
            }
        }
    };
    let deliver = async {
        while let Some((due, bytes)) = arrivals.recv().await {
            sleep_until(due).await;
            // Bytes, or an end, that came just before the network went stay with it.
            ends.passable(rules, is_back).await;
            if bytes.is_empty() {
                break;
            }
            to.write_all(&bytes).await?;
        }
        Ok(())
    };
    tokio::select! {
        biased;
        outcome = deliver => outcome,
        outcome = receive => outcome,
    }
}

impl NetworkState {
    fn who(&self, first: &[u8], ports: (u16, u16)) -> LinkEnd {
        if !first.starts_with(b"PRI * HTTP/2") && !first.starts_with(&[HANDSHAKE_BYTE]) {
            let client_id = client_id(first).unwrap_or_default();
            let found = self
                .names
                .iter()
                .position(|name| client_id.strip_prefix(name.as_str()).is_some_and(|rest| rest.starts_with('-')));
            return found.map_or(LinkEnd::Clients, LinkEnd::Node);
        }
        let pids = self.pids.lock().clone();
        let Some(inode) = inode(ports) else { return LinkEnd::Clients };
        let link = format!("socket:[{inode}]");
        let found = pids.iter().position(|pid| pid.is_some_and(|pid| has_open(pid, &link)));
        found.map_or(LinkEnd::Clients, LinkEnd::Node)
    }
}

/// Of a Kafka request with header version 1 or 2: it stands behind length, API key, version and correlation id.
fn client_id(first: &[u8]) -> Option<&str> {
    let length = i16::from_be_bytes(*first.get(12..)?.first_chunk()?);
    std::str::from_utf8(first.get(14..14 + usize::try_from(length).ok()?)?).ok()
}

/// The inode of the socket with these ports. Its own port alone is ambiguous: connections to other destinations may share it.
fn inode((own, remote): (u16, u16)) -> Option<String> {
    // The kernel walks all sockets of the machine for this table, so callers that wait together share one reading.
    static TABLE: Mutex<(Option<Instant>, String)> = Mutex::new((None, String::new()));
    let asked_at = Some(Instant::now());
    let mut last = TABLE.lock();
    if last.0 <= asked_at {
        *last = (Some(Instant::now()), std::fs::read_to_string("/proc/net/tcp").ok()?);
    }
    let table = &last.1;
    // The number of the line ends with a colon, so that this is the own address and not the peer's.
    let place = table.find(&format!(": 0100007F:{own:04X} 0100007F:{remote:04X} "))?;
    Some(table.get(place + 2..)?.split_whitespace().nth(8)?.to_owned())
}

fn has_open(pid: u32, link: &str) -> bool {
    let Ok(descriptors) = std::fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    descriptors.flatten().any(|one| std::fs::read_link(one.path()).is_ok_and(|to| to.as_os_str() == link))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_blocked_link_stops_one_way_and_healing_delivers_or_resets() {
        let server = TcpListener::bind("127.0.0.1:0").expect("a port");
        let target = server.local_addr().expect("bound").to_string();
        let network = Network::start(&[("broker-1".to_owned(), 0, target)]).expect("a network");
        let timeout = Some(Duration::from_millis(300));
        let mut byte = [0];
        let pair = || {
            let mut client = TcpStream::connect(network.address(0)).expect("accepted");
            client.write_all(b"a").expect("written");
            let (mut server, _) = server.accept().expect("connected through");
            server.read_exact(&mut [0]).expect("it came through");
            client.set_read_timeout(timeout).expect("a timeout");
            server.set_read_timeout(timeout).expect("a timeout");
            (client, server)
        };
        let (mut client, mut accepted) = pair();
        network.block(LinkEnd::Clients, LinkEnd::Node(0));
        client.write_all(b"b").expect("written");
        accepted.write_all(b"c").expect("written");
        client.read_exact(&mut byte).expect("the way back is open");
        assert!(accepted.read_exact(&mut byte).is_err(), "nothing comes through");
        network.heal(false);
        accepted.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
        accepted.read_exact(&mut byte).expect("what hung comes through");
        assert_eq!(&byte, b"b");

        network.isolate(0);
        client.write_all(b"d").expect("written");
        network.heal(true);
        assert_eq!(accepted.read(&mut byte).unwrap_or(0), 0, "what hung is reset");
        pair();
    }

    #[test]
    fn who_comes_is_told_by_its_requests_and_by_its_process() {
        let shared = NetworkState {
            rules: watch::Sender::default(),
            names: vec!["broker-1".to_owned(), "broker-12".to_owned(), "controller-1".to_owned()],
            pids: Mutex::new(vec![None, None, Some(std::process::id())]),
        };
        let request = |name: &str| {
            let mut out = crate::wire::Writer(vec![0; 4]);
            out.i16(18).i16(0).i32(1).string(name);
            out.frame()
        };
        let nobody = (1, 1);
        assert_eq!(shared.who(&request("broker-12-fetcher-0"), nobody), LinkEnd::Node(1));
        assert_eq!(shared.who(&request("rdkafka"), nobody), LinkEnd::Clients);
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let client = TcpStream::connect(listener.local_addr().expect("bound")).expect("connected");
        let own = (client.local_addr().expect("connected").port(), client.peer_addr().expect("connected").port());
        assert_eq!(shared.who(b"PRI * HTTP/2.0\r\n", own), LinkEnd::Node(2));
        assert_eq!(shared.who(b"PRI * HTTP/2.0\r\n", (own.0, 1)), LinkEnd::Clients, "another destination");
        assert_eq!(shared.who(b"PRI * HTTP/2.0\r\n", nobody), LinkEnd::Clients);
    }
}
