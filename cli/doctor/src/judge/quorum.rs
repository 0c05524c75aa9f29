//! Findings about the quorum of a running controller. Its config file does not show which controllers vote.

use crate::diagnosis::Diagnosis;
use crate::facts::{Facts, QuorumFacts};
use crate::node::Node;

pub fn judge(facts: &Facts, node: &Node, out: &mut Diagnosis) {
    match node.controller().and(facts.quorums.get(&node.path)) {
        None => {}
        Some(QuorumFacts::MissingVoters(missing)) => {
            for (id, command) in missing {
                out.warning(
                    "quorum.no_vote",
                    &format!("controller {id} does not vote"),
                    "the quorum tolerates no failure, whatever controller.quorum.voters lists",
                    &format!("run `{command}`"),
                );
            }
        }
        Some(QuorumFacts::Unknown(reason)) => out.note(
            "quorum.unchecked",
            &format!("the running controller cannot be asked for its quorum: {reason}"),
            "controllers that do not vote are not reported",
            "run `odradek status`",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{CONTROLLER, check};
    use super::*;

    #[test]
    fn each_missing_voter_is_a_warning() {
        let missing = |ids: &[i32]| QuorumFacts::MissingVoters(ids.iter().map(|id| (*id, "add".to_owned())).collect());
        for (quorum, expected) in [
            (missing(&[]), ""),
            (missing(&[102, 103]), "warning quorum.no_vote, warning quorum.no_vote"),
            (QuorumFacts::Unknown("refused".to_owned()), "note quorum.unchecked"),
        ] {
            check(CONTROLLER, |facts| facts.add_quorum("/file-0".into(), quorum), expected);
        }
    }
}
