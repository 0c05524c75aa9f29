//! Assertions that are checked only on request.
//!
//! A broken `assert!` stops the node, which is right where continuing would destroy data. [`optional_assert!`] is for invariants that
//! are costly to check, or that corrupt files or a client's request might break: a node must survive those. Tests run the release
//! binaries, so the choice is made at run time, and not by `debug_assert!`.

use std::sync::OnceLock;

static ARE_ALL_ENABLED: OnceLock<bool> = OnceLock::new();

/// Whether this is a debug build, or the environment has `ODRADEK_ASSERTIONS=all`.
#[inline]
pub fn are_all_enabled() -> bool {
    *ARE_ALL_ENABLED.get_or_init(read_environment)
}

fn read_environment() -> bool {
    cfg!(debug_assertions) || std::env::var_os("ODRADEK_ASSERTIONS").is_some_and(|value| value == "all")
}

/// Like `assert!`, but evaluates its condition only if [`are_all_enabled`].
#[macro_export]
macro_rules! optional_assert {
    ($($argument:tt)*) => {
        if $crate::assertions::are_all_enabled() {
            assert!($($argument)*);
        }
    };
}
