//! Authorisation: each API beside Apache Kafka (`table`, `comparison`), the rules that only Odradek has (`own`), and
//! `odradek acl check` beside real requests (`checks`).

mod checks;
mod comparison;
mod missing_authorizer;
mod own;
mod requests;
mod table;

use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_common::ErrorCode;
use odradek_common::security::{AclPermission, Operation, PatternKind, Resource};
use odradek_tests::secure::{Login, Secured};
use odradek_tests::wait_for;
use odradek_wire::create_acls_request::AclCreation;
use odradek_wire::{CreateAclsRequest, Message, Request};

const LIMIT: Duration = Duration::from_secs(60);

/// A connection of one user, for blocking calls.
struct UserConnection {
    connection: odradek_node::Connection,
    runtime: tokio::runtime::Runtime,
}

impl UserConnection {
    fn open(secured: &Secured, broker: i32, login: &Login) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Self { connection: runtime.block_on(secured.connect(broker, login))?, runtime })
    }

    /// To the first broker, by SASL/PLAIN.
    fn of(secured: &Secured, user: &str) -> anyhow::Result<Self> {
        Self::open(secured, 1, &Login::plain(user))
    }

    fn call<R: Request>(&mut self, version: i16, request: &R) -> anyhow::Result<R::Response> {
        let call = async { anyhow::Ok(tokio::time::timeout(LIMIT, self.connection.call(version, request)).await??) };
        self.runtime.block_on(call).with_context(|| format!("{} {version}", R::NAME))
    }

    fn errors<R: Request>(&mut self, version: i16, request: &R) -> anyhow::Result<Vec<ErrorCode>> {
        Ok(errors_of(&self.call(version, request)?, version))
    }

    /// Repeats the request until its response has no error.
    fn succeed<R: Request>(&mut self, version: i16, request: &R) -> anyhow::Result<R::Response> {
        wait_for(R::NAME, LIMIT, || {
            let response = self.call(version, request)?;
            ensure!(errors_of(&response, version).is_empty(), "{response:?}");
            Ok(Some(response))
        })
    }

    fn create_acls(&mut self, creations: Vec<AclCreation>) -> anyhow::Result<()> {
        self.succeed(3, &CreateAclsRequest { creations, ..Default::default() }).map(drop)
    }
}

/// The codes in a response that are not NONE.
fn errors_of(response: &impl Message, version: i16) -> Vec<ErrorCode> {
    let mut errors = Vec::new();
    response.visit_error_codes(version, &mut |code| errors.extend((code != 0).then(|| ErrorCode::from_code(code))));
    errors
}

fn acl(permission: AclPermission, user: &str, operation: Operation, resource: Resource<'_>) -> AclCreation {
    AclCreation {
        resource_type: resource.kind().code(),
        resource_name: resource.name().into(),
        resource_pattern_type: PatternKind::Literal.code(),
        principal: format!("User:{user}").into(),
        host: "*".into(),
        operation: operation.code(),
        permission_type: permission.code(),
        ..Default::default()
    }
}
