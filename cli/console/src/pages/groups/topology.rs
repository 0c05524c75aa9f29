//! Shows the topology of a streams group: the topics of each subtopology, and the processing nodes that the application
//! has reported.

use odradek_operations::cluster::{BrokerClient, ClusterCall};
use odradek_proto::admin::{DescribeGroupRequest, DescribeGroupResponse, TopologyNode};

use crate::prelude::*;

pub async fn section(v: &Visit, brokers: &mut BrokerClient, group: &DescribeGroupResponse) -> Html {
    let Some(topology) = &group.topology else { return html! {} };
    let request = DescribeGroupRequest { group: Some(group.group.clone()), topology_nodes: true, ..Default::default() };
    let described = request.through_brokers(brokers).await.map(|group| group.topology.unwrap_or_default().nodes);

    let title = v.t("Topology", "拓扑");
    let parts = Table::new(v, title, &topology.subtopologies)
        .text(v.t("Subtopology", "子拓扑"), |one| ui::text(&one.id))
        .prose(v.t("Reads", "读取"), |one| topics(&[&one.source_topics[..], &one.repartition_source_topics].concat()))
        .prose(v.t("Repartitions to", "重分区到"), |one| topics(&one.repartition_sink_topics))
        .prose(v.t("Changelogs", "变更日志"), |one| topics(&one.changelog_topics))
        .prefix("subtopologies")
        .page_size(25)
        .empty(v.t("The coordinator names no subtopology.", "协调者没有给出子拓扑。"))
        .render();

    let nodes = match described {
        Ok(nodes) if nodes.is_empty() => html! {},
        Ok(nodes) => ui::section(v.t("Nodes", "节点"), "", node_table(v, &nodes)),
        Err(error) => ui::notice(Tone::Warn, ui::message(&error.message)),
    };
    let epoch = topology.epoch;
    let aside = html! { span .soft { (tr!(v, "epoch {epoch}", "纪元 {epoch}")) } };
    html! { (ui::section(title, aside, parts)) (nodes) }
}

fn topics(names: &[String]) -> Html {
    lines(names.iter().map(|name| ui::topic(name)).collect())
}

fn lines(items: Vec<Html>) -> Html {
    html! { @if items.is_empty() { "–" } @for item in items { div { (item) } } }
}

fn node_table(v: &Visit, nodes: &[TopologyNode]) -> Html {
    let kind = |node: &TopologyNode| match node.kind.as_str() {
        "source" => v.t("source", "源"),
        "processor" => v.t("processor", "处理器"),
        "sink" => v.t("sink", "汇"),
        _ => v.t("unknown", "未知"),
    };
    // The application reports its internal topics without their prefix, so these names cannot be links.
    let used = |node: &TopologyNode| lines(node.topics.iter().chain(&node.stores).map(ui::text).collect());
    Table::new(v, v.t("Nodes", "节点"), nodes)
        .text(v.t("Subtopology", "子拓扑"), |one| {
            ui::text(one.subtopology.as_deref().unwrap_or(v.t("global", "全局")))
        })
        .text(v.t("Node", "节点"), |one| ui::text(&one.name))
        .text(v.t("Kind", "类别"), kind)
        .prose(v.t("Topics or stores", "主题或状态存储"), used)
        .text(v.t("Next", "下游"), |one| lines(one.successors.iter().map(ui::text).collect()))
        .prefix("nodes")
        .page_size(25)
        .render()
}
