//! Programs for the Java virtual machine, built by Maven from the projects in `interop/`.

use std::process::Command;

use crate::cluster::repository;
use crate::install::install;

/// The class path of `interop/<project>`, built; `None`, reported as skipped, on a machine without Java or Maven.
///
/// # Panics
/// When the build fails.
pub fn class_path(project: &str) -> Option<String> {
    let target = install(project)?.join("target");
    Some(format!("{}:{}/*", target.join("classes").display(), target.join("lib").display()))
}

/// The command that users run for the example of a framework in `interop/<project>`, built; `None`, reported as skipped,
/// on a machine without Java or Maven.
///
/// # Panics
/// When the build fails.
pub fn example(project: &str) -> Option<Command> {
    let mut command = Command::new(install(project)?.join("run"));
    command.env("JDK_JAVA_OPTIONS", format!("\"{}\"", temporary_dir_option()));
    Some(command)
}

/// Runs a class, with flags that suit a short life.
pub fn java(class_path: &str, class: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new("java");
    command.arg(temporary_dir_option());
    command.args(["-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote"]);
    command.args(["-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", class_path, class]).args(arguments);
    command
}

/// A JVM that is killed leaves unpacked libraries and other temporary files. This option puts them where `tests/run` removes them.
///
/// # Panics
/// When the directory cannot be created.
pub fn temporary_dir_option() -> String {
    let dir = repository().join("target/tests-run/tmp");
    std::fs::create_dir_all(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    format!("-Djava.io.tmpdir={}", dir.display())
}
