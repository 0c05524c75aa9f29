//! Describes a mirror before it exists: what it will copy, what it cannot, and what the source must allow.
//!
//! The preview runs the decisions of a real mirror on a copy of the decider, so it has no rules of its own.

mod tiered;

use std::collections::BTreeSet;

use odradek_client::kafka::BrokerClient;
use odradek_client::kafka::log_dirs::ReplicaSizes;
use odradek_client::text::some_of;
use odradek_common::{ApiError, ErrorCode};
use odradek_controller_core::mirrors::{SourceAccess, SourceTopic};
use odradek_controller_core::{Context, Decider};
use odradek_metadata::mirrors::{Mirror, MirrorEntries, MirrorId, NamePatterns};
use odradek_metadata::schema_registry::SCHEMAS_TOPIC;
use odradek_operations::cluster::users;
use odradek_proto::admin::{CreateMirrorResponse, MirrorRemark, PlannedMirrorTopic, SourceGrant};
use odradek_wire::ListGroupsRequest;

use super::reconcile::{FollowDecision, by_decision, names_of};
use super::remarks::{MirrorRemarks, on_topic, remark};
use super::source::{SourceError, SourceReader, SourceState, by_name};
use super::status::count;
use super::{MirrorManager, SOURCE_TIMEOUT};

/// The maximum number of times that a decision is repeated in one dry run, enough for 10,000 ACLs. It is bounded
/// because heartbeats wait for the whole dry run.
const REHEARSALS_MAX: usize = 6;

impl MirrorManager {
    pub async fn preview(&self, mirror: &Mirror) -> Result<CreateMirrorResponse, ApiError> {
        let client = &mut self.source(mirror).await?;
        let SourceState { topics, group_configs, access: SourceAccess { acls, quotas }, mut remarks, .. } =
            SourceReader { client, mirror }.read(&self.local()).await?;
        let for_groups = &mut client.sibling();
        let (planned, group_count) =
            futures::join!(sized(client, mirror, &topics), group_count(for_groups, &mirror.groups));
        let mut response = CreateMirrorResponse {
            source_cluster_id: mirror.source_cluster_id.to_string(),
            topics: planned?,
            group_count,
            grants: grants(mirror),
            ..Default::default()
        };

        remarks.notes.extend(hidden_schemas_note(client, mirror).await?);
        remarks.notes.extend(users_note(client).await);

        let names = names_of(&topics);
        for topics in by_decision(topics) {
            self.rehearse(mirror, &mut remarks, move |copy, context, id| {
                copy.follow_source_topics(context, id, &topics)
            })
            .await?;
        }
        if let Some(acls) = acls {
            let set = self.rehearse(mirror, &mut remarks, move |copy, context, id| {
                copy.follow_source_acls(context, id, &acls, &names)
            });
            response.acl_count = set.await?.map(|entries| count(entries.acls.len()));
        }
        self.rehearse(mirror, &mut remarks, move |copy, context, id| {
            copy.follow_source_groups(context, id, &group_configs)
        })
        .await?;
        if let Some(quotas) = quotas {
            let set = self.rehearse(mirror, &mut remarks, move |copy, context, id| {
                copy.follow_source_quotas(context, id, &quotas)
            });
            response.quota_count = set.await?.map(|entries| count(entries.quotas.len()));
        }

        let hindered = BTreeSet::from_iter(remarks.problems.iter().map(|problem| &problem.topic));
        response.topics.retain(|topic| !hindered.contains(&topic.name));
        response.skipped_topics = hindered.into_iter().filter(|topic| !topic.is_empty()).cloned().collect();
        response.notes = [remarks.problems, remarks.notes].concat();
        Ok(response)
    }

    /// Creates the mirror in a dry run, and repeats the decision `follow` until it changes nothing. Returns the ACLs
    /// and quotas that the mirror has then set, or `None` if `REHEARSALS_MAX` repetitions were not enough.
    async fn rehearse(
        &self,
        mirror: &Mirror,
        remarks: &mut MirrorRemarks,
        follow: impl Fn(&mut Decider, &mut Context<'_>, MirrorId) -> FollowDecision + Send + 'static,
    ) -> Result<Option<MirrorEntries>, ApiError> {
        let wanted = mirror.clone();
        let decided = self.decide(mirror, move |decider, context, _| {
            decider.dry_run(|copy| {
                let outcome = copy.create_mirror(context, wanted, &[]).response.and_then(|id| {
                    let is_settled = (0..REHEARSALS_MAX).any(|_| follow(copy, context, id).records.is_empty());
                    let left_out = follow(copy, context, id).response?;
                    Ok((
                        left_out,
                        copy.image().mirror(id).filter(|_| is_settled).map(|created| created.entries.clone()),
                    ))
                });
                copy.answer(outcome)
            })
        });
        let (left_out, entries) = decided.await?;
        remarks.add_left_out(mirror, left_out);
        Ok(entries)
    }
}

async fn sized(
    client: &mut BrokerClient,
    mirror: &Mirror,
    topics: &[SourceTopic],
) -> Result<Vec<PlannedMirrorTopic>, SourceError> {
    let metadata = SourceReader { client, mirror }.metadata(None).await?;
    let sizes = ReplicaSizes::fetch(client).await;
    let listed = by_name(&metadata);
    let bytes = |name: &str| {
        listed.get(name)?.partitions.iter().try_fold(0_i64, |sum, partition| {
            sum.checked_add_unsigned(sizes.largest(&partition.replica_nodes, name, partition.partition_index)?)
        })
    };

    let planned = |topic: &SourceTopic| PlannedMirrorTopic {
        name: topic.name.clone(),
        partitions: topic.partitions,
        bytes: bytes(&topic.name),
        tiered_offsets: (!tiered::is_tiered(topic)).then_some(0),
        tiered_bytes: (!tiered::is_tiered(topic)).then_some(0),
    };
    let mut planned = Vec::from_iter(topics.iter().map(planned));
    tiered::estimate(&client.world, metadata.clone(), &mut planned).await;
    Ok(planned)
}

async fn group_count(client: &mut BrokerClient, patterns: &NamePatterns) -> Option<i32> {
    let lists = client.call_all(SOURCE_TIMEOUT / 2, (0, 3), &ListGroupsRequest::default()).await;
    let is_complete = lists.len() == client.addresses.len() && lists.values().all(|list| list.error_code == 0);
    let names = lists.values().flat_map(|list| &list.groups).map(|group| group.group_id.as_str());
    is_complete.then(|| count(BTreeSet::from_iter(names.filter(|name| patterns.matches(name))).len()))
}

async fn users_note(client: &mut BrokerClient) -> Option<MirrorRemark> {
    let known = match users::list(client).await {
        Ok(users) if users.is_empty() => return None,
        Ok(users) => format!(" ({})", some_of(users.keys())),
        Err(_) => String::new(),
    };
    let message = format!("SCRAM users{known} and delegation tokens are not copied: no API exports SCRAM keys");
    Some(remark("users", message, "create the users here with `odradek user create`"))
}

/// Returns a note if the mirror may not describe `_schemas`. The source omits such topics from its list, so the topic's
/// absence does not prove that it has no schema registry.
async fn hidden_schemas_note(client: &mut BrokerClient, mirror: &Mirror) -> Result<Option<MirrorRemark>, SourceError> {
    let metadata = SourceReader { client, mirror }.metadata(Some(&[SCHEMAS_TOPIC])).await?;
    let code = by_name(&metadata).get(SCHEMAS_TOPIC).map(|topic| ErrorCode::from_code(topic.error_code));
    let message = format!(
        "topic {SCHEMAS_TOPIC} is not copied, as the mirror may not describe it; if the source has a schema registry, records may \
         name schemas that this cluster lacks"
    );
    let remedy =
        "let the mirror read it and select it with --topics, or run `odradek schema import` with the source's registry";
    Ok((code == Some(ErrorCode::TopicAuthorizationFailed))
        .then(|| on_topic(SCHEMAS_TOPIC, remark("skipped", message, remedy))))
}

fn grants(mirror: &Mirror) -> Vec<SourceGrant> {
    let grant = |kind: &str, (name, is_prefix): (&str, bool), operations: &[&str], purpose: &str| SourceGrant {
        resource_type: kind.to_owned(),
        resource_name: name.to_owned(),
        is_prefix,
        operations: operations.iter().copied().map(str::to_owned).collect(),
        purpose: purpose.to_owned(),
    };
    let topics =
        covering(&mirror.topics).map(|name| grant("topic", name, &["Read", "DescribeConfigs"], "records and configs"));
    let groups = covering(&mirror.groups)
        .map(|name| grant("group", name, &["Describe", "DescribeConfigs"], "committed offsets and configs"));
    let acls =
        mirror.copies_acls.then(|| grant("cluster", ("", false), &["Describe"], "ACLs, and the sizes of topics"));
    let quotas = mirror.copies_quotas.then(|| grant("cluster", ("", false), &["DescribeConfigs"], "quotas"));
    topics.chain(groups).chain(acls).chain(quotas).collect()
}

/// Returns the narrowest ACL resource names that cover `patterns`, each with whether it is a prefix.
fn covering(patterns: &NamePatterns) -> impl Iterator<Item = (&str, bool)> {
    let resources = patterns.texts().map(|text| match text.split_once(['*', '?']) {
        None => (text.as_str(), false),
        Some(("", _)) => ("*", false),
        Some((prefix, _)) => (prefix, true),
    });
    BTreeSet::from_iter(resources).into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_needs_an_acl_for_the_text_before_its_first_wildcard() {
        let patterns = NamePatterns::new(["orders", "shop.*", "shop.?u", "*-log"]);
        assert_eq!(Vec::from_iter(covering(&patterns)), [("*", false), ("orders", false), ("shop.", true)]);
    }
}
