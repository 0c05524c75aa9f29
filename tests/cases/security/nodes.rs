//! Certificates of nodes, and the permissions of gRPC calls.

mod access;
mod audit;
mod certificates;
mod followers;
pub mod groups;
mod logins;
mod omissions;
mod operators;
mod sessions;

use std::time::Duration;

use anyhow::{Context, ensure};
use base64::Engine;
use odradek_common::config::{ClientSecurity, HostPort};
use odradek_common::security::{AclPermission, Operation, PatternKind, Resource};
use odradek_node::security::sasl::Dialer;
use odradek_node::{World, grpc};
use odradek_proto::admin::*;
use odradek_proto::call;
use odradek_proto::call::AdminCall;
use odradek_tests::cluster::Node;
use odradek_tests::real::block_on;
use odradek_tests::secure::{Login, Security, password};
use odradek_tests::{Cluster, Spec, wait_for};
use odradek_wire::CreateAclsRequest;
use odradek_wire::create_acls_request::AclCreation;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

const LIMIT: Duration = Duration::from_secs(60);

/// A message with the named fields, each converted, and defaults for the others.
macro_rules! message {
    (@value $field:ident) => { $field };
    (@value $field:ident $value:expr) => { $value };
    ($name:path { $($field:ident $(: $value:expr)?),* $(,)? }) => {{
        let mut message = <$name>::default();
        $(message.$field = message!(@value $field $($value)?).into();)*
        message
    }};
}
use message;

/// One way to reach one controller.
#[derive(Clone)]
struct TestCaller {
    address: HostPort,
    security: ClientSecurity,
    /// The value of the header `authorization`.
    header: Option<String>,
}

impl TestCaller {
    fn new(cluster: &Cluster, controller: &Node, login: &Login) -> Self {
        let security = cluster.secured().client_security(login).expect("valid settings");
        Self { address: controller.address.parse().expect("an address"), security, header: None }
    }

    /// With the certificate of a user or of a node.
    fn certified(cluster: &Cluster, controller: &Node, name: &str) -> Self {
        Self::new(cluster, controller, &Login::certificate(name))
    }

    /// Over TLS, without a certificate and without a login.
    fn anonymous(cluster: &Cluster, controller: &Node) -> Self {
        let mut caller = Self::new(cluster, controller, &Login::scram("admin"));
        caller.security.sasl = None;
        caller
    }

    fn with_password(self, user: &str, password: &str) -> Self {
        Self { header: Some(basic(user, password)), ..self }
    }

    async fn world(&self) -> World {
        let world = World::real();
        let dialer = Dialer::new(&world, &self.security).await.expect("usable settings");
        world.dialing(dialer.clone(), dialer)
    }

    /// Runs calls on a connection of their own.
    fn on_channel<T>(&self, calls: impl AsyncFnOnce(Channel) -> T) -> T {
        block_on(async {
            let world = self.world().await;
            let channel = grpc::channel(&world, &self.address.host, self.address.port);
            world.timeout(LIMIT, calls(channel)).await.expect("a response")
        })
    }

    /// One attempt. Of a stream it returns the first message.
    fn ask_once<R: AdminCall>(&self, message: R) -> Result<R::Response, Status> {
        let mut request = Request::new(message);
        if let Some(header) = &self.header {
            request.metadata_mut().insert("authorization", header.parse().expect("ASCII"));
        }
        self.on_channel(async |channel| call::send(channel, request).await)
    }

    /// Repeats a call while the controller is unavailable.
    fn ask<R: AdminCall>(&self, message: R) -> Result<R::Response, Status> {
        let outcome = wait_for(R::METHOD, LIMIT, || match self.ask_once(message.clone()) {
            Err(status) if status.code() == Code::Unavailable && grpc::refusal(&status).is_none() => Err(status.into()),
            result => Ok(Some(result)),
        });
        outcome.expect("a final response")
    }
}

fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}")))
}

fn code_of<T>(result: Result<T, Status>) -> Code {
    result.map_or_else(|status| status.code(), |_| Code::Ok)
}

/// Creates an ACL for each user, operation and resource.
fn allow<'a>(
    cluster: &Cluster,
    grants: impl IntoIterator<Item = (&'a str, Operation, Resource<'a>)>,
) -> anyhow::Result<()> {
    let creations = grants.into_iter().map(|(user, operation, resource)| {
        message!(AclCreation {
            resource_type: resource.kind().code(),
            resource_name: resource.name(),
            resource_pattern_type: PatternKind::Literal.code(),
            principal: format!("User:{user}"),
            host: "*",
            operation: operation.code(),
            permission_type: AclPermission::Allow.code(),
        })
    });
    let request = message!(CreateAclsRequest { creations: Vec::from_iter(creations) });
    let response = cluster.secured().call(1, &Login::certificate("admin"), 3, &request)?;
    ensure!(response.results.iter().all(|result| result.error_code == 0), "{response:?}");
    Ok(())
}

fn wait_logged(node: &Node, words: &[&str]) -> anyhow::Result<()> {
    wait_for(&format!("{words:?} in the log of {}", node.name), LIMIT, || {
        Ok(node.log_text().lines().any(|line| words.iter().all(|word| line.contains(word))).then_some(()))
    })
}

/// Creates a topic at whichever controller is active.
fn create_topic(cluster: &Cluster, caller: impl Fn(&Node) -> TestCaller, name: &str) -> anyhow::Result<()> {
    let request = message!(CreateTopicRequest { name, request_id: name });
    let mut running = Vec::from_iter(cluster.controllers().filter(|node| node.is_running())).into_iter().cycle();
    wait_for(name, LIMIT, || {
        caller(running.next().context("a controller")?).ask_once(request.clone())?;
        Ok(Some(()))
    })
}
