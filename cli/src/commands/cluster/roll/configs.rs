//! Finds the nodes that this version would refuse to start, or would confine to loopback, before a roll stops any node.
//!
//! The checks are those of a node's start. They are applied to the settings that each running node reports, because its
//! config file is on another machine. An edit of that file is therefore invisible, and `--configs-updated` confirms it.

use futures::future::join_all;
use odradek_client::admin::Admin;
use odradek_client::error::ClientError;
use odradek_common::config::{Admission, Authorization, HostPort, Omissions, Properties};
use odradek_common::security::{NodeKind, NodeName};
use odradek_node::diagnostics::{NodeIdentity, NodeQuery};
use odradek_node::version;
use odradek_operations::cluster::discovery::{NodeAddress, NodeClient};
use odradek_operations::cluster::{BrokerClient, brokers, configs};
use odradek_proto::admin::{
    ConfigResourceType, ConfigSource, ExportMetadataRequest, ListMirrorsRequest, MirrorListing, MirrorState,
};
use odradek_terminal::output;

use super::survey::{ClusterSurvey, RollNode};
use crate::args::cluster::RollArgs;
use crate::commands::Context;

const UPDATED_VARIABLE: &str = "ODRADEK_CONFIGS_UPDATED";

/// What the config of one role of a running node lacks.
struct RunningConfig {
    name: NodeName,
    omissions: Omissions,
    /// False if the node runs another version than this command.
    is_current: bool,
}

/// Returns the reasons why the roll of the `pending` nodes must not begin, and prints warnings.
pub async fn check(
    context: &Context,
    args: &RollArgs,
    admin: &mut Admin,
    survey: &ClusterSurvey,
    pending: &[RollNode],
) -> Vec<String> {
    let is_updated = args.configs_updated || std::env::var(UPDATED_VARIABLE).is_ok_and(|value| value == "true");
    let is_pending = |name: &NodeName| pending.iter().any(|node| node.id == name.id);
    let nodes = addresses(context, survey);
    let answers = join_all(nodes.iter().map(|(name, address)| read(context, survey, *name, address))).await;
    let mut running = Vec::new();
    for ((name, _), answer) in nodes.iter().zip(answers) {
        match answer {
            Ok(config) => running.push(config),
            Err(error) if is_pending(name) && !is_updated => output::note(&format!(
                "warning: the config of {} is not checked: {error}. Run `odradek doctor` on its machine.",
                shown(*name)
            )),
            Err(_) => {}
        }
    }

    let is_upgrade = running.iter().any(|node| node.name.kind == NodeKind::Controller && !node.is_current);
    if is_upgrade && running.iter().any(|node| node.omissions.authorization != Authorization::DenyByDefault) {
        announce_mirrors(admin).await;
    }
    if is_updated {
        return Vec::new();
    }

    let authorize = |node: &RunningConfig, has_acls| {
        node.omissions.authorization.check(authorizations(node, &running, survey), has_acls)
    };
    let depends_on_acls = running.iter().any(|node| authorize(node, false).is_ok() && authorize(node, true).is_err());
    let has_acls = depends_on_acls && has_acls(admin).await;

    let mut refusals = Vec::new();
    for node in running.iter().filter(|node| is_pending(&node.name)) {
        if let Some(omission) = &node.omissions.closed_metrics {
            output::note(&format!("warning: {}: {omission}", shown(node.name)));
        }
        // A node of this version has passed these checks, with settings that it does not report, such as KAFKA_OPTS.
        if !node.is_current {
            refusals.extend(refusals_of(node, &running, survey));
        }
        if let Err(missing) = authorize(node, has_acls) {
            refusals.push(format!("{} would not start: {missing}", shown(node.name)));
        }
    }
    if !refusals.is_empty() {
        refusals.push(format!(
            "add these lines to the config files, check them with `odradek doctor`, and repeat with --configs-updated \
             or {UPDATED_VARIABLE}=true"
        ));
    }
    refusals
}

/// Warns of the mirrors that this version stops if their source has an authorizer. Only a controller can ask a source.
async fn announce_mirrors(admin: &mut Admin) {
    admin.renew();
    let mirrors = match admin.call("mirrors", ListMirrorsRequest::default()).await {
        Ok(listed) => listed.mirrors,
        Err(error) => return output::note(&format!("warning: the mirrors are not checked: {error}")),
    };
    for MirrorListing { name, .. } in mirrors.iter().filter(|mirror| mirror.state() != MirrorState::Promoted) {
        output::note(&format!(
            "warning: mirror {name} stops after an upgrade if its source has an authorizer, because not all nodes deny \
             access by default; `odradek doctor` on a controller asks the source. To let everybody read the copy, run \
             `odradek mirror alter {name} --allow-unprotected` and `odradek mirror resume {name}` after the roll."
        ));
    }
}

/// Returns what the settings of a running node lack.
pub async fn read_omissions(context: &Context, node: &NodeAddress) -> Result<Omissions, ClientError> {
    let settings = node_client(context, node.role).query(node, NodeQuery::Settings).await?;
    let lines = Vec::from_iter(String::from_utf8_lossy(&settings).lines().map(str::to_owned));
    let properties = Properties::load("", "", &lines).map_err(|error| ClientError::failed(error.to_string()))?;
    Ok(Omissions::read(node.role, &properties))
}

/// A `NodeClient` dials every node as it would a broker, but the controllers may have another security protocol.
fn node_client(context: &Context, role: NodeKind) -> NodeClient {
    let dialers = &context.world.dialers;
    let dialer = if role == NodeKind::Controller { &dialers.controllers } else { &dialers.brokers };
    NodeClient::new(&context.world.dialing(dialer.clone(), dialer.clone()), context.options.timeout)
}

/// Returns each role of each node that is up, with an address at which this command can ask it.
fn addresses(context: &Context, survey: &ClusterSurvey) -> Vec<(NodeName, HostPort)> {
    let controllers = survey.controllers.iter().filter(|(_, controller)| controller.responds);
    let controllers =
        controllers.map(|(id, one)| (NodeName { kind: NodeKind::Controller, id: *id }, one.address.clone()));
    let protocol = brokers::dialed_protocol(&context.world);
    let serving = survey.brokers.iter().filter(|(id, _)| survey.is_serving(**id)).filter_map(|(id, broker)| {
        let address = brokers::addresses_for(broker, protocol).into_iter().next().or_else(|| survey.address(*id))?;
        Some((NodeName { kind: NodeKind::Broker, id: *id }, address))
    });
    controllers.chain(serving).collect()
}

async fn read(
    context: &Context,
    survey: &ClusterSurvey,
    name: NodeName,
    address: &HostPort,
) -> Result<RunningConfig, ClientError> {
    let node = NodeAddress { role: name.kind, id: Some(name.id), address: address.clone() };
    let client = node_client(context, name.kind);
    let mut omissions = read_omissions(context, &node).await?;

    // A node does not report a line that has the default value, such as `listeners=PLAINTEXT://:9092`.
    let is_local = survey.address(name.id).is_some_and(|address| address.is_loopback());
    if omissions.loopback.is_some() && (is_local || has_listeners(context, name.id, address).await) {
        omissions.loopback = None;
    }
    let identity = serde_json::from_slice::<NodeIdentity>(&client.query(&node, NodeQuery::Identity).await?);
    Ok(RunningConfig {
        name,
        omissions,
        is_current: identity.is_ok_and(|identity| identity.version == version::text()),
    })
}

/// Returns true if the broker confirms that its config file sets `listeners`.
async fn has_listeners(context: &Context, id: i32, address: &HostPort) -> bool {
    let mut broker = BrokerClient::new(&context.world, vec![address.clone()], context.options.timeout);
    let resources = [(ConfigResourceType::Broker, id.to_string())];
    let results = configs::describe(&mut broker, &resources, &["listeners"]).await.unwrap_or_default();
    let mut described = results.iter().flat_map(|result| &result.configs);
    described.any(|config| config.config_source == ConfigSource::StaticBrokerConfig as i8)
}

/// Returns true if the cluster is known to have an ACL. A controller without an authorizer shows ACLs only in an export.
async fn has_acls(admin: &mut Admin) -> bool {
    admin.renew();
    match admin.export(ExportMetadataRequest::default()).await {
        Ok(parts) => parts.iter().any(|part| !part.acls.is_empty()),
        Err(error) => {
            output::note(&format!("warning: a node without an authorizer will not start if there are ACLs: {error}"));
            false
        }
    }
}

/// Returns the authorizations with which that of the node `own` is compared when it starts. A broker of another version
/// also appears as one that has not reported its own, and so does, before an upgrade, one that has not answered.
fn authorizations(
    own: &RunningConfig,
    running: &[RunningConfig],
    survey: &ClusterSurvey,
) -> Vec<(NodeName, Option<Authorization>)> {
    let is_broker = |name: NodeName| name.kind == NodeKind::Broker;
    let compared = running.iter().filter(|other| is_broker(own.name) || is_broker(other.name));
    let unreported = running.iter().filter(|other| is_broker(other.name) && !other.is_current);
    let reported = compared.map(|other| (other.name, Some(other.omissions.authorization)));
    let registered = survey.brokers.keys().map(|id| NodeName { kind: NodeKind::Broker, id: *id });
    let silent = registered.filter(|name| !own.is_current && running.iter().all(|other| other.name != *name));
    let unknown = unreported.map(|other| other.name).chain(silent);
    reported.chain(unknown.map(|name| (name, None))).collect()
}

fn refusals_of(node: &RunningConfig, running: &[RunningConfig], survey: &ClusterSurvey) -> Vec<String> {
    let RunningConfig { name, omissions, .. } = node;
    let mut errors = omissions.refusals.clone();

    // The endpoints stand in for a broker that this command cannot ask.
    let registered = survey.brokers.iter().map(|(id, broker)| {
        (*id, Admission::of_protocols(broker.endpoint_protocols.iter().filter_map(|protocol| protocol.parse().ok())))
    });
    let mut admissions =
        running.iter().map(|other| (other.name.id, other.omissions.admission.clone())).chain(registered);
    errors.extend(admissions.find_map(|(id, admission)| omissions.check_beside(id, &admission).err()));

    let name = shown(*name);
    let refused = errors.iter().map(|error| format!("{name} would not start: {}: {}", error.name, error.problem));
    let confined = omissions.loopback.iter().map(|error| format!("{name} would become unreachable: {error}"));
    refused.chain(confined).collect()
}

fn shown(name: NodeName) -> String {
    format!("{} {}", name.kind, name.id)
}
