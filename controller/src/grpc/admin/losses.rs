//! The admin API's calls for the data loss ledger: listing and acknowledging its entries.

use odradek_client::relay::status::status;
use odradek_operations::cluster::losses::listing;
use odradek_proto::admin as proto;
use tonic::Status;

use super::Call;
use super::lists::page;

pub async fn list(call: Call, request: proto::ListLossesRequest) -> Result<proto::ListLossesResponse, Status> {
    let older = call.image.losses().all().rev().filter(|loss| request.before_id == 0 || loss.id < request.before_id);
    let wanted = older.filter(|loss| request.include_acknowledged || !loss.is_acknowledged);
    let (losses, more) = page(wanted.map(listing), request.limit);
    Ok(proto::ListLossesResponse { losses, more, ..Default::default() })
}

pub async fn acknowledge(
    call: Call,
    request: proto::AcknowledgeLossesRequest,
) -> Result<proto::AcknowledgeLossesResponse, Status> {
    let decided = call.decide(request, move |decider, context, request| {
        decider.acknowledge_losses(context, &request.ids).map(|ids| {
            Ok(proto::AcknowledgeLossesResponse { ids: ids.map_err(|error| status(&error))?, ..Default::default() })
        })
    });
    decided.await
}
