//! A connection to a broker, with the API versions that the broker supports.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_common::config::HostPort;
use odradek_node::{Connection, World};
use odradek_wire::{ApiKey, ApiVersionsRequest, ApiVersionsResponse, Request};

const CLIENT_ID: &str = "odradek-cli";
/// The timeout for the TCP connect to a broker, and again for negotiating the API versions.
const CONNECT_MAX: Duration = Duration::from_secs(3);

pub struct BrokerConnection {
    pub(crate) connection: Connection,
    pub(crate) versions: HashMap<i16, (i16, i16)>,
}

impl BrokerConnection {
    pub async fn open(world: &World, address: &HostPort) -> io::Result<Self> {
        let connection = Connection::open(world, &address.host, address.port, CLIENT_ID, CONNECT_MAX).await?;
        world.timeout(CONNECT_MAX, Self::negotiate(connection)).await?
    }

    /// Fetches the broker's API versions over `connection`, without a timeout.
    pub async fn negotiate(mut connection: Connection) -> io::Result<Self> {
        // Every broker supports version 0.
        let answer = connection.call(0, &ApiVersionsRequest::default()).await?;
        if answer.error_code != 0 {
            return Err(io::Error::other(ErrorCode::from_code(answer.error_code).name()));
        }
        Ok(Self::with_versions(connection, &answer))
    }

    pub(super) fn with_versions(connection: Connection, answer: &ApiVersionsResponse) -> Self {
        let versions = answer.api_keys.iter().map(|api| (api.api_key, (api.min_version, api.max_version))).collect();
        Self { connection, versions }
    }

    /// Returns the highest version of an API from `min` to `max` that the broker supports.
    pub fn version(&self, key: ApiKey, min: i16, max: i16) -> io::Result<i16> {
        let common = self.versions.get(&key.code()).map(|(low, high)| (min.max(*low), max.min(*high)));
        match common {
            Some((low, high)) if low <= high => Ok(high),
            _ => Err(io::Error::new(
                io::ErrorKind::Unsupported,
                format!("the broker does not support {key:?} in versions {min} to {max}"),
            )),
        }
    }

    /// Returns the underlying connection, for a caller that has already chosen its API versions.
    pub fn into_connection(self) -> Connection {
        self.connection
    }

    pub fn serves(&self, key: ApiKey) -> bool {
        self.versions.contains_key(&key.code())
    }

    pub async fn call<R: Request>(
        &mut self,
        world: &World,
        within: Duration,
        min: i16,
        max: i16,
        request: &R,
    ) -> io::Result<R::Response> {
        let version = self.version(R::API_KEY, min, max)?;
        world.timeout(within, self.connection.call(version, request)).await?
    }
}
