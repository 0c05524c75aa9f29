//! Reads groups and transactions from their coordinators.

use std::collections::BTreeMap;

use odradek_client::error::ClientError;
use odradek_common::time::Instant;
use odradek_operations::cluster::facts;
use odradek_operations::cluster::lag::LagSurvey;

use super::group_turns::GroupTurns;
use super::schedule::{PartOutcome, PartReader, ReadingTurn, intervals};
use super::{ClusterPart, GroupSummary};

/// The load that reading groups may put on the brokers per polling interval, in units of [`LagSurvey::effort`].
const EFFORT_PER_INTERVAL: usize = 1_500;
/// How many groups count as one unit of effort if they are only listed, and not described.
const LISTED_PER_EFFORT: usize = 20;
const TRANSACTIONS_PER_INTERVAL: usize = 50;
/// The minimum number of polling intervals over which a group's rates are measured. Consumers commit every 5 s by
/// default, so a shorter window would report a working group as stalled.
const RATE_INTERVALS_MIN: u32 = 2;

#[derive(Default)]
pub(super) struct GroupReader {
    /// The older of the last two lag surveys that were far enough apart to compute rates. `latest` is the newer.
    earlier: Option<LagSurvey>,
    latest: Option<(LagSurvey, Instant)>,
    turns: GroupTurns,
    /// True once every group has been read at least once.
    has_read_all: bool,
}

impl PartReader for GroupReader {
    const PART: ClusterPart = ClusterPart::Groups;

    async fn read(&mut self, turn: &ReadingTurn<'_>) -> Result<PartOutcome, ClientError> {
        let mut outcome = self.survey(turn).await;
        while outcome.is_ok() && !self.has_read_all {
            outcome = self.survey(turn).await;
        }
        if outcome.is_err() {
            turn.readings.borrow_mut().groups.values_mut().for_each(|group| group.is_fresh = false);
        }
        outcome
    }
}

impl GroupReader {
    async fn survey(&mut self, turn: &ReadingTurn<'_>) -> Result<PartOutcome, ClientError> {
        let span_min = turn.channels.args.interval * RATE_INTERVALS_MIN;
        let now = turn.world.instant();
        // A refresh may come right after the last survey, too soon to compute rates. It then compares with the survey
        // before that.
        let is_spaced = self.latest.as_ref().is_none_or(|(_, read_at)| now >= *read_at + span_min);
        let earlier = if is_spaced { self.latest.as_ref().map(|(survey, _)| survey) } else { self.earlier.as_ref() };

        let now_ms = turn.world.timestamp().0;
        let turns = &mut self.turns;
        turns.begin();
        let mut survey =
            LagSurvey::read_chosen(&mut turn.brokers(), &[], earlier, &mut |group| turns.chooses(group, now_ms))
                .await?;
        if survey.needs_newer_metadata() {
            let mut brokers = turn.brokers_with(turn.brokers().read_image().await?);
            turns.begin();
            survey =
                LagSurvey::read_chosen(&mut brokers, &[], earlier, &mut |group| turns.chooses(group, now_ms)).await?;
        }

        for group in survey.groups.iter().filter_map(|lag| survey.description(&lag.group)) {
            turns.note(group, now_ms);
        }
        let gap = survey.gaps.first().map(|error| error.message.clone());
        let effort = survey.effort + survey.skipped.len() / LISTED_PER_EFFORT;
        let intervals = intervals(RATE_INTERVALS_MIN, effort, EFFORT_PER_INTERVAL);

        let groups = &mut turn.readings.borrow_mut().groups;
        store(groups, &mut survey);
        self.has_read_all |= turns.end(|name| groups.contains_key(name));
        if is_spaced {
            self.earlier = self.latest.replace((survey, now)).map(|(survey, _)| survey);
        }
        Ok(PartOutcome { intervals, gap })
    }
}

/// Moves a survey's results into `groups`. Idle groups that the survey skipped keep their values. A group that a
/// complete list lacks is removed, because the user may no longer describe it. Others that were not read become stale.
fn store(groups: &mut BTreeMap<String, GroupSummary>, survey: &mut LagSurvey) {
    let skipped = std::mem::take(&mut survey.skipped);
    let is_listed = |name: &String| survey.listed.binary_search_by(|listing| listing.group.cmp(name)).is_ok();
    let may_exist = |name: &String| survey.is_list_partial || is_listed(name);
    groups.retain(|name, _| !survey.gaps.is_empty() && may_exist(name) || skipped.contains(name));
    for group in groups.values_mut().filter(|group| !skipped.contains(&group.name)) {
        group.is_fresh = false;
    }

    for listing in std::mem::take(&mut survey.listed) {
        groups.entry(listing.group).or_insert_with_key(|name| GroupSummary::named(name)).group_type = listing.r#type;
    }

    for lag in std::mem::take(&mut survey.groups) {
        if let Some((group, described)) = groups.get_mut(&lag.group).zip(survey.description(&lag.group)) {
            group.topic_lags.clear();
            for offset in &described.offsets {
                let sum = group.topic_lags.entry(offset.topic.clone()).or_default();
                let records = sum.records.into_iter().chain(odradek_operations::insight::lag::unread_records(offset));
                sum.records = records.reduce(i64::saturating_add);
                sum.age_ms = sum.age_ms.max(offset.lag_ms);
            }
            (group.topics, group.lag) = (group.topic_lags.keys().cloned().collect(), lag);
            group.watch = survey.watches.get(&group.name).cloned().unwrap_or_default();
            group.is_fresh = true;
        }
    }
}

#[derive(Default)]
pub(super) struct TransactionReader;

impl PartReader for TransactionReader {
    const PART: ClusterPart = ClusterPart::Transactions;

    async fn read(&mut self, turn: &ReadingTurn<'_>) -> Result<PartOutcome, ClientError> {
        let (open, gap) = turn.brokers().relayed(async |relay| facts::open_transactions(relay).await).await??;
        let intervals = intervals(2, open.len(), TRANSACTIONS_PER_INTERVAL);
        turn.readings.borrow_mut().transactions = open;
        Ok(PartOutcome { intervals, gap })
    }
}
