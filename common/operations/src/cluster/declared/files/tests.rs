//! Declarations that would not have the effect that their author intends.

use super::*;

fn read(text: &str) -> Result<Declarations, ApplyError> {
    let mut reader = DeclarationReader::default();
    reader.add_text("a", text);
    reader.finish()
}

fn assert_refused(text: &str, expected: &str) {
    let Err(ApplyError::Mistakes(found)) = read(text) else { panic!("{text} is accepted") };
    assert!(found.len() == 1 && found[0].message.contains(expected), "{text}: {found:?}");
}

#[test]
fn a_misplaced_part_of_a_kafka_topic_is_refused() {
    let topic = |more: &str| format!("kind: KafkaTopic\nmetadata:\n  name: t\n{more}\n");
    for (more, expected) in [
        ("  spec:\n    partitions: 3", "a:4: spec is indented too far"),
        ("  labels:\n    spec:\n      partitions: 3", "a:5: spec is indented too far"),
        ("  partitions: 3", "a:4: partitions belongs under spec"),
        ("spec:\nconfig: {flush.ms: 1}", "a:5: config belongs under spec"),
        ("  strimzi.io/managed: 'false'", "a:4: unknown key strimzi.io/managed"),
    ] {
        assert_refused(&topic(more), expected);
    }
    read(&topic("  creationTimestamp: null\n  labels: {replicas: '3'}\nstatus: {topicName: t}")).expect("valid");
}
