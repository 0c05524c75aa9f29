//! The permission of a follower that looks up its leader's offsets, or compares its last batch.

use odradek_common::ErrorCode;
use odradek_tests::client::NewTopic;
use odradek_tests::ensure_eq;
use odradek_wire::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use odradek_wire::{ListOffsetsRequest, own};

use super::*;

const TOPIC: &str = "followed";
const FOLLOWER: i32 = 2;
const CONSUMER: i32 = -1;
const DEBUGGER: i32 = -2;

/// Bob's ListOffsets. Returns the error, and whether the response has a batch's header.
fn list(cluster: &Cluster, replica_id: i32, compares: bool) -> anyhow::Result<(ErrorCode, bool)> {
    let mut partition = message!(ListOffsetsPartition { timestamp: -1 });
    partition.unknown_tagged_fields.extend(compares.then(|| own::numbers_field(own::BATCH_HEADER, [0])));
    let topic = message!(ListOffsetsTopic { name: TOPIC, partitions: vec![partition] });
    let request = message!(ListOffsetsRequest { replica_id, topics: vec![topic] });
    let response = cluster.secured().call(1, &Login::plain("bob"), 8, &request)?;
    let listed = &response.topics[0].partitions[0];
    let header = own::field(&listed.unknown_tagged_fields, own::BATCH_HEADER);
    Ok((ErrorCode::from_code(listed.error_code), header.is_some()))
}

fn wait_listed(cluster: &Cluster, replica_id: i32, compares: bool) -> anyhow::Result<()> {
    wait_for("the grant", LIMIT, || {
        ensure_eq!(list(cluster, replica_id, compares)?, (ErrorCode::None, compares));
        Ok(Some(()))
    })
}

fn with_one_record(case: fn(&Cluster) -> anyhow::Result<()>) {
    Spec::new(1, 1).secured(Security::beside_plaintext()).run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        client.produce(TOPIC, 0, &[b"first".to_vec()])?;
        case(cluster)
    });
}

/// A follower that took a refusal for "nothing to compare" would keep its fork if the permission came before its next fetch.
#[test]
fn a_client_is_no_follower_and_a_refused_comparison_never_looks_like_a_missing_batch() {
    with_one_record(|cluster| {
        let refused = (ErrorCode::ClusterAuthorizationFailed, false);
        ensure_eq!(list(cluster, FOLLOWER, true)?, refused);
        allow(cluster, [("bob", Operation::Describe, Resource::Topic(TOPIC))])?;
        wait_listed(cluster, CONSUMER, false)?;
        ensure_eq!(list(cluster, FOLLOWER, true)?, refused);

        // DESCRIBE shows no offsets beyond the high watermark, and READ only those that `topic verify` needs.
        let denied = (ErrorCode::TopicAuthorizationFailed, false);
        ensure_eq!([list(cluster, FOLLOWER, false)?, list(cluster, DEBUGGER, false)?], [denied; 2]);
        allow(cluster, [("bob", Operation::Read, Resource::Topic(TOPIC))])?;
        wait_listed(cluster, DEBUGGER, false)?;
        ensure_eq!(list(cluster, FOLLOWER, false)?, denied);
        Ok(())
    });
}

/// A follower needs the offsets when its leader's log starts beyond the end of its own.
#[test]
fn cluster_action_suffices_only_for_a_followers_lookups() {
    with_one_record(|cluster| {
        let refused = (ErrorCode::TopicAuthorizationFailed, false);
        ensure_eq!(list(cluster, FOLLOWER, false)?, refused);
        allow(cluster, [("bob", Operation::ClusterAction, Resource::Cluster)])?;
        wait_listed(cluster, FOLLOWER, true)?;
        ensure_eq!(list(cluster, FOLLOWER, false)?, (ErrorCode::None, false));
        ensure_eq!(list(cluster, CONSUMER, false)?, refused);
        Ok(())
    });
}
