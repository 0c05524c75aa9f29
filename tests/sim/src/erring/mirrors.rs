//! The operator who errs, with two clusters. Each topic moves between them by itself: it is promoted or failed over, and reversed.
//! Meanwhile mirrors are paused, the sites are parted, the source compacts, and the copy gets a short retention or a rehearsal.
//!
//! Readers of committed records judge each step (rule 17). They never see an aborted record. Whatever they lose by a promotion or a
//! reversal, that command has named. `applications` has the writers and the readers.

mod applications;

use std::ops::Range;
use std::time::Duration;

use odradek_client::admin::Admin;
use odradek_client::error::{ClientError, ErrorKind};
use odradek_common::rng::Rng;
use odradek_operations::cluster::mirrors;
use odradek_proto::admin::{
    AlterMirrorRequest, CreateMirrorRequest, MirrorCuts, PromoteMirrorRequest, PromotionFinding, ReverseMirrorRequest,
    TruncateMirrorRequest,
};

use self::applications::{Application, CommittedRecords};
use super::{draw, draw_turn};
use crate::cluster::{Cluster, Site};
use crate::faults::{self, ActiveFault, Fault};
use crate::mirroring::operator::{self, MIRROR, RunningCommand};
use crate::mirroring::perform;
use crate::mixes::{compare_replicas, topic};
use crate::workload::{Topic, create_topic};

const SMALL_SEGMENTS: (&str, &str) = ("internal.segment.bytes", "1200");
const COMPACTED: &[(&str, &str)] = &[
    SMALL_SEGMENTS,
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("delete.retention.ms", "3000"),
];
const ORDERS: Topic = Topic { partitions: 1, ..topic("orders", -1, &[SMALL_SEGMENTS]) };
const ACCOUNTS: Topic = Topic { name: "accounts", configs: COMPACTED, ..ORDERS };
const TOPICS: [Topic; 3] = [ORDERS, Topic { name: "payments", ..ORDERS }, ACCOUNTS];

/// Takes the index of a topic.
type Turn = fn(&mut MirrorOperator, &mut Cluster<'_>, usize);

const REPERTOIRE: &[(u64, &str, Turn)] = &[
    (3, "records written", MirrorOperator::write),
    (3, "transaction begun or ended", MirrorOperator::transact),
    (2, "mirror paused or resumed", MirrorOperator::pause_or_resume),
    (1, "sites parted or joined", MirrorOperator::part_or_join),
    (2, "long absence", MirrorOperator::stay_away),
    (1, "short retention of a copy", MirrorOperator::shorten_retention),
    (1, "rehearsal with the real group", MirrorOperator::rehearse),
    (3, "promotion or reversal", MirrorOperator::promote_or_reverse),
    (3, "failover or reversal", MirrorOperator::fail_over_or_reverse),
    (2, "fault", MirrorOperator::meet_fault),
];

struct MirrorOperator {
    topics: Vec<MovingTopic>,
    parting: Option<ActiveFault>,
    reversal_count: usize,
}

struct MovingTopic {
    application: Application,
    /// The mirror that copies it at the other site. `None` from a move until its reversal.
    mirror: Option<String>,
}

pub fn run(cluster: &mut Cluster<'_>) {
    cluster.add_standby();
    perform(cluster, Site::Primary, "the topics are there", async |context| {
        for topic in TOPICS {
            create_topic(context.world.clone(), context.bootstrap.clone(), topic, context.history.clone()).await;
        }
    });
    let moving = |topic: &Topic| MovingTopic { application: Application::new(topic), mirror: Some(MIRROR.to_owned()) };
    let mut operator = MirrorOperator { topics: TOPICS.iter().map(moving).collect(), parting: None, reversal_count: 0 };
    (0..TOPICS.len()).for_each(|index| operator.write(cluster, index));
    cluster.at(Site::Standby, |cluster| {
        operator::create(cluster).finish(cluster);
        operator::await_following(cluster, TOPICS.len());
    });
    for _ in 0..10 + cluster.rng.below(10) {
        let index = cluster.rng.below(TOPICS.len() as u64) as usize;
        draw_turn(cluster, REPERTOIRE)(&mut operator, cluster, index);
        let pause = Duration::from_millis(cluster.rng.below(2_000));
        cluster.run_for(pause);
    }
    cluster.note("the operator stops erring");
    (0..TOPICS.len()).for_each(|index| operator.promote_or_reverse(cluster, index));
    for site in [Site::Primary, Site::Standby] {
        cluster.at(site, |cluster| compare_replicas(cluster, &TOPICS));
    }
}

impl MirrorOperator {
    fn write(&mut self, cluster: &mut Cluster<'_>, index: usize) {
        self.topics[index].application.write(cluster);
    }

    fn transact(&mut self, cluster: &mut Cluster<'_>, index: usize) {
        let application = &mut self.topics[index].application;
        if !application.end_transaction(cluster) {
            let commits = cluster.rng.below(2) == 0;
            application.begin_transaction(cluster, commits);
        }
    }

    fn pause_or_resume(&mut self, cluster: &mut Cluster<'_>, index: usize) {
        let is_paused = cluster.rng.below(3) != 0;
        self.topics[index].set_paused(cluster, is_paused);
    }

    fn part_or_join(&mut self, cluster: &mut Cluster<'_>, _: usize) {
        match self.parting.take() {
            Some(parting) => parting.end(cluster),
            None => self.parting = Some(faults::part_sites(cluster)),
        }
    }

    /// The copy has the beginning of a transaction, and the source's cleaner has time to remove its end, and tombstones.
    fn stay_away(&mut self, cluster: &mut Cluster<'_>, _: usize) {
        let topic = self.topics.last_mut().expect("the compacted topic");
        topic.application.end_transaction(cluster);
        if cluster.rng.below(2) == 0 {
            topic.application.begin_transaction(cluster, false);
        }
        cluster.run_for(Duration::from_secs(1));
        if cluster.rng.below(2) == 0 {
            topic.set_paused(cluster, true);
        } else {
            self.parting.get_or_insert_with(|| faults::part_sites(cluster));
        }
        topic.application.end_transaction(cluster);
        topic.application.delete_key_and_churn(cluster);
        topic.application.begin_transaction(cluster, true);
    }

    fn shorten_retention(&mut self, cluster: &mut Cluster<'_>, index: usize) {
        let topic = &self.topics[index];
        if topic.mirror.is_some() {
            topic.application.expire_copy(cluster);
        }
    }

    fn rehearse(&mut self, cluster: &mut Cluster<'_>, index: usize) {
        let application = &self.topics[index].application;
        application.commit(cluster, application.home.other(), Some(0));
    }

    fn meet_fault(&mut self, cluster: &mut Cluster<'_>, index: usize) {
        let site = draw(cluster, &[Site::Primary, Site::Standby]);
        // A copy that meets the fault has something to copy.
        let write = |cluster: &mut Cluster<'_>| {
            if self.topics[index].application.home != site {
                self.write(cluster, index);
            }
        };
        cluster.at(site, |cluster| faults::overlap_with(cluster, &Fault::BRIEF, 1, write));
    }

    fn join_sites(&mut self, cluster: &mut Cluster<'_>) {
        self.parting.take().into_iter().for_each(|parting| parting.end(cluster));
    }

    fn promote_or_reverse(&mut self, cluster: &mut Cluster<'_>, index: usize) {
        self.join_sites(cluster);
        let Some(mirror) = self.topics[index].mirror.take() else { return self.reverse(cluster, index) };
        let target = self.topics[index].application.home.other();
        let moved = self.topics.iter().map(|topic| &topic.application).find(|other| other.home == target);
        let moved = moved.map(|other| other.name);
        let application = &mut self.topics[index].application;
        application.end_transaction(cluster);
        let member = moved.map(|moved| applications::join(cluster, target, moved));
        let position = application.commit(cluster, application.home, None);
        let before = application.read(cluster, application.home);
        let named = catch_up(cluster, application, mirror, true);
        application.home = target;
        let deleted = named.iter().filter(|it| it.kind == "source_only").filter_map(|it| it.records).max();
        let after = application.read(cluster, target);
        application.check_same(&before, &after, deleted.map_or(0, |count| before.start + count));
        let committed = application.committed(cluster);
        let is_named = named.iter().any(|it| it.kind == "group_behind");
        assert!(committed == position || is_named, "rule 17: the group was at {position}, and is at {committed}");
        member.into_iter().for_each(|member| applications::leave(cluster, target, member));
    }

    /// The former home goes on for a while.
    fn fail_over_or_reverse(&mut self, cluster: &mut Cluster<'_>, index: usize) {
        let Some(name) = self.topics[index].mirror.take() else { return self.promote_or_reverse(cluster, index) };
        let application = &mut self.topics[index].application;
        if cluster.rng.below(2) == 0 {
            application.end_transaction(cluster);
            application.begin_transaction(cluster, true);
            cluster.run_for(Duration::from_secs(1));
        }
        let target = application.home.other();
        let topics = vec![application.name.to_owned()];
        let request = PromoteMirrorRequest { name, topics, is_failover: true, ..Default::default() };
        command(cluster, target, "topic failed over", async move |admin| {
            mirrors::call(admin, &request.name, request.clone()).await
        });
        application.end_transaction(cluster);
        application.write(cluster);
        application.home = target;
        application.read(cluster, target);
    }

    fn reverse(&mut self, cluster: &mut Cluster<'_>, index: usize) {
        self.reversal_count += 1;
        let name = format!("back-{}", self.reversal_count);
        self.topics[index].mirror = Some(name.clone());
        let application = &mut self.topics[index].application;
        application.end_transaction(cluster);
        let former = application.home.other();
        let before = application.read(cluster, former);
        let mirror = CreateMirrorRequest {
            name: name.clone(),
            topics: vec![application.name.to_owned()],
            ..cluster.at(former, operator::mirror_of_everything)
        };
        let preview = command(cluster, former, "topic reversed", async move |admin| {
            let request = |validate_only| ReverseMirrorRequest {
                mirror: Some(mirror.clone()),
                validate_only,
                ..Default::default()
            };
            let preview = mirrors::call(admin, &mirror.name, request(true)).await?;
            loop {
                match mirrors::call(admin, &mirror.name, request(false)).await {
                    Err(error) if error.kind != ErrorKind::Exists => admin.renew(),
                    _ => return Ok(preview),
                }
            }
        });
        catch_up(cluster, application, name, false);
        let after = application.read(cluster, former);
        let at_home = application.read(cluster, application.home);
        application.check_same(&at_home, &after, after.start);
        if !application.is_compacted {
            check_named(cluster, &before, &after, &preview);
        }
    }
}

impl MovingTopic {
    fn set_paused(&self, cluster: &mut Cluster<'_>, is_paused: bool) {
        let Some(name) = self.mirror.clone() else { return };
        let site = self.application.home.other();
        command(cluster, site, "mirror altered", async move |admin| set_paused(admin, &name, is_paused).await);
    }
}

async fn set_paused(admin: &mut Admin, name: &str, is_paused: bool) -> Result<(), ClientError> {
    let request = AlterMirrorRequest { name: name.to_owned(), is_paused: Some(is_paused), ..Default::default() };
    mirrors::call(admin, name, request).await.map(drop)
}

fn command<T: 'static>(
    cluster: &mut Cluster<'_>,
    site: Site,
    what: &'static str,
    command: impl AsyncFn(&mut Admin) -> Result<T, ClientError> + 'static,
) -> T {
    cluster.at(site, |cluster| RunningCommand::start(cluster, what, command).finish(cluster))
}

/// Does what the obstacles of a promotion ask for, until none is left. Returns its warnings.
fn catch_up(
    cluster: &mut Cluster<'_>,
    application: &Application,
    name: String,
    promotes: bool,
) -> Vec<PromotionFinding> {
    let topics = vec![application.name.to_owned()];
    let is_compacted = application.is_compacted;
    let history = cluster.history.clone();
    let what = if promotes { "topic promoted" } else { "topic follows" };
    command(cluster, application.home.other(), what, async move |admin| {
        let request = PromoteMirrorRequest {
            name: name.clone(),
            topics: topics.clone(),
            validate_only: !promotes,
            ..Default::default()
        };
        let mut response = mirrors::call(admin, &name, request.clone()).await?;
        let is_difference = |it: &PromotionFinding| matches!(it.kind.as_str(), "source_only" | "group_behind");
        if !response.obstacles.is_empty() && response.obstacles.iter().all(is_difference) {
            history.count_work("difference accepted");
            response =
                mirrors::call(admin, &name, PromoteMirrorRequest { accepts_differences: true, ..request }).await?;
        }
        match response.obstacles.first().map(|first| first.kind.as_str()) {
            None => return Ok(response.warnings),
            Some("paused") => set_paused(admin, &name, false).await?,
            // No other topic has a reason to stop.
            Some("stopped") if is_compacted => {
                let request =
                    TruncateMirrorRequest { name: name.clone(), topics: topics.clone(), ..Default::default() };
                mirrors::call(admin, &name, request).await?;
                history.count_work("compacted topic copied again");
            }
            Some(_) => {}
        }
        Err(ClientError::failed(format!("{:?}", response.obstacles)))
    })
}

/// The preview of a reversal has named each committed record that is gone after it.
fn check_named(cluster: &Cluster<'_>, before: &CommittedRecords, after: &CommittedRecords, preview: &MirrorCuts) {
    let discarded = preview.cuts.iter().chain(&preview.starts).map(|cut| cut.from_offset..cut.end_offset);
    let named: Vec<Range<i64>> =
        discarded.chain(preview.uncommitted.iter().map(|it| it.from_offset..it.end_offset)).collect();
    for (offset, _) in before.records.iter().filter(|(offset, record)| after.records.get(offset) != Some(record)) {
        let is_named = named.iter().any(|range| range.contains(offset));
        assert!(is_named, "rule 17: a reversal has taken offset {offset}, and its preview was {preview:?}");
        cluster.history.count_work("record taken by a reversal");
    }
    cluster.history.count_work_by("commit taken by a reversal", preview.uncommitted.len() as u64);
}
