//! SCRAM with SHA-256 and SHA-512 (RFC 5802, RFC 7677): the derivation of credentials, and both sides of the exchange.
//!
//! As in Kafka, passwords are not normalised, and channel binding is not offered.

mod client;
mod server;
#[cfg(test)]
mod tests;

use std::num::NonZeroU32;

use aws_lc_rs::{digest, hmac, pbkdf2};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use odradek_common::security::{ScramCredential, ScramMechanism};

pub(crate) use self::client::ScramExchange;
pub use self::client::ScramLogin;
pub use self::server::{ScramChallenge, ScramGreeting};
use crate::{SaslError, are_equal, random_bytes};

/// Kafka's bounds for the iteration count of a new SCRAM credential.
pub const ITERATIONS_MIN: u32 = 4096;
pub const ITERATIONS_MAX: u32 = 16_384;

/// The size limit of a SCRAM message. It bounds memory, because a server keeps the first message until the exchange
/// ends.
const MESSAGE_BYTES_MAX: usize = 8 << 10;

pub fn random_salt() -> Vec<u8> {
    random_bytes::<24>().to_vec()
}

/// Derives SCRAM's salted password with PBKDF2, which takes milliseconds.
pub fn salt_password(mechanism: ScramMechanism, password: &str, salt: &[u8], iterations: u32) -> Vec<u8> {
    let algorithm = match mechanism {
        ScramMechanism::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
        ScramMechanism::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
    };
    let mut salted = vec![0; hmac_algorithm(mechanism).digest_algorithm().output_len()];
    let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
    pbkdf2::derive(algorithm, iterations, salt, password.as_bytes(), &mut salted);
    salted
}

pub fn credential_of_salted(
    mechanism: ScramMechanism,
    salted_password: &[u8],
    salt: &[u8],
    iterations: u32,
) -> ScramCredential {
    ScramCredential {
        salt: salt.to_vec(),
        stored_key: hash(mechanism, &client_key(mechanism, salted_password)),
        server_key: sign(mechanism, salted_password, "Server Key"),
        iterations,
    }
}

/// Derives a SCRAM credential from a password, with a new random salt. Runs PBKDF2.
pub fn credential_of_password(mechanism: ScramMechanism, password: &str, iterations: u32) -> ScramCredential {
    let salt = random_salt();
    credential_of_salted(mechanism, &salt_password(mechanism, password, &salt, iterations), &salt, iterations)
}

/// Returns true if a cleartext password matches `credential`. Runs PBKDF2.
pub fn is_password_of(mechanism: ScramMechanism, credential: &ScramCredential, password: &str) -> bool {
    let salted = salt_password(mechanism, password, &credential.salt, credential.iterations);
    are_equal(&hash(mechanism, &client_key(mechanism, &salted)), &credential.stored_key)
}

fn hmac_algorithm(mechanism: ScramMechanism) -> hmac::Algorithm {
    match mechanism {
        ScramMechanism::Sha256 => hmac::HMAC_SHA256,
        ScramMechanism::Sha512 => hmac::HMAC_SHA512,
    }
}

fn sign(mechanism: ScramMechanism, key: &[u8], text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac_algorithm(mechanism), key), text.as_bytes()).as_ref().to_vec()
}

fn hash(mechanism: ScramMechanism, bytes: &[u8]) -> Vec<u8> {
    digest::digest(hmac_algorithm(mechanism).digest_algorithm(), bytes).as_ref().to_vec()
}

fn client_key(mechanism: ScramMechanism, salted_password: &[u8]) -> Vec<u8> {
    sign(mechanism, salted_password, "Client Key")
}

fn xor(one: &[u8], other: &[u8]) -> Vec<u8> {
    one.iter().zip(other).map(|(one, other)| one ^ other).collect()
}

/// Returns a random nonce of only letters and digits, which every client accepts.
fn random_nonce() -> String {
    hex::encode(random_bytes::<16>())
}

fn text_of(message: &[u8]) -> Option<&str> {
    std::str::from_utf8(message).ok().filter(|text| text.len() <= MESSAGE_BYTES_MAX)
}

/// Splits a message at its commas, and skips the reserved attribute `m`, as Kafka does.
fn attributes(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').skip(usize::from(text.starts_with("m=")))
}

fn nonce_of(attribute: &str) -> Option<&str> {
    attribute.strip_prefix("r=").filter(|nonce| !nonce.is_empty() && nonce.bytes().all(|byte| byte.is_ascii_graphic()))
}

fn bytes_of(attribute: &str, prefix: &str) -> Option<Vec<u8>> {
    STANDARD.decode(attribute.strip_prefix(prefix)?).ok()
}

fn malformed(message: &str) -> SaslError {
    SaslError::hidden(format!("{message} is malformed, or longer than {MESSAGE_BYTES_MAX} bytes"))
}
