//! Declarations that would not have the effect that their author intends.

use odradek_common::security::{AclBinding, Operation, QuotaEntity, QuotaName};

use super::super::ExportedFile;
use super::*;

fn read(text: &str) -> Result<Declarations, ApplyError> {
    let mut reader = DeclarationReader::default();
    reader.add_text("a", text);
    reader.finish()
}

fn assert_refused(text: &str, expected: &str) {
    let Err(ApplyError::Mistakes(found)) = read(text) else { panic!("{text} is accepted") };
    assert!(found.len() == 1 && found[0].message.contains(expected), "{text}: {found:?}");
}

#[test]
fn a_misplaced_part_of_a_kafka_topic_is_refused() {
    let topic = |more: &str| format!("kind: KafkaTopic\nmetadata:\n  name: t\n{more}\n");
    for (more, expected) in [
        ("  spec:\n    partitions: 3", "a:4: spec is indented too far"),
        ("  labels:\n    spec:\n      partitions: 3", "a:5: spec is indented too far"),
        ("  partitions: 3", "a:4: partitions belongs under spec"),
        ("spec:\nconfig: {flush.ms: 1}", "a:5: config belongs under spec"),
        ("  strimzi.io/managed: 'false'", "a:4: unknown key strimzi.io/managed"),
    ] {
        assert_refused(&topic(more), expected);
    }
    read(&topic("  creationTimestamp: null\n  labels: {replicas: '3'}\nstatus: {topicName: t}")).expect("valid");
}

#[test]
fn names_that_cannot_be_meant_are_refused() {
    for (keys, expected) in [
        ("principal: a, topics: 'a b'", "a:1: topics: 'a b': the name of a topic has"),
        ("principal: a, topics: 'a/*'", "the name of a topic has"),
        ("principal: a, topics: 'a,b'", "[a, b]"),
        ("principal: a, topics: 'a*', pattern-type: literal", "remove pattern-type"),
        ("principal: a, topics: '*', pattern-type: prefixed", "remove pattern-type"),
        ("principal: a, groups: 'a,b'", "[a, b]"),
        ("principal: a, groups: 'a '", "spaces"),
        ("principal: 'User: a', topics: t", "spaces"),
        ("principal: 'a*', topics: t", "no wildcard"),
        ("principal: 'a*', topics: t", "add `exact-names: true`"),
        ("principal: 'a,b', topics: t", "or User:a,b if"),
        ("principal: 'User:a, User:b', topics: t", "each principal"),
    ] {
        assert_refused(&format!("acls: [{{operations: read, {keys}}}]"), expected);
    }
    for (keys, expected) in [
        ("user: 'Group:x'", "only to users"),
        ("user: '*'", "`default-user: true`"),
        ("client-id: '<default>'", "`default-client-id: true`"),
        ("client-id: ' a'", "spaces"),
    ] {
        assert_refused(&format!("quotas: [{{request_percentage: 1, {keys}}}]"), expected);
    }
    for text in ["alice", "User:alice", "user:alice"] {
        assert_eq!(acl_principal(text).as_deref(), Ok("User:alice"));
        assert_eq!(quota_name(USER, text).as_deref(), Ok("alice"));
    }
}

#[test]
fn an_export_leaves_out_only_what_would_be_refused() {
    let acl = |resource_kind, name: &str, user: &str| AclBinding {
        resource_kind,
        resource_name: name.into(),
        pattern: PatternKind::Literal,
        principal: format!("User:{user}").into(),
        host: "*".into(),
        operation: Operation::Read,
        permission: AclPermission::Allow,
    };
    for name in ["a", "a,b", "CN=a,O=b", "User:a", "Group:a", "a*", " a", "<default>"] {
        let acls =
            [(ResourceKind::Topic, name, "u"), (ResourceKind::Group, name, "u"), (ResourceKind::Topic, "t", name)];
        let acls = acls.map(|(kind, resource, user)| acl(kind, resource, user));
        let quota = (QuotaEntity::User(QuotaName::Named(name.into())), QuotaKey::RequestPercentage);
        let mut file = ExportedFile::default();
        file.add_acls(&BTreeSet::from(acls.clone()));
        file.add_quotas(&BTreeMap::from([(quota.clone(), 1.0)]));
        let declared = read(&file.yaml().expect("serializable")).expect(name);
        assert_eq!(acls.map(|acl| declared.acls.contains_key(&acl)), [name == "a", true, true], "{name}");
        assert!(declared.quotas.contains_key(&quota), "{name}");
        assert_eq!(declared.acls.len() + declared.quotas.len() + file.notes.len(), 4, "{name}");
    }
}

#[test]
fn a_config_that_kafka_has_removed_is_refused_with_its_remedy() {
    for (name, remedy) in REMOVED_CONFIGS {
        let text = format!("topics: [{{name: t, partitions: 1, configs: {{{name}: 1}}}}]");
        assert_refused(&text, &format!("a:1: the topic config {name} was removed in Kafka 4.0; {remedy}"));
    }
}
