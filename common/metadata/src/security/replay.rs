//! Replays the metadata records of ACLs, credentials and quotas. Each function validates its record before it changes a
//! table.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use odradek_common::security::{
    AclBinding, AclPermission, DelegationToken, Operation, PatternKind, QuotaKey, ResourceKind, ScramCredential,
    ScramMechanism,
};
use odradek_common::time::Timestamp;
use odradek_proto::metadata as proto;

use super::{QuotaValues, SecurityTables, UserCredentials, quota_entity};
use crate::replay::uuid;
use crate::{Image, ReplayError};

impl Image {
    pub(crate) fn change_security(
        &mut self,
        change: impl FnOnce(&mut SecurityTables) -> Result<(), ReplayError>,
    ) -> Result<(), ReplayError> {
        let tables = Arc::make_mut(&mut self.security);
        change(tables)?;
        assert_eq!(tables.acls.len(), tables.acl_ids.len(), "each ACL has one id");
        Ok(())
    }
}

impl SecurityTables {
    pub(crate) fn replay_acl(&mut self, record: &proto::AclRecord) -> Result<(), ReplayError> {
        let id = uuid("id", &record.id)?;
        let binding = Arc::new(AclBinding {
            resource_kind: coded("resource_type", record.resource_type, ResourceKind::from_code)?,
            resource_name: record.resource_name.as_str().into(),
            pattern: coded("pattern_type", record.pattern_type, PatternKind::from_code)?,
            principal: record.principal.as_str().into(),
            host: record.host.as_str().into(),
            operation: coded("operation", record.operation, Operation::from_code)?,
            permission: coded("permission_type", record.permission_type, AclPermission::from_code)?,
        });
        if self.acls.contains_key(&id) || self.acl_ids.contains_key(&binding) {
            return Err(ReplayError::AclExists(id));
        }
        self.acls_version = self.acls_version.wrapping_add(hash(&binding));
        self.acl_index.insert(&binding);
        self.acl_ids.insert(binding.clone(), id);
        self.acls.insert(id, binding);
        Ok(())
    }

    pub(crate) fn replay_remove_acl(&mut self, record: &proto::RemoveAclRecord) -> Result<(), ReplayError> {
        let id = uuid("id", &record.id)?;
        let binding = self.acls.remove(&id).ok_or(ReplayError::UnknownAcl(id))?;
        self.acls_version = self.acls_version.wrapping_sub(hash(&binding));
        self.acl_index.remove(&binding);
        self.acl_ids.remove(&binding);
        Ok(())
    }

    pub(crate) fn replay_scram(&mut self, record: &proto::ScramCredentialRecord) -> Result<(), ReplayError> {
        let mechanism = coded("mechanism", record.mechanism, ScramMechanism::from_code)?;
        let credential = ScramCredential {
            salt: record.salt.clone(),
            stored_key: record.stored_key.clone(),
            server_key: record.server_key.clone(),
            iterations: record.iterations,
        };
        *self.users.entry(record.name.as_str().into()).or_default().slot(mechanism) = Some(Arc::new(credential));
        Ok(())
    }

    pub(crate) fn replay_remove_scram(
        &mut self,
        record: &proto::RemoveScramCredentialRecord,
    ) -> Result<(), ReplayError> {
        let mechanism = coded("mechanism", record.mechanism, ScramMechanism::from_code)?;
        let unknown = || ReplayError::UnknownCredential(record.name.clone());
        let credentials = self.users.get_mut(record.name.as_str()).ok_or_else(unknown)?;
        credentials.slot(mechanism).take().ok_or_else(unknown)?;
        if *credentials == UserCredentials::default() {
            self.users.remove(record.name.as_str());
        }
        Ok(())
    }

    pub(crate) fn replay_token(&mut self, record: &proto::DelegationTokenRecord) -> Result<(), ReplayError> {
        let token = DelegationToken {
            id: record.token_id.as_str().into(),
            owner: record.owner.as_str().into(),
            requester: record.requester.as_str().into(),
            renewers: record.renewers.iter().map(|renewer| renewer.as_str().into()).collect(),
            issued_at: Timestamp(record.issue_timestamp_ms),
            expires_at: Timestamp(record.expiry_timestamp_ms),
            expires_at_max: Timestamp(record.max_timestamp_ms),
        };
        self.tokens.insert(token.id.clone(), Arc::new(token));
        Ok(())
    }

    pub(crate) fn replay_remove_token(
        &mut self,
        record: &proto::RemoveDelegationTokenRecord,
    ) -> Result<(), ReplayError> {
        let removed = self.tokens.remove(record.token_id.as_str());
        removed.map(drop).ok_or_else(|| ReplayError::UnknownToken(record.token_id.clone()))
    }

    pub(crate) fn replay_quota(&mut self, record: &proto::ClientQuotaRecord) -> Result<(), ReplayError> {
        let entity = quota_entity::of_record(record).ok_or(ReplayError::QuotaEntity)?;
        let key = QuotaKey::from_name(&record.key).ok_or_else(|| ReplayError::UnknownQuota(record.key.clone()))?;
        if record.value.is_some_and(|value| !value.is_finite()) {
            return Err(ReplayError::QuotaValue);
        }
        let mut values = self.quotas.get(&entity).copied().unwrap_or_default();
        let former = values.replace(key, record.value);
        let [removed, added] =
            [former, record.value].map(|value| value.map_or(0, |value| hash(&(&entity, key, value.to_bits()))));
        self.quotas_version = self.quotas_version.wrapping_sub(removed).wrapping_add(added);
        if values == QuotaValues::default() {
            self.quotas.remove(&entity);
        } else {
            self.quotas.insert(entity, values);
        }
        Ok(())
    }
}

fn coded<T>(field: &'static str, code: i32, from_code: fn(i8) -> Option<T>) -> Result<T, ReplayError> {
    i8::try_from(code).ok().and_then(from_code).ok_or(ReplayError::OutOfRange { field, value: code.into() })
}

/// Hashes an ACL or quota for the tables' versions. These never leave the process, so the hash function may differ
/// between builds.
fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
