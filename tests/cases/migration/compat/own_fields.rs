//! The bytes of Odradek's own tagged fields, as real nodes accept and send them.
//!
//! Each field is sent to a broker in a known state, and the transcript must equal `tests/compat/own-fields-exchanged.txt`. The same
//! conversation with the latest release proves that the file has that release's bytes.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use bytes::Bytes;
use odradek_common::time::Timestamp;
use odradek_node::diagnostics::NodeQuery;
use odradek_proto::admin::{ExpectedConfigs, GroupHistory, LogDirIntegrity, QuorumStatusResponse};
use odradek_proto::broker::{InterruptedDeletion, MirrorReports, RecordsToGiveUp};
use odradek_records::RecordBatchBuilder;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{format_storage_by, released_bin_dir, repository};
use odradek_tests::share::{ShareMember, configure_group};
use odradek_tests::wire::now_ms;
use odradek_tests::{Cluster, Spec, wait_for};
use odradek_wire::{self as wire, RawTaggedField, Request, Uuid, own};
use prost::Message as _;

use super::RECORDED_AT_MS;
use super::requests::{LIMIT, TOPIC, ask, ask_broker, find_coordinators, produce, set_config};
use crate::monitoring::logs::wait_line;

const EXCHANGED: &str = include_str!("../../../compat/own-fields-exchanged.txt");
const STORED: &str = include_str!("../../../compat/own-fields-stored.txt");

/// The timestamps with which ListOffsets asks for the log's start, and for the start of its local part.
const EARLIEST: i64 = -2;
const EARLIEST_LOCAL: i64 = -4;

#[test]
fn every_tag_has_golden_bytes() -> Result<()> {
    let source = fs::read_to_string(repository().join("common/wire/src/own.rs"))?;
    let tags = source.lines().filter_map(|line| Some(line.split_once(": u32 = ")?.1.replace(['_', ';'], "")));
    let lines = [golden_lines(EXCHANGED, false), golden_lines(STORED, false)].concat();
    let missing = Vec::from_iter(tags.filter(|tag| !lines.iter().any(|line| line.starts_with(&format!("{tag} ")))));
    assert_eq!(missing, [""; 0], "these tags need lines in tests/compat/own-fields-*.txt, and a test that checks them");
    Ok(())
}

#[test]
fn nodes_exchange_the_golden_bytes() {
    check_conversation(None);
}

#[test]
fn the_latest_release_exchanges_the_golden_bytes() {
    if let Some(released) = released_bin_dir() {
        check_conversation(Some(&released));
    }
}

/// A line that begins with `+` applies only to the current version, and one with `-` only to the latest release.
fn golden_lines(file: &str, is_release: bool) -> Vec<&str> {
    let (own_mark, other_mark) = if is_release { ('-', '+') } else { ('+', '-') };
    let lines = file.lines().filter(|line| !line.is_empty() && !line.starts_with(['#', other_mark]));
    lines.map(|line| line.trim_start_matches(own_mark)).collect()
}

fn check_conversation(released: Option<&Path>) {
    let prepare = |cluster: &Cluster| {
        cluster.nodes().iter().try_for_each(|node| {
            released.inspect(|bin| node.set_bin(bin));
            format_storage_by(released, &cluster.cluster_id, &node.config())
        })
    };
    let mut lines = Vec::new();
    Spec::new(1, 1).small_internal_topics().with_registry().run_prepared(prepare, |cluster| {
        let mut talk = Conversation::begin(cluster, &[1], &mut lines)?;
        talk.about_the_node()?;
        talk.about_the_log()?;
        talk.about_deletions()?;
        talk.about_groups()?;
        talk.about_share_groups()?;
        talk.about_log_dirs()?;
        talk.with_the_controller()
    });
    Spec::new(1, 2)
        .set("log.cleaner.backoff.ms", 100)
        .run_prepared(prepare, |cluster| Conversation::begin(cluster, &[1, 2], &mut lines)?.about_compaction());

    let golden = golden_lines(EXCHANGED, released.is_some());
    let changed = Vec::from_iter(lines.iter().filter(|line| !golden.contains(&line.as_str())));
    assert!(lines == golden, "not in own-fields-exchanged.txt: {changed:#?}\nall lines:\n{}", lines.join("\n"));
}

/// Builds the `topics` of a request, with one topic and one partition.
macro_rules! one_partition {
    ($module:ident::$topic:ident { $($topic_fields:tt)* }, $partition:ident { $($partition_fields:tt)* }) => {
        vec![wire::$module::$topic {
            $($topic_fields)*,
            partitions: vec![wire::$module::$partition { $($partition_fields)*, ..Default::default() }],
            ..Default::default()
        }]
    };
}

fn raw(tag: u32, data: impl Into<Bytes>) -> RawTaggedField {
    RawTaggedField { tag, data: data.into() }
}

fn empty(tag: u32) -> RawTaggedField {
    raw(tag, "")
}

/// Records with the key `k`, whose timestamps begin `first_ms` after a fixed time.
fn batch(first_ms: i64, count: i64, value: Option<&[u8]>) -> RecordBatchBuilder {
    let mut builder = RecordBatchBuilder::new();
    for ms in first_ms..first_ms + count {
        builder.append(Timestamp(RECORDED_AT_MS + ms), Some(b"k".as_slice()), value);
    }
    builder
}

/// Requests about partition 0 of the topic `t`, which broker 1 leads.
struct Conversation<'a> {
    cluster: &'a Cluster,
    topic_id: Uuid,
    lines: &'a mut Vec<String>,
}

impl<'a> Conversation<'a> {
    /// Creates the topic, with a batch at the offsets 0 to 2 and another at 3 to 7.
    fn begin(cluster: &'a Cluster, replicas: &[i32], lines: &'a mut Vec<String>) -> Result<Self> {
        cluster.client().create_topic(&NewTopic::assigned("t", &[replicas]).config("retention.ms", -1))?;
        produce(cluster, ("t", 0), None, batch(0, 3, Some(b"v")))?;
        produce(cluster, ("t", 0), None, batch(3, 5, Some(b"v")))?;
        let metadata =
            ask_broker(cluster.broker(1), 12, &wire::MetadataRequest { topics: None, ..Default::default() })?;
        let topic = metadata.topics.iter().find(|topic| topic.name.as_deref() == Some("t")).context("the topic")?;
        Ok(Self { cluster, topic_id: topic.topic_id, lines })
    }

    fn call<R: Request>(&self, version: i16, request: &R) -> Result<R::Response> {
        ask_broker(self.cluster.broker(1), version, request)
    }

    /// Adds a line with text or hexadecimal bytes. Whatever differs from run to run is replaced by a name in capitals.
    fn record(&mut self, kind: &str, field: &RawTaggedField) {
        let hex = |bytes: &[u8]| String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")));
        let content = if field.data.iter().all(|byte| matches!(byte, b'\n' | b' '..=b'~')) {
            let mut text = String::from_utf8_lossy(&field.data).replace('\n', "\\n");
            for node in self.cluster.nodes() {
                text = text.replace(&node.address, &node.name.to_uppercase());
            }
            for key in [r#""version":""#, r#""/no/stray":""#] {
                if let Some((before, value)) = text.split_once(key) {
                    text = format!("{before}{key}TEXT{}", value.trim_start_matches(|letter| letter != '"'));
                }
            }
            format!("'{text}'")
        } else {
            let words = Vec::from_iter(field.data.chunks(8).map(hex)).join(" ");
            let topic_id = hex(&self.topic_id.0);
            if field.data.len().is_multiple_of(8) {
                words.replace(&format!("{} {}", &topic_id[..16], &topic_id[16..]), "TOPIC_ID")
            } else {
                hex(&field.data).replace(&topic_id, " TOPIC_ID ")
            }
        };
        self.lines.push(format!("{} {kind} {content}", field.tag));
    }

    /// Records the fields of a request, and returns them.
    fn sent(&mut self, fields: impl IntoIterator<Item = RawTaggedField>) -> Vec<RawTaggedField> {
        fields.into_iter().inspect(|field| self.record("request", field)).collect()
    }

    fn received(&mut self, fields: &[RawTaggedField]) {
        fields.iter().for_each(|field| self.record("response", field));
    }

    /// As `received`, for text with times, ports or versions. Each number, with any sign and dots, is replaced by `N`.
    fn received_without_numbers(&mut self, fields: &[RawTaggedField]) {
        for field in fields {
            let mut text = String::new();
            for letter in String::from_utf8_lossy(&field.data).chars() {
                if !matches!(letter, '0'..='9' | '-' | '.') {
                    text.push(letter);
                } else if !text.ends_with('N') {
                    text.push('N');
                }
            }
            self.record("response", &raw(field.tag, text));
        }
    }

    /// As `received`, for one protobuf message. `settle` overwrites the values that differ from run to run.
    fn received_message<M: prost::Message + Default>(
        &mut self,
        fields: &[RawTaggedField],
        settle: impl FnOnce(&mut M),
    ) -> Result<()> {
        let field = fields.first().context("the response has no tagged field")?;
        let mut message = M::decode(field.data.clone())?;
        settle(&mut message);
        self.record("response", &raw(field.tag, message.encode_to_vec()));
        Ok(())
    }

    /// Records the outcome of a field that has no counterpart in the response.
    fn answered(&mut self, tag: u32, error_code: i16) {
        self.lines.push(format!("{tag} error-code {error_code}"));
    }

    fn describe_cluster(&mut self, field: RawTaggedField) -> Result<Vec<RawTaggedField>> {
        let request = wire::DescribeClusterRequest { unknown_tagged_fields: self.sent([field]), ..Default::default() };
        Ok(self.call(1, &request)?.unknown_tagged_fields)
    }

    fn list_offsets(&mut self, timestamp: i64, field: RawTaggedField) -> Result<()> {
        let topics = one_partition!(
            list_offsets_request::ListOffsetsTopic { name: "t".into() },
            ListOffsetsPartition { timestamp, unknown_tagged_fields: self.sent([field]) }
        );
        let response = self.call(9, &wire::ListOffsetsRequest { replica_id: -1, topics, ..Default::default() })?;
        self.received(&response.topics[0].partitions[0].unknown_tagged_fields);
        Ok(())
    }

    fn fetch(&self, replica_id: i32, fetch_offset: i64) -> Result<Vec<RawTaggedField>> {
        let topics = one_partition!(
            fetch_request::FetchTopic { topic: "t".into() },
            FetchPartition { fetch_offset, log_start_offset: 0, partition_max_bytes: 1 << 20 }
        );
        let response = self.call(12, &wire::FetchRequest { replica_id, topics, ..Default::default() })?;
        Ok(response.responses[0].partitions[0].unknown_tagged_fields.clone())
    }

    fn delete_records(&mut self, offset: i64, field: Option<RawTaggedField>) -> Result<i16> {
        let topics = one_partition!(
            delete_records_request::DeleteRecordsTopic { name: "t".into() },
            DeleteRecordsPartition { offset, unknown_tagged_fields: self.sent(field) }
        );
        let response =
            self.call(2, &wire::DeleteRecordsRequest { topics, timeout_ms: 30_000, ..Default::default() })?;
        Ok(response.topics[0].partitions[0].error_code)
    }

    fn about_the_node(&mut self) -> Result<()> {
        let operator = own::on_behalf_field([192, 0, 2, 7].into(), "User:alice");
        let request = wire::ApiVersionsRequest {
            client_software_name: "test".into(),
            client_software_version: "1".into(),
            unknown_tagged_fields: self.sent([operator, own::texts_field(own::ON_BEHALF_OF_GROUPS, ["ops", "a b"])]),
            ..Default::default()
        };
        let response = self.call(3, &request)?;
        self.received(&response.unknown_tagged_fields);
        let unknown_tagged_fields = self.sent([own::numbers_field(own::NEXT_REQUEST_WITHIN, [2_000])]);
        let response = self.call(3, &wire::ApiVersionsRequest { unknown_tagged_fields, ..request })?;
        self.received(&response.unknown_tagged_fields);

        for field in
            [empty(own::CONTROLLER_ADDRESSES), empty(own::OWN_PRINCIPALS), raw(own::REGISTRY_CALL, "\"Witness\"\n")]
        {
            let fields = self.describe_cluster(field)?;
            self.received(&fields);
        }
        let fields = self.describe_cluster(raw(own::MIRROR_REPORTS, vec![7; 16]))?;
        self.received_message(&fields, |reports: &mut MirrorReports| {
            reports.metadata_offset = reports.metadata_offset.min(1)
        })?;
        for field in [NodeQuery::Identity.field(), empty(own::TRAFFIC), empty(own::REGISTRY_URL)] {
            let fields = self.describe_cluster(field)?;
            self.received_without_numbers(&fields);
        }
        Ok(())
    }

    fn about_the_log(&mut self) -> Result<()> {
        self.list_offsets(EARLIEST, own::numbers_field(own::OLDEST_UNREAD, [1, 8]))?;
        self.list_offsets(EARLIEST, own::numbers_field(own::BATCH_HEADER, [4]))?;
        self.list_offsets(EARLIEST_LOCAL, empty(own::START_PRODUCERS))?;
        self.list_offsets(EARLIEST, empty(own::LOG_END))?;

        let unknown_tagged_fields = self.sent(own::empty_batches_fields(12));
        let response = self.call(12, &wire::FetchRequest { unknown_tagged_fields, ..Default::default() })?;
        self.received(&response.unknown_tagged_fields);

        // Broker 1 asks for one byte of the offsets 3 to 7, in leader epoch 0, which yields one batch.
        let topic_id = u128::from_be_bytes(self.topic_id.0);
        let query = [1, (topic_id >> 64) as i64, topic_id as i64, 0, 0, 3, 8, 1, 0];
        let unknown_tagged_fields = self.sent([own::numbers_field(own::REPAIR_QUERY, query)]);
        let response = self.call(18, &wire::FetchRequest { unknown_tagged_fields, ..Default::default() })?;
        self.received(&response.unknown_tagged_fields);

        // The leader epoch is 0, so the marker is refused.
        let topic = wire::write_txn_markers_request::WritableTxnMarkerTopic {
            name: "t".into(),
            partition_indexes: vec![0],
            unknown_tagged_fields: self.sent([own::numbers_field(own::MARKER_LEADER_EPOCHS, [5])]),
        };
        let marker = wire::write_txn_markers_request::WritableTxnMarker {
            topics: vec![topic],
            unknown_tagged_fields: self.sent([own::numbers_field(own::MARKER_DECISION, [258])]),
            ..Default::default()
        };
        let response = self.call(1, &wire::WriteTxnMarkersRequest { markers: vec![marker], ..Default::default() })?;
        self.answered(own::MARKER_DECISION, response.markers[0].topics[0].partitions[0].error_code);
        Ok(())
    }

    fn about_deletions(&mut self) -> Result<()> {
        self.delete_records(2, None)?;
        self.fetch(-1, 1)?;
        self.list_offsets(EARLIEST, empty(own::HARMLESS_DELETIONS))?;
        self.list_offsets(EARLIEST, own::numbers_field(own::REFUSED_READS, [0, 2]))?;

        let deletion = InterruptedDeletion { topic_id: self.topic_id.0.to_vec(), offset: 2, leader_epoch: 0 };
        let error_code = self.delete_records(0, Some(raw(own::INTERRUPTED_DELETION, deletion.encode_to_vec())))?;
        self.answered(own::INTERRUPTED_DELETION, error_code);

        let error_code = self.delete_records(0, Some(raw(own::EXPECTED_TOPIC_ID, vec![7; 16])))?;
        self.answered(own::EXPECTED_TOPIC_ID, error_code);
        Ok(())
    }

    fn about_groups(&mut self) -> Result<()> {
        find_coordinators(self.cluster)?;
        let commit = |committed_offset, unknown_tagged_fields| wire::OffsetCommitRequest {
            group_id: "g".into(),
            topics: one_partition!(
                offset_commit_request::OffsetCommitRequestTopic { name: "t".into() },
                OffsetCommitRequestPartition { committed_offset }
            ),
            unknown_tagged_fields,
            ..Default::default()
        };
        ask(self.cluster, 8, &commit(4, Vec::new()), |response| response.topics[0].partitions[0].error_code)?;

        // No mirror has this ID, so the commit is refused.
        let request = commit(5, self.sent([raw(own::MIRROR_COMMIT, vec![7; 16])]));
        let response = self.call(8, &request)?;
        self.answered(own::MIRROR_COMMIT, response.topics[0].partitions[0].error_code);

        let unknown_tagged_fields = self.sent([empty(own::HISTORY)]);
        let request =
            wire::DescribeGroupsRequest { groups: vec!["g".into()], unknown_tagged_fields, ..Default::default() };
        let response = self.call(5, &request)?;
        self.received_message(&response.groups[0].unknown_tagged_fields, |history: &mut GroupHistory| {
            history.since_ms = history.since_ms.signum();
            history.committed_ms = history.committed_ms.map(i64::signum);
        })?;

        // The group has no such member.
        let member = wire::leave_group_request::MemberIdentity {
            member_id: "m".into(),
            unknown_tagged_fields: self.sent([empty(own::MEMBER_REMOVAL)]),
            ..Default::default()
        };
        let request = wire::LeaveGroupRequest { group_id: "g".into(), members: vec![member], ..Default::default() };
        let response = self.call(5, &request)?;
        self.answered(own::MEMBER_REMOVAL, response.members[0].error_code);
        Ok(())
    }

    fn about_share_groups(&mut self) -> Result<()> {
        configure_group(self.cluster.bootstrap(), "q", &[("odradek.share.delay.enable", "true")])?;
        let finished = self.sent(own::ranges_field(own::SHARE_FINISHED, [4..5, 6..8]));
        let topics = one_partition!(
            alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic { topic_name: "t".into() },
            AlterShareGroupOffsetsRequestPartition { start_offset: 3, unknown_tagged_fields: finished }
        );
        let request = wire::AlterShareGroupOffsetsRequest { group_id: "q".into(), topics, ..Default::default() };
        ask(self.cluster, 0, &request, |response| {
            response.responses.first().map_or(response.error_code, |topic| topic.partitions[0].error_code)
        })?;

        // The state exists, so the summary below must still have its finished offsets.
        let if_absent = self.sent([empty(own::SHARE_STATE_IF_ABSENT)]);
        let topics = one_partition!(
            initialize_share_group_state_request::InitializeStateData { topic_id: self.topic_id },
            PartitionData { state_epoch: 100, unknown_tagged_fields: if_absent }
        );
        let request = wire::InitializeShareGroupStateRequest { group_id: "q".into(), topics, ..Default::default() };
        let response = self.call(0, &request)?;
        self.answered(own::SHARE_STATE_IF_ABSENT, response.results[0].partitions[0].error_code);

        let topics = one_partition!(
            read_share_group_state_summary_request::ReadStateSummaryData { topic_id: self.topic_id },
            PartitionData { unknown_tagged_fields: self.sent([empty(own::SHARE_FINISHED)]) }
        );
        let request = wire::ReadShareGroupStateSummaryRequest { group_id: "q".into(), topics, ..Default::default() };
        let mut fields = self.call(1, &request)?.results.remove(0).partitions.remove(0).unknown_tagged_fields;
        for field in fields.iter_mut().filter(|field| field.tag == own::SHARE_STATE_CREATED) {
            let is_time = own::numbers(&field.data).map(|ms| i64::from((ms - now_ms()).abs() < 3_600_000));
            *field = own::numbers_field(field.tag, Vec::from_iter(is_time));
        }
        self.received(&fields);

        let groups = own::share_delays_field([("q", 3), ("other", 2)]);
        self.list_offsets(-1, groups.clone())?;
        let mut member = ShareMember::join(self.cluster.bootstrap(), "q", "member", "t")?;
        member.take(2)?;
        self.list_offsets(-1, raw(own::SHARE_STANDING, groups.data))
    }

    fn describe_log_dirs(&mut self, field: RawTaggedField) -> Result<wire::DescribeLogDirsResponse> {
        let topic = wire::describe_log_dirs_request::DescribableLogDirTopic {
            topic: "t".into(),
            partitions: vec![0],
            ..Default::default()
        };
        let request =
            wire::DescribeLogDirsRequest { topics: Some(vec![topic]), unknown_tagged_fields: self.sent([field]) };
        self.call(4, &request)
    }

    fn about_log_dirs(&mut self) -> Result<()> {
        let response = self.describe_log_dirs(own::numbers_field(own::CHECK_REPLICA, [3]))?;
        self.received(&response.unknown_tagged_fields);
        let response = self.describe_log_dirs(empty(own::UNSERVED_LOGS))?;
        self.received(&response.results[0].unknown_tagged_fields);
        let response = self.describe_log_dirs(empty(own::LOG_DIR_INTEGRITY))?;
        self.received_message(&response.results[0].unknown_tagged_fields, |integrity: &mut LogDirIntegrity| {
            *integrity = LogDirIntegrity { scrub_interval_ms: integrity.scrub_interval_ms, ..Default::default() };
        })?;

        let unknown_tagged_fields = self.sent([raw(own::REMOVE_STRAYS, r#"["/no/stray"]"#)]);
        let response =
            self.call(2, &wire::AlterReplicaLogDirsRequest { unknown_tagged_fields, ..Default::default() })?;
        self.received(&response.unknown_tagged_fields);

        let records =
            RecordsToGiveUp { topic_id: self.topic_id.0.to_vec(), partition: 0, from_offset: 3, to_offset: 8 };
        let unknown_tagged_fields = self.sent([raw(own::GIVE_UP_RECORDS, records.encode_to_vec())]);
        let response =
            self.call(2, &wire::AlterReplicaLogDirsRequest { unknown_tagged_fields, ..Default::default() })?;
        for topic in response.results {
            self.answered(own::GIVE_UP_RECORDS, topic.partitions[0].error_code);
        }

        // The log of a deleted topic is kept, and there are no stray logs.
        self.cluster.client().connection(self.cluster.bootstrap())?.delete_topic("t")?;
        let unknown_tagged_fields = self.sent([empty(own::UNSERVED_BYTES)]);
        let request = wire::DescribeLogDirsRequest { topics: None, unknown_tagged_fields };
        let sizes = wait_for("the kept log", LIMIT, || {
            let fields = self.call(4, &request)?.results.remove(0).unknown_tagged_fields;
            // The third number depends on the machine's file system.
            let sizes = Vec::from_iter(own::numbers(&fields[0].data).take(2).map(i64::signum));
            Ok(sizes.contains(&1).then_some(sizes))
        })?;
        self.received(&[own::numbers_field(own::UNSERVED_BYTES, sizes)]);
        Ok(())
    }

    fn with_the_controller(&mut self) -> Result<()> {
        let topics = one_partition!(
            describe_quorum_request::TopicData { topic_name: "__cluster_metadata".into() },
            PartitionData { partition_index: 0 }
        );
        let unknown_tagged_fields = self.sent([own::DIVERGED_BROKERS, own::NODE_CONDITIONS].map(empty));
        let response = self.call(1, &wire::DescribeQuorumRequest { topics, unknown_tagged_fields })?;
        let (diverged, conditions) = response.unknown_tagged_fields.split_at_checked(1).context("two fields")?;
        self.received(diverged);
        self.received_message(conditions, |status: &mut QuorumStatusResponse| {
            status.node_conditions.clear();
            status.balance = None;
        })?;

        let unknown_tagged_fields = self.sent([empty(own::CONFIRMS_LOSS)]);
        let request = wire::ElectLeadersRequest { election_type: 1, unknown_tagged_fields, ..Default::default() };
        let response = self.call(2, &request)?;
        self.answered(own::CONFIRMS_LOSS, response.error_code);

        let unknown_tagged_fields = self.sent([own::numbers_field(own::EMPTIED_BROKERS, [2, 3])]);
        let request = wire::AlterPartitionReassignmentsRequest { unknown_tagged_fields, ..Default::default() };
        let response = self.call(0, &request)?;
        self.answered(own::EMPTIED_BROKERS, response.error_code);

        let fields = self.describe_cluster(empty(own::VISIBLE_REASSIGNMENTS))?;
        self.received(&fields);

        self.cluster.client().create_topic(&NewTopic::new("unchosen", 1, -1))?;
        let unknown_tagged_fields = self.sent([empty(own::DEFAULT_FACTOR)]);
        let request = wire::MetadataRequest { topics: None, unknown_tagged_fields, ..Default::default() };
        self.call(12, &request)?.topics.iter().for_each(|topic| self.received(&topic.unknown_tagged_fields));

        self.cluster.cli().ok("topic create gone -p 1 -r 1")?;
        let expected =
            ExpectedConfigs { values: [("retention.ms".into(), "1".into())].into(), unset: vec!["flush.ms".into()] };
        let resources = vec![wire::incremental_alter_configs_request::AlterConfigsResource {
            resource_type: TOPIC,
            resource_name: "gone".into(),
            configs: Vec::new(),
            unknown_tagged_fields: self.sent([raw(own::EXPECTED_CONFIGS, expected.encode_to_vec())]),
        }];
        let response = self.call(1, &wire::IncrementalAlterConfigsRequest { resources, ..Default::default() })?;
        self.answered(own::EXPECTED_CONFIGS, response.responses[0].error_code);

        self.cluster.cli().ok("topic delete gone")?;
        let topic = wire::create_topics_request::CreatableTopic {
            name: "gone".into(),
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        };
        let unknown_tagged_fields = self.sent([empty(own::TOPIC_NAME_CLAIMS)]);
        let request = wire::CreateTopicsRequest { topics: vec![topic], unknown_tagged_fields, ..Default::default() };
        let response = self.call(7, &request)?;
        self.received(&response.topics[0].unknown_tagged_fields);
        Ok(())
    }

    /// Fetches in the name of the stopped broker 2, until the leader has removed a tombstone at offset 8.
    fn about_compaction(&mut self) -> Result<()> {
        let cluster = self.cluster;
        set_config(cluster, (TOPIC, "t"), "segment.ms", "1000")?;
        let tombstone = batch(8, 1, None);
        produce(cluster, ("t", 0), None, tombstone)?;
        produce(cluster, ("t", 0), None, batch(100_000, 1, Some(b"v")))?;
        cluster.broker(2).stop()?;
        for (name, value) in
            [("delete.retention.ms", "0"), ("min.cleanable.dirty.ratio", "0"), ("cleanup.policy", "compact")]
        {
            set_config(cluster, (TOPIC, "t"), name, value)?;
        }

        // The first pass only marks the tombstone for removal, and another segment causes the second one.
        wait_line(cluster.broker(1), "compaction.completed", &["partition=t-0"])?;
        produce(cluster, ("t", 0), None, batch(200_000, 1, Some(b"v")))?;

        let fields = wait_for("the removal of the tombstone", LIMIT, || {
            // The leader trusts a follower that continues where it left off, so this one steps back.
            self.fetch(2, 2)?;
            let fields = self.fetch(2, 1)?;
            let horizon = own::field(&fields, own::UNREACHED_HORIZON).and_then(|field| own::numbers(field).next());
            Ok((horizon > Some(8)).then_some(fields))
        })?;
        self.received(&fields);
        Ok(())
    }
}
