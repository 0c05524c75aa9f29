//! Servers on the loopback interface that stand in for webhooks and for a mail server.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use odradek_tests::install::has;
use odradek_tests::process::run_ok;
use odradek_tests::wait_for;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use crate::protocol::transactions::LIMIT;

/// The text in responses that no page may show.
pub const PRIVATE: &str = "private-response";

/// Records requests until it is dropped.
pub struct MockReceiver {
    pub address: SocketAddr,
    state: Arc<ReceiverState>,
}

#[derive(Default)]
struct ReceiverState {
    /// The first line of each accepted request, and its body.
    accepted: Mutex<Vec<(String, String)>>,
    is_refusing: AtomicBool,
    was_busy: AtomicBool,
    is_dropped: AtomicBool,
}

#[derive(Clone)]
pub enum MailEncryption {
    None,
    Starttls(Arc<ServerConfig>),
    Tls(Arc<ServerConfig>),
}

impl MockReceiver {
    /// The first segment of a path names the service. `/silent` never responds, and `/moved` redirects to `/followed`.
    /// `/dingtalk` refuses messages with the words `rude` and `keyless`.
    pub fn webhooks() -> Result<Self> {
        Self::start("127.0.0.1", serve_webhook)
    }

    /// As [`Self::webhooks`], on another address of the loopback interface.
    pub fn distant_webhooks(tls: Option<Arc<ServerConfig>>) -> Result<Self> {
        Self::start("127.0.0.2", move |socket, state| match &tls {
            Some(tls) => serve_webhook(StreamOwned::new(ServerConnection::new(tls.clone())?, socket), state),
            None => serve_webhook(socket, state),
        })
    }

    /// A mail is recorded under `mail`, followed by the login if there was one, and by its recipients. `gone@` is always refused,
    /// and `busy@` the first time.
    pub fn mail(encryption: MailEncryption) -> Result<Self> {
        Self::start("127.0.0.1", move |socket, state| {
            let secure = |config: &Arc<ServerConfig>, socket| {
                anyhow::Ok(StreamOwned::new(ServerConnection::new(config.clone())?, socket))
            };
            match &encryption {
                MailEncryption::None => serve_mail(&socket, "220 mock", "8BITMIME", state),
                MailEncryption::Tls(config) => serve_mail(secure(config, &socket)?, "220 mock", "AUTH PLAIN", state),
                MailEncryption::Starttls(config) => {
                    serve_mail(&socket, "220 mock", "STARTTLS", state)?;
                    serve_mail(secure(config, &socket)?, "", "AUTH PLAIN", state)
                }
            }
        })
    }

    fn start(
        host: &str,
        serve: impl Fn(TcpStream, &ReceiverState) -> Result<()> + Clone + Send + 'static,
    ) -> Result<Self> {
        let listener = TcpListener::bind((host, 0))?;
        let state = Arc::new(ReceiverState::default());
        let receiver = Self { address: listener.local_addr()?, state: state.clone() };
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten().take_while(|_| !state.is_dropped.load(Ordering::SeqCst)) {
                let serve = serve.clone();
                let state = state.clone();
                std::thread::spawn(move || serve(socket, &state));
            }
        });
        Ok(receiver)
    }

    /// Makes `/dingtalk` respond with status 200 and an error.
    pub fn set_refusing(&self, is_refusing: bool) {
        self.state.is_refusing.store(is_refusing, Ordering::SeqCst);
    }

    /// The bodies of the accepted requests whose first line contains `target`.
    pub fn accepted(&self, target: &str) -> Vec<String> {
        let accepted = self.state.accepted.lock();
        accepted.iter().filter(|(line, _)| line.contains(target)).map(|(_, body)| body.clone()).collect()
    }

    /// Waits for a body with this text.
    pub fn wait_for(&self, target: &str, text: &str) -> Result<String> {
        wait_for(&format!("{target} receives {text}"), LIMIT, || {
            let accepted = self.accepted(target);
            accepted.iter().find(|body| body.contains(text)).cloned().with_context(|| format!("{accepted:?}")).map(Some)
        })
    }
}

impl Drop for MockReceiver {
    fn drop(&mut self) {
        self.state.is_dropped.store(true, Ordering::SeqCst);
        // Wakes the listener.
        let _ = TcpStream::connect(self.address);
    }
}

fn line(reader: &mut impl BufRead) -> Result<String> {
    let mut line = String::new();
    ensure!(reader.read_line(&mut line)? > 0, "the client has left");
    Ok(line.trim_end().to_owned())
}

fn serve_webhook(socket: impl Read + Write, state: &ReceiverState) -> Result<()> {
    let mut reader = BufReader::new(socket);
    let first = line(&mut reader)?;
    let mut body = Vec::new();
    loop {
        match line(&mut reader)?.to_ascii_lowercase().split_once(": ") {
            Some(("content-length", length)) => body.resize(length.parse()?, 0),
            Some(_) => {}
            None => break,
        }
    }
    reader.read_exact(&mut body)?;
    let refusal = format!(r#"{{"errcode":310000,"errmsg":"{PRIVATE}"}}"#);
    let censure = refusal.replace("310000", "430102");
    let text = String::from_utf8(body.clone())?;
    let (status, response) = match first.split('/').nth(1).unwrap_or_default() {
        "silent" => return Ok(reader.read_to_end(&mut body).map(drop)?),
        "moved" => ("307 Moved\r\nlocation: /followed/", PRIVATE),
        "dingtalk" if state.is_refusing.load(Ordering::SeqCst) => ("200 OK", refusal.as_str()),
        "dingtalk" if text.contains("keyless") => ("200 OK", refusal.as_str()),
        "dingtalk" if text.contains("rude") => ("200 OK", censure.as_str()),
        "dingtalk" | "wecom" => ("200 OK", r#"{"errcode":0,"errmsg":"ok"}"#),
        "feishu" => ("200 OK", r#"{"code":0,"msg":"success"}"#),
        _ => ("200 OK", "ok"),
    };
    if !response.contains(PRIVATE) {
        state.accepted.lock().push((first, text));
    }
    write!(reader.get_mut(), "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{response}", response.len())?;
    Ok(reader.get_mut().flush()?)
}

/// Returns after QUIT or STARTTLS.
fn serve_mail(stream: impl Read + Write, greeting: &str, extension: &str, state: &ReceiverState) -> Result<()> {
    let mut stream = BufReader::new(stream);
    let mut reply = greeting.to_owned();
    let mut login = String::new();
    let mut recipients = String::new();
    loop {
        if !reply.is_empty() {
            stream.get_mut().write_all(format!("{reply}\r\n").as_bytes())?;
        }
        let command = line(&mut stream)?;
        reply = match command.split(' ').next().unwrap_or_default() {
            "EHLO" => format!("250-mock\r\n250 {extension}"),
            "STARTTLS" => return Ok(stream.get_mut().write_all(b"220 ready\r\n")?),
            "QUIT" => return Ok(stream.get_mut().write_all(b"221 bye\r\n")?),
            "AUTH" => {
                login = command;
                "235 accepted".to_owned()
            }
            "RCPT" if command.contains("<gone@") => "550 no such mailbox".to_owned(),
            "RCPT" if command.contains("<busy@") && !state.was_busy.swap(true, Ordering::SeqCst) => {
                "451 later".to_owned()
            }
            "RCPT" => {
                recipients += &command;
                "250 ok".to_owned()
            }
            "DATA" => {
                stream.get_mut().write_all(b"354 continue\r\n")?;
                let lines = std::iter::from_fn(|| line(&mut stream).ok().filter(|line| line != "."));
                let mail = lines.collect::<Vec<_>>().join("\n");
                state.accepted.lock().push((format!("mail {login} {recipients}"), mail));
                "250 queued".to_owned()
            }
            _ => "250 ok".to_owned(),
        };
    }
}

/// Makes a certificate for 127.0.0.1 and 127.0.0.2 as `cert.pem` in the directory. `None`, reported as skipped, without `openssl`.
pub fn certified(directory: &Path) -> Result<Option<Arc<ServerConfig>>> {
    if !has("openssl") {
        return Ok(None);
    }
    let arguments = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout key.pem -out cert.pem \
        -subj /CN=mock -addext subjectAltName=IP:127.0.0.1,IP:127.0.0.2 -addext basicConstraints=critical,CA:FALSE";
    let mut openssl = Command::new("openssl");
    openssl.args(arguments.split_whitespace()).current_dir(directory);
    run_ok(openssl, LIMIT)?;
    let certificate = CertificateDer::from_pem_file(directory.join("cert.pem"))?;
    let key = PrivateKeyDer::from_pem_file(directory.join("key.pem"))?;
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    let builder = ServerConfig::builder_with_provider(Arc::new(provider)).with_safe_default_protocol_versions()?;
    Ok(Some(Arc::new(builder.with_no_client_auth().with_single_cert(vec![certificate], key)?)))
}
