//! The alarms page, which shows the firing alarms, and the rules, channels, silences and history.

mod channels;
mod history;
mod rules;
mod silences;
mod visibility;

use odradek_client::text::quote;

use crate::alarms::AlarmsView;
use crate::alarms::engine::{SilenceFilter, SubjectAlarm};
use crate::alarms::readings::RuleReadings;
use crate::alarms::refusal::AlarmRefusal;
use crate::alarms::rule::{AlarmLevel, AlarmRule, RuleKind, SubjectKind};
use crate::alarms::settings::{AlarmSettings, SettingsChange};
use crate::alarms::wording::MessageLanguage;
use crate::prelude::*;

/// How many entries a summary of alarms lists. A rule's own page lists all its subjects.
const SUBJECTS_SHOWN: usize = 3;

pub fn routes(routes: &mut Routes) {
    routes.page("/alarms", show);
    routes.page(rules::RULE_PATH, rules::show);
    routes.page(history::PATH, history::show);
    routes.action::<rules::SaveRule>();
    routes.action::<rules::DeleteRule>();
    routes.action::<channels::SaveChannel>();
    routes.action::<channels::TestChannel>();
    routes.action::<channels::DeleteChannel>();
    routes.action::<silences::Silence>();
    routes.action::<silences::Unsilence>();
}

/// Returns a 403 error if the user lacks the cluster permission for a request under `/alarms`. The console must check
/// this itself, because alarms are stored in the console and no broker is involved.
pub fn refusal(v: &Visit) -> Option<PageError> {
    let url = v.url();
    let rights = v.rights();
    let path = url.path();
    let is_reading = ["/alarms", rules::RULE_PATH, history::PATH].contains(&path);
    let operation = match path.split('/').nth(1) {
        Some("alarms") if !rights.may_describe => "DESCRIBE",
        Some("alarms") if !is_reading && !rights.may_alter => "ALTER",
        _ => return None,
    };
    let text = tr!(
        v,
        "Alarms concern the whole cluster, so this needs the permission `{operation}` on the cluster.",
        "告警涉及整个集群，因此需要集群的 `{operation}` 权限。"
    );
    Some(PageError::new(403, text))
}

pub fn count(v: &Visit) -> Option<(String, Tone)> {
    let rights = v.rights();
    let mut count = v.console.alarms.firing_count();
    if count > 0 && rights.may_describe && !rights.sees_all_topics {
        count = RuleStanding::all(&visibility::view(v), v.now_ms).iter().map(|standing| standing.firing.len()).sum();
    }
    (count > 0 && rights.may_describe).then(|| (v.number(count), Tone::Bad))
}

/// The alarms of one rule, grouped by state. Each list has the worst alarm first.
struct RuleStanding<'a> {
    rule: &'a AlarmRule,
    firing: Vec<&'a SubjectAlarm>,
    silenced: Vec<&'a SubjectAlarm>,
    pending: Vec<&'a SubjectAlarm>,
}

impl<'a> RuleStanding<'a> {
    fn all(view: &'a AlarmsView, now_ms: i64) -> Vec<Self> {
        let silences = SilenceFilter::new(&view.settings.silences, now_ms);
        let standing = |rule: &'a AlarmRule| {
            let known = view.state.engine.rules.get(&rule.id);
            let mut alarms: Vec<_> = known.into_iter().flat_map(|known| known.alarms.values()).collect();
            alarms.sort_by(|a, b| rule.kind.badness(b.value).total_cmp(&rule.kind.badness(a.value)));
            let (firing, pending): (Vec<_>, _) = alarms.into_iter().partition(|alarm| alarm.is_firing());
            let (silenced, firing) = firing.into_iter().partition(|alarm| silences.covers(rule, &alarm.name));
            Self { rule, firing, silenced, pending }
        };
        view.settings.rules.iter().map(standing).collect()
    }

    /// Summarises the firing alarms: `Group billing is 14 min behind` for one, their number for several, and nothing
    /// for none.
    fn sentence(&self, v: &Visit) -> Html {
        let name = &self.rule.name;
        let count =
            language(v).subjects(self.rule.kind, self.firing.len(), self.firing.iter().map(|alarm| &alarm.name));
        match self.firing[..] {
            [] => html! {},
            [only] => subject_state(v, self.rule.kind, &only.name, only.value),
            _ => html! { (tr!(v, "The rule {name} fires for {count}", "规则 {name} 对 {count}触发")) },
        }
    }
}

async fn show(v: &Visit) -> PageResult {
    let snapshot = v.console.watcher.ready().await;
    let view = visibility::view(v);
    let standings = RuleStanding::all(&view, v.now_ms);
    let mut firing: Vec<_> = standings.iter().filter(|standing| !standing.firing.is_empty()).collect();
    firing.sort_by_key(|standing| std::cmp::Reverse(standing.rule.level));
    let count: usize = firing.iter().map(|standing| standing.firing.len()).sum();
    let silenced: usize = standings.iter().map(|standing| standing.silenced.len()).sum();
    let blind = view.settings.rules.iter().filter(|rule| RuleReadings::is_blind(&snapshot, rule.kind)).count();

    let headline = match firing[..] {
        [] if silenced > 0 => {
            let alarms = v.counted(silenced, "alarm fires, and is|alarms fire, and are", "个告警");
            html! { (tr!(v, "{alarms} silenced", "{alarms}正在触发，已静默")) }
        }
        [] if view.settings.rules.is_empty() => html! { (v.t("No rule watches the cluster", "没有规则在监控集群")) },
        [] if blind > 0 => {
            let rules = v.counted(blind, "rule has|rules have", "条规则");
            html! { (tr!(v, "No alarm is firing, but {rules} no data", "没有正在触发的告警，但 {rules}没有数据")) }
        }
        [] => html! { (v.t("No alarm is firing", "没有正在触发的告警")) },
        [only] => only.sentence(v),
        _ => html! { (v.counted(count, "alarm is firing|alarms are firing", "个告警正在触发")) },
    };

    let mut concerns: Vec<Html> = firing.iter().map(|standing| firing_concern(v, standing)).collect();
    concerns.extend(own_outage(v, &view));
    concerns.extend(channels::concerns(v, &view));
    Ok(Page::new(v.t("Alarms", "告警"), headline).lead(lead(v, &view)).body(html! {
        (visibility::notice(v))
        @for problem in &view.problems { (ui::notice(Tone::Bad, ui::message(problem))) }
        @if !concerns.is_empty() { (ui::section(v.t("Needs attention", "需要处理"), "", ui::attention(concerns))) }
        (silences::section(v, &view))
        (rules::section(v, &standings))
        (channels::section(v, &view))
        (history::section(v, &view))
    }))
}

/// Summarises the firing alarms, and what keeps alarms from working, for the overview page. Returns the sentences for
/// its headline, without the last full stop, and the entries for its list of concerns, or `None` if there are none.
pub fn summary(v: &Visit) -> Option<(String, Html)> {
    let view = v.rights().may_describe.then(|| visibility::view(v))?;
    let (mut clauses, mut concerns): (Vec<_>, Vec<_>) = firing_summary(v, &view).into_iter().unzip();

    let next = ui::button(&links::alarms(), v.t("Alarms", "告警"));
    let headline = v.t("The files of the alarms cannot be used", "告警文件无法使用");
    let of_files = view.problems.first().map(ui::message);
    let of_files = of_files.map(|problem| ui::concern(Tone::Bad, v.t("alarm", "告警"), headline, problem, next));
    let faults = Vec::from_iter(own_outage(v, &view).into_iter().chain(of_files));
    clauses.extend((!faults.is_empty()).then(|| v.t("Alarms may not work", "告警可能无法工作").to_owned()));
    concerns.extend(faults);

    let failures = channels::failures(v, &view);
    let failing =
        v.counted(failures.len(), "alarm channel is failing|alarm channels are failing", "个告警渠道投递失败");
    clauses.extend((!failures.is_empty()).then_some(failing));
    concerns.extend(failures);

    (!clauses.is_empty()).then(|| (clauses.join(v.t(". ", "。")), html! { @for concern in &concerns { (concern) } }))
}

/// Returns a warning if the user can read the cluster and the console's own account, which feeds the alarms, cannot.
fn own_outage(v: &Visit, view: &AlarmsView) -> Option<Html> {
    if v.console.watcher.snapshot().outage().is_some() {
        return None;
    }
    let headline = v.t("The console’s own account cannot read the cluster", "控制台自身的账号无法读取集群");
    let remedy = v.t(
        "Charts and alarms have no data. If its password has changed, correct the `--command-config` file and restart \
         the console.",
        "图表和告警没有数据。如果其密码已更改，请修正 `--command-config` 文件并重启控制台。",
    );
    let reason = view.outage.as_ref()?;
    let detail = html! { (ui::message(reason)) br; (ui::message(remedy)) };
    Some(ui::concern(Tone::Bad, v.t("console", "控制台"), headline, detail, html! {}))
}

fn firing_summary(v: &Visit, view: &AlarmsView) -> Option<(String, Html)> {
    let next = ui::button(&links::alarms(), v.t("Alarms", "告警"));
    let label = v.t("alarm", "告警");
    let mut standings = RuleStanding::all(view, v.now_ms);
    standings.retain(|standing| !standing.firing.is_empty());
    standings.sort_by_key(|standing| std::cmp::Reverse(standing.rule.level));
    let level = standings.first()?.rule.level;

    let alarms = || standings.iter().flat_map(|standing| &standing.firing);
    let is_ending = alarms().all(|alarm| alarm.is_settling() || alarm.is_gone);
    let (tone, words) = if is_ending {
        (Tone::Plain, ("alarm is about to end|alarms are about to end", "个告警即将解除"))
    } else {
        (tone(level), ("alarm is firing|alarms are firing", "个告警正在触发"))
    };
    let clause = v.counted(alarms().count(), words.0, words.1);

    let detail = html! {
        @for standing in standings.iter().take(SUBJECTS_SHOWN) {
            (standing.sentence(v)) " " span.faint { "(" (language(v).level(standing.rule.level)) ")" } br;
        }
    };
    Some((clause.clone(), ui::concern(tone, label, clause, detail, next)))
}

fn lead(v: &Visit, view: &AlarmsView) -> String {
    let rules = v.counted(view.settings.rules.len(), "rule is|rules are", "条规则");
    let interval = v.span(v.console.watcher.interval().as_millis() as i64);
    let channels = v.counted(view.settings.channels.len(), "channel", "个渠道");
    if view.settings.channels.is_empty() {
        tr!(v, "{rules} checked every {interval}.", "每 {interval}检查 {rules}。")
    } else {
        tr!(
            v,
            "{rules} checked every {interval}. Alarms go to {channels}.",
            "每 {interval}检查 {rules}，告警发往 {channels}。"
        )
    }
}

fn firing_concern(v: &Visit, standing: &RuleStanding<'_>) -> Html {
    let RuleStanding { rule, firing, .. } = standing;
    let since = v.time(firing.iter().map(|alarm| alarm.since_ms).min().unwrap_or(v.now_ms));
    let named = html! { a href=(rules::url(&rule.name)) { (rule.name) } };
    let detail = html! {
        @if firing.len() > 1 {
            @for alarm in firing.iter().take(SUBJECTS_SHOWN) {
                (subject_state(v, rule.kind, &alarm.name, alarm.value)) br;
            }
        }
        (say!(v, { "Rule " (named) ", since " (since) ". " }, { "规则 " (named) "，始于 " (since) "。" }))
        @if firing.iter().all(|alarm| !alarm.is_current) {
            (v.t("The present values are unknown. ", "当前数值未知。"))
        } @else if firing.iter().all(|alarm| alarm.is_gone) {
            (v.t("It no longer exists; the alarm is withdrawn shortly.", "该对象已不存在，告警即将撤回。"))
        } @else if firing.iter().all(|alarm| alarm.is_settling()) {
            (v.t("The values are normal again; the alarm resolves shortly.", "数值已恢复正常，告警即将解除。"))
        } @else {
            (language(v).advice_for(rule.kind, firing.first().map(|worst| worst.value)))
        }
    };

    let only = (firing.len() == 1).then(|| firing[0].name.as_str());
    let next = silences::button(v, rule, only);
    ui::concern(tone(rule.level), language(v).level(rule.level), standing.sentence(v), detail, next)
}

/// Renders an alarm's subject, such as `Group billing`. Its name is a link, unless the subject is the cluster.
fn subject(v: &Visit, kind: RuleKind, name: &str) -> Html {
    let broker = || name.split(':').next()?.parse::<i32>().ok();
    let url = match kind.subject_named(name) {
        SubjectKind::Topic => links::topic(name),
        SubjectKind::Group => links::group(name),
        SubjectKind::Broker | SubjectKind::Disk => broker().map_or_else(links::cluster, links::broker),
        SubjectKind::Mirror => links::mirror(name),
        SubjectKind::Controller => links::cluster(),
        SubjectKind::Node => links::overview(),
        SubjectKind::Cluster => return html! { (language(v).noun(kind, name)) },
    };
    html! { (language(v).noun(kind, name)) a href=(url) { (ui::name(name)) } }
}

fn subject_state(v: &Visit, kind: RuleKind, name: &str, value: f64) -> Html {
    html! { (subject(v, kind, name)) " " (language(v).state(kind, name, value)) }
}

fn language(v: &Visit) -> MessageLanguage {
    v.t(MessageLanguage::En, MessageLanguage::Zh)
}

fn tone(level: AlarmLevel) -> Tone {
    match level {
        AlarmLevel::Info => Tone::Plain,
        AlarmLevel::Warning => Tone::Warn,
        AlarmLevel::Critical => Tone::Bad,
    }
}

fn level_options(v: &Visit) -> [(&'static str, &'static str); 3] {
    [("info", AlarmLevel::Info), ("warning", AlarmLevel::Warning), ("critical", AlarmLevel::Critical)]
        .map(|(word, level)| (word, language(v).level(level)))
}

/// Parses the value of a `<select>` field, using `default` if the field is absent or empty.
fn chosen<T: clap::ValueEnum>(v: &Visit, field: &'static str, default: &str) -> PageResult<T> {
    let word = Some(v.param(field)).filter(|word| !word.is_empty()).unwrap_or(default);
    T::from_str(word, true)
        .map_err(|_| PageError::field(field, v.t("Choose a value from the list.", "请从列表中选择。")))
}

/// Converts a refusal into a page error, which is shown beside the form field that caused it if there is one.
fn refused(v: &Visit, refusal: AlarmRefusal) -> PageError {
    use AlarmRefusal::*;
    let text = refusal.text(language(v));
    let field = match refusal {
        Name => "name",
        Threshold(_) => "threshold",
        RuleDuration | SilenceDuration => "for",
        PatternLength | PatternForCluster => "match",
        SilenceReason => "reason",
        Url => "url",
        SecretLength | MailLogin => "secret",
        MailServer => "server",
        Remind | RemindUnused => "remind",
        Heartbeat => "heartbeat",
        MailLoginInClear => "security",
        ForbiddenAddress | SecretUnused | MailAddress | MailFieldsUnused | ChannelInUse { .. } | TooMany { .. } => {
            return PageError::invalid(text);
        }
        NoRule(_) | NoChannel(_) | NoSilence(_) => return PageError::not_found(text),
        File(_) => return PageError::failed(text),
    };
    PageError::field(field, text)
}

async fn fresh_settings(v: &Visit) -> PageResult<std::sync::Arc<AlarmSettings>> {
    v.console.alarms.settings().await.map_err(|refusal| refused(v, refusal))
}

/// Validates a change of the settings, and starts its preview with the equivalent shell command.
fn preview_of(
    v: &Visit,
    settings: &AlarmSettings,
    change: SettingsChange,
    headline: impl ToHtml,
) -> PageResult<Preview<SettingsChange>> {
    settings.with(&change, v.now_ms).map_err(|refusal| refused(v, refusal))?;
    let words = change.words();
    Ok(Preview::new(change, headline, quoted(&words)).command(command(v, &words)).back(links::alarms()))
}

fn command(v: &Visit, words: &[String]) -> String {
    format!("odradek console alarm {} --dir {}", quoted(words), quote(&v.console.dir.to_string_lossy()))
}

fn quoted(words: &[String]) -> String {
    words.iter().map(|word| quote(word)).collect::<Vec<_>>().join(" ")
}

async fn apply_change(v: &Visit, change: SettingsChange, flash: impl ToHtml) -> PageResult<Done> {
    let failure = v.console.alarms.change(change).await.map_err(|refusal| refused(v, refusal))?;
    let done = Done::new(links::alarms(), flash);
    Ok(match failure {
        Some(failure) => done.partly(failure.text(language(v))),
        None => done,
    })
}
