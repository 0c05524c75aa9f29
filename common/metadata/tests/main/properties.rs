//! Properties over arbitrary histories.

use odradek_common::time::Timestamp;
use odradek_metadata::proto::Batch;
use odradek_metadata::{Delta, DeltaTracker, Image, batch, snapshot};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use prost::Message;

use crate::generator;

/// The image after a history, with the tracker that saw all of it and published at the offsets divisible by `every`.
fn play(numbers: &[u32], every: i64) -> (Image, Vec<Delta>) {
    let mut tracker = DeltaTracker::default();
    let mut topics = 0;
    let mut deltas = Vec::new();
    for (offset, number) in (0i64..).zip(numbers) {
        let record = generator::next(tracker.image(), *number, &mut topics);
        tracker.apply_records(&[record], offset).expect("a valid record");
        if offset % every == 0 {
            deltas.push(tracker.publish());
        }
    }
    deltas.push(tracker.publish());
    (tracker.image().clone(), deltas)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn replaying_an_images_records_rebuilds_it(numbers in vec(any::<u32>(), 0..120)) {
        let (image, _) = play(&numbers, 1000);
        let records: Vec<_> = image.to_records().collect();
        let mut rebuilt = Image::new();
        rebuilt.apply_records(&records, image.offset()).expect("its own records");
        prop_assert_eq!(image.partition_count(), image.partitions().count());
        prop_assert_eq!(rebuilt, image);
    }

    #[test]
    fn the_encoded_records_of_a_batch_are_those_of_a_delta(numbers in vec(any::<u32>(), 0..80)) {
        let records: Vec<_> = play(&numbers, 1000).0.to_records().collect();
        let whole = Batch { offset: 7, reset: Some(vec![0x12, 0]), ..batch::new(records.clone(), Timestamp(5)) };
        let encoded = batch::encoded_records(&batch::encode(&whole)).expect("a batch");
        prop_assert_eq!(encoded, odradek_proto::broker::Delta { offset: 0, records }.encode_to_vec());
    }

    #[test]
    fn a_snapshot_reads_as_it_was_written(numbers in vec(any::<u32>(), 0..80), term in any::<i64>()) {
        let (image, _) = play(&numbers, 1000);
        let position = snapshot::Position { last_offset: image.offset(), last_term: term, timestamp_ms: 5 };
        let mut bytes = Vec::new();
        snapshot::write(&image, position, &mut bytes).expect("memory");
        let (read, rebuilt) = snapshot::read(&mut bytes.as_slice()).expect("whole");
        prop_assert_eq!(read, position);
        prop_assert_eq!(rebuilt, image);
    }

    #[test]
    fn a_delta_names_all_that_differs(numbers in vec(any::<u32>(), 0..120), every in 1i64..30) {
        let (image, deltas) = play(&numbers, every);
        let mut known = Image::new();
        for delta in deltas {
            prop_assert_eq!(&delta.before, &known);
            let compared = Delta::between(&delta.before, &delta.after);
            for (id, topic) in &compared.topics {
                let told = delta.topics.get(id).expect("a changed topic is named");
                prop_assert_eq!(told.created, topic.created);
                prop_assert!(topic.partitions.is_subset(&told.partitions));
            }
            prop_assert!(delta.topics.keys().all(|id| delta.after.topic(*id).is_some()));
            prop_assert_eq!(&delta.removed_topics, &compared.removed_topics);
            prop_assert!(compared.kept_topics.is_subset(&delta.kept_topics));
            prop_assert!(compared.brokers.is_subset(&delta.brokers));
            prop_assert!(compared.configs.is_subset(&delta.configs), "{:?} {:?}", compared.configs, delta.configs);
            prop_assert!(!compared.features || delta.features);
            prop_assert!(!compared.controllers || delta.controllers);
            prop_assert!(!compared.producer_ids || delta.producer_ids);
            prop_assert!(!compared.credentials || delta.credentials);
            prop_assert!(!compared.mirrors || delta.mirrors);
            prop_assert!(!compared.losses || delta.losses);
            let [before, after] = [&delta.before, &delta.after];
            let has_same_claim = before.remote_incarnation() == after.remote_incarnation();
            prop_assert_eq!(delta.remote, !has_same_claim || !before.remote_purges().eq(after.remote_purges()));
            prop_assert!(after.remote_purges().all(|id| after.existing_or_kept_topic(id).is_none()));
            prop_assert_eq!(delta.acls, !before.acls().map(|acl| acl.1).eq(after.acls().map(|acl| acl.1)));
            prop_assert_eq!(delta.quotas, !before.all_quotas().eq(after.all_quotas()));
            known = delta.after;
        }
        prop_assert_eq!(known, image);
    }

    #[test]
    fn arbitrary_bytes_are_refused_without_panic(bytes in vec(any::<u8>(), 0..300)) {
        prop_assert!(snapshot::read(&mut bytes.as_slice()).is_err());
        let _ = (batch::decode(&bytes), batch::encoded_records(&bytes));
    }
}
