//! Logins frame by frame. `dialogues.txt` has the responses of Apache Kafka; a long run checks that, and `UPDATE_EXPECT=1` then
//! rewrites the file.

use std::fmt::Write as _;
use std::io::{self, Read, Write};
use std::net::TcpStream;

use anyhow::{Context, ensure};
use bytes::Bytes;
use odradek_common::ErrorCode;
use odradek_common::config::SecurityProtocol;
use odradek_common::security::{ScramMechanism, Secret};
use odradek_node::connection::decode_response;
use odradek_sasl::ClientLogin;
use odradek_sasl::scram::ScramLogin;
use odradek_tests::cluster::repository;
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::secure::{Secured, Security, password};
use odradek_tests::{Spec, wait_for};
use odradek_wire::frame::encode_request;
use odradek_wire::{
    ApiVersionsRequest, MessagePart, MetadataRequest, Request, SaslAuthenticateRequest, SaslHandshakeRequest,
};

use super::{LIMIT, count, wait_logged};

const EXPECTED: &str = "tests/cases/security/sasl/dialogues.txt";
const HOUR_MS: i64 = 3_600_000;
/// Sessions of SCRAM-SHA-256 have no end.
const SETTINGS: [(&str, &str); 3] = [
    ("listener.name.sasl_plaintext.plain.connections.max.reauth.ms", "3600000"),
    ("listener.name.sasl_plaintext.scram-sha-512.connections.max.reauth.ms", "50"),
    ("sasl.server.max.receive.size", "2000"),
];

#[derive(Clone)]
enum Step {
    Versions(i16),
    Handshake(i16, &'static str),
    /// One SaslAuthenticate.
    Message(&'static str),
    /// All messages of a login, in this version of SaslAuthenticate, or as bare frames.
    Exchange(Option<i16>, ClientLogin),
    Raw(Vec<u8>),
    Metadata,
    /// Repeats Metadata until the connection is closed.
    Outlast,
}

fn dialogues(secured: &Secured) -> anyhow::Result<Vec<(&'static str, Vec<Step>)>> {
    use Step::*;
    let plain_with =
        |user: &str, password: &str| ClientLogin::Plain { user: user.into(), password: Secret::new(password) };
    let plain = |user: &str| plain_with(user, &password(user));
    let scram_with = |mechanism, user, password: &str, is_token| {
        ClientLogin::Scram(ScramLogin::new(mechanism, user, Secret::new(password), is_token))
    };
    let sha_256 = ScramMechanism::Sha256;
    let scram = |mechanism| scram_with(mechanism, "alice", &password("alice"), false);
    let bearer =
        |token: &str| ClientLogin::Bearer { token: Secret::new(token), extensions: vec![("a".into(), "b".into())] };
    let login = |login: ClientLogin| vec![Handshake(1, login.mechanism()), Exchange(Some(2), login)];
    let bare = |login: ClientLogin| vec![Handshake(0, login.mechanism()), Exchange(None, login)];
    let message = |mechanism, text| vec![Handshake(1, mechanism), Message(text)];
    let token = secured.jwt("alice")?;
    let claims = token.split('.').nth(1).context("claims")?;
    Ok(vec![
        ("PLAIN after ApiVersions", [vec![Versions(3)], login(plain("alice"))].concat()),
        ("PLAIN in version 0", vec![Handshake(1, "PLAIN"), Exchange(Some(0), plain("alice"))]),
        ("PLAIN in bare frames", bare(plain("alice"))),
        ("PLAIN, wrong password", login(plain_with("alice", "wrong"))),
        ("PLAIN, wrong password in bare frames", bare(plain_with("alice", "wrong"))),
        ("PLAIN, unknown user", login(plain("nobody"))),
        ("PLAIN, no password", login(plain_with("alice", ""))),
        ("PLAIN, other authorization id", message("PLAIN", "bob\0alice\0alice-secret")),
        ("PLAIN, malformed", message("PLAIN", "alice")),
        ("SCRAM", login(scram(sha_256))),
        ("SCRAM in bare frames", bare(scram(sha_256))),
        ("SCRAM, wrong password", login(scram_with(sha_256, "alice", "wrong", false))),
        ("SCRAM, unknown user", login(scram_with(sha_256, "nobody", "wrong", false))),
        ("SCRAM, unknown token", login(scram_with(sha_256, "alice", &password("alice"), true))),
        ("SCRAM, other authorization id", message("SCRAM-SHA-256", "n,a=bob,n=alice,r=abc")),
        ("SCRAM, channel binding", message("SCRAM-SHA-256", "y,,n=alice,r=abc")),
        (
            "SCRAM, other nonce",
            [message("SCRAM-SHA-256", "n,,n=alice,r=abc"), vec![Message("c=biws,r=abc,p=AAAA")]].concat(),
        ),
        ("OAUTHBEARER", login(bearer(&token))),
        ("OAUTHBEARER in bare frames", bare(bearer(&token))),
        ("OAUTHBEARER, no JWT", login(bearer("a.b.c"))),
        ("OAUTHBEARER, no signature", login(bearer(&format!("eyJhbGciOiJub25lIn0.{claims}.")))),
        ("OAUTHBEARER, malformed", message("OAUTHBEARER", "n,,auth=Bearer a")),
        ("disabled mechanism", vec![Handshake(1, "GSSAPI")]),
        ("mechanism in lower case", vec![Handshake(0, "plain")]),
        ("no login", vec![Versions(3)]),
        ("ApiVersions twice", vec![Versions(3), Versions(3)]),
        ("SaslAuthenticate without a handshake", vec![Message("\0alice\0alice-secret")]),
        ("handshake twice", vec![Handshake(1, "PLAIN"), Handshake(1, "PLAIN")]),
        ("ApiVersions during the login", vec![Handshake(1, "PLAIN"), Versions(0)]),
        ("no request", vec![Raw(b"\0\0\0\x05hello".to_vec())]),
        ("empty frame", vec![Raw(vec![0; 4])]),
        ("negative length", vec![Raw(vec![0xff; 4])]),
        ("frame above sasl.server.max.receive.size", vec![Handshake(1, "PLAIN"), Raw(2001u32.to_be_bytes().into())]),
        ("re-authentication", [login(plain("alice")), vec![Metadata], login(plain("alice"))].concat()),
        ("re-authentication as another user", [login(plain("alice")), login(plain("bob"))].concat()),
        ("re-authentication by another mechanism", [login(plain("alice")), login(scram(sha_256))].concat()),
        ("re-authentication, wrong password", [login(plain("alice")), login(plain_with("alice", "wrong"))].concat()),
        (
            "re-authentication of a session without an end",
            [login(scram(sha_256)), vec![Handshake(1, "SCRAM-SHA-256")]].concat(),
        ),
        ("SaslAuthenticate after the login", [login(plain("alice")), vec![Message("\0bob\0bob-secret")]].concat()),
        ("requests after the session", [login(scram(ScramMechanism::Sha512)), vec![Outlast]].concat()),
    ])
}

/// A connection, and the text of its responses.
struct Dialogue {
    stream: TcpStream,
    text: String,
}

impl Dialogue {
    /// Returns the responses to the steps, and to a last Metadata request.
    fn play(address: &str, steps: &[Step]) -> anyhow::Result<String> {
        let mut dialogue = Self { stream: TcpStream::connect(address)?, text: String::new() };
        dialogue.stream.set_read_timeout(Some(LIMIT))?;
        let Err(error) = steps.iter().chain([&Step::Metadata]).try_for_each(|step| dialogue.take(step)) else {
            return Ok(dialogue.text);
        };
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        match error.downcast_ref().map(io::Error::kind) {
            Some(UnexpectedEof | ConnectionReset | BrokenPipe) => Ok(dialogue.text + "  closed\n"),
            _ => Err(error),
        }
    }

    fn take(&mut self, step: &Step) -> anyhow::Result<()> {
        match step {
            Step::Versions(version) => {
                let client_software_name = "test".into();
                let client_software_version = "1".into();
                let request =
                    ApiVersionsRequest { client_software_name, client_software_version, ..Default::default() };
                let error = name(self.call(*version, &request)?.error_code);
                writeln!(self.text, "  ApiVersions {error}")?;
            }
            Step::Handshake(version, mechanism) => {
                let response = self.call(*version, &SaslHandshakeRequest { mechanism: (*mechanism).into() })?;
                let mut offered: Vec<&str> = response.mechanisms.iter().map(|name| name.as_str()).collect();
                offered.sort_unstable();
                writeln!(self.text, "  SaslHandshake {} [{}]", name(response.error_code), offered.join(" "))?;
            }
            Step::Message(text) => drop(self.authenticate(Some(1), text.as_bytes().to_vec())?),
            Step::Exchange(version, login) => {
                let (mut exchange, first) = login.begin();
                let mut next = Some(first);
                while let Some(message) = next {
                    next =
                        self.authenticate(*version, message)?.map(|bytes| exchange.step(&bytes)).transpose()?.flatten();
                }
            }
            Step::Raw(bytes) => drop(self.exchange(bytes)?),
            Step::Metadata => {
                self.call(12, &MetadataRequest::default())?;
                self.text += "  served\n";
            }
            Step::Outlast => {
                let end = wait_for("the session's end", LIMIT, || Ok(self.call(12, &MetadataRequest::default()).err()));
                return Err(end?);
            }
        }
        Ok(())
    }

    /// Returns the server's message, unless it responds with an error.
    fn authenticate(&mut self, version: Option<i16>, message: Vec<u8>) -> anyhow::Result<Option<Bytes>> {
        let Some(version) = version else {
            let response = self.exchange(&[&(message.len() as u32).to_be_bytes(), &message[..]].concat())?;
            writeln!(self.text, "  bare frame {:?}", without_random_parts(&response))?;
            return Ok(Some(response));
        };
        let response =
            self.call(version, &SaslAuthenticateRequest { auth_bytes: message.into(), ..Default::default() })?;
        let error = name(response.error_code);
        let bytes = without_random_parts(&response.auth_bytes);
        write!(self.text, "  SaslAuthenticate {error} {bytes:?}")?;
        match (response.error_message.filter(|message| !message.is_empty()), response.session_lifetime_ms) {
            // This text differs from Kafka's, because listeners without SASL send it too.
            _ if response.error_code == ErrorCode::IllegalSaslState.code() => writeln!(self.text)?,
            (Some(message), _) => writeln!(self.text, " {message}")?,
            (None, lifetime) if lifetime > HOUR_MS => writeln!(self.text, " for the token's lifetime")?,
            (None, lifetime) => writeln!(self.text, " for {lifetime} ms")?,
        }
        Ok((response.error_code == 0).then_some(response.auth_bytes))
    }

    fn call<R: Request>(&mut self, version: i16, request: &R) -> anyhow::Result<R::Response> {
        let parts = encode_request(version, 1, Some("dialogue".into()), request)?.into_iter();
        let bytes = parts.flat_map(|part| if let MessagePart::Bytes(bytes) = part { bytes } else { Bytes::new() });
        Ok(decode_response::<R>(self.exchange(&bytes.collect::<Vec<u8>>())?, version, 1)?)
    }

    fn exchange(&mut self, bytes: &[u8]) -> io::Result<Bytes> {
        self.stream.write_all(bytes)?;
        let mut length = [0; 4];
        self.stream.read_exact(&mut length)?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.stream.read_exact(&mut frame)?;
        Ok(frame.into())
    }
}

fn name(error_code: i16) -> &'static str {
    ErrorCode::from_code(error_code).name()
}

/// Leaves out nonces, salts and signatures.
fn without_random_parts(message: &[u8]) -> String {
    let text = String::from_utf8_lossy(message);
    let attributes = text.split(',').map(|attribute| match attribute.split_at_checked(2) {
        Some((key @ ("r=" | "s=" | "v="), _)) => key,
        _ => attribute,
    });
    attributes.collect::<Vec<_>>().join(",")
}

/// Plays all dialogues at once, as each failure is delayed.
fn transcript(secured: &Secured) -> anyhow::Result<String> {
    let address = secured.address(1, SecurityProtocol::SaslPlaintext);
    let dialogues = dialogues(secured)?;
    std::thread::scope(|scope| {
        let playing: Vec<_> =
            dialogues.iter().map(|(_, steps)| scope.spawn(|| Dialogue::play(&address, steps))).collect();
        let texts = dialogues.iter().zip(playing).map(|((title, _), playing)| {
            Ok(format!("{title}\n{}", playing.join().expect("no panic").context(*title)?))
        });
        texts.collect()
    })
}

fn ensure_expected(transcript: &str) -> anyhow::Result<()> {
    let expected = std::fs::read_to_string(repository().join(EXPECTED))?;
    let first = transcript.lines().zip(expected.lines()).position(|(found, expected)| found != expected);
    ensure!(transcript == expected, "{EXPECTED} differs, first at line {:?}:\n{transcript}", first.map(|at| at + 1));
    Ok(())
}

#[test]
fn logins_end_as_in_kafka_and_failures_are_logged() {
    let spec = Spec::new(1, 1).secured(Security::beside_plaintext()).set("odradek.metrics.listener", "127.0.0.1:0");
    SETTINGS.into_iter().fold(spec, |spec, (name, value)| spec.set(name, value)).run(|cluster| {
        let secured = cluster.secured();
        let broker = cluster.broker(1);
        let address = secured.address(1, SecurityProtocol::SaslPlaintext);
        // Stalled logins delay no other.
        let mut stalled = (0..100).map(|_| TcpStream::connect(&address)).collect::<io::Result<Vec<_>>>()?;
        stalled.iter_mut().try_for_each(|stream| stream.write_all(&[0, 0, 7, 0, 0]))?;
        ensure_expected(&transcript(secured)?)?;
        for reason in ["the password is wrong", "the user is unknown", "sasl.enabled.mechanisms", "does not use SASL"] {
            wait_logged(broker, &["sasl.login_failed", "peer=127.0.0.1:", reason])?;
        }
        wait_logged(broker, &["sasl.session_expired", "User:alice"])?;
        ensure!(!broker.log_text().contains("-secret"), "a password is in the log");
        let names = ["successful_reauthentication", "failed_reauthentication", "expired_connections_killed_count"];
        let counts = names.iter().map(|name| count(broker, name)).collect::<anyhow::Result<Vec<_>>>()?;
        ensure!(counts == [1.0, 3.0, 1.0], "{names:?} are {counts:?}");
        Ok(())
    });
}

#[test]
#[ignore = "long: Apache Kafka"]
fn the_expected_logins_are_those_of_kafka() -> anyhow::Result<()> {
    let Some(tools) = KafkaTools::new() else { return Ok(()) };
    let _permit = odradek_tests::cluster::Permit::take();
    let kafka = KafkaNode::start_secured(&tools, Security::beside_plaintext(), &SETTINGS)?;
    let transcript = transcript(kafka.secured())?;
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(repository().join(EXPECTED), &transcript)?;
    }
    ensure_expected(&transcript)
}
