//! Follows sections of `installing.md` and `pytest.md` in a directory outside the repository.

use std::path::Path;

use anyhow::Context;
use odradek_tests::cluster::{Permit, free_port};
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

use super::COMMAND_LIMIT;
use crate::administration::guide::{GuidePage, GuideReader, reader_bash};

/// A user's shell in an empty directory, whose path contains a blank.
pub struct UserShell {
    reader: GuideReader,
    /// The shell's process group, which includes the nodes that it starts.
    group: Pid,
    dir: TempDir,
    _permit: Permit,
}

impl UserShell {
    pub fn start() -> anyhow::Result<Self> {
        let permit = Permit::take();
        let dir = tempfile::Builder::new().prefix("odradek packages-").tempdir()?;
        let mut bash = reader_bash(&[]);
        bash.current_dir(dir.path()).env_remove("ODRADEK_BIN_DIR").env("PIP_NO_INDEX", "1");
        let mut reader = GuideReader::start(bash)?;
        reader.set_limit(COMMAND_LIMIT);
        let group = Pid::from_raw(reader.run("echo $$")?.trim().parse()?).context("the shell's id")?;
        Ok(Self { reader, group, dir, _permit: permit })
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn run(&mut self, command: &str) -> anyhow::Result<String> {
        self.reader.run(command)
    }

    pub fn follow(&mut self, heading: &str) -> anyhow::Result<()> {
        self.follow_section(&GuidePage::read("installing.md")?, heading)
    }

    pub fn follow_section(&mut self, page: &GuidePage, heading: &str) -> anyhow::Result<()> {
        self.reader.follow(&page.section(heading)?)
    }

    /// Writes and reads records through the programs in PATH: in `odradek dev`, and in separate nodes.
    pub fn follow_main_job(&mut self) -> anyhow::Result<()> {
        self.follow("Verify the installation")?;
        for shown in ["127.0.0.1:9092", "127.0.0.1:9093"] {
            let real = format!("127.0.0.1:{}", free_port());
            self.run(&format!("sed -i s/{shown}/{real}/ odradek/share/odradek/etc/*.properties"))?;
            self.reader.replace(shown, real);
        }
        self.follow("Start a controller and a broker manually")
    }
}

impl Drop for UserShell {
    fn drop(&mut self) {
        let _ = kill_process_group(self.group, Signal::KILL);
    }
}

/// Quotes a path for the shell.
pub fn quoted(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', r"'\''"))
}
