//! A second cluster in the same simulation. It has the shape, the configs and the node ids of the first, and its own cluster id.
//! Faults, clients and oracles choose their nodes at one site at a time, so they work at either.

use super::{CLUSTER_ID, Cluster};

const STANDBY_SUFFIX: &str = ".standby";
const STANDBY_CLUSTER_ID: &str = "c2ltdWxhdGVkLXN0YW5kYg";

/// One of the clusters of a run. Only runs with a mirror have a standby.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Site {
    Primary,
    Standby,
}

impl Site {
    pub fn of(host: &str) -> Self {
        if host.ends_with(STANDBY_SUFFIX) { Self::Standby } else { Self::Primary }
    }

    pub fn of_brokers(bootstrap: &[(String, u16)]) -> Self {
        bootstrap.first().map_or(Self::Primary, |(host, _)| Self::of(host))
    }

    pub fn other(self) -> Self {
        if self == Self::Primary { Self::Standby } else { Self::Primary }
    }

    pub fn broker(self, number: usize) -> String {
        format!("broker-{number}{}", self.suffix())
    }

    pub fn controller(self, number: usize) -> String {
        format!("controller-{number}{}", self.suffix())
    }

    fn suffix(self) -> &'static str {
        if self == Self::Primary { "" } else { STANDBY_SUFFIX }
    }

    pub(super) fn cluster_id(self) -> &'static str {
        if self == Self::Primary { CLUSTER_ID } else { STANDBY_CLUSTER_ID }
    }
}

impl Cluster<'_> {
    /// Formats and starts the nodes of the second site.
    pub fn add_standby(&mut self) {
        crate::oracle::healthy::note_foreign_gaps();
        self.at(Site::Standby, Self::add_nodes);
    }

    pub fn site(&self) -> Site {
        self.site
    }

    /// The sites that have nodes.
    pub fn sites(&self) -> Vec<Site> {
        let has_nodes = |site: &Site| self.nodes.keys().any(|name| Site::of(name) == *site);
        [Site::Primary, Site::Standby].into_iter().filter(has_nodes).collect()
    }

    /// Does some work at a site. A fault must end at the site at which it began.
    pub fn at<T>(&mut self, site: Site, work: impl FnOnce(&mut Self) -> T) -> T {
        let former = std::mem::replace(&mut self.site, site);
        let result = work(self);
        self.site = former;
        result
    }

    /// All pairs of one node of each site.
    pub fn links_between_sites(&self) -> Vec<(String, String)> {
        let nodes = |site| self.nodes.keys().filter(move |name| Site::of(name) == site);
        nodes(Site::Primary).flat_map(|a| nodes(Site::Standby).map(|b| (a.clone(), b.clone()))).collect()
    }
}
