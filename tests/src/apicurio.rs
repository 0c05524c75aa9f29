//! Apicurio Registry with its storage in memory: another implementation of Confluent's API.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::cluster::free_port;
use crate::install::install;
use crate::process::Process;
use crate::registry::RegistryClient;
use crate::wait_for;

const START_TIMEOUT: Duration = Duration::from_secs(240);

/// Dropping it ends the server.
pub struct ApicurioServer {
    /// The URL of its API for Confluent's clients.
    pub url: String,
    _process: Process,
    _dir: tempfile::TempDir,
}

impl ApicurioServer {
    /// `None`, reported as skipped, on a machine without Java or Maven.
    pub fn start() -> Result<Option<Self>> {
        let Some(project) = install("apicurio") else { return Ok(None) };
        let mut files = std::fs::read_dir(project.join("target/server"))?.flatten().map(|entry| entry.path());
        let jar = files.find(|path| path.to_string_lossy().ends_with("-runner.jar")).context("no server")?;
        let dir = tempfile::tempdir()?;
        let port = free_port();
        let mut java = Command::new("java");
        java.arg(crate::java::temporary_dir_option());
        java.args(["-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dquarkus.http.host=127.0.0.1"]);
        java.arg(format!("-Dquarkus.http.port={port}")).arg("-jar").arg(jar).current_dir(&dir);
        let process = Process::start(java, &dir.path().join("log"))?;
        let url = format!("http://127.0.0.1:{port}/apis/ccompat/v6");
        wait_for("Apicurio", START_TIMEOUT, || RegistryClient::new(&url).get("/subjects").map(Some))
            .with_context(|| std::fs::read_to_string(process.log()).unwrap_or_default())?;
        Ok(Some(Self { url, _process: process, _dir: dir }))
    }
}
