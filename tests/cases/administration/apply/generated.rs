//! Applies generated files to the clusters that earlier ones have left, and checks each verdict against a model.
//!
//! The model evaluates every user, address, topic and operation of a small world, and shares no code with the product.
//! A run without `--yes` must be refused exactly if the model finds harm.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use odradek_common::rng::{Rng, SplitMix64};
use odradek_tests::Spec;
use odradek_tests::secure::Security;
use serde_json::json;

use super::guards::Repository;

/// Each topic with its assignment, and its number of replicas in sync while broker 3 is down.
const TOPICS: [(&str, &str, usize); 3] = [("a", "1:2:3", 2), ("ab", "1:2", 2), ("b", "1", 1)];
const CONFIGS: [(&str, &[&str]); 4] = [
    ("retention.ms", &["86400000", "604800000", "2592000000", "-1"]),
    ("cleanup.policy", &["delete", "compact", "compact,delete"]),
    ("min.insync.replicas", &["1", "2", "3"]),
    ("flush.ms", &["1000", "2000"]),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ModelAcl {
    principal: &'static str,
    is_denial: bool,
    operation: &'static str,
    topics: &'static str,
    /// `*`, or a range with the text with which its addresses begin.
    hosts: (&'static str, &'static str),
}

/// An attempt by a caller, who is given as all the principals that apply to it.
struct ModelRequest<'a> {
    principals: &'a [&'a str],
    address: &'a str,
    topic: &'a str,
    operation: &'a str,
}

#[derive(Clone, Debug)]
struct ModelCluster {
    is_open: bool,
    acls: BTreeSet<ModelAcl>,
    configs: BTreeMap<(&'static str, &'static str), &'static str>,
}

fn pick<T: Copy>(rng: &mut SplitMix64, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

impl ModelAcl {
    fn random(rng: &mut SplitMix64) -> Self {
        Self {
            principal: pick(rng, &["User:alice", "User:alice", "User:bob", "Group:g", "Group:h", "User:*"]),
            is_denial: rng.below(4) == 0,
            operation: pick(rng, &["read", "write", "describe", "all"]),
            topics: pick(rng, &["a", "ab", "b", "a*", "ab*", "*"]),
            hosts: pick(rng, &[("*", ""), ("*", ""), ("10.0.0.0/8", "10."), ("10.0.0.0/16", "10.0.")]),
        }
    }

    fn covers(&self, topic: &str) -> bool {
        self.topics.strip_suffix('*').map_or(self.topics == topic, |prefix| topic.starts_with(prefix))
    }

    fn matches(&self, request: &ModelRequest<'_>) -> bool {
        let is_implied = !self.is_denial && request.operation == "describe";
        request.principals.contains(&self.principal)
            && self.covers(request.topic)
            && request.address.starts_with(self.hosts.1)
            && (["all", request.operation].contains(&self.operation) || is_implied)
    }
}

impl ModelCluster {
    fn changed(&self, rng: &mut SplitMix64) -> Self {
        let mut next = self.clone();
        // Only this topic has a replica on the stopped broker, so only its writes can stop.
        if rng.below(8) == 0 {
            next.configs.insert(("a", "min.insync.replicas"), pick(rng, &["1", "2", "3"]));
        }
        for _ in 0..=rng.below(2) {
            let acl = ModelAcl::random(rng);
            let old = (!self.acls.is_empty()).then(|| pick(rng, &Vec::from_iter(self.acls.iter().copied())));
            match (rng.below(5), old) {
                (0, _) => {
                    let (config, values) = pick(rng, &CONFIGS);
                    next.configs.insert((pick(rng, &TOPICS).0, config), pick(rng, values));
                }
                (1, Some(old)) => drop(next.acls.remove(&old)),
                (choice, Some(old)) if choice == 2 || self.acls.len() > 4 => {
                    let edits = [ModelAcl { topics: acl.topics, ..old }, ModelAcl { hosts: acl.hosts, ..old }, acl];
                    next.acls.remove(&old);
                    next.acls.insert(pick(rng, &edits));
                }
                _ => drop(next.acls.insert(acl)),
            }
        }
        next
    }

    fn file(&self) -> String {
        let topics = TOPICS.map(|(name, ..)| {
            let configs = BTreeMap::from_iter(CONFIGS.map(|(config, _)| (config, self.configs[&(name, config)])));
            json!({"name": name, "partitions": 1, "configs": configs})
        });
        let acls = self.acls.iter().map(|acl| {
            let permission = if acl.is_denial { "deny" } else { "allow" };
            json!({"principal": acl.principal, "permission": permission, "operations": acl.operation,
                   "topics": acl.topics, "hosts": acl.hosts.0})
        });
        // Files without any ACL may not prune.
        let constant = json!({"principal": "auditor", "operations": "read", "groups": "audit"});
        json!({"topics": topics, "acls": Vec::from_iter(acls.chain([constant]))}).to_string()
    }

    fn denies(&self, request: &ModelRequest<'_>) -> bool {
        self.acls.iter().any(|acl| acl.is_denial && acl.matches(request))
    }

    fn allows(&self, request: &ModelRequest<'_>) -> bool {
        let is_open = self.is_open && !self.acls.iter().any(|acl| acl.covers(request.topic));
        is_open || !self.denies(request) && self.acls.iter().any(|acl| acl.matches(request))
    }

    fn harms_to_access(&self, next: &Self) -> BTreeSet<&'static str> {
        let mut harms = BTreeSet::new();
        for user in ["User:*", "User:alice", "User:bob"] {
            for groups in [&[][..], &["Group:g"], &["Group:h"], &["Group:g", "Group:h"]] {
                let principals = &[&["User:*", user][..], groups].concat();
                let is_stranger = user == "User:*" && groups.is_empty();
                for address in ["10.0.0.1", "10.9.9.9", "192.0.2.1"] {
                    for topic in ["a", "ab", "abc", "ax", "b", "z"] {
                        for operation in ["read", "write", "describe", "delete"] {
                            let request = ModelRequest { principals, address, topic, operation };
                            harms.extend(match (self.allows(&request), next.allows(&request)) {
                                (true, false) => Some("takes access"),
                                (false, true) if is_stranger => Some("opens to everybody"),
                                (false, true) if self.denies(&request) => Some("lifts a denial"),
                                _ => None,
                            });
                        }
                    }
                }
            }
        }
        harms
    }

    fn harms_to_records(&self, next: &Self) -> BTreeSet<&'static str> {
        let mut harms = BTreeSet::new();
        for (topic, assignment, in_sync) in TOPICS {
            let value = |cluster: &Self, config| cluster.configs[&(topic, config)];
            let compacts = |cluster| value(cluster, "cleanup.policy").contains("compact");
            let kept_ms = |cluster| match value(cluster, "retention.ms").parse() {
                Ok(ms) if value(cluster, "cleanup.policy").contains("delete") => ms,
                _ => u64::MAX,
            };
            let replicas = assignment.split(':').count();
            let required = |cluster| replicas.min(value(cluster, "min.insync.replicas").parse().expect("a number"));

            harms.extend(
                (kept_ms(next) < kept_ms(self) || compacts(next) && !compacts(self)).then_some("deletes records"),
            );
            harms.extend((required(self) <= in_sync && in_sync < required(next)).then_some("stops writes"));
            harms.extend((required(next) == 1 && required(self) > 1).then_some("keeps one copy"));
        }
        harms
    }
}

fn check_generated_files(seed: u64, is_open: bool) {
    let spec = Spec::new(1, 3).secured(Security::beside_plaintext());
    spec.set("allow.everyone.if.no.acl.found", is_open).run(|cluster| {
        let admin = Repository::of(cluster, cluster.broker_cli())?;
        for (topic, assignment, _) in TOPICS {
            admin.ok(&[&format!("topic create {topic} --assignment {assignment}")])?;
        }
        admin.stop_third_broker(cluster, "a")?;

        let configs =
            TOPICS.iter().flat_map(|(topic, ..)| CONFIGS.map(|(config, values)| ((*topic, config), values[1])));
        let mut present = ModelCluster { is_open, acls: BTreeSet::new(), configs: configs.collect() };
        admin.write("present", &present.file())?;
        admin.ok(&["cluster apply present --yes"])?;

        let rng = &mut SplitMix64::new(seed);
        let mut seen = BTreeSet::new();
        for round in 0..if odradek_tests::is_long() { 200 } else { 80 } {
            let mut next = present.changed(rng);
            admin.write("next", &next.file())?;
            let prunes = rng.below(5) > 0;
            if !prunes {
                next.acls.extend(&present.acls);
            }
            let line = if prunes { "cluster apply next --prune acls,configs" } else { "cluster apply next" };

            let harms = &present.harms_to_access(&next) | &present.harms_to_records(&next);
            let ended = admin.run(line)?;
            let is_right = if harms.is_empty() { ended.code == Some(0) } else { ended.err.contains("add --yes") };
            ensure!(is_right, "round {round}: {harms:?}\nfrom {present:?}\nto {next:?}\n{ended}");

            // A refused run has changed nothing, and any other has reached the model's state.
            admin.write("present", &if harms.is_empty() { &next } else { &present }.file())?;
            admin.ok(&["cluster apply present --check --prune acls,configs"])?;
            if !harms.is_empty() {
                admin.ok(&[&format!("{line} --yes")])?;
            }
            seen.extend(if harms.is_empty() { ["none"].into() } else { harms });
            present = next;
        }
        for kind in ["none", "takes access", "opens to everybody", "stops writes", "deletes records"] {
            ensure!(seen.contains(kind), "seed {seed} generates only {seen:?}");
        }
        Ok(())
    });
}

#[test]
fn only_a_harmful_file_needs_confirmation() {
    check_generated_files(1, false);
}

#[test]
#[ignore = "long: large input"]
fn only_a_harmful_file_needs_confirmation_where_resources_without_acls_are_open() {
    check_generated_files(2, true);
}
