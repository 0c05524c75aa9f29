//! The peers that a handshake accepts, and the reasons for refusing others.

use odradek_common::config::TlsVersion::{Tls12, Tls13};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::*;

fn fixtures(key: &str, trust: &str) -> TlsSettings {
    mutual(key_file(key, None, None), trust_file(trust, None))
}

#[test]
fn certificates_that_java_accepts_are_accepted_as_servers_and_as_clients() {
    for (key, trust, principal) in [
        ("v1.pem", "ca.pem", "User:CN=localhost"),
        ("ca-true.pem", "ca.pem", "User:CN=ca-true"),
        ("self-signed.pem", "self-signed.pem", "User:CN=self-signed"),
        ("p521.pem", "ca.pem", "User:CN=p521"),
        ("ed25519.pem", "ed25519.pem", "User:CN=ed25519"),
    ] {
        assert_eq!(outcome(&fixtures(key, trust), &fixtures(key, trust), "localhost"), principal);
    }
}

#[test]
fn unsound_paths_are_refused_as_servers_and_as_clients() {
    let good = fixtures("bags.pem", "ca.pem");
    for (key, reason) in [
        ("below-v1.pem", "CN=admin has an issuer that is not a CA"),
        ("below-constrained.pem", "name constraints"),
        ("self-signed.pem", "is self-signed and not in the trust store"),
        ("sha1.pem", "such as SHA-1"),
    ] {
        assert_contains(outcome(&good, &fixtures(key, "ca.pem"), "localhost"), reason);
        assert_contains(outcome(&fixtures(key, "ca.pem"), &good, "localhost"), reason);
    }
    // The v1 certificate is trusted, and may still not issue.
    let trust =
        TrustStoreSettings::Inline(Secret::new(Certificate::all_in_pem(&fixture_text("v1.pem")).unwrap()[0].pem()));
    let server = TlsSettings { trust_store: trust, ..good };
    assert_contains(outcome(&server, &fixtures("below-v1.pem", "ca.pem"), "localhost"), "not a CA");
}

#[test]
fn a_trusted_user_cannot_issue_another_user() {
    let alice = self_signed(&Holder::user("alice"), KeyKind::EcdsaP256, Validity::days(NOW, 1)).unwrap();
    let key = rcgen::KeyPair::from_pem(alice.key_pem.expose()).unwrap();
    let issuer = rcgen::Issuer::from_ca_cert_pem(&alice.certificate_pem, key).unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate_pem =
        rcgen::CertificateParams::default().signed_by(&key, &issuer).unwrap().pem() + &alice.certificate_pem;
    let other = Issued { certificate_pem, key_pem: Secret::new(key.serialize_pem()) };
    let trusted = alice.certificate_pem.clone() + &fixture_text("ca.pem");
    let server = mutual(key_file("bags.pem", None, None), TrustStoreSettings::Inline(Secret::new(trusted)));
    let client = |issued| mutual(inline(issued), trust_file("ca.pem", None));
    assert_eq!(outcome(&server, &client(&alice), "localhost"), "User:CN=alice");
    assert_contains(outcome(&server, &client(&other), "localhost"), "not a CA");
}

#[test]
fn a_certificate_without_its_key_is_refused() {
    for version in [Tls12, Tls13] {
        let settings = TlsSettings { versions: vec![version], ..fixtures("v1.pem", "ca.pem") };
        let own = |settings: &TlsSettings| Stores::read(&RealFs, settings).unwrap().keys[0].certified.clone();
        let mixed = CertifiedKey::new(own(&settings).cert.clone(), own(&ordinary()).key.clone());
        let mut config = client_of(&settings).unwrap().rustls_config();
        Arc::make_mut(&mut config).client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(mixed));
        let mut client = Handshake::of_client(config, "localhost".try_into().unwrap()).unwrap();
        let mut server = server_of(&settings).unwrap().handshake(None).unwrap();
        server.receive(&client.take_outgoing()).unwrap();
        client.receive(&server.take_outgoing()).unwrap();
        assert_contains(server.receive(&client.take_outgoing()).unwrap_err(), "without a valid signature");
    }
}

#[test]
fn dates_hosts_and_purposes_are_checked() {
    let authority = authority(KeyKind::EcdsaP256);
    let valid = Validity::days(NOW, 1);
    let host = Holder::server("own", &["localhost", "*.example.com", "127.0.0.1"]);
    let settings = |holder: &Holder, validity| issued_by(&authority, holder, validity);
    let good = settings(&host, valid);
    let expired = settings(&host, Validity::expired(NOW));
    let early = settings(&host, Validity::days(Timestamp(NOW.0 + 86_400_000), 1));
    let lax = TlsSettings { verifies_host: false, ..good.clone() };
    for (server, client, host, expected) in [
        (&good, &good, "a.example.com", "User:CN=own"),
        (&good, &good, "127.0.0.1", "User:CN=own"),
        (&good, &good, "own", "is not valid for the host own: it has the names localhost, *.example.com, 127.0.0.1"),
        (&good, &good, "127.0.0.2", "is not valid for the host"),
        (&good, &good, "a b", "neither a DNS name"),
        (&good, &lax, "a b", "User:CN=own"),
        (&expired, &lax, "localhost", "CN=own expired on 2030-03-16 17:46:40 UTC"),
        (&ordinary(), &lax, "localhost", "unknown issuer"),
        (&good, &expired, "localhost", "expired on"),
        (&good, &early, "localhost", "is not valid before 2030-03-18"),
        (&settings(&Holder::user("localhost"), valid), &good, "localhost", "serverAuth"),
        (&settings(&Holder::server("localhost", &["10.0.0.1"]), valid), &good, "LOCALHOST", "User:CN=own"),
        (
            &settings(&Holder::server("127.0.0.1", &["10.0.0.1"]), valid),
            &good,
            "127.0.0.1",
            "is not valid for the host",
        ),
        (&fixtures("v1.pem", "ca.pem"), &fixtures("v1.pem", "ca.pem"), "other", "it has no alternative names"),
    ] {
        assert_contains(outcome(server, client, host), expected);
    }
    let pinned = self_signed(&host, KeyKind::EcdsaP256, Validity::expired(NOW)).unwrap();
    let pinned = mutual(inline(&pinned), TrustStoreSettings::Inline(Secret::new(pinned.certificate_pem.as_str())));
    assert_contains(outcome(&pinned, &pinned, "localhost"), "expired on");
}

#[test]
fn client_auth_decides_about_clients_without_a_valid_certificate() {
    let good = ordinary();
    let without = TlsSettings { key_store: None, ..good.clone() };
    let foreign = TlsSettings { key_store: ordinary().key_store, ..good.clone() };
    for (client_auth, expected) in [
        (ClientAuth::None, ["User:ANONYMOUS", "User:ANONYMOUS", "User:ANONYMOUS"]),
        (ClientAuth::Requested, ["User:CN=own", "User:ANONYMOUS", "unknown issuer"]),
        (ClientAuth::Required, ["User:CN=own", "sent no certificate", "unknown issuer"]),
    ] {
        for (client, expected) in [&good, &without, &foreign].into_iter().zip(expected) {
            assert_contains(outcome(&TlsSettings { client_auth, ..good.clone() }, client, "localhost"), expected);
        }
    }
}

#[test]
fn the_systems_authorities_apply_only_without_a_trust_store() {
    let environment =
        TlsEnvironment { system_roots: || vec![std::fs::read(fixture("ca.der")).unwrap().into()], ..environment() };
    let check = |trust_store| {
        let settings = mutual(key_file("bags.pem", None, None), trust_store);
        let stores = Stores::read(&RealFs, &settings).unwrap();
        check_handshake((&stores, &stores), &settings, &environment)
    };
    assert_eq!(check(TrustStoreSettings::System), Ok(()));
    assert_contains(check(ordinary().trust_store).unwrap_err(), "unknown issuer");
}

#[test]
fn versions_and_suites_narrow_the_choice() {
    let good = ordinary();
    let suites = |names: &[&str]| TlsSettings {
        cipher_suites: names.iter().map(|name| (*name).to_owned()).collect(),
        ..good.clone()
    };
    let only = |version| TlsSettings { versions: vec![version], ..good.clone() };
    let of_tls12 = suites(&["TLS_RSA_WITH_AES_128_CBC_SHA", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"]);
    for (server, client, expected) in [
        (&only(Tls13), &only(Tls12), "no enabled TLS version"),
        (&only(Tls12), &only(Tls13), "no enabled TLS version"),
        (&of_tls12, &only(Tls13), "no enabled TLS version"),
        (&of_tls12, &good, "User:CN=own"),
        (&suites(&["TLS_AES_128_GCM_SHA256"]), &suites(&["TLS_AES_256_GCM_SHA384"]), "no enabled cipher suite"),
    ] {
        assert_contains(outcome(server, client, "localhost"), expected);
    }
    for (names, expected) in [
        ("ECDHE-RSA-AES128-GCM-SHA256", "is not Java's name of a suite; choose from TLS_AES_256_GCM_SHA384, "),
        ("TLS_RSA_WITH_AES_128_CBC_SHA", "none of these is supported"),
        ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "none of these works with a key of the kind ECDSA P-256"),
    ] {
        assert_contains(server_of(&suites(&[names])).unwrap_err(), expected);
    }
}

#[test]
fn other_bytes_than_a_handshake_are_refused_with_an_alert() {
    let server = server_of(&ordinary()).unwrap();
    for (bytes, kind) in [
        (&[0, 0, 0, 20, 0, 18][..], HandshakeFailure::Plaintext),
        (b"G", HandshakeFailure::Plaintext),
        (&[22, 3, 1, 255, 255], HandshakeFailure::Garbled),
        (&[22, 3, 1, 0, 6, 1, 0, 0, 2, 3, 3], HandshakeFailure::Garbled),
    ] {
        let mut handshake = server.handshake(None).unwrap();
        assert_eq!(handshake.receive(bytes).unwrap_err().kind, kind, "{bytes:?}");
        assert_eq!(handshake.take_outgoing()[..3], [21, 3, 3], "{bytes:?}");
    }
    let mut handshake = server.handshake(None).unwrap();
    assert_eq!(handshake.on_end().kind, HandshakeFailure::Closed);
    handshake.receive(&[22, 3, 1, 0, 4, 1, 0, 255, 255]).unwrap();
    assert_eq!(handshake.on_end().kind, HandshakeFailure::Broken);
    let error = (0..20_000).find_map(|_| handshake.receive(&[22, 3, 1, 0, 1, 0]).err());
    assert_contains(error.unwrap(), "its handshake exceeds");
}

#[test]
fn p384_serves_only_clients_without_a_cheaper_group() {
    use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519};
    let settings = TlsSettings { client_auth: ClientAuth::None, ..fixtures("bags.pem", "ca.pem") };
    let mut roots = rustls::RootCertStore::empty();
    roots.add(std::fs::read(fixture("ca.der")).unwrap().into()).unwrap();
    for kx_groups in [vec![X25519, SECP256R1, SECP384R1], vec![SECP256R1, SECP384R1], vec![SECP384R1]] {
        let provider = Arc::new(rustls::crypto::CryptoProvider { kx_groups, ..suites::full_provider() });
        let builder = rustls::ClientConfig::builder_with_details(provider, Arc::new(environment()));
        let config = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots.clone());
        let mut client =
            Handshake::of_client(Arc::new(config.with_no_client_auth()), "localhost".try_into().unwrap()).unwrap();
        let mut server = server_of(&settings).unwrap().handshake(None).unwrap();
        client.take_outgoing().chunks(50).for_each(|bytes| server.receive(bytes).unwrap());
        client.receive(&server.take_outgoing()).unwrap();
        assert!(client.is_complete(), "one round trip is enough");
    }
}
