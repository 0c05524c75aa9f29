//! Requests elections of leaders, a page of partitions at a time.

use odradek_proto::admin::{ElectLeadersRequest, ElectionType, PartitionName, PartitionOutcome};

use super::moves::with_progress;
use crate::admin::PAGE;
use crate::cluster::ClusterAdmin;
use crate::error::ClientError;

/// The error of a partition that has the requested leader already. It is no failure.
pub const NOT_NEEDED: &str = "ELECTION_NOT_NEEDED";

/// Elects the leaders of these partitions, or of all for `None`. Returns the outcome of each partition. `confirms_loss`: the user has
/// confirmed a preview of these unclean elections.
pub async fn elect(
    admin: &mut ClusterAdmin,
    election: ElectionType,
    partitions: Option<&[PartitionName]>,
    confirms_loss: bool,
) -> Result<Vec<PartitionOutcome>, ClientError> {
    let request = ElectLeadersRequest { election_type: Some(election.into()), confirms_loss, ..Default::default() };
    let Some(partitions) = partitions else {
        return Ok(admin.call("elections", ElectLeadersRequest { all: true, ..request }).await?.partitions);
    };
    let mut outcomes = Vec::new();
    for page in partitions.chunks(PAGE) {
        let response =
            admin.call("elections", ElectLeadersRequest { partitions: page.to_vec(), ..request.clone() }).await;
        outcomes.extend(response.map_err(|error| with_progress(error, outcomes.len(), partitions.len()))?.partitions);
    }
    Ok(outcomes)
}
