//! The version of the running binary, with its commit hash.
//!
//! Each `main` passes the hash in, instead of the libraries embedding it, so that a new commit does not recompile them.

use std::sync::OnceLock;

const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The remedy for a node of release 0.5.0 or older, which cannot run in one cluster with this version.
pub const UPGRADE_PATH: &str =
    "upgrade all nodes to release 0.6.0 first, or stop the whole cluster and start it with the new version";

static TEXT: OnceLock<String> = OnceLock::new();

/// Records the commit hash. Call this before parsing the command line.
pub fn set_commit(commit: &str) {
    TEXT.get_or_init(|| format!("{RELEASE} (commit {commit})"));
}

/// Returns the version, such as `0.6.0 (commit 6f8769a30414)`.
pub fn text() -> &'static str {
    TEXT.get().map_or(RELEASE, String::as_str)
}
