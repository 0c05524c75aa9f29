//! Sends a message as plain-text mail by SMTP.
//!
//! A rejected `RCPT` command does not abort the mail, so one closed mailbox does not block the other recipients (RFC
//! 5321, 3.3).

use std::error::Error as _;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use lettre::Address;
use lettre::address::Envelope;
use lettre::message::header::{self, ContentType, Headers};
use lettre::message::{Body, Mailbox, Mailboxes};
use lettre::transport::smtp::Error as SmtpError;
use lettre::transport::smtp::authentication::{Credentials, Mechanism};
use lettre::transport::smtp::client::{AsyncSmtpConnection, TlsParameters};
use lettre::transport::smtp::commands::{Data, Mail, Rcpt};
use lettre::transport::smtp::extension::{ClientId, Extension, MailBodyParameter, MailParameter};
use odradek_common::config::HostPort;
use odradek_node::World;
use odradek_node::http::HttpErrorKind;

use super::address;
use super::channel::{ChannelSecret, MailRoute, MailSecurity};
use super::delivery::{DeliveryFailure, DeliveryOutcome, MissedRecipient};
use super::message::AlarmMessage;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
const QUIT_TIME_MAX: Duration = Duration::from_secs(1);

pub async fn send(
    world: &World,
    route: &MailRoute,
    password: &ChannelSecret,
    message: &AlarmMessage<'_>,
) -> DeliveryOutcome {
    let id = world.random_uuid().to_string();
    let (envelope, text) = compose(route, message, &id).ok_or(DeliveryFailure::InvalidChannel)?;
    let mut connection = connect(world, route).await?;
    if !route.user.is_empty() {
        // The form refuses authentication without encryption, but a hand-edited settings file could still specify it.
        if !connection.is_encrypted() {
            return Err(DeliveryFailure::InvalidChannel);
        }
        let credentials = Credentials::new(route.user.clone(), password.reveal().to_owned());
        connection.auth(&[Mechanism::Plain, Mechanism::Login], &credentials).await.map_err(failure)?;
    }

    let outcome = transfer(&mut connection, &envelope, &text).await;
    // Ignore a failed `QUIT`: the server may have accepted the mail, and a retry would duplicate it.
    let _ = world.timeout(QUIT_TIME_MAX, connection.quit()).await;
    outcome
}

async fn transfer(connection: &mut AsyncSmtpConnection, envelope: &Envelope, text: &[u8]) -> DeliveryOutcome {
    let is_international = envelope.to().iter().chain(envelope.from()).any(|address| !address.to_string().is_ascii());
    let mut parameters = Vec::new();
    for (is_needed, extension, parameter) in [
        (is_international, Extension::SmtpUtfEight, MailParameter::SmtpUtfEight),
        (!text.is_ascii(), Extension::EightBitMime, MailParameter::Body(MailBodyParameter::EightBitMime)),
    ] {
        if is_needed && !connection.server_info().supports_feature(extension) {
            return Err(DeliveryFailure::SmtpFeature);
        }
        parameters.extend(is_needed.then_some(parameter));
    }
    connection.command(Mail::new(envelope.from().cloned(), parameters)).await.map_err(failure)?;

    let mut missed = Vec::new();
    for address in envelope.to() {
        match connection.command(Rcpt::new(address.clone(), Vec::new())).await.map_err(failure) {
            Ok(_) => {}
            // With 421, the server closes the connection.
            Err(DeliveryFailure::SmtpStatus(status)) if status != 421 => {
                missed.push(MissedRecipient { address: address.to_string(), status });
            }
            Err(failure) => return Err(failure),
        }
    }
    // Fail if every recipient was rejected. Report the lowest status, so that any temporary (4xx) rejection causes a
    // retry.
    if let Some(status) = missed.iter().map(|one| one.status).min().filter(|_| missed.len() == envelope.to().len()) {
        return Err(DeliveryFailure::SmtpStatus(status));
    }

    connection.command(Data).await.map_err(failure)?;
    connection.message(text).await.map_err(failure)?;
    Ok(missed)
}

async fn connect(world: &World, route: &MailRoute) -> Result<AsyncSmtpConnection, DeliveryFailure> {
    let HostPort { host, port } = route.server.parse().map_err(|_| DeliveryFailure::InvalidChannel)?;
    let addresses = address::resolve(&*world.net, &host).await;
    let addresses = addresses.map_err(|error| DeliveryFailure::of_transport(HttpErrorKind::Connect(error.kind())))?;
    let addresses: Vec<SocketAddr> = addresses.into_iter().map(|address| SocketAddr::new(address, port)).collect();
    let tls = match route.security {
        MailSecurity::None => None,
        // `TlsParameters::new` reads the system's CA certificates from disk.
        _ => Some(world.spawn_blocking(move || TlsParameters::new(host)).await.map_err(failure)?),
    };
    let (at_once, later) = if route.security == MailSecurity::Tls { (tls, None) } else { (None, tls) };
    let hello = ClientId::default();
    let opened = AsyncSmtpConnection::connect_tokio1(&addresses[..], Some(CONNECT_TIME_MAX), &hello, at_once, None);
    let mut connection = opened.await.map_err(failure)?;
    if let Some(tls) = later {
        connection.starttls(tls, &hello).await.map_err(failure)?;
    }
    Ok(connection)
}

/// Parses a mail address. Unlike lettre, it accepts underscores in the domain, which internal host names often have.
pub(super) fn parse_address(text: &str) -> Option<Address> {
    let (user, domain) = text.rsplit_once('@')?;
    Address::new(user, domain.replace('_', "-")).ok().map(|_| Address::new_dangerous(user, domain))
}

/// Returns the envelope and the text of a mail. lettre's `Message` would parse the addresses again, by its own rules.
fn compose(route: &MailRoute, message: &AlarmMessage<'_>, id: &str) -> Option<(Envelope, Vec<u8>)> {
    let from = parse_address(&route.from)?;
    let to = route.to.iter().map(|address| parse_address(address)).collect::<Option<Vec<_>>>()?;
    let body = Body::new(message.text());

    let mut headers = Headers::new();
    headers.set(header::From::from(Mailboxes::from(Mailbox::from(from.clone()))));
    headers.set(header::MessageId::from(format!("<{id}@{}>", from.domain())));
    headers.set(header::To::from(Mailboxes::from_iter(to.iter().cloned().map(Mailbox::from))));
    headers.set(header::Subject::from(message.title.clone()));
    headers.set(header::Date::now());
    headers.set(header::MIME_VERSION_1_0);
    headers.set(ContentType::TEXT_PLAIN);
    headers.set(body.encoding());

    let text = [format!("{headers}\r\n").into_bytes(), body.into_vec()].concat();
    Some((Envelope::new(Some(from), to).ok()?, text))
}

fn failure(error: SmtpError) -> DeliveryFailure {
    match error.status() {
        Some(code) => DeliveryFailure::SmtpStatus(code.into()),
        None if error.is_timeout() => DeliveryFailure::Timeout,
        None if error.is_tls() => DeliveryFailure::Tls,
        None if error.is_response() => DeliveryFailure::UnexpectedResponse,
        None if error.is_client() => DeliveryFailure::SmtpFeature,
        // lettre reports a failed TLS handshake as a connection error.
        None => match io_kind(&error) {
            Some(io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) => DeliveryFailure::Tls,
            _ => DeliveryFailure::Connection,
        },
    }
}

fn io_kind(error: &SmtpError) -> Option<io::ErrorKind> {
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.find_map(|cause| cause.downcast_ref()).map(io::Error::kind)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alarms::channel::ChannelKind;
    use crate::alarms::channel::tests::draft;
    use crate::alarms::message::MessageOrigin;
    use crate::alarms::message::tests::{lagging, origin};
    use crate::alarms::wording::MessageLanguage;

    #[test]
    fn names_add_no_header_and_no_recipient() {
        let name = "a\r\nBcc: b@example.com\r\n\r\n.\r\n";
        let route = draft(ChannelKind::Mail).check("", "").unwrap().mail.unwrap();
        let event = lagging(&[name]);
        let origin = MessageOrigin { cluster: name.to_owned(), ..origin() };
        let message = AlarmMessage::of(&event, &origin, MessageLanguage::En, &|_, _| None);
        let (envelope, text) = compose(&route, &message, "1").unwrap();
        let text = String::from_utf8(text).unwrap();
        assert!(!text.lines().any(|line| line.starts_with("Bcc") || line == "."), "{text}");
        assert!(text.contains("Content-Type: text/plain; charset=utf-8\r\n"), "{text}");
        assert_eq!(envelope.to().len(), 1);
    }

    #[test]
    fn a_domain_may_have_underscores() {
        let mut route = draft(ChannelKind::Mail).check("", "").unwrap().mail.unwrap();
        route.from = "odradek@kafka_prod.local".to_owned();
        route.to = vec!["ops@mail_relay".to_owned(), "ops@example.com".to_owned()];
        let event = lagging(&["readers"]);
        let origin = origin();
        let message = AlarmMessage::of(&event, &origin, MessageLanguage::En, &|_, _| None);
        let (envelope, text) = compose(&route, &message, "1").unwrap();
        let text = String::from_utf8(text).unwrap();
        assert!(text.starts_with("From: odradek@kafka_prod.local\r\n"), "{text}");
        assert!(text.contains("\r\nTo: ops@mail_relay, ops@example.com\r\n"), "{text}");
        assert_eq!(Vec::from_iter(envelope.to().iter().map(Address::to_string)), route.to);
        assert_eq!(parse_address("ops@mail_relay\r\nDATA"), None);
    }
}
