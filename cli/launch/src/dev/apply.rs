//! `odradek dev --apply`: the files of a production cluster, on one that has fewer brokers and usually no authorizer.

use odradek_client::ClusterOptions;
use odradek_client::error::ClientError;
use odradek_client::target::{ClusterAddresses, joined};
use odradek_operations::Client;
use odradek_operations::cluster::declared::{self, ApplyMode, ApplyOptions, Declarations, OptionalPart};
use odradek_terminal::{Context, output};

use super::DevArgs;

/// Reads the files before the cluster starts. `None` without any.
pub fn read(args: &DevArgs) -> Result<Option<Declarations>, ClientError> {
    if args.apply.is_empty() {
        return Ok(None);
    }
    let mut declared = Declarations::read(&args.apply).map_err(|error| error.report(output::note))?;
    declared.notes.iter().for_each(|note| output::note(note));
    if !declared.acls.is_empty() && !args.set.iter().any(|set| set.trim().starts_with("authorizer.class.name")) {
        output::note("--apply: the ACLs are skipped, because this cluster has no authorizer");
        declared.leave_out(&[OptionalPart::Acls]);
    }
    Ok(Some(declared))
}

pub async fn run(context: &Context, addresses: &ClusterAddresses, declared: &Declarations) -> Result<(), ClientError> {
    // The environment may describe another cluster.
    let own = ClusterOptions { bootstrap: Some(joined(&addresses.brokers)), ..context.options.clone() };
    let client = Client::other_cluster(own).await?;
    let options = ApplyOptions { mode: ApplyMode::Change, prune: Vec::new(), reduce_replicas: true };
    let outcome = declared::apply(&client, declared, &options).await.map_err(|error| error.report(output::note))?;
    match outcome.risks() {
        None => Ok(()),
        Some(risks) => Err(ClientError::failed(format!(
            "--apply: {risks}; start without --apply and run `odradek cluster apply --yes`, or use a new --dir"
        ))),
    }
}
