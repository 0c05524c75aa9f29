//! A controller without a quorum: the real decisions over gRPC, with a log in memory. It lets a broker be tested alone.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::Stream;
use odradek_common::rng::SplitMix64;
use odradek_common::{BrokerEpoch, BrokerId, LeaderEpoch, PartitionEpoch, PartitionIndex, Uuid};
use odradek_controller_core::alter_partition::{AlterPartition, IsrChange};
use odradek_controller_core::brokers::RegisterBroker;
use odradek_controller_core::heartbeat::Heartbeat;
use odradek_controller_core::request_outcomes::Attempt;
use odradek_controller_core::{Context, Decider, Decision, ForwardedRequest, Settings, TICK_INTERVAL};
use odradek_metadata::{BrokerRegistration, Endpoint, FeatureRange, Image, LeaderRecoveryState};
use odradek_node::{Shutdown, World, grpc};
use odradek_proto::broker::broker_service_server::{BrokerService, BrokerServiceServer};
use odradek_proto::broker::*;
use odradek_proto::metadata::Record;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};

type Streamed<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

pub struct Solo {
    pub port: u16,
    service: Service,
    stop: Shutdown,
}

struct Inner {
    world: World,
    state: Mutex<SoloState>,
    committed: watch::Sender<i64>,
    loses_next_response: AtomicBool,
    keeps_fenced: AtomicBool,
}

struct SoloState {
    decider: Decider,
    log: Vec<Vec<Record>>,
    rng: SplitMix64,
    streams: u64,
}

#[derive(Clone)]
struct Service(Arc<Inner>);

impl Solo {
    pub async fn start(world: &World, cluster_id: &str) -> Self {
        let decider = Decider::new(Settings::default(), Image::new(), world.instant());
        let state = SoloState { decider, log: Vec::new(), rng: world.rng(), streams: 0 };
        let inner = Inner {
            world: world.clone(),
            state: Mutex::new(state),
            committed: watch::Sender::new(-1),
            loses_next_response: AtomicBool::new(false),
            keeps_fenced: AtomicBool::new(false),
        };
        let service = Service(Arc::new(inner));
        service.decide(|decider, context| decider.begin(context, cluster_id, &[], None)).expect("its own cluster");
        let listener = world.net.bind("127.0.0.1", 0).await.expect("a port");
        let port = listener.local_addr().expect("bound").port();
        let stop = Shutdown::new();
        let stopped = stop.clone();
        let ticking = service.clone();
        let own = service.clone();
        let incoming = grpc::incoming(world.clone(), Arc::from(listener));
        world.spawn("solo", async move {
            let server = tonic::transport::Server::builder().add_service(BrokerServiceServer::new(service));
            server
                .serve_with_incoming_shutdown(incoming, async move { stopped.cancelled().await })
                .await
                .expect("served");
        });
        let ticker = stop.clone();
        let clock = world.clone();
        world.spawn("solo ticks", async move {
            while !ticker.is_cancelled() {
                clock.sleep(TICK_INTERVAL).await;
                ticking.decide(|decider, context| decider.tick(context));
            }
        });
        Self { port, service: own, stop }
    }

    /// The next forwarded request is decided, and its response does not arrive.
    #[allow(dead_code)]
    pub fn lose_next_response(&self) {
        self.service.0.loses_next_response.store(true, Ordering::Relaxed);
    }

    /// Whether brokers that register stay fenced.
    #[allow(dead_code)]
    pub fn keep_fenced(&self, keeps: bool) {
        self.service.0.keeps_fenced.store(keeps, Ordering::Relaxed);
    }

    /// Waits until the broker is unfenced; its port.
    pub async fn alive(&self, id: BrokerId) -> u16 {
        self.port_of(id, |broker| !broker.fenced).await
    }

    /// Waits until the broker is registered; its port.
    #[allow(dead_code)]
    pub async fn registered(&self, id: BrokerId) -> u16 {
        self.port_of(id, |_| true).await
    }

    /// The port of another listener of a registered broker.
    #[allow(dead_code)]
    pub fn port_of_listener(&self, id: i32, listener: &str) -> u16 {
        self.service.state().decider.image().endpoint(BrokerId(id), listener).expect("registered").port
    }

    async fn port_of(&self, id: BrokerId, is_awaited: impl Fn(&BrokerRegistration) -> bool) -> u16 {
        let mut committed = self.service.0.committed.subscribe();
        loop {
            committed.borrow_and_update();
            let port = {
                let state = self.service.state();
                let broker = state.decider.image().broker(id).filter(|broker| is_awaited(broker));
                broker.and_then(|broker| broker.endpoint("PLAINTEXT")).map(|endpoint| endpoint.port)
            };
            match port {
                Some(port) => return port,
                None => committed.changed().await.expect("the controller lives"),
            }
        }
    }
}

impl Drop for Solo {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Service {
    fn state(&self) -> MutexGuard<'_, SoloState> {
        self.0.state.lock()
    }

    fn decide<R>(&self, decide: impl FnOnce(&mut Decider, &mut Context<'_>) -> Decision<R>) -> R {
        let mut state = self.state();
        let SoloState { decider, log, rng, .. } = &mut *state;
        let mut context =
            Context { now: self.0.world.now(), next_offset: log.len() as i64, rng, access: Default::default() };
        let decision = decide(decider, &mut context);
        if !decision.records.is_empty() {
            log.push(decision.records);
            self.0.committed.send_replace(log.len() as i64 - 1);
        }
        decision.response
    }

    fn offset(&self) -> i64 {
        *self.0.committed.borrow()
    }
}

fn uuid(bytes: &[u8]) -> Uuid {
    Uuid(bytes.try_into().expect("16 bytes"))
}

#[tonic::async_trait]
impl BrokerService for Service {
    async fn register_broker(
        &self,
        request: Request<RegisterBrokerRequest>,
    ) -> Result<Response<RegisterBrokerResponse>, Status> {
        let request = request.into_inner();
        let endpoints = request.endpoints.into_iter().map(|endpoint| Endpoint {
            listener: endpoint.listener,
            host: endpoint.host,
            port: endpoint.port as u16,
            security_protocol: endpoint.security_protocol.parse().expect("known"),
        });
        let features = request.features.into_iter().map(|feature| FeatureRange {
            name: feature.name,
            min_level: feature.min_level as i16,
            max_level: feature.max_level as i16,
        });
        let wanted = RegisterBroker {
            cluster_id: request.cluster_id,
            broker_id: BrokerId(request.broker_id),
            incarnation: uuid(&request.incarnation_id),
            endpoints: endpoints.collect(),
            features: features.collect(),
            rack: request.rack,
            has_remote_storage: request.has_remote_storage,
            log_dirs: request.log_dirs.iter().map(|id| uuid(id)).collect(),
            previous_broker_epoch: BrokerEpoch(request.previous_broker_epoch),
            files_id: request.files_id,
            refused_files_id: Some(request.refused_files_id).filter(|id| *id != 0),
            may_lack_writes: request.has_copied_files,
            has_synced_writes: request.has_synced_writes,
            had_durable_default: request.had_durable_default,
            was_leaving: request.was_leaving,
            stored_offset: request.stored_offset,
            is_old_address_served: false,
        };
        Ok(Response::new(match self.decide(|decider, context| decider.register_broker(context, &wanted)) {
            Ok(epoch) => RegisterBrokerResponse { broker_epoch: epoch.0, ..Default::default() },
            Err(error) => RegisterBrokerResponse {
                error_code: error.code.code().into(),
                error_message: error.message.to_string(),
                broker_epoch: -1,
                position: None,
            },
        }))
    }

    async fn liveness(
        &self,
        request: Request<Streaming<LivenessRequest>>,
    ) -> Result<Response<Streamed<LivenessResponse>>, Status> {
        let mut messages = request.into_inner();
        let service = self.clone();
        let stream = {
            let mut state = self.state();
            state.streams += 1;
            state.streams
        };
        let (answers, receiver) = tokio::sync::mpsc::channel(4);
        self.0.world.spawn("solo liveness", async move {
            let mut broker = None;
            while let Ok(Some(message)) = messages.message().await {
                broker = Some(BrokerId(message.broker_id));
                let heartbeat = Heartbeat {
                    broker_id: BrokerId(message.broker_id),
                    broker_epoch: BrokerEpoch(message.broker_epoch),
                    incarnation: uuid(&message.incarnation_id),
                    metadata_offset: message.metadata_offset,
                    want_fence: message.want_fence || service.0.keeps_fenced.load(Ordering::Relaxed),
                    want_shutdown: message.want_shutdown,
                    ..Heartbeat::default()
                };
                let reply = service.decide(|decider, context| decider.heartbeat(context, stream, &heartbeat));
                let answer = match reply {
                    Ok(reply) => LivenessResponse {
                        is_caught_up: reply.is_caught_up,
                        is_fenced: reply.is_fenced,
                        should_shut_down: reply.should_shut_down,
                        ..Default::default()
                    },
                    Err(error) => LivenessResponse {
                        error_code: error.code.code().into(),
                        error_message: error.message.to_string(),
                        ..Default::default()
                    },
                };
                if answers.send(Ok(answer)).await.is_err() {
                    break;
                }
            }
            if let Some(broker) = broker {
                let now = service.0.world.now();
                service.state().decider.stream_closed(broker, stream, now);
            }
        });
        Ok(Response::new(Box::pin(tokio_stream::wrappers::ReceiverStream::new(receiver))))
    }

    async fn metadata(&self, request: Request<MetadataRequest>) -> Result<Response<Streamed<MetadataUpdate>>, Status> {
        let service = self.clone();
        let committed = self.0.committed.subscribe();
        let next = request.into_inner().next_offset;
        let updates =
            futures::stream::unfold((service, committed, next), |(service, mut committed, next)| async move {
                committed.wait_for(|offset| *offset >= next).await.ok()?;
                let records = service.state().log.get(next as usize).cloned()?;
                let delta = Delta { offset: next, records };
                let update = MetadataUpdate {
                    kind: Some(metadata_update::Kind::Delta(delta)),
                    committed_offset: service.offset(),
                    ..Default::default()
                };
                Some((Ok(update), (service, committed, next + 1)))
            });
        Ok(Response::new(Box::pin(updates)))
    }

    async fn alter_partition(
        &self,
        request: Request<AlterPartitionRequest>,
    ) -> Result<Response<AlterPartitionResponse>, Status> {
        let request = request.into_inner();
        let change = |change: &PartitionIsrChange| IsrChange {
            topic_id: uuid(&change.topic_id),
            partition: PartitionIndex(change.partition),
            leader_epoch: LeaderEpoch(change.leader_epoch),
            new_isr: change.new_isr.iter().map(|m| (BrokerId(m.broker_id), BrokerEpoch(m.broker_epoch))).collect(),
            leader_recovery_state: LeaderRecoveryState::from_code(change.leader_recovery_state).expect("known"),
            partition_epoch: PartitionEpoch(change.partition_epoch),
        };
        let wanted = AlterPartition {
            broker_id: BrokerId(request.broker_id),
            broker_epoch: BrokerEpoch(request.broker_epoch),
            partitions: request.partitions.iter().map(change).collect(),
        };
        let results = match self.decide(|decider, context| decider.alter_partition(context, &wanted)) {
            Ok(results) => results,
            Err(error) => {
                let error_code = error.code.code().into();
                return Ok(Response::new(AlterPartitionResponse { error_code, ..Default::default() }));
            }
        };
        let results = results.into_iter().map(|result| {
            let named = PartitionIsrResult {
                topic_id: result.topic_id.0.to_vec(),
                partition: result.partition.0,
                ..Default::default()
            };
            match result.result {
                Err(error) => PartitionIsrResult { error_code: error.code().into(), ..named },
                Ok(state) => PartitionIsrResult {
                    leader: state.leader.0,
                    leader_epoch: state.leader_epoch.0,
                    isr: state.isr.iter().map(|id| id.0).collect(),
                    partition_epoch: state.partition_epoch.0,
                    ..named
                },
            }
        });
        Ok(Response::new(AlterPartitionResponse { error_code: 0, partitions: results.collect() }))
    }

    async fn assign_directories(
        &self,
        request: Request<AssignDirectoriesRequest>,
    ) -> Result<Response<AssignDirectoriesResponse>, Status> {
        let error_codes = vec![0; request.into_inner().replicas.len()];
        Ok(Response::new(AssignDirectoriesResponse { error_code: 0, error_codes }))
    }

    async fn report_logs(&self, request: Request<ReportLogsRequest>) -> Result<Response<ReportLogsResponse>, Status> {
        let results = vec![LogReportResult::default(); request.into_inner().logs.len()];
        Ok(Response::new(ReportLogsResponse { error_code: 0, results }))
    }

    async fn allocate_producer_ids(
        &self,
        request: Request<AllocateProducerIdsRequest>,
    ) -> Result<Response<AllocateProducerIdsResponse>, Status> {
        let request = request.into_inner();
        let broker = BrokerId(request.broker_id);
        let epoch = BrokerEpoch(request.broker_epoch);
        let block = self.decide(|decider, context| decider.allocate_producer_ids(context, broker, epoch));
        let block = block.map_err(|error| Status::internal(error.message.to_string()))?;
        Ok(Response::new(AllocateProducerIdsResponse {
            error_code: 0,
            first_producer_id: block.first.0,
            count: block.count,
        }))
    }

    async fn forward(&self, request: Request<ForwardRequest>) -> Result<Response<ForwardResponse>, Status> {
        let request = request.into_inner();
        let request = ForwardedRequest {
            api_key: request.api_key as i16,
            version: request.api_version as i16,
            attempt: Some(Attempt {
                request_id: uuid(&request.request_id),
                first_sent_after: request.first_sent_after,
            }),
            body: request.body,
        };
        let body = self.decide(|decider, context| decider.forward(context, request));
        if self.0.loses_next_response.swap(false, Ordering::Relaxed) {
            return Err(Status::unavailable("the connection broke"));
        }
        let body = body.map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(Response::new(ForwardResponse { body, metadata_offset: self.offset(), ..Default::default() }))
    }
}
