//! AlterClientQuotas and DescribeClientQuotas.

use odradek_wire::alter_client_quotas_request::{EntityData, EntryData, OpData};
use odradek_wire::describe_client_quotas_request::ComponentData;
use odradek_wire::{AlterClientQuotasRequest, DescribeClientQuotasRequest};

use super::session::{Session, outcome, sorted};

/// Types with names; `None` is the default.
type Entity<'a> = &'a [(&'a str, Option<&'a str>)];
/// Keys with values; `None` removes one.
type QuotaChanges<'a> = &'a [(&'a str, Option<f64>)];
/// Types with a type of match (0 exact, 1 default, 2 any) and a name.
type QuotaFilter<'a> = &'a [(&'a str, i8, Option<&'a str>)];

fn request(entries: &[(Entity<'_>, QuotaChanges<'_>)]) -> AlterClientQuotasRequest {
    let entries = entries.iter().map(|(entity, changes)| {
        let entity = entity.iter().map(|&(kind, name)| EntityData {
            entity_type: kind.into(),
            entity_name: name.map(Into::into),
            ..Default::default()
        });
        let ops = changes.iter().map(|&(key, value)| OpData {
            key: key.into(),
            value: value.unwrap_or_default(),
            remove: value.is_none(),
            ..Default::default()
        });
        EntryData { entity: entity.collect(), ops: ops.collect(), ..Default::default() }
    });
    AlterClientQuotasRequest { entries: entries.collect(), ..Default::default() }
}

fn send(session: &mut Session<'_>, request: &AlterClientQuotasRequest) -> anyhow::Result<String> {
    Ok(sorted(session.call(request)?.entries.iter().map(|one| {
        let entity = sorted(one.entity.iter().map(|part| format!("{}={:?}", part.entity_type, part.entity_name)));
        format!("{entity} {}", outcome(one.error_code, &one.error_message))
    })))
}

pub fn alter(session: &mut Session<'_>, entries: &[(Entity<'_>, QuotaChanges<'_>)]) -> anyhow::Result<String> {
    send(session, &request(entries))
}

pub fn describe(session: &mut Session<'_>, filter: QuotaFilter<'_>, strict: bool) -> anyhow::Result<String> {
    let components = filter.iter().map(|&(kind, match_type, name)| ComponentData {
        entity_type: kind.into(),
        match_type,
        match_: name.map(Into::into),
        ..Default::default()
    });
    let response = session.call(&DescribeClientQuotasRequest {
        components: components.collect(),
        strict,
        ..Default::default()
    })?;
    let entries = response.entries.map(|entries| {
        sorted(entries.iter().map(|one| {
            let entity = one.entity.iter().map(|part| format!("{}={:?}", part.entity_type, part.entity_name));
            let values = one.values.iter().map(|value| format!("{}={:?}", value.key, value.value));
            format!("{} {}", sorted(entity), sorted(values))
        }))
    });
    Ok(format!("{} {}", outcome(response.error_code, &response.error_message), entries.as_deref().unwrap_or("null")))
}

const CAROL: Entity<'_> = &[("user", Some("carol"))];
const ADDRESS: Entity<'_> = &[("ip", Some("10.0.0.1"))];
/// High enough that no default slows a script down.
const RATE: QuotaChanges<'_> = &[("producer_byte_rate", Some(1e9))];
const CONNECTIONS: QuotaChanges<'_> = &[("connection_creation_rate", Some(1e6))];

const VALID: [(Entity<'_>, QuotaChanges<'_>); 10] = [
    (
        CAROL,
        &[
            ("consumer_byte_rate", Some(5.0)),
            ("request_percentage", Some(0.5)),
            ("controller_mutation_rate", Some(2.5)),
        ],
    ),
    (&[("user", None)], RATE),
    (&[("user", Some("CN=a b,O=ü/*"))], &[("producer_byte_rate", Some(7.0000001))]),
    (&[("client-id", Some("app"))], RATE),
    (&[("client-id", None)], RATE),
    (&[("user", Some("carol")), ("client-id", Some("app"))], RATE),
    (&[("client-id", None), ("user", Some("carol"))], RATE),
    (ADDRESS, CONNECTIONS),
    (&[("ip", Some("2001:db8:0:0:0:0:0:1"))], CONNECTIONS),
    (&[("ip", None)], CONNECTIONS),
];

const OTHERS: [(Entity<'_>, QuotaChanges<'_>); 19] = [
    (&[], RATE),
    (&[("tenant", Some("carol"))], RATE),
    (&[("user", Some(""))], RATE),
    (&[("ip", Some("1:2:3"))], CONNECTIONS),
    (&[("ip", None), ("user", None)], CONNECTIONS),
    (&[("user", Some("first")), ("user", Some("second"))], RATE),
    (ADDRESS, RATE),
    (ADDRESS, &[("connection_creation_rate", Some(3e9))]),
    (ADDRESS, &[("connection_creation_rate", Some(1.5))]),
    (CAROL, CONNECTIONS),
    (CAROL, &[("producer_byte_rate", Some(1.0)), ("unknown", Some(1.0))]),
    (CAROL, &[("producer_byte_rate", Some(0.0))]),
    (CAROL, &[("request_percentage", Some(-1.0))]),
    (CAROL, &[("producer_byte_rate", Some(1.5))]),
    (CAROL, &[("producer_byte_rate", Some(1e19))]),
    (CAROL, &[("request_percentage", Some(f64::NAN))]),
    (CAROL, &[("request_percentage", Some(f64::NEG_INFINITY))]),
    (CAROL, &[("unknown", None), ("producer_byte_rate", None), ("consumer_byte_rate", None)]),
    (CAROL, &[]),
];

const FILTERS: [QuotaFilter<'_>; 18] = [
    &[],
    &[("user", 0, Some("carol"))],
    &[("user", 0, Some("nobody"))],
    &[("user", 1, None)],
    &[("user", 2, None)],
    &[("client-id", 1, None)],
    &[("user", 2, None), ("client-id", 2, None)],
    &[("client-id", 0, Some("app")), ("user", 0, Some("carol"))],
    &[("ip", 2, None)],
    &[("ip", 0, Some("2001:db8:0:0:0:0:0:1"))],
    &[("", 2, None)],
    &[("tenant", 2, None)],
    &[("user", 2, None), ("user", 1, None)],
    &[("user", 0, None)],
    &[("user", 1, Some("carol"))],
    &[("user", 2, Some("carol"))],
    &[("user", 3, None)],
    &[("ip", 2, None), ("user", 2, None)],
];

pub fn script(session: &mut Session<'_>) -> anyhow::Result<()> {
    let altered = alter(session, &VALID)?;
    session.note("valid quotas", altered);
    for entry in OTHERS {
        let altered = alter(session, &[entry])?;
        session.note(format!("{entry:?}"), altered);
    }
    let dave: Entity<'_> = &[("user", Some("dave"))];
    for entries in [&[(dave, RATE), (ADDRESS, RATE)], &[(dave, RATE), (dave, RATE)]] {
        let validated = send(session, &AlterClientQuotasRequest { validate_only: true, ..request(entries) })?;
        session.note(format!("validate {entries:?}"), validated);
    }
    session.settle()?;
    for (version, strict) in [(Some(0), true), (None, false)] {
        session.version = version;
        for filter in FILTERS {
            let found = describe(session, filter, strict)?;
            session.note(format!("describe {filter:?}, strict: {strict}"), found);
        }
    }
    Ok(())
}
