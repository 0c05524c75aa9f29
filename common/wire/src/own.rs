//! Odradek's own tagged fields in Kafka's messages, for requests between its nodes and tools, and for the records of
//! internal topics. Nodes that do not know a tagged field ignore it (KIP-482). A response to a client has none unless
//! its request had one.
//!
//! These tags are a contract between nodes of different versions: never change the number or meaning of one.

use std::net::IpAddr;
use std::ops::Range;

use bytes::{BufMut as _, Bytes, BytesMut};

use crate::RawTaggedField;

/// A tag in a ListOffsets partition that looks up the age of unread records. The request lists offsets. For each, the
/// response has the timestamp of the first record at or after it that the isolation level shows, or else
/// [`NO_TIMESTAMP`], [`ALL_READ`] or [`NOT_KNOWN`]. Transaction markers and aborted records are skipped, up to a limit,
/// and the timestamp may be off by up to a second. All values are big-endian `i64`.
pub const OLDEST_UNREAD: u32 = 10_001;
/// The maximum number of [`OLDEST_UNREAD`] lookups per request, since each may have to decompress a batch. Further
/// offsets get [`NOT_KNOWN`]. The groups in [`SHARE_DELAYS`] and [`SHARE_STANDING`] count against the same limit, and
/// further groups are omitted from the response.
pub const OLDEST_UNREAD_OFFSETS_MAX: usize = 1_000;
/// A tag in a ListOffsets partition that finds fetches of deleted records. The request lists offsets. For each, the
/// response has the first offset at or after it that a client recently tried to fetch after it was deleted, or
/// [`ALL_READ`] if there is none. Only the first [`OLDEST_UNREAD_OFFSETS_MAX`] offsets are answered.
pub const REFUSED_READS: u32 = 10_090;
/// An empty tag in a ListOffsets partition that requests the deleted offsets that do not count as data loss. The
/// response has the numbers of `odradek_common::unread::HarmlessDeletions`.
pub const HARMLESS_DELETIONS: u32 = 10_091;
/// A tag in an offset commit record of `__consumer_offsets`. It holds the first offset from the commit on whose
/// deletion would be a data loss for the group.
pub const OFFSET_FIRST_DUE: u32 = 10_092;
/// A tag in DescribeGroups that requests each group's rebalance history. The response has an
/// `odradek.admin.v2.GroupHistory` under the same tag in each group that exists and that the client may describe,
/// including groups that do not use the classic protocol.
pub const HISTORY: u32 = 10_002;
/// An empty tag in a member of LeaveGroup, or in the last heartbeat of a share or streams group member. It tells that
/// an operator removes the member.
pub const MEMBER_REMOVAL: u32 = 10_017;
/// A tag in a WriteTxnMarkers marker, with the offset of the commit or abort decision in the transaction coordinator's
/// log. It is only sent together with [`MARKER_LEADER_EPOCHS`].
pub const MARKER_DECISION: u32 = 10_003;
/// A tag in each topic of a WriteTxnMarkers marker, with the expected leader epoch of each partition. A leader with
/// another epoch rejects the marker with FENCED_LEADER_EPOCH or UNKNOWN_LEADER_EPOCH.
pub const MARKER_LEADER_EPOCHS: u32 = 10_004;
/// A tag in DescribeCluster that carries a diagnostic query about a broker's or controller's process, and its result.
/// `odradek_node::diagnostics` defines both.
pub const DIAGNOSTICS: u32 = 10_005;
/// A tag in DescribeCluster that requests a broker's byte and record counters by topic and client.
pub const TRAFFIC: u32 = 10_006;
/// A tag in DescribeCluster that requests a broker's view of the controller addresses. The response has two
/// lines of comma-separated addresses: the configured controllers, and the registered ones.
pub const CONTROLLER_ADDRESSES: u32 = 10_060;
/// A tag in ApiVersions with which a super user makes the connection act on behalf of an operator from then on. It
/// holds the UTF-8 text `ADDRESS PRINCIPAL`. A broker that accepts it echoes the field. A broker without an authorizer
/// echoes it to any client, but applies it only for a controller.
pub const ON_BEHALF_OF: u32 = 10_007;
/// A tag that accompanies [`ON_BEHALF_OF`] with the names of the operator's user groups, encoded by [`texts_field`]. It
/// is echoed in the same way.
pub const ON_BEHALF_OF_GROUPS: u32 = 10_008;
/// A tag in DescribeCluster that requests the client's own identity from a broker. The response has its principal and
/// then the names of its user groups, encoded by [`texts_field`].
pub const OWN_PRINCIPALS: u32 = 10_009;
/// An empty tag in the response to [`OWN_PRINCIPALS`]. Only a cluster below record level 5 omits it.
pub const GROUPS_ACTIVE: u32 = 10_015;
/// An empty tag in Metadata. The response repeats it in each topic whose replication factor nobody chose.
pub const DEFAULT_FACTOR: u32 = 10_160;
/// A tag in a `__transaction_state` record with the previous producer epoch. From record version 1 on, it is present if
/// the same producer was given the current epoch but may have missed the response, so that a new coordinator can
/// recognise the producer's retry.
pub const TRANSACTION_LAST_EPOCH: u32 = 10_010;
/// A tag in DescribeLogDirs that requests the size of the logs that a broker keeps but does not serve. The response has
/// three numbers per directory: the bytes of deleted topics that can still be restored, the bytes of stray logs, and
/// the free bytes that the file system reserves for privileged users. Release 0.6.0 knows only the first two.
pub const UNSERVED_BYTES: u32 = 10_020;
/// A tag in DescribeLogDirs that lists the stray logs and the restorable logs of deleted topics. The response has an
/// `odradek_node::unserved::UnservedLogs` per directory.
pub const UNSERVED_LOGS: u32 = 10_021;
/// A tag in AlterReplicaLogDirs with a JSON array of the paths of stray logs that the broker should delete. The
/// response has an `odradek_node::unserved::StrayRemoval`.
pub const REMOVE_STRAYS: u32 = 10_022;
/// A tag in DescribeLogDirs that requests an `odradek.admin.v2.LogDirIntegrity` for each online directory.
pub const LOG_DIR_INTEGRITY: u32 = 10_023;
/// A tag in DescribeLogDirs that makes the broker check one segment for corruption. The request names one partition,
/// and the tag holds an offset in the segment.
///
/// Instead of directories, the response has these numbers: an error code, the offset of the next segment or -1, the
/// bytes read, 1 if the log may have been compacted or else 0, and the start and end of each corrupt range, including
/// those already known in other segments.
///
/// A request may also name several partitions, with an offset for each. The response then has a result for each, in the
/// same order, which carries the tag.
pub const CHECK_REPLICA: u32 = 10_024;
/// A tag in AlterReplicaLogDirs with an `odradek.broker.v1.RecordsToGiveUp`, which names records whose loss is
/// accepted. The response has one partition with the error code.
pub const GIVE_UP_RECORDS: u32 = 10_025;
/// A tag in a `__consumer_offsets` record that copies a committed offset to another key. It holds the position of the
/// original record in the same log, so that the copy counts as being as old as the original.
pub const OFFSET_COPIED_FROM: u32 = 10_011;
/// A tag in DescribeQuorum that requests the IDs of the brokers whose metadata has diverged from the controllers' log.
pub const DIVERGED_BROKERS: u32 = 10_030;
/// A tag in DescribeQuorum that requests the cluster's ongoing problems. The response has an
/// `odradek.admin.v2.QuorumStatusResponse` with only `node_conditions`, `open_losses`, `balance`,
/// `remote_backup_timestamp_ms`, and the `controllers` that do not vote.
pub const NODE_CONDITIONS: u32 = 10_031;
/// A tag in a ListOffsets partition that queries delayed delivery. The request lists share groups with their start
/// offsets, encoded by [`share_delays_field`].
///
/// The response has two numbers per group: the count of records known not to be due yet (-1 if the group has no delays
/// or the client may not describe it), and the due time of its first other unfinished record, encoded as for
/// [`OLDEST_UNREAD`]. If a broker sends it with a request for the log start offset, the leader also loads those share
/// partitions, and thereby detects their deleted records.
pub const SHARE_DELAYS: u32 = 10_040;
/// A tag in a ListOffsets partition that queries the queue statistics of share groups, listed as for [`SHARE_DELAYS`].
/// The response has [`SHARE_STANDING_NUMBERS`] numbers per group, in the field order of
/// `odradek.admin.v2.QueueStanding`. All are -1 for a group that the client may not describe.
pub const SHARE_STANDING: u32 = 10_041;
pub const SHARE_STANDING_NUMBERS: usize = 8;
/// A tag with the offset ranges after a share partition's start offset whose delivery is already finished, encoded by
/// [`ranges_field`].
///
/// Sent empty in a group of DescribeShareGroupOffsets or a partition of ReadShareGroupStateSummary, it requests this
/// field and [`SHARE_HELD`] for each partition. In a partition of AlterShareGroupOffsets or InitializeShareGroupState,
/// it sets the ranges.
pub const SHARE_FINISHED: u32 = 10_042;
/// A tag with the offset ranges of a share partition that are waiting to be written to the dead-letter topic, encoded
/// by [`ranges_field`].
pub const SHARE_HELD: u32 = 10_043;
/// A tag that accompanies [`SHARE_FINISHED`] and [`SHARE_HELD`] in a ReadShareGroupStateSummary response. It holds the
/// time when the state was last initialised, or when a leader's write last created a snapshot.
pub const SHARE_STATE_CREATED: u32 = 10_044;
/// A tag in a `__share_group_state` snapshot or update record that is one part of a large snapshot. It holds the number
/// of parts that follow.
pub const SHARE_SNAPSHOT_PARTS: u32 = 10_012;
/// An empty tag in an InitializeShareGroupState partition, which makes the request leave existing state unchanged.
pub const SHARE_STATE_IF_ABSENT: u32 = 10_013;
/// A tag in a streams group's topology record with the topology's description, as a versioned
/// StreamsGroupTopologyDescriptionUpdateRequest. It is empty if the description was too large.
pub const TOPOLOGY_DESCRIPTION: u32 = 10_014;
/// A tag in DescribeCluster that requests status reports for the mirrored partitions that a broker leads. It holds the
/// ID of one mirror, or is empty for all. The response has an `odradek.broker.v1.MirrorReports`.
pub const MIRROR_REPORTS: u32 = 10_050;
/// A tag in OffsetCommit and AlterShareGroupOffsets with the 16-byte ID of the mirror that copies the offsets from its
/// source cluster. The coordinator refuses to overwrite offsets that this cluster's own clients have committed since
/// mirroring began.
pub const MIRROR_COMMIT: u32 = 10_051;
/// An empty tag in an offset commit record of `__consumer_offsets`, which marks it as committed by a mirror rather than
/// by a client.
pub const OFFSET_MIRRORED: u32 = 10_052;
/// An empty tag in a consumer's Fetch that requests the empty batches too, which are otherwise left out. They tell of
/// lost records and of removed transaction markers.
pub const EMPTY_BATCHES: u32 = 10_053;
/// A tag in a partition of a Fetch response to a follower, with a compaction horizon. If the records skip offsets
/// before it, compaction on the leader may have dropped a tombstone, a transaction marker or the start of a leader
/// epoch that the follower needs.
///
/// Since release 0.6.0, the size of the leader's log follows, which is the disk space that the follower needs to fetch
/// the whole log again.
pub const UNREACHED_HORIZON: u32 = 10_082;
/// A tag in a partition of a Fetch response to a lagging follower, with the leader's compaction horizon: the offset
/// before which it has dropped tombstones or markers. The follower adopts it for gaps in the fetched records. Unlike
/// [`UNREACHED_HORIZON`], it says nothing about records that the follower already has.
pub const COMPACTION_HORIZON: u32 = 10_089;
/// A tag in a follower's ListOffsets request for the local log start offset. The response has the producer state at
/// that offset in the format of a snapshot file, if the leader has it.
pub const START_PRODUCERS: u32 = 10_080;
/// A tag in a follower's ListOffsets partition that holds an offset. The response has the header of the leader's first
/// local batch at or after that offset, if there is one.
pub const BATCH_HEADER: u32 = 10_081;
/// A tag in a Fetch without topics, with which a corrupt replica requests an offset range from another replica. The
/// response has the other replica's state. `odradek_broker_replica` defines both as lists of numbers.
pub const REPAIR_QUERY: u32 = 10_083;

/// A tag in the response to [`REPAIR_QUERY`], with the intact batches from the first requested offset on.
pub const REPAIR_BATCHES: u32 = 10_084;

/// A tag in the response to [`REPAIR_QUERY`], with the headers of the intact batches just before and after the
/// requested offsets.
pub const REPAIR_NEIGHBOURS: u32 = 10_085;
/// Reserved. Followers of release 0.6.0 send this tag in a DeleteRecords partition with offset 0, which deletes
/// nothing if the tag is ignored.
pub const INTERRUPTED_DELETION: u32 = 10_095;
/// A tag in a DeleteRecords partition with the 16-byte ID of its topic. The leader responds with UNKNOWN_TOPIC_ID if
/// the name now belongs to another topic.
pub const EXPECTED_TOPIC_ID: u32 = 10_096;
/// A tag in ApiVersions with a number of milliseconds. If the connection's next request comes later than that, the
/// broker closes the connection instead of executing it.
pub const NEXT_REQUEST_WITHIN: u32 = 10_097;

/// An empty tag in ElectLeaders with which the operator accepts possible data loss, like `confirms_loss` in the admin
/// API.
pub const CONFIRMS_LOSS: u32 = 10_070;
/// A tag in AlterPartitionReassignments with the IDs of the brokers that the reassignment empties, like
/// `emptied_brokers` in the admin API.
pub const EMPTIED_BROKERS: u32 = 10_071;
/// A tag in DescribeCluster that requests the URL of the broker's schema registry, if it serves one.
pub const REGISTRY_URL: u32 = 10_100;
/// A tag in DescribeCluster that carries a schema registry call from one broker to another, and its reply.
/// `odradek_broker_services::schema_registry` defines both.
pub const REGISTRY_CALL: u32 = 10_101;
/// A tag in a resource of IncrementalAlterConfigs with an `odradek.admin.v2.ExpectedConfigs`, which makes the change
/// conditional.
pub const EXPECTED_CONFIGS: u32 = 10_120;
/// An empty tag in CreateTopics. Each accepted topic of the response then has an `odradek.admin.v2.TopicNameClaims`,
/// which is empty if nothing claims its name.
pub const TOPIC_NAME_CLAIMS: u32 = 10_121;
/// A tag in DescribeCluster that requests the running reassignments of the topics that the client may describe. The
/// response has an `odradek.admin.v2.ListReassignmentsResponse`.
pub const VISIBLE_REASSIGNMENTS: u32 = 10_122;
/// An empty tag in a ListOffsets partition that requests the end of the replica's log. The response has an
/// `odradek.broker.v1.LogReport` with only `last_epoch` and `log_end`.
pub const LOG_END: u32 = 10_123;

/// An [`OLDEST_UNREAD`] result: the oldest unread record has no timestamp.
pub const NO_TIMESTAMP: i64 = -1;
/// An [`OLDEST_UNREAD`] result: there is no unread record.
pub const ALL_READ: i64 = -2;
/// An [`OLDEST_UNREAD`] result: the broker could not determine the timestamp.
pub const NOT_KNOWN: i64 = -3;

/// Returns the data of the field with this `tag`, if present.
pub fn field(fields: &[RawTaggedField], tag: u32) -> Option<&Bytes> {
    fields.iter().find(|field| field.tag == tag).map(|field| &field.data)
}

/// Returns the fields that request [`EMPTY_BATCHES`] in a Fetch. Before version 12, it can have none.
pub fn empty_batches_fields(fetch_version: i16) -> Vec<RawTaggedField> {
    Vec::from_iter((fetch_version >= 12).then(|| numbers_field(EMPTY_BATCHES, [])))
}

/// Creates a tagged field that holds `numbers` as big-endian `i64`.
pub fn numbers_field(tag: u32, numbers: impl IntoIterator<Item = i64>) -> RawTaggedField {
    let mut data = BytesMut::new();
    numbers.into_iter().for_each(|number| data.put_i64(number));
    RawTaggedField { tag, data: data.freeze() }
}

/// Decodes the big-endian `i64` numbers of a tagged field. An incomplete number at the end is ignored.
pub fn numbers(field: &Bytes) -> impl Iterator<Item = i64> {
    field.as_chunks::<8>().0.iter().map(|chunk| i64::from_be_bytes(*chunk))
}

/// Creates a tagged field with the start and end of each range, or returns `None` if there are no ranges.
pub fn ranges_field(tag: u32, ranges: impl IntoIterator<Item = Range<i64>>) -> Option<RawTaggedField> {
    let field = numbers_field(tag, ranges.into_iter().flat_map(|range| [range.start, range.end]));
    (!field.data.is_empty()).then_some(field)
}

/// Decodes the offset ranges in the field with this `tag`. Empty ranges and those with a negative start are skipped.
pub fn ranges(fields: &[RawTaggedField], tag: u32) -> Vec<Range<i64>> {
    let numbers = Vec::from_iter(field(fields, tag).into_iter().flat_map(numbers));
    let ranges = numbers.as_chunks::<2>().0.iter().map(|[start, end]| *start..*end);
    ranges.filter(|range| range.start >= 0 && !range.is_empty()).collect()
}

/// Creates the field [`ON_BEHALF_OF`].
pub fn on_behalf_field(address: IpAddr, principal: &str) -> RawTaggedField {
    RawTaggedField { tag: ON_BEHALF_OF, data: format!("{address} {principal}").into() }
}

/// Decodes the field [`ON_BEHALF_OF`]. Returns `None` unless it has an IP address and a principal of the form
/// `TYPE:NAME`.
pub fn on_behalf(field: &[u8]) -> Option<(IpAddr, &str)> {
    let (address, principal) = str::from_utf8(field).ok()?.split_once(' ')?;
    principal.contains(':').then_some((address.parse().ok()?, principal))
}

/// Creates a tagged field with UTF-8 strings, each prefixed by its length as a big-endian `u32`.
pub fn texts_field<'a>(tag: u32, texts: impl IntoIterator<Item = &'a str>) -> RawTaggedField {
    let mut data = BytesMut::new();
    for text in texts {
        data.put_u32(text.len() as u32);
        data.put_slice(text.as_bytes());
    }
    RawTaggedField { tag, data: data.freeze() }
}

/// Decodes the strings that [`texts_field`] wrote. Returns `None` if one is malformed, or if there are more than
/// `count_max`.
pub fn texts(mut field: &[u8], count_max: usize) -> Option<Vec<&str>> {
    let mut texts = Vec::new();
    while !field.is_empty() && texts.len() < count_max {
        let (length, rest) = field.split_first_chunk()?;
        let (text, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        texts.push(str::from_utf8(text).ok()?);
        field = rest;
    }
    field.is_empty().then_some(texts)
}

/// Creates the [`SHARE_DELAYS`] field of a request from share groups and their start offsets.
pub fn share_delays_field<'a>(groups: impl IntoIterator<Item = (&'a str, i64)>) -> RawTaggedField {
    let mut data = BytesMut::new();
    for (group, start_offset) in groups {
        data.put_i64(start_offset);
        data.put_u32(group.len() as u32);
        data.put_slice(group.as_bytes());
    }
    RawTaggedField { tag: SHARE_DELAYS, data: data.freeze() }
}

/// Decodes the share groups and start offsets in a request's [`SHARE_DELAYS`] field, up to the first malformed entry.
pub fn share_delays(mut field: &[u8]) -> impl Iterator<Item = (&str, i64)> {
    std::iter::from_fn(move || {
        let (start_offset, rest) = field.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (group, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        field = rest;
        Some((str::from_utf8(group).ok()?, i64::from_be_bytes(*start_offset)))
    })
}

/// The tolerated clock skew. A record whose timestamp is at most this far in the future counts as just written.
const SKEW_MS_MAX: i64 = 5_000;

/// Converts an [`OLDEST_UNREAD`] result to the record's age in milliseconds. The age is 0 only for [`ALL_READ`].
/// Returns `None` if the timestamp is missing, unknown, or too far in the future.
pub fn age_ms(answer: i64, now_ms: i64) -> Option<i64> {
    match answer {
        ALL_READ => Some(0),
        0.. => Some(now_ms.saturating_sub(answer)).filter(|age| *age >= -SKEW_MS_MAX).map(|age| age.max(1)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_round_trip() {
        let field = numbers_field(OLDEST_UNREAD, [0, -1, i64::MAX, i64::MIN]);
        assert_eq!(numbers(&field.data).collect::<Vec<_>>(), [0, -1, i64::MAX, i64::MIN]);
        assert_eq!(numbers(&field.data.slice(..15)).collect::<Vec<_>>(), [0]);
        assert_eq!(super::field(std::slice::from_ref(&field), HISTORY), None);
        assert_eq!(super::field(std::slice::from_ref(&field), OLDEST_UNREAD), Some(&field.data));
    }

    #[test]
    fn an_operator_is_an_address_and_a_principal() {
        let address = IpAddr::from([10, 0, 0, 7]);
        let field = on_behalf_field(address, "User:CN=a b");
        assert_eq!(field.data, "10.0.0.7 User:CN=a b");
        assert_eq!(on_behalf(&field.data), Some((address, "User:CN=a b")));
        for wrong in [&b""[..], b"User:alice", b"host User:alice", b"::1 alice", b"::1 User:\xff"] {
            assert_eq!(on_behalf(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn texts_are_decoded_whole_or_not_at_all() {
        let field = texts_field(ON_BEHALF_OF_GROUPS, ["a b", "", "é"]).data;
        assert_eq!(field, b"\0\0\0\x03a b\0\0\0\0\0\0\0\x02\xc3\xa9"[..]);
        assert_eq!(texts(&field, 3), Some(vec!["a b", "", "é"]));
        assert_eq!(texts(&field, 2), None);
        let whole = Vec::from_iter((0..field.len()).filter(|end| texts(&field[..*end], 3).is_some()));
        assert_eq!(whole, [0, 7, 11]);
        assert_eq!(texts(b"\0\0\0\x01\xff", 3), None);
    }

    #[test]
    fn an_age_is_unknown_without_a_timestamp_or_with_one_from_the_future() {
        let cases = [(ALL_READ, Some(0)), (900, Some(100)), (1_000, Some(1)), (6_000, Some(1)), (6_001, None)];
        for (answer, expected) in cases {
            assert_eq!(age_ms(answer, 1_000), expected, "{answer}");
        }
        assert_eq!([NO_TIMESTAMP, NOT_KNOWN, i64::MIN].map(|answer| age_ms(answer, 1_000)), [None; 3]);
    }
}
