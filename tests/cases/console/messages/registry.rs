//! A schema registry that serves fixed responses on a free port of the loopback interface.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;

use anyhow::Result;
use parking_lot::Mutex;
use serde_json::Value;

/// `reader:secret`.
const AUTHORIZATION: &str = "authorization: Basic cmVhZGVyOnNlY3JldA==";

/// Dropping it closes its port.
pub struct MockRegistry {
    address: SocketAddr,
    requests: Arc<Mutex<Vec<String>>>,
    logins: Arc<AtomicUsize>,
    is_stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl MockRegistry {
    /// Serves each JSON at its path, which may have a query, to a client that logs in. One with an `error_code` has the status 404,
    /// or 500 if that is the code. A path outside the registry gets the page of a proxy.
    pub fn start(responses: impl IntoIterator<Item = (impl Into<String>, Value)>) -> Result<Self> {
        let responses: Vec<(String, Value)> = responses.into_iter().map(|(path, json)| (path.into(), json)).collect();
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let mut registry = Self {
            address: listener.local_addr()?,
            requests: Arc::default(),
            logins: Arc::default(),
            is_stopped: Arc::default(),
            thread: None,
        };
        let requests = registry.requests.clone();
        let logins = registry.logins.clone();
        let is_stopped = registry.is_stopped.clone();
        registry.thread = Some(std::thread::spawn(move || {
            for mut socket in listener.incoming().flatten().take_while(|_| !is_stopped.load(Ordering::SeqCst)) {
                let mut input = BufReader::new(&socket);
                let lines = input.by_ref().lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                let _ = input.read_exact(&mut vec![0; length.unwrap_or(0)]);
                let target = head.first().and_then(|line| line.split(' ').nth(1)).unwrap_or_default();
                let path = target.split('?').next().unwrap_or_default();
                requests.lock().push(path.to_owned());
                logins
                    .fetch_add(head.iter().filter(|line| line.starts_with("authorization")).count(), Ordering::SeqCst);
                let (status, body) =
                    match [target, path].iter().find_map(|it| responses.iter().find(|(known, _)| known == it)) {
                        _ if !head.iter().any(|line| line.eq_ignore_ascii_case(AUTHORIZATION)) => (401, String::new()),
                        Some((_, json)) if json["error_code"] == 500 => (500, json.to_string()),
                        Some((_, json)) if json["error_code"] == 40301 => (403, json.to_string()),
                        Some((_, json)) => (if json.get("error_code").is_some() { 404 } else { 200 }, json.to_string()),
                        None if !path.starts_with("/registry/") => (404, "<h1>Not Found</h1>".to_owned()),
                        None => (404, r#"{"error_code":40403}"#.to_owned()),
                    };
                let _ = write!(
                    socket,
                    "HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                    body.len()
                );
            }
        }));
        Ok(registry)
    }

    pub fn url(&self) -> String {
        format!("http://reader:secret@{}/registry", self.address)
    }

    /// The requests that had any login.
    pub fn logins(&self) -> usize {
        self.logins.load(Ordering::SeqCst)
    }

    pub fn requests_of(&self, path: &str) -> usize {
        self.requests.lock().iter().filter(|requested| *requested == path).count()
    }
}

impl Drop for MockRegistry {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        let _ = TcpStream::connect(self.address);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
