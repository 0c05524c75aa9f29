//! Access control for gRPC: identifies the caller, and checks the method's entry in `permissions` before the handler
//! runs. Health checks need no identity.
//!
//! The caller is the connection's peer, unless the call carries `authorization: Basic` or `Bearer`. That header is
//! ignored if there is no TLS, SASL or authorizer. A handler takes the resulting [`CallGrant`] from its request, for
//! the checks that depend on the request's content.
//!
//! An `authorization` header authenticates only its own call. That call is ended when the credential expires or is
//! revoked, and after `connections.max.reauth.ms`.
//!
//! A controller that runs on a stale copy of its data directory serves only Raft messages, announcements and health
//! checks. Brokers and operators then try the next address.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::{BoxFuture, Either, OptionFuture, Shared};
use odradek_client::relay::CallRights;
use odradek_client::relay::status::status;
use odradek_common::ErrorCode;
use odradek_common::security::{Identity, NodeKind, NodeName, Operation, Resource};
use odradek_controller_core::ApiError;
use odradek_controller_core::access::Access;
use odradek_metadata::Image;
use odradek_node::World;
use odradek_node::log::audit;
use odradek_node::log::audit::AuditedLogin;
use odradek_node::security::sasl::{HeaderLogin, HttpLoginRefusal, HttpLogins, PasswordRefusal, Revocation};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::header::AUTHORIZATION;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::service::Routes;
use tonic::{Extensions, Status};

use super::misdirection::AddresseeCheck;
use super::permissions::Permission;
use super::{old_nodes, permissions};
use crate::raft::stale_copy::StaleCopyDetector;
use crate::security::{ControllerSecurity, ListenerConnection};

/// The methods that a controller serves even while it is less secure than its cluster, because the rolling restart that
/// secures it depends on them. The handler of `ElectLeaders` then refuses unclean elections.
const ROLL_METHODS: [&str; 5] = ["QuorumStatus", "ListBrokers", "ListTopics", "ListReassignments", "ElectLeaders"];

/// An extension attached to each gRPC request: its connection and, once access control has admitted the call, its
/// grant.
#[derive(Clone)]
pub struct ListenerCaller {
    connection: Arc<ListenerConnection>,
    grant: Option<CallGrant>,
}

impl ListenerCaller {
    pub fn of(connection: ListenerConnection) -> Self {
        Self { connection: Arc::new(connection), grant: None }
    }
}

/// An authenticated caller that access control has admitted to one method. Cheap to clone.
#[derive(Clone)]
pub struct CallGrant {
    pub rights: CallRights,
    pub security: Arc<ControllerSecurity>,
    /// True if the connection uses TLS or comes from a loopback address.
    pub is_private: bool,
    permission: Permission,
    /// Set only for a call that authenticated with a password or token in its header. Other authentication lasts as
    /// long as the connection.
    login_end: Option<LoginEnd>,
}

/// A future that yields the error for a call when its credential expires or is revoked.
type LoginEnd = Shared<BoxFuture<'static, Status>>;

/// Returns the future that ends a call authenticated by `login`.
///
/// A changed credential gives the retriable UNAVAILABLE, because a retry authenticates again and so shows whether the
/// password is still valid. A deleted user or an expired bearer token gives UNAUTHENTICATED.
fn end_of(world: &World, login: HeaderLogin) -> LoginEnd {
    let HeaderLogin { lease, expires_at, token_expires_at, .. } = login;
    let clock = world.clock.clone();
    let end = async move {
        let expiry = OptionFuture::from(expires_at.map(|at| clock.sleep_until(at)));
        let token_expiry = OptionFuture::from(token_expires_at.map(|at| clock.sleep_until(at)));
        let end = tokio::select! {
            biased;
            revocation = lease.revoked() => match revocation {
                Revocation::UserDeleted => unauthenticated(&revocation.to_string()),
                _ => Status::unavailable(format!("{revocation}; repeat the call with the present one")),
            },
            Some(()) = token_expiry => unauthenticated("the token has expired; repeat the call with a new one"),
            Some(()) = expiry => Status::unavailable("the call has lasted for connections.max.reauth.ms; repeat it"),
        };
        drop(lease);
        end
    };
    end.boxed().shared()
}

impl CallGrant {
    /// Returns the grant that access control has attached to a request.
    pub fn of(extensions: &Extensions) -> Result<Self, Status> {
        let grant = extensions.get::<ListenerCaller>().and_then(|caller| caller.grant.clone());
        grant.ok_or_else(|| Status::internal("the call has not passed the check of its permission"))
    }

    /// Returns the caller's identity and authorization policy, as a decision takes them.
    pub fn access(&self) -> Access {
        Access::new(self.rights.authorizer.policy().cloned(), self.rights.identity.clone(), self.rights.address)
    }

    /// Returns the operation on the cluster for which the method requires an ACL, or `None` if this caller needs no
    /// such ACL.
    fn operation(&self) -> Option<Operation> {
        let operation = match self.permission {
            Permission::OnCluster(operation) => Some(operation),
            Permission::Controller | Permission::Broker | Permission::Node => {
                (!self.security.has_node_certificates).then_some(Operation::ClusterAction)
            }
            Permission::Anybody | Permission::Login | Permission::PerItem => None,
        };
        operation.filter(|_| !self.rights.is_super_user())
    }

    /// Checks the method's permission against the ACLs in `image`.
    pub fn check(&self, image: &Image) -> Result<(), Status> {
        let Some(operation) = self.operation() else { return Ok(()) };
        self.rights.authorize(image, operation, Resource::Cluster).map_err(|denial| status(&denial))
    }

    /// Completes with an error when the caller loses the method's permission, or the call's credential expires or is
    /// revoked.
    pub async fn revoked(self) -> Status {
        let Some(login_end) = self.login_end.clone() else { return self.denied().await };
        tokio::select! {
            biased;
            end = login_end => end,
            denial = self.denied() => denial,
        }
    }

    async fn denied(&self) -> Status {
        if !self.rights.authorizer.is_enabled() {
            self.security.policy_adopted(&self.rights.identity).await;
            return Status::unavailable("the cluster has begun to enforce ACLs; repeat the call");
        }
        if self.operation().is_none() {
            return std::future::pending().await;
        }
        loop {
            let image = self.security.image();
            if let Err(denial) = self.check(&image) {
                return denial;
            }
            self.security.acls_changed(&image).await;
        }
    }

    /// Fails if the caller has the certificate of a broker other than `claimed`.
    pub fn check_broker(&self, claimed: i32) -> Result<(), Status> {
        match self.rights.identity.node {
            Some(NodeName { kind: NodeKind::Broker, id }) if id != claimed => {
                Err(self.wrong_certificate(&format!("the certificate of broker {claimed}")))
            }
            _ => Ok(()),
        }
    }

    /// Fails if the caller has the certificate of a controller other than `claimed`.
    pub fn check_controller(&self, claimed: i32) -> Result<(), Status> {
        match self.rights.identity.node {
            Some(NodeName { kind: NodeKind::Controller, id }) if id != claimed => {
                Err(self.wrong_certificate(&format!("the certificate of controller {claimed}")))
            }
            _ => Ok(()),
        }
    }

    fn check_first(&self) -> Result<(), Status> {
        let kind = self.rights.identity.node.map(|node| node.kind);
        let needed = match self.permission {
            _ if !self.security.has_node_certificates => None,
            Permission::Controller if kind != Some(NodeKind::Controller) => Some("a controller's certificate"),
            Permission::Broker if kind != Some(NodeKind::Broker) => Some("a broker's certificate"),
            Permission::Node if kind.is_none() => Some("a node's certificate"),
            _ => None,
        };
        if let Some(needed) = needed {
            return Err(self.wrong_certificate(needed));
        }

        if matches!(self.permission, Permission::Login | Permission::PerItem | Permission::OnCluster(_))
            && !ROLL_METHODS.contains(&self.rights.method)
        {
            self.security.check_operators().map_err(|refusal| status(&refusal))?;
        }
        if self.operation().is_none() {
            return Ok(());
        }
        match self.check(&self.security.image()) {
            // Without metadata there are no ACLs yet, so return a retriable error. Another controller gets the denial
            // instead: it delivers that metadata through Raft, and so has to be a super user.
            Err(_) if self.permission != Permission::Controller && !self.security.has_metadata() => Err(no_metadata()),
            checked => checked,
        }
    }

    fn wrong_certificate(&self, needed: &str) -> Status {
        let CallRights { identity, address, method, .. } = &self.rights;
        let found =
            identity.node.map_or("no node's certificate".to_owned(), |node| format!("the certificate of {node}"));
        let reason = format!("{method} needs {needed}, and the caller has {found}");
        tracing::warn!(
            event = "node.wrong_certificate", recurring = method, peer = %address, principal = %identity.principal, %reason,
            remedy = "give each node its own certificate; if it has one, somebody else holds this key",
            "a caller claims to be a node but does not have its certificate"
        );
        audit::denied(identity, *address, method, &[("rule", &reason)]);
        status(&ApiError::new(ErrorCode::ClusterAuthorizationFailed, reason))
    }
}

fn no_metadata() -> Status {
    Status::unavailable("this controller has no metadata yet, and so no users and ACLs; try another controller")
}

fn unauthenticated(message: &str) -> Status {
    status(&ApiError::new(ErrorCode::SaslAuthenticationFailed, message))
}

/// The service that checks each gRPC call against its method's [`Permission`] before routing it.
#[derive(Clone)]
pub struct AccessControl {
    routes: Routes,
    security: Arc<ControllerSecurity>,
    stale_copy_detector: Arc<StaleCopyDetector>,
    addressees: AddresseeCheck,
}

type AccessControlResponse = Result<Response<Body>, Infallible>;

impl AccessControl {
    pub fn new(
        routes: Routes,
        security: Arc<ControllerSecurity>,
        stale_copy_detector: Arc<StaleCopyDetector>,
        addressees: AddresseeCheck,
    ) -> Self {
        Self { routes: routes.prepare(), security, stale_copy_detector, addressees }
    }

    /// Identifies the caller, checks the method's permission, and attaches the [`CallGrant`] to the request. A health
    /// check without an identity passes without a grant.
    fn admit(&self, request: &mut Request<Body>, logged_in: Option<(Identity, LoginEnd)>) -> Result<(), Status> {
        let entry = permissions::of_path(request.uri().path());
        let (method, permission) = entry.ok_or_else(|| Status::unimplemented(""))?;
        if !matches!(permission, Permission::Controller | Permission::Anybody) && self.stale_copy_detector.is_copy() {
            return Err(Status::unavailable("this controller runs on an outdated copy of its directory; read its log"));
        }

        let caller = request.extensions_mut().get_mut::<ListenerCaller>();
        let caller = caller.ok_or_else(|| Status::internal("the call has no connection"))?;
        let peer = caller.connection.peer;
        let (logged_in, login_end) = logged_in.unzip();
        let identity = match logged_in.or_else(|| caller.connection.identity.clone()) {
            Some(identity) => identity,
            None if permission == Permission::Anybody => return Ok(()),
            None => {
                let reason = if self.security.demands.needs_login {
                    "this controller requires authentication: SASL, or `authorization: Basic` or `Bearer` over TLS"
                } else {
                    "this controller requires a client certificate or authentication: SASL, or `authorization: Basic` or `Bearer`"
                };
                tracing::warn!(
                    event = "listener.unauthenticated", recurring = "call", %peer, method, reason,
                    "the controller refused a call that was not authenticated"
                );
                AuditedLogin { listener: &self.security.listener, peer, mechanism: "" }.refused("", reason);
                return Err(unauthenticated(reason));
            }
        };

        let address = peer.ip();
        let authorizer = self.security.authorizer_for(&identity);
        let rights = CallRights { identity, address, authorizer, method };
        let is_private = caller.connection.has_tls || address.to_canonical().is_loopback();
        let grant = CallGrant { rights, security: self.security.clone(), is_private, permission, login_end };
        grant.check_first()?;
        if matches!(permission, Permission::Controller | Permission::Broker) && !grant.rights.authorizer.is_enabled() {
            self.security.note_node(&grant.rights.identity);
        }
        caller.grant = Some(grant);
        match permission {
            Permission::Controller | Permission::Broker | Permission::Node => {
                old_nodes::check_release(request.headers(), peer)
            }
            _ => Ok(()),
        }
    }

    async fn log_in(&self, connection: &ListenerConnection, header: &HeaderValue) -> Result<HeaderLogin, Status> {
        let peer = connection.peer;
        let audited =
            AuditedLogin { listener: &self.security.listener, peer, mechanism: HttpLogins::scheme(header.as_bytes()) };
        let Some(logins) = self.security.http_logins.as_ref().filter(|_| connection.has_tls) else {
            let reason = "a token or a password is accepted only over TLS; this one has travelled in the clear";
            audited.refused("", reason);
            return Err(unauthenticated(reason));
        };

        match logins.check_call(header.as_bytes(), peer).await {
            Ok(login) => {
                connection.probation.iter().for_each(|probation| probation.pass());
                if connection.last_by_header.lock().replace(login.identity.clone()).as_ref() != Some(&login.identity) {
                    audited.accepted(&login.identity);
                }
                Ok(login)
            }
            Err(refusal) if refusal.is_transient() => Err(Status::unavailable(refusal.to_string())),
            Err(HttpLoginRefusal::Password(PasswordRefusal::Wrong)) if !self.security.has_metadata() => {
                Err(no_metadata())
            }
            Err(refusal) => Err(unauthenticated(&refusal.to_string())),
        }
    }

    async fn call_with_header(
        mut self,
        mut request: Request<Body>,
        connection: Arc<ListenerConnection>,
        header: HeaderValue,
    ) -> AccessControlResponse {
        let is_for_anybody = matches!(permissions::of_path(request.uri().path()), Some((_, Permission::Anybody)));
        let logged_in = match self.log_in(&connection, &header).await {
            Ok(login) => Some((login.identity.clone(), end_of(&self.security.world, login))),
            // Let health checks pass despite bad credentials. Otherwise the client would make no call, and never learn
            // that its password is wrong.
            Err(_) if is_for_anybody => None,
            Err(refusal) => return Ok(refusal.into_http()),
        };
        if let Err(refusal) = self.admit(&mut request, logged_in.clone()) {
            return Ok(refusal.into_http());
        }

        let Some((_, login_end)) = logged_in else { return self.routes.call(request).await };
        // The credential may expire or be revoked first, because a caller can send the request's body long after its
        // header.
        tokio::select! {
            biased;
            end = login_end => Ok(end.into_http()),
            response = self.routes.call(request) => response,
        }
    }
}

impl Service<Request<Body>> for AccessControl {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<<Routes as Service<Request<Body>>>::Future, BoxFuture<'static, AccessControlResponse>>;

    /// The routes are always ready.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let refuse = |refusal: Status| Either::Right(Box::pin(async { Ok(refusal.into_http()) }) as BoxFuture<_>);
        if let Some(caller) = request.extensions().get::<ListenerCaller>()
            && let Err(refusal) = self.addressees.check(&request, &caller.connection)
        {
            return refuse(refusal);
        }

        // With no TLS, SASL or authorizer, ignore the `authorization` header, which may be meant for a proxy.
        let is_secured = !self.security.is_listener_open() || self.security.authorizer.is_enabled();
        if is_secured
            && let Some(connection) = request.extensions().get::<ListenerCaller>().map(|one| one.connection.clone())
        {
            if connection.probation.as_ref().is_some_and(|probation| !probation.admits_call()) {
                return refuse(Status::unavailable("this connection has made too many calls before authenticating"));
            }
            if let Some(header) = request.headers_mut().remove(AUTHORIZATION) {
                return Either::Right(Box::pin(self.clone().call_with_header(request, connection, header)));
            }
        }

        match self.admit(&mut request, None) {
            Ok(()) => Either::Left(self.routes.call(request)),
            Err(refusal) => refuse(refusal),
        }
    }
}
