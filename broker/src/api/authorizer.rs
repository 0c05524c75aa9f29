//! Permissions of clients. Handlers ask the authorizer, which allows everything as long as ACLs are not served.

pub use odradek_common::security::{Operation, Resource};

use super::RequestContext;

/// Decides which operations a client may do.
pub trait Authorizer: Send + Sync {
    fn allows(&self, context: &RequestContext, operation: Operation, resource: Resource<'_>) -> bool;

    /// A number for the clients that have the same permissions as this one, and so may share its responses. It changes with
    /// the permissions. `None`: unknown.
    fn audience(&self, _context: &RequestContext) -> Option<u64> {
        None
    }
}

/// As Kafka without an authorizer.
pub struct AllowAll;

impl Authorizer for AllowAll {
    fn allows(&self, _: &RequestContext, _: Operation, _: Resource<'_>) -> bool {
        true
    }

    fn audience(&self, _: &RequestContext) -> Option<u64> {
        Some(0)
    }
}

/// The allowed operations, one bit each, as responses carry them (KIP-430).
pub fn authorized_operations(authorizer: &dyn Authorizer, context: &RequestContext, resource: Resource<'_>) -> i32 {
    resource
        .kind()
        .operations()
        .iter()
        .filter(|operation| authorizer.allows(context, **operation, resource))
        .fold(0, |bits, operation| bits | 1 << *operation as i32)
}
