//! How empty controllers form a quorum.

use std::collections::BTreeMap;

use odradek_controller_core::formation::*;

fn ids(ids: &[NodeId]) -> Members {
    ids.iter().copied().collect()
}

fn empty(listed: &[NodeId]) -> EmptyController {
    EmptyController { listed: ids(listed), ..EmptyController::default() }
}

fn decide(id: NodeId, own: &EmptyController, answers: &[(NodeId, VoterResponse)]) -> FormationStep {
    step(id, own, &answers.iter().cloned().collect())
}

#[test]
fn the_first_of_all_empty_controllers_forms_the_quorum() {
    let all = [1, 2, 3].map(|id| (id, VoterResponse::Empty(empty(&[1, 2, 3]))));
    let others = |id: NodeId| all.iter().filter(|(other, _)| *other != id).cloned().collect::<Vec<_>>();
    assert_eq!(decide(1, &empty(&[1, 2, 3]), &others(1)), FormationStep::Form);
    for id in [2, 3] {
        assert_eq!(decide(id, &empty(&[1, 2, 3]), &others(id)), FormationStep::Wait(WaitReason::OtherForms(1)));
    }
    assert_eq!(decide(7, &empty(&[7]), &[]), FormationStep::Form);
    // The first one has voted, for one whose disk has been replaced since.
    let voted = EmptyController { has_voted: true, ..empty(&[1, 2]) };
    assert_eq!(decide(2, &empty(&[1, 2]), &[(1, VoterResponse::Empty(voted.clone()))]), FormationStep::Form);
    assert_eq!(
        decide(1, &voted, &[(2, VoterResponse::Empty(empty(&[1, 2])))]),
        FormationStep::Wait(WaitReason::OtherForms(2))
    );
    assert_eq!(
        decide(1, &voted, &[(2, VoterResponse::Empty(voted.clone()))]),
        FormationStep::Wait(WaitReason::AllHaveVoted)
    );
}

#[test]
fn initial_controllers_confirm_their_directories_before_the_quorum_forms() {
    let confirmed = empty(&[1, 2, 3]);
    let unconfirmed = EmptyController { is_unconfirmed: true, ..confirmed.clone() };
    let [ready, new] = [&confirmed, &unconfirmed].map(|one| VoterResponse::Empty(one.clone()));
    for (own, third, expected) in [
        (&unconfirmed, &new, FormationStep::Confirm),
        (&unconfirmed, &VoterResponse::Silent, FormationStep::Wait(WaitReason::Silent(ids(&[3])))),
        (&unconfirmed, &VoterResponse::Changeable, FormationStep::Join),
        (&confirmed, &new, FormationStep::Wait(WaitReason::OtherUnconfirmed(3))),
        (&confirmed, &ready, FormationStep::Form),
    ] {
        assert_eq!(decide(1, own, &[(2, ready.clone()), (3, third.clone())]), expected);
    }
}

#[test]
fn a_majority_of_empty_controllers_forms_nothing() {
    let own = empty(&[1, 2, 3]);
    let second = (2, VoterResponse::Empty(own.clone()));
    for (third, expected) in [
        (VoterResponse::Silent, FormationStep::Wait(WaitReason::Silent(ids(&[3])))),
        (VoterResponse::Changeable, FormationStep::Join),
        (
            VoterResponse::Stranger("why".to_owned()),
            FormationStep::Wait(WaitReason::Stranger { id: 3, problem: "why".to_owned() }),
        ),
        (VoterResponse::Member(ids(&[1, 2, 3])), FormationStep::Wait(WaitReason::QuorumExists)),
        (
            VoterResponse::Member(ids(&[3])),
            FormationStep::Refuse(WrongVoters { listed: ids(&[1, 2, 3]), members: ids(&[3]) }),
        ),
        (
            VoterResponse::Empty(empty(&[3])),
            FormationStep::Wait(WaitReason::OtherList { id: 3, own: ids(&[1, 2, 3]), theirs: ids(&[3]) }),
        ),
        (
            VoterResponse::Empty(EmptyController { has_bootstrap: true, ..own.clone() }),
            FormationStep::Wait(WaitReason::OtherBootstrap(3)),
        ),
    ] {
        assert_eq!(decide(1, &own, &[second.clone(), (3, third)]), expected);
    }
}

#[test]
fn a_refusal_names_both_lists() {
    let text = check_voters(&ids(&[1, 2, 3]), &ids(&[1])).expect_err("refused").to_string();
    assert!(text.contains("lists the controllers [1, 2, 3], but the quorum consists of [1]"), "{text}");
}

#[test]
fn first_users_count_neither_as_an_adopted_cluster_nor_as_an_empty_one() {
    let with_users = EmptyController { has_first_users: true, ..empty(&[1, 2]) };
    let beside = |other| step(1, &with_users, &BTreeMap::from([(2, VoterResponse::Empty(other))]));
    let adopted = EmptyController { has_bootstrap: true, ..empty(&[1, 2]) };
    assert_eq!(beside(adopted), FormationStep::Wait(WaitReason::OtherBootstrap(2)));
    assert_eq!(beside(empty(&[1, 2])), FormationStep::Wait(WaitReason::OtherUsers(2)));
    assert_eq!(beside(with_users.clone()), FormationStep::Form);
}
