//! Operations on client quotas over the Kafka protocol, and the resolution of which quota applies to a client.

use std::collections::BTreeMap;
use std::net::IpAddr;

use odradek_client::access::rights::AccessInputError;
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::kafka::relaying::{check, check_outcome};
use odradek_client::text::units;
use odradek_common::security::{Operation, QuotaEntity, QuotaKey, QuotaName};
use odradek_metadata::acls::host_address;
use odradek_metadata::proto::Record;
use odradek_metadata::{Image, quota_entity, quota_record};
use odradek_wire::alter_client_quotas_request::{EntityData, EntryData, OpData};
use odradek_wire::{AlterClientQuotasRequest, DescribeClientQuotasRequest, Str};

use super::BrokerClient;
use super::acls::on_cluster;

/// The number of entities per AlterClientQuotas request. Each has up to four quotas, and a controller rejects a change
/// with more than 10,000 records.
const ENTITIES_AT_ONCE: usize = 1_000;

pub type ClusterQuotas = BTreeMap<(QuotaEntity, QuotaKey), f64>;
pub type QuotaChanges = Vec<(QuotaKey, Option<f64>)>;

pub async fn list(brokers: &mut BrokerClient) -> Result<ClusterQuotas, ClientError> {
    let response = brokers.call((0, 1), &DescribeClientQuotasRequest::default()).await?;
    check("quotas", response.error_code, response.error_message)
        .map_err(|error| error.for_lack_of([on_cluster(Operation::DescribeConfigs)]))?;
    let mut quotas = ClusterQuotas::new();
    for entry in response.entries.unwrap_or_default() {
        let parts = entry.entity.iter().map(|part| (part.entity_type.as_str(), part.entity_name.as_deref()));
        let Some(entity) = quota_entity::of_parts(parts) else { continue };
        quotas.extend(
            entry.values.iter().filter_map(|one| Some(((entity.clone(), QuotaKey::from_name(&one.key)?), one.value))),
        );
    }
    Ok(quotas)
}

/// Sets the quotas of an entity. A limit of `None` removes that quota.
pub async fn alter(
    brokers: &mut BrokerClient,
    entity: &QuotaEntity,
    limits: &[(QuotaKey, Option<f64>)],
    validate_only: bool,
) -> Result<(), ClientError> {
    send(brokers, vec![entry(entity, limits)], validate_only).await.map_err(lacking_alter_configs)
}

/// Removes the quotas `keys` of an entity, or all of them if `keys` is empty. Returns the removed limits.
pub async fn remove(
    brokers: &mut BrokerClient,
    entity: &QuotaEntity,
    keys: &[QuotaKey],
    validate_only: bool,
) -> Result<ClusterQuotas, ClientError> {
    let mut quotas = list(brokers).await.map_err(lacking_alter_configs)?;
    quotas.retain(|(of, key), _| of == entity && (keys.is_empty() || keys.contains(key)));
    if quotas.is_empty() {
        return Err(ClientError::new(ErrorKind::NotFound, "there is no such quota; `odradek quota list` shows all"));
    }
    let removals = Vec::from_iter(quotas.keys().map(|(_, key)| (*key, None)));
    alter(brokers, entity, &removals, validate_only).await.map(|()| quotas)
}

/// Returns the entity that a person means who has typed these names for a new quota. The cluster would accept
/// `User:alice`, `alice ` or `*`, and limit nobody.
pub fn intended(typed: &QuotaEntity) -> Result<QuotaEntity, AccessInputError> {
    let user = |name| intended_name(quota_entity::USER, name);
    let client_id = |name| intended_name(quota_entity::CLIENT_ID, name);
    Ok(match typed {
        QuotaEntity::User(name) => QuotaEntity::User(user(name)?),
        QuotaEntity::ClientId(id) => QuotaEntity::ClientId(client_id(id)?),
        QuotaEntity::UserAndClientId(name, id) => QuotaEntity::UserAndClientId(user(name)?, client_id(id)?),
        QuotaEntity::Ip(address) => QuotaEntity::Ip(intended_name(quota_entity::IP, address)?),
    })
}

fn intended_name(kind: &'static str, typed: &QuotaName) -> Result<QuotaName, AccessInputError> {
    let QuotaName::Named(typed) = typed else { return Ok(QuotaName::Default) };
    let name = match typed.trim().split_once(':') {
        Some((prefix, name)) if kind == quota_entity::USER && prefix.eq_ignore_ascii_case("user") => name.trim(),
        Some((prefix, _)) if kind == quota_entity::USER && prefix.eq_ignore_ascii_case("group") => {
            return Err(AccessInputError::QuotaOfGroup);
        }
        _ => typed.trim(),
    };
    // An empty client id is that of the clients that send none.
    if name.is_empty() && !(typed.is_empty() && kind == quota_entity::CLIENT_ID) {
        return Err(AccessInputError::NoQuotaName(kind));
    }
    if stands_for_many(name) { Err(AccessInputError::QuotaWildcard(kind)) } else { Ok(QuotaName::Named(name.into())) }
}

/// Returns true for a name that looks like a wildcard or a default, which a quota would match only literally.
pub(super) fn stands_for_many(name: &str) -> bool {
    name.ends_with('*') || name == "<default>"
}

/// Parses a quota limit with its unit, such as `10MiB/s`, `150%` or `20/s`.
pub fn limit(key: QuotaKey, text: &str) -> Result<f64, AccessInputError> {
    let limit = match key {
        QuotaKey::ProducerByteRate | QuotaKey::ConsumerByteRate => Some(units::byte_rate(text)? as f64),
        QuotaKey::RequestPercentage => text.trim_end_matches('%').trim_end().parse().ok(),
        _ => text.trim_end_matches("/s").parse().ok(),
    };
    limit.filter(|limit: &f64| limit.is_finite() && *limit > 0.0).ok_or(AccessInputError::Limit)
}

/// Returns true if this entity's quotas can apply to the user `name`, either by name or as the default user.
pub fn concerns_user(entity: &QuotaEntity, name: &str) -> bool {
    match entity {
        QuotaEntity::User(user) | QuotaEntity::UserAndClientId(user, _) => match user {
            QuotaName::Default => true,
            QuotaName::Named(named) => **named == *name,
        },
        QuotaEntity::ClientId(_) | QuotaEntity::Ip(_) => false,
    }
}

/// Returns the quota of each kind that a broker would apply to this client.
pub fn applying(
    all: &ClusterQuotas,
    user: &str,
    client_id: Option<&str>,
    ip: Option<IpAddr>,
) -> Result<ClusterQuotas, ClientError> {
    let has_client = |entity: &QuotaEntity| {
        matches!(
            entity,
            QuotaEntity::ClientId(QuotaName::Named(_)) | QuotaEntity::UserAndClientId(_, QuotaName::Named(_))
        )
    };

    // Load the quotas into a metadata image, to resolve them with the brokers' own precedence rules.
    let candidates = all.iter().filter(|((entity, _), _)| client_id.is_some() || !has_client(entity));
    let records =
        candidates.map(|((entity, key), limit)| Record { kind: Some(quota_record(entity, *key, Some(*limit))) });
    let mut image = Image::new();
    let applied = image.apply_records(&records.collect::<Vec<_>>(), 0);
    applied.map_err(|error| ClientError::failed(format!("the broker's quotas are inconsistent: {error}")))?;

    let user = user.into();
    let client_id = client_id.unwrap_or("any").into();
    let of_client = QuotaKey::ALL.into_iter().filter_map(|key| {
        image.client_quota(&user, &client_id, key).map(|(entity, limit)| ((entity.clone(), key), limit))
    });

    // The default IP quota sorts before the named ones, so searching from the end prefers a named one.
    let of_address = all.iter().rfind(|((entity, _), _)| match entity {
        QuotaEntity::Ip(QuotaName::Named(address)) => {
            ip.is_some() && host_address(address) == ip.map(|ip| ip.to_canonical())
        }
        entity => *entity == QuotaEntity::Ip(QuotaName::Default),
    });
    Ok(of_client.chain(of_address.map(|(at, limit)| (at.clone(), *limit))).collect())
}

/// Like [`alter`], but for many entities, in batched requests.
pub async fn alter_all(
    brokers: &mut BrokerClient,
    entities: &[(QuotaEntity, QuotaChanges)],
    validate_only: bool,
) -> Result<(), ClientError> {
    for chunk in entities.chunks(ENTITIES_AT_ONCE) {
        send(brokers, chunk.iter().map(|(entity, limits)| entry(entity, limits)).collect(), validate_only).await?;
    }
    Ok(())
}

/// Describes the risk of setting a limit so low that clients time out, such as a byte rate that lacks its unit. `present`
/// is the limit that it replaces.
pub fn throttling_risk(key: QuotaKey, limit: f64, present: Option<f64>) -> Option<&'static str> {
    let least = match key {
        // One batch of a producer's default `batch.size` per second.
        QuotaKey::ProducerByteRate | QuotaKey::ConsumerByteRate => 16_384.0,
        QuotaKey::RequestPercentage => 1.0,
        _ => return None,
    };
    (limit < least && present.is_none_or(|present| limit < present)).then_some("throttles clients almost to a stop")
}

async fn send(brokers: &mut BrokerClient, entries: Vec<EntryData>, validate_only: bool) -> Result<(), ClientError> {
    let count = entries.len();
    let request = AlterClientQuotasRequest { entries, validate_only, ..Default::default() };
    let results = brokers.call((0, 1), &request).await?.entries;
    if results.len() < count {
        return Err(ClientError::failed("the broker's response lacks some quotas"));
    }
    results
        .into_iter()
        .try_for_each(|result| check_outcome(&request, "quotas", result.error_code, result.error_message))
}

fn lacking_alter_configs(error: ClientError) -> ClientError {
    error.for_lack_of([on_cluster(Operation::AlterConfigs)])
}

fn entry(entity: &QuotaEntity, limits: &[(QuotaKey, Option<f64>)]) -> EntryData {
    let entity = quota_entity::parts(entity).map(|(kind, name)| EntityData {
        entity_type: kind.into(),
        entity_name: name.map(Str::from),
        ..Default::default()
    });
    let ops = limits.iter().map(|(key, limit)| OpData {
        key: key.name().into(),
        value: limit.unwrap_or_default(),
        remove: limit.is_none(),
        ..Default::default()
    });
    EntryData { entity: entity.collect(), ops: ops.collect(), ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typed_name_is_that_of_a_client_or_is_refused() {
        use AccessInputError::{NoQuotaName, QuotaOfGroup, QuotaWildcard};
        let named = |name: &str| QuotaName::Named(name.into());
        let user = |name| QuotaEntity::User(named(name));
        let client = |id| QuotaEntity::ClientId(named(id));
        for (typed, expected) in [
            (user("User:carol"), Ok(user("carol"))),
            (user(" user: carol "), Ok(user("carol"))),
            (user("system:serviceaccount:a"), Ok(user("system:serviceaccount:a"))),
            (user("CN=*.example.com"), Ok(user("CN=*.example.com"))),
            (user("*"), Err(QuotaWildcard("user"))),
            (user("User:team-*"), Err(QuotaWildcard("user"))),
            (user("<default>"), Err(QuotaWildcard("user"))),
            (user("Group:payments"), Err(QuotaOfGroup)),
            (user("User:"), Err(NoQuotaName("user"))),
            (client("User:import "), Ok(client("User:import"))),
            (client(""), Ok(client(""))),
            (QuotaEntity::UserAndClientId(QuotaName::Default, named("*")), Err(QuotaWildcard("client-id"))),
            (QuotaEntity::Ip(named("10.0.0.*")), Err(QuotaWildcard("ip"))),
        ] {
            assert_eq!(intended(&typed), expected, "{typed:?}");
        }
    }

    #[test]
    fn the_most_specific_quota_of_each_kind_applies() {
        use QuotaEntity::{ClientId, Ip, User, UserAndClientId};
        use QuotaKey::{ConnectionCreationRate, ConsumerByteRate, ProducerByteRate};
        let named = |name: &str| QuotaName::Named(name.into());
        let all = ClusterQuotas::from([
            ((UserAndClientId(named("alice"), named("any")), ProducerByteRate), 1.0),
            ((User(named("alice")), ProducerByteRate), 2.0),
            ((User(QuotaName::Default), ProducerByteRate), 3.0),
            ((ClientId(named("any")), ConsumerByteRate), 4.0),
            ((Ip(named("10.0.0.1")), ConnectionCreationRate), 5.0),
            ((Ip(QuotaName::Default), ConnectionCreationRate), 6.0),
        ]);
        let limits = |user, client, ip: &str| {
            Vec::from_iter(applying(&all, user, client, ip.parse().ok()).expect("valid").into_values())
        };
        assert_eq!(limits("alice", Some("any"), "10.0.0.1"), [4.0, 1.0, 5.0]);
        assert_eq!(limits("alice", None, "10.0.0.2"), [2.0, 6.0]);
        assert_eq!(limits("bob", Some("other"), ""), [3.0, 6.0]);
    }
}
