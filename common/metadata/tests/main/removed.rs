//! The ids of deleted topics.

use odradek_common::Uuid;
use odradek_metadata::Image;
use odradek_metadata::proto::record::Kind;
use odradek_metadata::proto::{self, Record};

const REMOVED_TOPICS_MAX: usize = 20_000;

#[test]
fn the_latest_deletions_survive_a_snapshot_until_their_ids_return() {
    let id = |number: usize| Uuid((1 + number as u128).to_be_bytes());
    let mut image = Image::new();
    for number in 0..=REMOVED_TOPICS_MAX {
        let topic_id = id(number).0.to_vec();
        let created = Kind::Topic(proto::TopicRecord { name: "topic".to_owned(), topic_id: topic_id.clone() });
        let removed = Kind::RemoveTopic(proto::RemoveTopicRecord { topic_id });
        image.apply_records(&[created, removed].map(|kind| Record { kind: Some(kind) }), 6).expect("records that fit");
    }
    let again = Kind::Topic(proto::TopicRecord { name: "again".to_owned(), topic_id: id(2).0.to_vec() });
    image.replay(&Record { kind: Some(again) }, 7).expect("a free id");
    let mut rebuilt = Image::new();
    rebuilt.apply_records(&Vec::from_iter(image.to_records()), 7).expect("its own records");
    assert!(rebuilt == image);
    let removed = [0, 1, 2, REMOVED_TOPICS_MAX].map(|number| rebuilt.is_removed_topic(id(number)));
    assert_eq!(removed, [false, true, false, true]);
}
