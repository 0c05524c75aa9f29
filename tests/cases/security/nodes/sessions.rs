//! Sessions end with their credential, and after `connections.max.reauth.ms`.

use odradek_common::config::SaslMechanism;
use odradek_node::Connection;
use odradek_proto::admin::admin_service_client::AdminServiceClient;
use odradek_tests::client::NewTopic;
use odradek_tests::ensure_eq;
use odradek_wire::FetchRequest;
use odradek_wire::fetch_request::{FetchPartition, FetchTopic};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use super::*;

/// Sessions end within three seconds. The rest is for a busy machine.
const END_LIMIT: Duration = Duration::from_secs(15);

/// Opens sessions that last until the server ends them. Each task returns the code of its stream, if it has one.
struct Sessions<'a> {
    cluster: &'a Cluster,
    runtime: Runtime,
}

type OpenSession = JoinHandle<Option<Code>>;

impl<'a> Sessions<'a> {
    fn of(cluster: &'a Cluster) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        Ok(Self { cluster, runtime })
    }

    fn idle(&self, mut connection: Connection) -> OpenSession {
        self.runtime.spawn(async move { connection.halves().1.receive_frame().await.err().and(None) })
    }

    fn idle_at_broker(&self, login: &Login) -> anyhow::Result<OpenSession> {
        Ok(self.idle(self.runtime.block_on(self.cluster.secured().connect(1, login))?))
    }

    fn idle_at_controller(&self, caller: &TestCaller) -> anyhow::Result<OpenSession> {
        let HostPort { host, port } = &caller.address;
        let open = async { Connection::open(&caller.world().await, host, *port, "test", LIMIT).await };
        Ok(self.idle(self.runtime.block_on(open)?))
    }

    fn waiting_fetch(&self, login: &Login) -> anyhow::Result<OpenSession> {
        let partitions = vec![message!(FetchPartition { partition_max_bytes: 1000 })];
        let topics = vec![message!(FetchTopic { topic: "orders", partitions })];
        let request = message!(FetchRequest { max_wait_ms: 600_000, min_bytes: 1, topics });
        let mut connection = self.runtime.block_on(self.cluster.secured().connect(1, login))?;
        Ok(self.runtime.spawn(async move { connection.call(12, &request).await.ok().map(|_| Code::Ok) }))
    }

    fn stream(&self, caller: &TestCaller) -> anyhow::Result<OpenSession> {
        let mut request = Request::new(message!(WatchRequest { topics: true }));
        if let Some(header) = &caller.header {
            request.metadata_mut().insert("authorization", header.parse()?);
        }
        let open = async {
            let channel = grpc::channel(&caller.world().await, &caller.address.host, caller.address.port);
            AdminServiceClient::new(channel).watch(request).await
        };
        let mut stream = self.runtime.block_on(open)?.into_inner();
        Ok(self.runtime.spawn(async move {
            loop {
                match stream.message().await {
                    Ok(Some(_)) => {}
                    end => return Some(code_of(end)),
                }
            }
        }))
    }

    fn end_of(&self, what: &str, session: OpenSession) -> anyhow::Result<Option<Code>> {
        wait_for(&format!("the end of {what}"), END_LIMIT, || Ok(session.is_finished().then_some(())))?;
        Ok(self.runtime.block_on(session)?)
    }
}

/// Operators log in at the controller with a password.
pub(super) fn with_passwords(spec: Spec) -> Spec {
    spec.secured(Security::closed()).set("listener.name.controller.ssl.client.auth", "requested")
}

#[test]
fn a_controller_without_sasl_settings_limits_its_sessions() {
    with_passwords(Spec::new(1, 0)).set("connections.max.reauth.ms", 2_000).run(|cluster| {
        let sessions = Sessions::of(cluster)?;
        let controller = cluster.active_controller()?;
        let by_scram = TestCaller::new(cluster, controller, &Login::scram("admin"));
        let by_header = TestCaller::anonymous(cluster, controller).with_password("admin", &password("admin"));
        by_header.ask(ListBrokersRequest::default())?;
        let by_certificate = sessions.stream(&TestCaller::certified(cluster, controller, "admin"))?;
        let of_scram = sessions.stream(&by_scram)?;
        let of_header = sessions.stream(&by_header)?;
        sessions.end_of("a stream after a login", of_scram)?;
        ensure_eq!(sessions.end_of("a stream with a password", of_header)?, Some(Code::Unavailable));
        ensure!(!by_certificate.is_finished());
        // Kafka's clients renew their sessions by this number.
        let lifetime = block_on(async {
            let world = by_scram.world().await;
            let dialed = world.dialers.controllers.dial(&world, &by_scram.address.host, by_scram.address.port).await;
            dialed.map(|dialed| dialed.session_lifetime)
        })?;
        ensure_eq!(lifetime, Some(Duration::from_secs(2)));
        a_dynamic_limit_is_reported_as_not_in_force(&by_header, controller)
    });
}

/// A controller reads only its file.
fn a_dynamic_limit_is_reported_as_not_in_force(admin: &TestCaller, controller: &Node) -> anyhow::Result<()> {
    let name = "listener.name.controller.connections.max.reauth.ms";
    let resource = message!(ConfigResource { r#type: ConfigResourceType::Broker, name: controller.id.to_string() });
    let changes = vec![message!(ConfigChange { name, value: "1000".to_owned() })];
    admin.ask(message!(AlterConfigsRequest { resource, changes }))?;
    let condition =
        wait_for("the condition", LIMIT, || Ok(admin.ask(QuorumStatusRequest::default())?.node_conditions.pop()))?;
    ensure!(
        condition.node == format!("controller:{}", controller.id) && condition.message.contains(name),
        "{condition:?}"
    );
    Ok(())
}

#[test]
fn sessions_end_everywhere_with_their_credential() {
    with_passwords(Spec::new(1, 1)).run(|cluster| {
        let secured = cluster.secured();
        let sessions = Sessions::of(cluster)?;
        let controller = cluster.active_controller()?;
        let admin = secured.cli(&Login::certificate("admin"))?;
        admin.ok("topic create orders --replication-factor 1")?;
        admin.ok("acl grant bob --consumer --topic orders --group g")?;
        let token = admin.json("token create --owner bob --renewer admin")?;
        let id = token["token_id"].as_str().context("an id")?;
        let by_token = Login::token(id, token["password"].as_str().context("a password")?);
        let plain = |user| Login::sasl_ssl(SaslMechanism::Plain, user);
        let at_controller = |login: &Login| TestCaller::new(cluster, controller, login);
        let by_header = |user| TestCaller::anonymous(cluster, controller).with_password(user, &password(user));

        let mut ending = vec![("a waiting fetch", sessions.waiting_fetch(&Login::scram("bob"))?)];
        for login in [Login::scram("bob"), Login::scram("alice")] {
            ending.push(("an idle connection", sessions.idle_at_broker(&login)?));
            ending.push(("a connection to the controller", sessions.idle_at_controller(&at_controller(&login))?));
            ending.push(("a stream", sessions.stream(&at_controller(&login))?));
        }
        for user in ["bob", "alice"] {
            ending.push(("a session of PLAIN", sessions.idle_at_broker(&plain(user))?));
        }
        let of_deleted = sessions.stream(&by_header("bob"))?;
        let of_changed = sessions.stream(&by_header("alice"))?;
        let of_token = [sessions.idle_at_broker(&by_token)?, sessions.stream(&at_controller(&by_token))?];
        let lasting = [
            sessions.idle_at_broker(&Login::scram("admin"))?,
            sessions.idle_at_broker(&plain("admin"))?,
            sessions.idle_at_broker(&Login::certificate("bob"))?,
            sessions.stream(&by_header("admin"))?,
        ];
        ensure!(ending.iter().all(|(_, session)| !session.is_finished()));

        admin.ok("user delete bob")?;
        admin.ok("user password alice --generate")?;
        let mut set = admin.command("config set broker/1");
        set.arg(format!(
            "listener.name.sasl_ssl.plain.sasl.jaas.config={} required user_admin=\"{}\" user_alice=\"other\";",
            SaslMechanism::Plain.login_module(),
            password("admin")
        ));
        odradek_tests::process::run_ok(set, LIMIT)?;
        for (what, session) in ending {
            ensure!(sessions.end_of(what, session)? != Some(Code::Ok), "{what} is answered");
        }
        ensure_eq!(sessions.end_of("the deleted user's call", of_deleted)?, Some(Code::Unauthenticated));
        ensure_eq!(sessions.end_of("the call with the old password", of_changed)?, Some(Code::Unavailable));
        wait_logged(controller, &["sasl.session_revoked", "User:bob", "the user was deleted"])?;

        // A token outlives its owner, as in Kafka.
        ensure!(!of_token.iter().any(JoinHandle::is_finished));
        admin.ok(&format!("token expire -- {id}"))?;
        of_token.into_iter().try_for_each(|session| sessions.end_of("a token's session", session).map(drop))?;
        ensure_eq!(lasting.each_ref().map(JoinHandle::is_finished), [false; 4]);
        // A user's change of the own password takes two requests.
        secured.cli(&Login::scram("admin"))?.says("user password admin --generate", 0, "is changed")
    });
}

#[test]
fn brokers_replicate_while_their_own_password_is_changed() {
    const JAAS: &str = "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config";
    let entry = |password: &str| {
        format!(
            "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"admin\" password=\"{password}\";"
        )
    };
    let spec = Spec::new(1, 2)
        .secured(Security::beside_plaintext())
        .set("inter.broker.listener.name", "SASL_SSL")
        .set("sasl.mechanism.inter.broker.protocol", "SCRAM-SHA-512")
        .set(JAAS, entry(&password("admin")));
    spec.run(|cluster| {
        let sessions = Sessions::of(cluster)?;
        let cli = cluster.broker_cli();
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("orders", &[&[1, 2]]).config("min.insync.replicas", 2))?;
        client.produce("orders", 0, &[b"before".to_vec()])?;
        let of_alice = sessions.idle_at_broker(&Login::scram("alice"))?;
        let changed = cli.json("user password admin --generate")?;
        cli.ok("user delete alice")?;
        // Her session ends no earlier than that of the follower would.
        sessions.end_of("the session of a user", of_alice)?;
        client.produce("orders", 0, &[b"between".to_vec()])?;
        wait_for("the finding", LIMIT, || cli.says("status", 1, "authenticates as admin with a password").map(Some))?;
        for broker in cluster.brokers() {
            let mut set = cli.command(&format!("config set broker/{}", broker.id));
            set.arg(format!("{JAAS}={}", entry(changed["password"].as_str().context("a password")?)));
            odradek_tests::process::run_ok(set, LIMIT)?;
        }
        wait_for("the end of the finding", LIMIT, || cli.ok("status").map(Some))?;
        client.produce("orders", 0, &[b"after".to_vec()])?;
        ensure!(!cluster.broker(1).log_text().contains("sasl.login_failed"));
        Ok(())
    });
}
