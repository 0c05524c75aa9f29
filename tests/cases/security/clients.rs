//! Real clients, tools and frameworks on a secured cluster.
//!
//! Each client tries all its mechanisms over TLS in one process, with the right secret and with a wrong one. The cluster denies by
//! default and grants the topics to `alice` alone, so a record that returns also proves the principal.

mod frameworks;
mod tools;

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use base64::Engine;
use odradek_common::config::SaslMechanism;
use odradek_common::security::{AclPermission, Operation, PatternKind, ResourceKind};
use odradek_tests::kafka::{ALLOWED_URLS, KafkaTools};
use odradek_tests::process::run;
use odradek_tests::secure::{Login, Security};
use odradek_tests::{Cluster, Spec, go, java, scripts, wait_for};
use odradek_wire::create_acls_request::{AclCreation, CreateAclsRequest};
use odradek_wire::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use odradek_wire::{CreateDelegationTokenRequest, DescribeAclsRequest};
use serde_json::json;

const LIMIT: Duration = Duration::from_secs(180);
const TOPIC: &str = "clients";

/// An operation that is allowed on a resource. A name that ends with `-` is a prefix.
type Grant = (Operation, ResourceKind, &'static str);

/// One broker without a plaintext listener.
fn closed_cluster() -> Spec {
    let single = ["offsets.topic.num.partitions", "offsets.topic.replication.factor", "transaction.state.log.min.isr"];
    let single =
        single.into_iter().chain(["transaction.state.log.num.partitions", "transaction.state.log.replication.factor"]);
    let spec = Spec::new(1, 1).secured(Security::closed()).set("group.initial.rebalance.delay.ms", 0);
    single.fold(spec, |spec, name| spec.set(name, 1))
}

/// Returns when the broker knows the new ACLs.
fn grant(cluster: &Cluster, user: &str, grants: &[Grant]) -> anyhow::Result<()> {
    let secured = cluster.secured();
    let admin = Login::certificate("admin");
    let principal = format!("User:{user}");
    let creations = grants.iter().map(|(operation, kind, name)| AclCreation {
        resource_type: kind.code(),
        resource_name: (*name).into(),
        resource_pattern_type: if name.ends_with('-') { PatternKind::Prefixed } else { PatternKind::Literal }.code(),
        principal: principal.as_str().into(),
        host: "*".into(),
        operation: operation.code(),
        permission_type: AclPermission::Allow.code(),
        ..AclCreation::default()
    });
    let request = CreateAclsRequest { creations: creations.collect(), ..CreateAclsRequest::default() };
    let created = secured.call(1, &admin, 3, &request)?;
    ensure!(created.results.iter().all(|result| result.error_code == 0), "{created:?}");
    const ANY: i8 = 1;
    let filter = DescribeAclsRequest {
        resource_type_filter: ANY,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: Some(principal.as_str().into()),
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
        ..DescribeAclsRequest::default()
    };
    wait_for("the ACLs at the broker", LIMIT, || {
        let known: usize =
            secured.call(1, &admin, 3, &filter)?.resources.iter().map(|resource| resource.acls.len()).sum();
        Ok((known == grants.len()).then_some(()))
    })
}

/// A login by a new delegation token of `alice`.
fn token_login(cluster: &Cluster) -> anyhow::Result<Login> {
    let secured = cluster.secured();
    let request = CreateDelegationTokenRequest { max_lifetime_ms: -1, ..CreateDelegationTokenRequest::default() };
    let token = secured.call(1, &Login::scram("alice"), 2, &request)?;
    ensure!(token.error_code == 0, "{}", token.error_code);
    let login = Login::token(&token.token_id, &base64::engine::general_purpose::STANDARD.encode(&token.hmac));
    let known = || secured.call(1, &login, 0, &odradek_wire::DescribeClusterRequest::default()).map(Some);
    wait_for("the token at the broker", LIMIT, known).map(|_| login)
}

/// Logins of `alice`, each with whether it is right.
struct LoginPlan(Vec<(Login, bool)>);

impl LoginPlan {
    fn new(token: Option<&Login>) -> Self {
        let by_secret = SaslMechanism::BUILT_IN
            .map(|mechanism| Login::sasl_ssl(mechanism, "alice"))
            .into_iter()
            .chain(token.cloned());
        let both = by_secret.flat_map(|login| [(login.clone(), true), (login.with_password("wrong"), false)]);
        Self(both.chain([(Login::certificate("alice"), true)]).collect())
    }

    /// For a client that takes the server's report of an invalid token for a success (RFC 7628, 3.2.2). It sees only that its
    /// connection closes, on Apache Kafka too.
    fn without_wrong_jwt(mut self) -> Self {
        self.0.retain(|(login, is_right)| *is_right || login.mechanism != Some(SaslMechanism::OAuthBearer));
        self
    }

    /// The plan as the programs in Python, JavaScript and Go read it.
    fn file(&self, cluster: &Cluster, name: &str) -> anyhow::Result<PathBuf> {
        let secured = cluster.secured();
        let login = |(login, _): &(Login, bool)| {
            let password = match login.mechanism {
                Some(SaslMechanism::OAuthBearer) => fs::read_to_string(secured.jwt_file(login)?)?,
                _ => login.password.clone(),
            };
            Ok(json!({
                "bootstrap": secured.bootstrap(login.protocol), "mechanism": login.mechanism.map_or("", SaslMechanism::name),
                "user": login.user, "password": password, "is_token": login.is_token, "key_store": secured.key_store("alice"),
            }))
        };
        let logins = self.0.iter().map(login).collect::<anyhow::Result<Vec<_>>>()?;
        let path = cluster.scratch("plans")?.join(name);
        fs::write(&path, json!({"authority": secured.authority_file(), "topic": TOPIC, "logins": logins}).to_string())?;
        Ok(path)
    }

    /// The `client.properties` of each login, and the option with which Java may read their tokens.
    fn java_files(&self, cluster: &Cluster) -> anyhow::Result<(Vec<PathBuf>, String)> {
        let secured = cluster.secured();
        let logins = self.0.iter().map(|(login, _)| login);
        let files = logins.clone().map(|login| secured.client_properties(login)).collect::<anyhow::Result<_>>()?;
        let with_token = logins.filter(|login| login.mechanism == Some(SaslMechanism::OAuthBearer));
        let urls = with_token.map(|login| Ok(format!("file:{}", secured.jwt_file(login)?.display())));
        Ok((files, format!("-D{ALLOWED_URLS}={}", urls.collect::<anyhow::Result<Vec<_>>>()?.join(","))))
    }

    /// Runs a client, which prints the outcome of each login.
    fn check(&self, client: Command) -> anyhow::Result<()> {
        let finished = run(client, LIMIT)?;
        for (number, (login, is_right)) in self.0.iter().enumerate() {
            let expected = format!("login {number} {}", if *is_right { "accepted" } else { "refused" });
            ensure!(
                finished.output.lines().any(|line| line == expected),
                "not `{expected}`: {login:?}\n{}",
                finished.output
            );
        }
        ensure!(finished.status.success(), "{}", finished.output);
        Ok(())
    }
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn every_client_logs_in_with_each_of_its_mechanisms() {
    let in_python = |client| scripts::python("secured.py", &[client]);
    let in_go = |client| {
        let mut command = Command::new(go::program()?);
        command.args([client, "secured"]);
        Some(command)
    };
    // The name, the program, and whether the client supports delegation tokens.
    let clients = [
        ("librdkafka", in_python("librdkafka"), false),
        ("kafka-python", in_python("kafka-python"), false),
        ("aiokafka", in_python("aiokafka"), false),
        ("KafkaJS", scripts::node("secured.js", &[]), false),
        ("franz-go", in_go("franz-go"), true),
        ("sarama", in_go("sarama"), false),
    ];
    let class_path = java::class_path("java");
    let tools = KafkaTools::new();
    if class_path.is_none() && clients.iter().all(|(_, command, _)| command.is_none()) {
        return;
    }
    closed_cluster().run(|cluster| {
        let topic = CreatableTopic {
            name: TOPIC.into(),
            num_partitions: 1,
            replication_factor: 1,
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 20_000, ..CreateTopicsRequest::default() };
        let created = cluster.secured().call(1, &Login::certificate("admin"), 7, &request)?;
        ensure!(created.topics[0].error_code == 0, "{created:?}");
        let read = (Operation::Read, ResourceKind::Topic, TOPIC);
        let write = (Operation::Write, ResourceKind::Topic, TOPIC);
        grant(cluster, "alice", &[read, write, (Operation::Read, ResourceKind::Group, "clients-")])?;
        let token = token_login(cluster)?;
        let mut outcomes = Vec::new();
        for (name, command, has_tokens) in clients {
            let (Some(mut command), plan) = (command, LoginPlan::new(has_tokens.then_some(&token))) else { continue };
            let plan = if matches!(name, "aiokafka" | "KafkaJS") { plan.without_wrong_jwt() } else { plan };
            command.arg(plan.file(cluster, name)?);
            outcomes.push(plan.check(command).context(name));
        }
        let plan = LoginPlan::new(Some(&token));
        let (files, option) = plan.java_files(cluster)?;
        if let Some(class_path) = class_path {
            let mut command = java::java(&class_path, "interop.Secured", &[TOPIC]);
            command.args(&files).env("JAVA_TOOL_OPTIONS", &option);
            outcomes.push(plan.check(command).context("Java"));
        }
        if let Some(tools) = tools {
            outcomes.push(tools::check(cluster, &tools.with_option(&option), &plan, &files).context("Kafka's tools"));
        }
        let failures: Vec<String> =
            outcomes.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
        ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
        Ok(())
    });
}
