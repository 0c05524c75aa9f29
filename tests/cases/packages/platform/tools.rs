//! `interop/tool` with a scripted `micromamba`. Starts no cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use odradek_tests::cluster::repository;
use odradek_tests::process::{ProcessOutput, run, run_ok};

use super::LIMIT;

/// Installs a program `etcd` that prints its arguments. The fifth argument is the prefix.
const INSTALLER: &str = r#"echo begun >>"$(dirname "$0")/attempts"
mkdir -p "$5/bin" && printf '#!/bin/sh\necho "copy $1"\n' >"$5/bin/etcd" && chmod +x "$5/bin/etcd""#;

/// A copy of the script in a tree whose path has a blank, with programs that replace those of this machine.
struct ToolTree(tempfile::TempDir);

impl ToolTree {
    fn new(micromamba: &str) -> Self {
        let tree = Self(tempfile::Builder::new().prefix("odradek tools ").tempdir().expect("a directory"));
        let script = fs::read_to_string(repository().join("tests/interop/tool")).expect("the script");
        tree.program("tests/interop/tool", &script);
        tree.program("bin/micromamba", &format!("#!/bin/sh\n{micromamba}\n"));
        tree.program("bin/etcd", "#!/bin/sh\n");
        tree
    }

    fn program(&self, name: &str, text: &str) {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().expect("it is in a folder")).expect("a folder");
        fs::write(&path, text).expect("a file");
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("it can be run");
    }

    fn etcd(&self, variables: &[(&str, &str)]) -> ProcessOutput {
        let path = format!("{}:{}", self.0.path().join("bin").display(), std::env::var("PATH").unwrap_or_default());
        let mut command = Command::new("bash");
        command.arg(self.0.path().join("tests/interop/tool")).arg("etcd").env("PATH", path);
        command.env_remove("ODRADEK_OWN_TOOLS").env_remove("ODRADEK_DOWNLOADS").envs(variables.iter().copied());
        run(command, LIMIT).expect("the script ends")
    }
}

#[test]
fn a_tool_is_taken_from_the_path_or_installed_once_for_all_callers() {
    let tree = ToolTree::new(INSTALLER);
    assert_eq!(Path::new(tree.etcd(&[]).output.trim_end()), tree.0.path().join("bin/etcd"));
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let mut command = Command::new(tree.etcd(&[("ODRADEK_OWN_TOOLS", "1")]).output.trim_end());
                command.arg("two words");
                assert_eq!(run_ok(command, LIMIT).expect("it runs"), "copy two words\n");
            });
        }
    });
    assert_eq!(fs::read_to_string(tree.0.path().join("bin/attempts")).expect("written"), "begun\n");
}

#[test]
fn an_installer_that_stands_still_is_the_reason_for_a_skip() {
    let variables = [("ODRADEK_OWN_TOOLS", "1"), ("ODRADEK_TOOL_LIMIT", "0.2")];
    let ProcessOutput { status, output } = ToolTree::new("exec sleep 600").etcd(&variables);
    assert_eq!(status.code(), Some(3), "{output}");
    assert!(output.lines().last().is_some_and(|line| line.contains("had not ended")), "{output}");
}
