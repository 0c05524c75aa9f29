//! What operations share when they go through brokers: the relay with its metadata, and brokers' errors in the controllers' form.

use std::sync::Arc;
use std::time::Duration;

use odradek_common::config::HostPort;
use odradek_common::time::Instant;
use odradek_common::{ApiError, ErrorCode};
use odradek_metadata::Image;
use odradek_wire::Str;
use parking_lot::Mutex;

use super::{BrokerClient, no_decision};
use crate::admin::error_of;
use crate::error::ClientError;
use crate::relay::status::with_remedy;
use crate::relay::{Relay, RelayedChange};

/// The age at which the metadata of a relay is read again, so that its retries find new leaders.
const IMAGE_AGE_MAX: Duration = Duration::from_secs(1);

/// Controllers that a broker named, and the broker's cluster.
#[derive(Clone)]
pub struct FoundControllers {
    pub addresses: Vec<HostPort>,
    /// The controllers in the broker's metadata. Empty for a broker of release 0.2.0 or earlier.
    pub registered: Vec<HostPort>,
    pub cluster_id: String,
}

/// What operations have learnt through a [`BrokerClient`].
#[derive(Default)]
pub struct KnownCluster {
    image: Option<(Instant, Image)>,
    /// Set by [`BrokerClient::with_fixed_image`].
    fixed: Option<(Image, Duration)>,
    /// The result of the search for controllers, once it was made.
    pub controllers: Option<Option<FoundControllers>>,
}

impl BrokerClient {
    /// Makes the relay use this image, and retry only for `timeout`. For a caller that reads the metadata on its own schedule.
    pub fn with_fixed_image(mut self, image: Image, timeout: Duration) -> Self {
        self.known.fixed = Some((image, timeout));
        self
    }

    /// Runs work that needs coordinators or leaders.
    pub async fn relayed<T>(&mut self, work: impl AsyncFnOnce(&Relay) -> T) -> Result<T, ClientError> {
        if let Some((image, timeout)) = self.known.fixed.clone() {
            return Ok(work(&Relay::new(&self.world, move || image.clone(), timeout)).await);
        }
        let image = Arc::new(Mutex::new(self.recent_image().await?));
        let shared = image.clone();
        let relay = Relay::new(&self.world, move || shared.lock().clone(), self.timeout);
        let refresh = async {
            loop {
                self.world.sleep(IMAGE_AGE_MAX).await;
                if let Ok(newer) = self.recent_image().await {
                    *image.lock() = newer;
                }
            }
        };
        let result = tokio::select! {
            biased;
            result = work(&relay) => result,
            never = refresh => never,
        };
        // The relay settles its own lost responses.
        self.in_doubt = false;
        Ok(result)
    }

    pub async fn recent_image(&mut self) -> Result<Image, ClientError> {
        if let Some((read_at, image)) = &self.known.image
            && self.world.instant() < *read_at + IMAGE_AGE_MAX
        {
            return Ok(image.clone());
        }
        let image = self.read_image().await?;
        self.remember(image.clone());
        Ok(image)
    }

    pub async fn read_image(&mut self) -> Result<Image, ClientError> {
        super::image::read(self, &[]).await
    }

    /// Stores an image that was just read.
    pub fn remember(&mut self, image: Image) {
        self.known.image = Some((self.world.instant(), image));
    }

    /// Runs a read of the relay. `subject` names it in errors.
    pub async fn relayed_read<T>(
        &mut self,
        subject: &str,
        read: impl AsyncFnOnce(&Relay) -> Result<T, ApiError>,
    ) -> Result<T, ClientError> {
        self.relayed(read).await?.map_err(|error| refusal(subject, &error))
    }

    /// Plans a change, and carries it out unless the request is a dry run.
    pub async fn relayed_change<R: RelayedChange>(
        &mut self,
        subject: &str,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let outcome = self.relayed(async |relay| crate::relay::change(relay, request).await).await?;
        outcome.map_err(|status| error_of(subject, &status))
    }
}

/// The fields `error` and `message` of one item's outcome.
pub fn outcome(code: i16, message: Option<Str>) -> (String, String) {
    match ErrorCode::from_code(code) {
        ErrorCode::None => Default::default(),
        code => (code.name().to_owned(), with_remedy(code, message.as_deref().unwrap_or_default())),
    }
}

/// Turns a broker's error into the one that a controller returns for it.
pub fn check(subject: &str, code: i16, message: Option<Str>) -> Result<(), ClientError> {
    match ErrorCode::from_code(code) {
        ErrorCode::None => Ok(()),
        ErrorCode::RequestTimedOut | ErrorCode::NotController => Err(no_decision(subject)),
        code => Err(refusal(subject, &ApiError::new(code, message.map(String::from).unwrap_or_default()))),
    }
}

pub fn refusal(subject: &str, error: &ApiError) -> ClientError {
    error_of(subject, &crate::relay::status::status(error))
}

/// The result for the only item of a request.
pub fn only<T>(results: Vec<T>) -> Result<T, ClientError> {
    results.into_iter().next().ok_or_else(|| ClientError::failed("the broker's response is empty"))
}
