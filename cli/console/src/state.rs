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

/// The age at which the nodes are asked for their cluster again.
const IDENTITY_AGE_MAX: Duration = Duration::from_secs(10);
/// The longest wait for background tasks at the stop.
const TASKS_STOP_MAX: Duration = Duration::from_secs(5);

/// The site with the state of each part.
pub struct Console {
    pub site: Site,
    pub watcher: crate::watch::ClusterWatcher,
    pub history: crate::history::ChartHistory,
    pub alarms: crate::alarms::Alarms,
    pub incidents: crate::incidents::IncidentLog,
    pub messages: Arc<crate::pages::messages::MessagesState>,
    /// Asks the registry as this console's user.
    pub schemas: odradek_schemas::SchemaStore,
    pub changes: crate::pages::timeline::ChangeFeed,
    pub paces: crate::pages::cluster::MovePaces,
    pub tickets: Arc<crate::action::TicketStore>,
}

impl Console {
    /// The console whose clients and watcher log in as another user. Its tasks end with `stop`. `user` is `None` for the holder of a
    /// token, whose groups the console's own account lacks even under the same name.
    pub fn of_user(
        self: &Arc<Self>,
        user: Option<&str>,
        client: &Client,
        rights: ClusterRights,
        stop: &Shutdown,
    ) -> Result<Arc<Self>, ClientError> {
        if user.is_some() && self.client.client_settings().and_then(|settings| settings.user()) == user {
            return Ok(self.clone());
        }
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

/// The console's cluster, directory and address. Cheap to clone.
#[derive(Clone)]
pub struct Site {
    /// The cluster's name for readers.
    pub name: String,
    /// Absolute, and locked by this process.
    pub dir: PathBuf,
    pub is_read_only: bool,
    pub world: World,
    pub shutdown: Shutdown,
    origin: String,
    /// The flags that choose this cluster on the command line, with their values.
    cluster_flags: Vec<String>,
    /// Knows only the addresses. Its clones learn the cluster's id and brokers, which may change.
    client: Client,
    identified: Arc<Mutex<Option<(Instant, Client)>>>,
    /// Each background task holds a receiver.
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
        // A reader's machine may lack the profile, so commands name addresses.
        let (flag, addresses) = if target.addresses.brokers.is_empty() {
            ("--admin", &target.addresses.controllers)
        } else {
            ("-b", &target.addresses.brokers)
        };
        let mut cluster_flags = vec![flag.to_owned(), joined(&addresses[..addresses.len().min(3)])];
        if client.client_settings().is_some() {
            // The reader's own file, not the console's.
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

    /// The source of clients for one round of reading. Refuses addresses of two clusters.
    pub async fn cluster(&self) -> Result<Client, ClientError> {
        let recent = self.identified.lock().clone().filter(|(at, _)| at.elapsed() < IDENTITY_AGE_MAX);
        if let Some((_, client)) = recent {
            return Ok(client);
        }
        let client = self.client.clone();
        client.check_one_cluster(false).await?;
        *self.identified.lock() = Some((Instant::now(), client.clone()));
        Ok(client)
    }

    /// As [`Self::cluster`], with the command line's stricter check before a change.
    pub async fn cluster_to_change(&self) -> Result<Client, ClientError> {
        let client = self.client.clone();
        client.check_one_cluster(true).await?;
        Ok(client)
    }

    pub fn now_ms(&self) -> i64 {
        self.world.timestamp().0
    }

    /// The address of a page for use outside the console.
    pub fn absolute(&self, url: &Url) -> String {
        format!("{}{url}", self.origin)
    }

    /// The `odradek` command with these words for this cluster, quoted for a shell.
    pub fn command(&self, words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
        let mut words: Vec<String> = words.into_iter().map(|word| quote(word.as_ref())).collect();
        let end_of_flags = words.iter().position(|word| word == "--").unwrap_or(words.len());
        words.splice(end_of_flags..end_of_flags, self.cluster_flags.iter().map(|word| quote(word)));
        format!("odradek {}", words.join(" "))
    }

    /// The command with these verbs, operands and flags. An operand that starts with a hyphen must follow `--`.
    pub fn command_on(&self, verbs: &[&str], operands: &[&str], flags: &[&str]) -> String {
        if operands.iter().any(|operand| operand.starts_with('-')) {
            self.command([verbs, flags, &["--"], operands].concat())
        } else {
            self.command([verbs, operands, flags].concat())
        }
    }

    /// Runs a task on a thread of its own, where it may block. It must return after the shutdown. Its panic ends the process,
    /// because pages would otherwise show the task's last state for ever.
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

    /// Waits for the end of the tasks of [`Self::spawn`].
    pub async fn await_tasks(&self) {
        let _ = self.world.timeout(TASKS_STOP_MAX, self.tasks.closed()).await;
    }
}
