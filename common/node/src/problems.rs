//! The ongoing problems that a node reports for `odradek status`.
//!
//! Code states a problem with [`report_problem!`](crate::report_problem) every time that it sees it. That logs it as a
//! condition (see [`log`]), and adds it to the [`NodeProblems`] of the node's `World`, whatever the log levels are.
//! Brokers send these with their heartbeats, and controllers with the quorum's status. No decision depends on them.

mod kinds;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Duration;

use odradek_common::time::{Instant, Now};
use odradek_proto::admin::NodeCondition;
use parking_lot::Mutex;

pub use self::kinds::{ProblemKind, TroubleArea};
use crate::log::{self, FIELD_BYTES_MAX, MESSAGE_BYTES_MAX, QUIET, Quoted, cut};

/// The most problems that a node lists. They are limited because every broker heartbeat carries them.
pub const PROBLEMS_MAX: usize = 16;
/// The most peers that one listed problem names.
const PEERS_MAX: usize = 3;
const CLIENT_ID_BYTES_MAX: usize = 128;

/// Reports a [`Problem`] of the node that has this `World`, and logs it at the given level.
///
/// The fields in brackets are only logged. The message, the cause after `because` and the remedy are also visible to
/// every principal that may describe the cluster.
#[macro_export]
macro_rules! report_problem {
    (
        $world:expr, $level:ident, $kind:expr, $lasting:ident = $subject:expr,
        $(grace_ms = $grace_ms:expr,)?
        $([$($field:tt)+],)?
        $(peer = $peer:expr, $(client_id = $client_id:expr,)?)?
        $(because $name:ident = $cause:expr,)?
        remedy = $remedy:expr,
        $($message:tt)+
    ) => {{
        let problem = $crate::problems::Problem {
            $(grace_ms: $grace_ms,)?
            $(peer: Some($peer), $(client_id: Some($client_id.to_string()),)?)?
            $(cause: Some($cause.to_string()),)?
            remedy: $remedy.to_string(),
            ..$crate::problems::Problem::$lasting($kind, &$subject, format_args!($($message)+))
        };
        tracing::event!(
            tracing::Level::$level,
            event = problem.kind.event(),
            $lasting = problem.subject,
            grace_ms = problem.grace_ms,
            $($($field)+,)?
            peer = problem.peer.map(tracing::field::display),
            client_id = problem.client_id,
            $($name = problem.cause,)?
            remedy = problem.remedy,
            "{}",
            problem.message
        );
        $world.problems.report(problem, $world.now());
    }};
}

/// One report of a problem.
#[derive(Debug)]
pub struct Problem {
    pub kind: ProblemKind,
    /// Distinguishes problems of one kind, for example by directory or listener. Never text that a client supplies.
    pub subject: String,
    /// True if the problem lasts while it is reported, and false if it lasts until [`NodeProblems::end`].
    pub is_recurring: bool,
    /// A problem that ends sooner than this is neither listed nor logged.
    pub grace_ms: u64,
    pub message: String,
    pub cause: Option<String>,
    pub remedy: String,
    pub peer: Option<SocketAddr>,
    pub client_id: Option<String>,
}

impl Problem {
    pub fn ongoing(kind: ProblemKind, subject: &dyn Display, message: impl Display) -> Self {
        Self {
            kind,
            subject: subject.to_string(),
            is_recurring: false,
            grace_ms: 0,
            message: message.to_string(),
            cause: None,
            remedy: String::new(),
            peer: None,
            client_id: None,
        }
    }

    pub fn recurring(kind: ProblemKind, subject: &dyn Display, message: impl Display) -> Self {
        Self { is_recurring: true, ..Self::ongoing(kind, subject, message) }
    }

    /// Truncates the texts, which may quote a client or a remote server.
    fn cut(&mut self) {
        cut(&mut self.message, MESSAGE_BYTES_MAX);
        self.cause.iter_mut().chain([&mut self.remedy]).for_each(|text| cut(text, FIELD_BYTES_MAX));
        self.client_id.iter_mut().for_each(|id| cut(id, CLIENT_ID_BYTES_MAX));
    }

    fn peer_name(&self) -> Option<String> {
        let host = self.peer?.ip();
        Some(self.client_id.as_ref().map_or_else(|| host.to_string(), |id| format!("client {} at {host}", Quoted(id))))
    }
}

/// The problems of one node, by kind and subject.
#[derive(Debug, Default)]
pub struct NodeProblems(Mutex<BTreeMap<(ProblemKind, String), OpenProblem>>);

impl NodeProblems {
    /// Adds a report without logging it, which [`report_problem!`](crate::report_problem) does.
    pub fn report(&self, mut problem: Problem, now: Now) {
        problem.cut();
        let key = (problem.kind, problem.subject.clone());
        let mut all = self.0.lock();
        let earlier = all.remove(&key).filter(|open| !open.has_ended(now.instant));
        let (since, count, mut peers) = earlier.map_or((now, 1, Vec::new()), |it| (it.since, it.count + 1, it.peers));
        if let Some(name) = problem.peer_name() {
            peers.retain(|(known, at)| *known != name && now.instant < *at + QUIET);
            peers.insert(0, (name, now.instant));
            peers.truncate(PEERS_MAX);
        }
        all.insert(key, OpenProblem { latest: problem, since, reported_at: now.instant, count, peers });
    }

    /// Ends an ongoing problem, and logs `message`. Does nothing if there is no such problem.
    pub fn end(&self, kind: ProblemKind, subject: impl Display, message: impl Display) {
        let key = (kind, subject.to_string());
        self.0.lock().remove(&key);
        log::ended(kind.event(), key.1, message);
    }

    /// Returns up to [`PROBLEMS_MAX`] problems, with the `node` field left empty. The failures of peers come last, so
    /// that they cannot crowd out the node's own problems.
    pub fn list(&self, now: Instant) -> Vec<NodeCondition> {
        let all = self.0.lock();
        let mut due = Vec::from_iter(all.values().filter(|open| open.is_due(now)));
        due.sort_by_key(|open| open.latest.kind.is_of_peers());
        due.into_iter().take(PROBLEMS_MAX).map(|open| open.condition(now)).collect()
    }
}

#[derive(Debug)]
struct OpenProblem {
    latest: Problem,
    since: Now,
    reported_at: Instant,
    count: u64,
    /// The peers in the most recent reports, newest first, each with the time of its latest report.
    peers: Vec<(String, Instant)>,
}

impl OpenProblem {
    fn has_ended(&self, now: Instant) -> bool {
        self.latest.is_recurring && now >= self.reported_at + QUIET
    }

    fn is_due(&self, now: Instant) -> bool {
        let lasted_until = if self.latest.is_recurring { self.reported_at } else { now };
        !self.has_ended(now) && lasted_until >= self.since.instant + Duration::from_millis(self.latest.grace_ms)
    }

    fn condition(&self, now: Instant) -> NodeCondition {
        let Problem { kind, subject, message, cause, remedy, .. } = &self.latest;
        let mut message = cause.as_ref().map_or_else(|| message.clone(), |cause| format!("{message} ({cause})"));
        if kind.is_of_peers() {
            // Brokers check the racks of only some fetches, so their count would mislead.
            if *kind != ProblemKind::RequestRackUnused {
                let seconds = now.saturating_since(self.since.instant).as_secs().max(1);
                message += &format!(": {} in {seconds} s", self.count);
            }
            let peers = Vec::from_iter(self.peers.iter().map(|(name, _)| name.as_str()));
            message += &format!(", last from {}", peers.join(", "));
        }
        NodeCondition {
            node: String::new(),
            event: kind.event().to_owned(),
            subject: subject.clone(),
            message,
            remedy: remedy.clone(),
            since_ms: self.since.wall.0,
        }
    }
}

#[cfg(test)]
mod tests {
    use odradek_common::time::Timestamp;

    use super::*;
    use crate::World;

    fn at(seconds: u64) -> Now {
        Now { instant: Instant(0) + Duration::from_secs(seconds), wall: Timestamp(0) }
    }

    fn messages(problems: &NodeProblems, seconds: u64) -> Vec<String> {
        problems.list(at(seconds).instant).into_iter().map(|condition| condition.message).collect()
    }

    #[tokio::test]
    async fn a_problem_belongs_to_its_node_until_it_ends() {
        let world = World::real();
        let other = world.for_another_node();
        report_problem!(
            world, WARN, ProblemKind::TlsStoreUnusable, ongoing = "A", [detail = "only logged"],
            because reason = "no file", remedy = "add it", "store {} fails", 1
        );
        let [listed] = world.problems.list(world.instant()).try_into().expect("one problem");
        let NodeCondition { event, subject, message, remedy, .. } = listed;
        assert_eq!([event, subject, message, remedy], ["tls.store_unusable", "A", "store 1 fails (no file)", "add it"]);
        assert_eq!(other.problems.list(other.instant()), []);

        world.problems.end(ProblemKind::TlsStoreUnusable, "A", "it works");
        assert_eq!(world.problems.list(world.instant()), []);
    }

    #[test]
    fn an_ongoing_problem_is_listed_after_its_grace() {
        let problems = NodeProblems::default();
        for seconds in [0, 4] {
            let problem = Problem::ongoing(ProblemKind::SaslJwksFailed, &"A", "it fails");
            problems.report(Problem { grace_ms: 5_000, ..problem }, at(seconds));
        }
        assert_eq!([4, 5, 600].map(|seconds| messages(&problems, seconds).len()), [0, 1, 1]);
    }

    #[test]
    fn a_recurring_problem_is_listed_while_it_recurs_beyond_its_grace() {
        let problems = NodeProblems::default();
        let counts = [(0, 5), (6, 7), (7, 17), (30, 35)].map(|(reported, listed)| {
            let problem = Problem::recurring(ProblemKind::RemoteObjectLost, &"", "it is missing");
            problems.report(Problem { grace_ms: 3_000, ..problem }, at(reported));
            messages(&problems, listed).len()
        });
        assert_eq!(counts, [0, 1, 0, 0]);
    }

    #[test]
    fn failures_of_peers_are_a_rate_and_come_last() {
        let problems = NodeProblems::default();
        for peer in ["10.0.0.1:5001", "10.0.0.2:5002", "10.0.0.1:5003"] {
            let problem = Problem::recurring(ProblemKind::SaslLoginFailed, &"", "it fails");
            problems.report(Problem { peer: peer.parse().ok(), ..problem }, at(0));
        }
        problems.report(Problem::ongoing(ProblemKind::TlsStoreUnusable, &"", "it fails"), at(0));
        assert_eq!(messages(&problems, 5), ["it fails", "it fails: 3 in 5 s, last from 10.0.0.1, 10.0.0.2"]);
    }

    #[test]
    fn only_a_few_recent_clients_are_named_and_their_ids_are_escaped() {
        let problems = NodeProblems::default();
        let named_after = |client_id: &str, seconds| {
            let problem = Problem::recurring(ProblemKind::RequestVersionRefused, &"", "refused");
            let peer = "10.0.0.1:5001".parse().ok();
            problems.report(Problem { peer, client_id: Some(client_id.to_owned()), ..problem }, at(seconds));
            let [message] = messages(&problems, seconds).try_into().expect("one problem");
            message.split_once("last from ").expect("peers").1.to_owned()
        };
        assert_eq!(named_after("a\"\n\u{1b}", 0), r#"client "a\"\n\u001b" at 10.0.0.1"#);
        for number in 0..100 {
            let named = named_after(&format!("{number}{}", "x".repeat(30_000)), 1);
            assert!(named.len() < PEERS_MAX * 2 * CLIENT_ID_BYTES_MAX, "{named}");
        }
        named_after("b", 9);
        assert_eq!(named_after("c", 12), r#"client "c" at 10.0.0.1, client "b" at 10.0.0.1"#);
    }
}
