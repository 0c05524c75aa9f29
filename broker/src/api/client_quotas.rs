//! Handles DescribeClientQuotas from this broker's metadata (KIP-546, Kafka's `ClientQuotasImage`). AlterClientQuotas
//! is forwarded to the active controller.

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_common::ErrorCode;
use odradek_common::security::QuotaEntity;
use odradek_metadata::Image;
use odradek_metadata::acls::is_same_host;
use odradek_metadata::quota_entity::{self, CLIENT_ID, IP, USER};
use odradek_wire::describe_client_quotas_request::ComponentData;
use odradek_wire::describe_client_quotas_response::{EntityData, EntryData, ValueData};
use odradek_wire::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, ApiKey, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, Str, alter_client_quotas_response as altered,
};

use super::dispatch::ClientRequest;
use super::forward::Forwarded;
use super::{Api, HandlerOutcome, Operation, Resource};

/// The values of the request's `match_type` field.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const SPECIFIED: i8 = 2;

type Refusal = (ErrorCode, String);

/// A filter's condition on one part of an entity.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NameFilter<'a> {
    /// Matches the given name, or the default entity if `None`.
    Exact(Option<&'a str>),
    /// Matches every name, and the default entity.
    Any,
}

impl Api {
    pub(super) fn describe_client_quotas(
        self: &Arc<Self>,
        client_request: ClientRequest<DescribeClientQuotasRequest>,
    ) -> HandlerOutcome<DescribeClientQuotasResponse> {
        let ClientRequest { context, body: request, .. } = client_request;
        let entries =
            if self.authorize(&context, ApiKey::DescribeClientQuotas, Operation::DescribeConfigs, Resource::Cluster) {
                describe(&self.cache.image(), &request)
            } else {
                Err((ErrorCode::ClusterAuthorizationFailed, "Cluster authorization failed.".to_owned()))
            };
        HandlerOutcome::Done(match entries {
            Ok(entries) => DescribeClientQuotasResponse { entries: Some(entries), ..Default::default() },
            Err((error, message)) => DescribeClientQuotasResponse {
                error_code: error.code(),
                error_message: Some(message.into()),
                entries: None,
                ..Default::default()
            },
        })
    }
}

fn describe(image: &Image, request: &DescribeClientQuotasRequest) -> Result<Vec<EntryData>, Refusal> {
    let filters = filters(&request.components)?;
    let matching = image.all_quotas().filter(|(entity, _)| matches(entity, &filters, request.strict));
    let entries = matching.map(|(entity, values)| {
        let entity = quota_entity::parts(entity).map(|(kind, name)| EntityData {
            entity_type: kind.into(),
            entity_name: name.map(Str::from),
            ..Default::default()
        });
        let values =
            values.iter().map(|(key, value)| ValueData { key: key.name().into(), value, ..Default::default() });
        EntryData { entity: entity.collect(), values: values.collect(), ..Default::default() }
    });
    Ok(entries.collect())
}

/// Returns true if the entity matches all filters. If `is_strict`, it must also have no component without a filter.
fn matches(entity: &QuotaEntity, filters: &BTreeMap<&str, NameFilter<'_>>, is_strict: bool) -> bool {
    let parts = || quota_entity::parts(entity);
    let matching = parts().filter(|(kind, name)| {
        filters.get(kind).is_some_and(|filter| match (*filter, *name) {
            (NameFilter::Any, _) => true,
            (NameFilter::Exact(Some(wanted)), Some(name)) if *kind == IP => is_same_host(wanted, name),
            (NameFilter::Exact(wanted), name) => wanted == name,
        })
    });
    matching.count() == filters.len() && (!is_strict || parts().count() == filters.len())
}

fn filters(components: &[ComponentData]) -> Result<BTreeMap<&str, NameFilter<'_>>, Refusal> {
    let invalid = |message: &str| Err((ErrorCode::InvalidRequest, message.to_owned()));
    let mut filters = BTreeMap::new();
    for component in components {
        let kind = component.entity_type.as_str();
        if kind.is_empty() {
            return invalid("Invalid empty entity type.");
        }
        if filters.contains_key(kind) {
            return invalid(&format!("Entity type {kind} cannot appear more than once in the filter."));
        }
        if ![USER, CLIENT_ID, IP].contains(&kind) {
            return Err((ErrorCode::UnsupportedVersion, format!("Unsupported entity type {kind}")));
        }

        let filter = match (component.match_type, component.match_.as_deref()) {
            (EXACT, name @ Some(_)) | (DEFAULT, name @ None) => NameFilter::Exact(name),
            (SPECIFIED, None) => NameFilter::Any,
            (EXACT, None) => return invalid("Request specified MATCH_TYPE_EXACT, but set match string to null."),
            (DEFAULT, _) => return invalid("Request specified MATCH_TYPE_DEFAULT, but also specified a match string."),
            (SPECIFIED, _) => {
                return invalid("Request specified MATCH_TYPE_SPECIFIED, but also specified a match string.");
            }
            (other, _) => return invalid(&format!("Unknown match type {other}")),
        };
        filters.insert(kind, filter);
    }

    if filters.contains_key(IP) && filters.len() > 1 {
        return invalid(
            "Invalid entity filter component combination. IP filter component should not be used with user or clientId \
             filter component.",
        );
    }
    Ok(filters)
}

impl Forwarded for AlterClientQuotasRequest {
    fn failed(&self, error_code: i16, message: Str) -> AlterClientQuotasResponse {
        let entries = self.entries.iter().map(|entry| {
            let entity = entry.entity.iter().map(|part| altered::EntityData {
                entity_type: part.entity_type.clone(),
                entity_name: part.entity_name.clone(),
                ..Default::default()
            });
            let error_message = Some(message.clone());
            altered::EntryData { error_code, error_message, entity: entity.collect(), ..Default::default() }
        });
        AlterClientQuotasResponse { entries: entries.collect(), ..Default::default() }
    }
}

#[cfg(test)]
mod tests {
    use odradek_common::security::QuotaName;

    use super::*;

    #[test]
    fn a_filter_finds_an_address_however_it_is_spelt() {
        let entity = QuotaEntity::Ip(QuotaName::Named("2001:db8:0:0:0:0:0:1".into()));
        let finds = |address| matches(&entity, &[(IP, NameFilter::Exact(Some(address)))].into(), true);
        assert_eq!(["2001:DB8::1", "2001:db8::2"].map(finds), [true, false]);
    }
}
