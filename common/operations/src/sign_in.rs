//! Single sign-on for users, shared by `odradek login` and the console.
//!
//! An [`IdentityProvider`] runs the OAuth 2.0 flows and yields [`IssuedTokens`]. A [`SignInSession`] refreshes the
//! tokens and supplies them to connections. The command line stores them in a [`LoginFile`], and the console keeps them
//! in memory.
//!
//! Nothing here verifies a token. The brokers do that, and determine its user. No error message contains a token,
//! unless the provider's own error text quotes one.

mod exit;
mod file;
mod provider;
mod session;
mod tokens;
mod transport;

use odradek_client::error::{ClientError, Denial, ErrorKind};
use serde::Serialize;

pub use self::file::LoginFile;
pub use self::provider::{CodeFlow, IdentityProvider};
pub use self::session::SignInSession;
pub use self::tokens::{IssuedTokens, TokenClaims};
use crate::Client;
use crate::cluster::BrokerClient;
use crate::cluster::acls::own_principals;

/// A single sign-on failure. Its text may come from the identity provider, so it must be escaped for a web page or
/// terminal.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SignInError {
    #[error("you are not signed in to this cluster; run `odradek login`")]
    NotSignedIn,
    /// The identity provider no longer accepts the refresh token, or does not renew the token.
    #[error("your login has ended ({0}); run `odradek login`")]
    Ended(String),
    #[error("the identity provider does not respond ({0}); try again later, or check odradek.login.issuer.url")]
    Unreachable(String),
    /// The identity provider responded to a login with an OAuth error, or without an authorization code.
    #[error("the identity provider refuses the login ({0})")]
    Refused(String),
    /// Any other failure, such as an invalid setting, file or response.
    #[error("{0}")]
    Unusable(String),
}

impl From<SignInError> for ClientError {
    fn from(error: SignInError) -> Self {
        match error {
            SignInError::Unreachable(_) => Self::unreachable(error.to_string()),
            _ => Self::failed(error.to_string()),
        }
    }
}

/// Replaces a command's error with the sign-in error that caused it, if the stored login no longer has a valid token. A
/// connection would otherwise report the missing token as failed authentication, and a producer as an unresponsive
/// broker.
pub async fn explain_failure(client: &Client, error: ClientError) -> ClientError {
    let is_stored = client.client_settings().is_some_and(|settings| settings.security.uses_stored_login());
    if !is_stored || !matches!(error.kind, ErrorKind::Unreachable | ErrorKind::Denied(Denial::Login)) {
        return error;
    }
    let cause = client.world.dialers.brokers.http_authorization(&client.world).await.err();
    cause.and_then(|cause| cause.downcast::<SignInError>().ok()).map_or(error, ClientError::from)
}

/// The user that a token identifies, as the brokers see it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct SignedInUser {
    pub user: String,
    /// The user's groups, sorted and without the `Group:` prefix.
    pub groups: Vec<String>,
}

impl SignedInUser {
    /// Authenticates with a broker to learn the token's user. `brokers` must use `session`. A rejected or missing token
    /// results in a [`Denial::Login`].
    pub async fn ask(brokers: &mut BrokerClient, session: &SignInSession) -> Result<Self, ClientError> {
        let token = session.current().await.map_err(|error| ClientError::denied(Denial::Login, error.to_string()))?;
        Ok(match own_principals(brokers).await? {
            Some(own) => Self { user: own.name().to_owned(), groups: own.groups.names().map(str::to_owned).collect() },
            // Apache Kafka accepts the token, but does not report its user.
            None => Self { user: TokenClaims::of(token.expose()).subject().to_owned(), groups: Vec::new() },
        })
    }
}

/// Returns the user groups in the caller's token if `principal` is the caller, and otherwise none. The cluster does not
/// know other users' groups.
pub async fn known_groups(brokers: &mut BrokerClient, principal: &str) -> Result<Vec<String>, ClientError> {
    match own_principals(brokers).await {
        Ok(Some(own)) if *own.principal == *principal => Ok(own.groups.names().map(str::to_owned).collect()),
        // Old Apache Kafka brokers do not support the request. That failure just means no groups, but other errors are
        // returned.
        Err(error) if error.kind != ErrorKind::Failed => Err(error),
        _ => Ok(Vec::new()),
    }
}
