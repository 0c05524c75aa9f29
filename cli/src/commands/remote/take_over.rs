//! `odradek remote take-over`.

use odradek_client::error::ClientError;
use odradek_remote::hex;
use odradek_terminal::output::{self, Page, counted};
use serde::Serialize;

use super::{ClusterClaims, known_topics, open};
use crate::args::remote::RemoteTakeOverArgs;
use crate::commands::Context;

const COMMAND: &str = "remote take-over";

#[derive(Serialize)]
struct TakeOverReport {
    executed: bool,
    incarnations: Vec<String>,
    kept_objects: usize,
    kept_bytes: u64,
    deleted_objects: usize,
    deleted_bytes: u64,
}

pub async fn execute(context: &Context, args: RemoteTakeOverArgs) -> Result<(), ClientError> {
    let store = open(context, Some(&args.store.config), &args.store.set)?;
    let own = match ClusterClaims::read(context, COMMAND).await? {
        ClusterClaims { ancestor: None, .. } => {
            return Err(ClientError::failed(
                "this cluster was not restored with --from-bucket, so it has nothing to take over",
            ));
        }
        ClusterClaims { own, .. } => own.ok_or_else(|| {
            ClientError::failed(
                "this cluster has not written to its store yet; `odradek status` shows problems with it",
            )
        })?,
    };
    let plan = store.plan_take_over(own, known_topics(context, COMMAND).await?).await?;
    if args.execute {
        store.take_over(&plan).await.map_err(|error| error.with_remedy("the same command completes the take-over"))?;
    }
    let report = TakeOverReport {
        executed: args.execute,
        incarnations: plan.former.iter().map(|claim| hex(claim.incarnation)).collect(),
        kept_objects: plan.kept_objects,
        kept_bytes: plan.kept_bytes,
        deleted_objects: plan.deleted.len(),
        deleted_bytes: plan.deleted_bytes,
    };
    output::print(context.output, &report, |report| {
        if plan.former.is_empty() && plan.deleted.is_empty() {
            return Page::of(format!("{} has no other cluster", store.location));
        }
        let (take, delete) = if args.execute { ("took", "deleted") } else { ("would take", "would delete") };
        let objects = |count, bytes| format!("{} ({})", counted(count, "object"), output::bytes(bytes));
        Page::default()
            .lines(plan.former.iter().map(|claim| format!("{take} over {claim}")))
            .line(format!(
                "{delete} {} of backups and of other topics",
                objects(report.deleted_objects, report.deleted_bytes)
            ))
            .line(format!(
                "{} then follow the retention of this cluster.",
                objects(report.kept_objects, report.kept_bytes)
            ))
            .lines((!args.execute).then(|| output::preview_hint(false)))
    })
}
