//! Gives each cluster id a directory of its own, so that a chart never continues the series of another cluster.
//!
//! The file `current` names the directory in use, for a console that starts while its cluster is down. The previous
//! cluster's directory is kept, so that starting the console once with the wrong address loses no history. Older
//! directories are deleted.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use odradek_common::fs::{RealFs, write_file_atomically};

const PREFIX: &str = "cluster-";
const CURRENT: &str = "current";
/// The longest cluster ID that is used in a directory name without hashing. Kafka's IDs have 22 characters.
const ID_BYTES_MAX: usize = 64;

pub fn dir_of(root: &Path, cluster_id: &str) -> PathBuf {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    root.join(if cluster_id.len() <= ID_BYTES_MAX && cluster_id.bytes().all(is_plain) {
        format!("{PREFIX}{cluster_id}")
    } else {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, cluster_id.as_bytes());
        format!("{PREFIX}{}", hex::encode(&digest.as_ref()[..16]))
    })
}

/// Returns the cluster directory that was used last, or `None` if the file `current` names no existing directory.
pub fn last_used(root: &Path) -> Option<PathBuf> {
    let name = fs::read_to_string(root.join(CURRENT)).ok()?;
    Some(dir_of(root, name.trim().strip_prefix(PREFIX)?)).filter(|dir| dir.is_dir())
}

/// Makes `dir`, a result of [`dir_of`], the current cluster directory. If it replaces another one, deletes all cluster
/// directories except these two.
pub fn enter(root: &Path, dir: &Path) -> io::Result<()> {
    let previous = last_used(root);
    if previous.as_deref() == Some(dir) {
        return Ok(());
    }

    fs::create_dir_all(dir)?;
    if let Some(previous) = previous {
        for entry in fs::read_dir(root)? {
            let (path, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
            if name.as_encoded_bytes().starts_with(PREFIX.as_bytes())
                && path.is_dir()
                && path != dir
                && path != previous
            {
                fs::remove_dir_all(path)?;
            }
        }
    }

    write_file_atomically(&RealFs, &root.join(CURRENT), dir.file_name().unwrap_or_default().as_encoded_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_previous_cluster_is_kept_and_no_id_leaves_the_root() {
        let root = tempfile::tempdir().unwrap();
        let dirs = ["a", "b", "../../c"].map(|id| dir_of(root.path(), id));
        for (entered, expected) in
            [(0, [true, false, false]), (1, [true, true, false]), (1, [true, true, false]), (2, [false, true, true])]
        {
            enter(root.path(), &dirs[entered]).unwrap();
            assert_eq!(dirs.each_ref().map(|dir| dir.is_dir()), expected);
            assert_eq!(last_used(root.path()).as_ref(), Some(&dirs[entered]));
        }
        assert_eq!(dirs[2].parent(), Some(root.path()));
        fs::write(root.path().join(CURRENT), "clus").unwrap();
        enter(root.path(), &dirs[0]).unwrap();
        assert!(dirs.iter().all(|dir| dir.is_dir()), "a damaged file deletes nothing");
    }
}
