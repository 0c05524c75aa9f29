//! The commands of `odradek mirror`, as an operator gives them who repeats each one until it succeeds.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use odradek_client::admin::Admin;
use odradek_client::error::{ClientError, ErrorKind};
use odradek_common::config::HostPort;
use odradek_operations::cluster::mirrors;
use odradek_proto::admin::{
    CreateMirrorRequest, DescribeMirrorRequest, DescribeMirrorResponse, MirrorCut, MirrorState, PromoteMirrorRequest,
    ReverseMirrorRequest, VerifyMirrorRequest, VerifyVerdict,
};

use crate::cluster::Cluster;
use crate::faults::HEALING_MAX;

/// Each site has at most one mirror, whose source is the other site.
pub const MIRROR: &str = "other-site";
const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// A command that runs while the caller injects faults.
#[must_use]
pub struct RunningCommand<T> {
    what: &'static str,
    /// Of the last attempt.
    result: Rc<RefCell<Result<T, ClientError>>>,
}

impl<T: 'static> RunningCommand<T> {
    pub fn start(
        cluster: &mut Cluster<'_>,
        what: &'static str,
        command: impl AsyncFn(&mut Admin) -> Result<T, ClientError> + 'static,
    ) -> Self {
        let site = cluster.site();
        let controllers = crate::addresses::controllers(site).into_iter().map(|(host, port)| HostPort { host, port });
        let history = cluster.history.clone();
        let result = Rc::new(RefCell::new(Err(ClientError::failed("no answer"))));
        let last = result.clone();
        cluster.client(move |world| async move {
            loop {
                let attempt = command(&mut Admin::new(&world, controllers.clone().collect(), TIMEOUT)).await;
                *last.borrow_mut() = attempt;
                if last.borrow().is_ok() {
                    history.note(format_args!("{site:?}: {what}"));
                    return history.count_work(what);
                }
                world.sleep(RETRY_PAUSE).await;
            }
        });
        Self { what, result }
    }

    /// Liveness: without faults, the command succeeds.
    pub fn finish(self, cluster: &mut Cluster<'_>) -> T {
        cluster.wait_for(HEALING_MAX, |_| self.result.borrow().is_ok());
        let result = self.result.replace(Err(ClientError::failed("finished")));
        result.unwrap_or_else(|error| {
            cluster.fail(&format!("liveness: not within {HEALING_MAX:?}: {}: {error}", self.what))
        })
    }
}

pub fn mirror_of_everything(cluster: &mut Cluster<'_>) -> CreateMirrorRequest {
    let source = cluster.at(cluster.site().other(), |cluster| cluster.bootstrap());
    CreateMirrorRequest {
        name: MIRROR.to_owned(),
        source_addresses: source.iter().map(|(host, port)| format!("{host}:{port}")).collect(),
        topics: vec!["*".to_owned()],
        groups: vec!["*".to_owned()],
        copies_acls: true,
        copies_quotas: true,
        ..Default::default()
    }
}

/// An attempt whose answer was lost may have created the mirror.
fn created<T>(result: Result<T, ClientError>) -> Result<(), ClientError> {
    match result {
        Err(error) if error.kind != ErrorKind::Exists => Err(error),
        _ => Ok(()),
    }
}

pub fn create(cluster: &mut Cluster<'_>) -> RunningCommand<()> {
    let request = mirror_of_everything(cluster);
    RunningCommand::start(cluster, "mirror created", async move |admin| {
        created(mirrors::call(admin, MIRROR, request.clone()).await)
    })
}

pub fn reverse(cluster: &mut Cluster<'_>) -> RunningCommand<()> {
    let request = ReverseMirrorRequest { mirror: Some(mirror_of_everything(cluster)), ..Default::default() };
    RunningCommand::start(cluster, "mirror reversed", async move |admin| {
        created(mirrors::call(admin, MIRROR, request.clone()).await)
    })
}

pub fn preview_reverse(cluster: &mut Cluster<'_>) -> Vec<MirrorCut> {
    let mirror = Some(mirror_of_everything(cluster));
    let request = ReverseMirrorRequest { mirror, validate_only: true, ..Default::default() };
    let preview = async move |admin: &mut Admin| mirrors::call(admin, MIRROR, request.clone()).await;
    RunningCommand::start(cluster, "reverse previewed", preview).finish(cluster).cuts
}

pub fn promote(cluster: &mut Cluster<'_>) -> RunningCommand<()> {
    make_writable(cluster, "mirror promoted", false)
}

pub fn fail_over(cluster: &mut Cluster<'_>) -> RunningCommand<()> {
    make_writable(cluster, "mirror failed over", true)
}

fn make_writable(cluster: &mut Cluster<'_>, what: &'static str, is_failover: bool) -> RunningCommand<()> {
    RunningCommand::start(cluster, what, async move |admin| {
        let request = PromoteMirrorRequest { name: MIRROR.to_owned(), is_failover, ..Default::default() };
        let response = mirrors::call(admin, MIRROR, request).await?;
        if response.is_promoted { Ok(()) } else { Err(ClientError::failed(format!("{:?}", response.obstacles))) }
    })
}

/// `verify` must find no difference.
pub fn verify(cluster: &mut Cluster<'_>) {
    let command = RunningCommand::start(cluster, "mirror verified", async |admin| {
        let request = VerifyMirrorRequest { name: MIRROR.to_owned(), ..Default::default() };
        let partitions = mirrors::verify(admin, request, |_| ()).await?.partitions;
        match partitions.iter().find(|partition| partition.verdict() == VerifyVerdict::Unspecified) {
            Some(unread) => Err(ClientError::failed(format!("{unread:?}"))),
            None => Ok(partitions),
        }
    });
    let partitions = command.finish(cluster);
    let is_equal = partitions.iter().all(|partition| partition.verdict() == VerifyVerdict::Equal);
    assert!(is_equal && !partitions.is_empty(), "rule 17: verify reports {partitions:?}");
}

pub fn await_status(
    cluster: &mut Cluster<'_>,
    what: &'static str,
    is_so: impl Fn(&DescribeMirrorResponse) -> bool + 'static,
) -> DescribeMirrorResponse {
    let command = RunningCommand::start(cluster, what, async move |admin| {
        let request = DescribeMirrorRequest { name: MIRROR.to_owned(), include_partitions: true, ..Default::default() };
        let status = admin.call(MIRROR, request).await?;
        if is_so(&status) { Ok(status) } else { Err(ClientError::failed(format!("{status:?}"))) }
    });
    command.finish(cluster)
}

/// Waits until the mirror copies this number of topics, without a problem and less than a second behind. It must not have stopped.
pub fn await_following(cluster: &mut Cluster<'_>, topics: usize) {
    let status = await_status(cluster, "mirror follows", move |status| {
        let is_well = status.mirror.iter().any(|it| it.problems.is_empty() && it.lag_ms.is_some_and(|lag| lag < 1_000));
        (is_well && status.topics.len() == topics) || is_stopped(status)
    });
    assert!(!is_stopped(&status), "rule 17: the mirror of a sound source has stopped: {:?}", status.mirror);
}

pub fn is_stopped(status: &DescribeMirrorResponse) -> bool {
    status.topics.iter().any(|topic| topic.state() == MirrorState::Stopped)
}
