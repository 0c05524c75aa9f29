use std::cell::RefCell;
use std::rc::Rc;

use odradek_common::rng::SplitMix64;
use odradek_common::{PartitionIndex, TopicIdPartition};

use super::*;

fn at(seconds: u64) -> Instant {
    Instant(0) + Duration::from_secs(seconds)
}

fn key(partition: i32) -> PartitionKey {
    PartitionKey { topic: TopicKey::Id(Uuid([7; 16])), partition }
}

fn wanted(partition: i32, offset: i64) -> RequestedPartition {
    RequestedPartition {
        key: key(partition),
        topic_name: None,
        fetch_offset: Offset(offset),
        log_start: Offset::NONE,
        current_leader_epoch: LeaderEpoch(1),
        last_fetched_epoch: LeaderEpoch::NONE,
        known_high_watermark: HIGH_WATERMARK_UNWANTED,
        bytes_max: 1000,
    }
}

fn reader(principal: &str, acl_changes: u64) -> SessionReader {
    SessionReader {
        principal: principal.into(),
        groups: Default::default(),
        address: [127, 0, 0, 1].into(),
        acl_changes,
    }
}

fn request(session_id: i32, session_epoch: i32, partitions: Vec<RequestedPartition>) -> SessionRequest {
    SessionRequest {
        session_id,
        session_epoch,
        uses_topic_ids: true,
        is_follower: false,
        connection: 1,
        reader: reader("User:alice", 0),
        partitions: partitions.into(),
        forgotten: Vec::new(),
    }
}

fn facts(high_watermark: i64) -> PartitionFacts {
    PartitionFacts {
        error: ErrorCode::None,
        has_records: false,
        high_watermark: Offset(high_watermark),
        log_start: Offset(0),
        has_diverging_epoch: false,
        has_preferred_replica: false,
    }
}

fn records(high_watermark: i64) -> PartitionFacts {
    PartitionFacts { has_records: true, ..facts(high_watermark) }
}

#[derive(Clone, Debug, Default)]
struct LocalSession(Rc<RefCell<Option<Session<()>>>>);

impl SessionCell for LocalSession {
    type Set = ();

    fn with<R>(&self, work: impl FnOnce(&mut Option<Session<()>>) -> R) -> R {
        work(&mut self.0.borrow_mut())
    }
}

struct Server {
    cache: FetchSessionCache<LocalSession>,
    rng: SplitMix64,
    now: Instant,
}

impl Server {
    fn new(sessions_max: usize) -> Self {
        Self { cache: FetchSessionCache::new(sessions_max, usize::MAX), rng: SplitMix64::new(1), now: at(1) }
    }

    /// `facts` of the slots from 0 on.
    fn answer(&mut self, context: &FetchContext<LocalSession>, facts: &[PartitionFacts]) -> SessionResponse {
        let facts: Vec<_> = (0..).map(SessionSlot).zip(facts.iter().copied()).collect();
        self.cache.respond(context, &facts, &mut self.rng, self.now)
    }

    /// Opens a session over partitions 0..count and gives its id; 0 when there was no room.
    fn open(&mut self, is_follower: bool, count: i32) -> i32 {
        let partitions = (0..count).map(|partition| wanted(partition, 0)).collect();
        let context = self.cache.resolve(SessionRequest { is_follower, ..request(0, 0, partitions) }, self.now);
        let facts = vec![facts(0); count as usize];
        self.answer(&context.expect("a full request is not refused"), &facts).session_id
    }

    fn step(&mut self, request: SessionRequest, facts: &[PartitionFacts]) -> Result<SessionResponse, ErrorCode> {
        let context = self.cache.resolve(request, self.now)?;
        Ok(self.answer(&context, facts))
    }
}

fn included(answer: &SessionResponse) -> Vec<i32> {
    answer.include.iter().map(|(_, key)| key.partition).collect()
}

fn to_read(context: &FetchContext<LocalSession>) -> Vec<(i32, i64)> {
    context.partitions.iter().map(|(_, p)| (p.key.partition, p.fetch_offset.0)).collect()
}

#[test]
fn an_incremental_answer_holds_only_what_changed() {
    let mut server = Server::new(10);
    let id = server.open(false, 3);
    assert!(id > 0);
    let answer = server.step(request(id, 1, vec![]), &[facts(0), facts(5), facts(0)]).expect("in turn");
    assert_eq!(included(&answer), [1]);
    // A change is reported once. An error is reported, and then the recovery from it.
    let error = PartitionFacts { error: ErrorCode::NotLeaderOrFollower, ..facts(-1) };
    let answer = server.step(request(id, 2, vec![]), &[error, facts(5), facts(0)]).expect("in turn");
    assert_eq!(included(&answer), [0]);
    let answer = server.step(request(id, 3, vec![]), &[facts(0), facts(5), facts(0)]).expect("in turn");
    assert_eq!(included(&answer), [0]);
    let diverging = PartitionFacts { has_diverging_epoch: true, ..facts(0) };
    let answer = server.step(request(id, 4, vec![]), &[facts(0), facts(5), diverging]).expect("in turn");
    assert_eq!(included(&answer), [2]);
}

#[test]
fn a_follower_that_names_a_lower_high_watermark_gets_it_again() {
    let mut server = Server::new(10);
    let id = server.open(true, 1);
    for (epoch, known, expected) in [(1, 0, vec![0]), (2, 0, vec![0]), (3, 5, vec![])] {
        let named = vec![RequestedPartition { known_high_watermark: Offset(known), ..wanted(0, 5) }];
        let answer = server.step(SessionRequest { is_follower: true, ..request(id, epoch, named) }, &[facts(5)]);
        assert_eq!(included(&answer.expect("in turn")), expected, "request {epoch}");
    }
}

#[test]
fn a_request_looks_at_what_it_names_and_at_what_failed() {
    let mut server = Server::new(10);
    let id = server.open(false, 4);
    // The set knows none of them yet.
    let context = server.cache.resolve(request(id, 1, vec![wanted(2, 5)]), at(2)).expect("in turn");
    assert_eq!(to_read(&context), [(2, 5), (0, 0), (1, 0), (3, 0)]);
    server.answer(&context, &[facts(0); 4]);
    let context = server.cache.resolve(request(id, 2, vec![wanted(1, 7), wanted(1, 8)]), at(2)).expect("in turn");
    assert_eq!(to_read(&context), [(1, 8)]);
    let error = PartitionFacts { error: ErrorCode::NotLeaderOrFollower, ..facts(-1) };
    server.answer(&context, &[facts(0), error]);
    let context = server.cache.resolve(request(id, 3, vec![wanted(0, 3)]), at(2)).expect("in turn");
    assert_eq!(to_read(&context), [(0, 3), (1, 8)], "a failed partition is looked up again");
    server.answer(&context, &[facts(0), facts(0)]);
    let context = server.cache.resolve(request(id, 4, vec![]), at(2)).expect("in turn");
    assert_eq!(to_read(&context), []);
    // That request never gets a response, so its changes may be lost.
    let context = server.cache.resolve(request(id, 5, vec![]), at(2)).expect("in turn");
    assert_eq!(to_read(&context).len(), 4);
}

#[test]
fn partitions_are_added_updated_and_forgotten() {
    let mut server = Server::new(10);
    let id = server.open(false, 2);
    let mut change = request(id, 1, vec![wanted(1, 9), wanted(5, 3)]);
    change.forgotten = vec![key(0), key(77)];
    let context = server.cache.resolve(change, at(2)).expect("in turn");
    assert_eq!(to_read(&context), [(1, 9), (5, 3)]);
    assert_eq!(context.forgotten, [SessionSlot(0)]);
    // A partition that is new to the session is included although it is empty.
    assert_eq!(included(&server.answer(&context, &[facts(0), facts(0), facts(0)])), [5]);
    assert_eq!(server.cache.partition_count(), 2);
    // The last one forgotten closes the session.
    let mut change = request(id, 2, vec![]);
    change.forgotten = vec![key(1), key(5)];
    let context = server.cache.resolve(change, at(3)).expect("in turn");
    assert!(context.partitions.is_empty() && context.set.is_none());
    assert_eq!(server.answer(&context, &[]).session_id, SESSION_NONE);
    assert!(server.cache.is_empty());
    assert_eq!(server.cache.partition_count(), 0);
}

#[test]
fn another_principal_can_neither_use_nor_close_a_session() {
    let mut server = Server::new(10);
    let id = server.open(false, 1);
    let of_bob = |epoch| SessionRequest { reader: reader("User:bob", 0), ..request(id, epoch, vec![]) };
    assert_eq!(server.step(of_bob(1), &[]), Err(ErrorCode::FetchSessionIdNotFound));
    server.step(of_bob(EPOCH_FINAL), &[]).expect("a fetch without a session");
    assert_eq!(server.step(request(id, 1, vec![]), &[facts(0)]).map(|answer| answer.session_id), Ok(id));
}

#[test]
fn all_partitions_are_read_after_a_change_of_permissions_and_after_a_throttled_response() {
    let mut server = Server::new(10);
    let id = server.open(false, 2);
    server.step(request(id, 1, vec![]), &[facts(0), facts(0)]).expect("in turn");
    let resolve = |server: &mut Server, epoch, acl_changes| {
        let request = SessionRequest { reader: reader("User:alice", acl_changes), ..request(id, epoch, vec![]) };
        server.cache.resolve(request, at(2)).expect("in turn")
    };
    for (epoch, acl_changes, expected) in [(2, 0, 0), (3, 1, 2), (4, 1, 0)] {
        let context = resolve(&mut server, epoch, acl_changes);
        assert_eq!(to_read(&context).len(), expected, "epoch {epoch}");
        server.answer(&context, &[]);
    }
    let context = resolve(&mut server, 5, 1);
    let throttled = context.respond_throttled();
    assert_eq!((throttled.error, throttled.session_id, included(&throttled)), (ErrorCode::None, id, vec![]));
    let context = resolve(&mut server, 6, 1);
    assert_eq!(to_read(&context).len(), 2);
    assert_eq!(included(&server.answer(&context, &[facts(0), facts(5)])), [1]);
}

#[test]
fn epochs_are_strict() {
    let mut server = Server::new(10);
    let id = server.open(false, 1);
    let check = |server: &mut Server, id, epoch, expected| {
        let got = server.step(request(id, epoch, vec![]), &[facts(0)]).map(|answer| answer.error);
        assert_eq!(got, expected, "session {id} epoch {epoch}");
    };
    check(&mut server, id + 1, 1, Err(ErrorCode::FetchSessionIdNotFound));
    check(&mut server, id, 2, Err(ErrorCode::InvalidFetchSessionEpoch));
    check(&mut server, id, 1, Ok(ErrorCode::None));
    check(&mut server, id, 1, Err(ErrorCode::InvalidFetchSessionEpoch));
    let old = SessionRequest { uses_topic_ids: false, ..request(id, 2, vec![]) };
    assert_eq!(server.step(old, &[facts(0)]).map(|answer| answer.error), Err(ErrorCode::FetchSessionTopicIdError));
    // An answer that is made after the session went on is refused.
    let context = server.cache.resolve(request(id, 2, vec![]), at(2)).expect("in turn");
    server.cache.resolve(request(id, 3, vec![]), at(2)).expect("in turn");
    assert_eq!(server.answer(&context, &[facts(0)]).error, ErrorCode::InvalidFetchSessionEpoch);
    // The final epoch closes it.
    assert_eq!(server.step(request(id, EPOCH_FINAL, vec![wanted(0, 0)]), &[facts(0)]).map(|a| a.session_id), Ok(0));
    check(&mut server, id, 4, Err(ErrorCode::FetchSessionIdNotFound));
    assert_eq!([next_epoch(0), next_epoch(i32::MAX), next_epoch(-1)], [1, 1, -1]);
}

#[test]
fn eviction_is_kafkas() {
    // Full of young client sessions: another client gets none, a follower evicts the smallest.
    let mut server = Server::new(2);
    let small = server.open(false, 1);
    let large = server.open(false, 5);
    assert_eq!(server.open(false, 9), SESSION_NONE);
    let follower = server.open(true, 1);
    assert_ne!(follower, SESSION_NONE);
    let gone = server.cache.resolve(request(small, 1, vec![]), server.now).map(|_| ());
    assert_eq!(gone, Err(ErrorCode::FetchSessionIdNotFound));
    // A young follower's session is safe from clients and from other followers.
    let second = server.open(true, 1);
    assert_ne!(second, SESSION_NONE, "the large client's session went");
    assert!(server.cache.resolve(request(large, 1, vec![]), server.now).is_err());
    assert_eq!(server.open(true, 9), SESSION_NONE);
    // Sessions that nobody has used for two minutes go first.
    server.now = at(200);
    assert_ne!(server.open(false, 1), SESSION_NONE);
    assert_eq!(server.cache.len(), 2);
    assert_eq!(server.cache.evictions(), 3);
}

#[test]
fn sessions_whose_connection_is_gone_make_room_first() {
    let mut server = Server::new(3);
    let of_client = server.open(false, 9);
    let of_follower = server.open(true, 9);
    server.cache.on_disconnect(2);
    assert_eq!((server.cache.len(), server.cache.partition_count()), (2, 18));
    // Followers open another session with their next connection.
    server.cache.on_disconnect(1);
    assert_eq!((server.cache.len(), server.cache.partition_count()), (1, 9));
    assert!(server.cache.set(of_follower).is_none());
    // A client that comes back to its session keeps it.
    let back = SessionRequest { connection: 2, ..request(of_client, 1, vec![]) };
    assert!(server.cache.resolve(back, server.now).is_ok());
    let others = [server.open(false, 1), server.open(false, 1)];
    assert_eq!(server.open(false, 1), SESSION_NONE, "all are young and in use");
    server.cache.on_disconnect(2);
    assert_ne!(server.open(false, 1), SESSION_NONE);
    assert!(server.cache.set(of_client).is_none());
    assert!(others.iter().all(|id| server.cache.set(*id).is_some()));
}

#[test]
fn client_and_server_agree() {
    let mut server = Server::new(10);
    let mut client = FetchSessionClient::new();
    let tp = |partition| TopicIdPartition { topic_id: Uuid([7; 16]), partition: PartitionIndex(partition) };
    let partition = |offset| ClientPartition {
        fetch_offset: Offset(offset),
        log_start: Offset(0),
        current_leader_epoch: LeaderEpoch(1),
        last_fetched_epoch: LeaderEpoch::NONE,
        known_high_watermark: HIGH_WATERMARK_UNWANTED,
        bytes_max: 1000,
    };
    let mut exchange = |client: &mut FetchSessionClient, answers: &[PartitionFacts]| {
        let sent = client.request();
        let message = SessionRequest {
            partitions: sent.partitions.iter().map(|(k, p)| wanted(k.partition.0, p.fetch_offset.0)).collect(),
            forgotten: sent.forgotten.iter().map(|k| key(k.partition.0)).collect(),
            ..request(sent.session_id, sent.session_epoch, vec![])
        };
        match server.step(message, answers) {
            Ok(answer) => client.on_answer(answer.error, answer.session_id),
            Err(error) => client.on_answer(error, 0),
        }
        (sent, server.cache.partition_count(), server.cache.len())
    };
    assert!(client.is_idle());
    client.set(tp(0), partition(0));
    client.set(tp(1), partition(0));
    let (sent, _, _) = exchange(&mut client, &[records(3), facts(0)]);
    assert!(sent.is_full());
    // Only changes are sent.
    client.set(tp(0), partition(3));
    client.set(tp(1), partition(0));
    client.set(tp(2), partition(0));
    let (sent, count, _) = exchange(&mut client, &[facts(0); 3]);
    assert_eq!(sent.partitions.iter().map(|(k, _)| k.partition.0).collect::<Vec<_>>(), [0, 2]);
    assert_eq!(count, 3);
    client.remove(tp(0));
    let (sent, count, _) = exchange(&mut client, &[facts(0); 2]);
    assert_eq!((sent.partitions.len(), sent.forgotten, count), (0, vec![tp(0)], 2));
    // After a lost connection all partitions are sent again, and the old session is closed.
    client.on_disconnect();
    let (sent, count, sessions) = exchange(&mut client, &[facts(0); 2]);
    assert!(sent.is_full());
    assert_eq!((sent.partitions.len(), count, sessions), (2, 2, 1));
    // Removed and added again at the same offset between two requests: the last response may not have been applied.
    client.remove(tp(1));
    client.set(tp(1), partition(0));
    let (sent, count, _) = exchange(&mut client, &[]);
    assert_eq!((sent.partitions.len(), sent.forgotten, sent.may_wait, count), (0, vec![tp(1)], false, 1));
    let (sent, count, sessions) = exchange(&mut client, &[facts(0)]);
    assert_eq!((sent.partitions.into_vec(), sent.may_wait), (vec![(tp(1), partition(0))], true));
    assert_eq!((sent.forgotten, count, sessions), (vec![], 2, 1));
    client.remove(tp(1));
    client.remove(tp(2));
    assert!(client.is_idle());
}

#[test]
fn a_follower_without_a_session_lists_the_longest_waiting_partitions_first() {
    let mut client = FetchSessionClient::new();
    let tp = |partition| TopicIdPartition { topic_id: Uuid([7; 16]), partition: PartitionIndex(partition) };
    let start = ClientPartition {
        fetch_offset: Offset(0),
        log_start: Offset(0),
        current_leader_epoch: LeaderEpoch(1),
        last_fetched_epoch: LeaderEpoch::NONE,
        known_high_watermark: HIGH_WATERMARK_UNWANTED,
        bytes_max: 1000,
    };
    (0..4).for_each(|index| client.set(tp(index), start));
    // The order of each request, and the partitions that get records in its response.
    let rounds: [([i32; 4], &[i32]); 4] =
        [([0, 1, 2, 3], &[0, 2]), ([1, 3, 0, 2], &[1]), ([3, 0, 2, 1], &[3, 0]), ([2, 1, 0, 3], &[])];
    for (round, (expected, served)) in (1..).zip(rounds) {
        let sent = client.request();
        assert_eq!(Vec::from_iter(sent.partitions.iter().map(|(key, _)| key.partition.0)), expected, "round {round}");
        client.on_answer(ErrorCode::None, SESSION_NONE);
        for (key, partition) in sent.partitions {
            let fetch_offset = partition.fetch_offset.plus(served.contains(&key.partition.0).into());
            // Other changes leave a partition in its place.
            client.set(key, ClientPartition { fetch_offset, bytes_max: 1000 + round, ..partition });
        }
    }
}

#[test]
fn a_partition_that_is_named_twice_is_read_once_as_it_is_named_last() {
    let mut server = Server::new(10);
    for epoch in [EPOCH_FINAL, EPOCH_INITIAL] {
        let named = vec![wanted(3, 1), wanted(1, 5), wanted(3, 7)];
        let context = server.cache.resolve(request(0, epoch, named), at(1)).expect("not refused");
        assert_eq!(to_read(&context), [(3, 7), (1, 5)]);
        assert_eq!(included(&server.answer(&context, &[facts(0); 2])), [3, 1]);
    }
}

#[test]
fn a_session_remembers_the_name_of_a_topic_that_is_gone() {
    let mut server = Server::new(10);
    let named = RequestedPartition { topic_name: Some("t".into()), ..wanted(0, 0) };
    let id = server.step(request(0, 0, vec![named]), &[facts(0)]).expect("opened").session_id;
    let context = server.cache.resolve(request(id, 1, vec![wanted(0, 5)]), at(2)).expect("in turn");
    let names: Vec<_> = context.partitions.iter().map(|(_, partition)| partition.topic_name.as_deref()).collect();
    assert_eq!(names, [Some("t")]);
}

#[test]
fn a_session_needs_the_cache_only_when_its_place_there_changes() {
    let mut server = Server::new(1);
    let id = server.open(false, 1);
    let cell = server.cache.cell(id).expect("open");
    // Connection, the partition that is named, the time, and whether the cache is needed.
    let steps =
        [(1, 0, 1, false), (1, 1, 1, true), (1, 1, 1, false), (2, 1, 1, true), (2, 0, 200, true), (2, 0, 200, false)];
    for (epoch, (connection, partition, seconds, expected)) in (1..).zip(steps) {
        let request = SessionRequest { connection, ..request(id, epoch, vec![wanted(partition, 0)]) };
        let context = FetchContext::of_session(&cell, request, at(seconds)).expect("in turn");
        assert_eq!(context.needs_listing(), expected, "epoch {epoch}");
        if expected {
            server.cache.list(id, at(seconds));
        }
    }
    server.now = at(201);
    assert_eq!((server.open(false, 1), server.cache.partition_count()), (SESSION_NONE, 2), "it is in use, and larger");
    assert_ne!(server.open(true, 1), SESSION_NONE);
    let evicted = FetchContext::of_session(&cell, request(id, 7, vec![]), at(201));
    assert_eq!(evicted.map(drop), Err(ErrorCode::FetchSessionIdNotFound));
}

#[test]
fn the_sessions_of_clients_keep_to_their_memory() {
    let mut server = Server::new(1000);
    server.cache = FetchSessionCache::new(1000, 25 * session::bytes_of(&key(0)));

    // Sessions whose clients have hung up make room for new ones.
    for _ in 0..30 {
        assert_ne!(server.open(false, 10), SESSION_NONE);
        server.cache.on_disconnect(1);
    }
    assert_eq!(server.cache.partition_count(), 20);
    assert_eq!((server.open(false, 26), server.cache.len()), (SESSION_NONE, 2), "one that never fits evicts nothing");

    // Sessions in use stay, and followers need no room.
    let [first, second] = [server.open(false, 10), server.open(false, 10)];
    assert_eq!(server.open(false, 10), SESSION_NONE);
    assert_ne!(server.open(true, 100), SESSION_NONE);

    // A session ends when it outgrows the budget.
    let adding = |epoch, partitions: std::ops::Range<i32>| {
        request(second, epoch, partitions.map(|partition| wanted(partition, 0)).collect())
    };
    assert_eq!(server.step(adding(1, 10..15), &[]).map(|answer| answer.error), Ok(ErrorCode::None));
    assert_eq!(server.step(adding(2, 15..16), &[]).map(|answer| answer.error), Ok(ErrorCode::InvalidFetchSessionEpoch));
    assert!(server.cache.cell(first).is_some() && server.cache.cell(second).is_none());

    // A long name counts, however few partitions it has.
    let key = PartitionKey { topic: TopicKey::Name("n".repeat(30_000).into()), partition: 0 };
    let named = request(0, 0, vec![RequestedPartition { key, ..wanted(0, 0) }]);
    assert_eq!(server.step(named, &[facts(0)]).map(|answer| answer.session_id), Ok(SESSION_NONE));
}
