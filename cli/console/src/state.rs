//! The state that all requests share.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use odradek_client::error::ClientError;
use odradek_client::target::joined;
use odradek_client::text::quote;
use odradek_node::{Shutdown, World};
use odradek_operations::Client;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::args::{self, ConsoleArgs};
use crate::links::Url;
use crate::login::ClusterRights;

/// How long the check that all configured addresses belong to one cluster is cached.
const IDENTITY_AGE_MAX: Duration = Duration::from_secs(10);
/// How long shutdown waits for background tasks.
const TASKS_STOP_MAX: Duration = Duration::from_secs(5);

/// The state that request handlers use: the `Site`, and the handles of the console's components.
pub struct Console {
    pub site: Site,
    pub watcher: crate::watch::ClusterWatcher,
    pub history: crate::history::ChartHistory,
    pub alarms: crate::alarms::Alarms,
    pub incidents: crate::incidents::IncidentLog,
    pub messages: Arc<crate::pages::messages::MessagesState>,
    /// Fetches schemas. Each user has a separate store, because permissions on the schema registry may differ.
    pub schemas: odradek_schemas::SchemaStore,
    pub changes: crate::pages::timeline::ChangeFeed,
    pub paces: crate::pages::cluster::MovePaces,
    pub tickets: Arc<crate::action::TicketStore>,
}

impl Console {
    /// Returns a `Console` whose clients and cluster watcher authenticate as a logged-in user. Its spawned tasks end
    /// when `stop` is triggered, and its watcher when it is dropped.
    pub fn of_user(&self, client: &Client, rights: ClusterRights, stop: &Shutdown) -> Result<Arc<Self>, ClientError> {
        let site = Site {
            world: client.world.clone(),
            shutdown: stop.clone(),
            client: client.clone(),
            identified: Arc::default(),
            ..self.site.clone()
        };
        Ok(Arc::new(Self {
            site,
            watcher: self.watcher.start_another(client, rights.may_describe)?,
            schemas: self.schemas.for_client(client),
            changes: Default::default(),
            paces: Default::default(),
            history: self.history.clone(),
            alarms: self.alarms.clone(),
            incidents: self.incidents.clone(),
            messages: self.messages.clone(),
            tickets: self.tickets.clone(),
        }))
    }
}

impl Deref for Console {
    type Target = Site;

    fn deref(&self) -> &Site {
        &self.site
    }
}

/// The console's basic settings and handles: its cluster, data directory and URL. Cheap to clone.
#[derive(Clone)]
pub struct Site {
    /// The cluster's display name.
    pub name: String,
    /// The absolute path of the data directory, which this process has locked.
    pub dir: PathBuf,
    pub is_read_only: bool,
    pub world: World,
    pub shutdown: Shutdown,
    origin: String,
    /// The flags, with their values, that select this cluster in the `odradek` commands that pages show.
    cluster_flags: Vec<String>,
    /// A template client that knows only the configured addresses. Only its clones discover the cluster ID and the
    /// brokers, because those may change.
    client: Client,
    identified: Arc<Mutex<Option<(Instant, Client)>>>,
    /// Tracks the background tasks for shutdown: each holds a receiver until it ends.
    tasks: watch::Sender<()>,
}

impl Site {
    pub fn new(
        args: &ConsoleArgs,
        client: Client,
        dir: &Path,
        mut address: SocketAddr,
        shutdown: Shutdown,
    ) -> Result<Self, ClientError> {
        let target = client.target()?;
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }

        // The commands that pages show use addresses, because the user's machine may not have the console's profile.
        let (flag, addresses) = if target.addresses.brokers.is_empty() {
            ("--admin", &target.addresses.controllers)
        } else {
            ("-b", &target.addresses.brokers)
        };
        let mut cluster_flags = vec![flag.to_owned(), joined(&addresses[..addresses.len().min(3)])];
        if client.client_settings().is_some() {
            // A placeholder for the user's own config file. The console's file is not revealed.
            cluster_flags.extend(["--command-config", "client.properties"].map(str::to_owned));
        }

        let scheme = if args.web.is_https() { "https" } else { "http" };
        Ok(Self {
            name: args.name.clone().unwrap_or_else(|| args::default_name(&target)),
            dir: dir.to_owned(),
            is_read_only: args.read_only,
            world: client.world.clone(),
            shutdown,
            origin: args.web.url.as_ref().map_or_else(|| format!("{scheme}://{address}"), |url| url.origin.clone()),
            cluster_flags,
            client,
            identified: Arc::default(),
            tasks: watch::Sender::new(()),
        })
    }

    /// Returns a client for the configured addresses, without contacting a node.
    pub fn unchecked_client(&self) -> Client {
        self.client.clone()
    }

    /// Returns the user name in the console's `--command-config`, whoever has logged in.
    pub fn own_user(&self) -> Option<&str> {
        self.client.client_settings()?.user()
    }

    /// Returns a client for one series of reads. Fails as [`Client::check_cluster`] does.
    pub async fn cluster(&self) -> Result<Client, ClientError> {
        let recent = self.identified.lock().clone().filter(|(at, _)| at.elapsed() < IDENTITY_AGE_MAX);
        if let Some((_, client)) = recent {
            return Ok(client);
        }
        let client = self.client.clone();
        client.check_cluster(false).await?;
        *self.identified.lock() = Some((Instant::now(), client.clone()));
        Ok(client)
    }

    /// Like [`Self::cluster`], but always runs the stricter check that the command line makes before a change.
    pub async fn cluster_to_change(&self) -> Result<Client, ClientError> {
        let client = self.client.clone();
        client.check_cluster(true).await?;
        Ok(client)
    }

    pub fn now_ms(&self) -> i64 {
        self.world.timestamp().0
    }

    /// Returns the absolute URL of a page, for use outside the console.
    pub fn absolute(&self, url: &Url) -> String {
        format!("{}{url}", self.origin)
    }

    /// Builds a shell-quoted `odradek` command from `words`, adding the flags that select this cluster.
    pub fn command(&self, words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
        let mut words: Vec<String> = words.into_iter().map(|word| quote(word.as_ref())).collect();
        let end_of_flags = words.iter().position(|word| word == "--").unwrap_or(words.len());
        words.splice(end_of_flags..end_of_flags, self.cluster_flags.iter().map(|word| quote(word)));
        format!("odradek {}", words.join(" "))
    }

    /// Builds an `odradek` command from subcommands, operands and flags. If an operand starts with a hyphen, the
    /// operands are placed after `--`.
    pub fn command_on(&self, verbs: &[&str], operands: &[&str], flags: &[&str]) -> String {
        if operands.iter().any(|operand| operand.starts_with('-')) {
            self.command([verbs, flags, &["--"], operands].concat())
        } else {
            self.command([verbs, operands, flags].concat())
        }
    }

    /// Runs a background task on its own thread, where it may block. The task must return once shutdown is triggered.
    /// If it panics, the process exits, because pages would otherwise show its last state forever.
    pub fn spawn(&self, name: &'static str, task: impl AsyncFnOnce() + Send + 'static) {
        let runtime = tokio::runtime::Handle::current();
        let running = self.tasks.subscribe();
        let fail = move || {
            tracing::error!(event = "node.panicked", task = name, "a task has failed; the process stops");
            odradek_node::log::flush_stderr();
            std::process::exit(1);
        };
        let started = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| runtime.block_on(task()))).is_err() {
                fail();
            }
            drop(running);
        });
        if started.is_err() {
            fail();
        }
    }

    /// Waits a limited time for the tasks started by [`Self::spawn`] to end.
    pub async fn await_tasks(&self) {
        let _ = self.world.timeout(TASKS_STOP_MAX, self.tasks.closed()).await;
    }
}
