//! Detects features of the running kernel from its version.

use std::sync::OnceLock;

const RELEASE: &str = "/proc/sys/kernel/osrelease";
/// Since this version, `syncfs` fails if a write to the file system has failed since the last call. Older kernels
/// report success although bytes were lost.
const SYNCFS_REPORTS_FAILURES: KernelVersion = (5, 8);

type KernelVersion = (u32, u32);

/// Returns true if `syncfs` reports failed writes on the running kernel.
pub(super) fn syncfs_reports_failures() -> bool {
    running() >= SYNCFS_REPORTS_FAILURES
}

fn running() -> KernelVersion {
    static RUNNING: OnceLock<KernelVersion> = OnceLock::new();
    *RUNNING.get_or_init(|| version(&std::fs::read_to_string(RELEASE).unwrap_or_default()))
}

/// Parses the major and minor version from a kernel release string. An unknown format counts as an old kernel, because
/// the fallbacks for old kernels work everywhere.
fn version(release: &str) -> KernelVersion {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse::<u32>);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(major)), Some(Ok(minor))) => (major, minor),
        _ => (0, 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncfs_is_used_since_linux_5_8() {
        for (release, expected) in [
            ("5.8.0\n", true),
            ("5.10.0-28-amd64", true),
            ("6.1.0", true),
            ("10.0", true),
            ("5.7.19-200.fc32.x86_64", false),
            ("4.18.0-553.el8_10.x86_64", false),
            ("4.19.0", false),
            ("5", false),
            ("", false),
            ("unknown", false),
        ] {
            assert_eq!(version(release) >= SYNCFS_REPORTS_FAILURES, expected, "{release}");
        }
    }
}
