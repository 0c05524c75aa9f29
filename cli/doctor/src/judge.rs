//! Turns facts into findings. It reads nothing from the machine but the number of cores. Each submodule checks one
//! area.

mod certificates;
mod cluster;
mod files;
mod kerberos;
mod machine;
pub(crate) mod names;
mod omissions;
mod ports;
mod quorum;
mod remote;
mod resources;
mod settings;
mod storage;
#[cfg(test)]
mod tests;

use crate::diagnosis::{Diagnosis, Wording};
use crate::facts::Facts;
use crate::node::Node;

const MIB: u64 = 1 << 20;

pub fn judge(facts: &Facts, wording: Wording) -> Diagnosis {
    let mut diagnosis = Diagnosis::new(wording);
    let out = &mut diagnosis;
    for file in &facts.files {
        out.about(&file.path.display().to_string());
        files::judge_loading(file, out);
    }

    out.about("machine");
    machine::judge_kernel(facts, out);
    machine::judge_clock(facts, out);
    if facts.nodes.is_empty() {
        resources::judge_without_nodes(facts, out);
        names::judge_own_name(facts, out);
    }
    resources::judge_total_memory(facts, out);

    for (place, node) in facts.nodes.iter().enumerate() {
        out.about(&node.node.name());
        let earlier = facts.nodes.get(..place).unwrap_or_default();
        files::judge_node(node, earlier, out);
        cluster::judge(facts, &node.node, out);
        quorum::judge(facts, &node.node, out);
        omissions::judge(facts, node, out);
        settings::judge(&node.node, out);
        storage::judge(facts, node, earlier, out);
        machine::judge_file_times(facts, node, out);
        resources::judge(facts, node, out);
        ports::judge(facts, node, earlier, out);
        names::judge(facts, &node.node, out);
        certificates::judge(facts, node, out);
        kerberos::judge(facts, node, out);
        remote::judge(node, out);
    }
    diagnosis
}

/// Returns the consequence that most errors have: the node cannot start.
fn cannot_start(node: &Node) -> String {
    format!("the {} cannot start", node.role())
}
