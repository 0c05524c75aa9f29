//! Compiles the small C libraries that tests preload into a process, with the C compiler of this machine.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::process::run_ok;
use crate::skip;

const COMPILE_TIMEOUT: Duration = Duration::from_secs(60);

/// Compiles `source` to `dir/NAME.so`. `None`, reported as skipped, on another kind of machine.
pub fn compile(dir: &Path, name: &str, source: &str) -> anyhow::Result<Option<PathBuf>> {
    let file = dir.join(format!("{name}.c"));
    let library = dir.join(format!("{name}.so"));
    if !cfg!(all(target_os = "linux", target_arch = "x86_64")) {
        skip("the preloaded libraries are written for Linux on x86-64");
        return Ok(None);
    }
    std::fs::write(&file, source)?;
    let mut command = Command::new("cc");
    command.args(["-O1", "-shared", "-fPIC", "-o"]).arg(&library).arg(&file);
    run_ok(command, COMPILE_TIMEOUT)?;
    Ok(Some(library))
}
