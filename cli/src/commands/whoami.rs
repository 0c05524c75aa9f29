//! `odradek whoami` shows the user and group principals that a broker associates with this command's connection.

use odradek_client::error::ClientError;
use odradek_operations::cluster::acls;
use odradek_terminal::output::{self, Table};
use serde::Serialize;

use super::Context;

#[derive(Serialize)]
struct WhoamiReport {
    principal: String,
    /// The group principals from the user's OAuth token, as `Group:NAME`.
    groups: Vec<String>,
    /// Always true. The key is part of the documented output.
    groups_active: bool,
}

pub async fn execute(context: &Context) -> Result<(), ClientError> {
    let Some(identity) = acls::own_principals(&mut context.brokers().await?).await? else {
        return Err(ClientError::failed("the broker does not name a client's principals: it runs Apache Kafka"));
    };
    let report = WhoamiReport {
        principal: identity.principal.to_string(),
        groups: identity.groups.iter().map(str::to_owned).collect(),
        groups_active: true,
    };
    output::print(context.output, &report, |report| {
        Table::new(&["PRINCIPAL"], [&report.principal].into_iter().chain(&report.groups).map(|one| [one.clone()]))
    })
}
