//! Arguments of `odradek container`.

use std::path::PathBuf;

use clap::{Args as ClapArgs, Subcommand};

/// The directory of key stores and password files in the image.
pub const SECRETS_DIR: &str = "/etc/kafka/secrets";

#[derive(Debug, ClapArgs)]
#[command(after_help = "\
Formats storage that is not formatted yet, and runs a broker, a controller or both. Without variables, one node with both roles \
serves localhost:9092.

Variables, as in Apache Kafka's image:
  KAFKA_NUM_PARTITIONS=3        sets num.partitions; __ stands for _, and ___ for -
  ODRADEK_LOGGING_FORMAT=json   sets odradek.logging.format
  CLUSTER_ID                    the cluster's id, from `odradek storage random-uuid`

ODRADEK_APPLY=FILE runs `odradek cluster apply FILE` at each start, with the flags in ODRADEK_APPLY_FLAGS.
Bitnami's KAFKA_CFG_*, its variables of users and key stores, and wurstmeister's KAFKA_CREATE_TOPICS are read too.")]
pub struct ContainerArgs {
    /// A .properties file, which the variables override [default: /mnt/shared/config/server.properties, if it exists].
    #[arg(long, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The directory of the files that KAFKA_SSL_*_FILENAME and KAFKA_SSL_*_CREDENTIALS name.
    #[arg(long, global = true, value_name = "DIR", default_value = SECRETS_DIR)]
    pub secrets: PathBuf,
    /// Serve the schema registry on port 8081, unless ODRADEK_REGISTRY_LISTENER names another address.
    #[arg(long, global = true)]
    pub registry: bool,
    #[command(subcommand)]
    pub command: Option<ContainerCommand>,
}

#[derive(Debug, Subcommand)]
pub enum ContainerCommand {
    /// Check the variables, and show the configs that they set. Hides secrets, and starts nothing.
    Config,
    /// Exit with 0 if the node of this container is ready, and with 1 otherwise.
    Health {
        /// Check only that the node runs, also during a recovery or without a quorum.
        #[arg(long)]
        live: bool,
    },
    /// Run a controller, a broker or both in this process, each from a complete file.
    #[command(hide = true)]
    Node {
        #[arg(long, value_name = "FILE")]
        controller: Option<PathBuf>,
        #[arg(long, value_name = "FILE")]
        broker: Option<PathBuf>,
        /// A pipe that has been read, and a file with its content.
        #[arg(long, num_args = 2, value_names = ["PIPE", "FILE"])]
        pipe: Vec<PathBuf>,
    },
}
