//! The order of a connection's requests.
//!
//! As in Kafka, a request starts when all earlier ones of its connection have their responses. A row of the `table` may name one of
//! the exceptions here. Responses keep the order of the requests in any case.

use odradek_wire::ApiKey;

use super::Client;
use super::table::served_api;

/// The waiting requests beside which a request of one API may start.
#[derive(Clone, Copy, Debug)]
pub enum Overlap {
    Never,
    /// Those of this API.
    Behind(ApiKey),
    /// All, on a connection of another broker.
    BetweenBrokers,
}

/// The earlier batches are appended, and wait only for followers. Five requests in flight would otherwise take five round trips.
pub const BEHIND_PRODUCES: Overlap = Overlap::Behind(ApiKey::Produce);

/// The earlier offsets are appended, and wait only for followers.
pub const BEHIND_COMMITS: Overlap = Overlap::Behind(ApiKey::OffsetCommit);

/// The acknowledgement ends the poll. Behind it, the locks of its records could expire.
pub const BEHIND_SHARE_POLL: Overlap = Overlap::Behind(ApiKey::ShareFetch);

/// A follower ends its open poll by a second request, when it has another partition to fetch.
pub const FOLLOWER_ENDS_POLL: Overlap = Overlap::BetweenBrokers;

/// A broker sends the requests of all its clients and coordinators over one connection. None of them depends on an unanswered one.
pub const FOR_MANY_CLIENTS: Overlap = Overlap::BetweenBrokers;

impl Client {
    /// Whether a request may start while one of the API `waiting` has no response yet.
    pub fn may_overlap(&self, next: ApiKey, waiting: ApiKey) -> bool {
        match served_api(next).map_or(Overlap::Never, |api| api.overlap) {
            Overlap::Never => false,
            Overlap::Behind(key) => key == waiting,
            Overlap::BetweenBrokers => self.is_broker(),
        }
    }

    /// Whether a waiting request is given up when its client sends no more. All others are finished and answered, because the client
    /// may have closed only its sending half.
    pub fn gives_up_at_close(&self, waiting: ApiKey) -> bool {
        match waiting {
            // Records would be locked for nobody, and use up a delivery.
            ApiKey::ShareFetch => true,
            // It waits only while it samples the stacks, or for another broker's registry, which repeats its call.
            ApiKey::DescribeCluster => true,
            // The follower repeats it on another connection.
            ApiKey::Fetch => self.is_broker(),
            _ => false,
        }
    }

    /// Judges by the client id, which brokers of all releases form in this way. A client that imitates it loses only its own order.
    pub fn is_broker(&self) -> bool {
        let Some(rest) = self.context.client_id.strip_prefix("broker-") else { return false };
        let Some((id, role)) = rest.split_once('-') else { return false };
        id.parse::<u32>().is_ok() && (role == "coordinators" || role.starts_with("fetcher-"))
    }
}

#[cfg(test)]
mod tests {
    use super::super::table::APIS;
    use super::*;

    fn overlapping_pairs(client_id: &str) -> Vec<(ApiKey, ApiKey)> {
        let mut client = Client::new("PLAINTEXT".into(), ([127, 0, 0, 1], 1).into());
        client.context(Some(&client_id.into()));
        let pairs = APIS.iter().flat_map(|waiting| APIS.iter().map(|next| (waiting.key, next.key)));
        pairs.filter(|(waiting, next)| client.may_overlap(*next, *waiting)).collect()
    }

    #[test]
    fn only_three_pairs_of_a_client_overlap() {
        use ApiKey::{OffsetCommit, Produce, ShareAcknowledge, ShareFetch};
        for client_id in ["", "rdkafka", "broker-tools", "broker-1-admin", "broker-x-coordinators"] {
            let expected = [(Produce, Produce), (OffsetCommit, OffsetCommit), (ShareFetch, ShareAcknowledge)];
            assert_eq!(overlapping_pairs(client_id), expected, "{client_id}");
        }
    }

    #[test]
    fn brokers_end_polls_and_share_a_connection() {
        assert!(overlapping_pairs("broker-12-fetcher-0-catch-up").contains(&(ApiKey::Fetch, ApiKey::Fetch)));
        let pair = (ApiKey::AddPartitionsToTxn, ApiKey::WriteTxnMarkers);
        assert!(overlapping_pairs("broker-1-coordinators").contains(&pair));
    }
}
