//! The messages of SASL, tokens, and the keys of identity providers.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use odradek_common::security::{ScramMechanism, Secret};
use odradek_common::time::Timestamp;
use odradek_sasl::ClientLogin;
use odradek_sasl::bearer::{BearerMessage, Jwt, KeySet, SignedRules, UnsecuredRules};
use odradek_sasl::plain::PlainMessage;
use odradek_sasl::scram::{self, ScramGreeting, ScramLogin};

const MECHANISM: ScramMechanism = ScramMechanism::Sha256;
/// `{"alg":"none"}` and `{"sub":"a","exp":9,"iat":0,"scope":["s"]}`.
const UNSECURED_TOKEN: &str = "eyJhbGciOiJub25lIn0.eyJzdWIiOiJhIiwiZXhwIjo5LCJpYXQiOjAsInNjb3BlIjpbInMiXX0.";
/// `{"alg":"ES256"}`, `{}` and a short signature.
const SIGNED_TOKEN: &str = "eyJhbGciOiJFUzI1NiJ9.e30.AAAA";
const KEYS: &str = r#"{"keys":[{"kty":"EC","crv":"P-256","kid":"a","x":"AQ","y":"Ag"},
    {"kty":"OKP","crv":"Ed25519","x":"AQ","use":"sig"},{"kty":"RSA","n":"AQ","e":"AQAB","key_ops":["verify"]}]}"#;

fn bytes_of(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

pub fn plain(data: &[u8]) {
    if let Ok(message) = PlainMessage::parse(data) {
        assert!(message.verify(None).is_err());
        assert!(message.verify(Some(&Secret::new("secret"))).is_err() || data.ends_with(b"\0secret"));
    }
}

pub fn plain_seeds() -> Vec<Vec<u8>> {
    bytes_of(&["\0alice\0secret", "alice\0alice\0secret"])
}

/// The client's two messages, separated by a line feed.
pub fn scram_server(data: &[u8]) {
    let mut messages = data.splitn(2, |byte| *byte == b'\n');
    let credential = Arc::new(scram::credential_of_salted(MECHANISM, b"salted", b"salt", scram::ITERATIONS_MIN));
    let greeting = ScramGreeting::parse(messages.next().unwrap_or_default());
    if let Ok((challenge, response)) = greeting.and_then(|greeting| greeting.challenge(MECHANISM, credential)) {
        let proof = with_nonce(messages.next().unwrap_or_default(), &response);
        assert!(challenge.verify(&proof).is_err(), "a login without the password");
    }
}

pub fn scram_server_seeds() -> Vec<Vec<u8>> {
    let proof = "c=biws,r=*,x=y,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
    bytes_of(&[&format!("n,,n=user,r=abc\n{proof}"), &format!("n,a=a=2C,m=x,n=a=2C,r=abc,tokenauth=true\n{proof}")])
}

/// The server's two messages, separated by a line feed.
pub fn scram_client(data: &[u8]) {
    static LOGIN: LazyLock<ClientLogin> =
        LazyLock::new(|| ClientLogin::Scram(ScramLogin::new(MECHANISM, "user", Secret::new("secret"), false)));
    let mut messages = data.splitn(2, |byte| *byte == b'\n');
    let (mut exchange, greeting) = LOGIN.begin();
    if exchange.step(&with_nonce(messages.next().unwrap_or_default(), &greeting)).is_ok() {
        assert!(exchange.step(messages.next().unwrap_or_default()).is_err(), "a server without the credential");
    }
}

pub fn scram_client_seeds() -> Vec<Vec<u8>> {
    bytes_of(&["r=*x,s=c2FsdA==,i=4096\nv=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=", "r=*x,s=,i=4096,a=b\ne=other"])
}

/// Replaces the first `*` by the random nonce in the other side's message, which no input could guess.
fn with_nonce(message: &[u8], other: &[u8]) -> Vec<u8> {
    let nonce = other.split(|byte| *byte == b',').find_map(|attribute| attribute.strip_prefix(b"r="));
    message.splitn(2, |byte| *byte == b'*').collect::<Vec<_>>().join(nonce.expect("a nonce"))
}

pub fn bearer(data: &[u8]) {
    if let Ok(message) = BearerMessage::parse(data) {
        let _ = message.check_authorization("alice");
        jwt(message.token.as_bytes());
    }
}

pub fn bearer_seeds() -> Vec<Vec<u8>> {
    bytes_of(&[&format!("n,a=alice,\x01host=h\x01auth=Bearer {UNSECURED_TOKEN}\x01\x01")])
}

pub fn jwt(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let Ok(jwt) = Jwt::parse(&text) else { return };
    let rules = UnsecuredRules {
        subject_claim: "sub".into(),
        scope_claim: "scope".into(),
        groups_claim: Some("/a/groups".into()),
        required_scopes: vec!["s".into()],
        clock_skew: Duration::from_secs(1),
    };
    let _ = jwt.accept_unsecured(&rules, Timestamp(1000)).map_err(|refusal| refusal.status());
    assert_refused(&jwt, &KeySet::parse(KEYS.as_bytes()).expect("keys"));
}

pub fn jwt_seeds() -> Vec<Vec<u8>> {
    bytes_of(&[UNSECURED_TOKEN, SIGNED_TOKEN])
}

pub fn jwks(data: &[u8]) {
    if let Ok(keys) = KeySet::parse(data) {
        assert_refused(&Jwt::parse(SIGNED_TOKEN).expect("a token"), &keys);
    }
}

pub fn jwks_seeds() -> Vec<Vec<u8>> {
    bytes_of(&[KEYS])
}

fn assert_refused(jwt: &Jwt<'_>, keys: &KeySet) {
    let rules = SignedRules {
        issuer: None,
        audiences: Vec::new(),
        clock_skew: Duration::ZERO,
        subject_claim: "sub".into(),
        scope_claim: "scope".into(),
        groups_claim: None,
    };
    assert!(jwt.verify(keys, &rules, Timestamp(1000)).is_err(), "a token without a valid signature");
}
