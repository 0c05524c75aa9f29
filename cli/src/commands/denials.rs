//! The permissions that each command needs, which are used to suggest an `odradek acl grant` command after an
//! authorization failure.
//!
//! A broker's error names only the type of resource. The resource names are on the command line, so the suggestion is
//! derived from the command. An operation whose permissions depend on the cluster's state reports the missing ones
//! itself.

use odradek_terminal::denials::named;
pub use odradek_terminal::denials::{command, explain, of_items, topics};

use super::report::ReportCommand;
use crate::args::cluster::{BackupArgs, BackupPart, BackupSource, ClusterCommand};
use crate::args::mirror::MirrorCommand;
use crate::args::records::{DlqCommand, DlqReplayArgs};
use crate::args::{
    AclCommand, BrokerCommand, Command, ConfigCommand, ConfigOwner, ConfigOwnerKind, GroupCommand, PerfCommand,
    QuorumCommand, QuotaCommand, ReassignCommand, RecordsCommand, TokenCommand, TopicCommand, TxnCommand, UserCommand,
};

/// The flags of `odradek acl grant` that a command needs if it inspects the whole cluster.
pub const OBSERVER: &str = "--observer --cluster --topic '*' --group '*' --transactional-id '*'";
/// Returns the flags of `odradek acl grant` to suggest for `command`. Names that the command line does not give appear
/// as placeholders or `*`, and a command without an arm of its own gets [`OBSERVER`].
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
            format!("--operation alter,read,describe --cluster {} --transactional-id '*'", topics([&abort.topic]))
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
        Command::Cluster(ClusterCommand::Apply(_)) => {
            "--operation create,alter,alter-configs --cluster --topic '*'".to_owned()
        }
        Command::Cluster(ClusterCommand::Export(_)) => "--observer --cluster --topic '*'".to_owned(),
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
        TopicCommand::Verify { topics: names, .. } => ("read", topics(names)),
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
            cluster apply f|cluster export|\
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
