//! Determines how a newly formatted controller finds its quorum, from `--standalone`, `--initial-controllers` or
//! `--no-initial-controllers` (KIP-853).

use std::path::Path;

use odradek_client::error::ClientError;
use odradek_common::Uuid;
use odradek_common::config::{ControllerConfig, HostPort, Voter};
use odradek_common::fs::Fs;
use odradek_common::meta_properties::MetaProperties;
use odradek_common::quorum_properties::{InitialController, QuorumProperties};
use odradek_node::World;

use crate::args::quorum::InitialQuorumFlags;

pub struct FirstQuorum {
    /// The controllers that form the initial quorum. Empty if this controller only joins an existing one.
    controllers: Vec<InitialController>,
    directory_id: Uuid,
}

impl FirstQuorum {
    /// Returns the settings for a controller that joins an existing quorum, and never forms one itself.
    pub fn joining(world: &World) -> Self {
        Self { controllers: Vec::new(), directory_id: world.random_uuid() }
    }

    /// Returns the initial quorum that the flags describe, or `None` if no flag is given and the static
    /// `controller.quorum.voters` lists this controller.
    pub fn of(
        world: &World,
        flags: &InitialQuorumFlags,
        config: &ControllerConfig,
    ) -> Result<Option<Self>, ClientError> {
        let id = config.node_id.0;
        let directory_id = world.random_uuid();
        let is_listed = config.voters.iter().any(|voter| voter.id == id);

        if flags.no_initial_controllers {
            if !names_another_controller(config) {
                return Err(ClientError::usage(format!(
                    "controller {id} would find no quorum to join: add the other controllers to \
                     controller.quorum.voters or controller.quorum.bootstrap.servers. If there are none, use `odradek \
                     quorum recover`"
                )));
            }
            return Ok(Some(Self::joining(world)));
        }
        if !flags.standalone && flags.initial_controllers.is_none() {
            let problem = format!(
                "controller.quorum.voters does not name controller {id}, so it needs --standalone (the first controller \
                 of a new cluster), --initial-controllers (several of them) or --no-initial-controllers (any later one)"
            );
            return if is_listed { Ok(None) } else { Err(ClientError::usage(problem)) };
        }
        if !config.voters.is_empty() {
            return Err(ClientError::usage(
                "--standalone and --initial-controllers contradict controller.quorum.voters: leave the flag out, or \
                 replace that config by controller.quorum.bootstrap.servers",
            ));
        }

        let Some(list) = &flags.initial_controllers else {
            let mut address = config.advertised.clone();
            if address.host.is_empty() {
                address.host = world.host_name();
            }
            let own = InitialController { voter: Voter { id, address }, directory_id };
            return Ok(Some(Self { controllers: vec![own], directory_id }));
        };

        let wrong = |problem| ClientError::usage(format!("--initial-controllers: {problem}"));
        let controllers = InitialController::list(list).map_err(|error| wrong(error.to_string()))?;
        let own = controllers.iter().find(|one| one.voter.id == id).ok_or_else(|| {
            wrong(format!("the list lacks controller {id}; a later controller needs --no-initial-controllers"))
        })?;
        Ok(Some(Self { directory_id: own.directory_id, controllers }))
    }

    /// Formats the controller's directory, or returns false if it already has `meta.properties`. That file is written
    /// last, because its presence allows the controller to start.
    pub fn format(&self, fs: &dyn Fs, dir: &Path, cluster_id: &str, node_id: i32) -> Result<bool, ClientError> {
        let failed = |error: &dyn std::fmt::Display| ClientError::failed(error.to_string());
        if MetaProperties::read(fs, dir).map_err(|error| failed(&error))?.is_some() {
            return Ok(false);
        }

        let in_dir = |error| ClientError::failed(format!("{}: {error}", dir.display()));
        fs.create_dir_all(dir).map_err(in_dir)?;
        let properties = QuorumProperties { initial_controllers: Some(self.controllers.clone()), ..Default::default() };
        properties.write(fs, dir).map_err(|error| failed(&error))?;
        let meta = MetaProperties { cluster_id: cluster_id.to_owned(), node_id, directory_id: Some(self.directory_id) };
        meta.write(fs, dir).map_err(|error| failed(&error))?;
        // A new directory's entry is only durable once its parent directory has been fsynced.
        let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
        parent.map_or(Ok(()), |parent| fs.sync_dir(parent)).map_err(in_dir)?;
        Ok(true)
    }
}

fn names_another_controller(config: &ControllerConfig) -> bool {
    let own_hosts = [config.advertised.host.as_str(), "localhost", "127.0.0.1"];
    let is_own = |server: &HostPort| server.port == config.advertised.port && own_hosts.contains(&server.host.as_str());
    config.voters.iter().any(|voter| voter.id != config.node_id.0) || !config.bootstrap_servers.iter().all(is_own)
}
