//! Assesses the controller quorum: which controllers are unresponsive, whether the rest form a majority, and which
//! should vote but do not.

use odradek_client::text::some_of;
use odradek_proto::admin::{ControllerStatus, QuorumStatusResponse};

/// The command that rebuilds the controllers' metadata from the brokers' copy.
pub const RECOVER_COMMAND: &str = "odradek quorum recover --config FILE";

/// A follower of unknown reachability counts as unresponsive if its last fetch time is more than this before that of
/// the most recently heard controller.
const SILENCE_MS: i64 = 5_000;
/// The smallest quorum that tolerates the failure of a voter.
const VOTERS_MIN: usize = 3;

/// Returns the command that makes an observer a voter.
pub fn add_command(id: i32) -> String {
    format!("odradek quorum add {id}")
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct QuorumHealth {
    pub voters: usize,
    /// The ids of the voters that do not respond.
    pub silent: Vec<i32>,
    /// The IDs of the controllers that respond, but do not vote.
    pub observers: Vec<i32>,
    /// The ID of the active controller. `None` without a majority, even if the remaining controllers still remember a
    /// leader.
    pub active: Option<i32>,
    /// The brokers whose metadata has diverged from the controllers' log.
    pub diverged: Vec<i32>,
}

impl QuorumHealth {
    pub fn of(status: &QuorumStatusResponse) -> Self {
        // Compare the fetch times with each other instead of with the local clock, which may be skewed.
        let latest = status.controllers.iter().map(|one| one.last_fetch_timestamp_ms).max().unwrap_or(-1);
        let is_silent = |one: &&ControllerStatus| match one.reachable {
            Some(reachable) => !reachable,
            None => one.controller_id != status.leader_id && latest - one.last_fetch_timestamp_ms > SILENCE_MS,
        };

        let voters = || status.controllers.iter().filter(|one| one.voter);
        let silent: Vec<i32> = voters().filter(is_silent).map(|one| one.controller_id).collect();
        let observers = status.controllers.iter().filter(|one| !one.voter && !is_silent(one));
        let mut health = Self {
            voters: voters().count(),
            silent,
            observers: observers.map(|one| one.controller_id).collect(),
            active: None,
            diverged: status.diverged_brokers.clone(),
        };
        health.active =
            Some(status.leader_id).filter(|id| *id >= 0 && health.has_majority() && !health.silent.contains(id));
        health
    }

    pub fn has_majority(&self) -> bool {
        self.silent.len() * 2 < self.voters
    }

    /// Returns true if the quorum ends with the disk of its only voter, although other controllers are running.
    /// `has_outsider` means that one of them has not joined, and so is no observer.
    pub fn lacks_copies(&self, has_outsider: bool) -> bool {
        self.voters == 1 && (has_outsider || !self.observers.is_empty())
    }

    /// Returns the observers that must vote for the quorum to tolerate a failure. There are none without an active
    /// controller, because only that can add a voter.
    pub fn missing_voters(&self) -> Vec<i32> {
        let count = if self.active.is_some() { VOTERS_MIN.saturating_sub(self.voters) } else { 0 };
        self.observers.iter().copied().take(count).collect()
    }

    /// Describes the brokers whose metadata has diverged from the controllers', or returns `None` if there are none.
    pub fn divergence(&self) -> Option<String> {
        let brokers = match &self.diverged[..] {
            [] => return None,
            [id] => format!("broker {id} has"),
            ids => format!("brokers {} have", some_of(ids)),
        };
        Some(format!("{brokers} metadata that the controllers lack; stop all controllers first"))
    }

    /// Describes what was observed instead of an active controller, or returns `None` if there is one. A controller that
    /// does not respond may only be slow.
    pub fn outage(&self) -> Option<String> {
        let alive = self.voters - self.silent.len();
        let voters = self.voters;
        self.active.is_none().then(|| {
            if self.has_majority() {
                "no controller is active; an election is in progress".to_owned()
            } else if voters == 0 {
                "no active controller has responded in time, so the state of the quorum is unknown".to_owned()
            } else {
                format!(
                    "no majority responds: {alive} of {voters} controllers can be reached, and {} are required",
                    voters / 2 + 1
                )
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remembered_leader_is_not_active_without_a_majority() {
        let up = Some(true);
        let down = Some(false);
        for (controllers, silent, active) in [
            ([(up, -1), (up, -1), (down, -1)], vec![2], Some(0)),
            ([(down, -1), (up, -1), (down, -1)], vec![0, 2], None),
            ([(down, -1), (up, -1), (up, -1)], vec![0], None),
            ([(None, 90_000), (None, 89_500), (None, 60_000)], vec![2], Some(0)),
            ([(None, 90_000), (None, -1), (None, 60_000)], vec![1, 2], None),
        ] {
            let controllers =
                (0..).zip(controllers).map(|(controller_id, (reachable, last_fetch_timestamp_ms))| ControllerStatus {
                    controller_id,
                    voter: true,
                    reachable,
                    last_fetch_timestamp_ms,
                    ..Default::default()
                });
            let status = QuorumStatusResponse { controllers: controllers.collect(), ..Default::default() };
            assert_eq!(QuorumHealth::of(&status), QuorumHealth { voters: 3, silent, active, ..Default::default() });
        }
    }

    #[test]
    fn a_request_that_timed_out_says_nothing_about_the_majority() {
        let outage = QuorumHealth::of(&QuorumStatusResponse { leader_id: -1, ..Default::default() }).outage();
        let unknown = "no active controller has responded in time, so the state of the quorum is unknown";
        assert_eq!(outage.as_deref(), Some(unknown));
    }

    #[test]
    fn running_observers_are_needed_until_there_are_three_voters() {
        // `v` is a voter and `o` an observer. A capital letter marks one that does not respond.
        for (members, missing, lacks_copies) in [
            ("v", vec![], false),
            ("vo", vec![2], true),
            ("voo", vec![2, 3], true),
            ("vOooo", vec![3, 4], true),
            ("vOO", vec![], false),
            ("Voo", vec![], true),
            ("vvoo", vec![3], false),
            ("vvvo", vec![], false),
        ] {
            let controllers = (1..).zip(members.chars()).map(|(controller_id, member)| ControllerStatus {
                controller_id,
                voter: member.eq_ignore_ascii_case(&'v'),
                reachable: Some(member.is_lowercase()),
                ..Default::default()
            });
            let status =
                QuorumStatusResponse { leader_id: 1, controllers: controllers.collect(), ..Default::default() };
            let health = QuorumHealth::of(&status);
            assert_eq!((health.missing_voters(), health.lacks_copies(false)), (missing, lacks_copies), "{members}");
        }
    }

    #[test]
    fn a_follower_that_has_never_fetched_is_silent() {
        let silent = |times: [i64; 3]| {
            let controllers = (1..).zip(times).map(|(controller_id, last_fetch_timestamp_ms)| ControllerStatus {
                controller_id,
                voter: true,
                last_fetch_timestamp_ms,
                ..Default::default()
            });
            QuorumHealth::of(&QuorumStatusResponse {
                leader_id: 2,
                controllers: controllers.collect(),
                ..Default::default()
            })
            .silent
        };
        assert_eq!(silent([900_000; 3]), [0; 0]);
        assert_eq!(silent([900_000, 900_000, -1]), [3]);
    }
}
