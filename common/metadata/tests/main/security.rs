//! ACLs, credentials, tokens and quotas in an image.

use std::sync::Arc;

use odradek_common::Uuid;
use odradek_common::security::QuotaEntity::{ClientId, Ip, User, UserAndClientId};
use odradek_common::security::{
    AclBinding, AclPermission, DelegationToken, Operation, PatternKind, QuotaEntity, QuotaKey, QuotaName, ResourceKind,
    ScramCredential, ScramMechanism,
};
use odradek_common::time::Timestamp;
use odradek_metadata::proto::{self, record::Kind};
use odradek_metadata::snapshot::{self, Position};
use odradek_metadata::{AclFilter, Image, ReplayError, acl_record, quota_record, scram_record, token_record};

use crate::generator::record;

const DEFAULT: QuotaName = QuotaName::Default;

fn named(name: &str) -> QuotaName {
    QuotaName::Named(name.into())
}

fn binding(number: usize) -> AclBinding {
    AclBinding {
        resource_kind: ResourceKind::ALL[number % 3],
        resource_name: ["orders", "*"][number / 3 % 2].into(),
        pattern: PatternKind::ALL[number / 6 % 2],
        principal: "User:alice".into(),
        host: ["*", "10.0.0.0/8"][number / 12 % 2].into(),
        operation: Operation::ALL[number % 4],
        permission: AclPermission::ALL[number % 2],
    }
}

fn credential(byte: u8) -> ScramCredential {
    ScramCredential { salt: vec![byte; 4], stored_key: vec![2; 32], server_key: vec![3; 32], iterations: 4096 }
}

fn token(id: &str, expires_at: i64) -> DelegationToken {
    DelegationToken {
        id: id.into(),
        owner: "User:alice".into(),
        requester: "User:admin".into(),
        renewers: vec!["User:bob".into()],
        issued_at: Timestamp(1),
        expires_at: Timestamp(expires_at),
        expires_at_max: Timestamp(1_000),
    }
}

fn image(kinds: impl IntoIterator<Item = Kind>) -> Image {
    let mut image = Image::new();
    image.apply_records(&Vec::from_iter(kinds.into_iter().map(record)), 12).expect("valid");
    image
}

/// One valid record for `image`, chosen by `number`.
pub fn next(image: &Image, number: u32) -> Kind {
    let small = |modulo: usize| (number >> 8) as usize % modulo;
    let name = ["alice", "bob"][small(2)];
    let removes = number >> 20 & 1 == 1;
    let mechanism = ScramMechanism::ALL[small(4) / 2];
    match number % 4 {
        0 => match image.acl_id(&binding(small(24))) {
            Some(id) => Kind::RemoveAcl(proto::RemoveAclRecord { id: id.0.to_vec() }),
            None => acl_record(Uuid((image.offset() as u128).to_be_bytes()), &binding(small(24))),
        },
        1 if removes && image.scram_credential(name, mechanism).is_some() => {
            let name = name.to_owned();
            let mechanism = mechanism.code().into();
            Kind::RemoveScramCredential(proto::RemoveScramCredentialRecord { name, mechanism })
        }
        1 => scram_record(name, mechanism, &credential(small(3) as u8)),
        2 if removes && image.delegation_token(name).is_some() => {
            Kind::RemoveDelegationToken(proto::RemoveDelegationTokenRecord { token_id: name.to_owned() })
        }
        2 => token_record(&token(name, small(7) as i64)),
        _ => {
            let entities = [User(named(name)), ClientId(DEFAULT), UserAndClientId(DEFAULT, named("")), Ip(DEFAULT)];
            quota_record(&entities[small(4)], QuotaKey::ALL[small(3)], (!removes).then_some(small(5) as f64))
        }
    }
}

#[test]
fn a_snapshot_with_every_kind_of_record_stays_readable() {
    let image = image([
        acl_record(Uuid([1; 16]), &binding(0)),
        acl_record(Uuid([2; 16]), &binding(19)),
        scram_record("alice", ScramMechanism::Sha256, &credential(1)),
        scram_record("alice", ScramMechanism::Sha512, &credential(2)),
        token_record(&token("first", 500)),
        quota_record(&UserAndClientId(named("alice"), DEFAULT), QuotaKey::RequestPercentage, Some(12.5)),
        quota_record(&ClientId(named("")), QuotaKey::ProducerByteRate, Some(1024.0)),
        quota_record(&Ip(named("10.0.0.1")), QuotaKey::ConnectionCreationRate, Some(5.0)),
    ]);
    let position = Position { last_offset: 12, last_term: 3, timestamp_ms: 1_700_000_000_000 };
    let mut written = Vec::new();
    snapshot::write(&image, position, &mut written).expect("memory");
    for mut bytes in [&written[..], include_bytes!("../golden/snapshot-v1-security.bin")] {
        assert_eq!(snapshot::read(&mut bytes).expect("readable"), (position, image.clone()));
    }
}

#[test]
fn a_client_gets_the_most_specific_quota_of_each_key() {
    let alice = || named("alice");
    let app = || named("app");
    let by_precedence = [
        UserAndClientId(alice(), app()),
        UserAndClientId(alice(), DEFAULT),
        User(alice()),
        UserAndClientId(DEFAULT, app()),
        UserAndClientId(DEFAULT, DEFAULT),
        User(DEFAULT),
        ClientId(app()),
        ClientId(DEFAULT),
    ];
    let user: Arc<str> = "alice".into();
    let client_id: Arc<str> = "app".into();
    let quota = |entity: &QuotaEntity, key| quota_record(entity, key, Some(7.0));
    for first in 0..=by_precedence.len() {
        let of_key = by_precedence[first..].iter().map(|entity| quota(entity, QuotaKey::ProducerByteRate));
        let of_other_key = by_precedence.iter().map(|entity| quota(entity, QuotaKey::ConsumerByteRate));
        let image = image(of_key.chain(of_other_key));
        let expected = by_precedence.get(first).map(|entity| (entity, 7.0));
        assert_eq!(image.client_quota(&user, &client_id, QuotaKey::ProducerByteRate), expected);
    }
}

#[test]
fn a_record_that_does_not_fit_changes_nothing() {
    let before =
        image([acl_record(Uuid([1; 16]), &binding(0)), scram_record("alice", ScramMechanism::Sha256, &credential(1))]);
    let Kind::Acl(acl) = acl_record(Uuid([2; 16]), &binding(1)) else { unreachable!() };
    let Kind::ClientQuota(quota) = quota_record(&Ip(DEFAULT), QuotaKey::ConnectionCreationRate, Some(1.0)) else {
        unreachable!()
    };
    let cases = [
        (acl_record(Uuid([1; 16]), &binding(1)), ReplayError::AclExists(Uuid([1; 16]))),
        (acl_record(Uuid([2; 16]), &binding(0)), ReplayError::AclExists(Uuid([2; 16]))),
        (Kind::Acl(proto::AclRecord { operation: 1, ..acl }), ReplayError::OutOfRange { field: "operation", value: 1 }),
        (Kind::RemoveAcl(proto::RemoveAclRecord { id: vec![2; 16] }), ReplayError::UnknownAcl(Uuid([2; 16]))),
        (
            Kind::RemoveScramCredential(proto::RemoveScramCredentialRecord { name: "alice".to_owned(), mechanism: 2 }),
            ReplayError::UnknownCredential("alice".to_owned()),
        ),
        (
            Kind::RemoveDelegationToken(proto::RemoveDelegationTokenRecord { token_id: "none".to_owned() }),
            ReplayError::UnknownToken("none".to_owned()),
        ),
        (
            Kind::ClientQuota(proto::ClientQuotaRecord { user: quota.ip.clone(), ..quota.clone() }),
            ReplayError::QuotaEntity,
        ),
        (Kind::ClientQuota(proto::ClientQuotaRecord { value: Some(f64::NAN), ..quota }), ReplayError::QuotaValue),
    ];
    for (kind, expected) in cases {
        let mut after = before.clone();
        assert_eq!(after.replay(&record(kind), 13), Err(expected));
        assert_eq!(after, before);
    }
}

#[test]
fn a_filter_finds_by_name_what_it_finds_by_a_scan() {
    let patterns = [("orders", 3), ("orders", 4), ("ord", 4), ("ord", 3), ("*", 3), ("*", 4), ("orders-eu", 4)];
    let acls = patterns.iter().flat_map(|pattern| [(pattern, ResourceKind::Topic), (pattern, ResourceKind::Group)]);
    let image = image((1..).zip(acls).map(|(id, ((name, pattern), resource_kind))| {
        let pattern = PatternKind::from_code(*pattern).expect("a pattern type");
        acl_record(Uuid([id; 16]), &AclBinding { resource_kind, resource_name: (*name).into(), pattern, ..binding(0) })
    }));
    let found = |filter: AclFilter<'_>| {
        let found: Vec<_> = image.acl_candidates(&filter).filter(|(_, acl)| filter.matches(acl)).collect();
        assert!(found.iter().copied().eq(image.acls().filter(|(_, acl)| filter.matches(acl))));
        Vec::from_iter(found.iter().map(|(_, acl)| format!("{} {}", acl.resource_name, acl.pattern))).join(", ")
    };
    let orders = AclFilter { resource_type: 2, resource_name: Some("orders"), ..AclFilter::ALL };
    assert_eq!(found(orders), "orders LITERAL, orders PREFIXED");
    assert_eq!(found(AclFilter { pattern_type: 4, ..orders }), "orders PREFIXED");
    assert_eq!(found(AclFilter { pattern_type: 3, resource_type: 1, ..orders }), "orders LITERAL, orders LITERAL");
    assert_eq!(
        found(AclFilter { pattern_type: 2, ..orders }),
        "* LITERAL, ord PREFIXED, orders LITERAL, orders PREFIXED"
    );
    assert_eq!(found(AclFilter::ALL).split(", ").count(), 14);
    // A filter's `*` and ALL are no wildcards.
    for unmatched in [
        AclFilter { principal: Some("User:*"), ..orders },
        AclFilter { host: Some("10.0.0.1"), ..orders },
        AclFilter { operation: Operation::Read.code(), ..orders },
        AclFilter { permission_type: AclPermission::Allow.code(), ..orders },
        AclFilter { resource_type: 99, ..orders },
    ] {
        assert_eq!(found(unmatched), "");
    }
}
