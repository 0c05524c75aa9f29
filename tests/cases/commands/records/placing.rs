//! Commands write a key to the partition that the topic's other producers use for it.

use odradek_tests::real;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use super::operator::{LIMIT, Operator};

/// Creates a topic, and writes the keys `k1` to `k30` with librdkafka.
fn fill(operator: &Operator, topic: &str, partitions: i32, partitioner: &str) -> anyhow::Result<()> {
    operator.create(topic, partitions)?;
    let producer: BaseProducer = real::config(&operator.bootstrap).set("partitioner", partitioner).create()?;
    for number in 1..=30 {
        let key = format!("k{number}");
        producer.send(BaseRecord::to(topic).key(key.as_str()).payload("v")).map_err(|(error, _)| error)?;
    }
    Ok(producer.flush(LIMIT)?)
}

/// Checks the number of records, and that each of the 30 keys is in one partition.
fn has_keys_together(operator: &Operator, topic: &str, records: usize) -> anyhow::Result<()> {
    let line = format!(r"odradek consume {topic} -e --format '%k %p\n' >places; wc -l <places; sort -u places | wc -l");
    operator.prints(&line, &format!("{records} 30"))
}

pub fn writers_follow_the_partitioner_of_a_topic(operator: &Operator) -> anyhow::Result<()> {
    operator.ok("seq -f k%g:NULL 30 >tombstones")?;
    operator.create("of-java", 4)?;
    operator.ok("odradek produce of-java -K : <tombstones")?;
    for partitioner in ["consistent_random", "fnv1a_random", "murmur2_random"] {
        let topic = format!("by-{partitioner}");
        fill(operator, &topic, 6, partitioner)?;
        operator.prints(&format!("odradek produce {topic} -K : --null-value NULL <tombstones >/dev/null"), "")?;
        operator.prints(&format!("odradek topic copy of-java {topic} >/dev/null"), "")?;
        has_keys_together(operator, &topic, 90)?;
    }

    // An empty target gets the source's partitioner.
    operator.create("empty", 5)?;
    operator.ok("odradek topic copy by-consistent_random empty")?;
    operator.ok("odradek produce empty -K : --partitioner crc32 <tombstones")?;
    has_keys_together(operator, "empty", 120)?;

    empty_targets_follow_the_origin_or_warn(operator)?;

    fill(operator, "as-wide", 4, "consistent_random")?;
    operator.ok("odradek topic copy of-java as-wide --partitioner crc32")?;
    has_keys_together(operator, "as-wide", 60)?;
    operator.mentions("odradek topic copy of-java as-wide", 0, "the producers of as-wide place keys by crc32, but ")?;
    operator.mentions("odradek produce as-wide -K : <tombstones", 0, "its producers place keys in different ways")
}

fn empty_targets_follow_the_origin_or_warn(operator: &Operator) -> anyhow::Result<()> {
    fill(operator, "widened", 3, "consistent_random")?;
    fill(operator, "single", 1, "consistent_random")?;
    for topic in ["repartitioned", "of-grown", "of-single", "from-single"] {
        operator.create(topic, 9)?;
    }
    operator.ok("odradek consume widened -e -o json >of-crc32; odradek topic alter widened --partitions 6")?;
    operator.prints("odradek produce repartitioned --format json --repartition <of-crc32 >/dev/null", "")?;
    operator.prints("odradek topic copy widened of-grown >/dev/null", "")?;
    for topic in ["repartitioned", "of-grown"] {
        operator.ok(&format!("odradek produce {topic} -K : --partitioner crc32 <tombstones"))?;
        has_keys_together(operator, topic, 60)?;
    }
    operator.mentions("odradek produce widened -K : <tombstones", 0, "keys are placed by crc32")?;
    let import = "odradek consume single -e -o json | odradek produce from-single --format json --repartition";
    for line in ["odradek topic copy single of-single", import] {
        operator.mentions(line, 0, "murmur2, which is a guess; --partitioner")?;
    }

    operator.create("few", 3)?;
    operator.ok("head -5 tombstones | odradek produce few -K : --partitioner crc32")?;
    operator.mentions("odradek produce few -K : <tombstones", 0, "crc32, which is a guess")?;
    has_keys_together(operator, "few", 35)
}

pub fn an_import_says_when_its_partitions_do_not_fit(operator: &Operator) -> anyhow::Result<()> {
    for (topic, partitions) in [("exported", 3), ("same", 3), ("kept", 7), ("spread", 7), ("narrow", 1)] {
        operator.create(topic, partitions)?;
    }
    operator.ok("seq -f k%g:v 30 >keyed; odradek produce exported -K : <keyed
        odradek consume exported -e -o json >export")?;
    operator.prints("odradek produce same --format json <export >/dev/null", "")?;
    let warning = "kept has 7 partitions, but the input names none above 2; --repartition";
    operator.mentions("odradek produce kept --format json <export", 0, warning)?;
    operator.mentions("odradek produce narrow --format json <export", 1, "--repartition")?;
    operator.prints("odradek produce spread --format json --repartition <export >/dev/null", "")?;
    operator.ok("odradek produce spread -K : --partitioner murmur2 <keyed")?;
    has_keys_together(operator, "spread", 60)
}
