//! Arguments of `odradek pod`. The templates in `deploy/chart` are its only callers.

use std::path::PathBuf;

use clap::{Args as ClapArgs, Subcommand};
use odradek_node::http::HttpUrl;

#[derive(Debug, ClapArgs)]
pub struct PodArgs {
    #[command(subcommand)]
    pub command: PodCommand,
}

#[derive(Debug, Subcommand)]
pub enum PodCommand {
    /// Read a broker's rack and external address from Kubernetes, and record them for `pod run`.
    Locate(PodLocateArgs),
    /// Run a broker like `odradek container`, with the rack and address that `pod locate` has recorded.
    Run {
        /// The config that all brokers share.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        #[command(flatten)]
        state: PodStateFlags,
    },
    /// Succeed if this pod's broker serves and is in sync, and another pod may be stopped.
    Ready {
        /// The broker's own probe.
        #[arg(long, value_name = "URL")]
        url: HttpUrl,
        /// The time for which a new pod serves before it is ready.
        #[arg(long, value_name = "N", default_value_t = 0)]
        wait_seconds: u64,
        #[command(flatten)]
        state: PodStateFlags,
    },
    /// Reject a chart revision that would harm the cluster; otherwise prepare volumes and brokers for it.
    Check {
        /// The revision, as the chart describes it.
        #[arg(long, value_name = "FILE")]
        plan: PathBuf,
        /// Accept a size below that of the volumes, which stay as they are.
        #[arg(long)]
        rollback: bool,
    },
}

#[derive(Debug, ClapArgs)]
pub struct PodStateFlags {
    /// A directory that lasts as long as the pod.
    #[arg(long, value_name = "DIR")]
    pub state: PathBuf,
}

#[derive(Debug, ClapArgs)]
pub struct PodLocateArgs {
    /// The Kubernetes node of this pod.
    #[arg(long, value_name = "NAME")]
    pub node: String,
    /// The label of the node that names its rack.
    #[arg(long, value_name = "LABEL")]
    pub rack_label: Option<String>,
    /// This broker's service of the type NodePort or LoadBalancer.
    #[arg(long, value_name = "NAME")]
    pub service: Option<String>,
    /// The host for external clients. Default: the address of the node, or of the load balancer.
    #[arg(long, value_name = "HOST", requires = "service")]
    pub host: Option<String>,
    #[command(flatten)]
    pub state: PodStateFlags,
}
