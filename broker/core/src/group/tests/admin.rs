//! Tests of ListGroups and DescribeGroups.

use super::*;

#[test]
fn groups_are_listed_and_described() {
    let mut bench = Bench::new(config());
    bench.ask(commit_request("simple", "", -1, &[("t", 0, 1)])).expect("committed");
    bench.stable(1);
    let list = |states: &[&str], types: &[&str]| {
        let strings = |names: &[&str]| names.iter().map(|name| Str::from(*name)).collect();
        let query = GroupQuery::List { states: strings(states), types: strings(types) };
        let GroupResponse::List(groups) = bench.runtime.query(query, bench.now) else { panic!("another answer") };
        groups.iter().map(|group| format!("{}:{}:{}", group.group_id, group.protocol_type, group.group_state)).collect()
    };
    let all: Vec<String> = list(&[], &[]);
    assert_eq!(all, ["g:consumer:Stable", "simple::Empty"]);
    assert_eq!(list(&["stable", "Dead"], &["Classic"]), ["g:consumer:Stable"]);
    assert_eq!(list(&[], &["consumer"]), [""; 0]);
    let describe = |id: &str, api_version| {
        let query = GroupQuery::Describe { groups: vec![id.into()], api_version };
        let GroupResponse::Describe(groups) = bench.runtime.query(query, bench.now) else { panic!("another answer") };
        groups.into_iter().next().expect("one asked, one answered")
    };
    let group = describe("g", 6);
    assert_eq!((group.group_state.as_str(), group.protocol_data.as_str()), ("Stable", "range"));
    assert_eq!((group.members[0].client_host.as_str(), group.members[0].client_id.as_str()), ("/127.0.0.1", "app"));
    assert!(!group.members[0].member_metadata.is_empty() && !group.members[0].member_assignment.is_empty());
    assert_eq!((describe("x", 5).error_code, describe("x", 5).group_state.as_str()), (0, "Dead"));
    assert_eq!(describe("x", 6).error_code, ErrorCode::GroupIdNotFound.code());
}

/// KAFKA-21648.
#[test]
fn a_rebalancing_group_is_described_without_its_last_assignment() {
    let mut bench = Bench::new(config());
    let ids = bench.stable(1);
    bench.join_new();
    for state in ["PreparingRebalance", "CompletingRebalance"] {
        let query = GroupQuery::Describe { groups: vec!["g".into()], api_version: 6 };
        let GroupResponse::Describe(groups) = bench.runtime.query(query, bench.now) else { panic!("another answer") };
        let sizes = Vec::from_iter(groups[0].members.iter().map(|member| member.member_assignment.len()));
        assert_eq!((groups[0].group_state.as_str(), sizes), (state, vec![0, 0]));
        bench.join(&ids[0], None);
    }
}
