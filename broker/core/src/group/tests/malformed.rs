//! Tests of unknown and malformed records.

use super::*;

#[test]
fn unknown_records_are_named_and_malformed_ones_refused() {
    let decode = |key: &[u8], value: Option<&[u8]>| {
        records::decode(Some(Bytes::copy_from_slice(key)), value.map(Bytes::copy_from_slice))
    };
    for (kind, name) in [(11i16, "corrupt"), (17, "corrupt"), (99, "unknown")] {
        let refused = decode(&kind.to_be_bytes(), Some(b"whatever")).expect_err("not kept here");
        assert!(refused.to_string().contains(name), "{refused}");
    }
    assert!(records::decode(None, None).is_err());
    let mut bench = Bench::new(config());
    bench.stable(2);
    bench.commit("", -1, 1).expect_err("not empty");
    let group = GroupRecord::Group("g".into(), Some(bench.group().to_record(&BTreeMap::new())));
    let (key, value) = records::encode(&group).expect("encoded");
    let value = value.expect("no tombstone");
    assert_eq!(decode(&key, Some(&value)), Ok(group));
    decode_damaged(&key, &value);
}

/// Damages a record in many ways. Each result must be decoded or refused, without a panic.
pub(super) fn decode_damaged(key: &[u8], value: &[u8]) {
    let mut rng = SplitMix64::new(3);
    for _ in 0..2_000 {
        let mut key = key.to_vec();
        let mut value = value.to_vec();
        key.truncate(rng.below(key.len() as u64 + 1) as usize);
        value.truncate(rng.below(value.len() as u64 + 1) as usize);
        for bytes in [&mut key, &mut value] {
            if !bytes.is_empty() {
                let at = rng.below(bytes.len() as u64) as usize;
                bytes[at] = rng.next_u64() as u8;
            }
        }
        let _ = records::decode(Some(key.into()), Some(value.into()));
    }
}
