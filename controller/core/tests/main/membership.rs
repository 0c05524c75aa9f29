//! Changes of the quorum's members, step by step.

use odradek_common::Uuid;
use odradek_common::config::HostPort;
use odradek_controller_core::membership::{
    Announcement, MEMBERS_MAX, MembershipChange, MembershipStep, QuorumMember, QuorumMembership, QuorumRequest,
    QuorumSurvey, step,
};

fn address(port: u64) -> HostPort {
    HostPort { host: "h".to_owned(), port: port as u16 }
}

fn directory(number: u64) -> Uuid {
    Uuid([number as u8; 16])
}

/// Controller 1 leads. Each member has the port and the directory of its id, and all but `silent` have caught up.
fn survey(voters: &[u64], observers: &[u64], silent: &[u64]) -> QuorumSurvey {
    let ids = || voters.iter().chain(observers).copied();
    let members = ids().map(|id| (id, QuorumMember::announced(directory(id), address(id)))).collect();
    let alive = || ids().filter(|id| !silent.contains(id)).collect();
    let membership = QuorumMembership { voters: voters.iter().copied().collect(), members };
    QuorumSurvey { leader: 1, membership, alive: alive(), caught_up: alive(), is_changeable: true }
}

fn announce(id: u64, disk: u64, port: u64) -> QuorumRequest {
    QuorumRequest::Announce(announcement(id, disk, port))
}

fn announcement(id: u64, disk: u64, port: u64) -> Announcement {
    Announcement {
        id,
        directory: directory(disk),
        address: address(port),
        wants_vote: false,
        is_copy: false,
        has_moved: false,
    }
}

fn add(id: u64) -> QuorumRequest {
    QuorumRequest::AddVoter { id, directory: None }
}

fn remove(id: u64) -> QuorumRequest {
    QuorumRequest::RemoveVoter { id, directory: None }
}

/// Applies all steps, and names each.
fn run(survey: &mut QuorumSurvey, request: &QuorumRequest) -> String {
    let mut steps = Vec::new();
    loop {
        let next = step(survey, request);
        steps.push(match &next {
            Ok(MembershipStep::Prepare(change) | MembershipStep::Complete(change)) => {
                let after = survey.membership.with(change);
                assert!(after.voters.symmetric_difference(&survey.membership.voters).count() <= 1);
                survey.membership = after;
                match change {
                    MembershipChange::Register(id, member) if member.is_joining => format!("register {id} joining"),
                    MembershipChange::Register(id, _) => format!("register {id}"),
                    other => format!("{other:?}").to_lowercase(),
                }
            }
            Ok(MembershipStep::Wait(error)) => format!("wait {}", error.code.name()),
            Ok(other) => format!("{other:?}").to_lowercase(),
            Err(error) => error.code.name().to_owned(),
        });
        if !matches!(next, Ok(MembershipStep::Prepare(_))) {
            return steps.join(", ");
        }
    }
}

#[test]
fn requests_of_operators_keep_the_majority() {
    let unregister = |id, keeps_running| QuorumRequest::Unregister { id, keeps_running };
    let other = Some(directory(9));
    for (mut survey, request, expected) in [
        (survey(&[1], &[2], &[]), add(2), "promote(2)"),
        (survey(&[1], &[2], &[2]), add(2), "wait REQUEST_TIMED_OUT"),
        (survey(&[1], &[], &[]), add(2), "wait REQUEST_TIMED_OUT"),
        (survey(&[1], &[2], &[]), QuorumRequest::AddVoter { id: 2, directory: other }, "wait REQUEST_TIMED_OUT"),
        (QuorumSurvey { caught_up: [1].into(), ..survey(&[1], &[2], &[]) }, add(2), "wait REQUEST_TIMED_OUT"),
        (survey(&[1, 2], &[], &[]), add(2), "DUPLICATE_VOTER"),
        (survey(&[1, 2, 3], &[4], &[3]), add(4), "promote(4)"),
        (survey(&[1, 2, 3], &[], &[3]), remove(3), "demote(3)"),
        (survey(&[1, 2, 3], &[], &[3]), remove(2), "wait INVALID_REQUEST"),
        (survey(&[1, 2, 3], &[], &[3]), remove(1), "wait INVALID_REQUEST"),
        (survey(&[1, 2, 3], &[], &[]), remove(1), "handover"),
        (survey(&[1], &[2], &[]), remove(1), "INVALID_REQUEST"),
        (survey(&[1], &[2], &[]), remove(2), "VOTER_NOT_FOUND"),
        (survey(&[1, 2], &[], &[]), QuorumRequest::RemoveVoter { id: 2, directory: other }, "VOTER_NOT_FOUND"),
        (survey(&[1], &[2], &[]), unregister(2, true), "done"),
        (survey(&[1], &[2], &[2]), unregister(2, true), "unregister(2)"),
        (survey(&[1], &[2], &[]), unregister(2, false), "unregister(2)"),
        (survey(&[1, 2], &[], &[]), unregister(2, false), "INVALID_REQUEST"),
        (survey(&[1], &[], &[]), unregister(2, false), "CONTROLLER_ID_NOT_REGISTERED"),
        (QuorumSurvey { is_changeable: false, ..survey(&[1], &[2], &[]) }, add(2), "UNSUPPORTED_VERSION"),
    ] {
        let before = format!("{survey:?}");
        assert_eq!(run(&mut survey, &request), expected, "{request:?} in {before}");
    }
}

#[test]
fn a_new_controller_observes_until_it_is_added_or_joins_by_itself() {
    let mut state = survey(&[1], &[], &[]);
    assert_eq!(run(&mut state, &announce(2, 2, 2)), "register 2, done");
    let joining = Announcement { wants_vote: true, ..announcement(2, 2, 2) };
    assert!(!joining.is_reflected_in(&state.membership));
    assert_eq!(run(&mut state, &QuorumRequest::Announce(joining.clone())), "wait REQUEST_TIMED_OUT");
    state = survey(&[1], &[2], &[]);
    assert_eq!(run(&mut state, &QuorumRequest::Announce(joining.clone())), "promote(2), done");
    assert!(joining.is_reflected_in(&state.membership));

    let observers: Vec<u64> = (2..=MEMBERS_MAX as u64).collect();
    assert_eq!(run(&mut survey(&[1], &observers, &[]), &announce(99, 99, 99)), "INVALID_REQUEST");
}

#[test]
fn a_new_disk_votes_only_after_the_lost_one_has_left_and_it_has_caught_up() {
    assert_eq!(run(&mut survey(&[1, 2, 3], &[], &[]), &announce(3, 9, 3)), "DUPLICATE_VOTER", "the old disk runs");
    let mut state = survey(&[1, 2, 3], &[], &[3]);
    let steps = run(&mut state, &announce(3, 9, 3));
    assert_eq!(steps, "register 3 joining, demote(3), register 3 joining, wait REQUEST_TIMED_OUT");
    assert_eq!(state.membership.members[&3].directory, Some(directory(9)));
    state.alive.insert(3);
    assert_eq!(run(&mut state, &announce(3, 9, 3)), "wait REQUEST_TIMED_OUT");
    state.caught_up.insert(3);
    let mut withdrawn = state.clone();
    assert_eq!(run(&mut state, &announce(3, 9, 3)), "promote(3), register 3, done");

    assert_eq!(run(&mut withdrawn, &QuorumRequest::Unregister { id: 3, keeps_running: true }), "register 3");
    assert_eq!(run(&mut withdrawn, &announce(3, 9, 3)), "done", "an operator has removed it meanwhile");
}

#[test]
fn a_copy_replaces_a_silent_member_only_at_its_address() {
    let copy = |port| QuorumRequest::Announce(Announcement { is_copy: true, ..announcement(3, 9, port) });
    assert_eq!(run(&mut survey(&[1, 2, 3], &[], &[3]), &copy(7)), "DUPLICATE_VOTER");
    assert_eq!(run(&mut survey(&[1, 2, 3], &[], &[]), &copy(3)), "DUPLICATE_VOTER");
    let steps = run(&mut survey(&[1, 2, 3], &[], &[3]), &copy(3));
    assert_eq!(steps, "register 3 joining, demote(3), register 3 joining, wait REQUEST_TIMED_OUT");
}

#[test]
fn an_address_follows_the_controller_and_an_operators_address_outlasts_announcements() {
    let mut state = survey(&[1, 2, 3], &[], &[]);
    let registered =
        |state: &QuorumSurvey| (state.membership.members[&2].address.port, state.membership.members[&2].has_moved);
    assert_eq!(run(&mut state, &announce(2, 2, 2)), "done");
    assert_eq!(run(&mut state, &announce(2, 2, 20)), "register 2, done");
    assert_eq!(registered(&state), (20, true));
    assert_eq!(run(&mut state, &QuorumRequest::Move { id: 2, address: address(21) }), "register 2");
    assert_eq!(run(&mut state, &announce(2, 2, 20)), "done");
    assert_eq!(registered(&state), (21, true));

    let mut state = survey(&[1, 3], &[], &[]);
    let returning = QuorumRequest::Announce(Announcement { has_moved: true, ..announcement(2, 2, 20) });
    assert_eq!(run(&mut state, &returning), "register 2, done");
    assert_eq!(run(&mut state, &announce(2, 2, 20)), "done");
    assert_eq!(registered(&state), (20, true));
}

#[test]
fn a_quorum_of_the_first_release_learns_directories_after_the_upgrade() {
    let mut state = QuorumSurvey { is_changeable: false, ..survey(&[1, 2], &[], &[]) };
    state.membership.members.values_mut().for_each(|member| *member = QuorumMember::at(address(7)));
    assert!(state.membership.admits_candidate(2, directory(2), false));
    assert!(!state.membership.admits_candidate(2, directory(9), true), "a later disk reads this entry, too");
    assert_eq!(run(&mut state, &announce(2, 2, 2)), "UNSUPPORTED_VERSION");
    state.is_changeable = true;
    assert_eq!(run(&mut state, &announce(2, 2, 2)), "register 2, done");
    assert_eq!(state.membership.members[&2], QuorumMember::announced(directory(2), address(2)));
    assert!(!state.membership.admits_candidate(2, directory(9), false));
}
