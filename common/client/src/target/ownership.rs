//! Decides whether a file that a command finds by itself may choose its cluster.
//!
//! Such a file names the addresses that receive records, and client settings whose config providers can send any
//! readable file as a password. Another user may be able to write to a parent directory such as `/tmp`. As in Git, the
//! file therefore counts only if the caller owns it, or the user who ran `sudo`. Root's files count too, since root can
//! act as any user.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Once;

/// The directory of `deploy/cluster`.
const CLUSTER_DIR: &str = ".odradek";

/// Returns true if a trusted user owns both `file` and its directory. A symbolic link is judged by its own owner, who
/// chose where it leads.
pub fn is_trusted(file: &Path) -> bool {
    let caller = rustix::process::geteuid();
    let invoker = if caller.is_root() { std::env::var("SUDO_UID").ok().and_then(|id| id.parse().ok()) } else { None };
    is_owned_by(file, &[0, caller.as_raw(), invoker.unwrap_or(0)])
}

fn is_owned_by(file: &Path, users: &[u32]) -> bool {
    file.ancestors().take(2).all(|path| path.symlink_metadata().is_ok_and(|found| users.contains(&found.uid())))
}

/// Returns the nearest trusted `.odradek/NAME` in `from` or its parents. `on_foreign` receives each file that is
/// skipped.
pub fn nearest(from: &Path, name: &str, on_foreign: fn(&Path)) -> Option<PathBuf> {
    for file in from.ancestors().map(|dir| dir.join(CLUSTER_DIR).join(name)).filter(|file| file.exists()) {
        if is_trusted(&file) {
            return Some(file);
        }
        on_foreign(&file);
    }
    None
}

/// Tells the user that `file` is skipped. Prints once, although a command may search several times.
pub fn warn_of_foreign(file: &Path) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        eprintln!(
            "odradek: warning: {file:?} is ignored, because it or its directory belongs to another user; if you trust \
             that user, name the cluster with -b and --command-config"
        );
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_counts_only_for_its_owner() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("env");
        let own = rustix::process::geteuid().as_raw();
        assert!(!is_owned_by(&file, &[own]));

        std::fs::write(&file, "").expect("written");
        assert!(is_owned_by(&file, &[own]));
        assert!(!is_owned_by(&file, &[own + 1]));
    }
}
