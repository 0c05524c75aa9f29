//! A collector of OTLP on loopback, and the messages of OTLP that the tests read and write.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use anyhow::Context;
use odradek_records::Codec;
use odradek_records::compression::decompress;
use odradek_tests::wait_for;
use parking_lot::Mutex;
use prost::Message;

use super::LIMIT;

/// Declares messages whose fields are written as `[prost's attribute] name: Type`.
macro_rules! messages {
    ($($name:ident { $([$($attribute:tt)*] $field:ident: $type:ty,)* })*) => {$(
        #[derive(Clone, Message)]
        pub struct $name {
            $(#[prost($($attribute)*)] pub $field: $type,)*
        }
    )*};
}

messages! {
    MetricsData { [message, repeated, tag = "1"] resources: Vec<ResourceMetrics>, }
    ResourceMetrics {
        [message, required, tag = "1"] resource: Resource,
        [message, repeated, tag = "2"] scopes: Vec<ScopeMetrics>,
    }
    Resource { [message, repeated, tag = "1"] attributes: Vec<KeyValue>, }
    KeyValue { [string, tag = "1"] key: String, [message, required, tag = "2"] value: AnyValue, }
    AnyValue { [string, tag = "1"] text: String, }
    ScopeMetrics { [message, repeated, tag = "2"] metrics: Vec<Metric>, }
    Metric {
        [string, tag = "1"] name: String,
        [message, optional, tag = "5"] gauge: Option<Sum>,
        [message, optional, tag = "7"] sum: Option<Sum>,
        [message, optional, tag = "9"] histogram: Option<Histogram>,
    }
    Sum {
        [message, repeated, tag = "1"] points: Vec<NumberPoint>,
        [int32, tag = "2"] temporality: i32,
        [bool, tag = "3"] is_monotonic: bool,
    }
    NumberPoint {
        [fixed64, tag = "2"] start: u64,
        [fixed64, tag = "3"] time: u64,
        [double, optional, tag = "4"] value: Option<f64>,
        [message, repeated, tag = "7"] attributes: Vec<KeyValue>,
    }
    Histogram { [message, repeated, tag = "1"] points: Vec<HistogramPoint>, [int32, tag = "2"] temporality: i32, }
    HistogramPoint {
        [fixed64, tag = "4"] count: u64,
        [fixed64, repeated, tag = "6"] buckets: Vec<u64>,
        [double, repeated, tag = "7"] bounds: Vec<f64>,
    }
}

pub const DELTA: i32 = 1;
pub const CUMULATIVE: i32 = 2;

pub fn attribute<'a>(attributes: &'a [KeyValue], key: &str) -> Option<&'a str> {
    attributes.iter().find(|pair| pair.key == key).map(|pair| pair.value.text.as_str())
}

/// A request that the collector has accepted.
#[derive(Clone)]
pub struct Push {
    /// In lower case.
    pub head: String,
    pub resource: Vec<KeyValue>,
    pub metrics: Vec<Metric>,
}

#[derive(Default)]
struct CollectorState {
    is_accepting: AtomicBool,
    is_stopped: AtomicBool,
    pushes: Mutex<Vec<Push>>,
}

/// Answers 503 until [`Collector::accept`] is called.
pub struct Collector {
    pub address: SocketAddr,
    state: Arc<CollectorState>,
    thread: Option<JoinHandle<()>>,
}

impl Collector {
    pub fn start() -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let state = Arc::new(CollectorState::default());
        let address = listener.local_addr()?;
        let served = state.clone();
        let thread = std::thread::spawn(move || {
            for socket in listener.incoming().flatten().take_while(|_| !served.is_stopped.load(Ordering::SeqCst)) {
                // A node that is killed cuts its request.
                let _ = serve(socket, &served);
            }
        });
        Ok(Self { address, state, thread: Some(thread) })
    }

    pub fn accept(&self) {
        self.state.is_accepting.store(true, Ordering::SeqCst);
    }

    /// Returns the latest push of a service, and its metric of this name.
    pub fn wait_metric(&self, service: &str, name: &str) -> anyhow::Result<(Push, Metric)> {
        wait_for(&format!("a push of {name} by {service}"), LIMIT, || {
            let pushes = self.state.pushes.lock();
            let push = pushes.iter().rfind(|push| attribute(&push.resource, "service.name") == Some(service));
            Ok(push
                .and_then(|push| Some((push.clone(), push.metrics.iter().find(|metric| metric.name == name)?.clone()))))
        })
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        self.state.is_stopped.store(true, Ordering::SeqCst);
        if TcpStream::connect(self.address).is_ok() {
            let _ = self.thread.take().map(JoinHandle::join);
        }
    }
}

fn serve(mut socket: TcpStream, state: &CollectorState) -> anyhow::Result<()> {
    socket.set_read_timeout(Some(LIMIT))?;
    let mut reader = BufReader::new(&socket);
    let mut head = String::new();
    while reader.read_line(&mut head)? > "\r\n".len() {}
    let head = head.to_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).context("a length")?;
    let mut body = vec![0; length.parse()?];
    reader.read_exact(&mut body)?;
    if !state.is_accepting.load(Ordering::SeqCst) {
        return Ok(socket.write_all(b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n")?);
    }
    let codec = if head.contains("content-encoding: gzip") { Codec::Gzip } else { Codec::None };
    for found in MetricsData::decode(&decompress(codec, &body, 1 << 24)?[..])?.resources {
        let metrics = found.scopes.into_iter().flat_map(|scope| scope.metrics).collect();
        let push = Push { head: head.clone(), resource: found.resource.attributes, metrics };
        state.pushes.lock().push(push);
    }
    Ok(socket.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")?)
}
