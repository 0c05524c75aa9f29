//! Completes the error of a refused connection, login or permission with its remedy.
//!
//! A broker's error names only a kind of resource. The command line has the names, so the suggested grant follows from it. An
//! operation whose permissions depend on the cluster's state names the missing ones itself.

use odradek_client::access::rights::grant_flags;
use odradek_client::error::{ClientError, Denial, ErrorKind};
use odradek_terminal::output::quote;

use super::Context;
use super::report::ReportCommand;
use crate::args::cluster::{BackupArgs, BackupPart, BackupSource, ClusterCommand};
use crate::args::mirror::MirrorCommand;
use crate::args::records::{DlqCommand, DlqReplayArgs};
use crate::args::{
    AclCommand, BrokerCommand, Command, ConfigCommand, ConfigOwner, ConfigOwnerKind, GroupCommand, PerfCommand,
    QuorumCommand, QuotaCommand, ReassignCommand, RecordsCommand, TokenCommand, TopicCommand, TxnCommand, UserCommand,
};

/// The rights of the commands that survey a whole cluster.
pub const OBSERVER: &str = "--observer --cluster --topic '*' --group '*' --transactional-id '*'";
const GRANT: &str = "odradek acl grant";

/// `grant` has the flags of `odradek acl grant`, and `flag` names the client settings. The result is no denial any more, so it gets
/// no second remedy.
pub fn explain(context: &Context, error: ClientError, grant: &str, flag: &str) -> ClientError {
    let path = context.client_settings().map(|settings| settings.path.display());
    let remedy = match (error.denial(), path) {
        (None, _) => return error,
        (Some(Denial::Permission), _) => {
            let known = Some(grant_flags(&error.missing_rights)).filter(|grants| !grants.is_empty());
            let grants = known.unwrap_or_else(|| vec![grant.to_owned()]);
            let commands = Vec::from_iter(grants.iter().map(|grant| format!("`{}`", command(context, grant))));
            format!("an administrator can allow it: {}", commands.join(" and "))
        }
        (Some(_), Some(path)) => format!("the settings are in {path} ({flag})"),
        (Some(_), None) => format!("give the cluster's client.properties with {flag} FILE"),
    };
    ClientError::failed(format!("{}; {remedy}", error.message.trim_end_matches('.')))
}

/// The error of a command whose items have failed with these errors of Kafka. If one was denied, the error gets its remedy too.
pub fn of_items<'a>(errors: impl IntoIterator<Item = &'a str>, message: String) -> ClientError {
    let is_denied = errors.into_iter().any(|name| ErrorKind::of_name(name) == ErrorKind::Denied(Denial::Permission));
    if is_denied { ClientError::denied(Denial::Permission, message) } else { ClientError::failed(message) }
}

/// The command that grants these rights to the user of the context.
pub fn command(context: &Context, grant: &str) -> String {
    let is_anonymous = context.client_settings().is_none_or(|settings| !settings.security.has_identity());
    let user = match context.user() {
        Some(user) => super::acl::word_for(&format!("User:{user}")),
        None if is_anonymous => "ANONYMOUS".to_owned(),
        None => "USER".to_owned(),
    };
    format!("{GRANT} {user} {grant}")
}

/// The flags of `odradek acl grant` that allow a command.
pub fn needed_grant(command: &Command) -> String {
    let cluster = |operations: &str| format!("--operation {operations} --cluster");
    match command {
        Command::Produce(produce) => format!("--producer {}", topics([produce.topic()])),
        Command::Perf(PerfCommand::Produce(perf)) => format!("--producer {}", topics([&perf.topic])),
        Command::Perf(PerfCommand::Consume(perf)) => format!("--operation read {}", topics([&perf.topic])),
        Command::Perf(PerfCommand::E2e(perf)) => format!("--operation read,write {}", topics([&perf.topic])),
        Command::Consume(consume) => match consume.group.as_ref().or(consume.share.as_ref()) {
            Some(group) => format!("--consumer {} {}", topics(consume.topics()), named("group", [group])),
            None => format!("--operation read {}", topics(consume.topics())),
        },
        Command::Dlq(DlqCommand::Replay(DlqReplayArgs { group, execute: true, .. })) => {
            format!(
                "--operation describe-configs,read,write {} --topic DLQ_TOPIC --topic TOPIC",
                named("group", [group])
            )
        }
        Command::Dlq(
            DlqCommand::Replay(DlqReplayArgs { group, .. })
            | DlqCommand::Show { group, .. }
            | DlqCommand::List { group: Some(group), .. },
        ) => format!("--operation describe-configs,read {} --topic DLQ_TOPIC --topic TOPIC", named("group", [group])),
        Command::Records(RecordsCommand::Delete(delete)) => format!("--operation delete {}", topics([&delete.topic])),
        Command::Schema(schema) => super::schema::needed_grant(&schema.command),
        Command::Topic(command) => of_topic(command),
        Command::Group(command) => of_group(command),
        Command::Config(ConfigCommand::Get { of, .. }) => format!("--observer {}", owner(of)),
        Command::Config(ConfigCommand::Set { of, .. } | ConfigCommand::Unset { of, .. }) => {
            format!("--operation describe,alter-configs {}", owner(of))
        }
        Command::Txn(TxnCommand::Describe { ids }) => {
            format!("--operation describe {}", named("transactional-id", ids))
        }
        Command::Txn(TxnCommand::Fence { ids, .. }) => format!("--transactional {}", named("transactional-id", ids)),
        Command::Txn(TxnCommand::FindHanging(find)) => {
            format!("--operation read {} --transactional-id '*' --operation describe", topics(&find.topic))
        }
        Command::Txn(TxnCommand::Abort(abort)) => {
            format!("--operation alter,read --cluster {}", topics([&abort.topic]))
        }
        Command::Undo(undo) if undo.execute => {
            "--operation describe,alter-configs,read --cluster --topic TOPIC --group GROUP".to_owned()
        }
        Command::Broker(BrokerCommand::List | BrokerCommand::Describe { .. } | BrokerCommand::LogDirs { .. })
        | Command::Broker(BrokerCommand::Wait { .. })
        | Command::Quorum(QuorumCommand::Status)
        | Command::Acl(AclCommand::List(_) | AclCommand::Check(_))
        | Command::User(UserCommand::List | UserCommand::Describe { .. })
        | Command::Quota(QuotaCommand::List | QuotaCommand::Check { .. })
        | Command::Report(ReportCommand::Wait { .. }) => "--observer --cluster".to_owned(),
        Command::Quorum(QuorumCommand::Features(features)) if features.is_read() => "--observer --cluster".to_owned(),
        Command::Broker(BrokerCommand::Strays(strays)) if strays.command.is_none() => "--observer --cluster".to_owned(),
        Command::Broker(BrokerCommand::Strays(_)) => cluster("alter,create"),
        Command::Quorum(QuorumCommand::Recover(_)) => cluster("alter,cluster-action"),
        Command::Mirror(MirrorCommand::Verify { selection, .. }) => {
            format!("--operation describe,read --cluster {}", topics(&selection.topics))
        }
        Command::Mirror(command) if command.is_read() => "--observer --cluster --topic '*' --group '*'".to_owned(),
        Command::Acl(_) | Command::User(_) | Command::Quorum(_) | Command::Mirror(_) => cluster("alter"),
        Command::Report(ReportCommand::Report(_)) => cluster("alter,describe-configs"),
        Command::Balance(balance) if matches!(balance.command, None | Some(crate::args::BalanceCommand::Status)) => {
            "--observer --cluster".to_owned()
        }
        Command::Balance(_) | Command::Broker(BrokerCommand::Maintenance(_)) => cluster("describe,alter"),
        Command::Loss(crate::args::LossCommand::Ack { .. }) => cluster("describe,alter"),
        Command::Loss(_) => "--observer --cluster".to_owned(),
        Command::Quota(_) => cluster("alter-configs"),
        Command::Report(ReportCommand::LogLevel(_)) => cluster("describe,alter-configs"),
        Command::Reassign(ReassignCommand::Plan(_) | ReassignCommand::List { .. } | ReassignCommand::Watch { .. }) => {
            "--observer --cluster --topic '*'".to_owned()
        }
        Command::Cluster(ClusterCommand::Roll(_)) => "--observer --operation alter --cluster --topic '*'".to_owned(),
        Command::Cluster(
            ClusterCommand::Backup(BackupArgs { without, .. }) | ClusterCommand::Diff(BackupSource { without, .. }),
        ) => {
            let secrets = if without.contains(&BackupPart::Secrets) { "" } else { " --operation alter" };
            format!("--observer{secrets} --cluster --topic '*' --group '*'")
        }
        Command::Cluster(ClusterCommand::Restore(_)) => "--operation all --cluster --topic '*' --group '*'".to_owned(),
        Command::Elect(_) => "--operation alter --cluster --topic '*'".to_owned(),
        Command::Broker(_) | Command::Reassign(_) => "--operation alter,alter-configs --cluster --topic '*'".to_owned(),
        Command::Token(TokenCommand::Create(create)) => {
            format!("--operation create-tokens {}", named("user-principal", &create.owner))
        }
        _ => OBSERVER.to_owned(),
    }
}

fn of_topic(command: &TopicCommand) -> String {
    let (operations, names) = match command {
        TopicCommand::Create(create) => ("create,describe", topics([&create.topic])),
        TopicCommand::Alter(alter) if alter.replication_factor.is_some() => {
            ("alter", format!("--cluster {}", topics([&alter.topic])))
        }
        TopicCommand::Alter(alter) => ("alter", topics([&alter.topic])),
        TopicCommand::Delete(delete) => ("delete", topics(&delete.topics)),
        TopicCommand::Undelete(undelete) => match &undelete.new_name {
            Some(new_name) => ("create,delete,describe,read", topics([&undelete.topic, new_name])),
            None => ("create,delete,describe", topics([&undelete.topic])),
        },
        TopicCommand::Describe { topics: names } => ("describe,describe-configs", topics(names)),
        TopicCommand::List(list) => ("describe", format!("--cluster {}", topics(&list.topics))),
        TopicCommand::Offsets { topic, .. } => ("describe", topics([topic])),
        TopicCommand::Producers { topic, .. } => ("read", topics([topic])),
        TopicCommand::Copy(copy) => ("read,describe-configs", topics([&copy.source])),
    };
    format!("--operation {operations} {names}")
}

fn of_group(command: &GroupCommand) -> String {
    let (operations, groups, of_topics) = match command {
        GroupCommand::List(list) => ("describe", named("group", &list.pattern), None),
        GroupCommand::Lag(lag) => ("describe", named("group", &lag.groups), Some(Vec::new())),
        GroupCommand::Describe(describe) => ("describe", named("group", &describe.groups.groups), Some(Vec::new())),
        GroupCommand::Why { group, .. } => ("describe", named("group", [group]), Some(Vec::new())),
        GroupCommand::Delayed { group, .. } => ("read", named("group", [group]), Some(Vec::new())),
        GroupCommand::Members { group } => ("describe", named("group", [group]), None),
        GroupCommand::RemoveMembers { group, .. } => ("read", named("group", [group]), None),
        GroupCommand::ResetOffsets(reset) => ("read", named("group", &reset.groups.groups), Some(reset.topic.clone())),
        GroupCommand::Delete { groups, .. } => ("delete", named("group", groups), None),
        GroupCommand::DeleteOffsets { group, topic, .. } => {
            ("delete,read", named("group", [group]), Some(topic.clone()))
        }
    };
    let of_topics = of_topics.map(|all| format!(" {}", topics(all.iter().map(|one| &one.topic))));
    format!("--operation {operations} {groups}{}", of_topics.unwrap_or_default())
}

fn owner(owner: &ConfigOwner) -> String {
    match owner.kind {
        ConfigOwnerKind::Topic => topics([&owner.name]),
        ConfigOwnerKind::Group => named("group", [&owner.name]),
        ConfigOwnerKind::Broker | ConfigOwnerKind::ClientMetrics => "--cluster".to_owned(),
    }
}

pub fn topics(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    named("topic", names)
}

/// A flag for each name, and for all resources without names. An ACL knows only prefixes, so a pattern ends at its first wildcard.
fn named(flag: &str, names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let word = |name: &str| name.split_once(['*', '?']).map_or(name.to_owned(), |(prefix, _)| format!("{prefix}*"));
    let flags: Vec<_> = names.into_iter().map(|name| format!("--{flag} {}", quote(&word(name.as_ref())))).collect();
    if flags.is_empty() { format!("--{flag} '*'") } else { flags.join(" ") }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::Args;

    fn grant_for(line: &str) -> String {
        needed_grant(&Args::parse_from(format!("odradek {line}").split(' ')).command)
    }

    #[test]
    fn a_grant_names_the_resources_of_the_command() {
        for (line, expected) in [
            ("produce orders", "--producer --topic orders"),
            ("consume orders --group billing", "--consumer --topic orders --group billing"),
            ("consume -f %s orders", "--operation read --topic orders"),
            ("topic delete a test-?-*", "--operation delete --topic a --topic 'test-*'"),
            ("config set broker/1 a=b", "--operation describe,alter-configs --cluster"),
            ("group lag", "--operation describe --group '*' --topic '*'"),
        ] {
            assert_eq!(grant_for(line), expected, "{line}");
        }
    }

    #[test]
    fn every_suggested_grant_is_a_valid_command() {
        let lines = "status|undo|produce t|consume t|consume t --group g|perf e2e t|records delete t --before 5|topic list|\
            topic create t|topic alter t -r 2|topic describe t|topic copy a b|group list|group delete g|group why g|\
            group delete-offsets g --topic t|config get topic/t|config get brokers|config unset group/g a|txn list|\
            txn describe x|txn fence x|txn find-hanging|broker fence 1|quorum status|elect preferred --all|log-level|\
            user delete a|acl list|quota remove --user a|token create --owner a|cluster backup f|cluster restore f|\
            cluster diff f --without secrets|cluster roll --dry-run|schema list|schema register t-value f|\
            schema delete s|schema config|schema config s --level full|schema import u";
        for line in lines.split('|') {
            let grant = format!("odradek acl grant alice {}", grant_for(line).replace('\'', ""));
            let Command::Acl(AclCommand::Grant(grant)) = Args::parse_from(grant.split(' ')).command else {
                panic!("{grant} is no grant")
            };
            grant.rights.expand(&grant.resources.patterns().expect(line)).expect(line);
        }
    }
}
