//! Arguments of `odradek topic`.

use clap::{Args as ClapArgs, Subcommand, ValueEnum};

use super::config::config_pair;
use super::{StartPosition, assignment, records};

#[derive(Debug, Subcommand)]
pub enum TopicCommand {
    /// Create a topic.
    #[command(after_help = "\
Examples:
  odradek topic create orders
  odradek topic create orders --partitions 12 --replication-factor 3 --config min.insync.replicas=2
  odradek topic create orders --assignment 1:2:3,2:3:1        partition 0 on brokers 1, 2, 3 and partition 1 on 2, 3, 1")]
    #[command(aliases = ["add", "new"])]
    Create(TopicCreateArgs),
    /// List topics with their health, or by size.
    #[command(after_help = "\
Examples:
  odradek topic list 'test-*'
  odradek topic list --sort size
  odradek topic list --deleted               those that can be restored
  odradek topic list -o tsv | cut -f1        names only")]
    #[command(visible_alias = "ls")]
    List(TopicListArgs),
    /// Show a topic's partitions, replicas, ISR and configs.
    #[command(aliases = ["show", "info", "desc"])]
    Describe {
        /// Names, or patterns with * and ?.
        #[arg(value_name = "TOPIC", required = true)]
        topics: Vec<String>,
    },
    /// Add partitions to a topic, or change its replication factor.
    #[command(after_help = "\
Examples:
  odradek topic alter orders --partitions 12
  odradek topic alter orders --replication-factor 3
  odradek topic alter orders --partitions 8 --assignment 1:2:3,2:3:1        brokers of the two new partitions of a topic with 6

Existing records stay in their partitions, so new records of a key may go to another one.
`odradek config set topic/NAME` changes configs, `odradek reassign` moves replicas.")]
    Alter(TopicAlterArgs),
    /// Show the first and next offset of each partition, or the offset at a point in time.
    #[command(after_help = "\
Examples:
  odradek topic offsets orders
  odradek topic offsets orders --at @2026-01-31T12:00:00Z --partition 3")]
    Offsets {
        topic: String,
        /// The first offset at or after this time: earliest, latest, -1h, 'yesterday 14:00' or 2026-01-31T12:00:00Z.
        #[arg(long, value_name = "WHEN", allow_hyphen_values = true, value_parser = records::when)]
        at: Option<StartPosition>,
        /// Only these partitions.
        #[arg(long, short, value_name = "N,...", value_delimiter = ',', value_parser = clap::value_parser!(i32).range(0..))]
        partition: Vec<i32>,
    },
    /// Show the idempotent and transactional producers that have written to a topic recently.
    Producers {
        topic: String,
        /// Only these partitions.
        #[arg(long, short, value_name = "N,...", value_delimiter = ',', value_parser = clap::value_parser!(i32).range(0..))]
        partition: Vec<i32>,
    },
    /// Check the replicas of topics for corruption, and compare them with each other.
    #[command(after_help = "\
Examples:
  odradek topic verify orders
  odradek topic verify orders --partition 3
  odradek topic verify '*' __consumer_offsets        patterns do not match internal topics

Each broker reads its replicas from disk, and the command then fetches them to compare their records. It changes nothing itself,
but brokers repair the corruption that they find. The exit code is 1 unless all replicas are intact and equal.")]
    Verify {
        /// Names, or patterns with * and ?.
        #[arg(value_name = "TOPIC", required = true)]
        topics: Vec<String>,
        /// Only these partitions.
        #[arg(long, short, value_name = "N,...", value_delimiter = ',', value_parser = clap::value_parser!(i32).range(0..))]
        partition: Vec<i32>,
    },
    /// Copy records to another topic, with their keys, headers and timestamps.
    #[command(visible_alias = "cp")]
    Copy(records::TopicCopyArgs),
    /// Delete topics. `odradek topic undelete` can restore them, by default for a day.
    #[command(after_help = "\
Examples:
  odradek topic delete orders
  odradek topic delete 'test-*'                  shows their number, size and recent readers
  odradek topic delete 'test-*' --execute        deletes them
  odradek topic delete orders --purge            keeps nothing; the files are removed after a minute
  odradek topic delete orders --deleted          frees the space of a topic that was deleted before")]
    #[command(visible_alias = "rm", aliases = ["remove", "del"])]
    Delete(TopicDeleteArgs),
    /// Restore a deleted topic with its records.
    #[command(alias = "restore")]
    Undelete(super::undelete::TopicUndeleteArgs),
}

#[derive(Debug, ClapArgs)]
pub struct TopicListArgs {
    /// Names, or patterns with * and ?. Default: all topics.
    #[arg(value_name = "TOPIC")]
    pub topics: Vec<String>,
    /// Include internal topics, such as __consumer_offsets.
    #[arg(long, short, alias = "all", short_alias = 'a')]
    pub internal: bool,
    /// Only topics with partitions that are under-replicated or offline.
    #[arg(long, aliases = ["under-replicated", "under-replicated-partitions"])]
    pub unhealthy: bool,
    /// The deleted topics that can be restored, the most recent first. `--sort size` adds their sizes.
    #[arg(long, conflicts_with_all = ["internal", "unhealthy"])]
    pub deleted: bool,
    /// The sort order. Numbers are sorted in descending order.
    #[arg(long, value_enum, value_name = "ORDER", default_value_t)]
    pub sort: TopicOrder,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub enum TopicOrder {
    #[default]
    Name,
    Partitions,
    /// The total size of all replicas.
    Size,
    /// The expected growth in the next day, at the recent write rate and limited by the topic's retention.
    Growth,
}

#[derive(Debug, ClapArgs)]
pub struct TopicDeleteArgs {
    /// Names, or patterns with * and ?. Patterns never match internal topics.
    #[arg(value_name = "TOPIC", required = true)]
    pub topics: Vec<String>,
    /// Succeed if a topic does not exist.
    #[arg(long)]
    pub if_exists: bool,
    /// Only show the topics and their records; the default with a pattern.
    #[arg(long, alias = "validate-only", conflicts_with = "execute")]
    pub dry_run: bool,
    /// Delete the topics that a pattern matches, and do not ask at a terminal.
    #[arg(long, short = 'y', visible_alias = "yes")]
    pub execute: bool,
    /// Delete even an internal topic, and with it all groups or transactions.
    #[arg(long)]
    pub force: bool,
    /// Delete permanently, so that the topics cannot be restored.
    #[arg(long)]
    pub purge: bool,
    /// Remove the records of topics that were deleted before. Existing topics stay.
    #[arg(long, conflicts_with = "force")]
    pub deleted: bool,
    /// Only this one of several deleted topics of a name.
    #[arg(long, value_name = "ID", requires = "deleted", allow_hyphen_values = true, value_parser = super::undelete::topic_id)]
    pub id: Option<odradek_common::TopicId>,
}

#[derive(Debug, ClapArgs)]
pub struct TopicCreateArgs {
    pub topic: String,
    /// The number of partitions. Default: num.partitions of the controllers.
    #[arg(long, short, value_name = "N", value_parser = clap::value_parser!(i32).range(1..), conflicts_with = "assignment")]
    pub partitions: Option<i32>,
    /// The replication factor. Default: the controllers' default.replication.factor, or else one replica for each
    /// broker up to three, also for brokers that join later.
    #[arg(long, short, alias = "replicas", value_name = "N", value_parser = clap::value_parser!(i32).range(1..=32767), conflicts_with = "assignment")]
    pub replication_factor: Option<i32>,
    /// The brokers of each partition, the preferred leader first, as 1:2:3,2:3:1.
    #[arg(long, value_name = "ID:ID:...,...", value_parser = assignment)]
    pub assignment: Option<ReplicaLists>,
    /// A config of the topic, such as retention.ms=7d. Can be repeated.
    #[arg(long, short, value_name = "NAME=VALUE", alias = "topic-config", value_parser = config_pair)]
    pub config: Vec<(String, String)>,
    /// Succeed if the topic exists already, whatever its partitions and configs are.
    #[arg(long)]
    pub if_not_exists: bool,
    /// Do not prompt for confirmation if a deleted topic or a mirror needs the name.
    #[arg(long, short)]
    pub yes: bool,
    /// Check the request without creating the topic.
    #[arg(long, visible_alias = "dry-run")]
    pub validate_only: bool,
}

#[derive(Debug, ClapArgs)]
#[command(group = clap::ArgGroup::new("change").args(["partitions", "replication_factor"]).required(true).multiple(true))]
pub struct TopicAlterArgs {
    /// A name, or a pattern with * and ?.
    pub topic: String,
    /// The new total number of partitions.
    #[arg(long, short, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    pub partitions: Option<i32>,
    /// The new replication factor. New replicas copy their records in the background.
    #[arg(long, short, alias = "replicas", value_name = "N", value_parser = clap::value_parser!(i32).range(1..=32767))]
    pub replication_factor: Option<i32>,
    /// The brokers of each new partition, the preferred leader first.
    #[arg(long, requires = "partitions", value_name = "ID:ID:...,...", value_parser = assignment)]
    pub assignment: Option<ReplicaLists>,
    /// Check the request without changing the topic.
    #[arg(long, visible_alias = "dry-run")]
    pub validate_only: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct ReplicaLists(pub Vec<Vec<i32>>);
