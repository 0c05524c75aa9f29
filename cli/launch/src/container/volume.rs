//! Formats the directories of a new node, and refuses to start on directories where that would lose data.
//!
//! A founding controller that has lost its metadata would start an empty cluster, whose brokers would then set all
//! their logs aside as strays. This module refuses to start if the node's own directories reveal such a loss. All
//! directories are checked before the first one is written.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use odradek_client::error::ClientError;
use odradek_common::Uuid;
use odradek_common::fs::{Fs, RealFs};
use odradek_common::meta_properties::{self, CONTROLLER_SUBDIR, FILE_NAME, MetaProperties, MetaPropertiesError};
use odradek_common::quorum_properties::{self, InitialController, QuorumProperties};
use odradek_common::rng::{Rng, SplitMix64};
use odradek_metadata::proto::{ClusterRecord, Record, record::Kind};
use odradek_metadata::{Image, bootstrap, scram_record};
use odradek_node::World;
use odradek_sasl::scram;
use rustix::fs::{Access, access};

use super::bitnami::FirstUser;
use super::kafka_format::{KafkaFormat, has_metadata_log};
use super::roles::ContainerNode;
use super::settings::{ADVERTISED, ContainerSettings, user_id};
use super::{ContainerSources, StartError};
use crate::failed;

/// The default cluster ID of Kafka's image, so that this node matches volumes and nodes that use that image.
const DEFAULT_CLUSTER_ID: &str = "5L6g3nShT-eMCtK--X86sw";
const CLUSTER_ID_BYTES_MAX: usize = 255;
/// The file in which the image's `kafka-storage format` records the requested cluster ID, for storage that is not
/// formatted yet.
pub const REQUESTED_ID_FILE: &str = "/.odradek/cluster-id";
/// The variables that other images use instead of `CLUSTER_ID`.
pub const OTHER_ID_VARIABLES: [&str; 2] = ["KAFKA_KRAFT_CLUSTER_ID", "KAFKA_CLUSTER_ID"];

/// Chooses the cluster ID. Also returns a warning if the first of [`OTHER_ID_VARIABLES`] that is set specifies a
/// different ID and is ignored.
pub fn cluster_id(
    sources: &ContainerSources,
    settings: &ContainerSettings,
    node: &ContainerNode,
) -> Result<(String, Option<String>), ClientError> {
    let mut dirs = node.controller.iter().chain(&node.broker).flat_map(|role| &role.dirs);
    let stored = dirs.find_map(|dir| Some(MetaProperties::read(&RealFs, dir).ok()??.cluster_id));
    let other = OTHER_ID_VARIABLES.into_iter().find_map(|name| Some((name, sources.variable(name)?)));
    let requested = std::fs::read_to_string(REQUESTED_ID_FILE).unwrap_or_default();

    let id = match (sources.variable("CLUSTER_ID"), other, stored) {
        (Some(id), ..) => id.to_owned(),
        // Release 0.2.0 ignored the other images' variables and formatted with the default ID, which such a volume must
        // keep.
        (None, _, Some(stored)) if stored == DEFAULT_CLUSTER_ID => stored,
        (None, Some((_, id)), _) => id.to_owned(),
        (None, None, Some(stored)) => stored,
        (None, None, None) if !requested.is_empty() => requested,
        (None, None, None) if settings.is_for_zookeeper => own_id(settings),
        (None, None, None) => DEFAULT_CLUSTER_ID.to_owned(),
    };

    check_id(&id)?;
    let ignored = other.filter(|(_, other)| *other != id);
    let warning = ignored.map(|(name, _)| format!("{name} is ignored: CLUSTER_ID or the volume has the id {id}"));
    Ok((id, warning))
}

/// Derives a cluster ID from the node ID and the advertised listeners. It differs between the services of one compose
/// file, so that tools and clients recognise them as separate clusters.
fn own_id(settings: &ContainerSettings) -> String {
    let place = [settings.node_id(), settings.get(ADVERTISED)].into_iter().flatten().flat_map(str::bytes);
    let seed = place.fold(0, |seed, byte| SplitMix64::new(seed ^ u64::from(byte)).next_u64());
    Uuid::from_random(SplitMix64::new(seed).bytes16()).to_string()
}

/// Validates a cluster ID. It need not be a UUID, because Kafka accepts any text and compose files rely on that.
fn check_id(id: &str) -> Result<(), ClientError> {
    let is_fit = |letter: char| letter.is_ascii_alphanumeric() || "-_.+/=".contains(letter);
    if id.len() <= CLUSTER_ID_BYTES_MAX && id.chars().all(is_fit) {
        Ok(())
    } else {
        Err(ClientError::failed(format!(
            "CLUSTER_ID takes up to {CLUSTER_ID_BYTES_MAX} letters, digits and the characters -_.+/=; \
             `odradek storage random-uuid` prints one"
        )))
    }
}

/// Returns all of the node's directories. The controller's comes first, so that an interrupted format never leaves a
/// formatted broker without its controller.
pub fn dirs_of(node: &ContainerNode) -> Vec<PathBuf> {
    node.controller.iter().chain(&node.broker).flat_map(|role| role.dirs.clone()).collect()
}

/// Proof that the node may start on its storage. Only [`check`] creates it.
pub struct CheckedStorage {
    formatted: Vec<PathBuf>,
    /// Set if the node has a controller, and this is its first start after Kafka's tool has formatted the directories.
    kafka_format: Option<KafkaFormat>,
}

impl CheckedStorage {
    pub fn is_new(&self) -> bool {
        self.formatted.is_empty()
    }
}

/// Checks that the node may start on its directories, without writing anything.
pub fn check(fs: &dyn Fs, node: &ContainerNode, cluster_id: &str) -> Result<CheckedStorage, StartError> {
    let dirs = dirs_of(node);
    let formatted = meta_properties::read_formatted(fs, &dirs, node.node_id, Some(cluster_id)).map_err(|error| {
        let may_pass = matches!(error, MetaPropertiesError::Io { .. });
        if may_pass { StartError::Failed(explained(error)) } else { StartError::Refused(explained(error)) }
    })?;
    let formatted: Vec<&Path> = formatted.into_iter().map(|(dir, _)| dir).collect();

    for dir in dirs.iter().filter(|dir| !formatted.contains(&dir.as_path())) {
        check_without_logs(fs, dir).map_err(StartError::Refused)?;
    }

    let mut kafka_format = None;
    if let Some(controller) = &node.controller
        && let Some(dir) = controller.dirs.first()
    {
        kafka_format = KafkaFormat::read(fs, &dirs).map_err(failed).map_err(StartError::Refused)?;
        // A controller that only joins a quorum receives the metadata from it, so its directory may be new although the
        // broker's have data.
        let used =
            if (controller.is_founder || controller.is_alone) && kafka_format.is_none() { &formatted[..] } else { &[] };
        check_metadata(fs, dir, &dirs, used).map_err(StartError::Refused)?;
        if controller.is_alone && kafka_format.is_none() && !formatted.contains(&dir.as_path()) {
            return Err(StartError::Refused(ClientError::failed(format!(
                "{} is not formatted, and controller.quorum.bootstrap.servers names no other controller to join. If the \
                 cluster exists, add its other controllers there. Only for a new cluster, run `odradek storage format \
                 --standalone --cluster-id $(odradek storage random-uuid) --config FILE`, or set controller.quorum.voters",
                dir.display()
            ))));
        }
    }

    // A broker keeps running with a failed disk, so refuse only if none of the formatted directories is writable.
    if let Some(dir) = formatted.first().filter(|_| formatted.iter().all(|dir| access(*dir, Access::WRITE_OK).is_err()))
    {
        let message = format!("{} is not writable{}", dir.display(), access_remedy());
        return Err(StartError::Failed(ClientError::failed(message)));
    }
    Ok(CheckedStorage { formatted: formatted.into_iter().map(Path::to_path_buf).collect(), kafka_format })
}

/// Formats the new directories, and returns them, except for one that `write_quorum` has formatted.
pub fn format(
    world: &World,
    node: &ContainerNode,
    cluster_id: &str,
    storage: &CheckedStorage,
) -> Result<Vec<PathBuf>, ClientError> {
    if let Some(controller) = &node.controller
        && let Some(dir) = controller.dirs.first()
        && (storage.kafka_format.is_some() || !storage.formatted.contains(dir))
    {
        let KafkaFormat { controllers, mut users } = storage.kafka_format.clone().unwrap_or_default();
        users.extend(controller.first_users.iter().map(credential));
        // Write the users before formatting. A formatted directory without them would start a cluster to which no
        // client can authenticate.
        write_users(world, dir, cluster_id, users)
            .and_then(|()| write_quorum(&*world.fs, dir, cluster_id, node.node_id, controllers))
            .map_err(|error| ClientError::of_path(dir, format!("{error}{}", access_remedy())))?;
    }
    meta_properties::format_all(&*world.fs, &dirs_of(node), cluster_id, node.node_id, true, &mut world.rng())
        .map_err(explained)
}

fn credential(FirstUser { name, password, mechanism }: &FirstUser) -> Kind {
    scram_record(name, *mechanism, &scram::credential_of_password(*mechanism, password.expose(), scram::ITERATIONS_MIN))
}

fn write_users(world: &World, dir: &Path, cluster_id: &str, credentials: Vec<Kind>) -> anyhow::Result<()> {
    if credentials.is_empty() {
        return Ok(());
    }
    let cluster = Kind::Cluster(ClusterRecord { cluster_id: cluster_id.to_owned() });
    let records: Vec<Record> =
        [cluster].into_iter().chain(credentials).map(|kind| Record { kind: Some(kind) }).collect();
    let mut image = Image::new();
    image.apply_records(&records, -1)?;
    world.fs.create_dir_all(dir)?;
    Ok(bootstrap::write(&*world.fs, dir, &bootstrap::encode(&image, world.timestamp().0)?)?)
}

/// Records the initial controllers of a dynamic quorum, and formats `dir` with the directory ID under which they list
/// this node. Does nothing if they do not list it.
fn write_quorum(
    fs: &dyn Fs,
    dir: &Path,
    cluster_id: &str,
    node_id: i32,
    controllers: Vec<InitialController>,
) -> anyhow::Result<()> {
    let Some(own) = controllers.iter().find(|controller| controller.voter.id == node_id) else { return Ok(()) };
    let meta = MetaProperties { cluster_id: cluster_id.to_owned(), node_id, directory_id: Some(own.directory_id) };
    fs.create_dir_all(dir)?;
    // An existing file may record that the directory has had a Raft log, which must not be forgotten.
    if !fs.exists(&dir.join(quorum_properties::FILE_NAME))? {
        QuorumProperties { initial_controllers: Some(controllers), ..Default::default() }.write(fs, dir)?;
    }
    if MetaProperties::read(fs, dir)?.is_none() {
        meta.write(fs, dir)?;
        // A new directory's entry is only durable once its parent has been fsynced.
        fs.sync_dir(&dir.join(".."))?;
    }
    Ok(())
}

/// Refuses a directory that has lost its `meta.properties`, because its logs may belong to any cluster.
fn check_without_logs(fs: &dyn Fs, dir: &Path) -> Result<(), ClientError> {
    let entries = |dir: &Path| fs.read_dir(dir).unwrap_or_default().into_iter().map(|entry| entry.name);
    let is_partition = |name: &String| name.rsplit_once('-').is_some_and(|(_, index)| index.parse::<u32>().is_ok());
    let is_log = |name: &String| entries(&dir.join(name)).any(|file| file.ends_with(".log"));
    match entries(dir).filter(is_partition).find(is_log) {
        None => Ok(()),
        Some(log) => Err(ClientError::failed(format!(
            "{} has the log {log} but no {FILE_NAME}, so it is not formatted: restore the file, or mount an empty volume",
            dir.display()
        ))),
    }
}

fn check_metadata(fs: &dyn Fs, dir: &Path, dirs: &[PathBuf], formatted: &[&Path]) -> Result<(), ClientError> {
    let exists = |path: PathBuf| fs.exists(&path).unwrap_or(false);
    let is_adopted = || bootstrap::read(fs, dir).ok().flatten().is_some_and(|image| bootstrap::is_adopted(&image));

    if let Some(kafka) = dirs.iter().find(|dir| has_metadata_log(fs, dir)).filter(|_| !is_adopted()) {
        return Err(ClientError::failed(format!(
            "{} has the metadata of Apache Kafka, and is left untouched: convert the cluster with `odradek adopt`, or mount an \
             empty volume",
            kafka.display()
        )));
    }

    let of_combined = dir.join(CONTROLLER_SUBDIR);
    if exists(of_combined.join(FILE_NAME)) {
        return Err(ClientError::failed(format!(
            "{} belongs to a node with both roles: set KAFKA_METADATA_LOG_DIR to {}, which has the controller's metadata",
            dir.display(),
            of_combined.display()
        )));
    }

    match formatted.first().filter(|_| !formatted.contains(&dir)) {
        None => Ok(()),
        Some(used) => Err(ClientError::failed(format!(
            "{} is formatted, but the controller's directory {} is not: mount its volume, or correct KAFKA_METADATA_LOG_DIR and \
             KAFKA_PROCESS_ROLES. To copy the metadata from a running quorum, replace KAFKA_CONTROLLER_QUORUM_VOTERS by \
             KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS",
            used.display(),
            dir.display()
        ))),
    }
}

fn access_remedy() -> String {
    format!("; mount a volume that user {} can write, or correct KAFKA_LOG_DIRS", user_id())
}

fn explained(error: MetaPropertiesError) -> ClientError {
    let remedy = match &error {
        MetaPropertiesError::OtherCluster { found, .. } => {
            format!(". Mount the volume of this cluster, or set CLUSTER_ID={found}")
        }
        MetaPropertiesError::OtherNode { found, .. } => {
            format!(". Mount the volume of this node, or set KAFKA_NODE_ID={found}")
        }
        MetaPropertiesError::Io { source, .. }
            if matches!(source.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) =>
        {
            access_remedy()
        }
        _ => String::new(),
    };
    ClientError::failed(format!("{error}{remedy}"))
}
