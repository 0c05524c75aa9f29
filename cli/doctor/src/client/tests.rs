//! A client of two sound brokers, which each test spoils in one way.

use super::*;

const READ: i32 = 1 << 3;
const WRITE: i32 = 1 << 4;

fn route(address: &str, ip: &str, node_id: Option<i32>) -> Route {
    let ip = ip.parse().unwrap();
    Route {
        address: address.parse().unwrap(),
        lookup: Lookup { outcome: Some(Ok(vec![ip])), time: Duration::ZERO },
        connections: vec![(ip, ConnectOutcome::Connected)],
        session: Some(Ok(Responder { cluster_id: Some("ours".into()), node_id })),
    }
}

fn refuse(route: &mut Route) {
    (route.connections[0].1, route.session) = (ConnectOutcome::Refused, None);
}

#[track_caller]
fn check(spoil: impl FnOnce(&mut ClientFacts), expected: &str) -> Diagnosis {
    let mut facts = ClientFacts {
        bootstrap: vec![route("kafka:9092", "10.0.0.1", None)],
        advertised: vec![(1, route("one:9092", "10.0.0.1", Some(1))), (2, route("two:9092", "10.0.0.2", Some(2)))],
        ..Default::default()
    };
    spoil(&mut facts);
    let diagnosis = judge(&facts, Wording::PLAIN);
    assert_eq!(diagnosis.outline(), expected, "{:#?}", diagnosis.findings);
    diagnosis
}

#[test]
fn a_failure_at_the_bootstrap_names_its_step() {
    assert_eq!(check(|_| (), "").passed.len(), 3);
    let text = String::from("reason");
    for (failure, expected, step) in [
        (SessionFailure::Controller, "port", "ApiVersions"),
        (SessionFailure::OtherService("an HTTP server"), "port", "ApiVersions"),
        (SessionFailure::Protocol(text.clone()), "protocol", "the security protocol"),
        (SessionFailure::Certificate(text.clone()), "certificate", "the certificate"),
        (SessionFailure::Login(text.clone()), "login", "authentication"),
        (SessionFailure::ApiVersions(text.clone()), "api_versions", "ApiVersions"),
        (SessionFailure::Metadata(text), "metadata", "Metadata"),
    ] {
        let spoil =
            |facts: &mut ClientFacts| (facts.bootstrap[0].session, facts.advertised) = (Some(Err(failure)), Vec::new());
        let diagnosis = check(spoil, &format!("error client.{expected}"));
        assert_eq!(failed_step(&diagnosis).unwrap(), format!("{step} (bootstrap kafka:9092)"));
    }
    check(|facts| facts.advertised.clear(), "error client.metadata");
}

#[test]
fn one_of_several_bootstrap_addresses_may_fail_but_not_lead_elsewhere() {
    let mut second = route("other:9092", "10.0.0.3", None);
    second.session = Some(Ok(Responder::default()));
    check(|facts| facts.bootstrap.push(second.clone()), "error client.wrong_cluster");
    let twin = route("twin:9092", "10.0.0.4", None);
    let add_twin = |facts: &mut ClientFacts| {
        facts.separate.push((twin.address.clone(), "no broker in common".to_owned()));
        facts.bootstrap.push(twin);
    };
    check(add_twin, "error client.wrong_cluster");
    refuse(&mut second);
    assert_eq!(failed_step(&check(|facts| facts.bootstrap.insert(0, second), "warning client.connect")), None);
}

#[test]
fn an_address_before_the_working_one_delays_clients() {
    let silent = ConnectOutcome::Silent(Duration::from_secs(3));
    for (place, outcome, expected) in [
        (0, ConnectOutcome::Refused, "note client.first_address"),
        (0, silent.clone(), "warning client.first_address"),
        (1, silent, ""),
    ] {
        check(|facts| facts.bootstrap[0].connections.insert(place, ("fd00::1".parse().unwrap(), outcome)), expected);
    }
    check(|facts| facts.bootstrap[0].lookup.time = Duration::from_secs(5), "warning name.slow");
}

#[test]
fn wrong_advertised_listeners() {
    let remedy = |diagnosis: Diagnosis| diagnosis.findings[0].remedy.clone();
    let unresolved = |facts: &mut ClientFacts| {
        let route = &mut facts.advertised[1].1;
        route.lookup.outcome = Some(Err(crate::LookupFailure { reason: "unknown".to_owned(), is_temporary: false }));
        route.connections.clear();
        route.session = None;
    };
    assert!(remedy(check(unresolved, "error client.lookup")).contains("the name of a container"));
    assert!(remedy(check(|facts| refuse(&mut facts.advertised[1].1), "error client.connect")).contains("publish"));
    let mut local = route("localhost:9092", "127.0.0.1", Some(2));
    check(|facts| facts.advertised[1].1 = local.clone(), "warning client.loopback");
    check(|facts| (facts.advertised[1].1, facts.bootstrap[0]) = (local.clone(), local.clone()), "");
    refuse(&mut local);
    assert!(
        check(|facts| facts.advertised[1].1 = local, "error client.connect").findings[0]
            .problem
            .contains("own machine")
    );
    check(|facts| facts.advertised[1].1.session = Some(Ok(Responder::default())), "error client.wrong_cluster");
    check(|facts| facts.advertised[1].1 = route("one:9092", "10.0.0.1", Some(1)), "error client.wrong_broker");
    check(|facts| facts.advertised[1].1 = route("one:9092", "10.0.0.1", None), "error client.wrong_broker");
    // A proxy may tell brokers apart by the name in the TLS handshake.
    check(|facts| facts.advertised[1].1 = route("two:9092", "10.0.0.1", None), "");
}

fn topic(leader: Option<i32>, error: ErrorCode, operations: i32) -> TopicFacts {
    let partitions = vec![PartitionFacts { index: 0, leader, error }];
    TopicFacts { name: "orders".into(), outcome: Ok(ErrorCode::None), partitions, operations: Some(operations) }
}

#[test]
fn topics_need_leaders_and_permissions() {
    let sound = || topic(Some(2), ErrorCode::None, READ | WRITE);
    for (topic, expected) in [
        (sound(), ""),
        (TopicFacts { operations: None, ..sound() }, ""),
        (TopicFacts { outcome: Ok(ErrorCode::UnknownTopicOrPartition), ..sound() }, "error client.topic"),
        (TopicFacts { outcome: Ok(ErrorCode::InvalidTopicException), ..sound() }, "error client.topic"),
        (TopicFacts { outcome: Ok(ErrorCode::TopicAuthorizationFailed), ..sound() }, "error client.permission"),
        (TopicFacts { outcome: Err(std::io::Error::other("closed").into()), ..sound() }, "error client.metadata"),
        (topic(None, ErrorCode::LeaderNotAvailable, READ | WRITE), "error client.leader"),
        (topic(None, ErrorCode::ListenerNotFound, READ | WRITE), "error client.leader"),
        (topic(Some(3), ErrorCode::None, READ | WRITE), "error client.leader"),
        (topic(Some(2), ErrorCode::NotLeaderOrFollower, READ | WRITE), "error client.leader"),
        (topic(Some(2), ErrorCode::None, READ), "note client.permission"),
        (topic(Some(2), ErrorCode::None, 0), "error client.permission"),
    ] {
        check(|facts| facts.topics.push(topic), expected);
    }
}

#[test]
fn groups_need_a_coordinator_and_permissions() {
    let group = |state| Some(GroupFacts { name: "billing".into(), state });
    let sound = GroupState::Coordinated { broker: 1, operations: Some(READ) };
    for (state, expected) in [
        (sound.clone(), ""),
        (GroupState::Coordinated { broker: 1, operations: Some(0) }, "error client.permission"),
        (GroupState::Denied, "error client.permission"),
        (GroupState::NoOffsetsTopic { replication_factor: Some(2) }, "note client.coordinator"),
        (GroupState::NoOffsetsTopic { replication_factor: Some(3) }, "error client.coordinator"),
        (GroupState::NoCoordinator, "error client.coordinator"),
        (GroupState::Unknown, "warning client.coordinator"),
    ] {
        check(|facts| facts.group = group(state), expected);
    }
    for (operations, expected) in [(READ, ""), (WRITE, "error client.permission")] {
        let topics = vec![topic(Some(1), ErrorCode::None, operations)];
        check(|facts| (facts.group, facts.topics) = (group(sound.clone()), topics), expected);
    }
}
