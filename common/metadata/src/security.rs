//! The ACLs, SCRAM credentials, delegation tokens and quotas of an image, with their queries.
//!
//! `replay` applies their metadata records, and `records` builds them.

mod acl_filter;
pub mod quota_entity;
mod records;
mod replay;

use std::sync::Arc;

use imbl::OrdMap;
use odradek_common::Uuid;
use odradek_common::security::{
    AclBinding, DelegationToken, QuotaEntity, QuotaKey, QuotaName, ScramCredential, ScramMechanism,
};

use crate::Image;
use crate::acls::AclIndex;

pub use acl_filter::AclFilter;
pub(crate) use records::client_quota_record;
pub use records::{acl_record, quota_record, scram_record, token_record};

/// The identity of an ACL in the log.
pub type AclId = Uuid;

/// The quotas of one entity.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct QuotaValues([Option<f64>; QuotaKey::ALL.len()]);

impl QuotaValues {
    pub fn get(&self, key: QuotaKey) -> Option<f64> {
        self.0[key as usize]
    }

    pub fn iter(&self) -> impl Iterator<Item = (QuotaKey, f64)> {
        QuotaKey::ALL.into_iter().filter_map(|key| Some((key, self.get(key)?)))
    }

    fn replace(&mut self, key: QuotaKey, value: Option<f64>) -> Option<f64> {
        std::mem::replace(&mut self.0[key as usize], value)
    }
}

/// The credentials of one user.
#[derive(Clone, PartialEq, Debug, Default)]
struct UserCredentials {
    sha_256: Option<Arc<ScramCredential>>,
    sha_512: Option<Arc<ScramCredential>>,
}

impl UserCredentials {
    fn get(&self, mechanism: ScramMechanism) -> Option<&Arc<ScramCredential>> {
        match mechanism {
            ScramMechanism::Sha256 => self.sha_256.as_ref(),
            ScramMechanism::Sha512 => self.sha_512.as_ref(),
        }
    }

    fn slot(&mut self, mechanism: ScramMechanism) -> &mut Option<Arc<ScramCredential>> {
        match mechanism {
            ScramMechanism::Sha256 => &mut self.sha_256,
            ScramMechanism::Sha512 => &mut self.sha_512,
        }
    }
}

/// The ACLs, SCRAM credentials, delegation tokens and quotas of an image.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct SecurityTables {
    /// Invariant: `acls`, `acl_ids` and `acl_index` hold the same ACLs.
    acls: OrdMap<AclId, Arc<AclBinding>>,
    acl_ids: OrdMap<Arc<AclBinding>, AclId>,
    acl_index: AclIndex,
    /// The sum of the hashes of all ACLs. It is independent of their order, so it is the same after loading a snapshot.
    acls_version: u64,
    /// The SCRAM credentials by user name. Invariant: each user has at least one.
    users: OrdMap<Arc<str>, UserCredentials>,
    tokens: OrdMap<Arc<str>, Arc<DelegationToken>>,
    /// Invariant: each entity has at least one quota.
    quotas: OrdMap<QuotaEntity, QuotaValues>,
    /// The sum of the hashes of all quotas.
    quotas_version: u64,
}

impl SecurityTables {
    pub(crate) fn has_same_credentials(&self, other: &Self) -> bool {
        self.users == other.users && self.tokens == other.tokens
    }
}

impl Image {
    pub fn acl_index(&self) -> &AclIndex {
        &self.security.acl_index
    }

    /// Returns all ACLs, ordered by resource type, resource name and then the other fields.
    pub fn acls(&self) -> impl Iterator<Item = (AclId, &AclBinding)> {
        self.security.acl_ids.iter().map(|(binding, id)| (*id, &**binding))
    }

    pub fn acl_count(&self) -> usize {
        self.security.acls.len()
    }

    pub fn acl(&self, id: AclId) -> Option<&AclBinding> {
        self.security.acls.get(&id).map(|binding| &**binding)
    }

    pub fn acl_id(&self, binding: &AclBinding) -> Option<AclId> {
        self.security.acl_ids.get(binding).copied()
    }

    /// Returns a hash of all ACLs, or 0 if there are no ACLs. A cached
    /// authorization result stays valid while this value is unchanged.
    pub fn acls_version(&self) -> u64 {
        self.security.acls_version
    }

    pub fn has_same_acls(&self, other: &Self) -> bool {
        self.acls_version() == other.acls_version()
    }

    /// Returns a user's SCRAM credential. `user` is the name without the `User:` prefix.
    pub fn scram_credential(&self, user: &str, mechanism: ScramMechanism) -> Option<&Arc<ScramCredential>> {
        self.security.users.get(user)?.get(mechanism)
    }

    /// Whether both have the same SCRAM credentials and delegation tokens.
    pub fn has_same_credentials(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.security, &other.security) || self.security.has_same_credentials(&other.security)
    }

    /// The users with a SCRAM credential, ascending.
    pub fn scram_users(&self) -> impl Iterator<Item = &Arc<str>> {
        self.security.users.keys()
    }

    /// Returns the delegation token with this ID. It may have expired, because tokens remain until the active
    /// controller removes them.
    pub fn delegation_token(&self, id: &str) -> Option<&Arc<DelegationToken>> {
        self.security.tokens.get(id)
    }

    /// Returns all delegation tokens, including expired ones, ordered by ID.
    pub fn delegation_tokens(&self) -> impl Iterator<Item = &Arc<DelegationToken>> {
        self.security.tokens.values()
    }

    pub fn delegation_token_count(&self) -> usize {
        self.security.tokens.len()
    }

    pub fn has_quotas(&self) -> bool {
        !self.security.quotas.is_empty()
    }

    /// The quotas that were set on the entity itself, without defaults.
    pub fn quotas(&self, entity: &QuotaEntity) -> Option<&QuotaValues> {
        self.security.quotas.get(entity)
    }

    pub fn quota(&self, entity: &QuotaEntity, key: QuotaKey) -> Option<f64> {
        self.quotas(entity)?.get(key)
    }

    /// Returns the quotas of all entities, ordered by entity.
    pub fn all_quotas(&self) -> impl Iterator<Item = (&QuotaEntity, &QuotaValues)> {
        self.security.quotas.iter()
    }

    /// Returns the quota that applies to a client, and the entity on which it is set. A user's quota takes precedence
    /// over the default user's, and that over a client ID's (KIP-55).
    pub fn client_quota(&self, user: &Arc<str>, client_id: &Arc<str>, key: QuotaKey) -> Option<(&QuotaEntity, f64)> {
        use QuotaEntity::{ClientId, User, UserAndClientId};
        use QuotaName::{Default, Named};
        if !self.has_quotas() {
            return None;
        }
        let user = || Named(user.clone());
        let client_id = || Named(client_id.clone());
        let find = |entity: QuotaEntity| {
            let (entity, values) = self.security.quotas.get_key_value(&entity)?;
            Some((entity, values.get(key)?))
        };
        find(UserAndClientId(user(), client_id()))
            .or_else(|| find(UserAndClientId(user(), Default)))
            .or_else(|| find(User(user())))
            .or_else(|| find(UserAndClientId(Default, client_id())))
            .or_else(|| find(UserAndClientId(Default, Default)))
            .or_else(|| find(User(Default)))
            .or_else(|| find(ClientId(client_id())))
            .or_else(|| find(ClientId(Default)))
    }

    /// Returns a hash of all quotas, or 0 if there are none. A cached quota stays valid while this value is unchanged.
    pub fn quotas_version(&self) -> u64 {
        self.security.quotas_version
    }

    pub fn has_same_quotas(&self, other: &Self) -> bool {
        self.quotas_version() == other.quotas_version()
    }
}
