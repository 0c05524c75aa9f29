//! `odradek report` collects all parts of the report concurrently, and lists those that are missing.

use std::time::Duration;

use futures::future::join_all;
use jiff::{SignedDuration, Timestamp};
use odradek_client::error::ClientError;
use odradek_node::diagnostics::NodeQuery;
use odradek_node::{World, version};
use odradek_operations::cluster::discovery::{self, FoundCluster, FoundNode, NodeAddress, NodeClient};
use odradek_terminal::output::{self, Table};
use serde::Serialize;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::archive::{ReportArchive, ReportPart};
use super::local::LocalNode;
use super::node_files::{self, LogWindow};
use super::{ReportArgs, cluster_state};
use crate::commands::{Context, denials};

const LOG_AGE_MAX: SignedDuration = SignedDuration::from_hours(24);
/// The total size of the logs in a report, divided equally among the nodes. It bounds this command's memory use and
/// compression time.
const LOG_BYTES_MAX: usize = 128 * 1024 * 1024;

#[derive(Serialize)]
struct ReportSummary {
    file: String,
    bytes: u64,
    missing: Vec<MissingPart>,
}

#[derive(Serialize)]
struct MissingPart {
    part: String,
    reason: String,
}

pub async fn execute(context: &Context, arguments: &ReportArgs) -> Result<(), ClientError> {
    let time = Timestamp::now();
    let limit = Duration::from_secs(arguments.collect_seconds);
    let client = NodeClient::new(&context.world, limit);
    let (cluster, locals) = find_nodes(context, arguments, limit / 4).await?;

    let interrupt = signal(SignalKind::interrupt())?;
    let mut archive = ReportArchive::create(arguments.file.as_deref(), time)?;

    let window = LogWindow { since: time - LOG_AGE_MAX, bytes_max: LOG_BYTES_MAX / cluster.nodes.len().max(1) };
    let (of_nodes, state, stacks) = futures::join!(
        node_parts(&client, &cluster, &locals, window),
        cluster_state::collect(&client, &cluster, context.client_settings()),
        stacks(&context.world, &cluster, arguments.stack_seconds, client.remaining(), interrupt),
    );
    let parts: Vec<ReportPart> = [of_nodes, state, stacks].into_iter().flatten().collect();

    let lacks_permission = parts.iter().any(|part| part.content.as_ref().is_err_and(ClientError::lacks_permission));
    let mut missing = Vec::new();
    for ReportPart { path, content } in parts {
        match content {
            Ok(content) => archive.add(&path, &content)?,
            Err(reason) => {
                missing.push(MissingPart { part: path, reason: reason.message.replace(char::is_control, " ") })
            }
        }
    }
    archive.add("README.txt", readme(&cluster, time, &missing).as_bytes())?;

    if lacks_permission {
        let grant = denials::command(context, &format!("{} --operation alter", denials::OBSERVER));
        output::note(&format!(
            "parts are missing for lack of permissions; `{grant}` allows all, and also lets the user change ACLs"
        ));
    }

    let is_on_stdout = archive.is_on_stdout;
    let summary = ReportSummary { file: archive.path.display().to_string(), bytes: archive.finish()?, missing };
    if is_on_stdout {
        output::note(&format!("wrote {} to standard output", output::bytes(summary.bytes)));
        summary
            .missing
            .iter()
            .for_each(|MissingPart { part, reason }| output::note(&format!("missing: {part}: {reason}")));
        return Ok(());
    }
    output::print(context.output, &summary, |summary| {
        format!("wrote {} ({})\n{}", summary.file, output::bytes(summary.bytes), missing_text(&summary.missing))
    })
}

async fn find_nodes(
    context: &Context,
    arguments: &ReportArgs,
    limit: Duration,
) -> Result<(FoundCluster, Vec<LocalNode>), ClientError> {
    let given = arguments.dir.as_deref().map(LocalNode::all_in).transpose()?;
    let mut seeds: Vec<NodeAddress> = given.iter().flatten().filter_map(LocalNode::address).collect();
    // Like `-b` and `--admin`, `--dir` selects a cluster, and therefore overrides the environment.
    if given.is_none() || context.options.names_cluster() {
        seeds.extend(discovery::seeds(context)?);
    }

    let mut cluster = discovery::discover(&context.world, seeds, limit).await;
    let locals = given.or_else(|| LocalNode::nearest(&cluster)).unwrap_or_default();
    if cluster.id.is_none() && locals.is_empty() {
        return Err(cluster
            .unreachable(&context.world, "check the address, or name the cluster's directory with --dir")
            .await);
    }

    for local in locals.iter().filter_map(LocalNode::address) {
        let unnamed = cluster.nodes.iter_mut().filter(|node| node.at.id.is_none() && node.at.address == local.address);
        unnamed.for_each(|node| node.at = local.clone());
    }
    Ok((cluster, locals))
}

fn answering(cluster: &FoundCluster) -> impl Iterator<Item = &NodeAddress> {
    cluster.nodes.iter().filter(|node| matches!(node.version, Ok(Some(_)))).map(|node| &node.at)
}

async fn node_parts(
    client: &NodeClient,
    cluster: &FoundCluster,
    locals: &[LocalNode],
    window: LogWindow,
) -> Vec<ReportPart> {
    let local_of = |node: &NodeAddress| locals.iter().find(|local| local.name() == node.name());
    let asked = answering(cluster).map(|node| node_files::ask(client, node, local_of(node), window));
    let silent = locals.iter().filter(|local| answering(cluster).all(|node| node.name() != local.name()));
    let (asked, read) =
        futures::join!(join_all(asked), join_all(silent.map(|node| node_files::read(client, node, window))));

    let absent = cluster.nodes.iter().filter_map(|node| {
        let problem = match &node.version {
            Ok(Some(_)) => return None,
            Ok(None) if !client.world.dialers.brokers.is_plaintext() => ClientError::failed(
                "returns no diagnostics: the user lacks ALTER on the cluster, or it runs Apache Kafka",
            ),
            Ok(None) => ClientError::failed("has no diagnostics: it runs Apache Kafka"),
            Err(problem) => problem.clone(),
        };
        let substitute = match local_of(&node.at) {
            Some(_) => "its directory was read instead",
            None => "copy its log from its machine",
        };
        Some(ReportPart::missing(node.at.name(), problem.reworded(|problem| format!("{problem}; {substitute}"))))
    });
    absent.chain(asked.into_iter().chain(read).flatten()).collect()
}

/// Samples the stacks of all responding nodes for `seconds`. Ctrl-C abandons the sampling, and the rest of the report
/// is still written.
async fn stacks(
    world: &World,
    cluster: &FoundCluster,
    seconds: u64,
    grace: Duration,
    mut interrupt: Signal,
) -> Vec<ReportPart> {
    if seconds == 0 || answering(cluster).next().is_none() {
        return Vec::new();
    }
    output::note(&format!("sampling stacks for {seconds} s; Ctrl-C writes the report without them"));
    let client = &NodeClient::new(world, Duration::from_secs(seconds) + grace);
    let sampled = join_all(answering(cluster).map(|node| async move {
        ReportPart::new(
            format!("{}/stacks.folded", node.name()),
            client.query(node, NodeQuery::Stacks { seconds }).await,
        )
    }));
    tokio::select! {
        parts = sampled => parts,
        _ = interrupt.recv() => vec![ReportPart::missing("stacks".to_owned(), ClientError::failed("the sampling was interrupted"))],
    }
}

fn readme(cluster: &FoundCluster, time: Timestamp, missing: &[MissingPart]) -> String {
    let row = |node: &FoundNode| {
        let version = node.version.clone().ok().flatten().unwrap_or_else(|| "unknown".to_owned());
        vec![node.at.name(), node.at.address.to_string(), version]
    };
    let nodes = Table::new(&["NODE", "ADDRESS", "VERSION"], cluster.nodes.iter().map(row)).plain();
    let id = cluster.id.as_deref().unwrap_or("unknown");
    let version = version::text();
    format!("cluster {id}\nwritten at {time:.0} by odradek {version}\n\n{nodes}\n{}", missing_text(missing))
}

fn missing_text(missing: &[MissingPart]) -> String {
    let lines: String = missing.iter().map(|MissingPart { part, reason }| format!("  {part}: {reason}\n")).collect();
    if lines.is_empty() { "nothing is missing\n".to_owned() } else { format!("missing:\n{lines}") }
}
