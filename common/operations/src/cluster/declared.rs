//! Topics, ACLs and quotas that are declared in files: `odradek cluster apply` and `cluster export`.
//!
//! `files` reads the [`Declarations`] from the tree of `yaml`. `state` reads their counterparts in the cluster, `plan` compares both
//! without I/O, and `writes` has the cluster validate that plan and then carries it out. `lockout` protects the caller's own
//! permissions. `export` is the opposite of `files`.
//!
//! Unlike a backup, the files cover only a part of the cluster, and their owner may have permissions on that part only. So all
//! of this works in Kafka's protocol. Nothing here deletes a topic.

mod export;
mod files;
mod lockout;
mod plan;
mod state;
#[cfg(test)]
mod tests;
mod writes;
mod yaml;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::text::{counted, some_of};
use odradek_common::security::{AclBinding, QuotaEntity, QuotaKey};
use serde::Serialize;

pub use self::export::{ExportedFile, export};
use self::plan::ApplyPlan;
use self::state::PresentState;
use self::writes::PlanWriter;
use super::acls;
use super::backup::diff::ItemDifference;
use super::configs::loss::ConfigValues;
use super::record_loss::{PREVIEW_TIMEOUT, RecordLoss};
use crate::Client;

const MISTAKES_SHOWN_MAX: usize = 50;
/// The missing permissions that the remedy of a denial names.
const RIGHTS_SHOWN_MAX: usize = 10;

/// The contents of all files.
#[derive(Debug, Default)]
pub struct Declarations {
    pub topics: BTreeMap<String, DeclaredTopic>,
    pub acls: BTreeMap<AclBinding, FilePosition>,
    pub quotas: BTreeMap<(QuotaEntity, QuotaKey), (f64, FilePosition)>,
    /// The parts of the files that are skipped or have no effect.
    pub notes: Vec<String>,
    /// The reason why ACLs and quotas may be missing here, which forbids pruning them.
    gap: Option<String>,
}

#[derive(Debug)]
pub struct DeclaredTopic {
    at: FilePosition,
    /// `None`: the cluster's default for a new topic, and any number for an existing one.
    partitions: Option<i32>,
    replication_factor: Option<i32>,
    /// The values as the cluster takes them, without units.
    configs: ConfigValues,
    config_lines: BTreeMap<String, u64>,
}

#[derive(Clone, Debug)]
pub struct FilePosition {
    file: Arc<str>,
    line: u64,
}

/// The parts that a command can leave out.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum OptionalPart {
    Acls,
    Quotas,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum PrunedPart {
    /// The undeclared configs of the declared topics.
    Configs,
    /// All undeclared ACLs of the cluster.
    Acls,
    /// All undeclared quotas of the cluster.
    Quotas,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ApplyMode {
    /// Only compares, which needs no permission to change anything.
    Compare,
    /// Also has the cluster validate the changes.
    Validate,
    /// Makes the changes, unless one has a risk.
    Change,
    /// Makes all changes.
    ChangeDespiteRisks,
}

pub struct ApplyOptions {
    pub mode: ApplyMode,
    pub prune: Vec<PrunedPart>,
    /// A new topic gets no more replicas than there are brokers, including those that are down.
    pub reduce_replicas: bool,
}

#[derive(Serialize)]
pub struct PlannedChange {
    #[serde(flatten)]
    pub difference: ItemDifference,
    /// Why the change needs `--yes`.
    pub risk: Option<String>,
}

#[derive(Serialize)]
pub struct ApplyOutcome {
    /// Whether the changes have been made.
    pub applied: bool,
    pub changes: Vec<PlannedChange>,
    /// The records that shorter retentions would delete now. Only in a preview.
    pub loss: Option<RecordLoss>,
    /// The topics that may lose records which `loss` does not count, for example by compaction.
    #[serde(skip)]
    pub uncounted: BTreeSet<String>,
    pub notes: Vec<String>,
}

#[derive(Debug)]
pub enum ApplyError {
    /// All that is wrong with the files, found before the first change.
    Mistakes(Vec<ClientError>),
    Failed(ClientError),
}

/// Makes the cluster agree with the declarations. All modes share one plan, so a preview shows what a change would do.
pub async fn apply(
    client: &Client,
    declared: &Declarations,
    options: &ApplyOptions,
) -> Result<ApplyOutcome, ApplyError> {
    let mut brokers = client.brokers().await?;
    let mut mistakes = Vec::new();
    let present = PresentState::read(&mut brokers, declared, options, &mut mistakes).await?;
    let mut plan = ApplyPlan::new(declared, &present, options);
    mistakes.append(&mut plan.mistakes);
    plan.warnings.extend(acls::dormant_groups_warning(&mut brokers, declared.acls.keys()).await);
    let mut writer = PlanWriter { client, admin: client.admin()?, brokers, declared, refusals: mistakes };
    if options.mode != ApplyMode::Compare {
        writer.validate(&mut plan, &present, &options.prune).await?;
    }
    if !writer.refusals.is_empty() {
        return Err(ApplyError::Mistakes(writer.refusals));
    }
    let applied = match options.mode {
        ApplyMode::Compare | ApplyMode::Validate => false,
        ApplyMode::Change => plan.changes.iter().all(|change| change.risk.is_none()),
        ApplyMode::ChangeDespiteRisks => true,
    };
    let mut loss = None;
    if applied && !plan.changes.is_empty() {
        let remedy = "some changes may be made, and the same command continues with the others";
        writer.write(&plan).await.map_err(|error| error.with_remedy(remedy))?;
    } else if !plan.shortened.is_empty() {
        let mut brokers = client.within(PREVIEW_TIMEOUT).brokers().await?;
        loss = brokers.relayed(async |relay| RecordLoss::read(relay, &plan.shortened).await).await.ok();
    }
    Ok(ApplyOutcome { applied, changes: plan.changes, loss, uncounted: plan.uncounted, notes: plan.warnings })
}

impl ApplyOutcome {
    /// Names the first changes that have a risk. `None` if none has.
    pub fn risks(&self) -> Option<String> {
        let risks = Vec::from_iter(self.changes.iter().filter_map(|PlannedChange { difference, risk }| {
            let field = difference.field.as_ref().map(|field| format!("{field} of ")).unwrap_or_default();
            Some(format!("the change of {field}{} {}", difference.name, risk.as_ref()?))
        }));
        (!risks.is_empty()).then(|| some_of(risks))
    }
}

impl Declarations {
    pub fn leave_out(&mut self, parts: &[OptionalPart]) {
        for part in parts {
            match part {
                OptionalPart::Acls => self.acls.clear(),
                OptionalPart::Quotas => self.quotas.clear(),
            }
        }
    }
}

impl DeclaredTopic {
    /// Puts the position before an error: that of the config which it names, or else that of the topic.
    fn locate(&self, error: ClientError) -> ClientError {
        let named = self.config_lines.iter().filter(|(name, _)| error.message.contains(*name));
        let line = named.max_by_key(|(name, _)| name.len()).map_or(self.at.line, |(_, line)| *line);
        FilePosition { line, ..self.at.clone() }.locate(error)
    }
}

impl FilePosition {
    fn locate(&self, error: ClientError) -> ClientError {
        error.reworded(|message| format!("{self}: {message}"))
    }
}

impl fmt::Display for FilePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

impl From<ClientError> for ApplyError {
    fn from(error: ClientError) -> Self {
        Self::Failed(error)
    }
}

impl ApplyError {
    /// Passes each mistake to `note`, and returns the error that sums them up.
    pub fn report(self, note: impl Fn(&str)) -> ClientError {
        let mistakes = match self {
            Self::Mistakes(mistakes) => mistakes,
            Self::Failed(error) => return error,
        };
        mistakes.iter().take(MISTAKES_SHOWN_MAX).for_each(|mistake| note(&mistake.message));
        let kind = match mistakes.iter().find(|mistake| mistake.lacks_permission()) {
            Some(denied) => denied.kind,
            None if mistakes.iter().all(|mistake| mistake.kind == ErrorKind::Invalid) => ErrorKind::Invalid,
            None => ErrorKind::Failed,
        };
        let rights = mistakes.iter().flat_map(|mistake| mistake.missing_rights.iter().cloned());
        let message = format!("{}; nothing is changed", counted(mistakes.len(), "problem"));
        ClientError::new(kind, message).for_lack_of(rights.take(RIGHTS_SHOWN_MAX))
    }
}

/// Whether a reassignment sets this config of a topic for as long as it runs.
fn is_throttle(config: &str) -> bool {
    config.ends_with(".replication.throttled.replicas")
}
