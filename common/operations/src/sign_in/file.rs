//! The logins that `odradek login` stores in `odradek/logins` under `$XDG_STATE_HOME` or `~/.local/state`.
//!
//! Each pair of issuer and client ID has one JSON file, readable only by its owner, which holds one login per cluster.
//! A cluster is identified by its addresses, because its ID is known only after the token has been sent. Readers need
//! no lock, since the file is replaced by an atomic rename. Writers lock the `.lock` file next to it.

use std::collections::BTreeSet;
use std::hash::Hasher;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use odradek_client::target::ClusterAddresses;
use odradek_client::target::profiles::user_dirs;
use odradek_common::config::{HostPort, SignInSettings};
use odradek_common::fs::{Fs, read_file, write_private_file_atomically};
use odradek_node::World;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use super::SignInError;
use super::tokens::IssuedTokens;
use super::transport::{DISCOVERY_TIMEOUT, TOKEN_TIMEOUT};

/// How long to wait for the login file's lock. It exceeds the time that another process may need for a token refresh.
pub(super) const LOCK_TIMEOUT: Duration =
    Duration::from_secs(DISCOVERY_TIMEOUT.as_secs() + TOKEN_TIMEOUT.as_secs() + 5);
const LOCK_INTERVAL: Duration = Duration::from_millis(20);
const FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(Serialize, Deserialize)]
struct StoredLogin {
    issuer: String,
    client_id: String,
    scope: String,
    audience: Option<String>,
    is_id_token: bool,
    /// The cluster's addresses at login, as `HOST:PORT`. A command uses this login only if all the addresses that it
    /// was given are among them.
    addresses: BTreeSet<String>,
    tokens: IssuedTokens,
}

/// The location of the stored login for one issuer, client ID and cluster.
#[derive(Clone)]
pub struct LoginFile {
    path: PathBuf,
    settings: SignInSettings,
    /// The cluster addresses that the current command was given.
    addresses: BTreeSet<String>,
}

impl LoginFile {
    pub fn of_user(settings: &SignInSettings, cluster: &ClusterAddresses) -> Result<Self, SignInError> {
        let state = user_dirs().get_state_home();
        let homeless = || SignInError::Unusable("a login needs a directory; set HOME or XDG_STATE_HOME".to_owned());
        let mut hasher = SipHasher13::new();
        hasher.write(format!("{} {}", settings.issuer, settings.client_id).as_bytes());
        Ok(Self {
            path: state.ok_or_else(homeless)?.join(format!("logins/{:016x}.json", hasher.finish())),
            settings: settings.clone(),
            addresses: cluster.brokers.iter().chain(&cluster.controllers).map(HostPort::to_string).collect(),
        })
    }

    /// Stores a new login for the cluster, replacing any existing one. It is valid for the command's addresses and for
    /// `more`, which the cluster has advertised.
    pub async fn store(&self, world: &World, tokens: IssuedTokens, more: Vec<String>) -> Result<(), SignInError> {
        let SignInSettings { issuer, client_id, scope, audience, sends_id_token: is_id_token, .. } =
            self.settings.clone();
        let addresses = self.addresses.iter().cloned().chain(more).collect();
        let _lock = self.lock(world).await?;
        let mut logins = self.read(&*world.fs)?.unwrap_or_default();
        logins.retain(|login| !self.overlaps(login));
        logins.insert(0, StoredLogin { issuer, client_id, scope, audience, is_id_token, addresses, tokens });
        self.write(&*world.fs, &logins)
    }

    /// Deletes the cluster's login, or the whole file if it is corrupt. Returns whether anything was deleted.
    pub async fn delete(&self, world: &World) -> Result<bool, SignInError> {
        if !world.fs.exists(&self.path).map_err(|error| self.failure(&error))? {
            return Ok(false);
        }
        let _lock = self.lock(world).await?;
        let Some(mut logins) = self.read(&*world.fs)? else { return self.write(&*world.fs, &[]).map(|()| true) };
        let before = logins.len();
        logins.retain(|login| !self.overlaps(login));
        self.write(&*world.fs, &logins).map(|()| logins.len() < before)
    }

    pub(super) fn tokens(&self, fs: &dyn Fs) -> Result<IssuedTokens, SignInError> {
        let login = self.intact(fs)?.into_iter().find(|login| self.is_served_by(login));
        login.map(|login| login.tokens).ok_or(SignInError::NotSignedIn)
    }

    /// Replaces the tokens of the login that [`Self::tokens`] reads, or deletes that login if `tokens` is `None`. The
    /// caller must hold the lock.
    pub(super) fn update(&self, fs: &dyn Fs, tokens: Option<&IssuedTokens>) -> Result<(), SignInError> {
        let mut logins = self.intact(fs)?;
        let position = logins.iter().position(|login| self.is_served_by(login)).ok_or(SignInError::NotSignedIn)?;
        match tokens {
            Some(tokens) => logins[position].tokens = tokens.clone(),
            None => _ = logins.remove(position),
        }
        self.write(fs, &logins)
    }

    pub(super) async fn lock(&self, world: &World) -> Result<Box<dyn Send + Sync>, SignInError> {
        let deadline = world.instant() + LOCK_TIMEOUT;
        loop {
            if let Some(lock) = self.try_lock(&*world.fs)? {
                return Ok(lock);
            }
            if world.instant() >= deadline {
                return Err(self.failure(&io::Error::other("another command holds its lock; resume or end that one")));
            }
            world.sleep(LOCK_INTERVAL).await;
        }
    }

    /// Takes the file's lock, or returns `None` if another command holds it.
    pub(super) fn try_lock(&self, fs: &dyn Fs) -> Result<Option<Box<dyn Send + Sync>>, SignInError> {
        self.path.parent().map_or(Ok(()), |dir| fs.create_dir_all(dir)).map_err(|error| self.failure(&error))?;
        match fs.lock(&self.path.with_extension("lock")) {
            Ok(lock) => Ok(Some(lock)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(self.failure(&error)),
        }
    }

    fn overlaps(&self, login: &StoredLogin) -> bool {
        (&login.issuer, &login.client_id) == (&self.settings.issuer, &self.settings.client_id)
            && !login.addresses.is_disjoint(&self.addresses)
    }

    fn is_served_by(&self, login: &StoredLogin) -> bool {
        self.overlaps(login)
            && self.addresses.is_subset(&login.addresses)
            && (&login.scope, login.is_id_token) == (&self.settings.scope, self.settings.sends_id_token)
            && login.audience == self.settings.audience
    }

    fn intact(&self, fs: &dyn Fs) -> Result<Vec<StoredLogin>, SignInError> {
        let corrupt = || SignInError::Unusable(format!("{} is corrupt; run `odradek login`", self.path.display()));
        self.read(fs)?.ok_or_else(corrupt)
    }

    /// Reads all logins in the file. Returns `None` if the file is corrupt, and an empty list if it does not exist.
    fn read(&self, fs: &dyn Fs) -> Result<Option<Vec<StoredLogin>>, SignInError> {
        match read_file(fs, &self.path, FILE_BYTES_MAX) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Some(Vec::new())),
            Err(error) => Err(self.failure(&error)),
        }
    }

    fn write(&self, fs: &dyn Fs, logins: &[StoredLogin]) -> Result<(), SignInError> {
        let written = if logins.is_empty() {
            fs.remove_file(&self.path)
                .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
        } else {
            let bytes = serde_json::to_vec(logins).map_err(io::Error::other);
            bytes.and_then(|bytes| write_private_file_atomically(fs, &self.path, &bytes))
        };
        written.map_err(|error| self.failure(&error))
    }

    fn failure(&self, error: &io::Error) -> SignInError {
        SignInError::Unusable(format!("cannot use the stored login {}: {error}", self.path.display()))
    }
}
