//! The permission of a follower that compares its last batch with its leader's.

use odradek_common::ErrorCode;
use odradek_tests::client::NewTopic;
use odradek_tests::ensure_eq;
use odradek_wire::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use odradek_wire::{ListOffsetsRequest, own};

use super::*;

const TOPIC: &str = "compared";

/// Bob's ListOffsets. Returns the error, and whether the response has a batch's header.
fn list(cluster: &Cluster, compares: bool) -> anyhow::Result<(ErrorCode, bool)> {
    let mut partition = message!(ListOffsetsPartition { timestamp: -1 });
    partition.unknown_tagged_fields.extend(compares.then(|| own::numbers_field(own::BATCH_HEADER, [0])));
    let topic = message!(ListOffsetsTopic { name: TOPIC, partitions: vec![partition] });
    let request = message!(ListOffsetsRequest { replica_id: 2, topics: vec![topic] });
    let response = cluster.secured().call(1, &Login::plain("bob"), 8, &request)?;
    let listed = &response.topics[0].partitions[0];
    let header = own::field(&listed.unknown_tagged_fields, own::BATCH_HEADER);
    Ok((ErrorCode::from_code(listed.error_code), header.is_some()))
}

/// A follower that took a refusal for "nothing to compare" would keep its fork if the permission came before its next fetch.
#[test]
fn a_refused_comparison_never_looks_like_a_missing_batch() {
    Spec::new(1, 1).secured(Security::beside_plaintext()).run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        client.produce(TOPIC, 0, &[b"first".to_vec()])?;
        let wait_listed = |compares| {
            wait_for("the grant", LIMIT, || {
                ensure_eq!(list(cluster, compares)?, (ErrorCode::None, compares));
                Ok(Some(()))
            })
        };
        let refused = (ErrorCode::ClusterAuthorizationFailed, false);
        ensure_eq!(list(cluster, false)?, (ErrorCode::TopicAuthorizationFailed, false));
        ensure_eq!(list(cluster, true)?, refused);

        allow(cluster, [("bob", Operation::Describe, Resource::Topic(TOPIC))])?;
        wait_listed(false)?;
        ensure_eq!(list(cluster, true)?, refused);

        allow(cluster, [("bob", Operation::ClusterAction, Resource::Cluster)])?;
        wait_listed(true)
    });
}
