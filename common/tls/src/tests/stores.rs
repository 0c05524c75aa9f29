//! The formats of stores, and the errors for wrong ones.

use odradek_common::config::TlsVersion;

use super::*;

const STORE: Option<&str> = Some("store-secret");
const KEY: Option<&str> = Some("key-secret");
const CLASSIC: &str = r"User:CN=localhost,OU=Platform,O=Example\, Inc.,C=US";

fn two_files(key: &str, chain: &str, key_password: Option<&str>) -> KeyStoreSettings {
    KeyStoreSettings::PemFiles { chain: fixture(chain), key: fixture(key), key_password: key_password.map(Secret::new) }
}

fn with_key(key_store: KeyStoreSettings) -> TlsSettings {
    mutual(key_store, trust_file("ca.pem", None))
}

#[test]
fn every_key_store_serves_both_sides_of_both_versions() {
    for (store, principal) in [
        (key_file("classic.jks", STORE, KEY), CLASSIC),
        (key_file("keytool.p12", STORE, None), CLASSIC),
        (key_file("keytool-legacy.p12", STORE, STORE), CLASSIC),
        (key_file("two-passwords.p12", STORE, KEY), CLASSIC),
        (key_file("openssl.p12", STORE, None), "User:CN=rsa"),
        (key_file("openssl-legacy.p12", STORE, None), "User:CN=rsa"),
        (key_file("bags.pem", None, None), "User:CN=rsa"),
        (key_file("ed25519.pem", None, None), "User:CN=ed25519"),
        (two_files("pkcs1.key", "chain.pem", None), "User:CN=rsa"),
        (two_files("sec1.key", "ec-chain.pem", KEY), "User:CN=ec"),
        (two_files("pkcs8-aes.key", "ec-chain.pem", KEY), "User:CN=ec"),
        (two_files("pkcs8-3des.key", "ec-chain.pem", KEY), "User:CN=ec"),
        (two_files("pkcs8-des3.key", "ec-chain.pem", KEY), "User:CN=ec"),
    ] {
        for version in [TlsVersion::Tls12, TlsVersion::Tls13] {
            let settings = TlsSettings { versions: vec![version], ..with_key(store.clone()) };
            assert_eq!(outcome(&settings, &settings, "localhost"), principal, "{store:?} {version:?}");
        }
    }
}

#[test]
fn every_trust_store_holds_its_authority() {
    for (name, password) in [
        ("trust.jks", STORE),
        ("trust.jks", None),
        ("trust.p12", STORE),
        ("trust-open.p12", None),
        ("trust-open.p12", STORE),
        ("trust-openssl.p12", STORE),
        ("ca.pem", None),
        ("ca.der", None),
    ] {
        let settings = TlsSettings { trust_store: trust_file(name, password), ..TlsSettings::default() };
        let trusted = Stores::read(&RealFs, &settings).unwrap().trusted;
        assert_eq!(trusted.iter().map(|one| one.subject.as_str()).collect::<Vec<_>>(), ["CN=Fixture CA"], "{name}");
    }
}

#[test]
fn a_key_store_of_self_signed_keys_is_its_own_trust_store() {
    let settings = mutual(key_file("two-keys.p12", STORE, None), trust_file("two-keys.p12", STORE));
    let kinds: Vec<_> = Stores::read(&RealFs, &settings).unwrap().trusted.into_iter().map(|one| one.key_kind).collect();
    assert_eq!(kinds, ["ECDSA P-256", "Ed25519"]);
    assert_eq!(outcome(&settings, &settings, "127.0.0.1"), "User:CN=own");
}

#[test]
fn pem_survives_properties_files_and_other_systems() {
    let key = fixture_text("sec1.key");
    let chain = fixture_text("ec-chain.pem");
    let reversed: String = Certificate::all_in_pem(&chain).unwrap().iter().rev().map(Certificate::pem).collect();
    for line_end in ["\r\n", " ", "", "\\n", " \\\n  "] {
        let text = |text: &str| Secret::new(format!("\u{feff}{}", text.replace('\n', line_end)));
        let settings =
            with_key(KeyStoreSettings::Inline { chain: text(&reversed), key: text(&key), key_password: None });
        assert_eq!(outcome(&settings, &settings, "localhost"), "User:CN=ec", "{line_end:?}");
    }
}

#[test]
fn errors_name_the_config_the_file_and_the_remedy() {
    let wrong = Some("not-this-one");
    for (store, expected) in [
        (key_file("absent", STORE, None), "absent: it cannot be read"),
        (key_file("classic.jks", wrong, KEY), "classic.jks: ssl.keystore.password is wrong"),
        (key_file("classic.jks", STORE, None), "set ssl.key.password"),
        (key_file("classic.jks", STORE, wrong), "ssl.key.password does not decrypt"),
        (key_file("keytool.p12", wrong, None), "ssl.keystore.password is wrong"),
        (key_file("keytool.p12", None, None), "set ssl.key"),
        (key_file("two-passwords.p12", STORE, None), "set ssl.key.password"),
        (key_file("trust.jks", STORE, None), "no private key"),
        (key_file("ca.pem", None, None), "no private key"),
        (key_file("pkcs1.key", None, None), "no certificate"),
        (key_file("names.txt", None, None), "not PEM, PKCS12 or JKS"),
        (key_file("dsa.jks", STORE, None), "is DSA, which is not supported"),
        (two_files("pkcs1.key", "ec-chain.pem", None), "does not belong to the certificate of CN=ec"),
        (two_files("sec1.key", "names.pem", None), "does not belong"),
        (two_files("pkcs8-aes.key", "ec-chain.pem", None), "set ssl.key.password"),
        (two_files("pkcs8-3des.key", "ec-chain.pem", wrong), "ssl.key.password does not decrypt"),
        (two_files("traditional.key", "ec-chain.pem", KEY), "openssl pkcs8 -topk8"),
        (two_files("pkcs8-scrypt.key", "ec-chain.pem", KEY), "scrypt"),
        (two_files("pkcs8-slow.key", "ec-chain.pem", KEY), "demands 2000001 iterations"),
    ] {
        let error = server_of(&with_key(store)).unwrap_err().to_string();
        assert_contains(&error, expected);
        assert!(
            error.starts_with("ssl.key") && !error.contains("-secret") && !error.contains("not-this-one"),
            "{error}"
        );
    }
    for (name, password, expected) in
        [("trust.p12", None, "set ssl.truststore.password"), ("trust.jks", wrong, "is wrong")]
    {
        assert_contains(
            server_of(&mutual(key_file("bags.pem", None, None), trust_file(name, password))).unwrap_err(),
            expected,
        );
    }
    assert_contains(server_of(&TlsSettings::default()).unwrap_err(), "needs a key");
    assert_contains(client_of(&TlsSettings::default()).unwrap_err(), "trusts no CA");
}

#[test]
fn a_truncated_store_is_refused() {
    for name in ["classic.jks", "keytool.p12", "ed25519.pem"] {
        let bytes = std::fs::read(fixture(name)).unwrap();
        let settings = TlsSettings { key_store: Some(key_file(name, STORE, KEY)), ..TlsSettings::default() };
        for len in (0..bytes.len() - 30).step_by(7) {
            let files = StoreFiles::of(vec![(fixture(name), bytes[..len].to_vec())]);
            assert!(Stores::decode(&files, &settings).is_err(), "{name} {len}");
        }
    }
}

#[test]
fn a_successor_keeps_the_subject_and_the_names_unless_changes_are_allowed() {
    let authority = authority(KeyKind::EcdsaP256);
    let settings = |name, hosts: &[&str]| issued_by(&authority, &Holder::server(name, hosts), Validity::days(NOW, 1));
    let old = Stores::read(&RealFs, &settings("one", &["a", "10.0.0.1"])).unwrap();
    let check = |next: TlsSettings| old.check_successor(&Stores::read(&RealFs, &next).unwrap(), &next);
    assert_eq!(check(settings("ONE", &["10.0.0.1", "a", "b"])), Ok(()));
    assert_contains(check(settings("two", &["a", "10.0.0.1"])).unwrap_err(), "ssl.allow.dn.changes");
    assert_contains(check(settings("one", &["a"])).unwrap_err(), "lacks the alternative name 10.0.0.1");
    assert_eq!(
        check(TlsSettings { allows_dn_changes: true, allows_san_changes: true, ..settings("two", &["b"]) }),
        Ok(())
    );
    assert_contains(
        check(TlsSettings { key_store: None, ..settings("one", &[]) }).unwrap_err(),
        "cannot be added or removed",
    );
    let foreign = Stores::read(&RealFs, &ordinary()).unwrap();
    assert_eq!(check_handshake((&old, &old), &ordinary(), &environment()), Ok(()));
    assert_contains(check_handshake((&old, &foreign), &ordinary(), &environment()).unwrap_err(), "unknown issuer");
}

#[test]
fn a_loaded_authority_renews_the_names_of_a_node() {
    for kind in [KeyKind::EcdsaP256, KeyKind::Ed25519] {
        let created = authority(kind);
        let loaded = Authority::load(created.certificate_pem(), &created.key_pem()).unwrap();
        let mut holder = Holder::node("broker:7".parse().unwrap(), &["localhost", "::1"]);
        holder.subject.push(("O".to_owned(), "a,b".to_owned()));
        let issued = loaded.issue(&holder, Validity::days(NOW, 30)).unwrap();
        let certificate = &Certificate::all_in_pem(issued.store_pem().expose()).unwrap()[0];
        assert_eq!((Holder::of(certificate), certificate.days_left(NOW)), (holder.clone(), 30.0));
        let settings = mutual(inline(&issued), TrustStoreSettings::Inline(Secret::new(created.certificate_pem())));
        let (server, client) = connect(&settings, &settings, "[::1]").unwrap();
        assert_eq!(&*server.peer.identity(false).principal, r"User:CN=broker-7,O=a\,b");
        assert_eq!((server.peer.identity(false).node, server.peer.identity(true).node), (None, holder.node));
        assert_eq!(client.peer.node, holder.node);
        assert_contains(Authority::load(created.certificate_pem(), &issued.key_pem).err().unwrap(), "does not belong");
        assert_contains(Authority::load(&issued.certificate_pem, &issued.key_pem).err().unwrap(), "not a CA");
        assert_contains(
            created.issue(&Holder::server("a", &["a:9092"]), Validity::days(NOW, 1)).unwrap_err(),
            "neither a DNS name",
        );
        assert_contains(created.issue(&holder, Validity::days(NOW, u32::MAX)).unwrap_err(), "fewer days");
    }
}

#[test]
fn handshakes_with_ed25519_have_the_same_size_each_time() {
    let sizes = |_| {
        let settings =
            issued_by(&authority(KeyKind::Ed25519), &Holder::server("own", &["localhost"]), Validity::days(NOW, 1));
        let mut server = server_of(&settings).unwrap().handshake(None).unwrap();
        let hello = client_of(&settings).unwrap().handshake("localhost").unwrap().take_outgoing();
        server.receive(&hello).unwrap();
        (hello.len(), server.take_outgoing().len())
    };
    assert_eq!((0..50).map(sizes).collect::<std::collections::BTreeSet<_>>().len(), 1);
}
