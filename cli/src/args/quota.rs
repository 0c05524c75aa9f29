//! Arguments of `odradek quota`.

use std::net::IpAddr;

use clap::{Args as ClapArgs, Subcommand};
use odradek_common::security::{QuotaEntity, QuotaKey, QuotaName};
use odradek_operations::cluster::quotas;

use super::ArgError::{self, Expected};
use super::user::name;

#[derive(Debug, Subcommand)]
pub enum QuotaCommand {
    /// List all quotas.
    #[command(visible_alias = "ls", aliases = ["describe", "show"])]
    List,
    /// Set quotas of a user, a client id, both together, or an address. Quotas apply per broker.
    #[command(aliases = ["add", "alter"], after_help = "\
Examples:
  odradek quota set --user alice producer_byte_rate=10MiB/s
  odradek quota set --default-user consumer_byte_rate=50MiB/s request_percentage=200
  odradek quota set --user alice --client-id import producer_byte_rate=1MiB/s
  odradek quota set --ip 10.1.2.3 connection_creation_rate=20

Quotas:
  producer_byte_rate, consumer_byte_rate   bytes per second
  request_percentage                       time for requests; 100 is one thread
  controller_mutation_rate                 partitions created or deleted per second
  connection_creation_rate                 new connections per second; only for addresses")]
    Set {
        #[command(flatten)]
        holder: QuotaHolder,
        #[arg(value_name = "QUOTA=LIMIT", required = true, value_delimiter = ',', value_parser = limit)]
        limits: Vec<(QuotaKey, f64)>,
        /// Check the request without changing a quota.
        #[arg(long, visible_alias = "dry-run")]
        validate_only: bool,
    },
    /// Remove quotas. A default, if there is one, then applies again.
    #[command(visible_alias = "rm", aliases = ["unset", "delete", "del"], after_help = "\
Examples:
  odradek quota remove --user alice producer_byte_rate
  odradek quota remove --user alice --client-id import        all quotas of this pair")]
    Remove {
        #[command(flatten)]
        holder: QuotaHolder,
        /// Default: all.
        #[arg(value_name = "QUOTA", value_delimiter = ',', value_parser = key)]
        keys: Vec<QuotaKey>,
        /// Check the request without removing a quota.
        #[arg(long, visible_alias = "dry-run")]
        validate_only: bool,
    },
    /// Show the quotas that apply to a client, and the entry that each comes from.
    #[command(aliases = ["which", "why", "get"], after_help = "\
Example:
  odradek quota check --user alice --client-id import")]
    Check {
        /// The client's user. An unauthenticated client is ANONYMOUS.
        #[arg(long, value_name = "USER", default_value = "ANONYMOUS", value_parser = name)]
        user: String,
        /// The client's client.id. Default: one without quotas of its own.
        #[arg(long, value_name = "CLIENT")]
        client_id: Option<String>,
        /// The client's address.
        #[arg(long, value_name = "ADDRESS")]
        ip: Option<IpAddr>,
    },
}

#[derive(Debug, ClapArgs)]
#[group(required = true, multiple = true)]
pub struct QuotaHolder {
    /// All clients of this user together.
    #[arg(long, value_name = "USER", value_parser = name, conflicts_with = "default_user")]
    user: Option<String>,
    /// Each user without a quota of its own.
    #[arg(long, alias = "user-defaults")]
    default_user: bool,
    /// All clients with this client.id together.
    #[arg(long, alias = "client", value_name = "CLIENT", conflicts_with = "default_client_id")]
    client_id: Option<String>,
    /// Each client id without a quota of its own.
    #[arg(long, alias = "client-defaults")]
    default_client_id: bool,
    /// All connections from this address.
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["user", "default_user", "client_id", "default_client_id", "default_ip"])]
    ip: Option<String>,
    /// Each address without a quota of its own.
    #[arg(long, alias = "ip-defaults", conflicts_with_all = ["user", "default_user", "client_id", "default_client_id"])]
    default_ip: bool,
}

impl QuotaHolder {
    pub fn entity(&self) -> QuotaEntity {
        let part = |name: &Option<String>, is_default: bool| {
            name.as_deref().map(|name| QuotaName::Named(name.into())).or(is_default.then_some(QuotaName::Default))
        };
        match (part(&self.user, self.default_user), part(&self.client_id, self.default_client_id)) {
            (Some(user), Some(client)) => QuotaEntity::UserAndClientId(user, client),
            (Some(user), None) => QuotaEntity::User(user),
            (None, Some(client)) => QuotaEntity::ClientId(client),
            (None, None) => QuotaEntity::Ip(part(&self.ip, self.default_ip).unwrap_or(QuotaName::Default)),
        }
    }
}

fn key(text: &str) -> Result<QuotaKey, ArgError> {
    QuotaKey::from_name(&text.replace(['-', '.'], "_")).ok_or(ArgError::UnknownQuota)
}

fn limit(text: &str) -> Result<(QuotaKey, f64), ArgError> {
    let (name, value) = text.split_once('=').ok_or(Expected("QUOTA=LIMIT, as producer_byte_rate=10MiB/s"))?;
    let key = key(name)?;
    Ok((key, quotas::limit(key, value)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_take_units() {
        assert_eq!(limit("producer-byte-rate=1KiB/s"), Ok((QuotaKey::ProducerByteRate, 1024.0)));
        assert_eq!(limit("request_percentage=12.5%"), Ok((QuotaKey::RequestPercentage, 12.5)));
        for text in ["producer_byte_rate", "producer_rate=1", "request_percentage=inf", "consumer_byte_rate=0"] {
            assert!(limit(text).is_err(), "{text}");
        }
    }
}
