//! Finds the nodes in a cluster directory created by `deploy/cluster`. The report reads their files directly if they do
//! not respond.

use std::fs;
use std::path::{Path, PathBuf};

use odradek_client::error::ClientError;
use odradek_client::target::ownership;
use odradek_common::config::Properties;
use odradek_common::security::NodeKind;
use odradek_node::diagnostics::settings_text;
use odradek_node::program::read_properties;
use odradek_operations::cluster::discovery::{FoundCluster, NodeAddress};

const CONFIG_FILE: &str = "server.properties";

/// A node's directory on this machine. Its config is not validated, because an invalid config may be the reason why the
/// node is down.
pub struct LocalNode {
    dir: PathBuf,
    properties: Result<Properties, ClientError>,
}

impl LocalNode {
    /// Lists the nodes of a cluster's directory.
    pub fn all_in(dir: &Path) -> Result<Vec<Self>, ClientError> {
        let wrong = |problem: &str| {
            ClientError::usage(format!("--dir {}: {problem}; name the directory of `deploy/cluster`", dir.display()))
        };
        let entries = fs::read_dir(dir).map_err(|error| wrong(&error.to_string()))?;
        let dirs = entries.flatten().map(|entry| entry.path()).filter(|dir| dir.join(CONFIG_FILE).exists());
        let nodes: Vec<Self> = dirs.map(Self::read).collect();
        if nodes.is_empty() { Err(wrong("no NODE/server.properties found")) } else { Ok(nodes) }
    }

    /// Lists the nodes in the caller's nearest `.odradek` directory, searching upwards from the current one. Returns `None` if
    /// there is none, or if it belongs to another cluster.
    pub fn nearest(cluster: &FoundCluster) -> Option<Vec<Self>> {
        let record = ownership::nearest(&std::env::current_dir().ok()?, "cluster", ownership::warn_of_foreign)?;
        let nodes = Self::all_in(record.parent()?).ok()?;
        let is_asked = |local: NodeAddress| cluster.nodes.iter().any(|node| node.at.address == local.address);
        let is_same = match &cluster.id {
            Some(id) => read_properties(&record, &[]).ok()?.get("cluster.id")?.value == *id,
            None => nodes.iter().filter_map(Self::address).any(is_asked),
        };
        is_same.then_some(nodes)
    }

    fn read(dir: PathBuf) -> Self {
        let properties = read_properties(&dir.join(CONFIG_FILE), &[]);
        Self { properties: properties.map_err(|error| ClientError::failed(format!("{error:#}"))), dir }
    }

    pub fn name(&self) -> String {
        let of_dir = || self.dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
        self.address().map_or_else(of_dir, |address| address.name())
    }

    pub fn address(&self) -> Option<NodeAddress> {
        let role = if self.value("process.roles")? == "controller" { NodeKind::Controller } else { NodeKind::Broker };
        let (_, address) = self.value("listeners")?.split(',').next()?.split_once("://")?;
        let host = if address.starts_with(':') { "127.0.0.1" } else { "" };
        let address = format!("{host}{}", address.trim()).parse().ok()?;
        Some(NodeAddress { role, id: Some(self.value("node.id")?.parse().ok()?), address })
    }

    pub fn settings(&self) -> Result<String, ClientError> {
        Ok(settings_text(&self.properties.as_ref().map_err(Clone::clone)?.public_changes()))
    }

    pub fn log_file(&self) -> PathBuf {
        self.value("odradek.logging.file").map_or_else(|| self.dir.join("log"), PathBuf::from)
    }

    pub fn data_dirs(&self) -> Vec<PathBuf> {
        let lists = ["metadata.log.dir", "log.dirs", "log.dir"].into_iter().filter_map(|name| self.value(name));
        lists.flat_map(|list| list.split(',')).map(|dir| dir.trim().into()).collect()
    }

    fn value(&self, name: &str) -> Option<&str> {
        Some(self.properties.as_ref().ok()?.get(name)?.value.trim()).filter(|value| !value.is_empty())
    }
}
