//! TLS, logins, ACLs and the audit trail of the registry. On two brokers, so that one forwards its changes.

use std::fs;

use anyhow::{Result, ensure};
use odradek_tests::registry::RegistryClient;
use odradek_tests::secure::{Login, Security, password};
use odradek_tests::{Spec, ensure_eq, wait_for};
use serde_json::{Value, json};

use super::{LIMIT, code_of, record};

const DENIED: u64 = 40301;

/// The codes of a call for each permission: DESCRIBE, WRITE, ALTER_CONFIGS, DELETE, and ALTER_CONFIGS on the cluster.
fn outcomes(registry: &RegistryClient, subject: &str) -> Result<Vec<u64>> {
    let calls = [
        ("GET", format!("/subjects/{subject}/versions/1"), Value::Null),
        ("POST", format!("/subjects/{subject}/versions"), json!({"schema": record("Order", &["a"])})),
        ("PUT", format!("/config/{subject}"), json!({"compatibility": "FULL"})),
        ("DELETE", format!("/subjects/{subject}/versions/latest"), Value::Null),
        ("PUT", "/config".to_owned(), json!({"compatibility": "FULL"})),
    ];
    calls.into_iter().map(|(method, path, body)| code_of(registry, method, &path, body)).collect()
}

#[test]
fn subjects_follow_the_acls_of_their_topics() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let trails = [1, 2].map(|broker| dir.path().join(format!("audit-{broker}")));
    let spec = Spec::new(1, 2).small_internal_topics().secured(Security::closed()).with_registry();
    let spec = spec.set_broker(1, "odradek.audit.file", trails[0].display());
    spec.set_broker(2, "odradek.audit.file", trails[1].display()).run(|cluster| {
        let secured = cluster.secured();
        let cli = secured.cli(&Login::certificate("admin"))?;
        ensure!(cluster.registry(1).get("/subjects").is_err(), "the registry answers without TLS");
        let first = cluster.registry(1).trusting(&secured.authority_file())?;
        let second = cluster.registry(2).trusting(&secured.authority_file())?;
        for stranger in [first.clone(), first.with_password("alice", "wrong"), first.with_token("a.b.c")] {
            ensure_eq!(code_of(&stranger, "GET", "/subjects", Value::Null)?, 40101);
        }
        wait_for("the health check", LIMIT, || first.get("/ready").map(Some))?;
        let admin = first.with_password("admin", &password("admin"));
        admin.register("orders-value", &record("Order", &[]))?;
        let secret = admin.register("salaries", &record("Salary", &[]))?;

        let alice = [first.with_password("alice", &password("alice")), second.with_token(&secured.jwt("alice")?)];
        let mut expected = [DENIED; 5];
        let grants = ["describe --topic orders", "write --topic orders", "alter-configs --topic orders"];
        let grants = grants.into_iter().chain(["delete --topic orders", "alter-configs --cluster"]);
        ensure_eq!(outcomes(&alice[0], "orders-value")?, expected);
        for (place, grant) in grants.enumerate() {
            cli.ok(&format!("acl grant alice --operation {grant}"))?;
            expected[place] = 200;
            for registry in &alice {
                wait_for(grant, LIMIT, || {
                    ensure_eq!(outcomes(registry, "orders-value")?, expected);
                    Ok(Some(()))
                })?;
            }
        }
        for registry in &alice {
            ensure_eq!(outcomes(registry, "salaries")?[..4], [DENIED; 4]);
            ensure_eq!(registry.get("/subjects")?, json!(["orders-value"]));
            ensure!(!registry.get("/schemas")?.to_string().contains("Salary"), "the list shows a forbidden schema");
            ensure_eq!(code_of(registry, "GET", &format!("/schemas/ids/{secret}"), Value::Null)?, DENIED);
            let references = json!([{"name": "Salary", "subject": "salaries", "version": 1}]);
            let referring = json!({"schema": r#"["null","Salary"]"#, "references": references});
            ensure_eq!(code_of(registry, "POST", "/subjects/orders-key/versions", referring)?, DENIED);
        }
        wait_for("the audit trail", LIMIT, || {
            let text = fs::read_to_string(&trails[0])? + &fs::read_to_string(&trails[1])?;
            ensure!(!text.contains(&password("alice")), "a password is in {text}");
            ensure!(text.lines().any(|line| line.contains("alice") && line.contains("orders-value")), "{text}");
            Ok(Some(()))
        })
    });
    Ok(())
}
