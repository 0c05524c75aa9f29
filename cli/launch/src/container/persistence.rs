//! Refuses a first start whose data would vanish with the container, although the user has mounted a volume for it.
//!
//! A container without a volume is temporary on purpose. The image's own anonymous volume does not count as one, and
//! neither does a mount that holds other files, such as certificates or scripts.

use std::path::{Path, PathBuf};

use odradek_client::error::ClientError;
use odradek_common::meta_properties::FILE_NAME;

use super::settings::ContainerSettings;

/// The variable with which the user accepts that the data is not on the mounted volume.
pub const TEMPORARY_VARIABLE: &str = "ODRADEK_TEMPORARY_DATA";

/// Mounts in these directories are for the system, for configs and for application logs.
const OTHER_PURPOSES: [&str; 10] =
    ["/dev", "/etc", "/proc", "/run", "/sys", "/var/log", "/var/run", "/mnt/shared", "/opt/kafka", "/opt/bitnami"];
const DIR_CONFIGS: [&str; 3] = ["log.dirs", "log.dir", "metadata.log.dir"];
/// How many levels of a volume are searched for files. Bitnami's layout has the data two levels down.
const DEPTH_MAX: usize = 3;

/// A line of `proc_pid_mountinfo(5)`.
struct Mount<'a> {
    /// The mounted directory, as a path within its file system.
    source: &'a str,
    point: &'a Path,
    is_writable: bool,
    is_in_memory: bool,
}

impl<'a> Mount<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (own, of_file_system) = line.split_once(" - ")?;
        let mut fields = own.split(' ').skip(3);
        Some(Self {
            source: fields.next()?,
            point: Path::new(fields.next()?),
            is_writable: fields.next()?.split(',').any(|option| option == "rw"),
            is_in_memory: of_file_system.starts_with("tmpfs "),
        })
    }

    /// Returns true for the container's own layer and for an anonymous volume, which engines name by 64 hex digits.
    fn is_implicit(&self) -> bool {
        let name = self.source.trim_end_matches("/_data").rsplit('/').next().unwrap_or_default();
        self.point == Path::new("/") || name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
    }

    fn may_be_for_data(&self) -> bool {
        let is_scratch =
            self.is_in_memory || self.point == Path::new("/tmp") || self.source.contains("kubernetes.io~empty-dir");
        let has_other_purpose = OTHER_PURPOSES.iter().any(|dir| self.point.starts_with(dir));
        self.is_writable && !(self.is_implicit() || is_scratch || has_other_purpose)
    }
}

/// Fails if one of the new directories `dirs` is not on a volume, and the container has a volume for data.
pub fn check(settings: &ContainerSettings, dirs: &[PathBuf]) -> Result<(), ClientError> {
    let table = String::from_utf8_lossy(&std::fs::read("/proc/self/mountinfo").unwrap_or_default()).into_owned();
    let others = || settings.entries.iter().filter(|setting| !DIR_CONFIGS.contains(&setting.name.as_str()));
    let is_free = |point: &Path| {
        let is_configured = others().any(|setting| setting.value.contains(&*point.to_string_lossy()));
        !is_configured && has_only_node_data(point, DEPTH_MAX)
    };
    let dirs = Vec::from_iter(dirs.iter().filter_map(|dir| resolved(dir)));
    match misplaced(&table, &dirs, is_free) {
        None => Ok(()),
        Some((dir, volume)) => Err(ClientError::failed(format!(
            "{0} is not on the volume at {1}, so a new container would lose all topics: mount the volume at {0}, or set \
             KAFKA_LOG_DIRS to a directory on it. If the data is temporary on purpose, set {TEMPORARY_VARIABLE}=true",
            dir.display(),
            volume.display()
        ))),
    }
}

/// Returns the absolute path of `dir` without symbolic links. `dir` need not exist.
fn resolved(dir: &Path) -> Option<PathBuf> {
    let dir = std::path::absolute(dir).ok()?;
    dir.ancestors().find_map(|present| {
        let rest = dir.strip_prefix(present).ok()?;
        Some(present.canonicalize().ok()?.join(rest).components().collect())
    })
}

/// Returns a directory that is on no volume of the user's, and a volume that seems to be meant for it.
fn misplaced<'a>(table: &'a str, dirs: &'a [PathBuf], is_free: impl Fn(&Path) -> bool) -> Option<(&'a Path, &'a Path)> {
    let mounts = Vec::from_iter(table.lines().filter_map(Mount::parse));
    let is_temporary = |dir: &&PathBuf| {
        let above = mounts.iter().filter(|mount| dir.starts_with(mount.point));
        above.max_by_key(|mount| mount.point.as_os_str().len()).is_some_and(Mount::is_implicit)
    };
    let dir = dirs.iter().find(is_temporary)?;
    let volume = mounts.iter().find(|mount| mount.may_be_for_data() && is_free(mount.point))?;
    Some((dir.as_path(), volume.point))
}

/// Returns true if `dir` is a directory that has no files, apart from the data directories of nodes.
fn has_only_node_data(dir: &Path, depth: usize) -> bool {
    let Ok(entries) = std::fs::read_dir(dir) else { return dir.is_dir() };
    let is_blank = |entry: std::fs::DirEntry| {
        entry.file_name().as_encoded_bytes().starts_with(b".")
            || depth > 0 && has_only_node_data(&entry.path(), depth - 1)
    };
    dir.join(FILE_NAME).exists() || entries.flatten().all(is_blank)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_beside_a_volume_is_refused() {
        let anonymous = format!("/docker/volumes/{}/_data /var/lib/kafka/data rw - ext4", "0a".repeat(32));
        for (mount, dir, is_refused) in [
            ("", "/var/lib/kafka/data", false),
            ("", "/tmp/kraft-combined-logs", false),
            ("/docker/volumes/mine/_data /var/lib/kafka/data rw - ext4", "/var/lib/kafka/data/log", false),
            ("/docker/volumes/mine/_data /var/lib/kafka/data rw - ext4", "/tmp/kraft-combined-logs", true),
            ("/docker/volumes/mine/_data /var/lib/kafka rw - ext4", "/var/lib/kafka/data", true),
            ("/home/me/kafka /data rw,relatime shared:1 - ext4", "/var/lib/kafka/data", true),
            ("/home/me/kafka /data rw - ext4", "/data2", true),
            ("/home/me/kafka /data rw - ext4", "/data/kafka", false),
            ("/home/me/kafka /data ro - ext4", "/var/lib/kafka/data", false),
            ("/home/me/keys /certs rw - ext4", "/var/lib/kafka/data", false),
            ("/home/me/keys /etc/kafka/secrets rw - ext4", "/var/lib/kafka/data", false),
            ("/ /scratch rw - tmpfs", "/var/lib/kafka/data", false),
        ] {
            let table = format!("1 0 0:1 / / rw - overlay a rw\n2 1 8:1 {anonymous} a rw\n3 1 8:1 {mount} a rw\n");
            let dirs = [PathBuf::from(dir)];
            let found = misplaced(&table, &dirs, |point| point != Path::new("/certs"));
            assert_eq!(found.is_some(), is_refused, "{dir} with {mount}");
        }
    }

    #[test]
    fn a_volume_with_other_files_is_not_for_data() {
        for (file, expected) in [("data/.keep", true), ("kafka/data/meta.properties", true), ("certs/ca.pem", false)] {
            let volume = tempfile::tempdir().expect("a directory");
            let file = volume.path().join(file);
            std::fs::create_dir_all(file.parent().expect("a parent")).expect("created");
            std::fs::write(&file, "").expect("written");
            assert_eq!(has_only_node_data(volume.path(), DEPTH_MAX), expected, "{}", file.display());
            assert!(!has_only_node_data(&file, DEPTH_MAX));
        }
    }
}
