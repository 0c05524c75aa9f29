//! Changes of the quorum by Kafka's requests and tools (KIP-853).
//!
//! One script of requests and mistakes states the expected error codes. It runs against Odradek, and in long runs against Apache
//! Kafka too, through a broker and at a controller's own port.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_common::ErrorCode::{
    self, ControllerIdNotRegistered, DuplicateVoter, InconsistentClusterId, InvalidRequest, NotController,
    NotLeaderOrFollower, RequestTimedOut, UnsupportedVersion, VoterNotFound,
};
use odradek_common::fs::RealFs;
use odradek_common::meta_properties::MetaProperties;
use odradek_node::{Connection, World};
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{Permit, free_port, program, repository};
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::process::{Process, run_ok};
use odradek_tests::real::block_on;
use odradek_tests::tool_shell::ToolShell;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use odradek_wire::add_raft_voter_request::Listener;
use odradek_wire::describe_quorum_request::TopicData;
use odradek_wire::{
    AddRaftVoterRequest, DescribeQuorumRequest, Message, RemoveRaftVoterRequest, Request, UnregisterControllerRequest,
    Uuid,
};

const QUORUM: &str = "org.apache.kafka.tools.MetadataQuorumCommand";
const CLUSTER: &str = "org.apache.kafka.tools.ClusterTool";
const LIMIT: Duration = Duration::from_secs(90);
const UNKNOWN_ID: i32 = 77;
const OTHER_DIRECTORY: &str = "MkU3OEVBNTcwNTJENDM2Qg";

/// A controller as the requests name it.
#[derive(Clone, Copy)]
struct Member {
    id: i32,
    directory: Uuid,
    port: u16,
}

impl Member {
    fn read(data: &Path, address: &str) -> anyhow::Result<Self> {
        let meta = MetaProperties::read(&RealFs, data)?.context("a formatted directory")?;
        Ok(Self { id: meta.node_id, directory: meta.directory_id.context("a directory id")?, port: port_of(address)? })
    }

    fn address(self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn add(self) -> AddRaftVoterRequest {
        let listener =
            Listener { name: "CONTROLLER".into(), host: "127.0.0.1".into(), port: self.port, ..Default::default() };
        AddRaftVoterRequest {
            cluster_id: None,
            timeout_ms: 1_000,
            voter_id: self.id,
            voter_directory_id: self.directory,
            listeners: vec![listener],
            ..Default::default()
        }
    }

    fn remove(self) -> RemoveRaftVoterRequest {
        RemoveRaftVoterRequest {
            cluster_id: None,
            voter_id: self.id,
            voter_directory_id: self.directory,
            ..Default::default()
        }
    }

    fn unregister(self) -> UnregisterControllerRequest {
        UnregisterControllerRequest { controller_id: self.id, ..Default::default() }
    }
}

fn port_of(address: &str) -> anyhow::Result<u16> {
    Ok(address.rsplit(':').next().context("a port")?.parse()?)
}

fn call<R: Request>(port: u16, version: i16, request: &R) -> anyhow::Result<R::Response> {
    block_on(async {
        let mut connection = Connection::open(&World::real(), "127.0.0.1", port, "odradek-tests", LIMIT).await?;
        Ok(connection.call(version, request).await?)
    })
}

/// The first error of the response.
fn error_of<R: Request>(port: u16, request: &R) -> anyhow::Result<Option<ErrorCode>> {
    fn first(response: &impl Message) -> Option<ErrorCode> {
        let mut codes = Vec::new();
        response.visit_error_codes(0, &mut |code| codes.push(code));
        codes.into_iter().find(|code| *code != 0).map(ErrorCode::from_code)
    }
    Ok(first(&call(port, 0, request)?))
}

/// A cluster of either product, with one voter.
struct TestedQuorum<'a> {
    /// `None` for Odradek.
    kafka: Option<&'a KafkaTools>,
    cluster_id: String,
    broker_port: u16,
    first: Member,
    differences: Vec<String>,
}

/// A further controller, which runs.
struct Joiner {
    member: Member,
    process: Process,
    dir: tempfile::TempDir,
}

impl<'a> TestedQuorum<'a> {
    fn of_odradek(cluster: &Cluster) -> anyhow::Result<Self> {
        let controller = cluster.node("controller-1");
        Ok(Self {
            kafka: None,
            cluster_id: cluster.cluster_id.clone(),
            broker_port: port_of(cluster.bootstrap())?,
            first: Member::read(&controller.data(), &controller.address)?,
            differences: Vec::new(),
        })
    }

    fn of_kafka(tools: &'a KafkaTools, node: &KafkaNode) -> anyhow::Result<Self> {
        Ok(Self {
            kafka: Some(tools),
            cluster_id: node.cluster_id.clone(),
            broker_port: port_of(&node.bootstrap)?,
            first: Member::read(&node.data(), &node.controller_address())?,
            differences: Vec::new(),
        })
    }

    /// Starts a controller, and waits until the quorum lists it as an observer. Both products take the same file.
    fn start_joiner(&self, id: i32) -> anyhow::Result<Joiner> {
        let dir = tempfile::tempdir()?;
        let address = format!("127.0.0.1:{}", free_port());
        let data = dir.path().join("data");
        let config = dir.path().join("server.properties");
        let text = format!(
            "process.roles=controller\nnode.id={id}\ncontroller.quorum.bootstrap.servers={}\n\
             controller.listener.names=CONTROLLER\nlistener.security.protocol.map=CONTROLLER:PLAINTEXT\n\
             listeners=CONTROLLER://{address}\nmetadata.log.dir={data}\nlog.dirs={data}\n",
            self.first.address(),
            data = data.display()
        );
        fs::write(&config, text)?;
        let config = config.to_str().context("a path of UTF-8")?;
        let with = |mut command: Command, words: &[&str]| {
            command.args(words);
            command
        };
        let (format, start) = match self.kafka {
            Some(tools) => (tools.command("kafka.tools.StorageTool", &[]), tools.command("kafka.Kafka", &[config])),
            None => {
                (with(program("odradek"), &["storage"]), with(program("odradek-controller"), &["--config", config]))
            }
        };
        let words = ["format", "--cluster-id", &self.cluster_id, "--config", config, "--no-initial-controllers"];
        run_ok(with(format, &words), LIMIT)?;
        let member = Member::read(&data, &address)?;
        let process = Process::start(start, &dir.path().join("log"))?;
        wait_for("the new observer", LIMIT, || Ok(self.members()?.1.contains(&id).then_some(())))
            .with_context(|| fs::read_to_string(process.log()).unwrap_or_default())?;
        Ok(Joiner { member, process, dir })
    }

    /// The voters and the observers.
    fn members(&self) -> anyhow::Result<(Vec<i32>, Vec<i32>)> {
        let topic_name = "__cluster_metadata".into();
        let topic = TopicData { topic_name, partitions: vec![Default::default()], ..Default::default() };
        let response = call(self.broker_port, 2, &DescribeQuorumRequest { topics: vec![topic], ..Default::default() })?;
        let log = response.topics.first().and_then(|topic| topic.partitions.first()).context("the metadata log")?;
        let [voters, observers] = [&log.current_voters, &log.observers].map(|replicas| {
            let mut ids: Vec<i32> = replicas.iter().map(|replica| replica.replica_id).collect();
            ids.sort_unstable();
            ids
        });
        Ok((voters, observers))
    }

    fn expect_at<R: Request>(&mut self, port: u16, case: &str, request: &R, expected: Option<ErrorCode>) {
        let found = error_of(port, request).map_err(|error| error.to_string());
        if found != Ok(expected) {
            let at = if port == self.broker_port { "a broker" } else { "a controller" };
            self.differences.push(format!("{} with {case}, at {at}: {found:?} instead of {expected:?}", R::API_KEY));
        }
    }

    /// Sends a mistake through a broker and to the active controller.
    fn refuses<R: Request>(&mut self, case: &str, request: &R, expected: ErrorCode) {
        for port in [self.broker_port, self.first.port] {
            self.expect_at(port, case, request, Some(expected));
        }
    }

    fn finish(self) -> anyhow::Result<()> {
        ensure!(self.differences.is_empty(), "{}", self.differences.join("\n"));
        Ok(())
    }
}

fn changes_and_mistakes(mut quorum: TestedQuorum<'_>) -> anyhow::Result<()> {
    let mut joiner = quorum.start_joiner(102)?;
    let first = quorum.first;
    let second = joiner.member;
    let directory = OTHER_DIRECTORY.parse::<Uuid>()?;
    let unknown = Member { id: UNKNOWN_ID, directory, port: free_port() };
    let other_cluster = || Some(OTHER_DIRECTORY.into());
    let mut other_listener = second.add();
    other_listener.listeners[0].name = "OTHER".into();
    for (case, request, expected) in [
        ("a voter", first.add(), DuplicateVoter),
        ("a voter's id and another directory", Member { directory, ..first }.add(), DuplicateVoter),
        ("a controller that does not run", unknown.add(), RequestTimedOut),
        ("a wrong directory", Member { directory, ..second }.add(), RequestTimedOut),
        ("no directory", Member { directory: Uuid::ZERO, ..second }.add(), InvalidRequest),
        ("a negative id", Member { id: -1, ..second }.add(), InvalidRequest),
        ("another cluster", AddRaftVoterRequest { cluster_id: other_cluster(), ..second.add() }, InconsistentClusterId),
        ("no listener", AddRaftVoterRequest { listeners: Vec::new(), ..second.add() }, InvalidRequest),
        ("another listener", other_listener, InvalidRequest),
    ] {
        quorum.refuses(case, &request, expected);
    }
    let of_other_cluster = RemoveRaftVoterRequest { cluster_id: other_cluster(), ..first.remove() };
    for (case, request, expected) in [
        ("an unknown id", unknown.remove(), VoterNotFound),
        ("an observer", second.remove(), VoterNotFound),
        ("a wrong directory", Member { directory, ..first }.remove(), VoterNotFound),
        ("no directory", Member { directory: Uuid::ZERO, ..first }.remove(), InvalidRequest),
        ("a negative id", Member { id: -1, ..first }.remove(), InvalidRequest),
        ("another cluster", of_other_cluster, InconsistentClusterId),
        ("the last voter", first.remove(), VoterNotFound),
    ] {
        quorum.refuses(case, &request, expected);
    }
    quorum.refuses("the active controller", &first.unregister(), InvalidRequest);
    quorum.refuses("an unknown id", &unknown.unregister(), ControllerIdNotRegistered);
    quorum.refuses("a negative id", &Member { id: -1, ..unknown }.unregister(), ControllerIdNotRegistered);

    for port in [quorum.broker_port, first.port] {
        let add = AddRaftVoterRequest { cluster_id: Some(quorum.cluster_id.as_str().into()), ..second.add() };
        // A controller that has not caught up gets REQUEST_TIMED_OUT.
        wait_for("the new voter", LIMIT, || Ok(error_of(port, &add)?.is_none().then_some(())))?;
        ensure_eq!(quorum.members()?.0, [first.id, second.id]);
        quorum.refuses("the new voter", &add, DuplicateVoter);
        // Kafka drops the registration of a following voter, which then registers again. Here a voter is its registration.
        if quorum.kafka.is_none() {
            quorum.refuses("a voter", &second.unregister(), InvalidRequest);
        } else if port == quorum.broker_port {
            quorum.expect_at(port, "a voter", &second.unregister(), None);
        }
        quorum.expect_at(second.port, "a follower as the receiver", &unknown.add(), Some(NotLeaderOrFollower));
        quorum.expect_at(second.port, "a follower as the receiver", &unknown.remove(), Some(NotLeaderOrFollower));
        quorum.expect_at(second.port, "a follower as the receiver", &unknown.unregister(), Some(NotController));
        quorum.expect_at(port, "a voter", &second.remove(), None);
        ensure!(quorum.members()?.0 == [first.id], "the voter stays:\n{}", quorum.differences.join("\n"));
        quorum.refuses("a removed voter", &second.remove(), VoterNotFound);
    }

    joiner.process.kill();
    quorum.expect_at(quorum.broker_port, "a stopped observer", &second.unregister(), None);
    quorum.refuses("an unregistered controller", &second.unregister(), ControllerIdNotRegistered);
    quorum.finish()
}

/// `kraft.version` is 0.
fn fixed_quorum(mut quorum: TestedQuorum<'_>) -> anyhow::Result<()> {
    let first = quorum.first;
    let other = Member { id: UNKNOWN_ID, ..quorum.first };
    quorum.refuses("a fixed quorum", &other.add(), UnsupportedVersion);
    quorum.refuses("a fixed quorum", &first.remove(), UnsupportedVersion);
    quorum.finish()
}

#[test]
fn a_quorum_that_the_first_release_has_formed_does_not_change() {
    let prepare = |cluster: &Cluster| {
        let top = cluster.broker(1).dir.parent().context("the cluster's directory")?;
        crate::migration::compat::unpack(&repository().join("tests/compat/0.1.0/sled.tar.gz"), top)
    };
    Spec::new(1, 3).set("odradek.quorum.log.store", "sled").run_prepared(prepare, |cluster| {
        let meta = MetaProperties::read(&RealFs, &cluster.broker(1).data())?.context("meta.properties")?;
        fixed_quorum(TestedQuorum { cluster_id: meta.cluster_id.to_string(), ..TestedQuorum::of_odradek(cluster)? })
    });
}

#[test]
fn requests_change_the_quorum_and_mistakes_get_kafkas_errors() {
    Spec::new(1, 1).run(|cluster| changes_and_mistakes(TestedQuorum::of_odradek(cluster)?));
}

#[test]
#[ignore = "long: Apache Kafka"]
fn apache_kafka_gives_the_expected_answers() -> anyhow::Result<()> {
    let Some(tools) = KafkaTools::new() else { return Ok(()) };
    let _permit = Permit::take();
    let node = KafkaNode::start_standalone(&tools)?;
    changes_and_mistakes(TestedQuorum::of_kafka(&tools, &node)?)?;
    drop(node);
    fixed_quorum(TestedQuorum::of_kafka(&tools, &KafkaNode::start(&tools, &[])?)?)
}

#[test]
fn kafkas_tools_replace_the_only_controller() {
    let Some(tools) = KafkaTools::new() else { return };
    Spec::new(1, 1).run(|cluster| {
        let shell = ToolShell::start(&tools)?;
        let quorum = TestedQuorum::of_odradek(cluster)?;
        let mut old = quorum.first;
        let mut old_process = None::<&mut Process>;
        let mut joiners = Vec::new();
        // Both start now, because they find the quorum by the first controller.
        for id in [102, 103] {
            joiners.push(quorum.start_joiner(id)?);
        }
        for (joiner, flag) in joiners.iter_mut().zip(["--bootstrap-server", "--bootstrap-controller"]) {
            let new = joiner.member;
            let address = if flag == "--bootstrap-server" { cluster.bootstrap().to_owned() } else { new.address() };
            let tool = |words: &[&str]| shell.ok(QUORUM, &[&[flag, &address], words].concat());
            let replication = tool(&["describe", "--replication"])?;
            let row = replication.lines().find(|line| line.contains(&new.directory.to_string()));
            ensure!(row.is_some_and(|row| row.contains("Observer")), "{replication}");

            let config = joiner.dir.path().join("server.properties").display().to_string();
            let add = ["--command-config", &config, "add-controller"];
            wait_for("add-controller", LIMIT, || tool(&add).map(Some))?;
            shell.fails(QUORUM, &[&[flag, &address], &add[..]].concat(), "DuplicateVoterException")?;
            let id = old.id.to_string();
            let directory = old.directory.to_string();
            let unregister = ["unregister-controller", flag, &address, "--id", &id];
            shell.fails(CLUSTER, &unregister, "is a voter")?;

            tool(&["remove-controller", "--controller-id", &id, "--controller-directory-id", &directory])?;
            let status = tool(&["describe", "--status"])?;
            let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim();
            let voters = field("CurrentVoters:");
            ensure!(field("LeaderId:") == new.id.to_string() && voters.matches("\"id\"").count() == 1, "{status}");
            ensure!(voters.contains(&format!("CONTROLLER://{}", new.address())), "{status}");
            ensure!(field("CurrentObservers:").contains(&directory), "{status}");

            match old_process.replace(&mut joiner.process) {
                Some(process) => process.kill(),
                None => cluster.node("controller-1").kill()?,
            }
            shell.ok(CLUSTER, &unregister)?;
            ensure!(!quorum.members()?.1.contains(&old.id));
            old = new;
        }
        cluster.client().create_topic(&NewTopic::new("later", 1, 1)).map(drop)
    });
}
