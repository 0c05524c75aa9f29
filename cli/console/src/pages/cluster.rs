//! The pages for brokers, controllers, feature versions and partition reassignments, and their actions.
//!
//! All of them work on Apache Kafka too, except `balance`, `decommission`, `integrity` and `losses`.

pub mod balance;
mod broker;
mod decommission;
pub mod elect;
mod features;
pub mod integrity;
pub mod losses;
mod nodes;
pub mod plan;
mod progress;
pub mod reassign;

pub use self::nodes::controller_role;
pub use self::progress::MovePaces;
use super::topics::configs::change::ChangeBrokerConfig;
use crate::prelude::*;

const NODES: &str = "/cluster";
const MOVES: &str = "/cluster/moves";
const BALANCE: &str = "/cluster/balance";
pub const LOSSES: &str = "/cluster/losses";
pub const ALL_CONFIGS: &str = "/cluster/configs";

pub fn routes(routes: &mut Routes) {
    routes.page(NODES, nodes::show);
    routes.page(MOVES, progress::show);
    routes.page(BALANCE, balance::show);
    routes.page(ALL_CONFIGS, broker::all_configs);
    routes.page(LOSSES, losses::list);
    routes.page("/cluster/broker", broker::show);
    routes.action::<ChangeBrokerConfig>();
    routes.action::<features::UpdateFeature>();
    routes.action::<reassign::Reassign>();
    routes.action::<reassign::MovePartition>();
    routes.action::<reassign::Throttle>();
    routes.action::<reassign::CancelMoves>();
    routes.action::<balance::PauseBalance>();
    routes.action::<elect::ElectPreferred>();
    routes.action::<elect::ElectUnclean>();
    routes.action::<losses::AcknowledgeLosses>();
    routes.action::<decommission::Decommission>();
    routes.action::<decommission::Recommission>();
}

fn tabs(v: &Reader, current: &str) -> Html {
    let tabs = [
        (NODES, v.t("Nodes and features", "节点与特性")),
        (MOVES, v.t("Reassignments and leaders", "迁移与 Leader")),
        (BALANCE, v.t("Balancer", "自动均衡")),
        (ALL_CONFIGS, v.t("Configs of all brokers", "所有 Broker 的配置")),
        (LOSSES, v.t("Losses", "数据丢失")),
    ];
    ui::tabs(v.t("Cluster", "集群"), tabs.map(|(path, text)| (Url::new(path), text, path == current)))
}
