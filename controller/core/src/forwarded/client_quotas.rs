//! AlterClientQuotas (KIP-546, KIP-612, Kafka's `ClientQuotaControlManager`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use odradek_common::ErrorCode;
use odradek_common::api_error::ApiError;
use odradek_common::security::{Operation, QuotaEntity, QuotaKey, QuotaName};
use odradek_metadata::acls::{host_address, host_text};
use odradek_metadata::quota_entity::{self, CLIENT_ID, IP, USER};
use odradek_metadata::quota_record;
use odradek_wire::alter_client_quotas_request::{AlterClientQuotasRequest, OpData};
use odradek_wire::alter_client_quotas_response::{AlterClientQuotasResponse, EntityData, EntryData};

use super::error_fields;
use super::security::{check_length, invalid};
use crate::decider::{Context, Decider, Decision, Draft};

/// A quota entity as given in a request, mapping each entity type to its name. If a type is repeated, the last name
/// wins, as in Kafka.
type EntityParts<'a> = BTreeMap<&'a str, Option<&'a str>>;

impl Decider {
    /// Atomically sets quotas, and removes those whose value is `None`.
    pub fn alter_quotas(
        &mut self,
        context: &mut Context<'_>,
        changes: &[(QuotaEntity, QuotaKey, Option<f64>)],
    ) -> Decision<Result<(), ApiError>> {
        self.alter_security(context, Operation::AlterConfigs, |draft, _| {
            changes.iter().try_for_each(|(entity, key, value)| draft.set_quota(entity, *key, *value))?;
            draft.check_size()
        })
    }

    pub(super) fn answer_alter_client_quotas(
        &mut self,
        context: &mut Context<'_>,
        request: AlterClientQuotasRequest,
    ) -> Decision<AlterClientQuotasResponse> {
        // The changes of each entity; `None` for one that is named twice.
        let mut entities = BTreeMap::<EntityParts<'_>, Option<&[OpData]>>::new();
        for entry in &request.entries {
            let parts = entry.entity.iter().map(|part| (part.entity_type.as_str(), part.entity_name.as_deref()));
            entities.entry(parts.collect()).and_modify(|changes| *changes = None).or_insert(Some(&entry.ops));
        }

        let mut decide = |decider: &mut Self| {
            decider.alter_security(context, Operation::AlterConfigs, |draft, _| {
                let mut results = Vec::new();
                for (parts, changes) in &entities {
                    let changes = changes.ok_or_else(|| invalid(format!("Ignoring duplicate entity {}", text(parts))));
                    results.push(changes.and_then(|changes| draft.alter_quotas(parts, changes)));
                    draft.check_size()?;
                }
                Ok(results)
            })
        };
        let decision = if request.validate_only { self.dry_run(decide) } else { decide(self) };

        decision.map(|results| {
            let results = results.unwrap_or_else(|error| vec![Err(error); entities.len()]);
            let entries = entities.keys().zip(results).map(|(parts, result)| {
                let (error_code, error_message) = error_fields(result);
                let entity = parts.iter().map(|(kind, name)| EntityData {
                    entity_type: (*kind).into(),
                    entity_name: name.map(Into::into),
                    ..Default::default()
                });
                EntryData { error_code, error_message, entity: entity.collect(), ..Default::default() }
            });
            AlterClientQuotasResponse { entries: entries.collect(), ..Default::default() }
        })
    }
}

impl Draft {
    /// Checks a quota and sets it, or removes it with `None`.
    pub(crate) fn set_quota(
        &mut self,
        entity: &QuotaEntity,
        key: QuotaKey,
        value: Option<f64>,
    ) -> Result<(), ApiError> {
        let change = OpData {
            key: key.name().into(),
            value: value.unwrap_or_default(),
            remove: value.is_none(),
            ..Default::default()
        };
        self.alter_quotas(&quota_entity::parts(entity).collect(), &[change])
    }

    /// Returns the entity under which the same IP address already has a quota, if that is spelt as Java or RFC 5952
    /// spell it. Otherwise one address would have two quotas, and removing one would leave the other in force.
    fn stored_spelling(&self, entity: QuotaEntity) -> QuotaEntity {
        let QuotaEntity::Ip(QuotaName::Named(text)) = &entity else { return entity };
        let Some(address) = host_address(text) else { return entity };
        let spellings = [text.to_string(), host_text(address), address.to_string()];
        let entities = spellings.map(|text| QuotaEntity::Ip(QuotaName::Named(text.into())));
        entities.into_iter().find(|spelt| self.image.quotas(spelt).is_some()).unwrap_or(entity)
    }

    /// Applies all quota changes of one entity, or none if any is invalid.
    fn alter_quotas(&mut self, parts: &EntityParts<'_>, changes: &[OpData]) -> Result<(), ApiError> {
        let mut keys = BTreeSet::new();
        if let Some(OpData { key, .. }) = changes.iter().find(|change| !keys.insert(&change.key)) {
            return Err(invalid(format!(
                "Duplicate quota key {key} not updating quota for this entity {}",
                text(parts)
            )));
        }

        let entity = self.stored_spelling(entity(parts)?);
        // A quota for a host name, inherited from a Kafka cluster, can be removed but not set.
        if let QuotaEntity::Ip(QuotaName::Named(ip)) = &entity
            && ip.parse::<IpAddr>().is_err()
            && (self.image.quotas(&entity).is_none() || changes.iter().any(|change| !change.remove))
        {
            return Err(invalid(format!("{ip} is not a valid IP address. Names of hosts are not resolved.")));
        }

        let mut values = Vec::new();
        for change in changes {
            if change.remove {
                // The removal of an unknown quota is no error.
                values.extend(QuotaKey::from_name(&change.key).map(|key| (key, None)))
            } else {
                values.push((checked_key(&entity, change)?, Some(change.value)))
            }
        }

        for (key, value) in values {
            if self.image.quota(&entity, key) != value {
                self.push(quota_record(&entity, key, value));
            }
        }
        Ok(())
    }
}

fn entity(parts: &EntityParts<'_>) -> Result<QuotaEntity, ApiError> {
    if parts.is_empty() {
        return Err(invalid("Invalid empty client quota entity"));
    }
    for (kind, name) in parts {
        if ![USER, CLIENT_ID, IP].contains(kind) {
            return Err(invalid(format!("Unhandled client quota entity type: {kind}")));
        }
        if *name == Some("") {
            return Err(invalid(format!("Empty {kind} not supported")));
        }
        check_length(kind, name.map_or(0, str::len), ErrorCode::InvalidRequest)?;
    }
    quota_entity::of_parts(parts.iter().map(|(kind, name)| (*kind, *name))).ok_or_else(|| {
        invalid("Invalid quota entity combination, IP entity should not be combined with User or ClientId")
    })
}

/// Validates the key and value of a quota that is being set, and returns the key.
fn checked_key(entity: &QuotaEntity, change: &OpData) -> Result<QuotaKey, ApiError> {
    let name = &change.key;
    let value = change.value;
    let fits = |key: &QuotaKey| matches!(entity, QuotaEntity::Ip(_)) == (*key == QuotaKey::ConnectionCreationRate);
    let key =
        QuotaKey::from_name(name).filter(fits).ok_or_else(|| invalid(format!("Invalid configuration key {name}")))?;

    if !value.is_finite() {
        return Err(invalid(format!("Quota {name} must be a finite number")));
    }
    if value <= 0.0 {
        return Err(invalid(format!("Quota {name} must be greater than 0")));
    }

    let (value_max, type_name) = match key {
        QuotaKey::RequestPercentage | QuotaKey::ControllerMutationRate => return Ok(key),
        QuotaKey::ProducerByteRate | QuotaKey::ConsumerByteRate => (i64::MAX as f64, "a LONG"),
        QuotaKey::ConnectionCreationRate => (f64::from(i32::MAX), "an INT"),
    };
    if value > value_max {
        return Err(invalid(format!("Proposed value for {name} is too large for {type_name}.")));
    }
    if value.fract() > 1e-6 {
        return Err(invalid(format!("{name} cannot be a fractional value.")));
    }
    Ok(key)
}

/// Formats an entity as Kafka does in its error messages.
fn text(parts: &EntityParts<'_>) -> String {
    let parts: Vec<_> = parts.iter().map(|(kind, name)| format!("{kind}={}", name.unwrap_or("null"))).collect();
    format!("ClientQuotaEntity(entries={{{}}})", parts.join(", "))
}
