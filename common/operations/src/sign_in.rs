//! Single sign-on for people, shared by `odradek login` and the console.
//!
//! An [`IdentityProvider`] runs the flows of OAuth 2.0, and issues [`IssuedTokens`]. A [`SignInSession`] refreshes them, and supplies
//! them to connections. The command line keeps them in a [`LoginFile`], and the console in memory.
//!
//! Nothing here verifies a token. The brokers judge it, and name its user. No message contains a token.

mod exit;
mod file;
mod provider;
mod session;
mod tokens;

use odradek_client::error::{ClientError, Denial, ErrorKind};
use serde::Serialize;

pub use self::file::LoginFile;
pub use self::provider::{CodeFlow, IdentityProvider};
pub use self::session::SignInSession;
pub use self::tokens::{IssuedTokens, TokenClaims};
use crate::Client;
use crate::cluster::BrokerClient;
use crate::cluster::acls::own_principals;

/// The texts may come from the provider, so a page or a terminal must escape them.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SignInError {
    #[error("you are not signed in to this cluster; run `odradek login`")]
    NotSignedIn,
    /// The provider no longer accepts the refresh token, or has issued none.
    #[error("your login has ended ({0}); run `odradek login`")]
    Ended(String),
    #[error("the identity provider does not respond ({0}); try again later, or check odradek.login.issuer.url")]
    Unreachable(String),
    /// An error of OAuth, with its description.
    #[error("the identity provider refuses the login ({0})")]
    Refused(String),
    /// A setting, a file or a response is wrong.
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

/// Replaces the error of a running command whose stored login has no token any more with the one that it would get at its start. A
/// connection reports the missing token as a refused login, and a producer as a broker that does not respond.
pub async fn explain_failure(client: &Client, error: ClientError) -> ClientError {
    let is_stored = client.client_settings().is_some_and(|settings| settings.security.uses_stored_login());
    if !is_stored || !matches!(error.kind, ErrorKind::Unreachable | ErrorKind::Denied(Denial::Login)) {
        return error;
    }
    let cause = client.world.dialers.brokers.http_authorization(&client.world).await.err();
    cause.and_then(|cause| cause.downcast::<SignInError>().ok()).map_or(error, ClientError::from)
}

/// The holder of a token, as the brokers see it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct SignedInUser {
    pub user: String,
    /// Sorted, without `Group:`.
    pub groups: Vec<String>,
}

impl SignedInUser {
    /// Logs in at a broker. `brokers` must use `session`. A refused or missing token is a [`Denial::Login`].
    pub async fn ask(brokers: &mut BrokerClient, session: &SignInSession) -> Result<Self, ClientError> {
        let token = session.current().await.map_err(|error| ClientError::denied(Denial::Login, error.to_string()))?;
        Ok(match own_principals(brokers).await? {
            Some(own) => Self {
                user: own.identity.name().to_owned(),
                groups: own.identity.groups.names().map(str::to_owned).collect(),
            },
            // Apache Kafka and older releases have accepted the token, but do not say for whom.
            None => Self { user: TokenClaims::of(token.expose()).subject().to_owned(), groups: Vec::new() },
        })
    }
}

/// The names of the groups in the caller's token if `principal` is the caller. The cluster knows no other user's groups.
pub async fn known_groups(brokers: &mut BrokerClient, principal: &str) -> Result<Vec<String>, ClientError> {
    match own_principals(brokers).await {
        Ok(Some(own)) if *own.identity.principal == *principal => {
            Ok(own.identity.groups.names().map(str::to_owned).collect())
        }
        // Old brokers of Apache Kafka lack the request.
        Err(error) if error.kind != ErrorKind::Failed => Err(error),
        _ => Ok(Vec::new()),
    }
}
