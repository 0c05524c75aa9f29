//! The commands of `tests/scripts/streams_groups`, and random histories of a streams group.
//!
//! The commands are `streams join a TOPOLOGY`, `beat a 2 [TASKS]`, `leave a`, `away a`, `describe` and `description a EPOCH`.
//!
//! In a topology such as `t,>r/<r,$c`, slashes separate the subtopologies. `t` is a source topic, `>r` and `<r` write and read a
//! repartition topic, `<r:3` fixes its partitions, `$c` is a changelog, and `&` joins all inputs. The tasks `a0:0,1/s1:2` are two
//! active ones of the first subtopology and a standby of the second; `-` are none.

use odradek_broker_core::group::{ConsumerState, StreamsGroup, StreamsRecord, StreamsRequest, TaskRole};
use odradek_common::rng::Rng as _;
use odradek_wire::create_topics_request::CreatableTopic;
use odradek_wire::streams_group_describe_response::{Assignment, DescribedGroup};
use odradek_wire::streams_group_heartbeat_request as sent;
use odradek_wire::streams_group_topology_description_update_request as described;
use odradek_wire::{StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};

use super::*;

/// In the order of [`TaskRole`].
const ROLES: [char; 3] = ['a', 's', 'w'];

#[test]
fn scripts() {
    crate::check_scripts("streams_groups", run_script);
}

impl Bench {
    pub(super) fn run_streams(&mut self, words: &Words<'_>) {
        let beat = |epoch, tasks| StreamsRequest::Heartbeat(words.client(), Box::new(heartbeat(words, epoch, tasks)));
        let request = match words.word(1) {
            "join" => beat(0, Some("-")),
            "beat" => beat(words.number(3), words.plain.get(4).copied()),
            "leave" => beat(-1, None),
            "away" => beat(-2, None),
            "describe" => StreamsRequest::Describe { with_description: true },
            "description" => StreamsRequest::UpdateDescription(description(words)),
            other => panic!("{other} is no command"),
        };
        self.request(GroupRequest::Streams(words.group().as_str().into(), Arc::new(self.image.clone()), request));
    }
}

fn heartbeat(words: &Words<'_>, member_epoch: i32, tasks: Option<&str>) -> StreamsGroupHeartbeatRequest {
    let joins = member_epoch == 0;
    let [active_tasks, standby_tasks, warmup_tasks] = ROLES.map(|role| {
        let sets = tasks?.split('/').filter_map(|set| set.strip_prefix(role)?.split_once(':'));
        let sets = sets.map(|(id, numbers)| sent::TaskIds {
            subtopology_id: id.into(),
            partitions: numbers.split(',').map(|number| number.parse().expect("a task")).collect(),
            ..Default::default()
        });
        Some(sets.collect())
    });
    let mut request = StreamsGroupHeartbeatRequest {
        rack_id: words.text("rack"),
        group_id: words.group(),
        member_id: words.word(2).into(),
        member_epoch,
        instance_id: words.text("instance"),
        rebalance_timeout_ms: if joins { 30_000 } else { -1 },
        topology: joins.then(|| sent::Topology {
            epoch: words.named_number("topology", 0),
            subtopologies: words.word(3).split('/').enumerate().map(subtopology).collect(),
            ..Default::default()
        }),
        active_tasks,
        standby_tasks,
        warmup_tasks,
        process_id: words.text("process").or_else(|| joins.then(|| words.word(2).into())),
        user_endpoint: words.text("host").map(|host| sent::Endpoint { host, port: 80, ..Default::default() }),
        endpoint_information_epoch: words.named_number("endpoints", 0),
        client_tags: words.text("tag").map(|key| vec![sent::KeyValue { key, ..Default::default() }]),
        shutdown_application: words.named.contains_key("shutdown"),
        ..Default::default()
    };

    if words.named.contains_key("order") {
        for one in request.topology.iter_mut().flat_map(|topology| &mut topology.subtopologies) {
            one.copartition_groups.reverse();
            one.copartition_groups.iter_mut().for_each(|group| group.source_topics.reverse());
        }
    }
    request
}

fn subtopology((id, text): (usize, &str)) -> sent::Subtopology {
    let mut one = sent::Subtopology { subtopology_id: id.to_string().into(), ..Default::default() };
    let internal = |text: &str| {
        let (name, count) = text.split_once(':').unwrap_or((text, "0"));
        sent::TopicInfo { name: name.into(), partitions: count.parse().expect("partitions"), ..Default::default() }
    };
    for part in text.split(',') {
        match part.split_at(1) {
            (">", name) => one.repartition_sink_topics.push(name.into()),
            ("<", topic) => one.repartition_source_topics.push(internal(topic)),
            ("$", topic) => one.state_changelog_topics.push(internal(topic)),
            ("&", _) => one.copartition_groups.push(sent::CopartitionGroup {
                source_topics: (0..).take(one.source_topics.len()).collect(),
                repartition_source_topics: (0..).take(one.repartition_source_topics.len()).collect(),
                ..Default::default()
            }),
            _ => one.source_topics.push(part.into()),
        }
    }
    one
}

fn description(words: &Words<'_>) -> described::StreamsGroupTopologyDescriptionUpdateRequest {
    let node_type = words.named_number("type", 1);
    let node = described::TopologyDescriptionNode { name: "n".repeat(100).into(), node_type, ..Default::default() };
    let nodes = vec![node; words.named_number("nodes", 1)];
    let subtopologies = vec![described::TopologyDescriptionSubtopology { nodes, ..Default::default() }];
    described::StreamsGroupTopologyDescriptionUpdateRequest {
        group_id: words.group(),
        member_id: words.word(2).into(),
        topology_epoch: words.number(3),
        topology_description: described::TopologyDescription { subtopologies, ..Default::default() },
        ..Default::default()
    }
}

pub(super) fn record_text(record: &StreamsRecord) -> String {
    match record {
        StreamsRecord::Members(ConsumerRecord::Member(id, Some(info))) => {
            format!("member {id} process={}", info.streams.process_id)
        }
        StreamsRecord::Members(record) => {
            Bench::members_record_text(record, |set| format!("{}{}", ROLES[set.role as usize], set.subtopology))
        }
        StreamsRecord::Epoch(epoch, basis) => format!("epoch {} ready={}", epoch.epoch, basis.ready_topology.is_some()),
        StreamsRecord::Topology(None) => "topology gone".to_owned(),
        StreamsRecord::Topology(Some(topology)) => {
            format!("topology {} description={:?}", topology.epoch, topology.description.as_ref().map(Bytes::len))
        }
    }
}

fn tasks_text(response: &StreamsGroupHeartbeatResponse) -> Option<String> {
    let lists = ROLES.iter().zip([response.active_tasks.as_ref()?, response.standby_tasks.as_ref()?]);
    let sets = lists.flat_map(|(role, list)| list.iter().map(move |set| (role, set)));
    Some(partitions_text(sets.map(|(role, set)| (format!("{role}{}", set.subtopology_id), &set.partitions))))
}

pub(super) fn heartbeat_text(response: &StreamsGroupHeartbeatResponse, missing: &[CreatableTopic]) -> String {
    let tasks = tasks_text(response).unwrap_or_else(|| "as before".to_owned());
    let wish = if response.topology_description_required { ", description?" } else { "" };
    let mut text = format!("{}@{} {tasks}{wish}", response.member_id, response.member_epoch);
    for status in response.status.iter().flatten() {
        let _ = write!(text, "\n= status {}: {}", status.status_code, status.status_detail);
    }
    for topic in missing {
        let _ = write!(text, "\n= create {} with {} partitions", topic.name, topic.num_partitions);
    }
    for one in response.partitions_by_user_endpoint.iter().flatten() {
        let [active, standby] = [&one.active_partitions, &one.standby_partitions]
            .map(|topics| partitions_text(topics.iter().map(|topic| (&topic.topic, &topic.partitions))));
        let epoch = response.endpoint_information_epoch;
        let _ = write!(text, "\n= endpoints {epoch}: {} {active} standby {standby}", one.user_endpoint.host);
    }
    text
}

pub(super) fn described_text(group: &DescribedGroup) -> String {
    let nodes = group.topology_description.as_ref().map(|description| description.subtopologies[0].nodes.len());
    let DescribedGroup { group_state, group_epoch, assignment_epoch, .. } = group;
    let mut text = format!("{group_state} epoch={group_epoch} target={assignment_epoch} nodes={nodes:?}");
    let active =
        |all: &Assignment| partitions_text(all.active_tasks.iter().map(|set| (&set.subtopology_id, &set.partitions)));
    for member in &group.members {
        let [has, target] = [&member.assignment, &member.target_assignment].map(active);
        let _ = write!(text, "\n= {}@{} runs {has} of {target}", member.member_id, member.member_epoch);
        text.extend(member.rack_id.as_ref().map(|rack| format!(" in rack {rack}")));
    }
    text
}

pub(super) fn check(own: &GroupShard, loaded: &GroupShard) {
    let text = |group: &StreamsGroup| (members_text(&group.members), group.topology.clone(), group.basis.clone());
    let texts = |shard: &GroupShard| shard.streams_groups().values().map(text).collect::<Vec<_>>();
    assert_eq!(texts(own), texts(loaded), "a new leader would load other streams groups");
    for (id, group) in own.streams_groups() {
        assert!(own.group(id).is_none(), "{id} is a group of two kinds");
        let mut active = BTreeSet::new();
        let mut in_process = BTreeMap::new();
        for member in group.members.members() {
            for (set, number) in member.current.held() {
                let task = (set.subtopology, number);
                assert!(set.role != TaskRole::Active || active.insert(task.clone()), "{task:?} is active twice");
                let other = in_process.insert((&member.info.streams.process_id, task), &member.id);
                assert!(other.is_none_or(|other| *other == member.id), "{} shares a task with {other:?}", member.id);
            }
        }
    }
}

#[test]
fn the_largest_topology_is_assigned_in_batches_that_a_log_accepts() {
    let mut bench = Bench::new();
    for line in [
        "topic t 50000",
        "topic c 50000",
        "config streams.initial.rebalance.delay.ms 0",
        "config streams.assignment.interval.ms 0",
        "streams join a t,$c/t",
    ] {
        bench.run(line);
    }
    assert_eq!(
        bench.runtime.shard().streams_groups()["g"].members.members().flat_map(|it| it.current.held()).count(),
        100_000
    );
    let largest = bench.log.batches.iter().map(Bytes::len).max();
    assert!(largest <= Some(1 << 20), "{largest:?}");
}

#[test]
fn only_the_offsets_of_existing_tasks_are_kept() {
    let mut bench = Bench::new();
    ["topic t 2", "streams join a t"].into_iter().for_each(|line| bench.run(line));
    let mut report = |tasks: Vec<(&str, i32)>| {
        let words = Words::of("streams join a t");
        let offset = |(id, partition): (&str, i32)| sent::TaskOffset {
            subtopology_id: id.into(),
            partition,
            ..Default::default()
        };
        let task_offsets = Some(tasks.into_iter().map(offset).collect());
        let request = Box::new(StreamsGroupHeartbeatRequest { task_offsets, ..heartbeat(&words, 0, Some("-")) });
        bench.request(GroupRequest::Streams(
            "g".into(),
            Arc::new(bench.image.clone()),
            StreamsRequest::Heartbeat(words.client(), request),
        ));
        if let Some(GroupResponse::Refused(refusal)) = bench.last.take() {
            return Err(refusal.code);
        }
        bench.run_streams(&Words::of("streams describe"));
        let Some(GroupResponse::StreamsDescribe(group)) = bench.last.take() else { panic!("no description") };
        Ok(Vec::from_iter(group.members[0].task_offsets.iter().map(|one| one.partition)))
    };
    assert_eq!(report(vec![("0", 1), ("0", 2), ("0", -1), ("other", 0)]), Ok(vec![1]));
    assert_eq!(report(vec![("0", 0); 100_001]), Err(ErrorCode::InvalidRequest));
}

/// What a member has learned from the responses that reached it.
#[derive(Clone, Default, Debug)]
struct StreamsThread {
    epoch: i32,
    tasks: String,
    active: Vec<(Str, i32)>,
}

impl StreamsThread {
    fn beat(&mut self, bench: &mut Bench, n: usize, is_response_lost: bool) {
        let line = match self.epoch {
            0 => format!("streams join m{n} t/u,$c process=p{}", n % 3),
            epoch => format!("streams beat m{n} {epoch} {}", self.tasks),
        };
        bench.run_streams(&Words::of(&line));
        match bench.last.take().filter(|_| !is_response_lost) {
            Some(GroupResponse::StreamsHeartbeat(response, _)) => {
                self.epoch = response.member_epoch;
                if let Some(tasks) = tasks_text(&response) {
                    self.tasks = tasks.replace(['[', ' ', ']'], "/");
                    let sets = response.active_tasks.iter().flatten();
                    self.active =
                        sets.flat_map(|set| set.partitions.iter().map(|n| (set.subtopology_id.clone(), *n))).collect();
                }
            }
            Some(GroupResponse::Refused(refusal)) => {
                assert_eq!(refusal.code, ErrorCode::FencedMemberEpoch, "{refusal}");
                *self = Self::default();
            }
            _ => {}
        }
    }
}

#[test]
fn no_task_runs_twice_and_all_run_in_the_end_despite_lost_responses_and_failovers() {
    for seed in 0..30 {
        let mut rng = SplitMix64::new(seed);
        let mut bench = Bench::new();
        ["topic t 3", "topic u 5", "topic c 5"].into_iter().for_each(|line| bench.run(line));
        bench.run("config streams.initial.rebalance.delay.ms 0");
        bench.run("config streams.assignment.interval.ms 0");
        let mut threads = vec![StreamsThread::default(); 4];
        let running = |threads: &[StreamsThread]| {
            let all: Vec<_> = threads.iter().flat_map(|thread| &thread.active).collect();
            assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), all.len(), "seed {seed}: {threads:?}");
            all.len()
        };
        for _ in 0..100 {
            let n = rng.below(4) as usize;
            match rng.below(20) {
                0 => bench.run("reload"),
                1 => bench.run(&format!("config streams.num.standby.replicas {}", rng.below(3))),
                2 | 3 => {
                    threads[n] = StreamsThread::default();
                    bench.run(&format!("streams leave m{n}"));
                }
                luck => {
                    bench.log.refuse = (luck == 4).then_some(ErrorCode::NotEnoughReplicas);
                    threads[n].beat(&mut bench, n, luck < 8);
                    bench.log.refuse = None;
                }
            }
            running(&threads);
        }
        (0..4).cycle().take(24).for_each(|n| threads[n].beat(&mut bench, n, false));
        assert_eq!(running(&threads), 8, "seed {seed}: {threads:?}");
        assert_eq!(bench.runtime.shard().streams_groups()["g"].state(), ConsumerState::Stable, "seed {seed}");
    }
}
