//! Helpers for operations that go through brokers: running the relay with current metadata, and converting broker
//! errors to the form that the controllers return.

use std::sync::Arc;
use std::time::Duration;

use odradek_common::config::HostPort;
use odradek_common::time::Instant;
use odradek_common::{ApiError, ErrorCode};
use odradek_metadata::Image;
use odradek_wire::{Request, Str};
use parking_lot::Mutex;

use super::client::is_change;
use super::{BrokerClient, no_decision};
use crate::admin::error_of;
use crate::error::ClientError;
use crate::relay::status::with_remedy;
use crate::relay::{Relay, RelayedChange};

/// The age at which a relay's metadata is refreshed, so that its retries find new leaders.
const IMAGE_AGE_MAX: Duration = Duration::from_secs(1);

/// The controller addresses that a broker has reported, and the broker's cluster ID.
#[derive(Clone)]
pub struct FoundControllers {
    pub addresses: Vec<HostPort>,
    /// The controllers registered in the broker's metadata.
    pub registered: Vec<HostPort>,
    pub cluster_id: String,
}

/// What a [`BrokerClient`] has cached about its cluster.
#[derive(Default)]
pub struct KnownCluster {
    image: Option<(Instant, Image)>,
    /// The metadata image and retry timeout set by [`BrokerClient::with_fixed_image`].
    fixed: Option<(Image, Duration)>,
    /// The cached result of the search for controllers. The outer `None` means that no search has been made yet.
    pub controllers: Option<Option<FoundControllers>>,
    /// True if the last call to the controllers reached an inactive one, and did not succeed at the active one in time.
    pub lacks_active_controller: bool,
}

impl BrokerClient {
    /// Makes the relay use `image` and retry only for `timeout`, for a caller that refreshes the metadata on its own
    /// schedule.
    pub fn with_fixed_image(mut self, image: Image, timeout: Duration) -> Self {
        self.known.fixed = Some((image, timeout));
        self
    }

    /// Runs `work` with a [`Relay`], which routes requests to coordinators and partition leaders. The metadata is
    /// refreshed in the meantime, unless the client has a fixed image.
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
        // The relay handles its own lost responses, and reports an unknown outcome as an error.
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

    /// Caches a metadata image that was just read.
    pub fn remember(&mut self, image: Image) {
        self.known.image = Some((self.world.instant(), image));
    }

    /// Runs an operation, normally a read, through the relay, and converts its error. `subject` names it in error
    /// messages.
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

/// Converts a Kafka error code and message into the `error` and `message` fields of an admin API outcome.
pub fn outcome(code: i16, message: Option<Str>) -> (String, String) {
    match ErrorCode::from_code(code) {
        ErrorCode::None => Default::default(),
        code => (code.name().to_owned(), with_remedy(code, message.as_deref().unwrap_or_default())),
    }
}

/// Converts the error code of a request that only reads into the error that a controller would return for it.
pub fn check(subject: &str, code: i16, message: Option<Str>) -> Result<(), ClientError> {
    check_code(subject, code, message, false)
}

/// Like [`check`], for any request. The error for a timeout warns if `request` may still take effect.
pub fn check_outcome(
    request: &impl Request,
    subject: &str,
    code: i16,
    message: Option<Str>,
) -> Result<(), ClientError> {
    check_code(subject, code, message, is_change(request))
}

fn check_code(subject: &str, code: i16, message: Option<Str>, is_change: bool) -> Result<(), ClientError> {
    match ErrorCode::from_code(code) {
        ErrorCode::None => Ok(()),
        ErrorCode::RequestTimedOut | ErrorCode::NotController => Err(no_decision(subject, is_change)),
        code => Err(refusal(subject, &ApiError::new(code, message.map(String::from).unwrap_or_default()))),
    }
}

pub fn refusal(subject: &str, error: &ApiError) -> ClientError {
    error_of(subject, &crate::relay::status::status(error))
}

/// Returns the result for a request that had a single item.
pub fn only<T>(results: Vec<T>) -> Result<T, ClientError> {
    results.into_iter().next().ok_or_else(|| ClientError::failed("the broker's response is empty"))
}

#[cfg(test)]
mod tests {
    use odradek_wire::{CreateTopicsRequest, DeleteTopicsRequest, DescribeQuorumRequest};

    use super::*;

    fn warns(request: &impl Request) -> bool {
        let error = check_outcome(request, "t", ErrorCode::RequestTimedOut.code(), None).expect_err("a timeout");
        error.message.contains("may still take effect")
    }

    #[test]
    fn only_the_timeout_of_a_change_warns_that_it_may_take_effect() {
        assert!(warns(&CreateTopicsRequest::default()));
        assert!(warns(&DeleteTopicsRequest::default()));
        assert!(!warns(&CreateTopicsRequest { validate_only: true, ..Default::default() }));
        assert!(!warns(&DescribeQuorumRequest::default()));
    }
}
