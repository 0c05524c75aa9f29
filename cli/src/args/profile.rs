//! Arguments of `odradek profile`.

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum ProfileCommand {
    /// Save the addresses of a cluster and the path of its client.properties under a name, or replace them.
    #[command(
        visible_alias = "add",
        alias = "create",
        after_help = "\
Examples:
  odradek profile set prod -b kafka1:9092,kafka2:9092
  odradek profile set secure --command-config ~/secure.properties
  odradek profile use prod
  odradek --profile staging topic list        another profile for one command

Profiles are files in ~/.config/odradek, or in $XDG_CONFIG_HOME/odradek."
    )]
    Set {
        #[arg(value_name = "PROFILE", value_parser = odradek_client::target::profiles::name)]
        name: String,
    },
    /// Send later commands to the cluster of a profile.
    #[command(alias = "switch")]
    Use {
        #[arg(value_name = "PROFILE", required_unless_present = "none")]
        name: Option<String>,
        /// Stop using a profile.
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// List the profiles.
    #[command(visible_alias = "ls")]
    List,
    /// Show the cluster that commands connect to, and where its addresses come from.
    #[command(alias = "show")]
    Current,
    /// Delete a profile. Its cluster is not changed.
    #[command(visible_alias = "rm", aliases = ["remove", "del"])]
    Delete {
        #[arg(value_name = "PROFILE")]
        name: String,
    },
}
