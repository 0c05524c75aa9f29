//! ApiVersions (KIP-35, KIP-511, KIP-584): reports the supported API versions and the finalized features.
//!
//! A controller that relays an admin call also uses this request to identify the operator on whose behalf it acts
//! (`own::ON_BEHALF_OF`). Odradek's tools use it to limit how late a change may arrive (`own::NEXT_REQUEST_WITHIN`).

use std::sync::Arc;
use std::time::Duration;

use odradek_common::security::{GROUPS_MAX, Identity, NodeKind, UserGroups};
use odradek_common::{BrokerId, ErrorCode};
use odradek_metadata::{Image, features};
use odradek_wire::api_versions_request::ApiVersionsRequest;
use odradek_wire::api_versions_response::ApiVersion;
use odradek_wire::api_versions_response::{ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey};
use odradek_wire::frame::{RequestFrame, encode_response};
use odradek_wire::{
    ApiKey, MessagePart, RawTaggedField, Str, api_versions_entries, own, unsupported_api_versions_version,
};

use super::dispatch::ClientRequest;
use super::table::{APIS, served_api};
use super::{Api, Client};

impl Api {
    pub(super) fn api_versions(
        &self,
        client: &mut Client,
        client_request: ClientRequest<ApiVersionsRequest>,
    ) -> ApiVersionsResponse {
        let ClientRequest { version, body: request, .. } = client_request;
        if let Some(field) = own::field(&request.unknown_tagged_fields, own::NEXT_REQUEST_WITHIN) {
            let within_ms = own::numbers(field).next().and_then(|ms| u32::try_from(ms).ok());
            client.next_request_by = within_ms.map(|ms| self.world.instant() + Duration::from_millis(ms.into()));
        }

        let mut response = self.versions_for(client, version, &request);
        if response.error_code == ErrorCode::None.code()
            && let Some(field) = own::field(&request.unknown_tagged_fields, own::ON_BEHALF_OF)
        {
            let groups = own::field(&request.unknown_tagged_fields, own::ON_BEHALF_OF_GROUPS);
            if let Err(refusal) = self.act_for_operator(client, field, groups.map_or(&[][..], |data| &data[..])) {
                return error(refusal);
            }
            let echoed = [(own::ON_BEHALF_OF, Some(field)), (own::ON_BEHALF_OF_GROUPS, groups)];
            let echoed = echoed.into_iter().filter_map(|(tag, data)| Some(RawTaggedField { tag, data: data?.clone() }));
            response.unknown_tagged_fields.extend(echoed);
        }
        response
    }

    /// Handles ApiVersions on a connection that has not authenticated yet, and therefore cannot act for an operator.
    /// Returns the encoded response, or `None` if the request is malformed.
    pub fn api_versions_before_login(&self, client: &mut Client, frame: RequestFrame) -> Option<Vec<MessagePart>> {
        let key = ApiKey::ApiVersions;
        let version = frame.api_version;
        let correlation_id = frame.correlation_id;
        if !served_api(key).is_some_and(|api| api.versions.contains(&version)) {
            return encode_response(key, 0, correlation_id, &self.unsupported_version()).ok();
        }
        let response = self.versions_for(client, version, &frame.decode().ok()?);
        encode_response(key, version, correlation_id, &response).ok()
    }

    /// Builds the response, and stores the client's software name and version in the context of its later requests.
    fn versions_for(&self, client: &mut Client, version: i16, request: &ApiVersionsRequest) -> ApiVersionsResponse {
        if version >= 3 {
            if !is_software_name(&request.client_software_name) || !is_software_name(&request.client_software_version) {
                return error(ErrorCode::InvalidRequest);
            }

            let context = Arc::make_mut(&mut client.context);
            context.software_name = Some(request.client_software_name.detached());
            context.software_version = Some(request.client_software_version.detached());
        }
        match check_addressee(request, &self.cluster_id, self.broker_id) {
            Ok(()) => self.served(&self.cache.image(), version, &request.client_software_name),
            Err(refusal) => error(refusal),
        }
    }

    /// Switches the connection to the identity of the operator whose admin call a controller relays. This cannot be
    /// undone. Without an authorizer, the call succeeds but has no effect unless the client has a controller's
    /// certificate.
    fn act_for_operator(&self, client: &mut Client, field: &[u8], groups: &[u8]) -> Result<(), ErrorCode> {
        let context = &client.context;
        if context.is_for_operator || !self.authorizer.is_super_user(context) {
            tracing::warn!(
                event = "relay.refused", recurring = "", principal = %context.identity.principal, peer = %context.peer,
                remedy = "add the principal of the controllers to this broker's super.users",
                "a client asks to act for an operator, and is not a super user or does so already"
            );
            return Err(ErrorCode::ClusterAuthorizationFailed);
        }
        let (address, principal) = own::on_behalf(field).ok_or(ErrorCode::InvalidRequest)?;
        let groups = UserGroups::of_names(own::texts(groups, GROUPS_MAX).ok_or(ErrorCode::InvalidRequest)?);
        // Without an authorizer, every client counts as a super user here. An ordinary client must not be able to
        // choose the principal of its forwarded requests, because a controller that has an authorizer would trust it.
        let is_controller = context.identity.node.is_some_and(|node| node.kind == NodeKind::Controller);
        if self.authorizer.is_enabled() || is_controller {
            client.act_for(Identity { groups, ..Identity::of_principal(principal) }, address);
        }
        Ok(())
    }

    /// Returns the response to an ApiVersions request of an unsupported version. The caller must encode it at version
    /// 0.
    pub(super) fn unsupported_version(&self) -> ApiVersionsResponse {
        unsupported_api_versions_version(self.api_keys())
    }

    fn api_keys(&self) -> Vec<ApiVersion> {
        let offered = APIS.iter().filter(|api| !self.hides_telemetry(api.key));
        api_versions_entries(offered.map(|api| (api.key, self.versions(api))))
    }

    fn served(&self, image: &Image, version: i16, software: &str) -> ApiVersionsResponse {
        let finalized = image.features().iter().filter(|(name, level)| **level > 0 && is_shown(name, software)).map(
            |(name, level)| FinalizedFeatureKey {
                name: Str::from(name.as_str()),
                max_version_level: *level,
                min_version_level: *level,
                ..FinalizedFeatureKey::default()
            },
        );
        ApiVersionsResponse {
            api_keys: self.api_keys(),
            supported_features: supported(version, software),
            // Kafka's epoch is the metadata offset up to which the features are known.
            finalized_features_epoch: image.offset(),
            finalized_features: finalized.collect(),
            ..ApiVersionsResponse::default()
        }
    }
}

/// Checks the cluster ID and node ID that the client expects to have reached (KIP-1242, version 5 and later). The
/// client must send both or neither.
fn check_addressee(request: &ApiVersionsRequest, cluster: &Str, node: BrokerId) -> Result<(), ErrorCode> {
    const NO_NODE: i32 = -1;
    match (&request.cluster_id, request.node_id) {
        (None, NO_NODE) => Ok(()),
        (None, _) | (Some(_), NO_NODE) => Err(ErrorCode::InvalidRequest),
        (Some(id), node_id) if id == cluster && node_id == node.0 => Ok(()),
        _ => Err(ErrorCode::RebootstrapRequired),
    }
}

/// Lists the supported features. Features with a minimum level of 0 are omitted up to version 3, because those clients
/// treat that level as an error (KAFKA-17011).
fn supported(version: i16, software: &str) -> Vec<SupportedFeatureKey> {
    let features = features::SUPPORTED.iter().filter(|feature| version >= 4 || feature.min_level > 0);
    let keys = features.filter(|feature| is_shown(feature.name, software)).map(|feature| SupportedFeatureKey {
        min_version: feature.min_level,
        max_version: feature.max_level,
        name: Str::from_static(feature.name),
        ..SupportedFeatureKey::default()
    });
    keys.collect()
}

/// Returns true if the feature is reported to this client software. The Odradek-specific feature is hidden from other
/// clients, so that Kafka's tools behave as they do against Kafka.
fn is_shown(feature: &str, software: &str) -> bool {
    feature != features::RECORDS || software.starts_with("odradek")
}

fn error(error: ErrorCode) -> ApiVersionsResponse {
    ApiVersionsResponse { error_code: error.code(), ..ApiVersionsResponse::default() }
}

/// Returns true if `name` consists of letters, digits, dots and dashes, and starts and ends with a letter or digit
/// (KIP-511).
fn is_software_name(name: &str) -> bool {
    let inner = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-');
    name.bytes().all(inner)
        && name.bytes().next().is_some_and(|byte| byte.is_ascii_alphanumeric())
        && name.bytes().last().is_some_and(|byte| byte.is_ascii_alphanumeric())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_names_both_cluster_and_node_or_neither() {
        use ErrorCode::{InvalidRequest, RebootstrapRequired};
        for (cluster, node_id, expected) in [
            (None, -1, Ok(())),
            (Some("own"), 1, Ok(())),
            (Some("own"), -1, Err(InvalidRequest)),
            (Some("other"), -1, Err(InvalidRequest)),
            (None, 1, Err(InvalidRequest)),
            (None, -2, Err(InvalidRequest)),
            (Some("other"), 1, Err(RebootstrapRequired)),
            (Some(""), 1, Err(RebootstrapRequired)),
            (Some("own"), 7, Err(RebootstrapRequired)),
            (Some("own"), -2, Err(RebootstrapRequired)),
        ] {
            let request = ApiVersionsRequest { cluster_id: cluster.map(Str::from), node_id, ..Default::default() };
            assert_eq!(check_addressee(&request, &"own".into(), BrokerId(1)), expected, "{cluster:?} {node_id}");
        }
    }

    #[test]
    fn features_that_can_be_off_are_hidden_from_old_clients() {
        let names = |version, software| -> Vec<String> {
            supported(version, software).iter().map(|key| key.name.to_string()).collect()
        };
        assert_eq!(names(3, "apache-kafka-java"), ["metadata.version"]);
        assert_eq!(names(4, "apache-kafka-java").len(), features::SUPPORTED.len() - 1);
        assert_eq!(names(4, "odradek").len(), features::SUPPORTED.len());
    }

    #[test]
    fn software_names() {
        for (name, valid) in [
            ("apache-kafka-java", true),
            ("4.3.1", true),
            ("x", true),
            ("", false),
            ("-x", false),
            ("x.", false),
            ("a b", false),
        ] {
            assert_eq!(is_software_name(name), valid, "{name}");
        }
    }
}
