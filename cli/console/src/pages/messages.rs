//! The message browser: search, live tail, export, single records, and producing.
//!
//! `request` parses a search from the URL, `range` resolves it to offsets, and `run` feeds fetched batches to
//! `odradek-search` within limits on bytes and time. `list` shows the result, using `form`, `rows`, `status` and
//! `command`. `schemas` has the flags for schema files.

mod command;
mod export;
mod form;
mod list;
mod produce;
mod range;
mod record;
mod request;
mod rows;
mod run;
mod schemas;
mod status;

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use odradek_client::kafka::TopicClient;
use odradek_client::text::units;
use odradek_schemas::SchemaStore;
use tokio::sync::Semaphore;

use self::schemas::SchemaFileArg;
use crate::prelude::*;

const LIST_PATH: &str = "/messages";
const STREAM_PATH: &str = "/messages/stream";
const EXPORT_PATH: &str = "/messages/export";
const DOWNLOAD_PATH: &str = "/messages/download";
const SCRIPT_PATH: &str = "/assets/messages.js";
const STYLE_PATH: &str = "/assets/messages.css";

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Messages")]
pub struct MessagesArgs {
    /// A schema registry other than the cluster's own; several URLs with commas. USER:PASSWORD@ in a URL is used for
    /// authentication; ODRADEK_SCHEMA_REGISTRY or SCHEMA_REGISTRY keeps that out of the process list.
    #[arg(long, value_name = "URL,...")]
    schema_registry: Option<String>,
    /// Decode a topic's values with an .avsc or .proto file; FILE#NAME names the Protobuf message. Can be repeated.
    #[arg(long, value_name = "TOPIC=FILE")]
    schema: Vec<SchemaFileArg>,
    /// Like --schema, for keys.
    #[arg(long, value_name = "TOPIC=FILE")]
    key_schema: Vec<SchemaFileArg>,
    #[command(flatten)]
    budget: SearchBudget,
}

#[derive(Clone, Copy, Debug, clap::Args)]
struct SearchBudget {
    /// The bytes that one search, export or live tail may read.
    #[arg(long = "search-bytes", value_name = "SIZE", default_value = "8GiB", value_parser = size)]
    bytes: u64,
    /// The time of one search or export. A live tail has ten times as much.
    #[arg(long = "search-time", value_name = "DURATION", default_value = "60s", value_parser = units::seconds)]
    time: Duration,
    /// The bytes that one search may fetch in a second.
    #[arg(long = "search-rate", value_name = "SIZE", default_value = "1GiB", value_parser = size)]
    bytes_per_second: u64,
    /// The searches that may run at once. As many live tails may run beside them.
    #[arg(long, value_name = "N", default_value = "4", value_parser = clap::value_parser!(u8).range(1..=16))]
    searches: u8,
}

fn size(text: &str) -> Result<u64, Box<dyn Error + Send + Sync>> {
    let bytes = units::bytes(text.strip_suffix("/s").unwrap_or(text))?;
    if bytes > 0 { Ok(bytes) } else { Err("it takes a size above zero, such as 1GiB".into()) }
}

const RECORDS_AT_ONCE: usize = 4;

pub struct MessagesState {
    budget: SearchBudget,
    searches: Arc<Semaphore>,
    tails: Arc<Semaphore>,
    /// Limits the requests that hold a single record, each with its whole batch.
    records: Arc<Semaphore>,
}

impl MessagesState {
    pub fn new(args: &MessagesArgs) -> Self {
        let slots = || Arc::new(Semaphore::new(args.budget.searches.into()));
        Self {
            budget: args.budget,
            searches: slots(),
            tails: slots(),
            records: Arc::new(Semaphore::new(RECORDS_AT_ONCE)),
        }
    }
}

impl MessagesArgs {
    /// Creates the schema store and loads the schema files. Sends no request to the schema registry.
    pub fn open_schemas(&self, client: &Client) -> Result<SchemaStore, ClientError> {
        schemas::open_store(client, self.schema_registry.as_deref(), &self.schema, &self.key_schema)
    }
}

pub fn routes(routes: &mut Routes) {
    routes.page(LIST_PATH, list::show);
    routes.page(STREAM_PATH, list::stream);
    routes.page(EXPORT_PATH, export::export);
    routes.page("/messages/record", record::show);
    routes.page(DOWNLOAD_PATH, record::download);
    routes.action::<produce::ProduceRecord>();
    routes.action::<produce::SendAgain>();
    routes.asset(SCRIPT_PATH, include_str!("messages/messages.js"));
    routes.asset(STYLE_PATH, include_str!("messages/messages.css"));
}

/// Connects to the leaders of a topic, without auto-creating it.
async fn open_topic(v: &Visit, topic: &str) -> PageResult<TopicClient> {
    let shown = ui::plain(topic);
    let missing = || {
        PageError::not_found(tr!(
            v,
            "There is no topic “{shown}”. Check its name.",
            "没有名为“{shown}”的主题。请检查名称。"
        ))
    };
    // No topic name is longer than 249 bytes, and a much longer string could not even be encoded in a request.
    if topic.len() > odradek_common::topic_name::LENGTH_MAX {
        return Err(missing());
    }
    let client = v.cluster().await?;
    let cluster = client.topic(topic).await;
    cluster.map_err(|error| if error.missing.is_some() { missing() } else { error.into() })
}

/// Fails if `id`, the topic ID in a link, is not that of the current topic: the link's offsets then refer to a deleted
/// topic of the same name. An empty `id` passes.
fn check_identity(v: &Visit, cluster: &TopicClient, id: &str) -> PageResult<()> {
    if id.is_empty() || id == cluster.topic_id.to_string() {
        return Ok(());
    }
    let english = "The topic was deleted and created again, so this link leads nowhere. Search again.";
    Err(PageError::not_found(v.t(english, "该主题已被删除并重建，此链接已失效。请重新搜索。")))
}
