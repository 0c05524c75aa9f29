//! Warns about dynamic security configs that are set for this controller's ID, but have no effect on it.

use odradek_common::BrokerId;
use odradek_common::config::is_security_config;
use odradek_metadata::{ConfigResource, Image};
use odradek_node::problems::ProblemKind;
use odradek_node::{World, report_problem};

/// Logs an error while dynamic security configs are set for `own_id`. Kafka's controllers apply such configs, but
/// Odradek's do not.
pub(super) fn check(world: &World, image: &Image, own_id: i32) {
    let configs = image.resource_configs(&ConfigResource::broker(BrokerId(own_id)));
    let names = configs.into_iter().flat_map(|configs| configs.keys()).map(|name| &**name);
    let names = Vec::from_iter(names.filter(|name| is_security_config(name)));
    if names.is_empty() {
        return world.problems.end(
            ProblemKind::SecurityNotApplied,
            "controller",
            "no dynamic security config is set for this controller",
        );
    }
    let remedy = format!(
        "write the values into the controller's file and restart it; then run `odradek config unset broker/{own_id} NAME`"
    );
    report_problem!(
        world, ERROR, ProblemKind::SecurityNotApplied, ongoing = "controller", because cause = names.join(", "),
        remedy = remedy,
        "dynamic security configs are not applied: a controller reads only its file"
    );
}
