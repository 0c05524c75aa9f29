//! `--command-config`: TLS and SASL on every connection; and `sat certify`.

use std::io::{self, BufReader, IoSlice, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use odradek_common::config::{ClientConfig, Properties, SaslLogin};
use odradek_common::fs::{RealFs, write_file_atomically, write_private_file_atomically};
use odradek_common::time::Timestamp;
use odradek_sasl::ClientLogin;
use odradek_sasl::scram::ScramLogin;
use odradek_tls::{Authority, ClientTls, Holder, KeyKind, Stores, TlsEnvironment, Validity};
use rustls::{ClientConnection, StreamOwned};

use crate::{Args, Buf, Conn, Cur, Res, now_ms};

pub type TlsStream = StreamOwned<ClientConnection, BufferedSocket>;

/// rustls reads 4 KiB at a time, which would cost the meter more system calls than the broker.
pub struct BufferedSocket(BufReader<TcpStream>);

static TLS: OnceLock<Arc<rustls::ClientConfig>> = OnceLock::new();
/// All connections share the login, and with it the salted password of SCRAM.
static LOGIN: OnceLock<ClientLogin> = OnceLock::new();

pub fn configure(a: &Args) -> Res<()> {
    let Some(path) = a.0.get("command-config") else { return Ok(()) };
    let text = std::fs::read_to_string(path).map_err(|error| format!("--command-config {path}: {error}"))?;
    let security = ClientConfig::from_properties(&Properties::parse(&text, path)?)?.0.security;
    if let Some(settings) = &security.tls {
        let environment = TlsEnvironment { clock: Arc::new(|| Timestamp(now_ms())), system_roots: Vec::new };
        let client = ClientTls::new(&Stores::read(&RealFs, settings)?, settings, &environment)?;
        TLS.get_or_init(|| client.rustls_config());
    }
    let login = match security.sasl {
        None => return Ok(()),
        Some(SaslLogin::Plain { user, password }) => ClientLogin::Plain { user, password },
        Some(SaslLogin::Scram { mechanism, user, password, is_token }) => {
            ClientLogin::Scram(ScramLogin::new(mechanism, &user, password, is_token))
        }
        Some(SaslLogin::OAuthBearer(_) | SaslLogin::Kerberos(_)) => {
            return Err("sat logs in only with PLAIN or SCRAM".into());
        }
    };
    LOGIN.get_or_init(|| login);
    Ok(())
}

/// Adds TLS to a new connection, and logs in.
pub fn secure(conn: &mut Conn, address: &str) -> Res<()> {
    if let Some(config) = TLS.get() {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let mut client = ClientConnection::new(config.clone(), host.to_owned().try_into()?)?;
        // A request then leaves in one write, as without TLS.
        client.set_buffer_limit(None);
        let mut socket = BufferedSocket(BufReader::with_capacity(128 << 10, conn.stream.try_clone()?));
        client.complete_io(&mut socket)?;
        conn.tls = Some(Box::new(StreamOwned::new(client, socket)));
    }
    LOGIN.get().map_or(Ok(()), |login| log_in(conn, login))
}

/// SaslHandshake v1, then SaslAuthenticate v1.
fn log_in(conn: &mut Conn, login: &ClientLogin) -> Res<()> {
    let mut handshake = Buf::request(17, 1, 0);
    handshake.string(login.mechanism());
    if Cur(conn.call(handshake.frame())?).i16() != 0 {
        return Err(format!("the listener does not offer {}", login.mechanism()).into());
    }
    let (mut exchange, first) = login.begin();
    let mut next = Some(first);
    while let Some(message) = next {
        let mut request = Buf::request(36, 1, 0);
        request.bytes(&message);
        let mut response = Cur(conn.call(request.frame())?);
        let error = response.i16();
        let text = response.string();
        if error != 0 {
            return Err(format!("login: error {error}: {text}").into());
        }
        next = exchange.step(response.bytes())?;
    }
    Ok(())
}

/// The keys are ECDSA P-256, as those of `deploy/cluster up --secure`.
pub fn certify(a: &Args) -> Res<()> {
    let dir = Path::new(a.0.get("dir").ok_or("--dir is missing")?);
    let validity = Validity::days(Timestamp(now_ms()), 365);
    let authority = Authority::create("sat", KeyKind::EcdsaP256, validity)?;
    let host = a.str("host", "127.0.0.1");
    let server = authority.issue(&Holder::server("server", &[host.as_str(), "localhost"]), validity)?;
    write_file_atomically(&RealFs, &dir.join("ca.pem"), authority.certificate_pem().as_bytes())?;
    Ok(write_private_file_atomically(&RealFs, &dir.join("server.pem"), server.store_pem().expose().as_bytes())?)
}

impl Read for BufferedSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Write for BufferedSocket {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.0.get_mut().write(buffer)
    }

    fn write_vectored(&mut self, buffers: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.get_mut().write_vectored(buffers)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
