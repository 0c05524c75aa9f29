//! Messages, signatures and claims. `test_key.der` is an RSA key for these tests alone; generating one is slow.

use std::time::Duration;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair, RsaPublicKeyComponents};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use odradek_common::security::UserGroups;
use odradek_common::time::Timestamp;
use serde_json::{Value, json};

use super::*;

const NOW: Timestamp = Timestamp(1_000_000);

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Returns a public key and a token that it verifies.
fn signed(header: &Value, claims: &Value) -> (Value, String) {
    let text = format!("{}.{}", encode(header.to_string()), encode(claims.to_string()));
    let random = SystemRandom::new();
    let rsa = |padding: &'static dyn signature::RsaEncoding| {
        let key = RsaKeyPair::from_pkcs8(include_bytes!("test_key.der")).unwrap();
        let mut signature = vec![0; 256];
        key.sign(padding, &random, text.as_bytes(), &mut signature).unwrap();
        let public = RsaPublicKeyComponents::<Vec<u8>>::from(key.public_key());
        (json!({"kty": "RSA", "n": encode([&[0], &public.n[..]].concat()), "e": encode(public.e)}), encode(signature))
    };
    let curve = |name: &str, algorithm| {
        let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let key = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref()).unwrap();
        let point = &key.public_key().as_ref()[1..];
        let (x, y) = point.split_at(point.len() / 2);
        let signature = encode(key.sign(&random, text.as_bytes()).unwrap());
        (json!({"kty": "EC", "crv": name, "x": encode(x), "y": encode(y)}), signature)
    };
    let (mut key, signature) = match header["alg"].as_str().unwrap() {
        "RS256" => rsa(&signature::RSA_PKCS1_SHA256),
        "RS384" => rsa(&signature::RSA_PKCS1_SHA384),
        "RS512" => rsa(&signature::RSA_PKCS1_SHA512),
        "PS256" => rsa(&signature::RSA_PSS_SHA256),
        "PS384" => rsa(&signature::RSA_PSS_SHA384),
        "PS512" => rsa(&signature::RSA_PSS_SHA512),
        "ES256" => curve("P-256", &signature::ECDSA_P256_SHA256_FIXED_SIGNING),
        "ES384" => curve("P-384", &signature::ECDSA_P384_SHA384_FIXED_SIGNING),
        _ => {
            let key = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
            (json!({"kty": "OKP", "crv": "Ed25519", "x": encode(key.public_key())}), encode(key.sign(text.as_bytes())))
        }
    };
    key["kid"] = "one".into();
    (key, format!("{text}.{signature}"))
}

fn claims(changes: Value) -> Value {
    let mut claims = json!({"sub": "alice", "iss": "idp", "aud": "kafka", "iat": 900, "exp": 2000});
    claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    claims
}

fn alice(expires_at: i64) -> Bearer {
    Bearer { user: "alice".into(), groups: UserGroups::default(), expires_at: Timestamp(expires_at) }
}

fn verify(key: &Value, token: &str) -> Result<Bearer, String> {
    verify_with(key, token, None)
}

fn verify_with(key: &Value, token: &str, groups_claim: Option<&str>) -> Result<Bearer, String> {
    let rules = SignedRules {
        issuer: Some("idp".into()),
        audiences: vec!["other".into(), "kafka".into()],
        clock_skew: Duration::from_secs(30),
        subject_claim: "sub".into(),
        scope_claim: "scope".into(),
        groups_claim: groups_claim.map(str::to_owned),
    };
    let keys = json!({"keys": [{"kty": "oct", "kid": "one", "k": "c2VjcmV0"}, key]}).to_string();
    let keys = KeySet::parse(keys.as_bytes()).map_err(|error| error.to_string())?;
    Jwt::parse(token).and_then(|jwt| jwt.verify(&keys, &rules, NOW)).map_err(|error| error.to_string())
}

#[test]
fn each_algorithm_verifies_its_own_claims_only() {
    for algorithm in ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"] {
        for header in [json!({"alg": algorithm, "kid": "one"}), json!({"alg": algorithm})] {
            let (key, token) = signed(&header, &claims(json!({})));
            assert_eq!(verify(&key, &token), Ok(alice(2_000_000)));
            let parts: Vec<&str> = token.split('.').collect();
            let changed = format!("{}.{}.{}", parts[0], encode(claims(json!({"sub": "admin"})).to_string()), parts[2]);
            assert_eq!(verify(&key, &changed).unwrap_err(), "the token's signature is wrong");
        }
    }
}

#[test]
fn a_token_cannot_choose_its_verification() {
    let (key, _) = signed(&json!({"alg": "RS256"}), &claims(json!({})));
    let text = |algorithm| {
        format!(
            "{}.{}",
            encode(json!({"alg": algorithm, "kid": "one"}).to_string()),
            encode(claims(json!({})).to_string())
        )
    };
    let hmac = aws_lc_rs::hmac::sign(
        &aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, b"secret"),
        text("HS256").as_bytes(),
    );
    for token in [format!("{}.", text("none")), format!("{}.{}", text("HS256"), encode(hmac))] {
        assert!(verify(&key, &token).unwrap_err().contains("algorithm"));
    }
    for (header, change, expected) in [
        (json!({"alg": "RS256", "kid": "two"}), json!({}), "`kid`"),
        (json!({"alg": "RS256", "crit": ["b64"]}), json!({}), "critical"),
        (json!({"alg": "PS256"}), json!({"alg": "RS256"}), "signature is wrong"),
        (json!({"alg": "RS256"}), json!({"use": "enc"}), "no key for signatures"),
        (json!({"alg": "RS256"}), json!({"key_ops": ["encrypt"]}), "no key for signatures"),
    ] {
        let (mut key, token) = signed(&header, &claims(json!({})));
        key.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        assert!(verify(&key, &token).unwrap_err().contains(expected), "{header} {change}");
    }
}

#[test]
fn claims_are_checked_as_by_kafka() {
    for (changes, expected) in [
        (json!({"aud": ["x", "kafka"], "scope": ["a", "b"], "nbf": 1030}), Ok(2_000_000)),
        (json!({"scope": ""}), Ok(2_000_000)),
        (json!({"groups": 1, "hasgroups": true}), Ok(2_000_000)),
        (json!({"exp": 971}), Ok(1_001_000)),
        (json!({"exp": 1e300}), Ok(i64::MAX)),
        (json!({"exp": 970}), Err("expired")),
        (json!({"exp": null}), Err("`exp`")),
        (json!({"exp": "2000"}), Err("`exp`")),
        (json!({"iat": null}), Err("`iat`")),
        (json!({"nbf": 1031}), Err("not valid yet")),
        (json!({"iss": "idp2"}), Err("issuer")),
        (json!({"iss": null}), Err("issuer")),
        (json!({"aud": ["x"]}), Err("audience")),
        (json!({"aud": null}), Err("audience")),
        (json!({"sub": " "}), Err("no user")),
        (json!({"sub": 1}), Err("no user")),
        (json!({"scope": ["a", "a "]}), Err("repeated")),
        (json!({"scope": 1}), Err("neither a text")),
    ] {
        let (key, token) = signed(&json!({"alg": "EdDSA"}), &claims(changes.clone()));
        match (verify(&key, &token), expected) {
            (Ok(bearer), Ok(expiry)) => assert_eq!(bearer.expires_at.0, expiry),
            (Err(reason), Err(part)) => assert!(reason.contains(part), "{changes}: {reason}"),
            (outcome, _) => panic!("{changes}: {outcome:?}"),
        }
    }
}

#[test]
fn groups_are_taken_whole_or_not_at_all() {
    let many = |count: usize| Vec::from_iter((0..count).map(|number| number.to_string()));
    let most = many(1000);
    let most = Vec::from_iter(most.iter().map(String::as_str));
    for (claim, changes, expected) in [
        ("groups", json!({}), Ok(vec![])),
        ("groups", json!({"groups": null, "hasgroups": false}), Ok(vec![])),
        ("groups", json!({"groups": ["b", "/a/c", "b", "B", " b", ""]}), Ok(vec![" b", "/a/c", "B", "b"])),
        ("groups", json!({"groups": "a, b"}), Ok(vec!["a, b"])),
        ("groups", json!({"groups": ([many(1000), many(5)].concat())}), Ok(most)),
        ("/realm/roles", json!({"realm": {"roles": ["a"]}}), Ok(vec!["a"])),
        ("realm.roles", json!({"realm": {"roles": ["a"]}, "realm.roles": "b"}), Ok(vec!["b"])),
        ("https://x/groups", json!({"https://x/groups": ["a"]}), Ok(vec!["a"])),
        ("roles", json!({"roles": ["a"], "hasgroups": true, "_claim_names": {"groups": "s"}}), Ok(vec!["a"])),
        ("groups", json!({"_claim_names": {"address": "s"}}), Ok(vec![])),
        ("groups", json!({"groups": many(1001)}), Err("1001 groups")),
        ("groups", json!({"groups": ["a", 1]}), Err("neither a text")),
        ("groups", json!({"groups": {"a": true}}), Err("neither a text")),
        ("groups", json!({"hasgroups": true}), Err("left the groups out")),
        ("groups", json!({"groups": ["a"], "_claim_names": {"groups": "s"}}), Err("left the groups out")),
        ("roles", json!({"_claim_names": {"groups": "s"}}), Err("left the groups out")),
        ("/a~1b/roles", json!({"_claim_names": {"a/b": "s"}}), Err("left the groups out")),
    ] {
        let (key, token) = signed(&json!({"alg": "EdDSA"}), &claims(changes.clone()));
        match (verify_with(&key, &token, Some(claim)), expected) {
            (Ok(bearer), Ok(names)) => assert_eq!(bearer.groups, UserGroups::of_names(names), "{changes}"),
            (Err(reason), Err(part)) => assert!(reason.contains(part), "{changes}: {reason}"),
            (outcome, _) => panic!("{changes}: {outcome:?}"),
        }
    }
}

#[test]
fn unsecured_tokens_need_their_scope_and_no_signature() {
    let rules = UnsecuredRules {
        subject_claim: "sub".into(),
        scope_claim: "scope".into(),
        groups_claim: None,
        required_scopes: vec!["a".into(), "b".into()],
        clock_skew: Duration::ZERO,
    };
    let accept = |token: &str, now| Jwt::parse(token).unwrap().accept_unsecured(&rules, now);
    let token = |claims: Value| unsecured_token(claims.as_object().unwrap().clone(), NOW, Duration::from_secs(1));
    let good = token(json!({"sub": "alice", "scope": ["b", "a"]}));
    assert_eq!(accept(good.expose(), NOW), Ok(alice(1_001_000)));
    for now in [NOW.0 - 1, NOW.0 + 1000] {
        assert_eq!(accept(good.expose(), Timestamp(now)).unwrap_err().status(), r#"{"status":"invalid_token"}"#);
    }
    let status = accept(token(json!({"sub": "alice", "scope": "a"})).expose(), NOW).unwrap_err().status();
    assert_eq!(status, r#"{"status":"insufficient_scope", "scope":"[a, b]"}"#);
    assert!(accept(&signed(&json!({"alg": "EdDSA"}), &claims(json!({"scope": ["a", "b"]}))).1, NOW).is_err());
}

#[test]
fn messages_are_parsed_as_by_kafka() {
    let own = String::from_utf8(message(&Secret::new("a.b."), &[("cluster".into(), "x=1".into())])).unwrap();
    for (message, expected) in [
        (own.as_str(), Some("a.b.")),
        ("n,a=alice,|host=h|auth=bearer  a.b==||", Some("a.b==")),
        ("n,,|auth=Bearer a|", None),
        ("n,,|auth=Basic a||", None),
        ("n,,|auth=Bearer a b||", None),
        ("n,,|auth=Bearer a|x_1=b||", None),
        ("n,,|host=h||", None),
        ("n,,||", None),
        ("|", None),
    ] {
        let message = message.replace('|', "\x01");
        assert_eq!(BearerMessage::parse(message.as_bytes()).ok().map(|parsed| parsed.token), expected, "{message:?}");
    }
    let message = BearerMessage::parse(b"n,a=alice,\x01auth=Bearer a\x01\x01").unwrap();
    assert!(message.check_authorization("alice").is_ok() && message.check_authorization("bob").is_err());
}
