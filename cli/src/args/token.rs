//! Arguments of `odradek token`.

use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand};
use odradek_client::access::rights::principal;
use odradek_client::text::units;

use super::ClientFileFlags;

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a delegation token: an expiring credential with the permissions of its owner.
    #[command(aliases = ["add", "new"], after_help = "\
Examples:
  odradek token create --lifetime 12h --write-config job.properties
  odradek token create --owner alice --renewer scheduler

Without --write-config, the token's password is printed. A client authenticates with SCRAM, with the token id as its user name and
tokenauth=true.")]
    Create(TokenCreateArgs),
    /// List the tokens that this user owns, may renew or may describe.
    #[command(visible_alias = "ls", alias = "describe")]
    List {
        /// Only the tokens that this user owns, has requested or may renew.
        #[arg(long, alias = "owner-principal", value_name = "USER", value_parser = principal)]
        owner: Option<String>,
    },
    /// Renew a token, up to its maximum lifetime.
    Renew {
        #[arg(value_name = "TOKEN", allow_hyphen_values = true)]
        id: String,
        /// The time from now on. Default and limit: the brokers' delegation.token.expiry.time.ms.
        #[arg(long = "for", value_name = "DURATION", value_parser = units::seconds)]
        period: Option<Duration>,
    },
    /// Expire a token. Open connections continue until they must re-authenticate.
    #[command(aliases = ["revoke", "delete", "rm"])]
    Expire {
        #[arg(value_name = "TOKEN", allow_hyphen_values = true)]
        id: String,
        /// Expire it after this time instead of now.
        #[arg(long = "in", value_name = "DURATION", value_parser = units::seconds)]
        period: Option<Duration>,
    },
}

#[derive(Debug, ClapArgs)]
pub struct TokenCreateArgs {
    /// The user whose permissions the token has. Default: the user of this command.
    #[arg(long, alias = "owner-principal", value_name = "USER", value_parser = principal)]
    pub owner: Option<String>,
    /// Another user who may renew and expire the token. Can be repeated.
    #[arg(long, alias = "renewer-principal", value_name = "USER", value_parser = principal)]
    pub renewer: Vec<String>,
    /// The maximum lifetime, beyond which the token cannot be renewed. Default and limit: the brokers'
    /// delegation.token.max.lifetime.ms.
    #[arg(long, value_name = "DURATION", value_parser = units::seconds)]
    pub lifetime: Option<Duration>,
    #[command(flatten)]
    pub file: ClientFileFlags,
}
