//! Queries against fixed records, their errors, the guide's examples, and properties of generated queries.

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::*;

const VALUES: [Option<&str>; 4] = [
    Some(r#"{"city": "Köln", "total": "59.90", "id": 9007199254740993, "items": [{"sku": "a"}], "paid": true}"#),
    Some(r#"{"city": "北京", "total": 5, "id": 9007199254740992, "note": null, "a b": 1.10}"#),
    Some("it's 100% text"),
    None,
];
/// 2026-01-31, 00:00 UTC.
const START_MS: i64 = 1_769_817_600_000;

const HEADERS: [(&[u8], Option<&[u8]>); 3] = [(b"source", Some(b"app")), (b"source", Some(b"web")), (b"no", None)];

/// The same cases in every run.
pub fn seeded(cases: u32) -> Config {
    Config { cases, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() }
}

/// The record at offset N has the key `kN` and N headers, stands in partition N % 2, and is written N seconds after `START_MS`.
struct NumberedRecord(usize);

impl QueryRecord for NumberedRecord {
    fn numbers(&self) -> RecordNumbers {
        let offset = self.0 as i64;
        RecordNumbers { partition: self.0 as i32 % 2, offset, timestamp: START_MS + 1000 * offset }
    }

    fn stored_bytes(&self) -> usize {
        self.value().map_or(0, <[u8]>::len)
    }

    fn key(&self) -> Option<&[u8]> {
        Some([b"k0", b"k1", b"k2", b"k3"][self.0])
    }

    fn value(&self) -> Option<&[u8]> {
        VALUES[self.0].map(str::as_bytes)
    }

    fn headers(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        HEADERS.into_iter().take(self.0)
    }
}

fn parse(text: &str) -> Result<Query, SqlError> {
    let date = |text: &str| Some(jiff::tz::Offset::UTC.to_timestamp(text.parse().ok()?).ok()?.as_millisecond());
    Query::parse(text, &|text| if ["-1h", "1769817600"].contains(&text) { Some(START_MS) } else { date(text) })
}

fn rows(text: &str) -> Vec<String> {
    let query = parse(text).unwrap_or_else(|error| panic!("{text}: {error}"));
    let row = |record: NumberedRecord| {
        let RecordNumbers { partition, offset, timestamp } = record.numbers();
        let cells = query.matches(&record).then_some(Vec::from_iter(query.row(&record)))?;
        let bounds = query.bounds(partition).unwrap_or_else(|| panic!("{text} excludes a match's partition"));
        assert!(bounds.offsets.contains(&offset) && bounds.times.contains(&timestamp), "{text}: {bounds:?}");
        Some(cells.iter().map(SqlValue::text).collect::<Vec<_>>().join("|"))
    };
    (0..VALUES.len()).map(NumberedRecord).filter_map(row).collect()
}

#[test]
fn conditions_select_records() {
    for (condition, offsets) in [
        ("value->'$.city' = 'Köln'", "0"),
        ("value->>'city' <> \"Köln\"", "1"),
        ("not value->'$.city' = 'Köln'", "1"),
        ("value->'$.total' > 9", "0"),
        ("value->'$.total' between 5 and 59.9", "01"),
        ("value->'$.id' = 9007199254740993", "0"),
        ("value->'items'->0->>'sku' = 'a' and value->'$.items[0].sku' in ('a', 'b')", "0"),
        ("value->'$.\"a b\"' = 1.1", "1"),
        ("value->'$.paid'", "0"),
        ("value->'$.note' is null and value is not null", "012"),
        ("value like 'it''s 100\\% t_xt'", "2"),
        ("value ilike '%KÖLN%' or key like '%3'", "03"),
        ("value not like '%'", ""),
        ("key not in ('k0', x'6b31')", "23"),
        ("headers['source'] = 'web'", "23"),
        ("headers->>'$.source' = 'app'", "1"),
        ("1 < offset and (partition = 0 or size > 1000)", "2"),
        ("timestamp > 1769817600", "123"),
        ("offset = 0 or offset = 1 and partition = 0", "0"),
        ("timestamp > '2026-01-31' and timestamp not between '2026-01-31 00:00:02' and '2027-01-01'", "1"),
    ] {
        assert_eq!(rows(&format!("select offset from t where {condition}")).concat(), offsets, "{condition}");
    }
}

#[test]
fn columns_have_names_and_keep_their_digits() {
    let text = "SELECT `key` k, value->'$.city', value->>'$.city' AS \"城市\", value->'$.\"a b\"', timestamp, headers \
                FROM my-topic.v1 WHERE offset = 1 ORDER BY timestamp DESC LIMIT 7;";
    assert_eq!(rows(text), [r#"k1|"北京"|北京|1.10|2026-01-31T00:00:01.000Z|{"source":"app"}"#]);
    let query = parse(text).unwrap();
    assert_eq!(query.column_names()[..3], ["k", "value->'$.city'", "城市"]);
    assert_eq!((query.topic.as_deref(), query.is_descending, query.limit), (Some("my-topic.v1"), Some(true), Some(7)));
    assert!(parse("select count(*) from t").unwrap().counts);
    assert_eq!(["*", "*, size"].map(|list| parse(&format!("select {list} from t")).unwrap().columns.len()), [0, 7]);
}

#[test]
fn bounds_narrow_what_is_read() {
    let query = parse("`partition` in (0,1) and not (offset < 5 or offset > 9) and timestamp > '2026-01-31'").unwrap();
    assert_eq!(query.bounds(1), Some(QueryBounds { offsets: 5..10, times: START_MS + 1..i64::MAX }));
    assert_eq!(query.bounds(2), None);
    assert_eq!(parse("partition = 1 or key = 'a'").unwrap().bounds(2), Some(QueryBounds::ALL));
}

#[test]
fn only_an_equality_requires_a_key() {
    assert_eq!(parse("offset > 1 and 42 = key").unwrap().required_key().as_deref(), Some("42"));
    assert_eq!(parse("key > 42 and value = 42").unwrap().required_key(), None);
}

#[test]
fn simple_conditions_become_flags_of_consume() {
    let query = parse("key = 'a' and 5 <= value->'$.to.zip' and offset between 1 and 2 and value like 'a'").unwrap();
    let key = ConsumeTerm::Key("a".into());
    let field = ConsumeTerm::Field("to.zip>=5".into());
    let bound = Some(ConsumeTerm::Bound);
    assert_eq!(query.consume_terms(), [Some(key), Some(field), bound.clone(), bound, None]);
    let unequal = ConsumeTerm::Field("total!=10".into());
    assert_eq!(parse("value->'$.total' != 10").unwrap().consume_terms(), [Some(unequal), None]);
}

#[test]
fn errors_point_at_the_place_and_name_the_remedy() {
    let deep = format!("{}key = 1", "not (".repeat(16));
    let long = format!("{}中", " ".repeat(QUERY_BYTES_MAX - 1));
    for (text, place, words) in [
        ("select city from t", "city", "value->'$.city'"),
        ("select sum(value->'$.total') from t", "sum", "no function sum()"),
        ("where lower (key) = 'a'", "lower", "no function lower()"),
        ("select key form t", "form", "“from”"),
        ("select key, from t", "from", "a column"),
        ("select * from t where", "", "ends too early"),
        ("select * from t where key = 'a", "'a", "closing '"),
        ("select * from t where key = ‘a’", "‘", "Type quotes"),
        ("select * from t where key = null", "null", "is null"),
        ("select * from t where timestamp > 'soon'", "'soon'", "2026-01-31"),
        ("select * from t where value.city = 1", ".", "value->"),
        ("select * from t where value->'$.a[*]' = 1", "'$.a[*]'", "wildcards"),
        ("select * from t where key", "", "a comparison"),
        ("select key, count(*) from t", "count", "only column"),
        ("select * from t group by key", "group", "Export"),
        ("select * from t order by key", "key", "order by timestamp"),
        ("select * from t limit -1", "-", "from 1 on"),
        (&deep, "key", "nested"),
        (&long, "中", "longer than"),
    ] {
        let error = parse(text).expect_err(text);
        assert!(&text[error.span.clone()] == place && error.english.contains(words), "{text}: {error:?}");
    }
}

#[test]
fn only_queries_are_taken_for_queries() {
    assert!(["SELECT * FORM t", "select key from t", "where key = 1", "value->'a'"].into_iter().all(Query::is_meant));
    assert!(!["selected from", "select a colour", "value", "{\"a\":1}"].into_iter().any(Query::is_meant));
}

#[test]
fn the_examples_of_the_guide_run() {
    let blocks = include_str!("../../../../docs/guide/searching.md").split("```sql\n").skip(1);
    let examples: Vec<&str> = blocks.flat_map(|block| block.split("```").next().unwrap().lines()).collect();
    assert_eq!(rows(examples[0]), ["k1|\"北京\"", "k2|null", "k3|null"]);
    for example in examples {
        assert!(Query::is_meant(example) && !rows(example).is_empty(), "{example}");
    }
}

/// A condition, and whether it holds for each offset.
fn conditions() -> impl Strategy<Value = (String, [bool; 4])> {
    let signs = prop::sample::select(vec!["=", "!=", "<", "<=", ">", ">="]);
    let leaf = (0..3_usize, signs, -1..5_i64).prop_map(|(column, sign, number)| {
        let holds = |offset: i64| match [offset, offset % 2, offset][column].cmp(&number) {
            std::cmp::Ordering::Less => sign.starts_with(['<', '!']),
            std::cmp::Ordering::Equal => sign.ends_with('=') && sign != "!=",
            std::cmp::Ordering::Greater => sign.starts_with(['>', '!']),
        };
        let literal = if column == 2 { START_MS + number * 1000 } else { number };
        (format!("{} {sign} {literal}", ["offset", "partition", "timestamp"][column]), [0, 1, 2, 3].map(holds))
    });
    leaf.prop_recursive(4, 16, 2, |inner| {
        (inner.clone(), inner, 0..3).prop_map(|((a, x), (b, y), operator)| match operator {
            0 => (format!("({a} and {b})"), std::array::from_fn(|at| x[at] && y[at])),
            1 => (format!("({a} or {b})"), std::array::from_fn(|at| x[at] || y[at])),
            _ => (format!("not {a}"), x.map(|holds| !holds)),
        })
    })
}

proptest! {
    #![proptest_config(seeded(500))]

    #[test]
    fn generated_conditions_match_their_model_within_their_bounds((condition, holds) in conditions()) {
        let expected: Vec<String> = (0..4).filter(|offset| holds[*offset]).map(|offset| offset.to_string()).collect();
        prop_assert_eq!(rows(&format!("select offset from t where {condition}")), expected);
    }

    #[test]
    fn a_list_is_the_same_as_its_comparisons(
        operand in "key|value|headers\\['source'\\]|value->>?'(city|total|id|paid|note|items|a b)'",
        list in prop::collection::vec("1|5|1\\.1|59\\.9|9007199254740993|true|x'6b31'|'(5|59\\.90|1\\.1|k0|Köln|web)'", 1..5),
    ) {
        let comparisons = Vec::from_iter(list.iter().map(|literal| format!("{operand} = {literal}"))).join(" or ");
        let listed = rows(&format!("select {operand} in ({}) from t", list.join(", ")));
        prop_assert_eq!(listed, rows(&format!("select {comparisons} from t")));
    }

    #[test]
    fn a_damaged_query_runs_or_has_an_error_inside_it(
        edits in prop::collection::vec((0..200_usize, "[ -~中‘]{0,2}"), 1..4),
    ) {
        let mut text = "select key k, headers['a'] from t where (value->>'$.a[0].\"b\"' like 'x%' \
            or key in (x'00', -1.5e3)) and not timestamp between '-1h' and 5 order by offset desc limit 3".to_owned();
        for (at, new) in edits {
            text.replace_range(text.floor_char_boundary(at)..text.ceil_char_boundary(at + 1), &new);
        }
        match parse(&text) {
            Ok(_) => drop(rows(&text)),
            Err(error) => prop_assert!(text.get(error.span).is_some() && !error.chinese.is_empty()),
        }
    }
}
