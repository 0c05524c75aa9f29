//! `Group:NAME` in ACLs: the groups of a token count in Kafka's protocol, gRPC, the registry and the commands.

mod upgrade;

use std::fs;
use std::path::Path;

use odradek_common::ErrorCode;
use odradek_common::config::{SaslMechanism, SecurityProtocol};
use odradek_node::Connection;
use odradek_proto::admin::admin_service_client::AdminServiceClient;
use odradek_tests::registry::RegistryClient;
use odradek_tests::wire::{Batch, now_ms};
use odradek_tests::{Cli, ensure_eq};
use odradek_wire::fetch_request::{FetchPartition, FetchTopic};
use odradek_wire::produce_request::{PartitionProduceData, TopicProduceData};
use odradek_wire::{
    CreateDelegationTokenRequest, DescribeDelegationTokenRequest, FetchRequest, InitProducerIdRequest, MetadataRequest,
    ProduceRequest, Records, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::*;
use crate::security::sasl::provider::{ISSUER, key_set, token_with};

const CLAIM: &str = "sasl.oauthbearer.groups.claim.name";
const PAYMENTS: &str = "payments.orders";
const SEARCH: &str = "search.index";
const DENIED: ErrorCode = ErrorCode::TopicAuthorizationFailed;

/// All nodes trust the keys in a file of `dir`.
pub fn with_groups(spec: Spec, dir: &Path) -> anyhow::Result<Spec> {
    let keys = dir.join("jwks.json");
    fs::write(&keys, key_set(1).to_string())?;
    Ok(spec
        .set("sasl.oauthbearer.jwks.endpoint.url", format!("file:{}", keys.display()))
        .set("sasl.oauthbearer.expected.issuer", ISSUER)
        .set("sasl.oauthbearer.expected.audience", "kafka")
        .set(CLAIM, "groups"))
}

/// A token of `alice`.
pub fn token(groups: &[&str]) -> String {
    token_with(1, &json!({"groups": groups}))
}

/// The command line of `alice` with these groups.
pub fn cli_of(cluster: &Cluster, groups: &[&str]) -> anyhow::Result<Cli> {
    let login = Login::sasl_ssl(SaslMechanism::OAuthBearer, "alice");
    let secured = cluster.secured();
    let dir = cluster.scratch(&format!("member-of-{}", groups.join("-")))?;
    fs::write(dir.join("token"), token(groups))?;
    let [usual, own] = [secured.jwt_file(&login)?, dir.join("token")].map(|path| path.display().to_string());
    let settings = fs::read_to_string(secured.client_properties(&login)?)?.replace(&usual, &own);
    fs::write(dir.join("client.properties"), settings)?;
    Ok(Cli::logged_in(dir.join("client.properties")))
}

/// Returns the error, if any, that `alice` gets for the producers of a topic from the controller, which asks the leader.
pub fn relayed_error(cluster: &Cluster, groups: &[&str], topic: &str) -> anyhow::Result<String> {
    let header = Some(format!("Bearer {}", token(groups)));
    let caller = TestCaller { header, ..TestCaller::anonymous(cluster, cluster.node("controller-1")) };
    let request = message!(DescribeProducersRequest { topics: vec![message!(TopicPartitions { topic })] });
    Ok(caller.ask(request)?.partitions.remove(0).error)
}

/// One connection of `alice` to broker 1.
struct MemberConnection {
    connection: Connection,
    runtime: Runtime,
}

impl MemberConnection {
    fn open(cluster: &Cluster, groups: &[&str]) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let caller = TestCaller::anonymous(cluster, cluster.broker(1));
        let HostPort { host, port } = cluster.secured().address(1, SecurityProtocol::SaslSsl).parse()?;
        let connection =
            runtime.block_on(async { Connection::open(&caller.world().await, &host, port, "member", LIMIT).await })?;
        let mut member = Self { connection, runtime };
        member.log_in(groups)?;
        Ok(member)
    }

    fn call<R: odradek_wire::Request>(&mut self, version: i16, request: R) -> anyhow::Result<R::Response> {
        let call = self.connection.call(version, &request);
        Ok(self.runtime.block_on(async { tokio::time::timeout(LIMIT, call).await })??)
    }

    fn log_in(&mut self, groups: &[&str]) -> anyhow::Result<()> {
        ensure_eq!(self.call(1, message!(SaslHandshakeRequest { mechanism: "OAUTHBEARER" }))?.error_code, 0);
        let auth_bytes = format!("n,,\x01auth=Bearer {}\x01\x01", token(groups));
        let response = self.call(2, message!(SaslAuthenticateRequest { auth_bytes }))?;
        ensure!(response.error_code == 0 && response.auth_bytes.is_empty(), "{response:?}");
        Ok(())
    }

    fn produce(&mut self, topic: &str) -> anyhow::Result<ErrorCode> {
        let records = Records::Bytes(Batch::of(&[b"value".to_vec()]).encode().into());
        let partition_data = vec![message!(PartitionProduceData { records })];
        let topic_data = vec![message!(TopicProduceData { name: topic, partition_data })];
        let response = self.call(9, message!(ProduceRequest { acks: -1_i16, timeout_ms: 30_000, topic_data }))?;
        Ok(ErrorCode::from_code(response.responses[0].partition_responses[0].error_code))
    }

    fn topics(&mut self) -> anyhow::Result<Vec<String>> {
        let response = self.call(12, MetadataRequest { topics: None, ..Default::default() })?;
        Ok(response.topics.iter().filter_map(|topic| Some(topic.name.as_ref()?.to_string())).collect())
    }
}

#[test]
fn the_groups_of_a_token_count_wherever_its_user_does() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let audit = dir.path().join("audit");
    let registry = format!("127.0.0.1:{}", odradek_tests::cluster::free_port());
    let spec = with_groups(sessions::with_passwords(Spec::new(1, 1)), dir.path())?
        .small_internal_topics()
        .set("listener.name.controller.sasl.enabled.mechanisms", "OAUTHBEARER,SCRAM-SHA-512")
        .set_broker(1, "odradek.registry.listener", format!("SASL_SSL://{registry}"))
        .set_broker(1, "odradek.audit.file", audit.display());
    spec.run(|cluster| {
        let admin = cluster.secured().cli(&Login::scram("admin"))?;
        for line in [
            "topic create payments.orders",
            "topic create search.index",
            "acl grant Group:payments --producer --consumer --topic payments.* --group payments.*",
            "acl grant Group:search --producer --consumer --topic search.* --group search.*",
            "acl deny Group:contractors --operation all --topic payments.*",
            "acl grant Group:ops --operation alter --cluster",
        ] {
            admin.json(line)?;
        }
        requests(cluster).context("Kafka's protocol")?;
        a_new_token_replaces_the_groups(cluster).context("re-authentication")?;
        calls(cluster).context("gRPC")?;
        schemas(&RegistryClient::new(&registry).trusting(&cluster.secured().authority_file())?).context("registry")?;
        commands(cluster, &admin).context("commands")?;
        wait_for("a denial with its groups in the audit trail", LIMIT, || {
            let is_denial =
                |line: Value| line["event"] == "denial" && line["groups"] == json!(["contractors", "payments"]);
            Ok(fs::read_to_string(&audit)?.lines().flat_map(serde_json::from_str::<Value>).any(is_denial).then_some(()))
        })?;
        another_claim_is_reported(cluster, &admin)
    });
    Ok(())
}

fn requests(cluster: &Cluster) -> anyhow::Result<()> {
    let allowed = ErrorCode::None;
    for (groups, expected, visible) in [
        (&["payments"][..], [allowed, DENIED], &[PAYMENTS][..]),
        (&["search"], [DENIED, allowed], &[SEARCH]),
        (&["payments", "contractors"], [DENIED, DENIED], &[]),
        (&["Payments", "*", "alice"], [DENIED, DENIED], &[]),
        (&[], [DENIED, DENIED], &[]),
    ] {
        let mut member = MemberConnection::open(cluster, groups)?;
        ensure_eq!([member.produce(PAYMENTS)?, member.produce(SEARCH)?], expected, "{groups:?}");
        // All have the same user and address, and must still not share a response.
        ensure_eq!(member.topics()?, visible, "{groups:?}");
        let request = InitProducerIdRequest { transactional_id: None, ..Default::default() };
        let code = ErrorCode::from_code(member.call(1, request)?.error_code);
        ensure_eq!(code == ErrorCode::ClusterAuthorizationFailed, visible.is_empty(), "{groups:?}: {code}");
        let of_tokens = if groups.is_empty() { allowed } else { ErrorCode::DelegationTokenRequestNotAllowed };
        let created = member.call(2, message!(CreateDelegationTokenRequest { max_lifetime_ms: -1 }))?;
        let described = member.call(2, DescribeDelegationTokenRequest::default())?;
        ensure_eq!([created.error_code, described.error_code], [of_tokens.code(), 0], "{groups:?}");
    }
    Ok(())
}

fn a_new_token_replaces_the_groups(cluster: &Cluster) -> anyhow::Result<()> {
    let mut member = MemberConnection::open(cluster, &["payments"])?;
    ensure_eq!(member.produce(PAYMENTS)?, ErrorCode::None);
    let partitions = vec![message!(FetchPartition { partition_max_bytes: 1000, fetch_offset: 2 })];
    let topics = vec![message!(FetchTopic { topic: PAYMENTS, partitions })];
    let opened = member.call(12, message!(FetchRequest { session_epoch: 0, topics }))?;
    ensure!(opened.session_id != 0 && opened.responses[0].partitions[0].error_code == 0, "{opened:?}");
    let session_id = opened.session_id;
    ensure!(member.call(12, message!(FetchRequest { session_id, session_epoch: 1 }))?.responses.is_empty());

    member.log_in(&["search"])?;
    ensure_eq!([member.produce(PAYMENTS)?, member.produce(SEARCH)?], [DENIED, ErrorCode::None]);
    // The request names no partition, so only the session knows what it reads.
    let continued = member.call(12, message!(FetchRequest { session_id, session_epoch: 2 }))?;
    let codes = continued.responses.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.error_code);
    ensure_eq!(Vec::from_iter(codes), [DENIED.code()]);
    Ok(())
}

fn calls(cluster: &Cluster) -> anyhow::Result<()> {
    let controller = cluster.active_controller()?;
    let with = |token: &str| TestCaller {
        header: Some(format!("Bearer {token}")),
        ..TestCaller::anonymous(cluster, controller)
    };
    let names = Vec::from_iter((0..999).map(|number| format!("00000000-0000-0000-0000-{number:012}")));
    let many = token(&Vec::from_iter(names.iter().map(String::as_str).chain(["payments"])));
    ensure!(many.len() > 50_000, "{} bytes", many.len());
    let own = with(&many).ask(access::question("", "WRITE", PAYMENTS))?;
    ensure!(own.decisions[0].allowed && own.member_of.len() == 1_000, "{:?}", own.decisions);

    // The broker decides on a relayed call too, by the groups that the controller passes on.
    let producers =
        || message!(DescribeProducersRequest { topics: vec![message!(TopicPartitions { topic: PAYMENTS })] });
    ensure_eq!(with(&many).ask(producers())?.partitions[0].error, "");
    ensure_eq!(with(&token(&["search"])).ask(producers())?.partitions[0].error, "TOPIC_AUTHORIZATION_FAILED");
    ensure_eq!(code_of(with(&token_with(2, &json!({"groups": ["payments"]}))).ask(producers())), Code::Unauthenticated);

    let brief = with(&token_with(1, &json!({"groups": ["ops"], "exp": now_ms() / 1000 + 3})));
    let mut request = Request::new(message!(WatchRequest { topics: true }));
    request.metadata_mut().insert("authorization", brief.header.as_deref().unwrap_or_default().parse()?);
    let end = brief.on_channel(async |channel| -> Result<(), Status> {
        let mut stream = AdminServiceClient::new(channel).watch(request).await?.into_inner();
        while stream.message().await?.is_some() {}
        Ok(())
    });
    let end = end.err().context("the stream has ended without a status")?;
    ensure!(end.code() == Code::Unauthenticated && end.message().contains("the token has expired"), "{end}");
    Ok(())
}

fn schemas(registry: &RegistryClient) -> anyhow::Result<()> {
    let subject = format!("{PAYMENTS}-value");
    wait_for("the registry", LIMIT, || {
        registry.with_token(&token(&["payments"])).register(&subject, r#""string""#).map(Some)
    })?;
    let path = format!("/subjects/{subject}/versions");
    for (groups, expected) in [(&["payments"][..], 200), (&["search"], 403), (&["payments", "contractors"], 403)] {
        let (status, body) = registry.with_token(&token(groups)).call("GET", &path, Value::Null)?;
        ensure_eq!(status, expected, "{groups:?}: {body}");
    }
    Ok(())
}

fn commands(cluster: &Cluster, admin: &Cli) -> anyhow::Result<()> {
    let member = cli_of(cluster, &["payments", "ops"])?;
    let expected = json!({"principal": "User:alice", "groups": ["Group:ops", "Group:payments"], "groups_active": true});
    ensure_eq!(member.json("whoami")?, expected);
    ensure_eq!(admin.json("whoami")?["groups"], json!([]));
    member.says("topic create payments.refunds", 1, "odradek acl grant")?;
    member.ok("acl grant Group:payments --operation create --topic payments.*")?;
    // The broker forwards this request, and the controller decides.
    let creation = odradek_wire::create_topics_request::CreatableTopic {
        name: "payments.refunds".into(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    };
    let request = message!(odradek_wire::CreateTopicsRequest { topics: vec![creation], timeout_ms: 30_000 });
    ensure_eq!(MemberConnection::open(cluster, &["payments"])?.call(7, request)?.topics[0].error_code, 0);

    let check = "--producer --topic payments.orders";
    for (line, code, words) in [
        (format!("acl check bob {check}"), 1, "--member-of NAME includes"),
        (format!("acl check bob --member-of payments {check}"), 0, "to Group:payments"),
        (format!("acl check Group:payments {check}"), 0, "to Group:payments"),
        (format!("acl check bob --member-of payments --member-of Group:contractors {check}"), 1, "DENY ALL"),
        (format!("acl deny Group:* {check}"), 2, "no wildcard"),
        ("quota set --user Group:payments producer_byte_rate=1000 --dry-run".to_owned(), 2, "not to groups"),
    ] {
        admin.says(&line, code, words)?;
    }
    for line in ["acl revoke Group:ops", "acl deny Group:payments --operation alter --cluster --dry-run"] {
        let preview = member.json(line)?;
        let losses = preview["losses"].as_array().context("losses")?;
        let is_named = losses.iter().any(|loss| loss["principal"] == "User:alice");
        ensure!(preview["locks_out_caller"] == true && is_named, "{line}: {preview}");
    }
    Ok(())
}

fn another_claim_is_reported(cluster: &Cluster, admin: &Cli) -> anyhow::Result<()> {
    let status = admin.run("status")?;
    ensure!(!status.out.is_empty() && !status.text().contains(CLAIM), "{status}");
    let broker = cluster.broker(1);
    broker.stop()?;
    fs::write(
        broker.config(),
        fs::read_to_string(broker.config())?.replace(&format!("{CLAIM}=groups"), &format!("{CLAIM}=roles")),
    )?;
    broker.start()?;
    let finding = "reads groups from the claim groups, but broker 1 reads groups from the claim roles";
    wait_for("the finding", LIMIT, || admin.says("status", 1, finding).map(Some))
}
