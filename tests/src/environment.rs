//! Removes from the environment what Cargo and the developer's shell have put there, and what would change a test's result.
//!
//! This happens once, before `main`, so it holds for every child however it is started, and for the libraries in this process. The
//! variables are listed, not their complement: installers need settings of mirrors, proxies and certificates that no list could
//! foresee. The tests of the command line include this file too, so it uses only the standard library.

use std::env;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

/// A name that ends in `_` stands for all that begin with it.
const REMOVED: &str = "
    ADMIN BOOTSTRAP CONSOLE METRICS ODRADEK_ADMIN ODRADEK_ALARM_ ODRADEK_BOOTSTRAP ODRADEK_COMMAND_CONFIG ODRADEK_INVENTORY
    ODRADEK_LOGGING_ ODRADEK_METRICS_ ODRADEK_NODE_ ODRADEK_PROFILE ODRADEK_REGISTRY_ ODRADEK_REPORT_PART ODRADEK_SCHEMA_REGISTRY
    SCHEMA_REGISTRY KAFKA_ KCAT_CONFIG RUST_LOG NOTIFY_SOCKET KUBERNETES_ KRB5_ KRB5CCNAME SASL_PATH AWS_ AZURE_
    NO_COLOR CLICOLOR CLICOLOR_FORCE FORCE_COLOR COLUMNS LINES LANGUAGE LC_
    GNUMAKEFLAGS BASH_ENV CDPATH POSIXLY_CORRECT TAR_OPTIONS GIT_DIR GIT_INDEX_FILE GIT_WORK_TREE
    CLASSPATH PYTHONHOME PYTHONOPTIMIZE PYTHONPATH PYTHONWARNINGS";
const FIXED: [(&str, &str); 3] = [("LANG", "C.UTF-8"), ("TERM", "xterm"), ("TZ", "UTC0")];
/// Only Maven keeps these options. They may name its proxy or its trusted certificates.
const JAVA_OPTIONS: [&str; 3] = ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS"];
const LOOPBACK: &str = "localhost,127.0.0.1,127.0.0.2,::1";

// SAFETY: the loader calls the functions of this section before `main`. This one takes no argument and returns nothing.
#[allow(unsafe_code)]
#[used]
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: extern "C" fn() = clean;

extern "C" fn clean() {
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if REMOVED.split_whitespace().any(|one| text == one || (one.ends_with('_') && text.starts_with(one))) {
            change(&name, None);
        }
    }
    for (name, value) in FIXED {
        change(name, Some(value.into()));
    }
    for name in JAVA_OPTIONS {
        if let Ok(options) = env::var(name) {
            change("MAVEN_OPTS", Some(format!("{options} {}", env::var("MAVEN_OPTS").unwrap_or_default()).into()));
            change(name, None);
        }
    }
    if ["http_proxy", "https_proxy", "all_proxy"].iter().any(|name| in_either_case(name).is_some()) {
        let hosts = in_either_case("no_proxy").map_or(LOOPBACK.to_owned(), |hosts| format!("{hosts},{LOOPBACK}"));
        for name in ["no_proxy", "NO_PROXY"] {
            change(name, Some(hosts.as_str().into()));
        }
    }
    change("LD_LIBRARY_PATH", libraries_without_cargos());
    // Most cases wait, so more of them run at a time than there are processors. `Permit` bounds their load.
    if env::var_os("RUST_TEST_THREADS").is_none() && env!("CARGO_PKG_NAME") == "odradek-tests" {
        change("RUST_TEST_THREADS", Some("9".into()));
    }
}

fn in_either_case(name: &str) -> Option<String> {
    env::var(name).or_else(|_| env::var(name.to_uppercase())).ok()
}

/// Cargo adds the directories of the toolchain and of the build. One of them has a librdkafka without GSSAPI, which `kcat` would load.
fn libraries_without_cargos() -> Option<OsString> {
    // As `target/debug/build/odradek-tests/HASH/out/cases-HASH`.
    let program = env::current_exe().ok()?;
    let build = program.ancestors().find(|dir| dir.ends_with("build"));
    let is_cargos = |dir: &Path| {
        dir.canonicalize().is_ok_and(|dir| build.is_some_and(|build| dir.starts_with(build)))
            || dir.join("rustlib").exists()
            || dir.iter().any(|part| part == "rustlib")
    };
    let kept: Vec<PathBuf> = env::split_paths(&env::var_os("LD_LIBRARY_PATH")?).filter(|dir| !is_cargos(dir)).collect();
    env::join_paths(kept).ok().filter(|list| !list.is_empty())
}

#[allow(unsafe_code)]
fn change(name: impl AsRef<OsStr>, value: Option<OsString>) {
    // SAFETY: before `main`, no other thread exists that could read the environment.
    unsafe {
        match value {
            Some(value) => env::set_var(name, value),
            None => env::remove_var(name),
        }
    }
}
