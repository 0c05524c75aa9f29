//! Sends the rows of `table` to Apache Kafka and to Odradek: without a grant, without each part of the smallest grant, with a
//! DENY against each part, and with the smallest grant.
//!
//! Each trial has a principal of its own, and each row its resources, so that all ACLs are created at once. The error codes
//! are compared in every trial. A refusal is compared in all its fields but the messages, so that it cannot reveal more than
//! Kafka's.

use std::{fs, thread};

use anyhow::{Context, ensure};
use odradek_common::ErrorCode;
use odradek_common::security::{AclPermission, Operation, Resource, ResourceKind};
use odradek_tests::cluster::repository;
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::secure::{Secured, Security};
use odradek_tests::{Spec, wait_for};
use odradek_wire::create_acls_request::AclCreation;
use odradek_wire::{ApiKey, CreateTopicsRequest, DescribeLogDirsRequest, Request, Uuid};

use super::requests::{Target, with};
use super::table::rows;
use super::{LIMIT, UserConnection, acl, errors_of};

/// The served APIs without a row.
const WITHOUT_ROW: &[ApiKey] = {
    use ApiKey::*;
    &[
        // The cases in `administration` compare these.
        CreateAcls,
        DescribeAcls,
        DeleteAcls,
        DescribeClientQuotas,
        AlterClientQuotas,
        DescribeUserScramCredentials,
        AlterUserScramCredentials,
        CreateDelegationToken,
        RenewDelegationToken,
        ExpireDelegationToken,
        DescribeDelegationToken,
        // These precede every decision.
        SaslHandshake,
        SaslAuthenticate,
        // Every client may send these, and Kafka serves them only with a plugin.
        GetTelemetrySubscriptions,
        PushTelemetry,
    ]
};

/// Fields that differ by nature, or that Odradek words differently.
const IGNORED_FIELDS: [&str; 4] = ["error_message", "port", "cluster_id", "throttle_time_ms"];

type Grant = (Operation, ResourceKind);
type Sender = dyn Fn(&mut UserConnection, &Target, i16) -> anyhow::Result<Outcome> + Sync;

/// One request with its smallest grant.
pub struct Row {
    api: ApiKey,
    versions: Vec<i16>,
    grants: Vec<Grant>,
    /// The operation that the request needs, if the grant only implies it.
    implied: Option<Operation>,
    preparation: Preparation,
    send: Box<Sender>,
}

/// The state before a row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Preparation {
    Nothing,
    /// The topic, and a group with an offset in it.
    Topic,
    /// Also a member of that group, with an assignment.
    Member,
    /// Also an open transaction in that topic.
    Transaction,
    /// The topic, and a share group whose member has it.
    ShareMember,
    /// The same after that member has left.
    ShareState,
    /// The topic, and a streams group that reads it.
    StreamsMember,
}

#[derive(PartialEq, Debug)]
struct Outcome {
    errors: Vec<ErrorCode>,
    /// The row's own extract of the response.
    shown: String,
    /// The whole response, if it contains an authorisation error.
    refusal: String,
}

/// The ACLs of one principal.
struct Trial {
    user: String,
    allowed: Vec<Grant>,
    denied: Option<Grant>,
}

impl Row {
    pub fn new<R: Request>(
        versions: &[i16],
        grants: &[Grant],
        request: impl Fn(&Target) -> R + Sync + 'static,
    ) -> Self {
        Self::showing(versions, grants, request, |_| String::new())
    }

    /// For responses that are filtered rather than refused: `show` extracts the part that depends on the grant.
    pub fn showing<R: Request>(
        versions: &[i16],
        grants: &[Grant],
        request: impl Fn(&Target) -> R + Sync + 'static,
        show: impl Fn(&R::Response) -> String + Sync + 'static,
    ) -> Self {
        let send = move |connection: &mut UserConnection, target: &Target, version| {
            let response = connection.call(version, &request(target))?;
            let errors = errors_of(&response, version);
            let is_refused = errors.iter().any(|error| error.name().ends_with("AUTHORIZATION_FAILED"));
            let refusal = if is_refused { comparable(&format!("{response:#?}"), target) } else { String::new() };
            Ok(Outcome { errors, shown: show(&response), refusal })
        };
        let versions = versions.to_vec();
        let grants = grants.to_vec();
        let preparation = Preparation::Topic;
        Self { api: R::API_KEY, versions, grants, implied: None, preparation, send: Box::new(send) }
    }

    pub fn after(self, preparation: Preparation) -> Self {
        Self { preparation, ..self }
    }

    /// Sends another request first, on the same connection and at the same version.
    pub fn following<R: Request>(self, first: impl Fn(&Target) -> R + Sync + 'static) -> Self {
        let then = self.send;
        let send = move |connection: &mut UserConnection, target: &Target, version| {
            connection.call(version, &first(target))?;
            then(connection, target, version)
        };
        Self { send: Box::new(send), ..self }
    }

    pub fn implying(self, operation: Operation) -> Self {
        Self { implied: Some(operation), ..self }
    }

    /// The smallest grant is the last, because only it changes anything.
    fn trials(&self, index: usize) -> Vec<Trial> {
        let without = |grant: &Grant| self.grants.iter().filter(|other| *other != grant).copied().collect::<Vec<_>>();
        let mut trials = Vec::new();
        trials.extend((self.grants.len() > 1).then(|| (Vec::new(), None)));
        trials.extend(self.grants.iter().map(|grant| (without(grant), None)));
        let denied = self.grants.iter().map(|(operation, kind)| (self.implied.unwrap_or(*operation), *kind));
        trials.extend(denied.map(|denied| (self.grants.clone(), Some(denied))));
        trials.push((self.grants.clone(), None));
        let trial = |(at, (allowed, denied))| Trial { user: format!("row{index}trial{at}"), allowed, denied };
        trials.into_iter().enumerate().map(trial).collect()
    }
}

impl Trial {
    fn acls(&self, name: &str) -> impl Iterator<Item = AclCreation> {
        let allowed = self.allowed.iter().map(|grant| (AclPermission::Allow, grant));
        let all = allowed.chain(self.denied.iter().map(|grant| (AclPermission::Deny, grant)));
        all.map(move |(permission, (operation, kind))| {
            let resource = match kind {
                ResourceKind::Topic => Resource::Topic(name),
                ResourceKind::Group => Resource::Group(name),
                ResourceKind::TransactionalId => Resource::TransactionalId(name),
                _ => Resource::Cluster,
            };
            acl(permission, &self.user, *operation, resource)
        })
    }
}

/// A response's text on one line, without the ignored fields and the topic's id.
fn comparable(text: &str, target: &Target) -> String {
    let mut lines = text.lines().map(str::trim);
    let mut kept = String::new();
    while let Some(line) = lines.next() {
        if !line.split_once(':').is_some_and(|(field, _)| IGNORED_FIELDS.contains(&field)) {
            kept.push_str(line);
        } else if line.ends_with("Some(") {
            lines.nth(1);
        }
    }
    if target.id.is_zero() { kept } else { kept.replace(&format!("{:?}", target.id), "ID") }
}

/// Creates the resources and ACLs of all rows.
fn prepare(secured: &Secured, rows: &[Row]) -> anyhow::Result<Vec<Target>> {
    let mut admin = UserConnection::of(secured, "admin")?;
    let mut targets: Vec<_> = (0..rows.len()).map(|index| Target::named(&format!("row{index}"))).collect();
    let prepared = rows.iter().zip(&targets).filter(|(row, _)| row.preparation != Preparation::Nothing);
    let topics = prepared.flat_map(|(_, target)| target.create(1).topics).collect();
    admin.succeed(7, &with!(CreateTopicsRequest { topics, timeout_ms: 30_000 }))?;
    admin.succeed(4, &targets[0].find_coordinator(0))?;
    admin.succeed(4, &targets[0].find_coordinator(1))?;
    for (row, target) in rows.iter().zip(&mut targets).filter(|(row, _)| row.preparation != Preparation::Nothing) {
        target.id = admin.succeed(12, &target.metadata())?.topics[0].topic_id;
        admin.succeed(12, &target.fetch())?;
        if matches!(row.preparation, Preparation::ShareMember | Preparation::ShareState) {
            prepare_share_group(&mut admin, target, row.preparation)?;
            continue;
        }
        admin.succeed(9, &target.commit())?;
        if row.preparation == Preparation::StreamsMember {
            admin.succeed(0, &target.join_streams())?;
        }
        if row.preparation == Preparation::Member {
            let assignment = admin.succeed(1, &target.join())?.assignment;
            ensure!(assignment.is_some_and(|assignment| !assignment.topic_partitions.is_empty()), "an assignment");
        }
        if row.preparation == Preparation::Transaction {
            let producer = admin.succeed(5, &target.init_transactions())?;
            admin.succeed(12, &target.produce_in_transaction(producer.producer_id, producer.producer_epoch))?;
        }
    }
    let mut acls = vec![acl(AclPermission::Allow, "alice", Operation::Describe, Resource::Cluster)];
    for (index, (row, target)) in rows.iter().zip(&targets).enumerate() {
        row.trials(index).iter().for_each(|trial| acls.extend(trial.acls(&target.name)));
    }
    admin.create_acls(acls)?;
    // Kafka responds before its broker has the ACLs.
    let mut alice = UserConnection::of(secured, "alice")?;
    let request = with!(DescribeLogDirsRequest { topics: Some(Vec::new()) });
    wait_for("the ACLs", LIMIT, || Ok(alice.errors(4, &request)?.is_empty().then_some(())))?;
    Ok(targets)
}

fn prepare_share_group(admin: &mut UserConnection, target: &Target, preparation: Preparation) -> anyhow::Result<()> {
    let heartbeat = |epoch| target.share_member(0).heartbeat(epoch, &target.name);
    wait_for("an assignment", LIMIT, || {
        Ok(admin.succeed(1, &heartbeat(0))?.assignment.filter(|assignment| !assignment.topic_partitions.is_empty()))
    })?;
    if preparation == Preparation::ShareState {
        admin.succeed(1, &heartbeat(-1))?;
    }
    Ok(())
}

/// The outcomes of each row, by trial and version.
fn run(secured: &Secured, rows: &[Row]) -> anyhow::Result<Vec<Vec<Vec<Outcome>>>> {
    let targets = prepare(secured, rows)?;
    let of_row = |(index, (row, target)): (usize, (&Row, &Target))| {
        // A connection that closes could end the share session of the next trial.
        let mut open = Vec::new();
        let of_trial = |trial: Trial| {
            let mut connection = UserConnection::of(secured, &trial.user)?;
            let outcomes = row.versions.iter().map(|version| (row.send)(&mut connection, target, *version));
            let outcomes = outcomes.collect::<anyhow::Result<_>>().context(trial.user);
            open.push(connection);
            outcomes
        };
        row.trials(index).into_iter().map(of_trial).collect()
    };
    rows.iter().zip(&targets).enumerate().map(of_row).collect()
}

#[test]
#[ignore = "long: Apache Kafka"]
fn every_api_needs_the_permissions_that_it_needs_in_kafka() {
    let Some(tools) = KafkaTools::new() else { return };
    let rows = rows();
    let trials = rows.iter().enumerate().flat_map(|(index, row)| row.trials(index));
    let security = Security::beside_plaintext().plain_users(trials.map(|trial| trial.user));
    let properties = [
        ("auto.create.topics.enable", "true"),
        ("offsets.topic.replication.factor", "1"),
        ("offsets.topic.num.partitions", "1"),
        ("transaction.state.log.replication.factor", "1"),
        ("transaction.state.log.min.isr", "1"),
        ("transaction.state.log.num.partitions", "1"),
        ("share.coordinator.state.topic.replication.factor", "1"),
        ("share.coordinator.state.topic.min.isr", "1"),
        ("share.coordinator.state.topic.num.partitions", "1"),
        ("group.share.assignment.interval.ms", "0"),
        (
            "group.streams.topology.description.plugin.class",
            "org.apache.kafka.server.streams.InMemoryTopologyDescriptionPlugin",
        ),
        // The prepared members send no heartbeat.
        ("group.share.session.timeout.ms", "600000"),
        ("group.share.max.session.timeout.ms", "600000"),
        ("group.consumer.session.timeout.ms", "600000"),
        ("group.consumer.max.session.timeout.ms", "600000"),
    ];
    let spec = properties.iter().fold(Spec::new(1, 1), |spec, (name, value)| spec.set(name, value));
    spec.secured(security.clone()).run(|cluster| {
        let (ours, theirs) = thread::scope(|scope| {
            let secured = cluster.secured();
            let rows = &rows;
            let ours = scope.spawn(move || run(secured, rows));
            let kafka = KafkaNode::start_secured(&tools, security, &properties);
            let theirs = kafka.and_then(|kafka| run(kafka.secured(), rows));
            (ours.join().expect("no panic"), theirs)
        });
        let ours = ours.context("Odradek")?;
        let mut theirs = theirs.context("Apache Kafka")?;
        // Kafka tells the id of a denied topic there, and so that it exists. Odradek must not.
        let altered = rows.iter().zip(&mut theirs).filter(|(row, _)| row.api == ApiKey::AlterShareGroupOffsets);
        for outcome in altered.flat_map(|(_, trials)| trials).flatten() {
            outcome.refusal = outcome.refusal.replace("topic_id: ID", &format!("topic_id: {:?}", Uuid::ZERO));
        }
        let mut problems = Vec::new();
        let mut compared = 0;
        for (index, row) in rows.iter().enumerate() {
            let ours = &ours[index];
            let theirs = &theirs[index];
            let trials = row.trials(index);
            let granted = trials.len() - 1;
            for (at, Trial { allowed, denied, .. }) in trials.iter().enumerate() {
                for (place, version) in row.versions.iter().enumerate() {
                    let case = format!("{} {version} with {allowed:?}, denied {denied:?}", row.api);
                    let ours = &ours[at][place];
                    let expected = &theirs[at][place];
                    if ours != expected {
                        problems.push(format!("{case}:\n  Kafka:   {expected:?}\n  Odradek: {ours:?}"));
                    }
                    if at != granted && *expected == theirs[granted][place] {
                        problems.push(format!("{case}: as with the whole grant, {expected:?}"));
                    }
                    compared += 1;
                }
            }
        }
        eprintln!("{} rows, {compared} responses compared", rows.len());
        ensure!(problems.is_empty(), "{}", problems.join("\n"));
        Ok(())
    });
}

/// From the table in COMPATIBILITY.md, which a test of the broker keeps equal to its dispatch.
fn served_apis() -> Vec<ApiKey> {
    let page = fs::read_to_string(repository().join("docs/COMPATIBILITY.md")).expect("the page");
    let is_served = |api: &ApiKey| {
        let start = format!("| {api} | {} |", api.code());
        page.lines().any(|line| line.starts_with(&start) && !line.contains("not served"))
    };
    let served: Vec<_> = ApiKey::ALL.iter().copied().filter(is_served).collect();
    assert!(served.contains(&ApiKey::Produce), "the table has another form");
    served
}

#[test]
fn every_served_api_has_a_row() {
    let rows = rows();
    let mut missing = served_apis();
    missing.retain(|api| !WITHOUT_ROW.contains(api) && rows.iter().all(|row| row.api != *api));
    assert!(missing.is_empty(), "add rows for {missing:?} to tests/cases/security/acls/table.rs");
}

#[test]
fn the_manual_lists_the_permissions_of_every_served_api() {
    const PAGE: &str = "docs/guide/security-reference.md";
    let page = fs::read_to_string(repository().join(PAGE)).expect(PAGE);
    let rows = rows();
    for api in served_apis() {
        let names_api = |line: &&str| {
            let first_cell = line.strip_prefix('|').and_then(|line| line.split('|').next()).unwrap_or_default();
            first_cell.split(|character: char| !character.is_alphanumeric()).any(|word| word == api.name())
        };
        let entry: String = page.lines().filter(names_api).collect();
        assert!(!entry.is_empty(), "{PAGE} has no entry for {api}");
        let tested = rows.iter().filter(|row| row.api == api && row.implied.is_none()).flat_map(|row| &row.grants);
        for (operation, _) in tested.filter(|_| api != ApiKey::DescribeCluster) {
            assert!(entry.contains(operation.name()), "{PAGE} does not say that {api} needs {operation}");
        }
    }
}
