//! Accounts: users whose password or token the brokers have accepted, each with a `Console` that reads the cluster as
//! that user.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use odradek_client::error::{ClientError, Denial};
use odradek_common::config::SaslLogin;
use odradek_common::security::{Operation, Secret};
use odradek_node::Shutdown;
use odradek_operations::Client;
use odradek_operations::cluster::BrokerClient;
use odradek_operations::sign_in::{SignInSession, SignedInUser};
use parking_lot::Mutex;
use subtle::ConstantTimeEq;

use super::locked;
use crate::state::Console;
use crate::watch::{ClusterPart, ClusterSnapshot};

/// The timeout for verifying a user's credentials and permissions with the brokers.
const CHECK_MAX: Duration = Duration::from_secs(5);
/// A user's cluster watcher stops after this long without a request from the user.
const IDLE_MAX: Duration = Duration::from_secs(15 * 60);

/// A user's cluster-wide permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterRights {
    /// True if the user has `Describe` on the cluster, which is required to see alarms and the charts of the cluster
    /// and its brokers.
    pub may_describe: bool,
    /// True if the user has `Alter` on the cluster, which is required to change alarms, users and ACLs.
    pub may_alter: bool,
    /// True if the user may describe every topic that the console's own account sees, including internal ones. Required
    /// to see totals over all topics.
    pub sees_all_topics: bool,
}

impl ClusterRights {
    pub const ALL: Self = Self { may_describe: true, may_alter: true, sees_all_topics: true };
    pub const NONE: Self = Self { may_describe: false, may_alter: false, sees_all_topics: false };

    /// Authenticates to a broker with the user's `client`, and reads the authorized operations. `own` and `snapshot`
    /// belong to the console's own account. `before` is the result of the previous check.
    async fn read(
        client: &Client,
        own: &Client,
        snapshot: &ClusterSnapshot,
        before: Option<Self>,
    ) -> Result<Self, ClientError> {
        let mut brokers = client.within(CHECK_MAX).brokers().await?;
        let operations = brokers.cluster_operations().await?;
        let has = |operation: Operation| operations & 1 << operation.code() != 0;
        let sees_all_topics = sees_all_topics(&mut brokers, own, snapshot, before).await.unwrap_or(false);
        Ok(Self { may_describe: has(Operation::Describe), may_alter: has(Operation::Alter), sees_all_topics })
    }
}

/// Returns true if the user (`reader`) can see every topic that the console's own account can.
///
/// A repeated check compares the user's topics with the console's snapshot. Because the snapshot may be a few seconds
/// old, the first check, and any check whose result would change, lists the console's topics afresh. If the user's list
/// lacks one of them, it is read again, so that a topic created in between does not count as hidden. While the
/// cluster refuses the console's account, the topics that it last saw count.
async fn sees_all_topics(
    reader: &mut BrokerClient,
    own: &Client,
    snapshot: &ClusterSnapshot,
    before: Option<ClusterRights>,
) -> Result<bool, ClientError> {
    let mut visible = topic_names(reader).await?;
    let sees_known = snapshot.topics.iter().all(|topic| visible.contains(&topic.name));
    if snapshot.is_fresh(ClusterPart::Metadata) && before.is_some_and(|before| before.sees_all_topics == sees_known) {
        return Ok(sees_known);
    }
    let listed = async { topic_names(&mut own.within(CHECK_MAX).brokers().await?).await };
    let all = match listed.await {
        Err(error) if is_refusal(&error) && snapshot.read_parts.contains(&ClusterPart::Metadata) => {
            return Ok(sees_known);
        }
        listed => listed?,
    };
    if !all.is_subset(&visible) {
        visible.append(&mut topic_names(reader).await?);
    }
    Ok(all.is_subset(&visible))
}

async fn topic_names(brokers: &mut BrokerClient) -> Result<BTreeSet<String>, ClientError> {
    Ok(brokers.metadata(None).await?.topics.into_iter().filter_map(|topic| topic.name.map(String::from)).collect())
}

/// Returns the client from which a user's client is derived. It sends no request with the console's own account, so that
/// users can log in while the cluster refuses that account.
async fn base_client(console: &Console) -> Client {
    // The controllers do not list the brokers for every user.
    let snapshot = console.watcher.ready().await;
    let addresses = snapshot.brokers.iter().filter_map(|broker| broker.address.parse().ok());
    console.unchecked_client().with_listed_brokers(addresses.collect())
}

async fn holder(client: &Client, session: &SignInSession) -> Result<SignedInUser, ClientError> {
    SignedInUser::ask(&mut client.within(CHECK_MAX).brokers().await?, session).await
}

fn is_same_secret(one: &Secret, other: &Secret) -> bool {
    one.expose().as_bytes().ct_eq(other.expose().as_bytes()).into()
}

/// Returns true if authentication failed: the cluster rejected the credentials, or there is no valid token.
pub fn is_refusal(error: &ClientError) -> bool {
    matches!(error.denial(), Some(Denial::Login))
}

pub struct Account {
    pub name: String,
    credential: AccountCredential,
    /// A client that authenticates as this user.
    client: Client,
    /// A client that authenticates with the console's own account.
    own: Client,
    state: Mutex<AccountState>,
}

enum AccountCredential {
    Password(Secret),
    /// The tokens of a single sign-on. They are not shared between browsers, because each token lists its own groups.
    Tokens(SignInSession),
}

struct AccountState {
    rights: ClusterRights,
    groups: Vec<String>,
    /// The user's own `Console` with its cluster watcher. Present only while the user is active.
    in_use: Option<ConsoleInUse>,
    is_closed: bool,
}

struct ConsoleInUse {
    console: Arc<Console>,
    /// Ends the tasks of this user's console.
    stop: Shutdown,
    last_use: Instant,
}

impl Drop for ConsoleInUse {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Account {
    pub(super) async fn open(console: &Console, name: &str, password: Secret) -> Result<Self, ClientError> {
        let client = base_client(console).await.as_user(name, &password)?;
        Self::new(console, name.to_owned(), Vec::new(), AccountCredential::Password(password), client).await
    }

    pub(super) async fn of_bearer(console: &Console, session: SignInSession) -> Result<Self, ClientError> {
        let client = base_client(console).await.as_bearer(&session);
        let SignedInUser { user, groups } = holder(&client, &session).await?;
        let client = client.named(&user);
        Self::new(console, user, groups, AccountCredential::Tokens(session), client).await
    }

    async fn new(
        console: &Console,
        name: String,
        groups: Vec<String>,
        credential: AccountCredential,
        client: Client,
    ) -> Result<Self, ClientError> {
        let own = console.unchecked_client();
        let rights = ClusterRights::read(&client, &own, &console.watcher.snapshot(), None).await?;
        let state = AccountState { rights, groups, in_use: None, is_closed: false };
        Ok(Self { name, credential, client, own, state: Mutex::new(state) })
    }

    pub fn rights(&self) -> ClusterRights {
        locked(&self.state).rights
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.has_same_password(other) == Some(true)
    }

    /// Returns true if `other` is the same user with a different password, which must be outdated because the brokers
    /// have just accepted this one. Token sessions never supersede each other.
    pub(super) fn outdates(&self, other: &Self) -> bool {
        self.has_same_password(other) == Some(false)
    }

    /// Compares the passwords in constant time. Returns `None` unless both accounts are password logins of the same
    /// user.
    fn has_same_password(&self, other: &Self) -> Option<bool> {
        match (&self.credential, &other.credential) {
            (AccountCredential::Password(own), AccountCredential::Password(others)) if self.name == other.name => {
                Some(is_same_secret(own, others))
            }
            _ => None,
        }
    }

    /// Returns true if an authentication failure may be temporary. That holds for a single sign-on that can still
    /// be refreshed, because only the identity provider ends it.
    pub(super) async fn may_recover(&self) -> bool {
        match &self.credential {
            AccountCredential::Password(_) => false,
            AccountCredential::Tokens(session) => {
                session.tokens().await.is_some_and(|tokens| tokens.final_expiry_ms().is_none())
            }
        }
    }

    /// Reauthenticates, and updates the user's groups and permissions. Refreshes the token if that is due.
    pub(super) async fn check(&self, snapshot: &ClusterSnapshot) -> Result<(), ClientError> {
        if let AccountCredential::Tokens(session) = &self.credential {
            let SignedInUser { user, groups } = holder(&self.client, session).await?;
            if user != self.name {
                // The token now identifies another user, whose actions would be audited under the wrong name.
                self.close();
            }
            self.set_groups(groups);
        }
        self.set_rights(ClusterRights::read(&self.client, &self.own, snapshot, Some(self.rights())).await?);
        Ok(())
    }

    /// Updates the groups from the user's token. A change stops the user's cluster watcher, whose connections and
    /// cached data reflect the old groups.
    fn set_groups(&self, groups: Vec<String>) {
        let mut state = locked(&self.state);
        if state.groups != groups {
            state.groups = groups;
            state.in_use = None;
        }
    }

    /// Updates the user's permissions. A change stops the user's cluster watcher, whose cached data reflects the old
    /// permissions.
    pub(super) fn set_rights(&self, rights: ClusterRights) {
        let mut state = locked(&self.state);
        if std::mem::replace(&mut state.rights, rights) != rights {
            state.in_use = None;
        }
    }

    /// Returns the user's own `Console`, starting its cluster watcher if necessary. A password login with the console's
    /// own account gets `own`. Returns `None` if the account is closed.
    pub(super) fn console(&self, own: &Arc<Console>) -> Result<Option<Arc<Console>>, ClientError> {
        let mut state = locked(&self.state);
        if state.is_closed {
            return Ok(None);
        }
        let mut in_use = match state.in_use.take() {
            Some(in_use) => in_use,
            None => {
                let stop = Shutdown::new();
                let console = if self.is_own() { own.clone() } else { own.of_user(&self.client, state.rights, &stop)? };
                ConsoleInUse { console, stop, last_use: Instant::now() }
            }
        };
        in_use.last_use = Instant::now();
        Ok(Some(state.in_use.insert(in_use).console.clone()))
    }

    /// Returns true if the user has logged in with the name and the password of the console's own account. The name
    /// alone is not enough: the console's password may be outdated, and a token may have other groups.
    fn is_own(&self) -> bool {
        let login = self.own.client_settings().and_then(|settings| settings.security.sasl.as_ref());
        match (&self.credential, login) {
            (
                AccountCredential::Password(typed),
                Some(SaslLogin::Plain { user, password } | SaslLogin::Scram { user, password, is_token: false, .. }),
            ) => *user == self.name && is_same_secret(typed, password),
            _ => false,
        }
    }

    /// Returns the time of the user's last request, or `None` if the user's cluster watcher is not running.
    pub(super) fn last_use(&self) -> Option<Instant> {
        locked(&self.state).in_use.as_ref().map(|in_use| in_use.last_use)
    }

    pub(super) fn release_if_idle(&self) {
        locked(&self.state).in_use.take_if(|in_use| in_use.last_use.elapsed() >= IDLE_MAX);
    }

    pub(super) fn release(&self) {
        locked(&self.state).in_use = None;
    }

    pub(super) fn close(&self) {
        let mut state = locked(&self.state);
        (state.is_closed, state.in_use) = (true, None);
    }

    pub(super) fn is_closed(&self) -> bool {
        locked(&self.state).is_closed
    }
}
