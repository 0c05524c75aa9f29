//! Decides whether a node without an authorizer may serve its cluster.
//!
//! Such a node allows everything, so one missing line would open the topics that all other nodes protect. It is refused
//! as soon as another node's authorizer would deny anything. A cluster therefore moves to ACLs through
//! `allow.everyone.if.no.acl.found=true`, which denies nothing until the first ACL exists.

use std::fmt;

use super::{STANDARD_AUTHORIZER, SecurityConfig};
use crate::security::NodeName;

pub(super) const AUTHORIZER_REQUIRED: &str = "odradek.authorizer.required";

/// How a node authorizes requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Authorization {
    /// The node has no authorizer.
    #[default]
    Missing,
    /// The node has no authorizer, and `odradek.authorizer.required` is false.
    Waived,
    /// The node has an authorizer and `allow.everyone.if.no.acl.found=true`.
    AllowByDefault,
    DenyByDefault,
}

/// The error for a node without an authorizer in a cluster that enforces ACLs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub struct MissingAuthorizer {
    pub enforcer: NodeName,
    /// False if `enforcer` has not reported its authorizer, and may have none.
    pub is_reported: bool,
}

impl SecurityConfig {
    pub fn authorization(&self) -> Authorization {
        match &self.authorizer {
            Some(settings) if settings.allows_if_no_acl => Authorization::AllowByDefault,
            Some(_) => Authorization::DenyByDefault,
            None if self.waives_authorizer => Authorization::Waived,
            None => Authorization::Missing,
        }
    }
}

impl Authorization {
    /// Returns true if a node with this authorization denies some request.
    pub fn enforces(self, has_acls: bool) -> bool {
        match self {
            Self::Missing | Self::Waived => false,
            Self::AllowByDefault => has_acls,
            Self::DenyByDefault => true,
        }
    }

    /// Checks that a node with this authorization may serve beside `others`, which include its own previous
    /// registration. `None` stands for a broker that has not reported its authorization, such as one of release 0.6.0.
    ///
    /// # Errors
    /// Fails if this node would allow a request that one of the others denies, or may deny.
    pub fn check(
        self,
        others: impl IntoIterator<Item = (NodeName, Option<Self>)>,
        has_acls: bool,
    ) -> Result<(), MissingAuthorizer> {
        if self != Self::Missing {
            return Ok(());
        }
        let enforcers = others.into_iter().filter(|(_, other)| other.map_or(has_acls, |it| it.enforces(has_acls)));
        match enforcers.min_by_key(|(_, other)| other.is_none()) {
            Some((enforcer, other)) => Err(MissingAuthorizer { enforcer, is_reported: other.is_some() }),
            None => Ok(()),
        }
    }
}

impl fmt::Display for MissingAuthorizer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let NodeName { kind, id } = self.enforcer;
        f.write_str("this node has no authorizer and would allow all access, but ")?;
        if self.is_reported {
            write!(f, "the cluster enforces ACLs: {kind} {id} last ran with an authorizer")?;
        } else {
            write!(f, "the cluster has ACLs, which {kind} {id} may enforce")?;
        }
        write!(
            f,
            ". Add authorizer.class.name={STANDARD_AUTHORIZER} and the cluster's super.users to this node's config. \
             Those must include the nodes, which are User:ANONYMOUS on a listener without authentication. To \
             serve without ACLs on purpose, add {AUTHORIZER_REQUIRED}=false"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::Authorization::{AllowByDefault, DenyByDefault, Missing, Waived};
    use super::*;
    use crate::security::NodeKind;

    #[test]
    fn a_missing_authorizer_is_refused_if_another_would_deny_anything() {
        let node = NodeName { kind: NodeKind::Broker, id: 1 };
        // The last two: refused without ACLs, and with ACLs.
        for (own, other, expected) in [
            (Missing, Some(Missing), [false, false]),
            (Missing, Some(Waived), [false, false]),
            (Missing, Some(AllowByDefault), [false, true]),
            (Missing, None, [false, true]),
            (Missing, Some(DenyByDefault), [true, true]),
            (Waived, Some(DenyByDefault), [false, false]),
            (AllowByDefault, Some(DenyByDefault), [false, false]),
        ] {
            let refused = [false, true].map(|has_acls| own.check([(node, other)], has_acls).is_err());
            assert_eq!(refused, expected, "{own:?} beside {other:?}");
        }
    }
}
