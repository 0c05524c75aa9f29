use odradek_common::config::{SubjectStrategy, TopicConfig};
use odradek_common::time::Timestamp;
use odradek_records::{Codec, RecordBatchBuilder};
use uuid::Uuid;

use super::{TestRegistry, order};
use crate::ValidationRule;

/// A value, and the header with its id.
type TestRecord<'a> = (Option<&'a [u8]>, Option<&'a [u8]>);

/// Each refused record's index, and whether that is final.
fn faults(it: &TestRegistry, strategy: SubjectStrategy, records: &[TestRecord<'_>]) -> Vec<(i32, bool)> {
    let config =
        TopicConfig { value_schema_validation: true, value_subject_strategy: strategy, ..TopicConfig::default() };
    let rule = ValidationRule::of("t", &config).expect("a rule");
    let [plain, packed] = [Codec::None, Codec::Zstd].map(|codec| {
        let mut batch = RecordBatchBuilder::new().compression(codec);
        for (value, id) in records {
            let headers = Vec::from_iter(id.map(|id| (&b"__value_schema_id"[..], Some(id))));
            batch.append_with_headers(Timestamp(1), Some(b"key"), *value, &headers);
        }
        let batch = batch.build().expect("a batch");
        // A run without memory must leave no trace.
        it.state.faults(&rule, &batch, &crate::ParsingMemory::new(0));
        let faults = it.state.faults(&rule, &batch, &crate::ParsingMemory::new(usize::MAX));
        assert_eq!(it.state.accepts_at_once(&rule, &batch), faults.is_empty(), "{faults:?}");
        Vec::from_iter(faults.iter().map(|fault| (fault.index, fault.is_final)))
    });
    assert_eq!(plain, packed);
    plain
}

#[test]
fn a_record_must_name_a_schema_of_its_subject() {
    let it = &mut TestRegistry::default();
    it.register("t-value", &order(&["x"]));
    it.register("shop.Order", &order(&["y"]));
    it.register("t-shop.Order", &order(&["z"]));
    let guid: Uuid = it.ask("GET /schemas/ids/1")["guid"].as_str().expect("a GUID").parse().expect("a GUID");
    let header = [&[1][..], &guid.as_bytes()[..]].concat();
    let by_id = [1, 2, 3].map(|id| [0, 0, 0, 0, id, 42]);
    let [first, second, third] = by_id.each_ref().map(|value| (Some(&value[..]), None));
    let valid = [first, (None, None), (Some(b"data"), Some(&header[..])), first];
    assert_eq!(faults(it, SubjectStrategy::Topic, &valid), []);
    let invalid = [first, second, (Some(b"text"), None), (Some(b""), None)];
    assert_eq!(faults(it, SubjectStrategy::Topic, &invalid), [(1, false), (2, true), (3, true)]);
    assert_eq!(faults(it, SubjectStrategy::Record, &[first, second, third]), [(0, false), (2, false)]);
    assert_eq!(faults(it, SubjectStrategy::TopicAndRecord, &[third]), []);
    it.ask("DELETE /subjects/t-value");
    assert_eq!(faults(it, SubjectStrategy::Topic, &[first]), []);
    it.ask("DELETE /subjects/t-value?permanent=true");
    assert_eq!(faults(it, SubjectStrategy::Topic, &[first]), [(0, false)]);
    assert_eq!(ValidationRule::of("t", &TopicConfig::default()), None);
}
