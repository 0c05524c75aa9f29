//! `odradek-console`, the web console. It is an ordinary client of one Odradek or Apache Kafka cluster.
//!
//! `watch` polls the cluster, `history` stores time series for charts, `incidents` records failures, and `alarms`
//! evaluates alarm rules, whether or not a page is open. `web` serves HTTP, and runs each request on its own thread.
//! `pages` has a module for each navigation entry, built from the widgets of `ui`, in the user's language and time zone
//! (`reader`). Every change goes through `action`. If users must log in, `login` gives each user the permissions of
//! their own Kafka principal.

mod action;
mod alarms;
mod args;
mod history;
mod incidents;
mod links;
mod login;
mod pages;
mod prelude;
mod reader;
mod state;
mod ui;
mod watch;
mod web;

use std::io;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use odradek_client::error::ClientError;
use odradek_node::log::{LogFile, LogFileLimits, Output};
use odradek_node::metrics::Readiness;
use odradek_node::program::service;
use odradek_node::{log, program, version};
use odradek_operations::Client;
use tracing::Level;

use crate::args::{ConsoleArgs, ConsoleCommand};
use crate::state::{Console, Site};
use crate::web::{AccessPolicy, WebServer};

/// The rotation limits for `--log-file`, which equal the defaults for brokers and controllers.
const LOG_LIMITS: LogFileLimits = LogFileLimits { file_bytes_max: 10 << 20, files_max: 5 };
/// How long startup waits for the configured nodes to report their cluster IDs, not counting the allowance for the
/// connection handshake. They are asked only if both broker and controller addresses are configured.
const FIRST_PROBE_MAX: Duration = Duration::from_millis(250);

/// Runs the process's command line, and returns its exit code.
pub fn run() -> ExitCode {
    odradek_client::admin::name_tool("odradek-console");
    execute(ConsoleArgs::read()).unwrap_or_else(|error| {
        let _ = writeln!(io::stderr(), "odradek-console: {}", odradek_client::text::escape(&format!("{error:#}")));
        error.downcast_ref::<ClientError>().map_or(ExitCode::FAILURE, |error| odradek_terminal::exit_code(error.kind))
    })
}

fn execute(mut args: ConsoleArgs) -> anyhow::Result<ExitCode> {
    // The runtime's workers only do network I/O, so two suffice. Pages and background work run on their own threads.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("console")
        .enable_all()
        .build()
        .context("the runtime could not be started")?;

    let client = runtime.block_on(async { Client::new(args.global.cluster.clone()) });
    let dir = args.data_dir(&client)?;
    if let Some(ConsoleCommand::Alarm(command)) = args.command.take() {
        return Ok(alarms::run_command(&dir, command));
    }

    let client = runtime.block_on(client.with_credentials())?;
    links::set_base_path(args.web.base_path()?);
    let _lock = lock(&client, &dir)?;
    start_log(args.log_file.as_deref())?;
    let _last_lines = log::start();

    let result = runtime.block_on(serve(args, client, &dir));
    odradek_operations::sign_in::SignInSession::finish_refreshes();
    runtime.shutdown_background();
    result.map(|()| ExitCode::SUCCESS)
}

/// Locks the data directory, because two consoles that shared it would overwrite each other's history and send each
/// alarm twice.
fn lock(client: &Client, dir: &Path) -> anyhow::Result<Box<dyn Send + Sync>> {
    let fs = &client.world.fs;
    let shown = dir.display();
    fs.create_dir_all(dir).and_then(|()| fs.lock(&dir.join(".lock"))).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => anyhow!("another console uses {shown}; stop it, or give this one another --dir"),
        _ => anyhow!("cannot write to {shown} ({error}); choose another directory with --dir"),
    })
}

fn start_log(file: Option<&Path>) -> anyhow::Result<()> {
    let output = Output::stderr().context("cannot start the thread that writes the log")?;
    if let Some(path) = file {
        let heading = || log::line(Level::INFO, "node.log_continued", &identity());
        output.redirect(LogFile::open(path, LOG_LIMITS, heading).with_context(|| {
            format!("cannot open {} (--log-file); its directory must exist and be writable", path.display())
        })?);
    }
    output.line(log::line(Level::INFO, "node.started", &identity()).as_bytes());
    Ok(())
}

fn identity() -> String {
    format!("odradek-console {}, pid {}", version::text(), std::process::id())
}

async fn serve(args: ConsoleArgs, client: Client, dir: &Path) -> anyhow::Result<()> {
    let shutdown = program::handle_signals(&client.world).await?;
    let listen = &args.web.listen;
    let needs_login = login::is_required(&client, &args.web)?;
    let tls = args.web.tls(&client.world).await?;
    let listener = (client.world.net.bind(&listen.host, listen.port).await)
        .map_err(|error| anyhow!("cannot listen on {listen} ({error}); choose another address with --listen"))?;
    let address = listener.local_addr()?;

    if needs_login && !address.ip().is_loopback() && !args.web.is_https() {
        return Err(ClientError::usage(format!(
            "users' passwords would reach {address} unencrypted; give the console a certificate with --tls-store FILE, \
             or name the HTTPS address of its proxy with --url"
        ))
        .into());
    }
    let sign_in = client.client_settings().and_then(|settings| settings.sign_in.clone()).filter(|_| needs_login);
    if sign_in.is_some() && !address.ip().is_loopback() && args.web.url.is_none() {
        let message = "the identity provider must send users back to the console; name its address with --url";
        return Err(ClientError::usage(message).into());
    }
    client.within(FIRST_PROBE_MAX).check_cluster(false).await?;

    let site = Site::new(&args, client.clone(), dir, address, shutdown)?;
    let watcher = watch::ClusterWatcher::start(&client, &args.watch)?;
    let console = Arc::new(Console {
        history: history::ChartHistory::start(
            &client.world,
            &dir.join("history"),
            &args.history,
            &watcher,
            needs_login,
        )?,
        alarms: alarms::Alarms::start(&site, &watcher)?,
        schemas: args.messages.open_schemas(&client)?,
        messages: Arc::new(pages::messages::MessagesState::new(&args.messages)),
        incidents: incidents::IncidentLog::start(&site, &watcher),
        changes: Default::default(),
        paces: Default::default(),
        tickets: Default::default(),
        watcher,
        site,
    });

    let home = console.absolute(&links::overview());
    let _ = writeln!(io::stdout(), "The console of {} is at {home}", ui::plain(&console.name));
    tracing::info!(event = "console.listening", %address, dir = %dir.display(), "the console is at {home}");
    if !address.ip().is_loopback() && !console.is_read_only && !needs_login {
        tracing::warn!(
            event = "console.exposed", %address,
            remedy = "listen on 127.0.0.1 behind a proxy that authenticates, or add --read-only",
            "the console has no login: everybody who reaches this address can change the cluster"
        );
    }

    let logins = needs_login.then(|| login::Logins::start(&console, sign_in.as_ref()));
    let server = WebServer::new(console.clone(), AccessPolicy::new(&args.web)?, logins, pages::routes());
    service::start(Duration::ZERO).context("cannot start the thread that notifies the service manager")?;
    service::on_started(move || Readiness::Ready(format!("the console is at {home}")));
    server.serve(listener, tls).await;

    console.history.close().await;
    console.await_tasks().await;
    tracing::info!(event = "console.stopped", "the console has stopped");
    Ok(())
}
