//! Single sign-on: the browsers that are at the identity provider, and their return.
//!
//! A `state` is valid once, for some minutes, and only in the browser that began with it. Otherwise somebody could send a reader the
//! end of another sign-in, and the reader would work in the sender's session.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use odradek_common::config::SignInSettings;
use odradek_node::World;
use odradek_operations::sign_in::{CodeFlow, IdentityProvider, SignInError, SignInSession};
use parking_lot::Mutex;
use subtle::ConstantTimeEq;

use crate::links::Url;

const FLOW_AGE_MAX: Duration = Duration::from_secs(600);
/// A further flow ends the oldest one.
const FLOWS_MAX: usize = 10_000;
/// A guest chooses this address, which the console keeps.
const BACK_BYTES_MAX: usize = 2048;

pub struct SingleSignOn {
    world: World,
    settings: SignInSettings,
    /// Oldest first.
    flows: Mutex<VecDeque<PendingFlow>>,
}

pub struct PendingFlow {
    flow: CodeFlow,
    /// A secret that only this browser's cookie yields.
    browser: String,
    /// The page that the reader has asked for, in the form of [`Url::local`].
    pub back: String,
    began: Instant,
}

impl SingleSignOn {
    pub(super) fn new(world: &World, settings: &SignInSettings) -> Self {
        Self { world: world.clone(), settings: settings.clone(), flows: Mutex::default() }
    }

    /// Returns the address of the provider's page. Asks the provider each time, so that its outage gets a message.
    pub async fn begin(&self, redirect: &str, browser: &str, back: &Url) -> Result<String, SignInError> {
        let flow = IdentityProvider::discover(&self.world, &self.settings).await?.begin(redirect)?;
        let url = flow.url.clone();
        let back = Some(back.local()).filter(|back| back.len() <= BACK_BYTES_MAX).unwrap_or_default();
        let mut flows = self.flows.lock();
        while flows.len() >= FLOWS_MAX || flows.front().is_some_and(PendingFlow::is_over) {
            flows.pop_front();
        }
        flows.push_back(PendingFlow { flow, browser: browser.to_owned(), back, began: Instant::now() });
        Ok(url)
    }

    /// Removes and returns the flow that this browser has begun with the query's `state`.
    pub fn take(&self, browser: &str, query: &[(String, String)]) -> Option<PendingFlow> {
        let mut flows = self.flows.lock();
        let is_own = |pending: &PendingFlow| bool::from(pending.browser.as_bytes().ct_eq(browser.as_bytes()));
        let position = flows.iter().position(|pending| is_own(pending) && pending.flow.is_answered_by(query))?;
        flows.remove(position).filter(|pending| !pending.is_over())
    }

    /// Obtains the tokens. The brokers have not judged them yet.
    pub async fn finish(&self, pending: PendingFlow, query: &[(String, String)]) -> Result<SignInSession, SignInError> {
        let provider = IdentityProvider::discover(&self.world, &self.settings).await?;
        let tokens = provider.finish(pending.flow, query).await?;
        Ok(SignInSession::in_memory(&self.world, &self.settings, tokens))
    }
}

impl PendingFlow {
    fn is_over(&self) -> bool {
        self.began.elapsed() >= FLOW_AGE_MAX
    }
}
