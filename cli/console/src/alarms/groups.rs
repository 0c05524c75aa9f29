//! Supplies the values for alarm rules on consumer groups, and the explanation that their notifications include. The
//! lag analysis itself is in `insight::lag`.

use jiff::tz::TimeZone;
use odradek_operations::insight::evidence::HealthVerdict;
use odradek_operations::insight::lag::{GroupLag, LagReason};

use super::rule::{AlarmRule, RuleKind, SubjectKind};
use super::wording::MessageLanguage;
use crate::reader::{Language, Reader};
use crate::watch::{ClusterSnapshot, GroupSummary};

/// Returns the value that `rule` measures for `group`: lost records, dead letters or the lag in milliseconds. Returns
/// `None` if the value is stale, or too uncertain to compare with the threshold.
pub fn value(rule: &AlarmRule, group: &GroupSummary) -> Option<f64> {
    let lag = group.is_fresh.then_some(&group.lag)?;
    let value = match rule.kind {
        RuleKind::Lost => lost(lag),
        RuleKind::Letters => lag.queue.map(|queue| queue.letters),
        _ => age_ms(lag, rule.threshold as i64),
    };
    value.map(|value| value as f64)
}

fn lost(lag: &GroupLag) -> Option<i64> {
    lag.loss.as_ref().map(|loss| if lag.has_lost() { loss.records } else { 0 }).or(lag.is_loss_known.then_some(0))
}

fn age_ms(lag: &GroupLag, threshold_ms: i64) -> Option<i64> {
    // A group with neither members nor committed offsets is unused, so its lag counts as known.
    let is_unused = lag.reason == LagReason::NoCommits && lag.members == 0;
    (is_unused || lag.lateness(threshold_ms + 1) != HealthVerdict::Unknown).then_some(lag.age.min_ms)
}

/// Explains an alarm in a notification. For a group, returns the explanation from its page, or `None` if it has
/// recovered since. For the data loss ledger and the balancer, returns the first entry. Returns `None` for other
/// subjects.
pub fn reason(snapshot: &ClusterSnapshot, rule: &AlarmRule, name: &str, language: MessageLanguage) -> Option<String> {
    if rule.kind == RuleKind::Lost && name.is_empty() {
        return Some(snapshot.open_losses()?.newest.first()?.summary.clone());
    }
    if rule.kind == RuleKind::Balance {
        let problem = snapshot.balance_problems()?.into_iter().next()?;
        return Some(format!("{}. Next: {}", problem.text, problem.next_command));
    }
    let group = snapshot.group(name).filter(|_| rule.kind.subject() == SubjectKind::Group)?;
    let language = language.pick(Language::English, Language::Chinese);
    let reader = Reader { language, zone: TimeZone::system(), now_ms: snapshot.taken_ms };
    let is_breached = value(rule, group).is_none_or(|value| rule.is_breached_by(value));
    is_breached.then(|| crate::pages::groups::why(&reader, &group.lag))
}

#[cfg(test)]
mod tests {
    use odradek_common::unread::UnreadAge;
    use odradek_operations::insight::lag::RecordLoss;

    use super::*;
    use crate::alarms::settings::AlarmSettings;

    #[test]
    fn only_a_known_age_ends_a_lag_alarm() {
        let settings = AlarmSettings::default();
        let loss = Some(RecordLoss { records: 9_900, topic: None });
        for (min_ms, max_ms, loss, expected) in [
            (9, Some(9), None, [Some(9.0), Some(0.0)]),
            (0, Some(300_000), None, [Some(0.0), Some(0.0)]),
            (0, Some(300_001), None, [None, Some(0.0)]),
            (0, None, loss.clone(), [None, Some(9_900.0)]),
            (300_001, None, loss, [Some(300_001.0), Some(9_900.0)]),
        ] {
            let age = UnreadAge { min_ms, max_ms };
            let lag = GroupLag { age, loss, members: 1, is_loss_known: true, is_loss_open: true, ..Default::default() };
            let group = GroupSummary { lag, ..GroupSummary::named("g") };
            assert_eq!(["lag", "lost"].map(|name| value(settings.rule(name).unwrap(), &group)), expected, "{age:?}");
        }
    }
}
