//! An identity provider's public keys (JWKS, RFC 7517). The crate `jsonwebtoken` verifies signatures. Its `Jwk` is not
//! used, because it rejects a whole key for an optional member of the wrong type, such as `x5c` as a string.
//!
//! Each key allows only the asymmetric algorithms of its type. A token therefore cannot choose `none`, or an HMAC with
//! a public key as the secret.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, crypto};
use serde_json::Value;

use super::jwt::decode;
use crate::SaslError;

/// The most keys that are tried for one token, which bounds the work for a token without a key ID.
const TRIED_KEYS_MAX: usize = 8;

/// An identity provider's public keys for verifying token signatures.
#[derive(Clone, PartialEq, Debug)]
pub struct KeySet(Vec<PublicKey>);

#[derive(Clone, Debug)]
struct PublicKey {
    jwk: Value,
    id: Option<String>,
    algorithms: Vec<Algorithm>,
    material: DecodingKey,
}

impl KeySet {
    /// Parses a JWKS, skipping keys of unsupported types or for other purposes. Fails if no key remains.
    pub fn parse(json: &[u8]) -> Result<Self, SaslError> {
        let json =
            odradek_common::text::decode(json).map_err(|_| SaslError::hidden("the JWKS is not JSON: it is binary"))?;
        let set: Value =
            serde_json::from_str(&json).map_err(|error| SaslError::hidden(format!("the JWKS is not JSON: {error}")))?;
        let keys = set.get("keys").and_then(Value::as_array);
        let keys = keys.ok_or_else(|| SaslError::hidden("the JWKS has no list `keys`"))?;
        let keys: Vec<PublicKey> = keys.iter().filter_map(PublicKey::of_json).collect();
        if keys.is_empty() {
            let reason = "the JWKS has no key for signatures: RSA of 2048 to 8192 bits, P-256, P-384 or Ed25519";
            return Err(SaslError::hidden(reason));
        }
        Ok(Self(keys))
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn has_key(&self, id: &str) -> bool {
        self.0.iter().any(|key| key.id() == Some(id))
    }

    pub(super) fn verifies(&self, key_id: Option<&str>, algorithm: Algorithm, signed: &[u8], signature: &[u8]) -> bool {
        let signature = URL_SAFE_NO_PAD.encode(signature);
        let keys = self.0.iter().filter(|key| key_id.is_none() || key.id() == key_id);
        let mut keys = keys.filter(|key| key.algorithms.contains(&algorithm)).take(TRIED_KEYS_MAX);
        keys.any(|key| crypto::verify(&signature, signed, &key.material, algorithm).unwrap_or(false))
    }
}

impl PublicKey {
    fn of_json(jwk: &Value) -> Option<Self> {
        let operations = jwk.get("key_ops").and_then(Value::as_array);
        if text(jwk, "use").is_some_and(|purpose| purpose != "sig")
            || operations.is_some_and(|operations| !operations.contains(&Value::from("verify")))
        {
            return None;
        }

        let (mut algorithms, material) = material_of(jwk)?;
        if let Some(name) = text(jwk, "alg") {
            let only = name.parse::<Algorithm>().ok()?;
            algorithms.retain(|algorithm| *algorithm == only);
        }
        let id = match jwk.get("kid") {
            Some(Value::String(id)) => Some(id.clone()),
            Some(Value::Number(id)) => Some(id.to_string()),
            _ => None,
        };
        (!algorithms.is_empty()).then(|| Self { jwk: jwk.clone(), id, algorithms, material })
    }

    fn id(&self) -> Option<&str> {
        self.id.as_deref()
    }
}

impl PartialEq for PublicKey {
    fn eq(&self, other: &Self) -> bool {
        self.jwk == other.jwk
    }
}

/// Returns a JWK's public key and the algorithms that it allows. `DecodingKey::from_jwk` is not used, because it
/// accepts symmetric keys, and rejects the number encodings of some providers.
fn material_of(jwk: &Value) -> Option<(Vec<Algorithm>, DecodingKey)> {
    match (text(jwk, "kty")?, text(jwk, "crv")) {
        ("RSA", _) => {
            let modulus = number(jwk, "n").filter(|modulus| (256..=1024).contains(&modulus.len()))?;
            let material = DecodingKey::from_rsa_raw_components(&modulus, &number(jwk, "e")?);
            Some((AlgorithmFamily::Rsa.algorithms().to_vec(), material))
        }
        ("EC", Some("P-256")) => Some((vec![Algorithm::ES256], curve_point(jwk, 32)?)),
        ("EC", Some("P-384")) => Some((vec![Algorithm::ES384], curve_point(jwk, 48)?)),
        ("OKP", Some("Ed25519")) => Some((vec![Algorithm::EdDSA], DecodingKey::from_ed_der(&decode(text(jwk, "x")?)?))),
        _ => None,
    }
}

fn curve_point(jwk: &Value, coordinate_bytes: usize) -> Option<DecodingKey> {
    let mut point = vec![4];
    for coordinate in [number(jwk, "x")?, number(jwk, "y")?] {
        point.resize(point.len() + coordinate_bytes.checked_sub(coordinate.len())?, 0);
        point.extend(coordinate);
    }
    Some(DecodingKey::from_ec_der(&point))
}

fn text<'a>(jwk: &'a Value, member: &str) -> Option<&'a str> {
    jwk.get(member)?.as_str()
}

/// Decodes a base64url integer, and strips leading zeros. Some providers write a sign byte, and others omit leading
/// zeros.
fn number(jwk: &Value, member: &str) -> Option<Vec<u8>> {
    Some(decode(text(jwk, member)?)?.into_iter().skip_while(|byte| *byte == 0).collect())
}
