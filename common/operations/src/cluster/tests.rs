//! The guards of operations, and their outcomes after a lost response, against a controller that has no guard of its own.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odradek_client::admin::{Admin, PAGE};
use odradek_client::error::ErrorKind;
use odradek_client::relay::status::status;
use odradek_common::config::HostPort;
use odradek_common::{ApiError, ErrorCode};
use odradek_node::World;
use odradek_proto::admin::admin_service_server::{AdminService, AdminServiceServer};
use odradek_proto::admin::*;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

use super::configs::ConfigOwnerKind;
use super::configs::changes::{ConfigAlteration, set_or_delete};
use super::partitions::elections;
use super::topics::changes;
use super::{ClusterAdmin, brokers, groups, selection};

const INTERNAL: &str = "__consumer_offsets";

/// Loses every second response to a creation, a deletion of groups or a decommission. Only broker 1 is registered.
#[derive(Default)]
struct LossyController {
    has_lost: AtomicBool,
}

type Answer<T> = Result<Response<T>, Status>;

impl LossyController {
    fn at_second_attempt<T>(&self, outcome: Result<T, ErrorCode>) -> Answer<T> {
        if !self.has_lost.fetch_xor(true, Ordering::Relaxed) {
            return Err(Status::aborted("the connection broke"));
        }
        outcome.map(Response::new).map_err(|code| status(&ApiError::new(code, "refused")))
    }
}

#[tonic::async_trait]
impl AdminService for LossyController {
    async fn create_topic(&self, _: Request<CreateTopicRequest>) -> Answer<CreateTopicResponse> {
        self.at_second_attempt(Err(ErrorCode::TopicAlreadyExists))
    }

    async fn delete_groups(&self, _: Request<DeleteGroupsRequest>) -> Answer<DeleteGroupsResponse> {
        let gone = GroupOutcome { error: ErrorCode::GroupIdNotFound.name().to_owned(), ..Default::default() };
        self.at_second_attempt(Ok(DeleteGroupsResponse { groups: vec![gone], ..Default::default() }))
    }

    async fn decommission_broker(&self, _: Request<DecommissionBrokerRequest>) -> Answer<DecommissionStatus> {
        self.at_second_attempt(Err(ErrorCode::BrokerIdNotRegistered))
    }

    async fn list_brokers(&self, _: Request<ListBrokersRequest>) -> Answer<ListBrokersResponse> {
        let brokers = vec![BrokerDescription { broker_id: 1, ..Default::default() }];
        Ok(Response::new(ListBrokersResponse { brokers, ..Default::default() }))
    }

    async fn create_partitions(&self, request: Request<CreatePartitionsRequest>) -> Answer<CreatePartitionsResponse> {
        if request.get_ref().validate_only {
            Ok(Response::new(Default::default()))
        } else {
            Err(Status::internal("added"))
        }
    }

    /// Responds with one outcome, whose partition is the size of the request.
    async fn elect_leaders(&self, request: Request<ElectLeadersRequest>) -> Answer<ElectLeadersResponse> {
        let size = PartitionOutcome { partition: request.get_ref().partitions.len() as i32, ..Default::default() };
        Ok(Response::new(ElectLeadersResponse { partitions: vec![size], ..Default::default() }))
    }
}

/// Responds to ListTopics with this function.
struct ListingController(fn(ListTopicsRequest) -> ListTopicsResponse);

#[tonic::async_trait]
impl AdminService for ListingController {
    async fn list_topics(&self, request: Request<ListTopicsRequest>) -> Answer<ListTopicsResponse> {
        Ok(Response::new(self.0(request.into_inner())))
    }
}

async fn controllers() -> Admin {
    serve(LossyController::default()).await
}

async fn serve(controller: impl AdminService) -> Admin {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = HostPort { host: "127.0.0.1".to_owned(), port: listener.local_addr().expect("bound").port() };
    let server = tonic::transport::Server::builder().add_service(AdminServiceServer::new(controller));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    Admin::new(&World::real(), vec![address], Duration::from_secs(60))
}

async fn admin() -> ClusterAdmin {
    ClusterAdmin::Controllers(Box::new(controllers().await))
}

#[tokio::test]
async fn a_lost_attempt_may_have_made_the_change_unless_it_was_a_dry_run() {
    let admin = &mut admin().await;
    for (validate_only, created, deleted) in
        [(false, Ok(None), ""), (true, Err(ErrorKind::Exists), "GROUP_ID_NOT_FOUND")]
    {
        let request = CreateTopicRequest { name: "t".to_owned(), validate_only, ..Default::default() };
        assert_eq!(changes::create(admin, request).await.map_err(|error| error.kind), created);
        let outcomes = groups::delete(admin, vec!["g".to_owned()], validate_only).await.expect("answered");
        assert_eq!(outcomes[0].error, deleted);
    }
}

#[tokio::test]
async fn a_decommission_in_doubt_has_ended_only_if_the_broker_is_unregistered() {
    let admin = &mut controllers().await;
    let refused = Err(ErrorKind::NotFound);
    for (id, validate_only, expected) in [(2, false, &Ok(None)), (1, false, &refused), (2, true, &refused)] {
        let outcome = brokers::decommission(admin, id, validate_only).await.map_err(|error| error.kind);
        assert_eq!(&outcome, expected, "broker {id}, dry run: {validate_only}");
    }
}

#[tokio::test]
async fn every_operation_guards_internal_topics() {
    let admin = &mut admin().await;
    let deletion = DeleteTopicRequest { name: INTERNAL.to_owned(), ..Default::default() };
    let growth = CreatePartitionsRequest { name: INTERNAL.to_owned(), partitions: 99, ..Default::default() };
    let policy = ConfigAlteration {
        kind: ConfigOwnerKind::Topic,
        owners: &["orders".to_owned(), INTERNAL.to_owned()],
        changes: &[set_or_delete("cleanup.policy", None)],
        validate_only: false,
        force: false,
    };
    for outcome in [
        changes::delete(admin, deletion.clone()).await,
        changes::delete_each(admin, vec![deletion]).await.1,
        changes::add_partitions(admin, growth).await,
        policy.send(admin).await,
    ] {
        let error = outcome.expect_err("refused");
        assert!(error.message.starts_with("__consumer_offsets is an internal topic"), "{error}");
    }
}

#[tokio::test]
async fn elections_are_requested_in_pages() {
    let partitions = vec![PartitionName::default(); PAGE + 1];
    let outcomes = elections::elect(&mut admin().await, ElectionType::Preferred, Some(&partitions), false).await;
    let sizes = Vec::from_iter(outcomes.expect("answered").iter().map(|one| one.partition as usize));
    assert_eq!(sizes, [PAGE, 1]);
}

fn named(numbers: std::ops::Range<usize>) -> Vec<TopicListing> {
    // The longest valid names.
    let name = |number| format!("{number:0>249}");
    numbers.map(|number| TopicListing { name: name(number), ..TopicListing::default() }).collect()
}

#[tokio::test]
async fn lists_are_read_in_pages_or_whole_from_older_controllers() {
    const TOPICS: usize = 20_000;
    let pages = ListingController(|request| {
        let first = request.after.parse::<usize>().map_or(0, |last| last + 1);
        let last = TOPICS.min(first + request.limit as usize);
        ListTopicsResponse { topics: named(first..last), more: last < TOPICS, ..Default::default() }
    });
    let whole =
        ListingController(|_| ListTopicsResponse { topics: named(0..TOPICS), more: false, ..Default::default() });
    for controller in [pages, whole] {
        let mut admin = ClusterAdmin::Controllers(Box::new(serve(controller).await));
        assert_eq!(selection::all_topics(&mut admin, false).await.expect("listed"), named(0..TOPICS));
    }
}
