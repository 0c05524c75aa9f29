//! A proxy in front of one broker that loses single requests or responses, and delivers a lost request later.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use odradek_wire::ApiKey;

use crate::wire::Writer;

/// What the proxy does with a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestFate {
    Forward,
    /// The request and the rest of its connection get stuck, so the client times out.
    Hold,
    /// Like `Hold`, but the client's connection breaks, so it retries at once. On release, the broker first answers another delayed
    /// request, and does not see the connection close.
    HoldAndBreak,
    /// The held request reaches the broker and is answered before this one is forwarded.
    ReleaseHeld,
    /// The broker executes the request, and the connection breaks before the response.
    LoseResponse,
}

type FateChooser = Box<dyn FnMut(ApiKey, &[u8]) -> RequestFate + Send>;

struct ProxyState {
    choose: FateChooser,
    held: Option<HeldRequest>,
    fates: Vec<RequestFate>,
}

struct HeldRequest {
    frame: Vec<u8>,
    fate: RequestFate,
    upstream: TcpStream,
    /// Ends when the broker closes the connection, or when a response cannot be passed on.
    responses: thread::JoinHandle<()>,
}

impl HeldRequest {
    /// Returns when the broker has answered the request.
    fn release(mut self) -> io::Result<()> {
        if self.fate == RequestFate::Hold {
            self.upstream.write_all(&self.frame)?;
            self.upstream.shutdown(Shutdown::Write)?;
            self.responses.join().expect("no thread panics");
            return Ok(());
        }
        self.upstream.write_all(&Writer::request(ApiKey::ApiVersions.code(), 0, 0).frame())?;
        self.responses.join().expect("no thread panics");
        self.upstream.write_all(&self.frame)?;
        read_frame(&mut self.upstream).map(drop)
    }
}

/// Stops accepting connections when it is dropped.
pub struct HoldingProxy {
    address: String,
    state: Arc<Mutex<ProxyState>>,
    is_stopped: Arc<AtomicBool>,
}

impl HoldingProxy {
    /// Forwards everything from `address` to `broker`, until [`HoldingProxy::decide_by`] is called.
    pub fn start(address: &str, broker: &str) -> io::Result<Self> {
        let listener = TcpListener::bind(address)?;
        let state = ProxyState { choose: Box::new(|_, _| RequestFate::Forward), held: None, fates: Vec::new() };
        let proxy = Self { address: address.into(), state: Arc::new(Mutex::new(state)), is_stopped: Arc::default() };
        let broker = broker.to_owned();
        let state = proxy.state.clone();
        let is_stopped = proxy.is_stopped.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                let Ok(upstream) = TcpStream::connect(&broker) else { continue };
                let state = state.clone();
                thread::spawn(move || serve(client, upstream, &state));
            }
        });
        Ok(proxy)
    }

    /// `choose` receives the API and the frame of each request.
    pub fn decide_by(&self, choose: impl FnMut(ApiKey, &[u8]) -> RequestFate + Send + 'static) {
        let mut state = self.state.lock().expect("no thread panics");
        state.choose = Box::new(choose);
        state.fates.clear();
    }

    /// What has happened since [`HoldingProxy::decide_by`], apart from forwarding.
    pub fn fates(&self) -> Vec<RequestFate> {
        self.state.lock().expect("no thread panics").fates.clone()
    }
}

impl Drop for HoldingProxy {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        // Wakes the accepting thread.
        let _ = TcpStream::connect(&self.address);
    }
}

fn serve(mut client: TcpStream, mut upstream: TcpStream, state: &Mutex<ProxyState>) -> io::Result<()> {
    client.set_nodelay(true)?;
    upstream.set_nodelay(true)?;
    let (mut from_broker, mut to_client) = (upstream.try_clone()?, client.try_clone()?);
    let responses = thread::spawn(move || {
        let _ = io::copy(&mut from_broker, &mut to_client);
        let _ = to_client.shutdown(Shutdown::Both);
    });

    while let Ok(frame) = read_frame(&mut client) {
        let api = frame.get(4..6).and_then(|key| ApiKey::from_code(i16::from_be_bytes([key[0], key[1]])));
        let mut state = state.lock().expect("no thread panics");
        let fate = api.map_or(RequestFate::Forward, |api| (state.choose)(api, &frame));
        if fate != RequestFate::Forward {
            state.fates.push(fate);
        }
        match fate {
            RequestFate::Forward => {}
            RequestFate::Hold | RequestFate::HoldAndBreak => {
                if fate == RequestFate::HoldAndBreak {
                    client.shutdown(Shutdown::Both)?;
                }
                state.held = Some(HeldRequest { frame, fate, upstream, responses });
                return Ok(());
            }
            RequestFate::ReleaseHeld => state.held.take().map_or(Ok(()), HeldRequest::release)?,
            RequestFate::LoseResponse => client.shutdown(Shutdown::Both)?,
        }
        drop(state);
        upstream.write_all(&frame)?;
    }
    upstream.shutdown(Shutdown::Write)
}

/// Reads a request or a response with its length.
fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut frame = length.to_vec();
    frame.resize(4 + u32::from_be_bytes(length) as usize, 0);
    stream.read_exact(&mut frame[4..])?;
    Ok(frame)
}
