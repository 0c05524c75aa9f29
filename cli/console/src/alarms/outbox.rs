//! The queue of notifications for one channel, with its retry backoff and rate limit. The outbox reads no clock.
//!
//! Messages are sent in order, so that a resolution does not overtake its alarm, except for a `DeferredMail`. A failed
//! message stays at the head, and is retried with exponential backoff. A message that the service refuses permanently
//! is counted and dropped. If a refusal may be due to either the message or the channel, each later message about other
//! subjects is tried once as a probe. If a probe is delivered and the head is then refused again, the head message is
//! at fault and is dropped.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::alertmanager::PostedAlert;
use super::channel::{ChannelKind, is_default};
use super::delivery::{DeliveryFailure, DeliveryOutcome, FailureScope, MissedRecipient};
use super::dispatch::Dispatch;
use super::engine::{AlarmChange, AlarmEvent};
use super::rule::DAY_MS;
use super::wording::MessageLanguage;

const WAITING_MAX: usize = 100;
const AGE_MS_MAX: i64 = DAY_MS;
const PAUSE_MS_MIN: i64 = 1000;
/// The longest backoff. DingTalk blocks a bot for ten minutes when it exceeds its rate limit.
const PAUSE_MS_MAX: i64 = 600_000;
/// DingTalk and WeCom accept 20 messages a minute. The margin leaves room for test messages.
const MESSAGES_A_MINUTE_MAX: usize = 18;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ChannelOutbox {
    pub waiting: VecDeque<AlarmEvent>,
    /// The channel's ongoing failure and its backoff. Cleared by a delivery, by the permanent refusal of a message, and
    /// by an edit of the channel.
    pub trouble: Option<ChannelTrouble>,
    pub delivered_ms: Option<i64>,
    /// The number of messages dropped because the queue was full or they had expired.
    pub dropped: u64,
    /// The number of messages that the service refused permanently.
    #[serde(default, skip_serializing_if = "is_default")]
    pub refused: u64,
    /// The number of mails that the server refused permanently for some of their recipients.
    #[serde(default, skip_serializing_if = "is_default")]
    pub partial: u64,
    /// The most recent permanent refusal, of either a whole message or some recipients.
    #[serde(default, skip_serializing_if = "is_default")]
    pub refusal: Option<ChannelRefusal>,
    #[serde(default, skip_serializing_if = "is_default")]
    deferred: VecDeque<DeferredMail>,
    /// For each firing rule, by ID, the time of its first notification or its latest reminder.
    #[serde(default, skip_serializing_if = "is_default")]
    pub told_ms: BTreeMap<u64, i64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub posted: BTreeSet<PostedAlert>,
    /// When the last post to Alertmanager began. `None` makes the next post due immediately.
    #[serde(skip)]
    pub posted_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub beat_ms: Option<i64>,
    /// The index in `waiting` of the last message that failed as a probe, that is, when sent ahead of the refused first
    /// message. 0 if there is none.
    #[serde(skip)]
    probed: usize,
    /// True if another message was delivered after the first in `waiting` had failed, which shows that the channel
    /// works.
    #[serde(skip)]
    is_overtaken: bool,
    /// The times of the latest attempts, for rate limiting.
    #[serde(skip)]
    recent_ms: VecDeque<i64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ChannelRefusal {
    pub at_ms: i64,
    pub failure: DeliveryFailure,
    /// The name of the refused message's rule. `None` for a message that belongs to no single rule, such as a
    /// heartbeat.
    pub rule: Option<String>,
    /// The mail recipients that were refused. Empty if the whole message was refused.
    pub recipients: Vec<String>,
}

/// An event to resend to the mail recipients that were rejected temporarily. It does not block other messages, so its
/// resolution can overtake it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct DeferredMail {
    event: AlarmEvent,
    recipients: Vec<String>,
    retry_ms: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct ChannelTrouble {
    pub failure: DeliveryFailure,
    pub since_ms: i64,
    pub attempts: u32,
    pub retry_ms: i64,
}

impl ChannelRefusal {
    /// Builds a refusal that lists the `missed` recipients. Returns `None` if there are none.
    pub fn of_recipients<'a>(missed: impl Iterator<Item = &'a MissedRecipient>, at_ms: i64) -> Option<Self> {
        let (recipients, statuses): (Vec<_>, Vec<_>) = missed.map(|one| (one.address.clone(), one.status)).unzip();
        Some(Self { at_ms, failure: DeliveryFailure::SmtpStatus(statuses.into_iter().max()?), rule: None, recipients })
    }

    pub fn text(&self, kind: ChannelKind, language: MessageLanguage) -> String {
        let rule = self.rule.as_deref().unwrap_or_default();
        let recipients = self.recipients.join(", ");
        let subject = match (&self.rule, self.recipients.is_empty()) {
            (_, false) => language.pick(format!("Not delivered to {recipients}. "), format!("未投递给 {recipients}。")),
            (Some(_), _) => language
                .pick(format!("A message of the rule {rule} is lost. "), format!("规则 {rule} 的一条消息已丢失。")),
            (None, _) => String::new(),
        };
        subject + &self.failure.text(kind, language)
    }
}

impl ChannelOutbox {
    pub fn push(&mut self, event: AlarmEvent) {
        if self.waiting.is_empty() {
            self.hurry();
        } else if self.waiting.len() >= WAITING_MAX {
            self.waiting.pop_front();
            self.probed = self.probed.saturating_sub(1);
            self.dropped += 1;
        }
        self.waiting.push_back(event);
    }

    /// Cancels the backoff and makes a post to Alertmanager due, so that a failed heartbeat does not delay a change of
    /// the alarms.
    pub fn hurry(&mut self) {
        self.posted_ms = None;
        self.trouble.iter_mut().for_each(|trouble| trouble.retry_ms = 0);
    }

    /// Resets the failure state after the channel was edited, so that it is retried immediately.
    pub fn on_replaced(&mut self) {
        self.trouble = None;
        self.refusal = None;
        self.beat_ms = None;
    }

    /// Records the successful delivery of any message, including a test, and ends the backoff.
    pub fn on_delivered(&mut self, now_ms: i64) {
        self.is_overtaken = self.trouble.take().is_some() && !self.waiting.is_empty();
        self.delivered_ms = Some(now_ms);
    }

    /// Records the outcome of a test message. A failure starts no backoff.
    pub fn on_tested(&mut self, outcome: &DeliveryOutcome, now_ms: i64) {
        let Err(failure) = *outcome else { return self.on_delivered(now_ms) };
        self.trouble.get_or_insert(ChannelTrouble { failure, since_ms: now_ms, attempts: 0, retry_ms: 0 });
    }

    /// Returns the number of undelivered messages, including mails that only some recipients have received.
    pub fn waiting_count(&self) -> usize {
        self.waiting.len() + self.deferred.len()
    }

    /// Returns the latest permanent refusal if it happened within the last day.
    pub fn recent_refusal(&self, now_ms: i64) -> Option<&ChannelRefusal> {
        self.refusal.as_ref().filter(|refusal| now_ms - refusal.at_ms <= AGE_MS_MAX)
    }

    /// Drops messages that are too old. Returns true if there were any.
    pub fn expire(&mut self, now_ms: i64) -> bool {
        let before = self.waiting_count();
        self.waiting.retain(|event| now_ms - event.at_ms <= AGE_MS_MAX);
        self.deferred.retain(|mail| now_ms - mail.event.at_ms <= AGE_MS_MAX);
        let expired = before - self.waiting_count();
        self.dropped += expired as u64;
        self.probed = self.probed.saturating_sub(expired);
        expired > 0
    }

    /// Returns true if neither the backoff nor the rate limit prevents an attempt now.
    pub fn is_ready(&self, now_ms: i64) -> bool {
        !self.trouble.is_some_and(|trouble| is_ahead(trouble.retry_ms, now_ms)) && self.has_room(now_ms)
    }

    fn has_room(&self, now_ms: i64) -> bool {
        self.recent_ms.iter().filter(|at_ms| (0..60_000).contains(&(now_ms - **at_ms))).count() < MESSAGES_A_MINUTE_MAX
    }

    /// Returns the event to send now: the first in the queue, unless the backoff or the rate limit prevents it. During
    /// the backoff after an unclear refusal, returns the next untried event that overlaps no earlier one, to probe
    /// whether the channel works.
    pub fn due(&self, now_ms: i64) -> Option<&AlarmEvent> {
        if self.is_ready(now_ms) {
            return self.waiting.front();
        }
        self.trouble.filter(|trouble| trouble.failure.scope() == FailureScope::Unclear && self.has_room(now_ms))?;
        let mut later = self.waiting.iter().enumerate().skip(self.probed + 1);
        later.find(|(at, event)| !self.waiting.range(..*at).any(|earlier| overlap(earlier, event))).map(|found| found.1)
    }

    pub fn due_deferred(&self, now_ms: i64) -> Option<Dispatch> {
        let mail = self.deferred.iter().find(|mail| !is_ahead(mail.retry_ms, now_ms))?;
        Some(Dispatch::Deferred(mail.event.clone(), mail.recipients.clone()))
    }

    /// Records the outcome of a delivery attempt. Returns the refusal if the message, or a recipient, was refused
    /// permanently.
    pub fn settle(&mut self, dispatch: &Dispatch, outcome: &DeliveryOutcome, now_ms: i64) -> Option<&ChannelRefusal> {
        self.recent_ms.truncate(MESSAGES_A_MINUTE_MAX);
        self.recent_ms.push_front(now_ms);

        // The event may have been dropped from the queue while the attempt was in flight.
        let position = match dispatch {
            Dispatch::Event(event) => self.waiting.iter().position(|waiting| waiting == event),
            _ => None,
        };

        let is_final = |failure: DeliveryFailure| match failure.scope() {
            FailureScope::Unclear => self.is_overtaken && position == Some(0),
            scope => scope == FailureScope::Message,
        };
        if let Some(failure) = outcome.as_ref().err().filter(|failure| !is_final(**failure)) {
            self.postpone(dispatch, position, *failure, now_ms);
            return None;
        }

        let refusal = match outcome {
            Ok(missed) => self.on_accepted(dispatch, missed, now_ms),
            Err(failure) => Some(self.on_refused(dispatch, *failure, now_ms)),
        };
        self.finish(dispatch, position, now_ms);
        let rule = match dispatch {
            Dispatch::Event(event) | Dispatch::Deferred(event, _) | Dispatch::Reminder(event) => Some(&event.rule.name),
            Dispatch::Heartbeat { .. } | Dispatch::Alerts(_) => None,
        };
        Some(self.refusal.insert(ChannelRefusal { rule: rule.cloned(), ..refusal? }))
    }

    fn on_accepted(&mut self, dispatch: &Dispatch, missed: &[MissedRecipient], now_ms: i64) -> Option<ChannelRefusal> {
        self.on_delivered(now_ms);
        let later: Vec<_> = missed.iter().filter(|one| !one.is_final()).map(|one| one.address.clone()).collect();
        if let Dispatch::Event(event) | Dispatch::Deferred(event, _) = dispatch {
            self.defer(event, later, now_ms);
        }
        let refusal = ChannelRefusal::of_recipients(missed.iter().filter(|one| one.is_final()), now_ms);
        self.partial += u64::from(refusal.is_some());
        refusal
    }

    fn on_refused(&mut self, dispatch: &Dispatch, failure: DeliveryFailure, at_ms: i64) -> ChannelRefusal {
        let mut refusal = ChannelRefusal { at_ms, failure, rule: None, recipients: Vec::new() };
        if let Dispatch::Deferred(event, recipients) = dispatch {
            self.defer(event, Vec::new(), at_ms);
            self.partial += 1;
            refusal.recipients.clone_from(recipients);
        } else {
            self.trouble = None;
            self.refused += 1;
        }
        refusal
    }

    /// Schedules a retry of `event` for `recipients`, replacing any earlier one. An empty list cancels the retry. The
    /// delay is the event's age, within limits, which yields exponential backoff.
    fn defer(&mut self, event: &AlarmEvent, recipients: Vec<String>, now_ms: i64) {
        self.deferred.retain(|mail| mail.event != *event);
        if !recipients.is_empty() {
            let retry_ms = now_ms + (now_ms - event.at_ms).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
            self.deferred.push_back(DeferredMail { event: event.clone(), recipients, retry_ms });
        }
        if self.deferred.len() > WAITING_MAX {
            self.deferred.pop_front();
            self.dropped += 1;
        }
    }

    fn postpone(&mut self, dispatch: &Dispatch, position: Option<usize>, failure: DeliveryFailure, now_ms: i64) {
        if let Dispatch::Deferred(event, recipients) = dispatch {
            return self.defer(event, recipients.clone(), now_ms);
        }
        if let Some(position @ 1..) = position.filter(|_| failure.scope() == FailureScope::Unclear) {
            self.probed = position;
            return;
        }
        let (since_ms, attempts) = self.trouble.map_or((now_ms, 0), |trouble| (trouble.since_ms, trouble.attempts));
        let retry_ms = now_ms + (PAUSE_MS_MIN << attempts.min(20)).min(PAUSE_MS_MAX);
        self.trouble = Some(ChannelTrouble { failure, since_ms, attempts: attempts.saturating_add(1), retry_ms });
        self.posted_ms = None;
        self.is_overtaken = false;
    }

    /// Updates the outbox for a message that needs no retry, because it was delivered or refused permanently.
    fn finish(&mut self, dispatch: &Dispatch, position: Option<usize>, now_ms: i64) {
        if let Some(position) = position {
            self.waiting.remove(position);
            self.probed = 0;
            self.is_overtaken &= position > 0;
        }
        match dispatch {
            Dispatch::Event(event) if event.change == AlarmChange::Firing => {
                self.told_ms.entry(event.rule.id).or_insert(now_ms);
            }
            Dispatch::Reminder(event) => drop(self.told_ms.insert(event.rule.id, now_ms)),
            Dispatch::Heartbeat { .. } => self.beat_ms = Some(now_ms),
            Dispatch::Alerts(batch) => batch.settle(&mut self.posted),
            Dispatch::Event(_) | Dispatch::Deferred(..) => {}
        }
    }
}

/// Returns true if `retry_ms` is still in the future. A time further away than the longest backoff counts as past,
/// because it means that the clock was set back.
fn is_ahead(retry_ms: i64, now_ms: i64) -> bool {
    (1..=PAUSE_MS_MAX).contains(&(retry_ms - now_ms))
}

/// Returns true if two events may concern the same alarm.
fn overlap(one: &AlarmEvent, other: &AlarmEvent) -> bool {
    let has_unnamed = |event: &AlarmEvent| event.count > event.subjects.len();
    let share = || one.subjects.iter().any(|subject| other.subjects.iter().any(|it| it.name == subject.name));
    one.rule.id == other.rule.id && (has_unnamed(one) || has_unnamed(other) || share())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alarms::message::tests::lagging;

    fn filled(count: usize) -> ChannelOutbox {
        let mut outbox = ChannelOutbox::default();
        (0..count).for_each(|count| outbox.push(AlarmEvent { at_ms: 0, count, ..lagging(&[]) }));
        outbox
    }

    /// The seconds at which attempts are made, each with the number of its message.
    fn attempts(outbox: &mut ChannelOutbox, seconds: i64, works_from: i64) -> Vec<(i64, usize)> {
        let attempt = |second: i64| {
            let event = outbox.due(second * 1000)?.clone();
            let outcome = if second >= works_from { Ok(Vec::new()) } else { Err(DeliveryFailure::Timeout) };
            outbox.settle(&Dispatch::Event(event.clone()), &outcome, second * 1000);
            Some((second, event.count))
        };
        (0..seconds).filter_map(attempt).collect()
    }

    #[test]
    fn pauses_grow_up_to_a_limit_and_the_order_stays() {
        let mut outbox = filled(2);
        let expected = [0, 1, 3, 7, 15, 31, 63, 127, 255, 511, 1023, 1623, 2223].map(|second| (second, 0));
        assert_eq!(attempts(&mut outbox, 3000, 2000), [&expected[..], &[(2224, 1)]].concat());
        assert_eq!((outbox.trouble, outbox.waiting.len(), outbox.dropped), (None, 0, 0));
    }

    /// Each letter is an event of the group with that name; the service refuses the capital ones. Returns the attempts.
    fn tried(groups: &str, failure: DeliveryFailure) -> (String, ChannelOutbox) {
        let mut outbox = ChannelOutbox::default();
        for (at_ms, group) in (0..).zip(groups.chars()) {
            outbox.push(AlarmEvent { at_ms, ..lagging(&[&group.to_lowercase().to_string()]) });
        }
        let attempt = |now_ms: i64| {
            let event = outbox.due(now_ms)?.clone();
            let group = groups.chars().nth(event.at_ms as usize)?;
            let outcome = if group.is_uppercase() { Err(failure) } else { Ok(Vec::new()) };
            outbox.settle(&Dispatch::Event(event), &outcome, now_ms);
            Some(group)
        };
        ((0..20).filter_map(attempt).collect(), outbox)
    }

    #[test]
    fn a_refused_message_blocks_no_other() {
        use DeliveryFailure::*;
        for (groups, failure, expected, refused, waiting) in [
            ("Aab", ServiceCode(430102), "Aab", 1, 0),
            ("Aab", SmtpStatus(550), "Aab", 1, 0),
            // The code stands for a missing keyword, and for a wrong secret. The second `a` must not overtake the
            // first.
            ("Aab", ServiceCode(310000), "AbAa", 1, 0),
            ("ABC", ServiceCode(310000), "ABC", 0, 3),
            ("Aab", HttpStatus(429), "A", 0, 3),
        ] {
            let (attempts, outbox) = tried(groups, failure);
            assert_eq!((&*attempts, outbox.refused, outbox.waiting.len()), (expected, refused, waiting), "{failure:?}");
        }
    }

    #[test]
    fn only_deferred_recipients_receive_a_mail_again() {
        let mut outbox = filled(1);
        let missed = |address: &str, status| MissedRecipient { address: address.to_owned(), status };
        let first = Dispatch::Event(outbox.waiting[0].clone());
        let refusal = outbox.settle(&first, &Ok(vec![missed("gone", 550), missed("full", 452)]), 0);
        assert_eq!(refusal.unwrap().recipients, ["gone"]);
        assert!(outbox.waiting.is_empty() && outbox.due_deferred(999).is_none());
        let again = outbox.due_deferred(1000).unwrap();
        assert!(matches!(&again, Dispatch::Deferred(_, recipients) if *recipients == ["full"]), "{again:?}");
        outbox.settle(&again, &Err(DeliveryFailure::SmtpStatus(452)), 1000);
        assert_eq!((outbox.trouble, outbox.waiting_count()), (None, 1));
        outbox.settle(&again, &Ok(Vec::new()), 2000);
        assert_eq!((outbox.waiting_count(), outbox.partial, outbox.refused), (0, 1, 0));
    }

    #[test]
    fn rate_number_and_age_are_bounded() {
        let mut outbox = filled(130);
        assert_eq!((outbox.waiting.len(), outbox.dropped), (100, 30));
        let sent = attempts(&mut outbox, 61, 0);
        assert_eq!((sent[0], sent[17], sent[18]), ((0, 30), (17, 47), (60, 48)));
        assert!(!outbox.expire(AGE_MS_MAX) && outbox.expire(AGE_MS_MAX + 1));
        assert_eq!((outbox.waiting.len(), outbox.dropped), (0, 111));
    }
}
