//! `odradek quota`.

use odradek_client::error::ClientError;
use odradek_common::security::{QuotaEntity, QuotaKey};
use odradek_metadata::quota_entity;
use odradek_operations::cluster::quotas::{self, ClusterQuotas};
use odradek_terminal::output::{self, OutputFormat, Page, Table, number};
use serde::Serialize;

use super::Context;
use crate::args::QuotaCommand;

/// The name that is shown for a default quota entity.
const DEFAULT: &str = "<default>";

#[derive(Serialize)]
struct QuotasReport {
    quotas: Vec<QuotaEntry>,
}

#[derive(Serialize)]
pub struct QuotaEntry {
    user: Option<String>,
    client_id: Option<String>,
    ip: Option<String>,
    quota: &'static str,
    limit: f64,
    #[serde(skip)]
    key: QuotaKey,
}

impl QuotaEntry {
    pub fn of(((entity, key), limit): (&(QuotaEntity, QuotaKey), &f64)) -> Self {
        let part = |wanted| {
            quota_entity::parts(entity)
                .find(|(kind, _)| *kind == wanted)
                .map(|(_, name)| name.unwrap_or(DEFAULT).to_owned())
        };
        Self {
            user: part("user"),
            client_id: part("client-id"),
            ip: part("ip"),
            quota: key.name(),
            limit: *limit,
            key: *key,
        }
    }
}

#[derive(Serialize)]
struct QuotaChangeReport {
    changed: bool,
    /// The quotas that were set or removed.
    quotas: Vec<QuotaEntry>,
}

pub async fn execute(context: &Context, command: QuotaCommand) -> Result<(), ClientError> {
    let brokers = &mut context.brokers().await?;
    let format = context.output;
    let print = |quotas: &ClusterQuotas, if_empty: &str| {
        let report = QuotasReport { quotas: quotas.iter().map(QuotaEntry::of).collect() };
        output::print(format, &report, |report| table(&report.quotas, format).if_empty(if_empty))
    };

    let (quotas, is_removal, validate_only) = match command {
        QuotaCommand::List => {
            return print(&quotas::list(brokers).await?, "there are no quotas; `odradek quota set` makes one");
        }
        QuotaCommand::Check { user, client_id, ip } => {
            let applying = quotas::applying(&quotas::list(brokers).await?, &user, client_id.as_deref(), ip)?;
            return print(&applying, "no quota applies to this client");
        }
        QuotaCommand::Set { holder, limits, validate_only } => {
            let entity = quotas::intended(&holder.entity())?;
            let quotas =
                ClusterQuotas::from_iter(limits.into_iter().map(|(key, limit)| ((entity.clone(), key), limit)));
            let limits = Vec::from_iter(quotas.iter().map(|((_, key), limit)| (*key, Some(*limit))));
            quotas::alter(brokers, &entity, &limits, validate_only).await?;
            (quotas, false, validate_only)
        }
        QuotaCommand::Remove { holder, keys, validate_only } => {
            (quotas::remove(brokers, &holder.entity(), &keys, validate_only).await?, true, validate_only)
        }
    };

    let report = QuotaChangeReport { changed: !validate_only, quotas: quotas.iter().map(QuotaEntry::of).collect() };
    output::print(format, &report, |report| {
        let count = output::counted(quotas.len(), "quota");
        let verb = if is_removal { "removed" } else { "set" };
        let outcome = if validate_only { format!("{count} could be {verb}.") } else { format!("{count} {verb}.") };
        Page::from(table(&report.quotas, format)).line(outcome)
    })
}

pub fn table(quotas: &[QuotaEntry], format: OutputFormat) -> Table {
    let row = |one: &QuotaEntry| {
        let limit = match one.key {
            _ if format != OutputFormat::Text => one.limit.to_string(),
            QuotaKey::ProducerByteRate | QuotaKey::ConsumerByteRate => format!("{}/s", output::bytes(one.limit as u64)),
            QuotaKey::RequestPercentage => format!("{} %", one.limit),
            QuotaKey::ControllerMutationRate | QuotaKey::ConnectionCreationRate => format!("{}/s", one.limit),
        };
        let [user, client_id, ip] = [&one.user, &one.client_id, &one.ip].map(|name| number(name.as_ref()));
        [user, client_id, ip, one.quota.to_owned(), limit]
    };
    Table::new(&["USER", "CLIENT ID", "IP", "QUOTA", "LIMIT"], quotas.iter().map(row))
}
