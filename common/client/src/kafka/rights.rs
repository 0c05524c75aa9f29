//! The rights of one caller of a controller, by the ACLs of the metadata.

use std::net::IpAddr;

use odradek_common::ApiError;
use odradek_common::ErrorCode;
use odradek_common::security::{Identity, Operation, Resource};
use odradek_metadata::Image;
use odradek_node::security::authorizer::{Authorizer, Caller};

/// One caller in one call. Cheap to clone.
#[derive(Clone)]
pub struct CallRights {
    pub identity: Identity,
    pub address: IpAddr,
    pub authorizer: Authorizer,
    /// The name of the call in the audit log.
    pub method: &'static str,
}

impl CallRights {
    pub fn caller(&self) -> Caller<'_> {
        Caller { identity: &self.identity, address: self.address }
    }

    /// True for everybody without an authorizer.
    pub fn is_super_user(&self) -> bool {
        self.authorizer.is_super_user(&self.identity)
    }

    /// Decides for a filter, without a line in the audit log.
    pub fn allows(&self, image: &Image, operation: Operation, resource: Resource<'_>) -> bool {
        self.authorizer.allows(image, self.caller(), operation, resource)
    }

    /// Decides on a resource that the caller has named. The error is the same whether the resource exists or not.
    pub fn authorize(&self, image: &Image, operation: Operation, resource: Resource<'_>) -> Result<(), ApiError> {
        if self.authorizer.authorize(image, self.caller(), self.method, operation, resource) {
            Ok(())
        } else {
            Err(self.denial(operation, resource))
        }
    }

    pub(crate) fn denial(&self, operation: Operation, resource: Resource<'_>) -> ApiError {
        let (code, object) = match resource {
            Resource::Cluster => (ErrorCode::ClusterAuthorizationFailed, "the cluster".to_owned()),
            Resource::Topic(name) => (ErrorCode::TopicAuthorizationFailed, format!("topic {name}")),
            Resource::Group(name) => (ErrorCode::GroupAuthorizationFailed, format!("group {name}")),
            Resource::TransactionalId(id) => {
                (ErrorCode::TransactionalIdAuthorizationFailed, format!("transactional id {id}"))
            }
            Resource::DelegationToken(name) | Resource::User(name) => {
                (ErrorCode::DelegationTokenAuthorizationFailed, name.to_owned())
            }
        };
        ApiError::new(code, format!("{} lacks the permission {operation} on {object}", self.identity.principal))
    }
}
