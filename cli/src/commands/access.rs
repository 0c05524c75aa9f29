//! The steps that surround most commands on a cluster: validating the addresses, printing the cluster's name before a
//! destructive change, and adding suggestions to errors.

use std::io::IsTerminal;
use std::time::Duration;

use odradek_client::error::{ClientError, MissingName};
use odradek_client::text::names::suggestion;
use odradek_common::ErrorCode;
use odradek_common::security::NodeKind;
use odradek_operations::cluster::identity::wrong_port;
use odradek_operations::cluster::{selection, separate};
use odradek_terminal::output;

use super::Context;
use crate::args::cluster::ClusterCommand;
use crate::args::mirror::{MirrorCommand, MirrorPromoteArgs, MirrorResumeArgs};
use crate::args::remote::RemoteCommand;
use crate::args::strays::{StraysArgs, StraysCommand};
use crate::args::{
    AclCommand, BalanceArgs, BalanceCommand, BrokerCommand, Command, ConfigCommand, ElectCommand, GroupCommand,
    LossCommand, QuorumCommand, QuotaCommand, ReassignCommand, TokenCommand, TopicCommand, TxnCommand, UserCommand,
};

/// How long the lookup of similar topic or group names may delay an error message.
const SUGGESTION_MAX: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CommandEffect {
    /// Only reads, or produces or consumes records.
    Harmless,
    Changes,
    /// Can do lasting harm, for example by deleting records or offsets, removing a broker, or revoking access.
    Destroys,
}

/// Describes how a command uses the cluster, which determines the checks that run before the command.
pub struct ClusterAccess {
    needs_only_brokers: bool,
    /// True if the command reports the cluster's health (`odradek status`). The report is only meaningful if all
    /// bootstrap addresses belong to one cluster.
    is_verdict: bool,
    effect: CommandEffect,
}

impl ClusterAccess {
    /// Returns how `command` uses the cluster, or `None` if it needs no cluster, connects to one in its own way, or
    /// must work while only part of one is reachable.
    pub fn of(command: &Command) -> Option<Self> {
        use Command::*;
        let needs_only_brokers = match command {
            Profile(_) | Storage(_) | Adopt(_) | Log(_) | Completions { .. } | Complete { .. } | Report(_) => {
                return None;
            }
            Quorum(QuorumCommand::Recover(_)) | Schema(_) | Login(_) | Logout => return None,
            Console { .. } | Cert(_) | Dev(_) | Doctor(_) | Container(_) | Pod(_) | Manual(_) => return None,
            User(_) | Acl(_) | Whoami | Quota(_) | Token(_) => true,
            Produce(_) | Consume(_) | Dlq(_) | Perf(_) | Records(_) | Txn(_) | Top(_) => true,
            Topic(TopicCommand::Offsets { .. } | TopicCommand::Producers { .. } | TopicCommand::Copy(_)) => true,
            Broker(BrokerCommand::LogDirs { .. }) | Config(ConfigCommand::Get { .. }) => true,
            Group(GroupCommand::Lag(_) | GroupCommand::Why { .. } | GroupCommand::Delayed { .. }) => true,
            Status(_) | Changes(_) | Undo(_) | Topic(_) | Config(_) | Broker(_) | Group(_) | Elect(_) | Reassign(_)
            | Remote(_) | Quorum(_) | Cluster(_) | Mirror(_) | Loss(_) | Balance(_) => false,
        };
        Some(Self { needs_only_brokers, is_verdict: matches!(command, Status(_)), effect: effect(command) })
    }

    pub async fn run(
        self,
        context: &Context,
        command: impl Future<Output = Result<(), ClientError>>,
    ) -> Result<(), ClientError> {
        let addresses = context.target()?.addresses;
        let (role, first_contact) =
            if addresses.controllers.is_empty() || self.needs_only_brokers && !addresses.brokers.is_empty() {
                (NodeKind::Broker, &addresses.brokers)
            } else {
                (NodeKind::Controller, &addresses.controllers)
            };

        // The addresses are probed concurrently, so that a wrong port or security protocol is reported without waiting
        // for the timeout.
        let prepared = async {
            self.prepare(context).await?;
            command.await
        };
        let result = tokio::select! {
            biased;
            result = prepared => result,
            error = wrong_port(&context.world, role, first_contact) => Err(error),
        };

        match result {
            Ok(()) => Ok(()),
            Err(error) => Err(with_suggestion(&context.within(SUGGESTION_MAX), &error).await.unwrap_or(error)),
        }
    }

    async fn prepare(&self, context: &Context) -> Result<(), ClientError> {
        let is_change = self.effect >= CommandEffect::Changes;
        if is_change || !self.needs_only_brokers {
            context.check_cluster(is_change).await?;
        }
        if self.is_verdict {
            Box::pin(separate::check(context)).await?;
        }
        if self.needs_only_brokers {
            context.brokers().await?;
        }

        // A script that gives addresses knows its cluster, and may treat any line on standard error as a failure.
        let target = context.target()?;
        let is_watched = || std::io::stderr().is_terminal() || super::question::is_due(false);
        if self.effect == CommandEffect::Destroys && (target.profile.is_some() || is_watched()) {
            output::note(&format!("on cluster {}", target.label()));
        }
        Ok(())
    }
}

/// Classifies a command. The match has no `_` arm, so that a new top-level command cannot become harmless by omission.
fn effect(command: &Command) -> CommandEffect {
    use Command::*;
    use CommandEffect::{Changes as Change, Destroys, Harmless};
    let destroys_if = |is_executed: bool, otherwise| if is_executed { Destroys } else { otherwise };
    match command {
        Topic(TopicCommand::Delete(_) | TopicCommand::Alter(_))
        | Group(GroupCommand::Delete { .. } | GroupCommand::DeleteOffsets { .. } | GroupCommand::ResetOffsets(_))
        | Broker(BrokerCommand::Unregister { .. } | BrokerCommand::Fence { .. } | BrokerCommand::Decommission(_))
        | Config(ConfigCommand::Set { .. } | ConfigCommand::Unset { .. })
        | Reassign(ReassignCommand::Run(_))
        | Quorum(QuorumCommand::Remove(_) | QuorumCommand::Move(_) | QuorumCommand::Recover(_))
        | Txn(TxnCommand::Abort(_) | TxnCommand::Fence { .. })
        | User(UserCommand::Delete { .. })
        | Token(TokenCommand::Expire { .. })
        | Mirror(MirrorCommand::Delete { .. })
        | Records(_) => Destroys,

        Quorum(QuorumCommand::Features(features)) => destroys_if(!features.is_read(), Harmless),
        Broker(BrokerCommand::Strays(StraysArgs { command })) => match command {
            Some(StraysCommand::Remove(remove)) => destroys_if(remove.selection.execute, Change),
            Some(StraysCommand::Adopt(_)) => Change,
            None => Harmless,
        },
        Mirror(
            MirrorCommand::Promote(MirrorPromoteArgs { mode, .. })
            | MirrorCommand::Resume(MirrorResumeArgs { mode, .. })
            | MirrorCommand::Failover { mode, .. }
            | MirrorCommand::Reverse { mode, .. },
        ) => destroys_if(mode.execute, Change),
        Mirror(command) if command.is_read() => Harmless,
        Elect(ElectCommand::Unclean(unclean)) => destroys_if(!unclean.dry_run, Change),
        Undo(undo) => destroys_if(undo.execute, Harmless),
        Acl(AclCommand::Revoke(revoke)) => destroys_if(revoke.execute, Harmless),
        Acl(AclCommand::Deny(deny)) => destroys_if(!deny.dry_run, Change),
        Loss(LossCommand::GiveUp { flags, .. }) => destroys_if(!flags.dry_run, Harmless),
        Remote(RemoteCommand::TakeOver(take_over)) => destroys_if(take_over.execute, Harmless),
        Remote(RemoteCommand::DiscardNewer(discard)) => destroys_if(discard.execute, Harmless),
        Cluster(ClusterCommand::Apply(apply)) if apply.dry_run || apply.check => Harmless,
        Cluster(ClusterCommand::Apply(apply)) => destroys_if(apply.yes || !apply.prune.is_empty(), Change),
        Cluster(ClusterCommand::Roll(roll)) => destroys_if(!roll.dry_run, Harmless),
        Cluster(ClusterCommand::Restore(restore)) => destroys_if(!restore.dry_run, Harmless),

        Topic(TopicCommand::Create(_) | TopicCommand::Undelete(_))
        | Broker(BrokerCommand::Unfence { .. } | BrokerCommand::Recommission { .. } | BrokerCommand::Maintenance(_))
        | Balance(BalanceArgs { command: Some(BalanceCommand::Pause { .. } | BalanceCommand::Resume) })
        | Reassign(ReassignCommand::Cancel(_) | ReassignCommand::Disk(_) | ReassignCommand::Throttle { .. })
        | Group(GroupCommand::RemoveMembers { .. })
        | Quorum(QuorumCommand::Add(_))
        | User(UserCommand::Create { .. } | UserCommand::Password(_))
        | Acl(AclCommand::Grant(_))
        | Quota(QuotaCommand::Set { .. } | QuotaCommand::Remove { .. })
        | Token(TokenCommand::Create(_) | TokenCommand::Renew { .. })
        | Loss(LossCommand::Ack { .. })
        | Mirror(_)
        | Elect(ElectCommand::Preferred(_)) => Change,

        Topic(TopicCommand::List(_) | TopicCommand::Describe { .. } | TopicCommand::Offsets { .. })
        | Topic(TopicCommand::Producers { .. } | TopicCommand::Verify { .. } | TopicCommand::Copy(_))
        | Group(GroupCommand::List(_) | GroupCommand::Lag(_) | GroupCommand::Why { .. } | GroupCommand::Describe(_))
        | Group(GroupCommand::Delayed { .. } | GroupCommand::Members { .. })
        | Broker(BrokerCommand::List | BrokerCommand::Describe { .. })
        | Broker(BrokerCommand::LogDirs { .. } | BrokerCommand::Wait { .. })
        | Config(ConfigCommand::List { .. } | ConfigCommand::Get { .. })
        | Txn(TxnCommand::List(_) | TxnCommand::Describe { .. } | TxnCommand::FindHanging(_))
        | Reassign(ReassignCommand::Plan(_) | ReassignCommand::Watch { .. } | ReassignCommand::List { .. })
        | Balance(BalanceArgs { command: None | Some(BalanceCommand::Status) })
        | Loss(LossCommand::List { .. } | LossCommand::Show { .. })
        | Remote(RemoteCommand::Verify(_))
        | Quorum(QuorumCommand::Status)
        | Cluster(ClusterCommand::Export(_) | ClusterCommand::Backup(_) | ClusterCommand::Diff(_))
        | User(UserCommand::List | UserCommand::Describe { .. })
        | Acl(AclCommand::List(_) | AclCommand::Check(_))
        | Quota(QuotaCommand::List | QuotaCommand::Check { .. })
        | Token(TokenCommand::List { .. }) => Harmless,
        Status(_) | Changes(_) | Top(_) | Whoami | Produce(_) | Consume(_) | Dlq(_) | Perf(_) => Harmless,

        // These commands have no `ClusterAccess`.
        Profile(_) | Storage(_) | Adopt(_) | Log(_) | Completions { .. } | Complete { .. } | Report(_) => Harmless,
        Schema(_) | Login(_) | Logout | Console { .. } | Cert(_) | Dev(_) | Doctor(_) => Harmless,
        Container(_) | Pod(_) | Manual(_) => Harmless,
    }
}

/// Returns an authorization error if the caller is not authorized to describe the topic `name`. Topic listings omit
/// such topics, so only a Metadata request for that name reveals the missing permission.
async fn hidden_topic(context: &Context, name: &str) -> Option<ClientError> {
    let metadata = context.brokers().await.ok()?.metadata(Some(&[name])).await.ok()?;
    let code = ErrorCode::from_code(metadata.topics.first()?.error_code);
    (code == ErrorCode::TopicAuthorizationFailed).then(|| ClientError::kafka(code, name, None))
}

/// Improves the error for a missing topic or group, by suggesting similar names or reporting a missing permission.
/// Returns `None` if there is nothing to add.
async fn with_suggestion(context: &Context, error: &ClientError) -> Option<ClientError> {
    let mut admin = context.admin().ok()?;
    let (noun, name, names) = match error.missing.as_ref()? {
        MissingName::Topic(name) => {
            if let Some(denied) = hidden_topic(context, name).await {
                return Some(denied);
            }
            let topics = selection::all_topics(&mut admin, name.starts_with('_')).await.ok()?;
            ("topic", name, topics.into_iter().map(|topic| topic.name).collect())
        }
        MissingName::Group(name) => ("group", name, selection::all_groups(&mut admin).await.ok()?),
    };
    Some(ClientError::new(error.kind, format!("there is no {noun} {name}; {}", suggestion(name, names)?)))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::CommandEffect::{Changes, Destroys, Harmless};
    use crate::args::Args;

    #[test]
    fn a_command_that_discards_records_or_revokes_access_is_destructive() {
        for (line, expected) in [
            ("loss give-up orders:3", Destroys),
            ("loss give-up orders:3 --dry-run", Harmless),
            ("remote discard-newer --config broker.properties --execute", Destroys),
            ("remote discard-newer --config broker.properties", Harmless),
            ("acl deny alice --producer --topic orders", Destroys),
            ("acl grant alice --producer --topic orders", Changes),
            ("token expire abc", Destroys),
        ] {
            let command = Args::parse_from(format!("odradek {line}").split(' ')).command;
            assert_eq!(super::effect(&command), expected, "{line}");
        }
    }
}
