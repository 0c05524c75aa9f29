//! Ends the open alarms at a destination that a change of the settings replaces or deletes.
//!
//! Whoever makes the change, a page or the command, sends these messages, because the settings keep no former URL or
//! secret. They are sent before the change: the new destination may be the same pager, where a late end would close the
//! alarms that it has just been told of.

use odradek_node::World;

use super::alertmanager::AlertBatch;
use super::channel::{AlarmChannel, ChannelKind};
use super::delivery::{DeliveryFailure, deliver};
use super::engine::{AlarmChange, AlarmEvent, events};
use super::message::AlarmMessage;
use super::outbox::ChannelOutbox;
use super::refusal::AlarmRefusal;
use super::settings::{AlarmSettings, SettingsChange};
use super::state::AlarmState;
use super::wording::MessageLanguage;
use super::{routing, webhook};

/// A former destination has not accepted the end of its alarms. That does not prevent the change.
pub struct WithdrawalFailure {
    kind: ChannelKind,
    failure: DeliveryFailure,
}

impl WithdrawalFailure {
    pub fn text(&self, language: MessageLanguage) -> String {
        let advice = language.pick(
            "The alarms could not be withdrawn at the former destination, so end them there yourself. ",
            "无法在原接收方撤回告警，请在那里手动结束它们。",
        );
        advice.to_owned() + &self.failure.text(self.kind, language)
    }
}

/// Sends the ends that `change` makes necessary, up to the first failure. Sends nothing if `change` is invalid.
pub async fn before_change(
    world: &World,
    settings: &AlarmSettings,
    change: &SettingsChange,
    state: &AlarmState,
) -> Result<Option<WithdrawalFailure>, AlarmRefusal> {
    let changed = settings.with(change, world.timestamp().0)?;
    let Some(former) = former_destination(settings, &changed) else { return Ok(None) };
    let failure = withdraw(world, &former, state).await.err();
    Ok(failure.map(|failure| WithdrawalFailure { kind: former.kind, failure }))
}

/// Returns the channel whose destination `changed` no longer has. Of a mail channel, only the removed recipients count.
fn former_destination(settings: &AlarmSettings, changed: &AlarmSettings) -> Option<AlarmChannel> {
    let successor = |old: &AlarmChannel| changed.channels.iter().find(|new| new.id == old.id);
    let left = settings.channels.iter().find(|old| successor(old).is_none_or(|new| !new.has_same_destination(old)))?;
    let mut former = left.clone();
    if let Some(route) = &mut former.mail
        && let Some(kept) = successor(left).and_then(|new| new.mail.as_ref())
    {
        route.to.retain(|to| !kept.to.contains(to));
        if route.to.is_empty() {
            return None;
        }
    }
    Some(former)
}

async fn withdraw(world: &World, channel: &AlarmChannel, state: &AlarmState) -> Result<(), DeliveryFailure> {
    let now_ms = world.timestamp().0;
    let mut outbox = state.outboxes.get(&channel.id).cloned().unwrap_or_default();
    // A destination that has only ever failed, such as a mistyped URL, has no alarm to end.
    if outbox.delivered_ms.is_none() && outbox.trouble.is_some() {
        return Ok(());
    }

    if channel.kind == ChannelKind::Alertmanager {
        let Some(batch) = AlertBatch::of(std::iter::empty(), &mut outbox.posted) else { return Ok(()) };
        let alerts = batch.body(&state.origin, channel.language, &|_, _| None, now_ms).to_string();
        return Box::pin(webhook::send_alerts(world, channel, alerts)).await;
    }

    let mut missed = Vec::new();
    for event in owed_ends(channel, state, &outbox, now_ms) {
        let message = AlarmMessage::of(&event, &state.origin, channel.language, &|_, _| None);
        missed.extend(deliver(world, channel, &message).await?);
    }
    missed.first().map_or(Ok(()), |one| Err(DeliveryFailure::SmtpStatus(one.status)))
}

/// Returns the ends that wait in the channel's outbox, and the withdrawals of the alarms that it was told of.
fn owed_ends(channel: &AlarmChannel, state: &AlarmState, outbox: &ChannelOutbox, now_ms: i64) -> Vec<AlarmEvent> {
    let mut ends = Vec::from_iter(outbox.waiting.iter().filter(|event| event.change != AlarmChange::Firing).cloned());
    for mut known in state.engine.rules.values().cloned() {
        routing::assume_audiences(&mut known, std::slice::from_ref(channel));
        let told = known.alarms.into_values().filter(|alarm| alarm.has_notified(channel.id));
        ends.extend(events(&known.rule, told.map(|alarm| (AlarmChange::Withdrawn, false, alarm)), now_ms));
    }
    ends
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alarms::channel::ChannelDraft;
    use crate::alarms::channel::tests::draft;
    use crate::alarms::message::tests::lagging;

    #[test]
    fn only_the_recipients_that_a_mail_channel_loses_are_told_of_an_end() {
        let put = |names: &str| {
            let to = names.chars().map(|name| format!("{name}@example.com")).collect();
            SettingsChange::PutChannel(ChannelDraft { to, ..draft(ChannelKind::Mail) }.check("", "").unwrap())
        };
        let settings = AlarmSettings::default().with(&put("ab"), 0).unwrap();
        let deletion = SettingsChange::DeleteChannel(settings.channels[0].name.clone());
        for (change, expected) in [
            (put("ab"), None),
            (put("bac"), None),
            (put("bc"), Some("a@example.com")),
            (deletion, Some("a@example.com,b@example.com")),
        ] {
            let former = former_destination(&settings, &settings.with(&change, 0).unwrap());
            assert_eq!(former.map(|it| it.mail.unwrap().to.join(",")).as_deref(), expected);
        }
    }

    #[test]
    fn an_end_that_still_waits_is_owed_too() {
        let channel = draft(ChannelKind::Mail).check("", "").unwrap();
        let resolved = AlarmEvent { change: AlarmChange::Resolved, ..lagging(&["a"]) };
        let mut outbox = ChannelOutbox::default();
        outbox.push(resolved.clone());
        outbox.push(lagging(&["b"]));
        assert_eq!(owed_ends(&channel, &AlarmState::default(), &outbox, 0), [resolved]);
    }
}
