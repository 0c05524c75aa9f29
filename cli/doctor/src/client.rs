//! Judges the steps of a client: from the bootstrap addresses to each advertised listener, then leaders and a coordinator.
//!
//! The command line takes the steps and fills [`ClientFacts`]. A failure names its step in the id of its check.

mod access;
mod route;
#[cfg(test)]
mod tests;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_common::config::HostPort;

use crate::diagnosis::{Diagnosis, Severity, Wording};
use crate::facts::Lookup;

#[derive(Clone, Debug, Default)]
pub struct ClientFacts {
    /// As `SASL_SSL`.
    pub protocol: &'static str,
    /// The file of the client's settings.
    pub settings: Option<String>,
    /// The start of the command that grants rights to this client.
    pub grant: String,
    pub bootstrap: Vec<Route>,
    /// The bootstrap addresses of another cluster than the first, even one with the same id, each with the evidence.
    pub separate: Vec<(HostPort, String)>,
    /// The brokers that the first working bootstrap address lists, by id.
    pub advertised: Vec<(i32, Route)>,
    pub topics: Vec<TopicFacts>,
    pub group: Option<GroupFacts>,
}

/// The way to one address.
#[derive(Clone, Debug)]
pub struct Route {
    pub address: HostPort,
    pub lookup: Lookup,
    /// In the resolver's order.
    pub connections: Vec<(IpAddr, ConnectOutcome)>,
    /// `None` if no connection was made.
    pub session: Option<Result<Responder, SessionFailure>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectOutcome {
    Connected,
    Refused,
    /// No response within this time.
    Silent(Duration),
    Failed(String),
}

/// A broker that responded to Metadata.
#[derive(Clone, Debug, Default)]
pub struct Responder {
    pub cluster_id: Option<String>,
    /// `None` if the broker does not reveal it, and at a bootstrap address.
    pub node_id: Option<i32>,
}

/// A failure after the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionFailure {
    Controller,
    /// Another service, as `an HTTP server`.
    OtherService(&'static str),
    /// One side uses TLS or SASL, and the other does not.
    Protocol(String),
    Certificate(String),
    Login(String),
    ApiVersions(String),
    Metadata(String),
}

#[derive(Clone, Debug)]
pub struct TopicFacts {
    pub name: String,
    /// The error is the reason for a missing response.
    pub outcome: Result<ErrorCode, Arc<io::Error>>,
    pub partitions: Vec<PartitionFacts>,
    /// A bit for each allowed operation. `None` if the broker does not report them.
    pub operations: Option<i32>,
}

#[derive(Clone, Debug)]
pub struct PartitionFacts {
    pub index: i32,
    pub leader: Option<i32>,
    /// That of Metadata, or else the leader's response to ListOffsets.
    pub error: ErrorCode,
}

#[derive(Clone, Debug)]
pub struct GroupFacts {
    pub name: String,
    pub state: GroupState,
}

#[derive(Clone, Debug)]
pub enum GroupState {
    Coordinated {
        broker: i32,
        operations: Option<i32>,
    },
    Denied,
    /// No group has been used in this cluster. The factor is that of `__consumer_offsets`, if the client may read it.
    NoOffsetsTopic {
        replication_factor: Option<usize>,
    },
    /// No reachable broker coordinates the group, although `__consumer_offsets` exists.
    NoCoordinator,
    /// No reachable broker coordinates the group, and the client cannot see whether `__consumer_offsets` exists.
    Unknown,
}

impl Route {
    pub fn responder(&self) -> Option<&Responder> {
        self.session.as_ref()?.as_ref().ok()
    }

    /// The first address that accepts a connection.
    pub fn connected(&self) -> Option<IpAddr> {
        self.connections.iter().find(|(_, outcome)| *outcome == ConnectOutcome::Connected).map(|(address, _)| *address)
    }
}

impl ClientFacts {
    /// The first bootstrap address that works.
    pub fn entry(&self) -> Option<&Route> {
        self.bootstrap.iter().find(|route| route.responder().is_some())
    }

    pub fn cluster_id(&self) -> Option<&str> {
        self.entry()?.responder()?.cluster_id.as_deref()
    }

    /// Whether the advertised address of a broker leads to that broker, as far as it is known.
    pub fn reaches(&self, broker: i32) -> bool {
        let responder = self.advertised.iter().find(|(id, _)| *id == broker).and_then(|(_, route)| route.responder());
        responder.is_some_and(|found| {
            found.cluster_id.as_deref() == self.cluster_id() && found.node_id.is_none_or(|id| id == broker)
        })
    }

    /// Whether no bootstrap address accepts a connection.
    pub fn is_unreachable(&self) -> bool {
        self.bootstrap.iter().all(|route| route.connected().is_none())
    }
}

pub fn judge(facts: &ClientFacts, wording: Wording) -> Diagnosis {
    let mut out = Diagnosis::new(wording);
    for bootstrap in &facts.bootstrap {
        out.about(&format!("bootstrap {}", bootstrap.address));
        route::judge_bootstrap(facts, bootstrap, &mut out);
    }
    for (broker, advertised) in &facts.advertised {
        out.about(&format!("broker {broker}, advertised as {}", advertised.address));
        route::judge_advertised(facts, *broker, advertised, &mut out);
    }
    for topic in &facts.topics {
        out.about(&format!("topic {}", topic.name));
        access::judge_topic(facts, topic, &mut out);
    }
    if let Some(group) = &facts.group {
        out.about(&format!("group {}", group.name));
        access::judge_group(facts, group, &mut out);
    }
    out
}

/// The step of the first error, as `authentication (bootstrap kafka:9092)`.
pub fn failed_step(diagnosis: &Diagnosis) -> Option<String> {
    let finding = diagnosis.findings.first().filter(|finding| finding.severity == Severity::Error)?;
    let step = match finding.check {
        "client.lookup" => "the DNS lookup",
        "client.connect" => "the connection",
        "client.port" | "client.api_versions" => "ApiVersions",
        "client.protocol" => "the security protocol",
        "client.certificate" => "the certificate",
        "client.login" => "authentication",
        "client.wrong_cluster" | "client.wrong_broker" => "the broker's identity",
        "client.leader" => "the leaders",
        "client.coordinator" => "the coordinator",
        "client.permission" => "the permissions",
        _ => "Metadata",
    };
    Some(format!("{step} ({})", finding.subject))
}
