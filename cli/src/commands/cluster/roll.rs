//! `odradek cluster roll` performs a rolling restart (a "roll"): it restarts one node at a time by running a shell
//! command that the user supplies.
//!
//! - `survey` reads the state of the cluster, and `preflight` determines from it whether a node can be stopped safely.
//! - `plan` orders the nodes, and refuses a roll that cannot succeed.
//! - `configs` names the nodes that this version would not start with their present configs.
//! - `plaintext` reaches the controllers of a cluster in which only the brokers require credentials.
//! - `step` restarts one node, and `witness` detects that a controller's old process has exited.
//! - `listeners` checks that clients can reach the brokers.
//! - `journal` persists the progress, so that an interrupted roll can be resumed.
//!
//! Every decision is based on a fresh survey, because the cluster changes during a roll.

mod configs;
mod journal;
mod listeners;
mod plaintext;
mod plan;
mod preflight;
mod step;
mod survey;
mod witness;

use std::time::Duration;

use odradek_client::admin::PAGE;
use odradek_client::error::{ClientError, Denial};
use odradek_client::text::units::span;
use odradek_proto::admin::{AlterReassignmentsRequest, ElectLeadersRequest, ElectionType, PartitionName, Reassignment};
use odradek_terminal::output::{self, Page, counted};
use odradek_transfer::commands::consume::interrupt::Interrupt;
use serde::Serialize;

use self::journal::RollJournal;
use self::listeners::{ExpectedListeners, ListenerCall};
use self::plan::RollPlan;
use self::survey::{ClusterSurvey, ClusterSurveyor, RollNode, SurveyDepth};
use crate::args::cluster::{RollArgs, RollRole};
use crate::commands::Context;

/// The bounds of the interval at which the cluster is polled. It grows during a long wait, because each poll may read
/// the state of all partitions.
const POLL_MIN: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(2);
/// The bounds of the interval between progress messages during one wait. It grows from `REPORT_MIN` to `REPORT_MAX`.
const REPORT_MIN: Duration = Duration::from_secs(5);
const REPORT_MAX: Duration = Duration::from_secs(60);

struct RollRun<'a> {
    context: &'a Context,
    args: &'a RollArgs,
    surveyor: ClusterSurveyor,
    journal: RollJournal,
    listeners: ExpectedListeners,
    nodes: Vec<RollNode>,
    /// The nodes that still have to restart and catch up, in the order of their restarts.
    left: Vec<RollNode>,
}

/// One progress message of the rolling restart, printed as a line of text or JSON.
#[derive(Serialize)]
struct RollEvent<'a> {
    event: &'static str,
    node: Option<i32>,
    role: Option<RollRole>,
    message: &'a str,
    done: usize,
    total: usize,
    /// The estimated time until the rolling restart is complete. `None` if nodes remain and no restart has been timed
    /// yet.
    seconds_left: Option<u64>,
}

pub async fn execute(context: &Context, args: RollArgs) -> Result<(), ClientError> {
    let mixed = Box::pin(plaintext::for_controllers(context)).await;
    let context = mixed.as_ref().unwrap_or(context);
    let surveyor = ClusterSurveyor::new(context).await?;
    let journal = RollJournal::open(&args, &surveyor.cluster_id, context.world.timestamp().0)?;
    let listeners = ExpectedListeners::default();
    let mut run = RollRun { context, args: &args, surveyor, journal, listeners, nodes: Vec::new(), left: Vec::new() };
    let mut interrupt = Interrupt::catch()?;
    match interrupt.or(run.roll()).await {
        Some(Err(error)) if !run.left.is_empty() => {
            Err(error.reworded(|cause| format!("{}. {}", cause.trim_end_matches('.'), run.way_forward())))
        }
        Some(result) => result,
        None => {
            output::note(&format!("interrupted. {}", run.way_forward()));
            interrupt.exit_if_caught();
            Err(output::reported())
        }
    }
}

impl RollRun<'_> {
    async fn roll(&mut self) -> Result<(), ClientError> {
        let args = self.args;
        let context = self.context;
        let began = context.world.instant();
        let survey = match self.survey_with_quorum(SurveyDepth::MinimumIsrs, context.options.timeout).await {
            Ok(survey) => survey,
            Err(error) => return self.fail_with_refusals(error).await,
        };
        self.nodes = plan::select(args, &survey)?;
        let mut plan = RollPlan::new(args, &self.nodes, &survey, &self.journal);
        let pending = plan::pending(&self.nodes, &survey, &self.journal);
        plan.refusals.extend(configs::check(context, args, &mut self.surveyor.admin, &survey, &pending).await);
        output::print_verdict(context.output, &plan, RollPlan::page)?;
        output::fail_with_all(plan.refusals.into_iter().map(ClientError::failed).collect())?;

        let call = ListenerCall::make(&context.world, &survey, |_| true).await;
        for doubt in call.doubts() {
            output::note(&format!("warning: {doubt}. The roll may spread that address to the other brokers."));
        }
        if args.dry_run {
            return Ok(());
        }

        self.check_right_to_elect(&survey).await?;
        let unproven = survey.brokers.keys().copied();
        let unproven = unproven.filter(|id| !survey.is_serving(*id) || self.journal.step(*id).is_some());
        self.listeners = call.into_expected(unproven);
        self.left = pending;
        self.add_replicas(&plan.additions).await?;

        while !self.left.is_empty() {
            // Reorder the remaining nodes, because the active controller, which restarts after the standbys, may have
            // changed.
            let survey = self.survey_with_quorum(SurveyDepth::Nodes, args.step_timeout).await?;
            let present = survey.nodes();
            self.left.retain(|node| present.iter().any(|other| other.id == node.id));
            self.left = plan::pending(&self.left, &survey, &self.journal);
            let Some(&node) = self.left.first() else { break };
            self.restart(node, &survey).await?;
            if !self.left.is_empty()
                && let Some(pause) = args.pause
            {
                context.world.sleep(pause).await;
            }
        }

        self.journal.finish(&self.nodes.iter().map(|node| node.id).collect::<Vec<_>>())?;
        let duration = span(context.world.instant().saturating_since(began));
        self.report(
            "complete",
            None,
            &format!("the roll of {} is complete after {duration}", counted(self.nodes.len(), "node")),
        )
    }

    /// Fails with `error`, after naming the nodes that this version would refuse. The two go together if only the
    /// brokers require credentials, and this command has none.
    async fn fail_with_refusals(&mut self, error: ClientError) -> Result<(), ClientError> {
        let mut refusals = Vec::new();
        if let Ok(survey) = self.surveyor.survey(SurveyDepth::Nodes).await {
            refusals =
                configs::check(self.context, self.args, &mut self.surveyor.admin, &survey, &survey.nodes()).await;
        }
        output::fail_with_all(refusals.into_iter().map(ClientError::failed).chain([error]).collect())
    }

    async fn survey_with_quorum(&mut self, depth: SurveyDepth, limit: Duration) -> Result<ClusterSurvey, ClientError> {
        let lacks_quorum = async |_: &mut Self, survey: &ClusterSurvey| {
            let silent: Vec<_> =
                survey.controllers.values().filter(|one| !one.responds).map(|one| &one.address).collect();
            survey.active.is_none().then(|| {
                if silent.is_empty() {
                    "no controller is active".to_owned()
                } else {
                    format!("no controller is active, and none responds at {}", output::some_of(silent))
                }
            })
        };
        self.wait(None, depth, limit, lacks_quorum).await
    }

    /// Checks that the caller is authorized to elect leaders, so that a missing permission stops the roll before the
    /// first restart. The test is an election for a nonexistent partition, which changes nothing.
    async fn check_right_to_elect(&mut self, survey: &ClusterSurvey) -> Result<(), ClientError> {
        if !self.nodes.iter().any(|node| survey.brokers.contains_key(&node.id)) {
            return Ok(());
        }
        let unknown = PartitionName { topic: self.context.world.random_uuid().to_string(), partition: Some(0) };
        let election_type = Some(ElectionType::Preferred.into());
        let request = ElectLeadersRequest { election_type, partitions: vec![unknown], ..Default::default() };
        self.surveyor.admin.renew();
        match self.surveyor.admin.call("elections", request).await {
            Err(error) if error.denial().is_some() => Err(error),
            _ => Ok(()),
        }
    }

    /// Starts the reassignments of `--add-replicas`, without waiting for them. Each restart later waits for the new
    /// replicas that it depends on.
    async fn add_replicas(&mut self, additions: &[Reassignment]) -> Result<(), ClientError> {
        for reassignments in additions.chunks(PAGE).map(<[_]>::to_vec) {
            self.surveyor.admin.renew();
            let request = AlterReassignmentsRequest { reassignments, ..Default::default() };
            let outcomes = self.surveyor.admin.call("reassignments", request).await?.partitions;
            if let Some(one) = outcomes.iter().find(|one| !one.error.is_empty()) {
                let name = format!("{}-{}", one.topic, one.partition);
                return Err(ClientError::failed(format!(
                    "{name} received no replica: {} ({})",
                    one.message, one.error
                )));
            }
        }
        Ok(())
    }

    /// Polls the cluster until the callback `obstacle` returns `None`, and returns that last survey. After the timeout
    /// `limit`, fails with the most recent obstacle or error.
    async fn wait(
        &mut self,
        node: Option<RollNode>,
        depth: SurveyDepth,
        limit: Duration,
        mut obstacle: impl AsyncFnMut(&mut Self, &ClusterSurvey) -> Option<String>,
    ) -> Result<ClusterSurvey, ClientError> {
        let world = &self.context.world;
        let began = world.instant();
        let mut report_at = REPORT_MIN;
        loop {
            let problem = match self.surveyor.survey(depth).await {
                Ok(survey) => match obstacle(self, &survey).await {
                    Some(reason) => ClientError::failed(reason),
                    None => return Ok(survey),
                },
                // Authorization errors are fatal. Authentication errors are retried while a node restarts, because a
                // node that has just started may not know the user yet.
                Err(error)
                    if error.denial() == Some(Denial::Permission) || error.denial().is_some() && node.is_none() =>
                {
                    return Err(error);
                }
                Err(error) => error,
            };

            let waited = world.instant().saturating_since(began);
            if waited >= limit {
                return Err(problem.reworded(|cause| format!("after {}, {cause}", span(limit))));
            }
            if waited >= report_at && !self.nodes.is_empty() {
                report_at = waited + (waited / 2).clamp(REPORT_MIN, REPORT_MAX);
                self.report("waiting", node, &format!("waiting for {}: {problem}", span(waited)))?;
            }
            world.sleep((waited / 16).clamp(POLL_MIN, POLL_MAX)).await;
        }
    }

    fn report(&self, event: &'static str, node: Option<RollNode>, message: &str) -> Result<(), ClientError> {
        let total = self.nodes.len();
        let time_left = self.time_left();
        let event = RollEvent {
            event,
            node: node.map(|node| node.id),
            role: node.map(|node| node.role),
            message,
            done: total - self.left.len(),
            total,
            seconds_left: time_left.map(|left| left.as_secs()),
        };
        output::print_verdict(self.context.output, &event, |event| {
            let left = time_left.filter(|left| !left.is_zero()).map(|left| format!(", about {} left", span(left)));
            Page::of(format!("[{}/{total}] {message}{}", event.done, left.unwrap_or_default()))
        })
    }

    /// Estimates the remaining time. Each node is assumed to take the mean time of the finished nodes with the same
    /// role, or of all finished nodes if there are none with that role.
    fn time_left(&self) -> Option<Duration> {
        let mean_ms = |role: Option<RollRole>| {
            let steps = self.journal.steps().filter(|step| role.is_none_or(|role| step.role == role));
            let durations = steps.filter_map(|step| step.duration_ms);
            durations.clone().fold(0, u64::saturating_add).checked_div(durations.count() as u64)
        };
        let steps = self.left.iter().map(|node| mean_ms(Some(node.role)).or_else(|| mean_ms(None)));
        let pauses = self.args.pause.unwrap_or_default() * self.left.len().saturating_sub(1) as u32;
        let steps_ms = steps.collect::<Option<Vec<u64>>>()?.into_iter().fold(0, u64::saturating_add);
        Some(Duration::from_secs(steps_ms.div_ceil(1000)) + pauses)
    }

    fn way_forward(&self) -> String {
        let Some(next) = self.left.first() else { return "No node was restarted".to_owned() };
        let total = self.nodes.len();
        let flag = if self.args.start_over { " without --start-over" } else { "" };
        format!(
            "The roll stops with {} of {total} nodes done; the same command{flag} resumes at {next}",
            total - self.left.len()
        )
    }
}
