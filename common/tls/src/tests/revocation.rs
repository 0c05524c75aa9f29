//! Revocation lists of openssl and of the own authority.

use rcgen::{
    CertificateRevocationListParams, CrlDistributionPoint, CrlIssuingDistributionPoint, CrlScope, Issuer, KeyPair,
};

use super::paths::{chain, row, trusting, verdict};
use super::*;
use crate::certificate::DAY_MS;

fn after(days: i64) -> Timestamp {
    Timestamp(NOW.0 + days * DAY_MS)
}

/// The stores with one file for each list.
fn stores(settings: &TlsSettings, lists: &[&[u8]]) -> Result<(Stores, TlsSettings), TlsError> {
    let files: Vec<_> =
        lists.iter().enumerate().map(|(at, list)| (PathBuf::from(format!("{at}.crl")), list.to_vec())).collect();
    let settings =
        TlsSettings { revocation_lists: files.iter().map(|(path, _)| path.clone()).collect(), ..settings.clone() };
    Ok((Stores::decode(&StoreFiles::of(files), &settings)?, settings))
}

fn verifier(trusted: &str, lists: &[&[u8]]) -> PathVerifier {
    let (stores, settings) = stores(&trusting(trusted), lists).unwrap();
    PathVerifier::new(&stores, &settings, &environment(), PeerRole::Client).unwrap()
}

fn user(authority: &Authority, name: &str) -> String {
    authority.issue(&Holder::user(name), Validity::days(NOW, 90)).unwrap().certificate_pem
}

/// The successor of `old`, which is valid for 20 days.
fn list(authority: &Authority, old: Option<&str>, revoked: &[&str]) -> String {
    let mut draft = RevocationDraft::new(authority, old.map(str::as_bytes), &[]).unwrap();
    for pem in revoked {
        draft.revoke(&Certificate::all_in_pem(pem).unwrap()[0].serial, NOW).unwrap();
    }
    draft.sign(Validity::days(NOW, 20)).unwrap()
}

fn problems(verifier: &PathVerifier, now: Timestamp) -> String {
    let line = |problem: &ListProblem| {
        format!("{}: {}\n", if problem.is_refusing { "error" } else { "warning" }, problem.text)
    };
    verifier.list_problems(now).iter().map(line).collect()
}

#[test]
fn each_issuer_of_a_path_needs_its_list_in_pem_or_der() {
    let trusted = Certificate::all_in_pem(&row("trusted").text).unwrap()[0].pem();
    let root = fixture_text("root.crl");
    let middle = std::fs::read(fixture("middle.crl")).unwrap();
    let together = format!("\u{feff}Issuer: root\n{root}{}", pem::encode("X509 CRL", &middle)).replace('\n', "\r\n");
    let wide: Vec<u8> = together.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for lists in [&[root.as_bytes(), &middle][..], &[together.as_bytes()], &[&wide]] {
        let verifier = verifier(&trusted, lists);
        for (name, expected) in [
            ("plain", "CN=plain is revoked since"),
            ("intermediate", "CN=intermediate is revoked since"),
            ("v1", "accepted"),
            ("v1-below-intermediate", "accepted"),
        ] {
            assert_contains(verdict(&verifier, &row(name).text, NOW), expected);
        }
        assert_eq!(problems(&verifier, NOW), "");
    }
    let mut forged = middle.clone();
    *forged.last_mut().unwrap() ^= 1;
    for (lists, issuer) in
        [(&[root.as_bytes()][..], "middle"), (&[root.as_bytes(), &forged], "middle"), (&[&middle], "root")]
    {
        let verifier = verifier(&trusted, lists);
        assert_contains(
            verdict(&verifier, &row("v1-below-intermediate").text, NOW),
            &format!("that CN={issuer} has signed"),
        );
        assert_contains(problems(&verifier, NOW), &format!("error: no list is signed by the CA CN={issuer}"));
    }
}

#[test]
fn a_revoked_issuer_takes_its_certificates_along_even_if_it_is_trusted() {
    let root = authority(KeyKind::EcdsaP256);
    let issuer =
        Issuer::from_ca_cert_pem(root.certificate_pem(), KeyPair::from_pem(root.key_pem().expose()).unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let mut parameters = rcgen::CertificateParams::default();
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let middle_pem = parameters.signed_by(&key, &issuer).unwrap().pem();
    let middle = Authority::load(&middle_pem, &Secret::new(key.serialize_pem())).unwrap();
    let pinned = user(&root, "pinned");
    let lists = list(&root, None, &[&middle_pem, &pinned]) + &list(&middle, None, &[]);
    for trusted in [root.certificate_pem().to_owned(), [root.certificate_pem(), &middle_pem, &pinned].concat()] {
        let verifier = verifier(&trusted, &[lists.as_bytes()]);
        assert_contains(verdict(&verifier, &(user(&middle, "a") + &middle_pem), NOW), "has an issuer that is revoked");
        assert_contains(verdict(&verifier, &pinned, NOW), "CN=pinned is revoked");
    }
}

#[test]
fn an_outdated_list_refuses_new_connections_and_still_revokes_open_ones() {
    let authority = authority(KeyKind::Ed25519);
    let [alice, bob] = ["alice", "bob"].map(|name| user(&authority, name));
    let verifier = verifier(authority.certificate_pem(), &[list(&authority, None, &[&alice]).as_bytes()]);
    assert_eq!((verdict(&verifier, &bob, after(20)), problems(&verifier, after(18))), ("accepted".into(), "".into()));
    assert_contains(problems(&verifier, after(20)), "warning: the list of CN=Test CA expires on");
    assert_contains(problems(&verifier, after(21)), "error: the list of CN=Test CA is outdated");
    assert_contains(problems(&verifier, after(-1)), "error: the list of CN=Test CA is not valid before");
    assert_contains(verdict(&verifier, &bob, after(21)), "is not current");
    assert_eq!(verifier.withdrawal(&chain(&bob), after(21)), None);
    assert_eq!(verifier.withdrawal(&chain(&alice), after(21)).unwrap().cause(), "revoked");
}

#[test]
fn a_forged_or_damaged_or_older_list_is_not_used() {
    let [authority, namesake] = [(); 2].map(|()| authority(KeyKind::EcdsaP256));
    let settings = trusting(authority.certificate_pem());
    let first = list(&authority, None, &[]);
    let second = list(&authority, Some(&first), &[&user(&authority, "alice")]);
    let forged = list(&namesake, None, &[]);
    for (file, reason) in [
        (forged.as_bytes(), "is not signed by the trusted CA"),
        (&second.as_bytes()[..100], "incomplete"),
        (b"", "0.crl: no revocation list is in it"),
        (authority.certificate_pem().as_bytes(), "no revocation list is in it"),
        (&authority.certificate().der, "is not a revocation list"),
    ] {
        assert_contains(stores(&settings, &[file]).unwrap_err(), reason);
    }
    let beside = verifier(authority.certificate_pem(), &[first.as_bytes(), forged.as_bytes()]);
    assert_contains(problems(&beside, NOW), "warning: a list of CN=Test CA is not signed");
    let [first, second] = [first, second].map(|list| stores(&settings, &[list.as_bytes()]).unwrap().0);
    assert_eq!(first.check_successor(&second, &settings), Ok(()));
    assert_contains(second.check_successor(&first, &settings).unwrap_err(), "older than the one in use");
}

#[test]
fn a_list_with_a_scope_covers_only_that() {
    let authority = authority(KeyKind::EcdsaP256);
    let key = KeyPair::from_pem(authority.key_pem().expose()).unwrap();
    let issuer = Issuer::from_ca_cert_pem(authority.certificate_pem(), key).unwrap();
    let point = |uri: &str| CrlDistributionPoint { uris: vec![uri.to_owned()] };
    let mut leaf = rcgen::CertificateParams::default();
    leaf.crl_distribution_points = vec![point("http://ca/1")];
    let leaf = leaf.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap().pem();
    for (uri, scope, expected) in [
        ("http://ca/1", None, "accepted"),
        ("http://ca/1", Some(CrlScope::UserCertsOnly), "accepted"),
        ("http://ca/1", Some(CrlScope::CaCertsOnly), "has no list for it"),
        ("http://ca/2", None, "has no list for it"),
    ] {
        let parameters = CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(2030, 1, 1),
            next_update: rcgen::date_time_ymd(2031, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: Some(CrlIssuingDistributionPoint { distribution_point: point(uri), scope }),
            revoked_certs: Vec::new(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        let list = parameters.signed_by(&issuer).unwrap();
        assert_contains(verdict(&verifier(authority.certificate_pem(), &[list.der()]), &leaf, NOW), expected);
    }
}

#[test]
fn a_second_authority_needs_its_list_before_a_node_uses_it() {
    let [old, new] = [(); 2].map(|()| authority(KeyKind::EcdsaP256));
    let trusted = [old.certificate_pem(), new.certificate_pem()].concat();
    let of = |authority: &Authority, lists: &str| {
        let own = issued_by(authority, &Holder::server("own", &["localhost"]), Validity::days(NOW, 1));
        stores(&TlsSettings { trust_store: trusting(&trusted).trust_store, ..own }, &[lists.as_bytes()]).unwrap()
    };
    let alice = user(&old, "alice");
    let of_old = list(&old, None, &[&alice]);
    let (before, settings) = of(&old, &of_old);
    assert_contains(before.check_successor(&of(&new, &of_old).0, &settings).unwrap_err(), "no list of the new");
    let draft =
        RevocationDraft::new(&new, Some(of_old.as_bytes()), &Certificate::all_in_pem(&trusted).unwrap()).unwrap();
    let both = draft.sign(Validity::days(NOW, 1)).unwrap();
    assert_eq!(before.check_successor(&of(&new, &both).0, &settings), Ok(()));
    let verifier = verifier(&trusted, &[both.as_bytes()]);
    assert_contains(verdict(&verifier, &alice, NOW), "is revoked");
    assert_eq!(verdict(&verifier, &user(&new, "alice"), NOW), "accepted");
    assert!(RevocationDraft::new(&new, Some(of_old.as_bytes()), &[]).is_err(), "a stranger's file is not overwritten");
}
