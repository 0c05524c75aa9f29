//! The permissions of the eleven APIs: without a grant, with each smallest grant, and with a denial beside a grant of everything.
//!
//! Renewal and expiry of a token depend on no ACL; `tokens` covers their owners and renewers.

use anyhow::ensure;
use odradek_tests::secure::Login;

use super::session::Session;
use super::{acls, quotas, scram, tokens};

/// Sends each request as bob. Returns the names of those that were allowed.
fn probe(session: &mut Session<'_>, case: &str) -> anyhow::Result<String> {
    let created = tokens::create(session, case, (Some("User:carol"), &[]), -1)?;
    let responses = [
        ("CreateAcls", acls::create(session, &["allow User:carol read topic probe * literal"])?),
        ("DeleteAcls", acls::delete(session, &["any null any topic probe null any"])?),
        ("DescribeAcls", acls::describe(session, "any null any group null null any")?),
        ("AlterScram", scram::alter(session, &[("probe", 1, Some(4097)), ("nobody", 1, None)])?),
        ("DescribeScram", scram::describe(session, Some(&["alice", "nobody"]))?),
        ("AlterQuotas", quotas::alter(session, &[(&[("user", Some("probe"))], &[("request_percentage", Some(1.0))])])?),
        ("DescribeQuotas", quotas::describe(session, &[("ip", 1, None)], true)?),
    ];
    let described = tokens::describe(session, Some(&["User:alice"]))?;
    let mut allowed = Vec::new();
    for (name, response) in responses {
        allowed.extend((!response.contains("CLUSTER_AUTHORIZATION_FAILED")).then_some(name));
        session.note(format!("{case}: {name}"), response);
    }
    allowed.extend((created.error_code == 0).then_some("CreateToken"));
    allowed.extend(described.contains("User:alice").then_some("DescribeToken"));
    session.note(format!("{case}: DescribeToken"), described);
    Ok(allowed.join(" "))
}

pub fn script(session: &mut Session<'_>) -> anyhow::Result<()> {
    let everything = ["cluster kafka-cluster", "user *", "token *"].map(|resource| format!("allow all {resource}"));
    let denials =
        ["alter cluster kafka-cluster", "describe-configs cluster kafka-cluster", "create-tokens user User:carol"];
    let other_denials = [
        "describe cluster kafka-cluster",
        "alter-configs cluster kafka-cluster",
        "describe-tokens user User:alice",
        "describe token *",
    ];
    let denying = |denied: &[&str]| denied.iter().map(|acl| format!("deny {acl}")).chain(everything.clone()).collect();
    let allowing = |granted: &[&str]| granted.iter().map(|acl| format!("allow {acl}")).collect();
    let cases: [(Vec<String>, &str); 8] = [
        (Vec::new(), ""),
        (allowing(&["describe cluster kafka-cluster"]), "DescribeAcls DescribeScram"),
        (allowing(&["alter cluster kafka-cluster"]), "CreateAcls DeleteAcls DescribeAcls AlterScram DescribeScram"),
        (
            allowing(&["describe-configs cluster kafka-cluster", "create-tokens user User:carol"]),
            "DescribeQuotas CreateToken",
        ),
        (
            allowing(&["alter-configs cluster kafka-cluster", "describe token *"]),
            "AlterQuotas DescribeQuotas DescribeToken",
        ),
        (allowing(&["describe-tokens user User:alice", "create-tokens user carol"]), "DescribeToken"),
        (denying(&denials), "DescribeAcls DescribeScram AlterQuotas DescribeToken"),
        (denying(&other_denials), "CreateAcls DeleteAcls AlterScram DescribeQuotas CreateToken"),
    ];
    for (rights, expected) in cases {
        let lines: Vec<_> = rights.iter().map(|acl| acl.replacen(' ', " User:bob ", 1) + " * literal").collect();
        acls::create(session, &Vec::from_iter(lines.iter().map(String::as_str)))?;
        session.settle()?;
        let allowed = session.with(Login::plain("bob"), |session| probe(session, &format!("{rights:?}")))?;
        ensure!(allowed == expected, "{rights:?} allows `{allowed}`, not `{expected}`");
        acls::delete(session, &[acls::ALL])?;
    }
    Ok(())
}
