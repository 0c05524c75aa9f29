//! Tests of offsets in deleted topics that return, after other topics have had their names.

use std::collections::BTreeSet;

use odradek_records::Batches;

use super::*;

const NAMES: [&str; 2] = ["t", "u"];
const TOPICS: [TopicId; 3] = [FORMER, PRESENT, Uuid([3; 16])];

/// An image in which this topic has this name.
fn image_of(name: &str, topic_id: TopicId) -> Arc<Image> {
    let record = proto::TopicRecord { name: name.to_owned(), topic_id: topic_id.0.to_vec() };
    let mut image = Image::new();
    image.apply_records(&[proto::Record { kind: Some(Kind::Topic(record)) }], 1).expect("a good record");
    Arc::new(image)
}

impl Bench {
    /// Tells the coordinator that the topic was deleted, and can be restored.
    fn keep_topic(&mut self, topic_id: TopicId) {
        let mut image = Image::clone(&image_of("t", topic_id));
        let keep = proto::KeepTopicRecord { topic_id: topic_id.0.to_vec(), ..Default::default() };
        let records = [Kind::KeepTopic(keep)].map(|kind| proto::Record { kind: Some(kind) });
        image.apply_records(&records, 2).expect("good records");
        self.ask(GroupRequest::TopicsKept(Arc::new(image))).expect("written");
    }

    fn commit_under(&mut self, name: &str, topic_id: TopicId, offset: i64, producer: Option<ProducerId>) -> Answer {
        let mut request = commit_in(topic_id, offset);
        request.topics[0].name = Str::from(name);
        self.ask(match producer {
            None => GroupRequest::Commit(GroupClient { api_version: 10, ..GroupClient::default() }, request),
            Some(producer) => {
                let transaction = InTransaction { producer, epoch: ProducerEpoch(0), guard: None };
                GroupRequest::CommitInTransaction { transaction, request, api_version: 6 }
            }
        })
    }

    fn delete_under(&mut self, name: &str, topic_id: TopicId) {
        let partitions = vec![OffsetDeleteRequestPartition { partition_index: 0 }];
        let topics = vec![OffsetDeleteRequestTopic { name: Str::from(name), partitions }];
        let request = OffsetDeleteRequest { group_id: "g".into(), topics };
        let answer = self.ask(GroupRequest::DeleteOffsets(image_of(name, topic_id), request));
        assert!(matches!(answer, Ok(_) | Err(ErrorCode::GroupIdNotFound)), "{answer:?}");
    }

    /// The offset while the topic has this name, and whether an open transaction may change it.
    fn committed_under(&mut self, name: &str, topic_id: TopicId) -> (i64, bool) {
        let mut request = fetch_request("g");
        let topic = &mut request.topics.as_mut().expect("topics")[0];
        topic.name = Str::from(name);
        topic.topic_id = topic_id;
        let fetched = self.runtime.query(GroupQuery::Fetch(request.clone()), self.now);
        let stable = self.ask(GroupRequest::FetchStable(request));
        let (GroupResponse::Fetch(fetched), Ok(GroupResponse::Fetch(stable))) = (fetched, stable) else {
            panic!("another answer");
        };
        (fetched.topics[0].partitions[0].committed_offset, stable.topics[0].partitions[0].error_code != 0)
    }

    /// All offsets of the group with the ids of their topics.
    fn listed(&self) -> Vec<(TopicId, i64)> {
        let request = OffsetFetchRequestGroup { topics: None, ..fetch_request("g") };
        let GroupResponse::Fetch(fetched) = self.runtime.query(GroupQuery::Fetch(request), self.now) else {
            panic!("another answer");
        };
        let offsets = fetched
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|partition| (topic.topic_id, partition.committed_offset)));
        let mut offsets = Vec::from_iter(offsets);
        offsets.sort();
        offsets
    }

    /// The next coordinator, after a compaction up to the first open transaction. Aborted records supersede nothing.
    fn compacted(&self) -> Self {
        let batches = Vec::from_iter(self.log.batches.iter().flat_map(|bytes| Batches::new(bytes.clone()).flatten()));
        let is_committed = |at: usize| {
            let header = batches[at].header;
            let of_producer = batches[at..].iter().filter(|batch| batch.header.producer_id == header.producer_id);
            let marker = of_producer
                .filter(|batch| batch.header.attributes.is_control())
                .find_map(|batch| EndTxnMarker::of_batch(batch).expect("a marker"));
            if header.attributes.is_transactional() { marker.map(|(marker, _)| marker.is_commit) } else { Some(true) }
        };
        let stable = (0..batches.len()).find(|at| is_committed(*at).is_none()).unwrap_or(batches.len());
        let mut superseded = BTreeSet::new();
        let mut kept = Vec::new();
        for (at, batch) in batches.iter().enumerate().rev() {
            let header = batch.header;
            if at >= stable || header.attributes.is_control() {
                kept.push(batch.bytes.clone());
            } else if is_committed(at) == Some(true) {
                let records = Vec::from_iter(batch.records(1 << 20).expect("records").flatten());
                for record in records.into_iter().rev().filter(|record| superseded.insert(record.key.clone())) {
                    let builder = RecordBatchBuilder::new().base_offset(record.offset);
                    let builder = builder.producer(header.producer_id, header.producer_epoch, -1);
                    let mut builder = builder.transactional(header.attributes.is_transactional());
                    builder.append(record.timestamp, record.key.as_deref(), record.value.as_deref());
                    kept.push(builder.build().expect("small"));
                }
            }
        }
        kept.reverse();
        Self::over((*self.config).clone(), kept, self.now)
    }
}

#[test]
fn an_offset_outlives_the_commits_in_the_next_topic_of_the_name() {
    let mut bench = Bench::new(config());
    bench.commit_to(FORMER, 500);
    bench.commit_to(PRESENT, 3);
    bench.commit_to(PRESENT, 4);
    assert_eq!(bench.log.end, 4, "it is parked once");
    let mut bench = bench.compacted();
    assert_eq!(bench.listed(), [(FORMER, 500), (PRESENT, 4)]);
    bench.delete_topic(PRESENT);
    assert_eq!(bench.committed_in(FORMER), 500);
    // The next commit makes the copy superfluous.
    bench.commit_to(FORMER, 400);
    bench.pass(600_000);
    assert_eq!((bench.listed(), bench.runtime.shard().offset_count()), (vec![(FORMER, 400)], 1));
}

#[test]
fn a_deletion_moves_the_offsets_away_from_the_name() {
    let mut bench = Bench::new(config());
    bench.commit_to(FORMER, 500);
    bench.commit_in_transaction_to(FORMER, 600);
    bench.keep_topic(FORMER);
    assert_eq!(bench.committed_in(FORMER), 500);
    bench.end_transaction(PRODUCER, true);
    let bench = bench.compacted();
    assert!(bench.runtime.shard().committed_offset("g", "t", 0).is_none());
    assert_eq!(bench.committed_in(FORMER), 600);
}

#[test]
fn a_parked_offset_ends_with_its_topic_its_group_or_its_retention() {
    let ends: [fn(&mut Bench); 3] = [
        |bench| [FORMER, PRESENT].into_iter().for_each(|id| bench.delete_topic(id)),
        |bench| drop(bench.ask(GroupRequest::Delete(vec!["g".into()]))),
        |bench| (0..2).for_each(|_| bench.pass(600_000)),
    ];
    for (case, end) in ends.into_iter().enumerate() {
        let mut bench = Bench::new(config());
        bench.commit_to(FORMER, 500);
        bench.commit_to(PRESENT, 3);
        end(&mut bench);
        assert_eq!(bench.failover().runtime.shard().offset_count(), 0, "case {case}");
    }
}

#[test]
fn a_failover_between_the_batches_of_a_commit_loses_no_offset() {
    let mut bench = Bench::new(config());
    bench.commit_to(FORMER, 500);
    bench.commit_in_transaction_to(FORMER, 600);
    bench.commit_to(PRESENT, 3);
    assert_eq!(bench.log.batches.len(), 5);
    for batches in 2..=5 {
        let mut next = Bench::over(config(), bench.log.batches[..batches].to_vec(), bench.now);
        next.commit_to(PRESENT, 3);
        next.end_transaction(PRODUCER, true);
        assert_eq!(next.compacted().listed(), [(FORMER, 600), (PRESENT, 3)], "after {batches} batches");
    }
}

/// Any topic may have any name at any time. The model keeps offsets by id; each is the number of its step.
#[test]
fn offsets_follow_their_topics_through_any_history() {
    for seed in 0..150 {
        let mut rng = SplitMix64::new(seed);
        let mut bench = Bench::new(GroupConfig { retention_ms: i64::MAX, ..config() });
        let mut committed: BTreeMap<TopicId, i64> = BTreeMap::new();
        let mut pending: BTreeMap<(ProducerId, TopicId), i64> = BTreeMap::new();
        let mut story = Vec::new();
        for step in 0..40 {
            let name = NAMES[rng.below(2) as usize];
            let topic = TOPICS[rng.below(3) as usize];
            let producer = ProducerId(rng.below(2) as i64);
            let action = rng.below(13);
            story.push((action, name, topic.0[0], producer.0));
            match action {
                0..3 => {
                    bench.commit_under(name, topic, step, None).expect("committed");
                    committed.insert(topic, step);
                }
                3..6 => {
                    bench.commit_under(name, topic, step, Some(producer)).expect("written");
                    pending.insert((producer, topic), step);
                }
                6 | 7 => {
                    let is_commit = action == 6;
                    bench.end_transaction(producer, is_commit);
                    for topic in TOPICS {
                        if let Some(offset) = pending.remove(&(producer, topic)).filter(|_| is_commit) {
                            committed.insert(topic, committed.get(&topic).map_or(offset, |other| offset.max(*other)));
                        }
                    }
                }
                8 => {
                    bench.delete_under(name, topic);
                    committed.remove(&topic);
                    pending.retain(|(_, of), _| *of != topic);
                }
                9 => bench = bench.compacted(),
                10 | 11 => bench.keep_topic(topic),
                _ => bench.pass(600_000),
            }
            assert_eq!(bench.listed(), Vec::from_iter(committed.clone()), "seed {seed}: {story:?}");
            for topic in TOPICS {
                let expected = committed.get(&topic).copied().unwrap_or(-1);
                let (offset, is_unstable) = bench.committed_under(name, topic);
                assert_eq!(offset, expected, "seed {seed}, topic {}: {story:?}", topic.0[0]);
                let may_change = pending.iter().any(|((_, of), offset)| *of == topic && *offset > expected);
                assert!(is_unstable || !may_change, "seed {seed}, topic {} is stable: {story:?}", topic.0[0]);
            }
        }
    }
}
