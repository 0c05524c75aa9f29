//! The lifecycle of delegation tokens: creation, renewal, expiry and removal (KIP-48, KIP-373, Kafka's
//! `DelegationTokenControlManager`).
//!
//! A token's password is the HMAC of its ID under `delegation.token.secret.key`. No decision here returns or stores it.
//! Errors are bare codes, because the responses have no message field.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use odradek_common::security::{DelegationToken, Operation, Resource, Secret};
use odradek_common::time::{Now, Timestamp};
use odradek_common::{ErrorCode, Uuid};
use odradek_metadata::features::{DELEGATION_TOKEN_LEVEL, METADATA_VERSION};
use odradek_metadata::proto::{RemoveDelegationTokenRecord, record::Kind};
use odradek_metadata::{Image, token_record};
use odradek_sasl::token;

use crate::clock::without_jump_since;
use crate::decider::{Context, Decider, Decision, Draft, RECORDS_PER_REQUEST_MAX};

/// The maximum number of delegation tokens. Clients need no ACL to create their own, and every node keeps all of them
/// in memory.
const TOKENS_MAX: usize = 100_000;
/// The maximum total length of a token's owner, requester and renewers.
const PRINCIPALS_BYTES_MAX: usize = 8 << 10;

/// A request for a token. Principals are written as `User:alice`.
#[derive(Clone, Debug, Default)]
pub struct NewToken {
    /// The token's owner, or `None` for the caller.
    pub owner: Option<Arc<str>>,
    pub renewers: Vec<Arc<str>>,
    /// The requested maximum lifetime, capped at `delegation.token.max.lifetime.ms`. Zero or less selects that cap.
    pub lifetime_max_ms: i64,
}

/// An index that finds a token by its HMAC. It is built lazily, on the first renewal or expiry after the controller
/// becomes active.
///
/// It holds only the first eight bytes of each HMAC, so the timing of a lookup reveals nothing about the other 56.
#[derive(Default)]
pub(crate) struct TokenIndex(Option<BTreeSet<([u8; 8], Arc<str>)>>);

impl TokenIndex {
    fn entry(key: &Secret, id: &Arc<str>) -> ([u8; 8], Arc<str>) {
        (token::hmac(key, id).first_chunk().copied().unwrap_or_default(), id.clone())
    }

    fn insert(&mut self, key: &Secret, id: &Arc<str>) {
        if let Some(entries) = &mut self.0 {
            entries.insert(Self::entry(key, id));
        }
    }

    fn remove(&mut self, key: &Secret, id: &Arc<str>) {
        if let Some(entries) = &mut self.0 {
            entries.remove(&Self::entry(key, id));
        }
    }

    fn find(&mut self, key: &Secret, image: &Image, hmac: &[u8]) -> Option<Arc<DelegationToken>> {
        let start = *hmac.first_chunk()?;
        let all = || image.delegation_tokens().map(|token| Self::entry(key, &token.id)).collect();
        let entries = self.0.get_or_insert_with(all).range((start, Arc::from(""))..);
        let (_, id) = entries.take_while(|entry| entry.0 == start).find(|(_, id)| token::is_hmac_of(key, id, hmac))?;
        image.delegation_token(id).cloned()
    }
}

impl Decider {
    /// Creates a token. Its id comes from `context.rng`.
    ///
    /// # Errors
    /// In Kafka's order: DELEGATION_TOKEN_REQUEST_NOT_ALLOWED, DELEGATION_TOKEN_AUTHORIZATION_FAILED,
    /// INVALID_PRINCIPAL_TYPE, DELEGATION_TOKEN_AUTH_DISABLED, UNSUPPORTED_VERSION. POLICY_VIOLATION above a limit.
    pub fn create_token(
        &mut self,
        context: &mut Context<'_>,
        request: NewToken,
    ) -> Decision<Result<DelegationToken, ErrorCode>> {
        let mut draft = self.draft(context);
        let created = self.new_token(context, request).inspect(|token| draft.push(token_record(token)));
        self.decide(draft, created)
    }

    fn new_token(&mut self, context: &mut Context<'_>, request: NewToken) -> Result<DelegationToken, ErrorCode> {
        let requester = caller_without_groups(context)?;
        let NewToken { owner, renewers, lifetime_max_ms } = request;
        let owner = owner.unwrap_or_else(|| requester.clone());
        if owner != requester {
            let allowed = context.access.authorize(&self.overlay, Operation::CreateTokens, Resource::User(&owner));
            allowed.map_err(|error| error.code)?;
        }
        if !renewers.iter().all(|renewer| renewer.starts_with("User:")) {
            return Err(ErrorCode::InvalidPrincipalType);
        }

        let key = self.token_key()?;
        let bytes: usize = renewers.iter().chain([&owner, &requester]).map(|principal| principal.len()).sum();
        if bytes > PRINCIPALS_BYTES_MAX || self.overlay.delegation_token_count() >= TOKENS_MAX {
            return Err(ErrorCode::PolicyViolation);
        }

        let id: Arc<str> = loop {
            let id = Uuid::from_random(context.rng.bytes16()).to_string();
            if self.overlay.delegation_token(&id).is_none() {
                break id.into();
            }
        };
        self.token_index.insert(&key, &id);

        let now = context.now.wall;
        let settings = &self.settings.tokens;
        let expires_at_max = after(now, limited(lifetime_max_ms, settings.lifetime_max));
        let expires_at = after(now, limited(0, settings.expiry)).min(expires_at_max);
        Ok(DelegationToken { id, owner, requester, renewers, issued_at: now, expires_at, expires_at_max })
    }

    /// Sets a token to expire `period_ms` from now, at the latest at the end of its maximum lifetime, and returns the
    /// new expiry time. The period is capped at `delegation.token.expiry.time.ms`, and zero or less selects that cap.
    ///
    /// # Errors
    /// DELEGATION_TOKEN_REQUEST_NOT_ALLOWED, _AUTH_DISABLED, _NOT_FOUND, _EXPIRED, _OWNER_MISMATCH;
    /// UNSUPPORTED_VERSION.
    pub fn renew_token(
        &mut self,
        context: &mut Context<'_>,
        hmac: &[u8],
        period_ms: i64,
    ) -> Decision<Result<Timestamp, ErrorCode>> {
        let mut draft = self.draft(context);
        let now = context.now.wall;
        let renewed = caller_without_groups(context).and_then(|caller| {
            let token = self.find_token(hmac)?;
            check_alive(&token, now)?;
            check_renewer(&token, &caller)?;
            Ok(draft.move_expiry(&token, after(now, limited(period_ms, self.settings.tokens.expiry))))
        });
        self.decide(draft, renewed)
    }

    /// Sets a token to expire `period_ms` from now, at the latest at the end of its maximum lifetime, and returns the
    /// new expiry time. A negative period removes the token.
    ///
    /// A caller that belongs to user groups cannot read HMACs, so it may pass the token's ID instead. Such a caller can
    /// only bring the expiry forward.
    ///
    /// # Errors
    /// DELEGATION_TOKEN_REQUEST_NOT_ALLOWED, _AUTH_DISABLED, _NOT_FOUND, _OWNER_MISMATCH, _EXPIRED;
    /// UNSUPPORTED_VERSION.
    pub fn expire_token(
        &mut self,
        context: &mut Context<'_>,
        hmac: &[u8],
        period_ms: i64,
    ) -> Decision<Result<Timestamp, ErrorCode>> {
        let mut draft = self.draft(context);
        let now = context.now.wall;
        let is_member = has_groups(context);
        let expired = token_caller(context).and_then(|caller| {
            let id = if is_member { std::str::from_utf8(hmac).ok() } else { None };
            let token = match id.and_then(|id| self.overlay.delegation_token(id)).cloned() {
                Some(token) => token,
                None => self.find_token(hmac)?,
            };
            check_renewer(&token, &caller)?;

            if period_ms < 0 {
                self.remove_token(&mut draft, &token.id);
                return Ok(now);
            }
            check_alive(&token, now)?;
            let wanted = after(now, period_ms);
            Ok(draft.move_expiry(&token, if is_member { wanted.min(token.expires_at) } else { wanted }))
        });
        self.decide(draft, expired)
    }

    /// Removes expired tokens. The check runs once the brokers have confirmed the time to a newly active controller,
    /// and then every `delegation.token.expiry.check.interval.ms`.
    pub(crate) fn remove_expired_tokens(&mut self, draft: &mut Draft, now: Now) {
        let interval = self.settings.tokens.expiry_check_interval;
        if self.cluster_time.is_none()
            || self.tokens_checked.is_some_and(|checked| now.instant < checked.instant + interval)
        {
            return;
        }
        let wall = without_jump_since(self.tokens_checked.unwrap_or(now), now);
        let expired = self.overlay.delegation_tokens().filter(|token| check_alive(token, wall).is_err());
        let expired: Vec<_> = expired.take(RECORDS_PER_REQUEST_MAX).map(|token| token.id.clone()).collect();
        // If the batch is full, the next tick continues with the rest.
        if expired.len() < RECORDS_PER_REQUEST_MAX {
            self.tokens_checked = Some(now);
        }
        expired.iter().for_each(|id| self.remove_token(draft, id));
    }

    fn remove_token(&mut self, draft: &mut Draft, id: &Arc<str>) {
        if let Some(key) = &self.settings.tokens.secret_key {
            self.token_index.remove(key, id);
        }
        draft.push(Kind::RemoveDelegationToken(RemoveDelegationTokenRecord { token_id: id.to_string() }));
    }

    fn find_token(&mut self, hmac: &[u8]) -> Result<Arc<DelegationToken>, ErrorCode> {
        let key = self.token_key()?;
        self.token_index.find(&key, &self.overlay, hmac).ok_or(ErrorCode::DelegationTokenNotFound)
    }

    fn token_key(&self) -> Result<Secret, ErrorCode> {
        let key = self.settings.tokens.secret_key.clone().ok_or(ErrorCode::DelegationTokenAuthDisabled)?;
        let is_supported = self.overlay.feature_level(METADATA_VERSION) >= DELEGATION_TOKEN_LEVEL;
        is_supported.then_some(key).ok_or(ErrorCode::UnsupportedVersion)
    }
}

impl Draft {
    /// Sets a token's expiry to `wanted`, capped at its maximum lifetime, and returns the result.
    fn move_expiry(&mut self, token: &DelegationToken, wanted: Timestamp) -> Timestamp {
        let expires_at = wanted.min(token.expires_at_max);
        self.push(token_record(&DelegationToken { expires_at, ..token.clone() }));
        expires_at
    }
}

/// Returns the caller's principal if it may manage tokens, which requires that it has authenticated, and not with a
/// token.
fn token_caller(context: &Context<'_>) -> Result<Arc<str>, ErrorCode> {
    let identity =
        context.access.identity().filter(|identity| context.access.is_authenticated() && !identity.is_by_token);
    identity.map(|identity| identity.principal.clone()).ok_or(ErrorCode::DelegationTokenRequestNotAllowed)
}

/// Returns the caller's principal if it may create and renew tokens. Members of user groups may not, because a token
/// carries no groups and would bypass their deny ACLs.
fn caller_without_groups(context: &Context<'_>) -> Result<Arc<str>, ErrorCode> {
    if has_groups(context) { Err(ErrorCode::DelegationTokenRequestNotAllowed) } else { token_caller(context) }
}

fn has_groups(context: &Context<'_>) -> bool {
    context.access.identity().is_some_and(|identity| !identity.groups.is_empty())
}

fn check_alive(token: &DelegationToken, now: Timestamp) -> Result<(), ErrorCode> {
    if token.expires_at.min(token.expires_at_max) < now { Err(ErrorCode::DelegationTokenExpired) } else { Ok(()) }
}

/// Checks that the caller is the token's owner or one of its renewers. As in Kafka, having requested the token for
/// another user is not enough.
fn check_renewer(token: &DelegationToken, caller: &Arc<str>) -> Result<(), ErrorCode> {
    let may_renew = token.owner == *caller || token.renewers.contains(caller);
    if may_renew { Ok(()) } else { Err(ErrorCode::DelegationTokenOwnerMismatch) }
}

fn limited(wanted_ms: i64, limit: Duration) -> i64 {
    let limit = i64::try_from(limit.as_millis()).unwrap_or(i64::MAX);
    if wanted_ms > 0 { wanted_ms.min(limit) } else { limit }
}

fn after(now: Timestamp, period_ms: i64) -> Timestamp {
    Timestamp(now.0.saturating_add(period_ms))
}
