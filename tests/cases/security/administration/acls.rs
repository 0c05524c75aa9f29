//! CreateAcls, DescribeAcls and DeleteAcls.

use odradek_wire::create_acls_request::AclCreation;
use odradek_wire::delete_acls_request::DeleteAclsFilter;
use odradek_wire::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};

use super::session::{Session, outcome, sorted};

/// The names of Kafka's numbers, from 0 on.
const RESOURCES: &str = "- any topic group cluster transactional-id token user";
const PATTERNS: &str = "- any match literal prefixed";
const OPERATIONS: &str = "- any all read write create delete alter describe cluster-action describe-configs alter-configs \
                          idempotent-write create-tokens describe-tokens two-phase-commit";
const PERMISSIONS: &str = "- any deny allow";

pub const ALL: &str = "any null any any null null any";

/// Reads `allow User:alice read topic orders * literal`. `null` is no text, `''` an empty one, and an unknown word is the number 99.
fn filter(line: &str) -> DeleteAclsFilter {
    let words: Vec<&str> = line.split(' ').collect();
    let code = |names: &str, at: usize| names.split(' ').position(|name| name == words[at]).unwrap_or(99) as i8;
    let text = |at: usize| Some(words[at]).filter(|word| *word != "null").map(|word| word.replace("''", "").into());
    DeleteAclsFilter {
        permission_type: code(PERMISSIONS, 0),
        principal_filter: text(1),
        operation: code(OPERATIONS, 2),
        resource_type_filter: code(RESOURCES, 3),
        resource_name_filter: text(4),
        host_filter: text(5),
        pattern_type_filter: code(PATTERNS, 6),
        ..Default::default()
    }
}

pub fn create(session: &mut Session<'_>, lines: &[&str]) -> anyhow::Result<String> {
    let creations = lines.iter().map(|line| filter(line)).map(|acl| AclCreation {
        resource_type: acl.resource_type_filter,
        resource_name: acl.resource_name_filter.unwrap_or_default(),
        resource_pattern_type: acl.pattern_type_filter,
        principal: acl.principal_filter.unwrap_or_default(),
        host: acl.host_filter.unwrap_or_default(),
        operation: acl.operation,
        permission_type: acl.permission_type,
        ..Default::default()
    });
    let response = session.call(&CreateAclsRequest { creations: creations.collect(), ..Default::default() })?;
    Ok(Vec::from_iter(response.results.iter().map(|one| outcome(one.error_code, &one.error_message))).join("; "))
}

pub fn describe(session: &mut Session<'_>, line: &str) -> anyhow::Result<String> {
    let filter = filter(line);
    let response = session.call(&DescribeAclsRequest {
        resource_type_filter: filter.resource_type_filter,
        resource_name_filter: filter.resource_name_filter,
        pattern_type_filter: filter.pattern_type_filter,
        principal_filter: filter.principal_filter,
        host_filter: filter.host_filter,
        operation: filter.operation,
        permission_type: filter.permission_type,
        ..Default::default()
    })?;
    let resources = response.resources.iter().map(|one| {
        let acls = one
            .acls
            .iter()
            .map(|acl| format!("{} {} {} {}", acl.permission_type, acl.principal, acl.operation, acl.host));
        format!("{} {} {} {}", one.resource_type, one.resource_name, one.pattern_type, sorted(acls))
    });
    Ok(format!("{} {}", outcome(response.error_code, &response.error_message), sorted(resources)))
}

pub fn delete(session: &mut Session<'_>, lines: &[&str]) -> anyhow::Result<String> {
    let filters = lines.iter().map(|line| filter(line)).collect();
    let response = session.call(&DeleteAclsRequest { filters, ..Default::default() })?;
    let results = response.filter_results.iter().map(|one| {
        let acls = sorted(one.matching_acls.iter().map(|acl| format!("{acl:?}")));
        format!("{} {acls}", outcome(one.error_code, &one.error_message))
    });
    Ok(Vec::from_iter(results).join("; "))
}

const VALID: [&str; 13] = [
    "allow User:carol read topic orders * literal",
    "allow User:carol read topic orders * literal",
    "deny User:carol write topic orders 10.0.0.1 literal",
    "allow User:* all topic ord 10.0.0.0/8 prefixed",
    "allow User:dave describe topic * 2001:db8::/32 literal",
    "allow User:dave describe topic * * prefixed",
    "allow Group:ops read group orders gateway literal",
    "allow User:dave two-phase-commit transactional-id orders * prefixed",
    "allow User:dave read cluster kafka-cluster * literal",
    "allow User:dave alter cluster kafka-cluster * prefixed",
    "allow User:dave describe token abc * literal",
    "allow User:dave create-tokens user User:carol * literal",
    "allow : write topic ünïcode 10.1.2.3/8 literal",
];

const INVALID: [&str; 12] = [
    "allow User:carol read cluster other * literal",
    "allow User:carol read cluster '' * literal",
    "allow User:carol read topic '' * literal",
    "allow carol read topic orders * literal",
    "allow User:carol read topic orders '' literal",
    "allow User:carol read topic orders 10.0.0.0/33 literal",
    "allow User:carol read topic orders 10.0.0.0/ literal",
    "allow User:carol read topic orders ::/129 literal",
    "allow User:carol read unknown orders * literal",
    "allow User:carol read topic orders * unknown",
    "allow User:carol unknown topic orders * literal",
    "unknown User:carol read topic orders * literal",
];

const FILTERS: [&str; 17] = [
    ALL,
    "any null any topic orders null literal",
    "any null any topic orders null any",
    "any null any topic orders null match",
    "any null any any orders-eu null match",
    "any null any topic null null match",
    "any null any topic * null match",
    "any null any any null null prefixed",
    "any null any any '' null any",
    "any User:carol any any null null any",
    "any User:* any any null null any",
    "any null any any null 10.0.0.1 any",
    "any null any any null 10.0.0.0/8 any",
    "any null all any null null any",
    "deny null any any null null any",
    "any null unknown any null null any",
    "any null any unknown null null any",
];

pub fn script(session: &mut Session<'_>) -> anyhow::Result<()> {
    for line in INVALID {
        let created = create(session, &[line])?;
        session.note(line, created);
    }
    for version in [Some(1), None] {
        session.version = version;
        let created = create(session, &[&VALID[..], &INVALID[..1], &VALID[..1]].concat())?;
        session.note("valid ACLs beside an invalid one", created);
        session.settle()?;
        for line in FILTERS {
            let found = describe(session, line)?;
            session.note(format!("describe {line}"), found);
        }
        for lines in [&[FILTERS[15], FILTERS[1], FILTERS[16], FILTERS[3]][..], &[FILTERS[1]], &[], &[ALL]] {
            let deleted = delete(session, lines)?;
            session.note(format!("delete {lines:?}"), deleted);
        }
    }
    Ok(())
}
