//! The decisions of the entry point, from variables to config files and formatted directories.

use std::fs;
use std::path::Path;

use odradek_common::config::{Properties, STANDARD_AUTHORIZER};
use odradek_common::fs::RealFs;
use odradek_node::World;

use super::roles::ContainerNode;
use super::settings::ContainerSettings;
use super::{ContainerSources, StartError, combined_texts, levels, volume};

const COMBINED: [(&str, &str); 4] = [
    ("KAFKA_NODE_ID", "2"),
    ("KAFKA_PROCESS_ROLES", "controller, broker"),
    ("KAFKA_CONTROLLER_QUORUM_VOTERS", "1@a:9093,2@b:9093,3@c:9093"),
    ("KAFKA_LISTENERS", "PLAINTEXT://:19092,controller://:9093"),
];

fn sources(variables: &[(&str, &str)]) -> ContainerSources {
    let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    ContainerSources {
        config: Some("/dev/null".into()),
        secrets: "/dev/null".into(),
        variables,
        overrides: Vec::new(),
        is_image: true,
    }
}

fn node(sources: &ContainerSources) -> Result<ContainerNode, String> {
    let settings = ContainerSettings::read(sources).map_err(|error| error.message)?;
    ContainerNode::of(&settings, sources)
        .map_err(|problems| problems.into_iter().map(|problem| problem.message).collect::<Vec<_>>().join("\n"))
}

/// A value as the node reads it from its file.
fn written(sources: &ContainerSources, name: &str) -> Option<String> {
    let text = ContainerSettings::read(sources).expect("valid").text();
    Properties::parse(&text, "f").expect("valid").get(name).map(|entry| entry.value.clone())
}

fn check(variables: &[(&str, &str)], controller: &[&str], broker: &[&str]) {
    let node = node(&sources(variables)).expect("valid");
    for (file, expected) in [(node.controller, controller), (node.broker, broker)] {
        let text = file.map(|file| file.text).unwrap_or_default();
        assert_eq!(text.is_empty(), expected.is_empty(), "{text}");
        assert!(expected.iter().all(|line| text.lines().any(|other| other == *line)), "{expected:?} in\n{text}");
    }
}

#[test]
fn only_the_broker_of_a_combined_node_serves_the_registry() {
    let node = node(&sources(&[("ODRADEK_REGISTRY_LISTENER", ":8081")])).expect("valid");
    let serves =
        [node.controller, node.broker].map(|part| part.expect("both").text.contains("registry.listener=:8081"));
    assert_eq!(serves, [false, true]);
}

#[test]
fn a_combined_node_sets_the_minimum_isr_size_of_its_broker_only() {
    let node = node(&sources(&[("KAFKA_MIN_INSYNC_REPLICAS", "1")])).expect("valid");
    let has_it = [node.controller, node.broker].map(|part| part.expect("both").text.contains("min.insync.replicas=1"));
    assert_eq!(has_it, [false, true]);
}

#[test]
fn without_variables_one_node_has_both_roles() {
    let controller = [
        "listeners=CONTROLLER://:9093",
        "controller.quorum.voters=1@127.0.0.1:9093",
        "metadata.log.dir=/var/lib/kafka/data/controller",
    ];
    let broker = ["advertised.listeners=PLAINTEXT://localhost:9092", "log.dirs=/var/lib/kafka/data"];
    check(&[], &controller, &broker);
    check(&[("KAFKA_NUM_PARTITIONS", "3"), ("KAFKA_LISTENERS", "")], &controller, &broker);
    let advertised = [("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://[::1]:29092"), ("KAFKA_BROKER_ID", "7")];
    check(&advertised, &["controller.quorum.voters=7@127.0.0.1:9093"], &["listeners=PLAINTEXT://:29092"]);
}

#[test]
fn only_the_image_listens_on_all_interfaces_by_default() {
    let alone = |role, id| vec![("KAFKA_PROCESS_ROLES", role), ("KAFKA_NODE_ID", id), COMBINED[2]];
    for (variables, in_image) in [
        (Vec::new(), "PLAINTEXT://:9092,CONTROLLER://:9093"),
        (alone("broker,controller", "1"), "PLAINTEXT://:9092,CONTROLLER://:9093"),
        (alone("broker", "4"), "PLAINTEXT://:9092"),
        (alone("controller", "1"), "CONTROLLER://a:9093"),
    ] {
        assert_eq!(written(&sources(&variables), "listeners").as_deref(), Some(in_image));
        let on_machine = ContainerSources { is_image: false, ..sources(&variables) };
        assert_eq!(written(&on_machine, "listeners"), None);
        assert_eq!(node(&on_machine).err(), None);
    }
}

#[test]
fn the_open_controller_of_a_secured_single_node_moves_to_loopback() {
    let waiver = "odradek.controller.plaintext.enable=true";
    let secured = |voters, more| {
        vec![
            ("KAFKA_NODE_ID", "1"),
            COMBINED[1],
            ("KAFKA_CONTROLLER_QUORUM_VOTERS", voters),
            ("KAFKA_LISTENERS", "INTERNAL://:19092,CLIENTS://:9092,CONTROLLER://0.0.0.0:9093"),
            ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", "INTERNAL:PLAINTEXT,CLIENTS:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT"),
            ("KAFKA_INTER_BROKER_LISTENER_NAME", "INTERNAL"),
            ("KAFKA_SASL_ENABLED_MECHANISMS", "SCRAM-SHA-256"),
            more,
        ]
    };
    let nothing = ("KAFKA_NUM_PARTITIONS", "1");
    check(
        &secured("1@kafka:9093", nothing),
        &["listeners=CONTROLLER://127.0.0.1:9093", "controller.quorum.voters=1@127.0.0.1:9093", waiver],
        &["controller.quorum.bootstrap.servers=127.0.0.1:9093", waiver],
    );

    let mut dynamic = secured("", ("KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS", "kafka:9093"));
    dynamic.push(("KAFKA_ADVERTISED_LISTENERS", "INTERNAL://kafka:19092,CLIENTS://localhost:9092"));
    let local = ["controller.quorum.bootstrap.servers=127.0.0.1:9093", waiver];
    check(&dynamic, &local, &local);

    // Other nodes need these controllers.
    let open = ["listeners=CONTROLLER://0.0.0.0:9093"];
    check(&secured("1@kafka:9093", ("ODRADEK_CONTROLLER_PLAINTEXT_ENABLE", "true")), &open, &[waiver]);
    let of_several = sources(&secured("1@kafka:9093,2@b:9093,3@c:9093", nothing));
    assert_eq!(written(&of_several, "odradek.controller.plaintext.enable"), None);
}

#[test]
fn each_role_gets_its_listeners_and_directories() {
    let broker =
        ["node.id=2", "listeners=PLAINTEXT://:19092", "controller.quorum.bootstrap.servers=a:9093,b:9093,c:9093"];
    check(&COMBINED, &["node.id=2", "listeners=controller://:9093"], &broker);
    for (dir, expected) in [("/m", "metadata.log.dir=/m"), ("/b/", "metadata.log.dir=/b/controller")] {
        let dirs = [("KAFKA_LOG_DIRS", "/a,/b"), ("KAFKA_METADATA_LOG_DIR", dir)];
        check(&[&COMBINED[..], &dirs].concat(), &[expected], &["log.dirs=/a,/b"]);
    }
    let alone = |role, id| [("KAFKA_PROCESS_ROLES", role), ("KAFKA_NODE_ID", id), COMBINED[2]];
    check(&alone("controller", "1"), &["odradek.metrics.listener=127.0.0.1:9404"], &[]);
    check(&alone("broker", "4"), &[], &["controller.quorum.voters=1@a:9093,2@b:9093,3@c:9093"]);
}

#[test]
fn bootstrap_servers_stand_in_for_the_voters_or_beside_them() {
    let servers = ("KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS", "c:9093,d:9093");
    let joining = [COMBINED[0], COMBINED[1], COMBINED[3], servers];
    let listed = ["controller.quorum.bootstrap.servers=c:9093,d:9093"];
    check(&joining, &listed, &listed);
    let both = [&COMBINED[..], &[servers]].concat();
    check(&both, &listed, &["controller.quorum.bootstrap.servers=c:9093,d:9093,a:9093,b:9093"]);
}

#[test]
fn names_and_escapes_are_those_of_kafkas_image() {
    for (variable, value, name, expected) in [
        ("KAFKA_LISTENER_NAME_A__B___C_SSL_CLIENT_AUTH", "none", "listener.name.a_b-c.ssl.client.auth", "none"),
        ("ODRADEK_LOGGING_FORMAT", "json", "odradek.logging.format", "json"),
        ("KAFKA_ODRADEK_LOGGING_FORMAT", "json", "odradek.logging.format", "json"),
        ("KAFKA_SSL_ENDPOINT_IDENTIFICATION_ALGORITHM", "", "ssl.endpoint.identification.algorithm", ""),
        ("KAFKA_BROKER_RACK", "Köln = #1: $x", "broker.rack", "Köln = #1: $x"),
        ("KAFKA_SSL_KEYSTORE_KEY", "a\\nb\r\nnode.id=9", "ssl.keystore.key", "a\nb\nnode.id=9"),
        ("KAFKA_SASL_JAAS_CONFIG", "a \\\n  b\\\\\nc", "sasl.jaas.config", "a b\\\nc"),
    ] {
        assert_eq!(written(&sources(&[(variable, value)]), name).as_deref(), Some(expected), "{variable}");
    }
}

#[test]
fn each_variable_without_effect_gets_one_warning() {
    let warned = [
        ("HOSTNAME_COMMAND", "are not run"),
        ("KAFKA_CFG_NUM_PARTITONS", "did you mean KAFKA_NUM_PARTITIONS?"),
        ("KAFKA_CONFLUENT_BALANCER_ENABLE", "odradek.balance.mode"),
        ("KAFKA_HEAP_OPTS", "no JVM"),
        ("KAFKA_JMX_PORT", "no JMX"),
        ("KAFKA_NUM_PARTITONS", "did you mean KAFKA_NUM_PARTITIONS?"),
        ("KAFKA_OPTS", "reads only -Djava.security.auth.login.config"),
        ("KAFKA_PORT", "Kubernetes"),
        ("KAFKA_PORT_9092_TCP_ADDR", "Kubernetes"),
        ("KAFKA_SERVICE_HOST", "Kubernetes"),
        ("KAFKA_SSL_KEYSTORE_CREDENTIAL", "did you mean KAFKA_SSL_KEYSTORE_CREDENTIALS?"),
        ("KAFKA_ZOOKEEPER_PROTOCOL", "no ZooKeeper"),
        ("ODRADEK_NODE_ID", "did you mean KAFKA_NODE_ID?"),
        ("KAFKA_SSL_KEY_CREDENTIALS", "names no file"),
    ];
    let names = warned.iter().map(|(name, _)| *name).chain(["PATH", "ODRADEK_BOOTSTRAP", "KUBERNETES_SERVICE_HOST"]);
    let sources = sources(&names.map(|name| (name, "hunter2")).collect::<Vec<_>>());
    let warnings = ContainerSettings::read(&sources).expect("valid").warnings;
    assert_eq!(warnings.len(), warned.len(), "{warnings:#?}");
    for (warning, (name, part)) in warnings.iter().zip(warned) {
        assert!(warning.starts_with(name) && warning.contains(part) && !warning.contains("hunter2"), "{warning}");
    }
    assert!(node(&sources).is_ok());
}

#[test]
fn variables_override_the_file_and_name_files_of_secrets() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("file"), "\u{feff}num.partitions=2\r\nbroker.rack=a\r\nlog.segment.bytes=many\r\n")
        .unwrap();
    fs::write(dir.path().join("password"), "a\\b c\r\n").unwrap();
    fs::write(dir.path().join("store"), "").unwrap();
    let variables = [
        ("KAFKA_NUM_PARTITIONS", "3"),
        ("KAFKA_SSL_KEY_CREDENTIALS", "password"),
        ("KAFKA_SSL_KEYSTORE_FILENAME", "store"),
    ];
    let config = Some(dir.path().join("file"));
    let secrets = dir.path().to_owned();
    let sources = ContainerSources { config, secrets, ..sources(&variables) };
    let store = dir.path().join("store").display().to_string();
    for (name, expected) in [
        ("num.partitions", "3"),
        ("broker.rack", "a"),
        ("ssl.key.password", "a\\b c"),
        ("ssl.keystore.location", &store),
    ] {
        assert_eq!(written(&sources, name).as_deref(), Some(expected));
    }
    let error = node(&sources).err().expect("invalid");
    assert!(error.contains("/file:3: Invalid value many"), "{error}");
}

#[test]
fn errors_name_the_variable() {
    for (variables, expected) in [
        (&[("KAFKA_NUM_PARTITIONS", "x")][..], "KAFKA_NUM_PARTITIONS: Invalid value x"),
        (&[("KAFKA_PROCESS_ROLES", "both")], "set KAFKA_PROCESS_ROLES to"),
        (&[COMBINED[2]], "set KAFKA_PROCESS_ROLES to"),
        (&COMBINED[..2], "KAFKA_CONTROLLER_QUORUM_VOTERS: controller.quorum.voters: is missing"),
        (&COMBINED[1..], "KAFKA_NODE_ID: "),
        (&[("KAFKA_CFG_NUM_PARTITIONS", "x")], "KAFKA_CFG_NUM_PARTITIONS: Invalid value x"),
        (
            &[("BROKER_ID_COMMAND", "hostname")],
            "BROKER_ID_COMMAND cannot be used: commands in variables are not run; write KAFKA_BROKER_ID",
        ),
        (
            &[("KAFKA_CFG_PROCESS_ROLE", "broker")],
            "KAFKA_CFG_PROCESS_ROLE cannot be used: it names no config; write KAFKA_PROCESS_ROLES",
        ),
        (
            &[("KAFKA_CLIENT_USERS", "a,b"), ("KAFKA_CLIENT_PASSWORDS", "hunter2")],
            "KAFKA_CLIENT_PASSWORDS needs one password",
        ),
        (
            &[("KAFKA_CLIENT_PASSWORDS", "hunter2")],
            "KAFKA_CLIENT_PASSWORDS is set, but no listener requires authentication",
        ),
        (&[("KAFKA_CLIENT_PASSWORDS_FILE", "hunter2")], "KAFKA_CLIENT_PASSWORDS_FILE names no readable file"),
        (
            &[("KAFKA_CFG_LISTENERS", "PLAINTEXT://:1,SASL_PLAINTEXT://:2")],
            "KAFKA_LISTENER_NAME_SASL__PLAINTEXT_PLAIN_SASL_JAAS_CONFIG: ",
        ),
        (&[("KAFKA_SSL_KEY_PASSWORD", "a\\uhunter2")], "KAFKA_SSL_KEY_PASSWORD has an invalid"),
        (
            &[("KAFKA_LISTENERS", "SSL://:1"), ("KAFKA_SSL_KEY_CREDENTIALS", "hunter2")],
            "KAFKA_SSL_KEY_CREDENTIALS names",
        ),
    ] {
        let error = node(&sources(variables)).err().expect(expected);
        assert!(error.starts_with(expected) && !error.contains("hunt"), "{error}");
    }
    assert!(cluster_id(&sources(&[("CLUSTER_ID", "a\nnode.id=2")])).is_err());
}

fn cluster_id(sources: &ContainerSources) -> Result<String, String> {
    let settings = ContainerSettings::read(sources).map_err(|error| error.message)?;
    volume::cluster_id(sources, &settings, &node(sources)?).map(|(id, _)| id).map_err(|error| error.message)
}

const ZOOKEEPER: (&str, &str) = ("KAFKA_ZOOKEEPER_CONNECT", "zookeeper:2181");

#[test]
fn a_single_service_for_zookeeper_runs_with_an_id_of_its_own() {
    let old = [ZOOKEEPER, ("KAFKA_ADVERTISED_HOST_NAME", "192.0.2.1"), ("KAFKA_ADVERTISED_PORT", "29092")];
    check(&old, &["node.id=1"], &["listeners=PLAINTEXT://:9092", "advertised.listeners=PLAINTEXT://192.0.2.1:29092"]);
    let on_9093 = [
        ("KAFKA_CFG_ZOOKEEPER_CONNECT", "zookeeper:2181"),
        ("KAFKA_CFG_BROKER_ID", "2"),
        ("KAFKA_CFG_ADVERTISED_LISTENERS", "PLAINTEXT://kafka:9092,OUT://127.0.0.2:9093"),
        ("KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP", "PLAINTEXT:PLAINTEXT,OUT:PLAINTEXT"),
    ];
    check(&on_9093, &["listeners=CONTROLLER://:9094"], &["listeners=PLAINTEXT://:9092,OUT://:9093"]);
    let ids = [&old[..], &on_9093, &[]].map(|variables| cluster_id(&sources(variables)).expect("valid"));
    assert!(ids[0] != ids[1] && ids[0] != ids[2] && ids[1] != ids[2], "{ids:?}");
}

#[test]
fn one_of_several_services_for_zookeeper_gets_lines_that_work() {
    let service = |id, advertised, factor| {
        vec![
            ZOOKEEPER,
            ("KAFKA_BROKER_ID", id),
            ("KAFKA_ADVERTISED_LISTENERS", advertised),
            ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", "PLAINTEXT:PLAINTEXT"),
            ("KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR", factor),
        ]
    };
    assert!(node(&sources(&service("1", "PLAINTEXT://kafka1:9092", "1"))).is_ok());
    for (variables, sign, first_voter) in [
        (
            service("1", "PLAINTEXT://localhost:9092", "3"),
            "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR is 3",
            "=1@HOST1:9099,",
        ),
        (service("2", "PLAINTEXT://kafka-2:9093", "1"), "broker 2 at kafka-2", "=1@kafka-1:9099,"),
    ] {
        let error = node(&sources(&variables)).err().expect(sign);
        assert!(error.contains(sign) && error.contains(first_voter), "{error}");
        let lines = error.lines().filter_map(|line| line.strip_prefix("  ")?.split_once('='));
        let mended: Vec<_> = lines.chain(variables).collect();
        check(&mended, &["listeners=CONTROLLER://:9099"], &["process.roles=broker"]);
    }
}

#[test]
fn bitnamis_variables_describe_the_quorum_the_logins_and_the_stores() {
    let dir = tempfile::tempdir().expect("a directory");
    for name in ["kafka.keystore.jks", "kafka.truststore.jks"] {
        fs::write(dir.path().join(name), "").unwrap();
    }
    let variables = [
        ("KAFKA_CFG_NODE_ID", "0"),
        ("KAFKA_CFG_PROCESS_ROLES", "controller,broker"),
        ("KAFKA_INITIAL_CONTROLLERS", "0@a:9093:q1Sh-9_ISia_zwGINzRvyQ"),
        ("KAFKA_KRAFT_CLUSTER_ID", "abcdefghijklmnopqrstuv"),
        ("KAFKA_CFG_LISTENERS", "SASL_SSL://:9092,CONTROLLER://:9093"),
        ("KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP", "CONTROLLER:SASL_PLAINTEXT,SASL_SSL:SASL_SSL"),
        ("KAFKA_CFG_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
        ("KAFKA_CFG_INTER_BROKER_LISTENER_NAME", "SASL_SSL"),
        ("KAFKA_CFG_SASL_MECHANISM_CONTROLLER_PROTOCOL", "PLAIN"),
        ("KAFKA_CFG_SASL_MECHANISM_INTER_BROKER_PROTOCOL", "PLAIN"),
        ("KAFKA_CFG_LISTENER_NAME_SASL_SSL_SSL_CLIENT_AUTH", "none"),
        ("KAFKA_CFG_NUM_PARTITIONS", "2"),
        ("KAFKA_NUM_PARTITIONS", "3"),
        ("KAFKA_CLIENT_USERS", "alice;bob"),
        ("KAFKA_CLIENT_PASSWORDS", "a\"1,b"),
        ("KAFKA_INTER_BROKER_PASSWORD", "i"),
        ("KAFKA_CONTROLLER_PASSWORD", "c"),
        ("KAFKA_CERTIFICATE_PASSWORD", "s"),
    ];
    let sources = ContainerSources { secrets: dir.path().to_owned(), ..sources(&variables) };
    let plain = |options: &str| format!("org.apache.kafka.common.security.plain.PlainLoginModule required {options};");
    let of_brokers = plain(r#"username="user" password="i" "user_alice"="a\"1" "user_bob"="b" "user_user"="i""#);
    let of_controllers = plain(r#"username="controller_user" password="c" "user_controller_user"="c""#);
    let store = dir.path().join("kafka.keystore.jks").display().to_string();
    for (name, expected) in [
        ("controller.quorum.voters", "0@a:9093"),
        ("num.partitions", "3"),
        ("listener.name.sasl_ssl.plain.sasl.jaas.config", &of_brokers),
        ("listener.name.controller.plain.sasl.jaas.config", &of_controllers),
        ("listener.name.sasl_ssl.ssl.client.auth", "none"),
        ("ssl.client.auth", "required"),
        ("ssl.keystore.location", &store),
        ("ssl.keystore.password", "s"),
    ] {
        assert_eq!(written(&sources, name).as_deref(), Some(expected), "{name}");
    }
    assert_eq!(cluster_id(&sources).as_deref(), Ok("abcdefghijklmnopqrstuv"));
}

#[test]
fn only_a_variable_sets_a_replication_factor() {
    let name = "offsets.topic.replication.factor";
    let roles = ("KAFKA_CFG_PROCESS_ROLES", "controller,broker");
    let one = ("KAFKA_CONTROLLER_QUORUM_VOTERS", "2@a:9093");
    for (variables, expected) in [
        (&[roles, one][..], None),
        (&[], None),
        (&[roles, one, ("KAFKA_CFG_OFFSETS_TOPIC_REPLICATION_FACTOR", "2")], Some("2")),
        (&[roles, COMBINED[2]], None),
        (&[COMBINED[1], one], None),
    ] {
        assert_eq!(written(&sources(variables), name).as_deref(), expected, "{variables:?}");
    }
}

#[test]
fn zookeepers_authorizer_becomes_that_of_kraft() {
    let sources = sources(&[ZOOKEEPER, ("KAFKA_AUTHORIZER_CLASS_NAME", "kafka.security.authorizer.AclAuthorizer")]);
    assert_eq!(written(&sources, "authorizer.class.name").as_deref(), Some(STANDARD_AUTHORIZER));
    assert_eq!(node(&sources).err(), None);
}

#[test]
fn an_empty_file_gets_a_warning() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let sources = ContainerSources { config: Some(file.path().to_owned()), ..sources(&[]) };
    let warnings = ContainerSettings::read(&sources).expect("valid").warnings;
    assert!(matches!(&warnings[..], [only] if only.contains("is empty") && only.contains("no authentication")));
}

#[test]
fn the_parts_of_a_combined_file_keep_its_line_numbers() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let text = "# roles\nprocess.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@a:9093\n\ntypo=1\n";
    fs::write(file.path(), text).unwrap();
    for part in combined_texts(file.path(), &["node.id=2".to_owned()]).expect("readable") {
        let properties = Properties::parse(&part, "f").expect("valid");
        assert_eq!(properties.get("typo").and_then(|entry| entry.position.line), Some(6), "{part}");
        assert_eq!(properties.get("node.id").map(|entry| entry.value.as_str()), Some("2"));
    }
}

#[test]
fn log_levels_become_directives() {
    let loggers = "kafka.controller=debug, odradek_node=WARN,state.change.logger=INFO,kafka=LOUD";
    let variables = [(levels::ROOT_LEVEL, "FATAL"), (levels::LOGGERS, loggers), ("RUST_LOG", "h2=info")];
    let (directives, warnings) = levels::directives(&sources(&variables));
    assert_eq!(directives.as_deref(), Some("error,odradek_controller=debug,odradek_node=warn,h2=info"));
    assert!(
        matches!(&warnings[..], [only] if only.starts_with("state.change.logger=INFO,kafka=LOUD of")),
        "{warnings:?}"
    );
    assert_eq!(levels::directives(&sources(&[])), (None, Vec::new()));
}

/// Returns the number of directories that were formatted.
fn prepare(dir: &Path, variables: &[(&str, &str)]) -> Result<usize, String> {
    let sources = sources(&[&COMBINED[..], &[("KAFKA_LOG_DIRS", dir.to_str().expect("UTF-8"))], variables].concat());
    let node = node(&sources)?;
    let id = cluster_id(&sources)?;
    let storage = match volume::check(&RealFs, &node, &id) {
        Ok(storage) => storage,
        Err(StartError::Refused(error) | StartError::Failed(error)) => return Err(error.message),
    };
    volume::format(&World::real(), &node, &id, &storage).map(|dirs| dirs.len()).map_err(|error| error.message)
}

#[tokio::test]
async fn only_new_storage_is_formatted() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    let refused = |variables: &[(&str, &str)], expected: &str| {
        let error = prepare(dir, variables).expect_err(expected);
        assert!(error.contains(expected), "{error}");
    };
    fs::create_dir(dir.join("lost+found")).unwrap();
    assert_eq!((prepare(dir, &[]), prepare(dir, &[])), (Ok(2), Ok(0)));
    assert_eq!(prepare(dir, &[("KAFKA_KRAFT_CLUSTER_ID", "ignored-by-0.2.0")]), Ok(0));
    refused(&[("CLUSTER_ID", "other")], "or set CLUSTER_ID=5L6g3nShT-eMCtK--X86sw");
    refused(&[("KAFKA_NODE_ID", "3")], "or set KAFKA_NODE_ID=2");
    refused(&[("KAFKA_PROCESS_ROLES", "controller"), ("KAFKA_LISTENERS", "CONTROLLER://:9093")], "with both roles");
    fs::remove_dir_all(dir.join("controller")).unwrap();
    refused(&[], "the controller's directory");
    let joining =
        [("KAFKA_CONTROLLER_QUORUM_VOTERS", "1@a:9093"), ("KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS", "a:9093")];
    assert_eq!(prepare(dir, &joining), Ok(1));
    fs::remove_dir_all(dir.join("controller")).unwrap();
    fs::create_dir(dir.join("__cluster_metadata-0")).unwrap();
    refused(&[], "odradek adopt");
    fs::write(dir.join("__cluster_metadata-0/0.log"), "").unwrap();
    fs::remove_file(dir.join("meta.properties")).unwrap();
    refused(&[], "but no meta.properties");
    assert!(!dir.join("controller").exists() && !dir.join("meta.properties").exists());
}
