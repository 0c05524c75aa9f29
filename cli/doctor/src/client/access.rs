//! Findings about a client's topics and group: their leaders, their coordinator, and the permissions for them.

use std::collections::BTreeMap;

use odradek_common::ErrorCode;
use odradek_common::security::Operation;

use super::{ClientFacts, GroupFacts, GroupState, PartitionFacts, TopicFacts};
use crate::diagnosis::Diagnosis;

const PARTITIONS_SHOWN: usize = 5;

fn allows(operations: Option<i32>, operation: Operation) -> bool {
    operations.is_none_or(|bits| bits & (1 << operation.code()) != 0)
}

pub fn judge_topic(facts: &ClientFacts, topic: &TopicFacts, out: &mut Diagnosis) {
    let word = out.word(&topic.name);
    let rights = facts.group.as_ref().map_or_else(
        || format!("--operation read,write --topic {word}"),
        |group| format!("--consumer --topic {word} --group {}", out.word(&group.name)),
    );
    let grant = format!("an administrator can allow it: `{} {rights}`", facts.grant);
    let unusable = "clients can neither write nor read it";

    match &topic.outcome {
        Ok(ErrorCode::None) => {}
        Ok(ErrorCode::TopicAuthorizationFailed) => {
            return out.error("client.permission", "this client may not describe the topic", unusable, &grant);
        }
        Ok(ErrorCode::UnknownTopicOrPartition) => {
            let effect = "consumers wait for it; a producer creates it only with auto.create.topics.enable";
            let remedy = format!("correct the name, or run `odradek topic create {word}`");
            return out.error("client.topic", "the topic does not exist", effect, &remedy);
        }
        Ok(code) => {
            let problem = format!("Metadata returns {}", code.name());
            return out.error("client.topic", &problem, unusable, "check the name, and `odradek status`");
        }
        Err(reason) => {
            let problem = format!("Metadata gets no response: {reason}");
            return out.error(
                "client.metadata",
                &problem,
                unusable,
                "try again with a longer --timeout, and read the broker's log",
            );
        }
    }

    judge_leaders(facts, topic, out);
    let [may_read, may_write] =
        [Operation::Read, Operation::Write].map(|operation| allows(topic.operations, operation));
    let rights = match (may_read, may_write) {
        _ if topic.operations.is_none() => "the broker does not report permissions",
        (true, true) => "this client may read and write",
        (true, false) => "this client may read, and not write",
        (false, true) => "this client may write, and not read",
        (false, false) => "this client may neither read nor write",
    };

    if !may_read && (!may_write || facts.group.is_some()) {
        out.error("client.permission", rights, "its requests fail with TOPIC_AUTHORIZATION_FAILED", &grant);
    } else if may_read != may_write && facts.group.is_none() {
        let (role, operation) = if may_read { ("producer", "write") } else { ("consumer", "read") };
        let remedy = format!("if it is a {role}: `{} --operation {operation} --topic {word}`", facts.grant);
        out.note("client.permission", rights, &format!("a {role} fails with TOPIC_AUTHORIZATION_FAILED"), &remedy);
    }

    out.pass("client", format!("the leaders of {} partition(s) respond; {rights}", topic.partitions.len()));
}

fn judge_leaders(facts: &ClientFacts, topic: &TopicFacts, out: &mut Diagnosis) {
    let describe = format!("`odradek topic describe {}` shows the replicas", out.word(&topic.name));
    let mut faults: BTreeMap<(String, String), Vec<i32>> = BTreeMap::new();
    for PartitionFacts { index, leader, error } in &topic.partitions {
        let fault = match (*leader, *error) {
            (_, ErrorCode::ListenerNotFound) => {
                ("the leader lacks this listener".to_owned(), "give all brokers the same listener names".to_owned())
            }
            (None, _) => ("no broker leads".to_owned(), format!("start the missing brokers; {describe}")),
            (Some(leader), _) if !facts.reaches(leader) => (
                format!("this client cannot reach the leader, broker {leader}"),
                "fix the network path to that broker".to_owned(),
            ),
            // REPLICA_NOT_AVAILABLE concerns a follower, and does not affect the client.
            (_, ErrorCode::None | ErrorCode::ReplicaNotAvailable) => continue,
            (Some(leader), error) => (
                format!("the address of the leader, broker {leader}, returns {}", error.name()),
                format!("if this persists, check that the address leads to this broker alone; {describe}"),
            ),
        };
        faults.entry(fault).or_default().push(*index);
    }

    for ((problem, remedy), mut partitions) in faults {
        partitions.sort_unstable();
        let shown: Vec<String> = partitions.iter().take(PARTITIONS_SHOWN).map(i32::to_string).collect();
        let more = if partitions.len() > PARTITIONS_SHOWN { ", ..." } else { "" };
        let problem = format!(
            "{} of {} partitions ({}{more}): {problem}",
            partitions.len(),
            topic.partitions.len(),
            shown.join(", ")
        );
        out.error("client.leader", &problem, "writes and reads of these partitions time out", &remedy);
    }
}

pub fn judge_group(facts: &ClientFacts, group: &GroupFacts, out: &mut Diagnosis) {
    let grant =
        format!("an administrator can allow it: `{} --operation read --group {}`", facts.grant, out.word(&group.name));
    let effect = "consumers cannot join the group or commit offsets";
    let brokers = facts.advertised.len();
    let reaches_all = facts.advertised.iter().all(|(broker, _)| facts.reaches(*broker));

    match group.state {
        GroupState::Coordinated { broker, operations } if allows(operations, Operation::Read) => {
            out.pass("client", format!("broker {broker} coordinates it"));
        }
        GroupState::Coordinated { .. } | GroupState::Denied => {
            out.error("client.permission", "this client may not use the group", effect, &grant);
        }
        GroupState::NoOffsetsTopic { replication_factor: Some(factor) } if factor > brokers => out.error(
            "client.coordinator",
            &format!("__consumer_offsets cannot be created: offsets.topic.replication.factor is {factor}, and {brokers} broker(s) serve"),
            effect,
            "start more brokers, or remove this config from the brokers' files",
        ),
        GroupState::NoOffsetsTopic { .. } => out.note(
            "client.coordinator",
            "no group has a coordinator yet, because __consumer_offsets does not exist",
            "the first consumer creates that topic, and waits for it briefly",
            "run this check again after a consumer has started",
        ),
        GroupState::Unknown if reaches_all => out.warning(
            "client.coordinator",
            "no broker coordinates the group, and this client may not look at __consumer_offsets",
            &format!("unless no group has been used in this cluster yet, {effect}"),
            "run this check again after a consumer has started, or as an administrator",
        ),
        GroupState::NoCoordinator | GroupState::Unknown => out.error(
            "client.coordinator",
            "no broker that this client reaches coordinates the group",
            effect,
            "fix the network path to all brokers; `odradek topic describe __consumer_offsets` shows partitions without a leader",
        ),
    }
}
