//! The configs of a development cluster's nodes. They are mostly the defaults, with settings that speed up tests or free
//! memory sooner.

use std::path::{Path, PathBuf};

use anyhow::bail;
use odradek_common::config::{HostPort, Properties, property_line};

use crate::combined::{REGISTRY_LISTENER, STORE_URL};

/// The controller's node ID, which is above all possible broker IDs.
const CONTROLLER_ID: i32 = 101;

/// The source name that error messages show for the generated configs.
const SOURCE: &str = "odradek dev";

/// The principal of the nodes and of all clients, unless `--set` turns on authentication.
const ANONYMOUS: &str = "User:ANONYMOUS";

/// Configs that `--set` may not change, each with the advice that the error message gives.
const FIXED: [(&[&str], &str); 7] = [
    (&["listeners"], "use --host and --port"),
    (&[REGISTRY_LISTENER], "use --registry or --registry-port"),
    (&["log.dir", "log.dirs", "metadata.log.dir"], "use --dir"),
    (&["node.id", "broker.id", "process.roles"], "use --brokers"),
    (&["odradek.logging.file"], "redirect the standard error of --verbose"),
    (&["odradek.audit.file"], "only nodes with a process of their own write an audit log"),
    (
        &[
            "controller.quorum.voters",
            "controller.quorum.bootstrap.servers",
            "controller.listener.names",
            "odradek.quorum.log.store",
        ],
        "its controller cannot be changed",
    ),
];

/// Configs that hold an address, so that several brokers cannot share one value.
const OF_ONE_BROKER: [&str; 2] = ["advertised.listeners", "odradek.metrics.listener"];

/// Returns `sets` with `/dev-CLUSTER_ID` appended to the object store's URL. A store serves only one cluster, and an
/// in-memory cluster is a new one at each start.
pub fn with_own_store(sets: &[String], cluster_id: &str) -> Vec<String> {
    let moved = sets.iter().map(|set| match set.split_once('=') {
        Some((name, url)) if name.trim() == STORE_URL && !url.trim().is_empty() => {
            format!("{STORE_URL}={}/dev-{cluster_id}", url.trim().trim_end_matches('/'))
        }
        _ => set.clone(),
    });
    moved.collect()
}

/// Returns the last value given for `name` among the `--set NAME=VALUE` arguments.
fn value_of<'a>(sets: &'a [String], name: &str) -> Option<&'a str> {
    let mut pairs = sets.iter().filter_map(|set| set.split_once('='));
    pairs.rfind(|(other, _)| other.trim() == name).map(|(_, value)| value.trim())
}

pub fn has_authorizer(sets: &[String]) -> bool {
    value_of(sets, "authorizer.class.name").is_some_and(|class| !class.is_empty())
}

/// Returns true if an authorizer is set that denies access without an ACL. It would then reject the nodes themselves,
/// unless they are super users.
fn denies_by_default(sets: &[String]) -> bool {
    let is_open = value_of(sets, "allow.everyone.if.no.acl.found").is_some_and(|it| it.eq_ignore_ascii_case("true"));
    has_authorizer(sets) && !is_open
}

/// Returns a note for the user about how an authorizer behaves in a cluster without authentication, if one applies.
pub fn authorizer_note(sets: &[String]) -> Option<String> {
    if !denies_by_default(sets) || value_of(sets, "listener.security.protocol.map").is_some() {
        return None;
    }
    match value_of(sets, "super.users") {
        None => Some(format!(
            "the nodes and all clients are {ANONYMOUS}, a super user here, so no ACL restricts them; `odradek acl check` \
             shows what another user may do"
        )),
        Some(users) if users.split(';').any(|user| user.trim() == ANONYMOUS) => None,
        Some(_) => Some(format!("the brokers connect as {ANONYMOUS}; if they are refused, add it to super.users")),
    }
}

/// The directories and addresses of a development cluster's nodes.
pub struct ClusterLayout {
    /// The parent of the nodes' data directories.
    pub root: PathBuf,
    pub is_in_memory: bool,
    pub controller: HostPort,
    /// The listeners of brokers 1, 2, and so on.
    pub brokers: Vec<HostPort>,
    /// The address of each broker's schema registry. Empty if the schema registry is disabled.
    pub registries: Vec<HostPort>,
    /// The host that the brokers advertise. If it is empty, they advertise this machine's name.
    pub advertised_host: String,
}

pub fn broker_dir(root: &Path, id: u16) -> PathBuf {
    root.join(format!("broker-{id}"))
}

impl ClusterLayout {
    /// Returns the controller's properties and those of each broker. `sets` are the `--set NAME=VALUE` arguments.
    pub fn properties(&self, sets: &[String]) -> anyhow::Result<(Properties, Vec<Properties>)> {
        self.check(&Properties::load("", SOURCE, sets)?)?;
        let mut of_all_nodes = self.of_all_nodes();
        if denies_by_default(sets) {
            of_all_nodes += &property_line("super.users", ANONYMOUS);
        }

        let of_brokers = (1_u16..).zip(&self.brokers).map(|(id, address)| {
            let advertised = HostPort { host: self.advertised_host.clone(), port: address.port };
            let own = format!(
                "process.roles=broker\nnode.id={id}\nlisteners=PLAINTEXT://{address}\nadvertised.listeners=PLAINTEXT://{advertised}\n{}",
                property_line("log.dirs", &broker_dir(&self.root, id).to_string_lossy())
            );
            let registry = self.registries.get(usize::from(id) - 1).map(|address| property_line(REGISTRY_LISTENER, &address.to_string()));
            Properties::load(&(own + &registry.unwrap_or_default() + &of_all_nodes), SOURCE, sets)
        });

        let own = format!(
            "process.roles=controller\nnode.id={CONTROLLER_ID}\n{}",
            property_line("metadata.log.dir", &self.root.join("controller").to_string_lossy())
        );
        // Use the segment-based Raft log store. The default store bypasses the world's file system, which may be in
        // memory, and starts more slowly.
        let mut own = own + "odradek.quorum.log.store=segments\n";
        if self.is_in_memory {
            // Disable undelete, so that a deleted topic frees its memory at once.
            own += "odradek.topic.undelete.ms=0\n";
        }

        let is_shared = |set: &&String| !OF_ONE_BROKER.contains(&set.split('=').next().unwrap_or_default().trim());
        let shared: Vec<String> = sets.iter().filter(is_shared).cloned().collect();
        let of_controller = Properties::load(&(own + &of_all_nodes), SOURCE, &shared)?;
        Ok((of_controller, of_brokers.collect::<Result<_, _>>()?))
    }

    fn of_all_nodes(&self) -> String {
        // The internal topics have few partitions, because a client waits for their creation. The short deletion delay
        // frees memory soon. Controlled shutdown is off, because all brokers stop together and none could take over a
        // leadership. A directory may be used with an authorizer in one run, and without in the next.
        format!(
            "controller.quorum.voters={CONTROLLER_ID}@{}\n\
             offsets.topic.num.partitions=3\n\
             transaction.state.log.num.partitions=3\n\
             share.coordinator.state.topic.num.partitions=3\n\
             group.initial.rebalance.delay.ms=0\n\
             group.streams.initial.rebalance.delay.ms=0\n\
             log.segment.delete.delay.ms=1000\n\
             odradek.authorizer.required=false\n\
             controlled.shutdown.enable=false\n",
            self.controller,
        )
    }

    fn check(&self, sets: &Properties) -> anyhow::Result<()> {
        for name in sets.entries().iter().map(|entry| entry.name.as_str()) {
            if let Some((_, alternative)) = FIXED.iter().find(|(names, _)| names.contains(&name)) {
                bail!("--set {name}: `odradek dev` chooses this config; {alternative}");
            }
            if self.brokers.len() > 1 && OF_ONE_BROKER.contains(&name) {
                bail!("--set {name}: several brokers cannot share one address; leave it out, or use one broker");
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use odradek_common::config::{BrokerConfig, ControllerConfig, STANDARD_AUTHORIZER};

    use super::*;

    fn layout(brokers: u16) -> ClusterLayout {
        let address = |port| HostPort { host: "::1".to_owned(), port };
        let brokers = (1..=brokers).map(address).collect();
        ClusterLayout {
            root: "/a b\\n=#ü\nc".into(),
            is_in_memory: true,
            controller: address(99),
            brokers,
            registries: Vec::new(),
            advertised_host: "h".to_owned(),
        }
    }

    #[test]
    fn all_nodes_get_valid_configs_with_the_users_overrides() -> anyhow::Result<()> {
        for count in [1, 2, 3, 5] {
            let (controller, brokers) = layout(count).properties(&["num.partitions=4".to_owned()])?;
            let (controller, of_controller) = ControllerConfig::from_properties(&controller)?;
            let (last, of_broker) = BrokerConfig::from_properties(&brokers[usize::from(count) - 1])?;
            assert_eq!([of_controller.len(), of_broker.len()], [0, 0], "{of_controller:?} {of_broker:?}");
            assert!(!last.written.keys().any(|name| name.ends_with("replication.factor")));
            assert_eq!([last.topic_creation.partitions_default, controller.topic_creation.partitions_default], [4, 4]);
            assert_eq!(last.log_dirs, [broker_dir(&layout(count).root, count)]);
            assert_eq!(last.advertised_listeners[0].to_string(), format!("PLAINTEXT://h:{count}"));
        }
        Ok(())
    }

    #[test]
    fn a_cluster_in_memory_has_its_own_part_of_the_store() -> anyhow::Result<()> {
        let sets =
            ["remote.log.storage.system.enable=true", " odradek.remote.url = file:///store/ "].map(str::to_owned);
        let (controller, brokers) = layout(1).properties(&with_own_store(&sets, "ID"))?;
        assert_eq!(ControllerConfig::from_properties(&controller)?.1, []);
        let store = BrokerConfig::from_properties(&brokers[0])?.0.remote_store();
        assert_eq!(store.map(|store| store.location.to_string()).as_deref(), Some("file:///store/dev-ID"));
        Ok(())
    }

    #[test]
    fn the_nodes_are_super_users_only_if_the_authorizer_would_refuse_them() -> anyhow::Result<()> {
        for (more, expected, has_note) in [
            ("num.partitions=1", Some(ANONYMOUS), true),
            ("super.users=User:a", Some("User:a"), true),
            ("super.users=User:a; User:ANONYMOUS", Some("User:a; User:ANONYMOUS"), false),
            ("allow.everyone.if.no.acl.found=true", None, false),
            ("authorizer.class.name=", None, false),
        ] {
            let sets = [format!("authorizer.class.name={STANDARD_AUTHORIZER}"), more.to_owned()];
            let (controller, brokers) = layout(1).properties(&sets)?;
            let users = [&controller, &brokers[0]].map(|node| node.get("super.users").map(|it| it.value.as_str()));
            assert_eq!((users, authorizer_note(&sets).is_some()), ([expected; 2], has_note), "{more}");
        }
        Ok(())
    }

    #[test]
    fn configs_that_flags_choose_cannot_be_set() -> anyhow::Result<()> {
        let metrics = ["odradek.metrics.listener=:1".to_owned()];
        for (set, expected) in [("log.dirs = /x", "use --dir"), ("x", "takes NAME=VALUE"), (&metrics[0], "one broker")]
        {
            let error = layout(2).properties(&[set.to_owned()]).expect_err(set).to_string();
            assert!(error.contains(expected), "{error}");
        }
        let (controller, brokers) = layout(1).properties(&metrics)?;
        assert!(
            controller.get("odradek.metrics.listener").is_none()
                && brokers[0].get("odradek.metrics.listener").is_some()
        );
        Ok(())
    }
}
