//! An identity provider on a local port, whose responses a case sets.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use odradek_tests::wire::now_ms;
use parking_lot::Mutex;
use serde_json::{Value, json};

pub const ISSUER: &str = "provider";

#[derive(Default)]
struct Paths {
    /// A whole response of HTTP. Without one, the connection stays silent.
    responses: BTreeMap<String, String>,
    /// Head and body of each request.
    requests: BTreeMap<String, Vec<String>>,
}

pub struct Provider {
    address: String,
    paths: Arc<Mutex<Paths>>,
    is_stopped: Arc<AtomicBool>,
}

impl Provider {
    pub fn start() -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let provider =
            Self { address: listener.local_addr()?.to_string(), paths: Arc::default(), is_stopped: Arc::default() };
        let paths = provider.paths.clone();
        let is_stopped = provider.is_stopped.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| !is_stopped.load(Ordering::SeqCst)) {
                let paths = paths.clone();
                std::thread::spawn(move || serve(&stream, &paths));
            }
        });
        Ok(provider)
    }

    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    pub fn respond(&self, path: &str, status: u16, body: impl ToString) {
        let body = body.to_string();
        let response = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        self.paths.lock().responses.insert(path.to_owned(), response);
    }

    pub fn stall(&self, path: &str) {
        self.paths.lock().responses.remove(path);
    }

    pub fn requests(&self, path: &str) -> Vec<String> {
        self.paths.lock().requests.get(path).cloned().unwrap_or_default()
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        let _ = TcpStream::connect(&self.address);
    }
}

fn serve(mut stream: &TcpStream, paths: &Mutex<Paths>) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut request = String::new();
    while reader.read_line(&mut request)? > 2 {}
    let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    reader.by_ref().take(length.unwrap_or(0)).read_to_string(&mut request)?;
    let path = request.split(' ').nth(1).unwrap_or_default().to_owned();
    let response = {
        let mut paths = paths.lock();
        paths.requests.entry(path.clone()).or_default().push(request);
        paths.responses.get(&path).cloned()
    };
    match response {
        Some(response) => stream.write_all(response.as_bytes()),
        None => reader.read_to_end(&mut Vec::new()).map(drop),
    }
}

fn key(id: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[id; 32]).expect("a seed of 32 bytes")
}

/// The JWKS with only the key of this number.
pub fn key_set(id: u8) -> Value {
    let x = URL_SAFE_NO_PAD.encode(key(id).public_key());
    json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": id.to_string(), "x": x}]})
}

/// A token of an hour for `alice`, signed by the key of this number.
pub fn token(id: u8) -> String {
    token_with(id, &json!({}))
}

/// As [`token`], with further or other claims.
pub fn token_with(id: u8, changes: &Value) -> String {
    let now = now_ms() / 1000;
    let mut claims = json!({"iss": ISSUER, "aud": "kafka", "sub": "alice", "iat": now, "exp": now + 3600});
    for (name, value) in changes.as_object().into_iter().flatten() {
        claims[name] = value.clone();
    }
    let parts = [json!({"alg": "EdDSA", "kid": id.to_string()}), claims];
    let text = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    format!("{text}.{}", URL_SAFE_NO_PAD.encode(key(id).sign(text.as_bytes())))
}
