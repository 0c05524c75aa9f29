//! Builds the metadata records of ACLs, credentials and quotas, for controller decisions and for snapshots.

use odradek_common::security::{
    AclBinding, DelegationToken, QuotaEntity, QuotaKey, QuotaName, ScramCredential, ScramMechanism,
};
use odradek_proto::metadata::{self as proto, record::Kind};

use super::{AclId, SecurityTables};

impl SecurityTables {
    /// Returns the snapshot records of these tables.
    pub(crate) fn to_records(&self) -> impl Iterator<Item = Kind> {
        let acls = self.acls.iter().map(|(id, binding)| acl_record(*id, binding));
        let credentials = self.users.iter().flat_map(|(user, credentials)| {
            let mechanisms = ScramMechanism::ALL.into_iter();
            mechanisms.filter_map(|mechanism| Some(scram_record(user, mechanism, credentials.get(mechanism)?)))
        });
        let tokens = self.tokens.values().map(|token| token_record(token));
        let quotas = self
            .quotas
            .iter()
            .flat_map(|(entity, values)| values.iter().map(|(key, value)| quota_record(entity, key, Some(value))));
        acls.chain(credentials).chain(tokens).chain(quotas)
    }
}

pub fn acl_record(id: AclId, binding: &AclBinding) -> Kind {
    Kind::Acl(proto::AclRecord {
        id: id.0.to_vec(),
        resource_type: binding.resource_kind.code().into(),
        resource_name: binding.resource_name.to_string(),
        pattern_type: binding.pattern.code().into(),
        principal: binding.principal.to_string(),
        host: binding.host.to_string(),
        operation: binding.operation.code().into(),
        permission_type: binding.permission.code().into(),
    })
}

/// Returns the record that sets a user's SCRAM credential. `user` is the name without the `User:` prefix.
pub fn scram_record(user: &str, mechanism: ScramMechanism, credential: &ScramCredential) -> Kind {
    Kind::ScramCredential(proto::ScramCredentialRecord {
        name: user.to_owned(),
        mechanism: mechanism.code().into(),
        salt: credential.salt.clone(),
        stored_key: credential.stored_key.clone(),
        server_key: credential.server_key.clone(),
        iterations: credential.iterations,
    })
}

pub fn token_record(token: &DelegationToken) -> Kind {
    Kind::DelegationToken(proto::DelegationTokenRecord {
        token_id: token.id.to_string(),
        owner: token.owner.to_string(),
        requester: token.requester.to_string(),
        renewers: token.renewers.iter().map(ToString::to_string).collect(),
        issue_timestamp_ms: token.issued_at.0,
        expiry_timestamp_ms: token.expires_at.0,
        max_timestamp_ms: token.expires_at_max.0,
    })
}

/// Returns the record that sets a quota, or removes it if `value` is `None`.
pub fn quota_record(entity: &QuotaEntity, key: QuotaKey, value: Option<f64>) -> Kind {
    Kind::ClientQuota(client_quota_record(entity, key, value))
}

pub(crate) fn client_quota_record(entity: &QuotaEntity, key: QuotaKey, value: Option<f64>) -> proto::ClientQuotaRecord {
    let part = |name: &QuotaName| match name {
        QuotaName::Default => Some(proto::QuotaEntityName { name: None }),
        QuotaName::Named(name) => Some(proto::QuotaEntityName { name: Some(name.to_string()) }),
    };
    let (user, client_id, ip) = match entity {
        QuotaEntity::User(user) => (part(user), None, None),
        QuotaEntity::ClientId(client_id) => (None, part(client_id), None),
        QuotaEntity::UserAndClientId(user, client_id) => (part(user), part(client_id), None),
        QuotaEntity::Ip(ip) => (None, None, part(ip)),
    };
    proto::ClientQuotaRecord { user, client_id, ip, key: key.name().to_owned(), value }
}
