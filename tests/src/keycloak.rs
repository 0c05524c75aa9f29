//! Keycloak in its mode for development: a real identity provider.
//!
//! It runs in its installation, where its first start leaves a build that saves later ones half a minute. Its data stays in memory.

use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::free_port;
use crate::install::install;
use crate::process::Process;
use crate::{http, wait_for};

const START_TIMEOUT: Duration = Duration::from_secs(480);

/// Dropping it ends the server.
pub struct KeycloakServer {
    /// As `127.0.0.1:PORT`.
    pub address: String,
    _process: Process,
    _dir: tempfile::TempDir,
    /// One server at a time uses the installation.
    _lock: File,
}

impl KeycloakServer {
    /// Starts with the realm of this export. `None`, reported as skipped, on a machine without Java or Maven.
    pub fn start(realm: &str) -> Result<Option<Self>> {
        let Some(project) = install("keycloak") else { return Ok(None) };
        let lock = File::create(project.join("target/lock"))?;
        lock.lock()?;
        let home = fs::read_dir(project.join("target/server"))?.next().context("no server")??.path();
        let export: Value = serde_json::from_str(realm)?;
        let name = export["realm"].as_str().context("the realm has no name")?;
        if home.join("data").exists() {
            fs::remove_dir_all(home.join("data"))?;
        }
        fs::create_dir_all(home.join("data/import"))?;
        fs::write(home.join(format!("data/import/{name}-realm.json")), realm)?;

        let dir = tempfile::tempdir()?;
        let port = free_port();
        let mut command = Command::new(home.join("bin/kc.sh"));
        command.args(["start-dev", "--http-host=127.0.0.1", "--cache=local", "--db=dev-mem", "--import-realm"]);
        command.arg(format!("--http-port={port}")).current_dir(&dir);
        command.env("JAVA_OPTS_APPEND", "-XX:TieredStopAtLevel=1");
        // Keycloak looks for the system's bus, which is no part of a test.
        command.env("DBUS_SYSTEM_BUS_ADDRESS", format!("unix:path={}", dir.path().join("no-bus").display()));
        let mut process = Process::start(command, &dir.path().join("log"))?;
        let address = format!("127.0.0.1:{port}");
        let path = format!("/realms/{name}/.well-known/openid-configuration");
        let is_up = wait_for("Keycloak", START_TIMEOUT, || match process.exited() {
            Some(_) => Ok(Some(false)),
            None => Ok((http::get(&address, &path, &[])?.status == 200).then_some(true)),
        });
        ensure!(matches!(is_up, Ok(true)), "Keycloak does not serve:\n{}", fs::read_to_string(process.log())?);
        Ok(Some(Self { address, _process: process, _dir: dir, _lock: lock }))
    }
}
