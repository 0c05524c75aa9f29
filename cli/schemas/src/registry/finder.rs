//! Chooses the schema registry for a command or the console: from the flag, from an environment variable, or else the
//! one that the cluster's brokers serve.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use odradek_client::error::{ClientError, Denial};
use odradek_node::http::HttpUrl;
use odradek_operations::Client;
use odradek_operations::cluster::registry;
use parking_lot::Mutex;

use super::{RegistryClient, parse_urls};

/// How long a result that depends on the brokers is cached, because they join and leave while the console or a consumer
/// runs. Given URLs that the brokers have confirmed as theirs are not checked again.
const FINDING_AGE_MAX: Duration = Duration::from_secs(10);
/// The timeout for asking the brokers whether URLs given by the user belong to their schema registry.
const OWNERSHIP_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RegistryOrigin {
    Flag,
    /// `ODRADEK_SCHEMA_REGISTRY`.
    Variable,
    /// Not chosen explicitly: discovered from the brokers, or taken from `SCHEMA_REGISTRY`, which may be meant for
    /// other programs.
    Surroundings,
}

pub struct RegistryFinder {
    pub(crate) client: Client,
    pub origin: RegistryOrigin,
    /// The configured URLs. `None` means that the brokers' URLs are used, and an empty list that the user wants no
    /// schema registry.
    urls: Option<Vec<HttpUrl>>,
    found: Mutex<Option<(Instant, Option<Arc<RegistryClient>>)>>,
}

impl RegistryFinder {
    /// Creates a finder without any network access. `flag` is the value of `--schema-registry`.
    pub fn new(client: &Client, flag: Option<&str>) -> Result<Self, ClientError> {
        let parse = |source: &str, text: &str| match text.trim() {
            "" => Ok(Vec::new()),
            text => parse_urls(text).map_err(|error| ClientError::usage(format!("{source}: {error}"))),
        };
        let (origin, urls) = match (flag, variable("ODRADEK_SCHEMA_REGISTRY")) {
            (Some(text), _) => (RegistryOrigin::Flag, Some(parse("--schema-registry", text)?)),
            (None, Some(text)) => (RegistryOrigin::Variable, Some(parse("ODRADEK_SCHEMA_REGISTRY", &text)?)),
            (None, None) => (RegistryOrigin::Surroundings, of_short_variable(client)),
        };
        Ok(Self { client: client.clone(), origin, urls, found: Mutex::default() })
    }

    /// Creates a finder for a cluster's own schema registry. It is for a second cluster, to which the environment
    /// variables do not apply.
    pub fn of_cluster(client: &Client) -> Self {
        Self { client: client.clone(), origin: RegistryOrigin::Surroundings, urls: None, found: Mutex::default() }
    }

    /// Returns a finder for the same schema registry that uses the credentials of another client.
    pub fn for_client(&self, client: &Client) -> Self {
        Self { client: client.clone(), origin: self.origin, urls: self.urls.clone(), found: Mutex::default() }
    }

    /// Returns true if URLs were given by a flag or a variable.
    pub fn has_urls(&self) -> bool {
        self.urls.as_ref().is_some_and(|urls| !urls.is_empty())
    }

    /// Returns a client for the chosen schema registry, or `None` if there is none.
    pub async fn find(&self) -> Result<Option<Arc<RegistryClient>>, ClientError> {
        let known = self.found.lock().clone();
        let client = self.client.clone();
        let is_plaintext = client.world.dialers.brokers.is_plaintext();
        let found = match (&self.urls, known) {
            (_, Some((at, known))) if at.elapsed() < FINDING_AGE_MAX => return Ok(known),
            (Some(urls), _) if urls.is_empty() => None,
            (Some(_), Some((_, Some(known)))) if is_plaintext || known.is_own => return Ok(Some(known)),
            (Some(urls), _) if is_plaintext => Some(RegistryClient::foreign(&client, urls.clone())),
            (Some(urls), _) => Some(own_or_foreign(&client, urls).await),
            (None, _) => {
                let urls = registry::urls(&client).await?;
                (!urls.is_empty()).then(|| RegistryClient::own(&client, urls))
            }
        };

        let found = found.map(Arc::new);
        *self.found.lock() = Some((Instant::now(), found.clone()));
        Ok(found)
    }
}

/// Creates a client with the cluster's credentials for only those of `urls` that the brokers confirm as theirs, which
/// excludes a broker that is down. If they confirm none, the client uses all `urls`, without those credentials.
async fn own_or_foreign(client: &Client, urls: &[HttpUrl]) -> RegistryClient {
    let mut foreign = RegistryClient::foreign(client, urls.to_vec());
    match registry::urls(&client.within(OWNERSHIP_TIMEOUT)).await {
        Ok(own) => {
            let is_own = |url: &&HttpUrl| own.iter().any(|other| is_same_server(url, other));
            let confirmed = Vec::from_iter(urls.iter().filter(is_own).cloned());
            if !confirmed.is_empty() {
                return RegistryClient::own(client, confirmed);
            }
        }
        Err(error) if error.denial() == Some(Denial::Login) => {
            foreign.login_remedy += &format!(", or if it is the cluster's own, correct the login there: {error}");
        }
        Err(_) => {}
    }
    foreign
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.trim().is_empty())
}

/// Returns the URLs in `SCHEMA_REGISTRY`, unless the command targets a different cluster than `BOOTSTRAP`. The two
/// variables belong together, and schema IDs mean different schemas in another cluster.
fn of_short_variable(client: &Client) -> Option<Vec<HttpUrl>> {
    let urls = parse_urls(&variable("SCHEMA_REGISTRY")?).ok()?;
    let (Some(bootstrap), Ok(target)) = (variable("BOOTSTRAP"), client.target()) else { return Some(urls) };
    let is_chosen = |text: &str| target.addresses.brokers.iter().any(|address| address.to_string() == text.trim());
    bootstrap.split(',').any(is_chosen).then_some(urls)
}

fn is_same_server(one: &HttpUrl, other: &HttpUrl) -> bool {
    let is_local = |url: &HttpUrl| url.host() == "localhost" || url.host().parse() == Ok(IpAddr::from([127, 0, 0, 1]));
    let is_same_host = one.host().eq_ignore_ascii_case(other.host()) || is_local(one) && is_local(other);
    is_same_host && one.port() == other.port() && one.is_https() == other.is_https()
}
