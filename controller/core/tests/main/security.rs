//! ACLs, SCRAM credentials and quotas, and the guard against nodes that cannot read them.
//!
//! The cases that compare with Apache Kafka cover the refusals that both share. These cover the records and our own limits.

use std::sync::Arc;

use odradek_common::ErrorCode;
use odradek_common::security::{Identity, Operation, QuotaEntity, QuotaKey, QuotaName, Resource, ScramMechanism};
use odradek_controller_core::access::Access;
use odradek_metadata::acls::{AclPolicy, Caller};
use odradek_metadata::proto::{ClusterRecord, FeatureLevelRecord, Record, record::Kind};
use odradek_metadata::{Image, scram_record};
use odradek_sasl::scram;
use odradek_wire::alter_client_quotas_request::{EntityData, EntryData, OpData};
use odradek_wire::alter_user_scram_credentials_request::{ScramCredentialDeletion, ScramCredentialUpsertion};
use odradek_wire::create_acls_request::AclCreation;
use odradek_wire::delete_acls_request::DeleteAclsFilter;
use odradek_wire::{
    AlterClientQuotasRequest, AlterUserScramCredentialsRequest, CreateAclsRequest, Decoder, DeleteAclsRequest, Message,
    Request,
};

use crate::api::encoded;
use crate::cluster::{CLUSTER_ID, Cluster};

/// A user of a cluster whose super user is `admin`.
pub fn user(name: &str) -> Access {
    let policy = AclPolicy { super_users: ["User:admin".to_owned()].into(), is_open_without_acls: false };
    Access::new(Some(Arc::new(policy)), Identity::of_user(name), [127, 0, 0, 1].into())
}

fn ask<Q: Request>(cluster: &mut Cluster, access: Access, request: &Q) -> Q::Response {
    let version = *Q::API_KEY.versions().end();
    let response = cluster.run(|decider, context| {
        context.access = access;
        decider.forward(context, encoded(version, request))
    });
    Q::Response::decode(&mut Decoder::new(response.expect("answered")), version).expect("decodable")
}

pub fn acl(topic: &str) -> AclCreation {
    AclCreation {
        resource_type: 2,
        resource_name: topic.into(),
        principal: "User:alice".into(),
        host: "*".into(),
        operation: 3,
        permission_type: 3,
        ..Default::default()
    }
}

/// The code and the message for each ACL.
pub fn create(cluster: &mut Cluster, access: Access, creations: Vec<AclCreation>) -> Vec<(ErrorCode, String)> {
    let results = ask(cluster, access, &CreateAclsRequest { creations, ..Default::default() }).results.into_iter();
    results.map(|one| (ErrorCode::from_code(one.error_code), one.error_message.unwrap_or_default().into())).collect()
}

/// The code and the number of matches for each filter by a topic's name.
fn delete(cluster: &mut Cluster, topics: &[Option<&str>]) -> Vec<(ErrorCode, usize)> {
    let filters = topics.iter().map(|topic| DeleteAclsFilter {
        resource_type_filter: 2,
        resource_name_filter: topic.map(Into::into),
        principal_filter: None,
        host_filter: None,
        operation: 1,
        permission_type: 1,
        ..Default::default()
    });
    let response = ask(cluster, user("admin"), &DeleteAclsRequest { filters: filters.collect(), ..Default::default() });
    response.filter_results.iter().map(|one| (ErrorCode::from_code(one.error_code), one.matching_acls.len())).collect()
}

fn quota_request(kind: &str, name: &str, changes: &[(&str, Option<f64>)]) -> AlterClientQuotasRequest {
    let ops = changes.iter().map(|(key, value)| OpData {
        key: (*key).into(),
        value: value.unwrap_or_default(),
        remove: value.is_none(),
        ..Default::default()
    });
    let entity = vec![EntityData { entity_type: kind.into(), entity_name: Some(name.into()), ..Default::default() }];
    let entries = vec![EntryData { entity, ops: ops.collect(), ..Default::default() }];
    AlterClientQuotasRequest { entries, ..Default::default() }
}

fn alter_quota(cluster: &mut Cluster, request: &AlterClientQuotasRequest) -> ErrorCode {
    ErrorCode::from_code(ask(cluster, user("admin"), request).entries[0].error_code)
}

fn image(kinds: impl IntoIterator<Item = Kind>) -> Image {
    let kinds = [Kind::Cluster(ClusterRecord { cluster_id: CLUSTER_ID.to_owned() })].into_iter().chain(kinds);
    let mut image = Image::new();
    image.apply_records(&Vec::from_iter(kinds.map(|kind| Record { kind: Some(kind) })), -1).expect("valid");
    image
}

#[test]
fn an_acl_has_one_record_however_often_it_is_named() {
    let mut cluster = Cluster::new(Default::default());
    let too_long = acl(&"x".repeat(2_049));
    let results = create(&mut cluster, user("admin"), vec![acl("a"), acl("a"), too_long, acl("b")]);
    let codes: Vec<_> = results.iter().map(|result| result.0).collect();
    assert_eq!(codes, [ErrorCode::None, ErrorCode::None, ErrorCode::InvalidRequest, ErrorCode::None]);
    assert_eq!(cluster.record_kinds(), ["acl", "acl"]);
    assert_eq!(create(&mut cluster, user("admin"), vec![acl("a")])[0].0, ErrorCode::None);
    assert!(cluster.records.is_empty());
    assert_eq!(delete(&mut cluster, &[Some("a"), None]), [(ErrorCode::None, 1), (ErrorCode::None, 2)]);
    assert_eq!(cluster.record_kinds(), ["remove acl", "remove acl"]);
}

#[test]
fn a_denial_applies_to_its_address_however_that_is_spelt() {
    let mut cluster = Cluster::new(Default::default());
    let from = |host: &str, permission_type| AclCreation { host: host.into(), permission_type, ..acl("a") };
    let results =
        create(&mut cluster, user("admin"), vec![from("gateway", 2), from("gateway", 3), from("::1", 2), acl("a")]);
    let codes: Vec<_> = results.iter().map(|result| result.0).collect();
    assert_eq!(codes, [ErrorCode::InvalidRequest, ErrorCode::None, ErrorCode::None, ErrorCode::None]);

    let alice = Identity::of_user("alice");
    let may_read = |cluster: &Cluster, address: &str| {
        let caller = Caller { identity: &alice, address: address.parse().expect("an address") };
        AclPolicy::default()
            .decide(cluster.image.acl_index(), caller, Operation::Read, Resource::Topic("a"))
            .is_allowed()
    };
    assert_eq!([may_read(&cluster, "::1"), may_read(&cluster, "::2")], [false, true]);

    let filter = DeleteAclsFilter {
        resource_type_filter: 2,
        resource_name_filter: None,
        principal_filter: None,
        host_filter: Some("0:0:0:0:0:0:0:1".into()),
        operation: 1,
        permission_type: 1,
        ..Default::default()
    };
    ask(&mut cluster, user("admin"), &DeleteAclsRequest { filters: vec![filter], ..Default::default() });
    assert!(may_read(&cluster, "::1"));
}

#[test]
fn an_address_has_one_quota_however_it_is_spelt() {
    let mut cluster = Cluster::new(Default::default());
    for (address, rate, count) in [("0:0:0:0:0:0:0:1", Some(5.0), 1), ("::1", Some(6.0), 1), ("::0001", None, 0)] {
        alter_quota(&mut cluster, &quota_request("ip", address, &[("connection_creation_rate", rate)]));
        assert_eq!((cluster.records.len(), cluster.image.all_quotas().count()), (1, count), "{address}");
    }
}

#[test]
fn a_refused_caller_changes_nothing() {
    let mut cluster = Cluster::new(Default::default());
    assert_eq!(create(&mut cluster, user("alice"), vec![acl("a")])[0].0, ErrorCode::ClusterAuthorizationFailed);
    assert_eq!(create(&mut cluster, Access::default(), vec![acl("a")])[0].0, ErrorCode::SecurityDisabled);
    let quota = ask(&mut cluster, user("alice"), &quota_request("user", "alice", &[("request_percentage", Some(1.0))]));
    assert_eq!(quota.entries[0].error_code, ErrorCode::ClusterAuthorizationFailed.code());
    assert!(cluster.records.is_empty());
}

#[test]
fn a_request_above_a_limit_changes_nothing() {
    let mut cluster = Cluster::new(Default::default());
    let acls = |count: usize| Vec::from_iter((0..count).map(|number| acl(&number.to_string())));
    assert!(create(&mut cluster, user("admin"), acls(10_001)).iter().all(|one| one.0 == ErrorCode::PolicyViolation));
    assert_eq!(cluster.image.acl_count(), 0);
    create(&mut cluster, user("admin"), acls(10_000));
    assert_eq!(delete(&mut cluster, &[None; 20]), [(ErrorCode::InvalidRequest, 0); 20]);
    create(&mut cluster, user("admin"), vec![acl("one more")]);
    assert_eq!(delete(&mut cluster, &[Some("7"), None]), [(ErrorCode::InvalidRequest, 0); 2]);
    assert_eq!(cluster.image.acl_count(), 10_001);
    // Filters with names cost no scan.
    let names: Vec<_> = (0..2_000).map(|number| number.to_string()).collect();
    let filters: Vec<_> = names.iter().map(|name| Some(name.as_str())).collect();
    assert_eq!(delete(&mut cluster, &filters), [(ErrorCode::None, 1); 2_000]);
}

#[test]
fn a_credential_holds_the_keys_of_the_salted_password() {
    let mut cluster = Cluster::new(Default::default());
    let mechanism = ScramMechanism::Sha256;
    let upsertion = |name: &str, salted_password: Vec<u8>| ScramCredentialUpsertion {
        name: name.into(),
        mechanism: mechanism.code(),
        iterations: 4096,
        salt: b"salt".to_vec().into(),
        salted_password: salted_password.into(),
        ..Default::default()
    };
    let salted = scram::salt_password(mechanism, "secret", b"salt", 4096);
    let long_salt = ScramCredentialUpsertion { salt: vec![1; 1_025].into(), ..upsertion("eve", salted.clone()) };
    let mut upsertions = vec![upsertion("alice", salted), long_salt];
    upsertions.extend([("bob", 0), ("carol", 31), ("dave", 64)].map(|(name, length)| upsertion(name, vec![1; length])));
    let response =
        ask(&mut cluster, user("admin"), &AlterUserScramCredentialsRequest { upsertions, ..Default::default() });
    let codes: Vec<_> = response.results.iter().map(|one| ErrorCode::from_code(one.error_code)).collect();
    assert_eq!((codes[0], &codes[1..]), (ErrorCode::None, &[ErrorCode::UnacceptableCredential; 4][..]));
    let credential = cluster.image.scram_credential("alice", mechanism).expect("stored");
    assert!(scram::is_password_of(mechanism, credential, "secret"));
    assert!(!format!("{:?}", cluster.records).contains("key"), "{:?}", cluster.records);
    let deletions = vec![ScramCredentialDeletion { name: "alice".into(), mechanism: 1, ..Default::default() }];
    ask(&mut cluster, user("admin"), &AlterUserScramCredentialsRequest { deletions, ..Default::default() });
    assert_eq!(cluster.image.scram_users().count(), 0);
}

#[test]
fn the_quotas_of_an_entity_change_together_and_only_if_they_differ() {
    let mut cluster = Cluster::new(Default::default());
    let request =
        quota_request("user", "alice", &[("producer_byte_rate", Some(5.0)), ("request_percentage", Some(0.5))]);
    let twice = AlterClientQuotasRequest { entries: [&request.entries[..]; 2].concat(), ..request.clone() };
    for (refused, expected) in [
        (AlterClientQuotasRequest { validate_only: true, ..request.clone() }, ErrorCode::None),
        (twice, ErrorCode::InvalidRequest),
        (
            quota_request("user", "alice", &[("producer_byte_rate", Some(5.0)), ("other", Some(1.0))]),
            ErrorCode::InvalidRequest,
        ),
        (quota_request("ip", "localhost", &[("connection_creation_rate", Some(5.0))]), ErrorCode::InvalidRequest),
    ] {
        assert_eq!(alter_quota(&mut cluster, &refused), expected);
        assert!(cluster.records.is_empty());
    }
    for records in [2, 0] {
        assert_eq!((alter_quota(&mut cluster, &request), cluster.records.len()), (ErrorCode::None, records));
    }
    alter_quota(
        &mut cluster,
        &quota_request("user", "alice", &[("producer_byte_rate", None), ("consumer_byte_rate", None)]),
    );
    assert_eq!(cluster.record_kinds(), ["quota"]);
    let quotas = cluster.image.quotas(&QuotaEntity::User(QuotaName::Named("alice".into()))).expect("one is left");
    assert_eq!(Vec::from_iter(quotas.iter()), [(QuotaKey::RequestPercentage, 0.5)]);
}

#[test]
fn a_cluster_with_first_users_starts_at_the_highest_levels() {
    let credential = scram::credential_of_salted(ScramMechanism::Sha512, b"salted", b"salt", 4096);
    let bootstrap = image([scram_record("admin", ScramMechanism::Sha512, &credential)]);
    let cluster = Cluster::born_of(Default::default(), Some(&bootstrap));
    assert_eq!(cluster.image.features(), Cluster::new(Default::default()).image.features());
    assert_eq!(cluster.image.scram_credential("admin", ScramMechanism::Sha512), Some(&Arc::new(credential)));
}

#[test]
fn a_range_of_addresses_needs_the_metadata_version_of_kafka_4_4() {
    for (level, expected) in [(31, ErrorCode::UnsupportedVersion), (32, ErrorCode::None)] {
        let adopted = image([Kind::FeatureLevel(FeatureLevelRecord { name: "metadata.version".to_owned(), level })]);
        let mut cluster = Cluster::born_of(Default::default(), Some(&adopted));
        let range = AclCreation { host: "10.0.0.0/8".into(), ..acl("a") };
        assert_eq!(create(&mut cluster, user("admin"), vec![range])[0].0, expected);
    }
}
