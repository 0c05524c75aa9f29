//! An HTTP server on loopback that records requests and answers by a function.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use rustls::{ServerConfig, ServerConnection, StreamOwned};

pub struct MockServer {
    pub url: String,
    state: Arc<MockState>,
}

type Responder = dyn Fn(&str, &mut dyn Write) -> io::Result<()> + Send + Sync;

struct MockState {
    respond: Box<Responder>,
    requests: Mutex<Vec<String>>,
    opened: AtomicUsize,
    closed: AtomicUsize,
}

impl MockServer {
    /// `respond` gets the whole request as text, and returns a status and a body.
    pub fn start(respond: impl Fn(&str) -> (u16, String) + Send + Sync + 'static) -> Self {
        Self::start_raw(None, move |request, out| {
            let (status, body) = respond(request);
            out.write_all(format!("{}{body}", head(status, body.len())).as_bytes())
        })
    }

    pub fn start_raw(
        tls: Option<Arc<ServerConfig>>,
        respond: impl Fn(&str, &mut dyn Write) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("{}://{}", if tls.is_some() { "https" } else { "http" }, listener.local_addr().unwrap());
        let state = Arc::new(MockState {
            respond: Box::new(respond),
            requests: Mutex::default(),
            opened: AtomicUsize::new(0),
            closed: AtomicUsize::new(0),
        });
        let shared = state.clone();
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let state = shared.clone();
                let tls = tls.clone();
                state.opened.fetch_add(1, Ordering::SeqCst);
                std::thread::spawn(move || {
                    let _ = match tls {
                        Some(tls) => state.serve(StreamOwned::new(ServerConnection::new(tls).unwrap(), socket)),
                        None => state.serve(socket),
                    };
                    state.closed.fetch_add(1, Ordering::SeqCst);
                });
            }
        });
        Self { url, state }
    }

    pub fn requests(&self) -> Vec<String> {
        self.state.requests.lock().unwrap().clone()
    }

    pub fn connections_opened(&self) -> usize {
        self.state.opened.load(Ordering::SeqCst)
    }

    pub fn connections_closed(&self) -> usize {
        self.state.closed.load(Ordering::SeqCst)
    }
}

impl MockState {
    fn serve(&self, socket: impl Read + Write) -> io::Result<()> {
        let mut socket = BufReader::new(socket);
        loop {
            let mut request = String::new();
            while !request.ends_with("\r\n\r\n") {
                if socket.read_line(&mut request)? == 0 {
                    return Ok(());
                }
            }
            let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            socket.by_ref().take(length.unwrap_or(0)).read_to_string(&mut request)?;
            self.requests.lock().unwrap().push(request.clone());
            (self.respond)(&request, socket.get_mut())?;
            socket.get_mut().flush()?;
        }
    }
}

pub fn head(status: u16, length: usize) -> String {
    format!(
        "HTTP/1.1 {status} Mock\r\ncontent-length: {length}\r\netag: \"1\"\r\n\
         last-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n\r\n"
    )
}
