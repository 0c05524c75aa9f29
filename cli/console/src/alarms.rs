//! Alarms: rules, their evaluation, and notifications.
//!
//! `readings` extracts values from the cluster watcher's snapshots, `engine` turns them into events, `routing` assigns
//! those to channels, `dispatch` chooses each channel's next message, and `outbox` decides when it is due. None of these
//! does I/O. `message`, `alertmanager`, `webhook` and `mail` build and send the notifications. This module runs three
//! concurrent loops, so that neither a slow disk nor a slow channel delays anything else:
//!
//! - One evaluates the rules for each snapshot.
//! - One starts due deliveries, at most one for each channel.
//! - One saves the state, and reads the settings that `command` may have changed.
//!
//! A message is retried until it is delivered, refused permanently or dropped by `outbox`. It can arrive twice if the
//! response is lost, or if the console is killed between the delivery and the next save.

mod address;
mod alertmanager;
pub mod channel;
mod command;
pub mod delivery;
mod dispatch;
pub mod engine;
mod files;
mod groups;
mod mail;
mod message;
mod node_troubles;
pub mod outbox;
pub mod readings;
pub mod refusal;
mod routing;
pub mod rule;
pub mod settings;
pub mod state;
mod webhook;
mod withdrawal;
pub mod wording;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use odradek_node::World;
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::channel::AlarmChannel;
pub use self::command::{AlarmCommand, run_command};
use self::delivery::{DeliveryOutcome, deliver};
use self::dispatch::{Dispatch, DispatchFacts};
use self::engine::{AlarmEvent, SilenceFilter};
use self::files::{AlarmFileError, AlarmFiles};
use self::message::{AlarmMessage, MessageOrigin};
use self::readings::RuleReadings;
use self::refusal::AlarmRefusal;
use self::rule::{AlarmRule, word};
use self::settings::{AlarmSettings, SettingsChange};
use self::state::AlarmState;
use self::withdrawal::WithdrawalFailure;
use self::wording::MessageLanguage;
use crate::links;
use crate::state::Site;
use crate::watch::{ClusterSnapshot, ClusterWatcher};

/// The polling interval for reloading the settings, retrying a failed save and starting due deliveries.
const TICK: Duration = Duration::from_millis(500);
/// The console stops sending heartbeat notifications when its last cluster snapshot is older than both this age and
/// three polling intervals.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(60);
/// How long shutdown waits for deliveries in flight.
const STOP_TIME_MAX: Duration = Duration::from_secs(2);

/// A handle to the running alarm service. Cheap to clone.
#[derive(Clone)]
pub struct Alarms(Arc<AlarmService>);

struct AlarmService {
    world: World,
    files: AlarmFiles,
    origin: MessageOrigin,
    snapshot_age_max: Duration,
    shared: Mutex<SharedAlarms>,
    /// Held while the settings are reloaded, so that an older read cannot overwrite a newer one.
    settings_turn: tokio::sync::Mutex<()>,
    wake_evaluation: Notify,
    wake_delivery: Notify,
    wake_files: Notify,
}

#[derive(Default)]
struct SharedAlarms {
    /// `None` until the settings file has been read successfully. No rule is evaluated before that.
    settings: Option<Arc<AlarmSettings>>,
    state: AlarmState,
    /// The cluster snapshot against which the rules were last evaluated.
    snapshot: Arc<ClusterSnapshot>,
    is_unsaved: bool,
    /// The IDs of the channels with a delivery in flight.
    sending: BTreeSet<u64>,
    firing_count: usize,
    settings_problem: Option<String>,
    state_problem: Option<String>,
}

/// A copy of the alarm settings and state, for rendering pages.
pub struct AlarmsView {
    pub settings: Arc<AlarmSettings>,
    pub state: AlarmState,
    /// Error messages and warnings about the settings file and the state file.
    pub problems: Vec<String>,
    /// Why the console's own account cannot read the cluster, if it cannot.
    pub outage: Option<String>,
}

impl Alarms {
    pub fn start(site: &Site, watcher: &ClusterWatcher) -> anyhow::Result<Self> {
        let files = AlarmFiles::new(&site.dir);
        let origin = MessageOrigin { cluster: site.name.clone(), link: site.absolute(&links::alarms()) };
        let state = files.read_state().unwrap_or_else(|problem| {
            let is_kept = files.set_state_aside().is_ok();
            tracing::warn!(event = "console.alarm_file", is_kept, "{problem}; the alarms start again");
            AlarmState::default()
        });

        let is_unsaved = state.origin != origin;
        let mut shared =
            SharedAlarms { state: AlarmState { origin: origin.clone(), ..state }, is_unsaved, ..Default::default() };
        shared.install(files.read_settings());

        let service = Arc::new(AlarmService {
            world: site.world.clone(),
            files,
            origin,
            snapshot_age_max: SNAPSHOT_AGE_MAX.max(3 * watcher.interval()),
            shared: Mutex::new(shared),
            settings_turn: tokio::sync::Mutex::default(),
            wake_evaluation: Notify::new(),
            wake_delivery: Notify::new(),
            wake_files: Notify::new(),
        });

        let alarms = Self(service.clone());
        let watcher = watcher.clone();
        let shutdown = site.shutdown.clone();
        site.spawn("alarms", async move || {
            let work = async {
                tokio::select! {
                    biased;
                    () = shutdown.cancelled() => {}
                    () = service.keep_evaluating(&watcher) => {}
                    () = service.keep_delivering() => {}
                }
                let _ = service.world.timeout(STOP_TIME_MAX, service.deliveries_end()).await;
            };
            // The loop that saves the state is stopped by a flag instead of being cancelled, so that two saves never
            // write at once.
            let is_stopped = std::cell::Cell::new(false);
            let stop = async {
                work.await;
                is_stopped.set(true);
                service.wake_files.notify_one();
            };
            tokio::join!(stop, service.keep_files(|| is_stopped.get()));
        });
        Ok(alarms)
    }

    /// Returns the number of alarms that are firing and not silenced.
    pub fn firing_count(&self) -> usize {
        self.0.shared.lock().firing_count
    }

    pub fn view(&self) -> AlarmsView {
        let shared = self.0.shared.lock();
        let empty = || Arc::new(AlarmSettings { rules: Vec::new(), ..Default::default() });
        AlarmsView {
            settings: shared.settings.clone().unwrap_or_else(empty),
            state: shared.state.clone(),
            problems: shared.settings_problem.iter().chain(&shared.state_problem).cloned().collect(),
            outage: shared.snapshot.outage().map(|gap| gap.message.clone()),
        }
    }

    /// Reloads the settings from disk and returns them, so that a preview does not show stale ones. If the file cannot
    /// be read, returns those that are in force, if any.
    pub async fn settings(&self) -> Result<Arc<AlarmSettings>, AlarmRefusal> {
        self.0.reload().await;
        let shared = self.0.shared.lock();
        shared.settings.clone().ok_or_else(|| AlarmRefusal::File(shared.settings_problem.clone().unwrap_or_default()))
    }

    /// Applies a change to the settings, and returns once it is on disk. Alarms are first withdrawn at a destination
    /// that the change removes.
    pub async fn change(&self, change: SettingsChange) -> Result<Option<WithdrawalFailure>, AlarmRefusal> {
        let settings = self.settings().await?;
        let state = self.0.shared.lock().state.clone();
        let failure = withdrawal::before_change(&self.0.world, &settings, &change, &state).await?;

        let files = self.0.files.clone();
        let now_ms = self.0.now_ms();
        self.0.world.spawn_blocking(move || files.change_settings(&change, now_ms)).await?;
        self.0.reload().await;
        Ok(failure)
    }

    /// Sends a test message, without retries. A success also ends the channel's backoff, so its queued messages follow.
    /// After a failure, the channel counts as failing until something is delivered.
    pub async fn test(&self, channel: &AlarmChannel) -> DeliveryOutcome {
        let outcome = deliver(&self.0.world, channel, &AlarmMessage::test(&self.0.origin, channel.language)).await;
        let mut shared = self.0.shared.lock();
        shared.state.outboxes.entry(channel.id).or_default().on_tested(&outcome, self.0.now_ms());
        shared.is_unsaved = true;
        outcome
    }
}

impl AlarmService {
    fn now_ms(&self) -> i64 {
        self.world.timestamp().0
    }

    async fn keep_evaluating(&self, watcher: &ClusterWatcher) {
        let mut snapshots = watcher.subscribe();
        loop {
            let snapshot = snapshots.borrow_and_update().clone();
            self.shared.lock().snapshot = snapshot.clone();
            self.evaluate(&snapshot);
            tokio::select! {
                biased;
                Ok(()) = snapshots.changed() => {}
                () = self.wake_evaluation.notified() => {}
            }
        }
    }

    fn evaluate(&self, snapshot: &ClusterSnapshot) {
        let Some(settings) = self.shared.lock().settings.clone() else { return };

        // Only this task changes the engine. It works on a copy, so that pages do not wait for the lock.
        let mut engine = self.shared.lock().state.engine.clone();
        let now_ms = self.now_ms();
        let output = engine.evaluate(&settings, |rule| RuleReadings::of(snapshot, rule), now_ms);
        let silences = SilenceFilter::new(&settings.silences, now_ms);
        let firing = engine.alarms().filter(|(rule, alarm)| alarm.is_firing() && !silences.covers(rule, &alarm.name));
        let firing_count = firing.count();

        let mut shared = self.shared.lock();
        (shared.state.engine, shared.firing_count) = (engine, firing_count);
        let is_dropped = shared.state.record(&settings, &output, now_ms);
        shared.is_unsaved |= output.is_changed || is_dropped;
        drop(shared);

        for AlarmEvent { rule, change, count, is_silenced, .. } in &output.events {
            let change = MessageLanguage::En.change(*change);
            let level = word(&rule.level);
            tracing::info!(event = "console.alarm", rule = %rule.name, %level, count, is_silenced, "{change}");
        }
        if output.is_changed {
            self.wake_files.notify_one();
            self.wake_delivery.notify_one();
        }
    }

    async fn keep_delivering(self: &Arc<Self>) {
        loop {
            let due = self.shared.lock().take_due(self.now_ms(), self.snapshot_age_max);
            for (channel, dispatch) in due {
                let service = self.clone();
                self.world.spawn("notify", async move { service.attempt(&channel, &dispatch).await });
            }
            let _ = self.world.timeout(TICK, self.wake_delivery.notified()).await;
        }
    }

    async fn send(&self, channel: &AlarmChannel, dispatch: &Dispatch) -> DeliveryOutcome {
        let snapshot = self.shared.lock().snapshot.clone();
        let origin = &self.origin;
        let language = channel.language;
        let reasons = |rule: &AlarmRule, name: &str| match rule.kind {
            rule::RuleKind::Security | rule::RuleKind::Store | rule::RuleKind::Queue | rule::RuleKind::Mirror => {
                node_troubles::reason(&snapshot, rule.kind, name)
            }
            _ => groups::reason(&snapshot, rule, name, language),
        };

        let message = match dispatch {
            Dispatch::Event(event) | Dispatch::Deferred(event, _) => {
                AlarmMessage::of(event, origin, language, &reasons)
            }
            Dispatch::Reminder(event) => AlarmMessage::of(event, origin, language, &reasons).into_reminder(),
            Dispatch::Heartbeat { firing } => AlarmMessage::heartbeat(origin, language, *firing, channel.heartbeat_ms),
            Dispatch::Alerts(batch) => {
                let alerts = batch.body(origin, language, &reasons, self.now_ms()).to_string();
                return Box::pin(webhook::send_alerts(&self.world, channel, alerts)).await.map(|()| Vec::new());
            }
        };

        let mut channel = channel.clone();
        if let Dispatch::Deferred(_, recipients) = dispatch {
            // The channel may have been edited since the mail was deferred, so skip recipients that it no longer has.
            let Some(route) = channel.mail.as_mut().filter(|it| it.to.iter().any(|to| recipients.contains(to))) else {
                return Ok(Vec::new());
            };
            route.to.retain(|to| recipients.contains(to));
        }
        deliver(&self.world, &channel, &message).await
    }

    async fn attempt(&self, channel: &AlarmChannel, dispatch: &Dispatch) {
        let outcome = self.send(channel, dispatch).await;

        let mut shared = self.shared.lock();
        shared.sending.remove(&channel.id);
        let Some(outbox) = shared.state.outboxes.get_mut(&channel.id) else { return };
        let earlier = outbox.trouble.filter(|trouble| trouble.attempts > 0).map(|trouble| trouble.failure);
        let refusal = outbox.settle(dispatch, &outcome, self.now_ms()).cloned();
        let failure = outbox.trouble.map(|trouble| trouble.failure).filter(|failure| earlier != Some(*failure));
        shared.is_unsaved = true;
        drop(shared);

        if let Some(refusal) = refusal {
            let text = refusal.text(channel.kind, MessageLanguage::En);
            tracing::warn!(
                event = "console.alarm_refused", channel = %channel.name,
                "a notification was refused, and is not repeated: {text}"
            );
        }
        if let Some(failure) = failure {
            let text = failure.text(channel.kind, MessageLanguage::En);
            tracing::warn!(
                event = "console.alarm_delivery", channel = %channel.name,
                "a notification failed, and will be repeated: {text}"
            );
        }

        self.wake_files.notify_one();
        self.wake_delivery.notify_one();
    }

    async fn deliveries_end(&self) {
        while !self.shared.lock().sending.is_empty() {
            self.wake_delivery.notified().await;
        }
    }

    async fn keep_files(&self, is_stopped: impl Fn() -> bool) {
        while !is_stopped() {
            self.save().await;
            self.reload().await;
            let _ = self.world.timeout(TICK, self.wake_files.notified()).await;
        }
        self.save().await;
    }

    async fn save(&self) {
        let state = {
            let mut shared = self.shared.lock();
            std::mem::take(&mut shared.is_unsaved).then(|| shared.state.clone())
        };
        let (Some(state), files) = (state, self.files.clone()) else { return };
        let problem =
            self.world.spawn_blocking(move || files.write_state(&state)).await.err().map(|error| error.to_string());
        let mut shared = self.shared.lock();
        shared.is_unsaved |= problem.is_some();
        note_problem(&mut shared.state_problem, problem);
    }

    async fn reload(&self) {
        let _turn = self.settings_turn.lock().await;
        let files = self.files.clone();
        let read = self.world.spawn_blocking(move || files.read_settings()).await;
        if self.shared.lock().install(read) {
            self.wake_evaluation.notify_one();
        }
    }
}

impl SharedAlarms {
    /// Installs the settings that were read from disk, and returns true if they have changed. If the file could not be
    /// read, the current settings stay in force.
    fn install(&mut self, read: Result<(AlarmSettings, Option<String>), AlarmFileError>) -> bool {
        let (settings, problem) =
            read.map_or_else(|problem| (None, Some(problem.to_string())), |(read, note)| (Some(read), note));
        note_problem(&mut self.settings_problem, problem);
        let Some(settings) = settings.filter(|settings| self.settings.as_deref() != Some(settings)) else {
            return false;
        };

        // An edited channel is retried immediately, because the edit may have fixed it.
        let is_replaced =
            |channel: &&AlarmChannel| self.settings.as_ref().is_some_and(|old| !old.channels.contains(channel));
        for channel in settings.channels.iter().filter(is_replaced) {
            self.state.outboxes.entry(channel.id).and_modify(outbox::ChannelOutbox::on_replaced);
        }
        // A rule's level or channels may have changed, so post the alerts to Alertmanager again.
        self.state.outboxes.values_mut().for_each(|outbox| outbox.posted_ms = None);
        self.settings = Some(Arc::new(settings));
        true
    }

    fn take_due(&mut self, now_ms: i64, snapshot_age_max: Duration) -> Vec<(AlarmChannel, Dispatch)> {
        let Some(settings) = &self.settings else { return Vec::new() };
        let facts = DispatchFacts {
            engine: &self.state.engine,
            silences: &SilenceFilter::new(&settings.silences, now_ms),
            firing_count: self.firing_count,
            is_evaluating: u128::from(now_ms.abs_diff(self.snapshot.taken_ms)) <= snapshot_age_max.as_millis(),
            now_ms,
        };
        let mut due = Vec::new();
        for channel in settings.channels.iter().filter(|channel| !self.sending.contains(&channel.id)) {
            let dispatch = facts.next(channel, self.state.outboxes.entry(channel.id).or_default());
            due.extend(dispatch.map(|dispatch| (channel.clone(), dispatch)));
        }
        self.sending.extend(due.iter().map(|(channel, _)| channel.id));
        due
    }
}

/// Stores `problem` in `known`, and logs it unless it is the same as before.
fn note_problem(known: &mut Option<String>, problem: Option<String>) {
    if let Some(problem) = problem.as_ref().filter(|problem| known.as_ref() != Some(problem)) {
        tracing::warn!(event = "console.alarm_file", "{problem}");
    }
    *known = problem;
}
