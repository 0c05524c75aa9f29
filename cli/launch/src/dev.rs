//! `odradek dev`: runs a whole cluster in this process, until a signal arrives or for the duration of one command.
//!
//! `plan` prepares the cluster: `ports` binds its ports, `config` derives its configs, and its files live in
//! `memory_fs` or in a `directory`. `cluster` runs the nodes on their own runtime, while this thread waits for
//! `signals` and for the `child` command. The `console` is a process of its own.

mod apply;
mod args;
mod child;
mod cluster;
mod config;
mod console;
mod directory;
mod memory_fs;
mod plan;
mod ports;
mod signals;

use std::io;
use std::path::PathBuf;

use odradek_client::admin::Admin;
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::target::dev_socket::DevSocket;
use odradek_client::target::profiles::ProfileStore;
use odradek_client::target::{ClusterAddresses, joined};
use odradek_node::log;
use odradek_operations::cluster::declared::Declarations;
use odradek_proto::admin::CreateTopicRequest;
use odradek_terminal::{Context, output};
use serde::Serialize;
use tokio::sync::oneshot;

pub use self::args::DevArgs;
use self::args::FirstTopic;
use self::child::{ChildCommand, InheritedSettings};
use self::cluster::DevCluster;
use self::console::DevConsole;
use self::plan::DevPlan;
use self::signals::DevSignals;
use crate::{CommandFuture, failed};

/// A log directive that enables the warning about full storage in quiet mode. Producers just retry, so without it they
/// would seem to hang.
const FULL_STORAGE: &str = "odradek_broker::replica::maintenance::disks=warn";

/// The line that `--output json` prints once the cluster is ready. Scripts depend on its fields.
#[derive(Serialize)]
struct ReadyReport {
    bootstrap: String,
    admin: String,
    /// The URLs of the schema registry, separated by commas.
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_registry: Option<String>,
    /// The URL of the web console.
    #[serde(skip_serializing_if = "Option::is_none")]
    console: Option<String>,
    cluster_id: String,
    brokers: usize,
    /// The data directory, or `None` if the data is kept in memory.
    directory: Option<PathBuf>,
    pid: u32,
}

pub fn execute(context: &Context, args: DevArgs) -> CommandFuture<'_> {
    Box::pin(run(context, args))
}

async fn run(context: &Context, args: DevArgs) -> Result<(), ClientError> {
    let global = &context.options;
    if global.bootstrap.is_some() || global.admin.is_some() || global.profile.is_some() {
        return Err(ClientError::usage(
            "`odradek dev` starts a cluster of its own; choose its address with --host and --port",
        ));
    }

    let declared = apply::read(&args)?;
    let inherited = InheritedSettings::read();
    // Signal handling must be set up before any other thread starts.
    let mut signals = DevSignals::start(!args.command.is_empty())?;
    let log = if args.verbose { log::start() } else { log::start_quiet(FULL_STORAGE) };

    let (mut cluster, addresses, mut report) = start(&args).await?;
    let mask = signals.inherited_mask;
    let mut console = None;
    let prepared = async {
        wait_until_ready(context, &mut cluster, &addresses, &args, declared.as_ref()).await?;
        if args.console {
            (console, report.console) = Some(DevConsole::start(&args, &report, inherited, mask).await?).unzip();
        }
        Ok::<_, ClientError>(None)
    };
    let ready = tokio::select! {
        biased;
        signal = signals.next_stop() => Ok(Some(signal)),
        ready = prepared => ready,
    };

    let status = match (ready, args.command.is_empty()) {
        (Err(error), _) => Err(error),
        (Ok(Some(_)), true) => Ok(0),
        (Ok(Some(signal)), false) => Ok(child::status_of_signal(signal)),
        (Ok(None), true) => serve(context, &args, &mut cluster, &mut signals, (addresses, report)).await.map(|()| 0),
        (Ok(None), false) => {
            ChildCommand::new(&args.command, &addresses, &report, inherited)
                .run(&context.world, &mut cluster, &mut signals)
                .await
        }
    };

    drop(console);
    let stopped = cluster.stop().await.map_err(failed);
    drop(log);
    match status? {
        0 => stopped,
        status => {
            stopped.unwrap_or_else(|error| output::note(&error.message));
            // Exit directly with the child's status, because `ClientError` can express only this program's own exit
            // codes.
            std::process::exit(status)
        }
    }
}

async fn start(args: &DevArgs) -> Result<(DevCluster, ClusterAddresses, ReadyReport), ClientError> {
    let plan = DevPlan::prepare(args.clone()).await.map_err(failed)?;
    plan.warnings.iter().for_each(|warning| output::note(&warning.to_string()));
    if let Some(note) = config::authorizer_note(&args.set) {
        output::note(&note);
    }
    if plan.is_exposed {
        output::note(&format!("other machines can reach --host {}, without authentication by default", args.host));
    }
    if let Some(store) = plan.temporary_store() {
        output::note(&format!("a cluster in memory is new at each start; delete {store} after this one has ended"));
    }

    let cluster_id = plan.format().map_err(failed)?;
    let report = ReadyReport {
        bootstrap: joined(&plan.bootstrap),
        admin: plan.admin.to_string(),
        schema_registry: plan.registry.clone(),
        console: None,
        cluster_id,
        brokers: plan.bootstrap.len(),
        directory: plan.dir.clone(),
        pid: std::process::id(),
    };

    let addresses = ClusterAddresses {
        brokers: plan.bootstrap.clone(),
        controllers: vec![plan.admin.clone()],
        command_config: None,
    };
    Ok((plan.start(), addresses, report))
}

async fn wait_until_ready(
    context: &Context,
    cluster: &mut DevCluster,
    addresses: &ClusterAddresses,
    args: &DevArgs,
    declared: Option<&Declarations>,
) -> Result<(), ClientError> {
    cluster.ready(&[]).await.map_err(failed)?;

    let mut names = Vec::from_iter(args.topic.iter().map(|topic| topic.name.clone()));
    if let Some(declared) = declared {
        Box::pin(apply::run(context, args, addresses, declared)).await?;
        names.extend(declared.topics.keys().cloned());
    }

    let mut admin = Admin::new(&context.world, addresses.controllers.clone(), context.options.timeout);
    for FirstTopic { name, partitions } in &args.topic {
        let request = CreateTopicRequest { name: name.clone(), partitions: *partitions, ..Default::default() };
        match admin.call(name, request).await {
            Err(error) if error.kind != ErrorKind::Exists => {
                return Err(ClientError::failed(format!("--topic: {error}")));
            }
            _ => {}
        }
    }

    cluster.ready(&names).await.map_err(failed)
}

/// Prints the cluster's addresses, and waits until it is asked to stop or a node fails.
async fn serve(
    context: &Context,
    args: &DevArgs,
    cluster: &mut DevCluster,
    signals: &mut DevSignals,
    (addresses, report): (ClusterAddresses, ReadyReport),
) -> Result<(), ClientError> {
    if args.port != Some(0) {
        // Announce the cluster to other `odradek` commands. This fails if another `odradek dev` holds the socket, and
        // the greeting then shows which address to pass.
        let _ = DevSocket::of(&ProfileStore::of_user(&*context.world.fs)).announce(&addresses);
    }
    output::print_verdict(context.output, &report, |report| greeting(context, &addresses, report).into())?;
    tokio::select! {
        biased;
        _ = signals.next_stop() => Ok(()),
        ended = end_of_input(), if args.stop_on_eof => Ok(ended?),
        error = cluster.failure() => Err(failed(error)),
    }
}

fn greeting(context: &Context, addresses: &ClusterAddresses, report: &ReadyReport) -> String {
    let ReadyReport { bootstrap, schema_registry, console, brokers, directory, .. } = report;
    let place = directory.as_ref().map_or_else(|| "memory".to_owned(), |dir| dir.display().to_string());
    let brokers = if *brokers == 1 { "1 broker".to_owned() } else { format!("{brokers} brokers") };
    let next = match context.target() {
        Ok(target) if target.addresses.controllers == addresses.controllers => {
            "Try it in another terminal: echo hello | odradek produce greetings".to_owned()
        }
        Ok(target) => format!(
            "Other commands use {} from {}. For this cluster: odradek -b {} status",
            target.label(),
            target.source,
            output::quote(&joined(&addresses.brokers[..1]))
        ),
        Err(_) => {
            format!("Try it in another terminal: odradek -b {} status", output::quote(&joined(&addresses.brokers[..1])))
        }
    };
    let registry = schema_registry.as_ref().map(|urls| format!("Schema registry at {urls}\n")).unwrap_or_default();
    let console = console.as_ref().map(|url| format!("Console at {url}\n")).unwrap_or_default();
    format!("Ready at {bootstrap}: {brokers}, data in {place}. Ctrl-C stops the cluster.\n{registry}{console}{next}\n")
}

async fn end_of_input() -> io::Result<()> {
    let (sender, ended) = oneshot::channel::<()>();
    std::thread::Builder::new().name("input".to_owned()).spawn(move || {
        // Treat a read error as the end of the input.
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        drop(sender);
    })?;
    let _ = ended.await;
    Ok(())
}
