//! User logins, for a cluster that authenticates by password or by token.
//!
//! The brokers verify each password and token. A user's pages then use a [`Console`] whose clients and cluster watcher
//! authenticate as that user, so the cluster's ACLs decide what a page shows and what an action may change. The
//! console's own account feeds the chart history and the alarms, and [`ClusterRights`] controls access to those.

mod account;
mod attempts;
mod sign_on;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aws_lc_rs::digest;
use futures::future::join_all;
use odradek_client::error::ClientError;
use odradek_common::config::SignInSettings;
use odradek_common::security::Secret;
use odradek_node::Shutdown;
use odradek_operations::Client;
use odradek_operations::sign_in::SignInSession;
use parking_lot::{Mutex, MutexGuard};

pub use self::account::{Account, ClusterRights};
use self::attempts::LoginAttempts;
pub use self::sign_on::SingleSignOn;
use crate::args::WebArgs;
use crate::state::Console;
use crate::web::random_token;

const SESSION_AGE_MAX: Duration = Duration::from_secs(12 * 3600);
/// The maximum number of sessions per user. A further login ends the user's oldest session.
const SESSIONS_OF_USER_MAX: usize = 20;
const SESSIONS_MAX: usize = 2000;
/// The maximum number of logged-in users with a running cluster watcher, each of which polls the cluster. Beyond it,
/// the least recently used watcher is stopped.
const WATCHED_USERS_MAX: usize = 32;

/// Returns true if users must log in. If the console has credentials that users cannot match with a login of their own,
/// fails unless `--no-login` explicitly shares them with every user.
pub fn is_required(client: &Client, args: &WebArgs) -> Result<bool, ClientError> {
    let Some(settings) = client.client_settings().filter(|_| !args.no_login) else { return Ok(false) };
    if client.login_mechanism().is_some() {
        return Ok(true);
    }
    if settings.sign_in.is_some() {
        return Err(ClientError::usage(format!(
            "{} names an identity provider, but its listener takes no tokens. Use one with SASL_SSL and OAUTHBEARER",
            settings.path.display()
        )));
    }
    if !settings.security.has_identity() {
        return Ok(false);
    }
    Err(ClientError::usage(format!(
        "{} authenticates without a password, so users cannot log in with theirs. Use a listener with SCRAM or PLAIN, \
         or give every user the permissions of this file with --no-login, behind a proxy that authenticates",
        settings.path.display()
    )))
}

pub enum LoginFailure {
    /// Too many attempts have failed. The next attempt is allowed after this delay.
    Limited(Duration),
    Refused,
    /// The cluster could not check the password.
    Unchecked(ClientError),
}

/// The session of one logged-in browser.
#[derive(Clone)]
pub struct LoginSession {
    pub account: Arc<Account>,
    /// Triggered when the session ends, to close its streaming responses.
    pub ended: Shutdown,
    began: Instant,
}

/// The SHA-256 of a session's cookie. Looking up the hash instead of the cookie prevents timing attacks.
type SessionKey = Vec<u8>;

pub struct Logins {
    /// The shared console, which authenticates with the console's own account.
    console: Arc<Console>,
    /// The single sign-on state, or `None` if no identity provider is configured.
    pub sign_on: Option<SingleSignOn>,
    attempts: Mutex<LoginAttempts>,
    sessions: Mutex<HashMap<SessionKey, LoginSession>>,
}

impl Logins {
    pub fn start(console: &Arc<Console>, sign_in: Option<&SignInSettings>) -> Arc<Self> {
        let sign_on = sign_in.map(|settings| SingleSignOn::new(&console.world, settings));
        let logins = Arc::new(Self {
            console: console.clone(),
            sign_on,
            attempts: Mutex::default(),
            sessions: Mutex::default(),
        });
        let kept = logins.clone();
        console.spawn("logins", async move || {
            tokio::select! {
                biased;
                () = kept.console.shutdown.cancelled() => {}
                () = kept.follow_accounts() => {}
            }
            kept.end_sessions(|_, _| true);
        });
        logins
    }

    /// Verifies a password with the brokers, and returns the cookie of a new session.
    pub async fn log_in(&self, user: &str, password: Secret, address: IpAddr) -> Result<String, LoginFailure> {
        // Count the attempt as failed before verifying it, so that concurrent attempts cannot exceed the rate limit.
        locked(&self.attempts).take(address, user, Instant::now()).map_err(LoginFailure::Limited)?;
        let opened = Account::open(&self.console, user, password).await;
        if !opened.as_ref().is_err_and(account::is_refusal) {
            locked(&self.attempts).give_back(address, user);
        }
        match opened {
            Ok(account) => Ok(self.begin_session(account)),
            Err(error) if account::is_refusal(&error) => Err(LoginFailure::Refused),
            Err(error) => Err(LoginFailure::Unchecked(error)),
        }
    }

    /// Starts a session from a single sign-on, once the brokers have accepted its token. Returns the user name and the
    /// session's cookie.
    pub async fn sign_in(&self, session: SignInSession) -> Result<(String, String), ClientError> {
        let account = Account::of_bearer(&self.console, session).await?;
        Ok((account.name.clone(), self.begin_session(account)))
    }

    pub fn log_out(&self, cookie: &str) {
        let ended = session_key(cookie);
        self.end_sessions(|key, _| *key == ended);
    }

    pub fn session(&self, cookie: &str) -> Option<LoginSession> {
        locked(&self.sessions).get(&session_key(cookie)).filter(|session| !session.is_over()).cloned()
    }

    /// Returns the [`Console`] that serves this account's pages. Returns `None` if the account is closed, or if it was
    /// idle and now fails to authenticate.
    pub async fn console_of(&self, account: &Arc<Account>) -> Result<Option<Arc<Console>>, ClientError> {
        if account.last_use().is_none() {
            // Credentials are not rechecked while an account is idle, so check them now.
            if !self.check(account).await {
                return Ok(None);
            }

            // Make room for this user's cluster watcher by stopping the least recently used ones.
            let watched = self.accounts().into_iter().filter_map(|other| Some((other.last_use()?, other)));
            let mut watched: Vec<_> = watched.collect();
            watched.sort_by_key(|(used, _)| std::cmp::Reverse(*used));
            watched.iter().skip(WATCHED_USERS_MAX - 1).for_each(|(_, other)| other.release());
        }
        account.console(&self.console)
    }

    fn begin_session(&self, account: Account) -> String {
        self.end_sessions(|_, session| account.outdates(&session.account));
        let known = self.accounts().into_iter().find(|known| known.is_same(&account));
        let known = known.inspect(|known| known.set_rights(account.rights()));
        let account = known.unwrap_or_else(|| Arc::new(account));
        let cookie = random_token();
        let name = account.name.clone();
        let session = LoginSession { account, ended: Shutdown::new(), began: Instant::now() };
        locked(&self.sessions).insert(session_key(&cookie), session);
        self.keep_newest(SESSIONS_OF_USER_MAX, |session| session.account.name == name);
        self.keep_newest(SESSIONS_MAX, |_| true);
        cookie
    }

    fn keep_newest(&self, count: usize, is_counted: impl Fn(&LoginSession) -> bool) {
        let mut starts: Vec<Instant> = locked(&self.sessions)
            .values()
            .filter(|session| is_counted(session))
            .map(|session| session.began)
            .collect();
        starts.sort_by(|one, other| other.cmp(one));
        if let Some(surplus) = starts.get(count) {
            self.end_sessions(|_, session| is_counted(session) && session.began <= *surplus);
        }
    }

    /// Ends the sessions that match `is_ended`, and closes the accounts that are left without a session.
    fn end_sessions(&self, is_ended: impl Fn(&SessionKey, &LoginSession) -> bool) {
        let mut sessions = locked(&self.sessions);
        let ended: Vec<_> = sessions.extract_if(|key, session| is_ended(key, session)).collect();
        for (_, session) in ended {
            session.ended.cancel();
            if !sessions.values().any(|other| Arc::ptr_eq(&other.account, &session.account)) {
                session.account.close();
            }
        }
    }

    fn accounts(&self) -> Vec<Arc<Account>> {
        let mut accounts: Vec<_> = locked(&self.sessions).values().map(|session| session.account.clone()).collect();
        accounts.sort_by_key(Arc::as_ptr);
        accounts.dedup_by_key(|account| Arc::as_ptr(account));
        accounts
    }

    /// Reauthenticates the account, and returns false if its password or token is no longer valid. Sessions survive a
    /// cluster outage, because that is when users need the console most.
    async fn check(&self, account: &Arc<Account>) -> bool {
        let checked = account.check(&self.console.watcher.snapshot()).await;
        let Some(error) = checked.err().filter(account::is_refusal) else { return true };
        let user = &account.name;
        if account.may_recover().await {
            tracing::warn!(
                event = "console.login_unchecked", recurring = "refresh", ?user, %error,
                "a session has no token that the cluster accepts, and shows no page until it has one"
            );
            account.release();
        } else {
            tracing::info!(
                event = "console.login_revoked",
                ?user,
                "the password or the sign-in of a session is no longer valid"
            );
            self.end_sessions(|_, session| Arc::ptr_eq(&session.account, account));
        }
        false
    }

    /// Periodically ends expired sessions, stops the cluster watchers of idle users, and rechecks the credentials and
    /// permissions of active users.
    async fn follow_accounts(&self) {
        loop {
            self.console.world.sleep(self.console.watcher.interval()).await;
            self.end_sessions(|_, session| session.is_over());
            let accounts = self.accounts();
            accounts.iter().for_each(|account| account.release_if_idle());
            let active = accounts.iter().filter(|account| account.last_use().is_some());
            join_all(active.map(|account| self.check(account))).await;
        }
    }
}

impl LoginSession {
    pub fn is_over(&self) -> bool {
        self.began.elapsed() >= SESSION_AGE_MAX || self.account.is_closed()
    }
}

fn session_key(cookie: &str) -> SessionKey {
    digest::digest(&digest::SHA256, cookie.as_bytes()).as_ref().to_vec()
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}
