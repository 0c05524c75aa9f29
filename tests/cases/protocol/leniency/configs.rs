//! Validators of configs, compared with Kafka's on generated values.

use odradek_common::config::{
    BrokerConfig, ConfigDefinition, ConfigType, GroupLimits, TopicDefaults, broker_definition, broker_definitions,
    client_matches, client_metrics_definitions, group_definitions, topic_definitions,
};
use odradek_common::pattern::JavaPattern;

use super::{Dice, Question, REFUSED, compare, question};

const NUMBERS: &str =
    "0 1 -1 -2 2 9 10 100 1000 +5 007 -0 50000 1048576 32767 32768 2147483647 2147483648 9223372036854775807
    9223372036854775808 -9223372036854775808 1.0 1e3 0x10 1_000 5L + ten";
const FRACTIONS: &str = "0 1 0.5 .5 1. 1.5 -0.1 5e-1 +0.5 0.5f 0.5D 1d 1e400 Infinity 0,5 1/2 50% f 0.5ff";
const WORDS: &str = "true false TRUE False yes 1 x a,b __x";
const REPLICAS: &str = "0:1 0:1 10:2 * 007:1 99999999999:1 -1:1 0: :1 0:1:2 0-1 a:b";
const MATCHES: &str = r"client_id=a.* client_id=[\w-.]+ client_id=(?!a).* client_id=a= client_id=a=b client_id= client_id =a
    client_software_name=( client_source_port=\d++ nothing=a";
const DURATIONS: &str = "PT1H pt1h P1D P1DT2H3M4.5S PT0,5S PT1H-1M -PT1H -PT-1H PT-1S P PT P1DT P1W P1H 1H PT1.H";

/// Values near the bounds, the choices and the default of a definition, and some of any type.
fn values(definition: &ConfigDefinition, dice: &mut Dice) -> Vec<String> {
    let described = format!("{},{}", definition.valid.unwrap_or_default(), definition.default.unwrap_or_default());
    let own = described.split([' ', ',', '[', ']', '(', ')']).filter(|word| !word.is_empty() && *word != "...");
    let mut words: Vec<String> = Vec::new();
    for word in own {
        match word.parse::<i128>() {
            Ok(number) => words.extend([number - 1, number, number + 1].map(|near| near.to_string())),
            Err(_) => words.extend([word.to_owned(), word.to_uppercase(), word.to_lowercase()]),
        }
    }
    let of_type = match definition.kind {
        ConfigType::Int | ConfigType::Short | ConfigType::Long => NUMBERS,
        ConfigType::Double => FRACTIONS,
        _ if definition.name.ends_with("throttled.replicas") => REPLICAS,
        _ if definition.name == "match" => MATCHES,
        _ => WORDS,
    };
    if definition.name == "share.auto.offset.reset" {
        words.extend(DURATIONS.split(' ').map(|duration| format!("by_duration:{duration}")));
    }
    words.extend(of_type.split_whitespace().map(str::to_owned));
    words.push(String::new());
    let is_list = definition.kind == ConfigType::List;
    let items: Vec<&str> = words.iter().map(String::as_str).chain(["", ""]).collect();
    let padded =
        |dice: &mut Dice| format!("{}{}{}", dice.pick(&["", " "]), dice.pick(&items), dice.pick(&["", "", "\t"]));
    let mut values = words.clone();
    for _ in 0..if is_list { 60 } else { 5 } {
        let more = if is_list { dice.several(2, |dice| format!(",{}", padded(dice))) } else { String::new() };
        values.push(padded(dice) + &more);
    }
    values.extend(definition.default.filter(|_| is_list).map(|default| format!("{default},{default}")));
    values
}

fn questions(kind: &str, definitions: &[ConfigDefinition]) -> Vec<Question> {
    let mut dice = Dice::new();
    let of_kafka = definitions.iter().filter(|definition| definition.about.is_none());
    let each = of_kafka.flat_map(|definition| {
        values(definition, &mut dice).into_iter().map(|value| question(&[kind, definition.name, &value]))
    });
    each.collect()
}

/// Describes a difference between our refusal, if there is one, and Kafka's answer. Empty items of lists are ignored here,
/// where Kafka refuses most of them.
fn difference(asked: &Question, refusal: Option<String>, of_kafka: &str) -> Option<String> {
    let is_same = refusal.is_some() == of_kafka.starts_with(REFUSED);
    let is_forgiven = refusal.is_none() && of_kafka.contains("values must not be empty");
    (!is_same && !is_forgiven).then(|| format!("{}={:?}: {refusal:?}; Kafka: {of_kafka:.200}", asked[1], asked[2]))
}

#[test]
fn configs_of_topics_groups_and_subscriptions_are_valid_where_they_are_in_kafka() -> anyhow::Result<()> {
    // The bounds of `interval.ms` are the controller's, and a differential case has them.
    let mut all = questions("CLIENT_METRICS", client_metrics_definitions());
    all.retain(|asked| asked[1] != "interval.ms");
    all.extend(questions("GROUP", group_definitions()));
    // Kafka does not check this config of its own tests.
    all.extend(
        questions("TOPIC", topic_definitions()).into_iter().filter(|asked| asked[1] != "internal.segment.bytes"),
    );
    // Only the controller knows whether the brokers have a store. A differential case has that refusal.
    all.retain(|asked| asked[1] != "remote.storage.enable" || !asked[2].trim().eq_ignore_ascii_case("true"));
    let topics = TopicDefaults::default();
    let groups = GroupLimits::default();
    compare(&all, |asked, of_kafka| {
        let config = [(asked[1].as_str(), asked[2].as_str())];
        let refusal = match (asked[0].as_str(), asked[1].as_str()) {
            ("TOPIC", _) => topics.resolve(config).err().map(|error| error.to_string()),
            ("GROUP", _) => groups.check(config).err().map(|error| error.to_string()),
            (_, "match") => client_matches(&asked[2])
                .find(|found| found.condition.is_none_or(|(_, pattern)| JavaPattern::new(pattern).is_err()))
                .map(|found| found.item.to_owned()),
            (_, name) => client_metrics_definitions()
                .iter()
                .find(|it| it.name == name)?
                .check(&asked[2])
                .err()
                .map(|error| error.to_string()),
        };
        let is_fixed_later = match asked[1].as_str() {
            // KAFKA-21041: Kafka 4.4.0 splits an item at every `=`, and drops empty parts at its end.
            "match" => {
                let mut patterns = client_matches(&asked[2]).filter_map(|found| found.condition);
                refusal.is_none() && patterns.any(|(_, pattern)| pattern.is_empty() || pattern.contains('='))
            }
            // Kafka's commit 7abc6af: 4.4.0 accepts a name that no topic can have.
            _ => refusal.as_ref().is_some_and(|refusal| refusal.contains("DLQ topic name is not valid")),
        };
        if is_fixed_later { None } else { difference(asked, refusal, of_kafka) }
    })
}

#[test]
fn definitions_of_brokers_configs_accept_what_kafkas_accept() -> anyhow::Result<()> {
    compare(&questions("definition", broker_definitions()), |asked, of_kafka| {
        let definition = broker_definition(&asked[1]).expect("a known name");
        let refusal = definition.check(&asked[2]).err().map(|error| error.to_string());
        // The code that reads these values refuses them, after the definition.
        let is_checked_later = definition.kind == ConfigType::Class
            || definition.kind == ConfigType::List
                && (asked[2].is_empty() || asked[1].starts_with("controller.quorum."));
        if is_checked_later && refusal.is_none() { None } else { difference(asked, refusal, of_kafka) }
    })
}

/// Values with a syntax of their own.
const STRUCTURED: &[(&str, &str)] = &[
    (
        "listeners",
        "plaintext://h:1 PLAINTEXT://[::1]:1 PLAINTEXT://::1:1 PLAINTEXT://my_h:01 PLAINTEXT://h:1,PLAINTEXT://h:1",
    ),
    ("controller.quorum.voters", "100@[::1]:1 100@::1:1 100@CONTROLLER://h:1 +100@h:1 100@h:1,100@h:1"),
    ("controller.quorum.bootstrap.servers", "CONTROLLER://h:1 [::1]:1 h:1,h:1"),
    ("max.connections.per.ip.overrides", "127.0.0.1:5 ::1:5 h:+1 h:1, h:1,h:2"),
    ("listener.security.protocol.map", "plaintext:plaintext,controller:plaintext,"),
    ("group.consumer.assignors", "range,range org.apache.kafka.coordinator.group.assignor.UniformAssignor,range"),
    ("log.dirs", "/a,/a"),
];

/// Parts of the refusals that `docs/COMPATIBILITY.md` lists, of values with which Kafka starts.
const OWN_REFUSALS: &[&str] = &[
    "Java classes cannot be loaded; use",
    "Java classes cannot be loaded; there is",
    ".class: is missing",
    "Value must be at least 1, or -1 for no limit",
    "must not be longer than group.max.session.timeout.ms",
    "default.replication.factor: Not a number",
    "needs a store: set odradek.remote.url",
];

#[test]
fn a_file_with_which_kafka_starts_is_valid() -> anyhow::Result<()> {
    const FILE: &str = "process.roles=broker\nnode.id=1\ncontroller.quorum.voters=100@localhost:9093\n\
        controller.listener.names=CONTROLLER";
    let mut all = questions("file", broker_definitions());
    let mut dice = Dice::new();
    // Loading a whole file is slow. Numbers are many, so a quarter of them is taken.
    all.retain(|asked| {
        let is_valid = broker_definition(&asked[1]).is_some_and(|definition| definition.check(&asked[2]).is_ok());
        is_valid && (asked[2].trim().parse::<u64>().is_err() || dice.below(4) == 0)
    });
    all.extend(
        STRUCTURED.iter().flat_map(|(name, values)| values.split(' ').map(|value| question(&["file", name, value]))),
    );
    compare(&all, |asked, of_kafka| {
        let value = asked[2].trim();
        let refusal = BrokerConfig::load(FILE, "file", &[format!("{}={value}", asked[1])]).err()?.to_string();
        let default = broker_definition(&asked[1])?.default.unwrap_or_default();
        let is_listed = OWN_REFUSALS.iter().any(|part| refusal.contains(part))
            || refusal.contains("Value must be at least 0") && value.parse::<i64>().is_ok_and(|number| number < 0)
            || refusal.contains("is not supported: ") && !value.eq_ignore_ascii_case(default);
        if is_listed { None } else { difference(asked, Some(refusal), of_kafka) }
    })
}
