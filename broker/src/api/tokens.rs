//! Handles DescribeDelegationToken from this broker's metadata (KIP-48, KIP-373). The other three token APIs are
//! forwarded to the active controller.
//!
//! The response contains each token's HMAC, which is its password, so a client that may describe a token can act as its
//! owner. A caller that belongs to user groups could bypass the DENY ACLs of those groups that way. While group ACLs
//! are enabled, it therefore receives the token's ID instead, which can only be used to expire the token.

use std::collections::BTreeSet;
use std::sync::Arc;

use odradek_common::ErrorCode;
use odradek_common::security::{DelegationToken, Secret};
use odradek_wire::describe_delegation_token_response::{DescribedDelegationToken, DescribedDelegationTokenRenewer};
use odradek_wire::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse, ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
    RenewDelegationTokenRequest, RenewDelegationTokenResponse, Str,
};

use super::dispatch::ClientRequest;
use super::forward::Forwarded;
use super::{Api, HandlerOutcome, Operation, Resource};

/// The first version whose response includes the token's requester.
const WITH_REQUESTER: i16 = 3;

impl Api {
    pub(super) fn describe_delegation_token(
        self: &Arc<Self>,
        client_request: ClientRequest<DescribeDelegationTokenRequest>,
    ) -> HandlerOutcome<DescribeDelegationTokenResponse> {
        let ClientRequest { context, version, body: request, .. } = client_request;
        let refusal = |error: ErrorCode| {
            HandlerOutcome::Done(DescribeDelegationTokenResponse { error_code: error.code(), ..Default::default() })
        };

        let image = self.cache.image();
        let has_groups = !context.identity.groups.is_empty();
        if !context.is_authenticated || context.identity.is_by_token {
            return refusal(ErrorCode::DelegationTokenRequestNotAllowed);
        }
        let Some(key) = &self.config.security.tokens.secret_key else {
            return refusal(ErrorCode::DelegationTokenAuthDisabled);
        };

        // A null owner list selects all tokens, and an empty list selects none.
        let wanted: Option<BTreeSet<String>> = request.owners.map(|owners| {
            owners.iter().map(|owner| format!("{}:{}", owner.principal_type, owner.principal_name)).collect()
        });
        let is_wanted = |token: &DelegationToken| {
            wanted.as_ref().is_none_or(|wanted| principals(token).any(|principal| wanted.contains(principal)))
        };
        let is_visible = |token: &DelegationToken| {
            principals(token).any(|principal| *principal == *context.identity.principal)
                || self.allows(&context, Operation::Describe, Resource::DelegationToken(&token.id))
                || self.allows(&context, Operation::DescribeTokens, Resource::User(&token.owner))
        };

        let tokens = image.delegation_tokens().filter(|token| is_wanted(token) && is_visible(token));
        let tokens = tokens.map(|token| describe(token, (!has_groups).then_some(key), version)).collect();
        HandlerOutcome::Done(DescribeDelegationTokenResponse { tokens, ..Default::default() })
    }
}

/// The owner, the requester and the renewers.
fn principals(token: &DelegationToken) -> impl Iterator<Item = &str> {
    [&token.owner, &token.requester].into_iter().chain(&token.renewers).map(|principal| &**principal)
}

/// Builds a token's entry in the response. If `key` is `None`, the HMAC field holds the token's ID instead.
fn describe(token: &DelegationToken, key: Option<&Secret>, version: i16) -> DescribedDelegationToken {
    let (principal_type, principal_name) = split(&token.owner);
    let (token_requester_principal_type, token_requester_principal_name) =
        if version >= WITH_REQUESTER { split(&token.requester) } else { Default::default() };
    let renewers = token.renewers.iter().map(|renewer| {
        let (principal_type, principal_name) = split(renewer);
        DescribedDelegationTokenRenewer { principal_type, principal_name, ..Default::default() }
    });
    DescribedDelegationToken {
        principal_type,
        principal_name,
        token_requester_principal_type,
        token_requester_principal_name,
        issue_timestamp: token.issued_at.0,
        expiry_timestamp: token.expires_at.0,
        max_timestamp: token.expires_at_max.0,
        token_id: token.id.as_ref().into(),
        hmac: key.map_or_else(|| token.id.as_bytes().to_vec(), |key| odradek_sasl::token::hmac(key, &token.id)).into(),
        renewers: renewers.collect(),
        ..Default::default()
    }
}

fn split(principal: &str) -> (Str, Str) {
    let (kind, name) = principal.split_once(':').unwrap_or(("", principal));
    (kind.into(), name.into())
}

impl Forwarded for CreateDelegationTokenRequest {
    fn failed(&self, error_code: i16, _: Str) -> CreateDelegationTokenResponse {
        CreateDelegationTokenResponse { error_code, ..Default::default() }
    }
}

impl Forwarded for RenewDelegationTokenRequest {
    fn failed(&self, error_code: i16, _: Str) -> RenewDelegationTokenResponse {
        RenewDelegationTokenResponse { error_code, ..Default::default() }
    }
}

impl Forwarded for ExpireDelegationTokenRequest {
    fn failed(&self, error_code: i16, _: Str) -> ExpireDelegationTokenResponse {
        ExpireDelegationTokenResponse { error_code, ..Default::default() }
    }
}
