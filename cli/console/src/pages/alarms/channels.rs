//! The table of notification channels, and the actions that save, test and delete them. No page shows a channel's URL
//! or secret.

use clap::ValueEnum;

use super::*;
use crate::alarms::channel::{
    AlarmChannel, ChannelDraft, ChannelKind, REMIND_DEFAULT_MS, SECRET_VARIABLE, URL_VARIABLE, interval_text,
};
use crate::alarms::outbox::{ChannelOutbox, ChannelRefusal};
use crate::alarms::rule::word;

fn service(v: &Visit, kind: ChannelKind) -> &'static str {
    match kind {
        ChannelKind::Slack => "Slack",
        ChannelKind::Dingtalk => v.t("DingTalk", "钉钉"),
        ChannelKind::Wecom => v.t("WeCom", "企业微信"),
        ChannelKind::Feishu => v.t("Feishu", "飞书"),
        ChannelKind::Json => "JSON",
        ChannelKind::Alertmanager => "Alertmanager",
        ChannelKind::Mail => v.t("Mail", "邮件"),
    }
}

fn outbox<'a>(view: &'a AlarmsView, channel: &AlarmChannel) -> Option<&'a ChannelOutbox> {
    view.state.outboxes.get(&channel.id)
}

fn test_button(v: &Visit, channel: &AlarmChannel) -> Html {
    ui::action(v, &Url::new(TestChannel::PATH).with("name", &channel.name), v.t("Test…", "测试…"))
}

/// Returns a warning for each channel that is failing or has recently refused a message, or one warning if there are no
/// channels.
pub fn concerns(v: &Visit, view: &AlarmsView) -> Vec<Html> {
    if view.settings.channels.is_empty() {
        let headline = v.t("Alarms notify nobody", "告警不会通知任何人");
        let detail = v.t(
            "Add a channel: Slack, DingTalk, WeCom, Feishu, Alertmanager, a webhook or mail.",
            "请添加渠道：Slack、钉钉、企业微信、飞书、Alertmanager、Webhook 或邮件。",
        );
        let add = ui::action(v, &Url::new(SaveChannel::PATH), v.t("Add a channel…", "添加渠道…"));
        return vec![ui::concern(Tone::Warn, v.t("channel", "渠道"), headline, detail, add)];
    }

    let concern = |channel| trouble_concern(v, channel, outbox(view, channel)?);
    let refusal = |channel| Some(refusal_concern(v, channel, outbox(view, channel)?.recent_refusal(v.now_ms)?));
    view.settings.channels.iter().flat_map(|channel| [concern(channel), refusal(channel)]).flatten().collect()
}

/// Returns a warning for each channel whose last attempt has failed or was refused.
pub fn failures(v: &Visit, view: &AlarmsView) -> Vec<Html> {
    let failure = |channel: &AlarmChannel| {
        let outbox = outbox(view, channel)?;
        let is_last = |refusal: &&ChannelRefusal| outbox.delivered_ms.is_none_or(|at_ms| at_ms <= refusal.at_ms);
        let refusal = outbox.recent_refusal(v.now_ms).filter(is_last);
        trouble_concern(v, channel, outbox).or_else(|| Some(refusal_concern(v, channel, refusal?)))
    };
    view.settings.channels.iter().filter_map(failure).collect()
}

fn trouble_concern(v: &Visit, channel: &AlarmChannel, outbox: &ChannelOutbox) -> Option<Html> {
    let trouble = outbox.trouble?;
    let name = &channel.name;
    let since = v.time(trouble.since_ms);
    let headline =
        say!(v, { "Deliveries to " (name) " have failed since " (since) }, { "自 " (since) " 起无法投递到 " (name) });
    let waiting = v.counted(outbox.waiting.len(), "message waits|messages wait", "条消息在等待");
    let pause = language(v).measured_span((trouble.retry_ms - v.now_ms).max(1000));
    let detail = html! {
        (trouble.failure.text(channel.kind, language(v))) " "
        @if !outbox.waiting.is_empty() {
            (tr!(v, "{waiting}; the next attempt is in {pause}.", "{waiting}，{pause}后重试。"))
        }
    };
    Some(ui::concern(Tone::Bad, v.t("channel", "渠道"), headline, detail, test_button(v, channel)))
}

fn refusal_concern(v: &Visit, channel: &AlarmChannel, refusal: &ChannelRefusal) -> Html {
    let name = &channel.name;
    let at = v.time(refusal.at_ms);
    let (tone, headline) = if refusal.recipients.is_empty() {
        (
            Tone::Bad,
            say!(v, { "The channel " (name) " refused a message at " (at) }, { "渠道 " (name) " 于 " (at) " 拒收了一条消息" }),
        )
    } else {
        (
            Tone::Warn,
            say!(v, { "The channel " (name) " missed some recipients at " (at) }, { "渠道 " (name) " 于 " (at) " 未能送达部分收件人" }),
        )
    };
    let detail = html! {
        (ui::text_up_to(refusal.text(channel.kind, language(v)), 1000)) " "
        (v.t("It is not repeated; later messages are sent.", "该消息不会重发，之后的消息照常发送。"))
    };
    ui::concern(tone, v.t("refused", "拒收"), headline, detail, test_button(v, channel))
}

pub fn section(v: &Visit, view: &AlarmsView) -> Html {
    let delivery = |channel: &AlarmChannel| {
        let outbox = outbox(view, channel);
        let (waiting, dropped) = outbox.map_or((0, 0), |outbox| (outbox.waiting_count(), outbox.dropped));
        let (refused, partial) = outbox.map_or((0, 0), |outbox| (outbox.refused, outbox.partial));
        html! {
            @match outbox.and_then(|outbox| outbox.delivered_ms) {
                Some(at_ms) => (v.time(at_ms)),
                None => span.soft { (v.t("none yet", "尚无")) },
            }
            @if waiting > 0 { " " (ui::tag(Tone::Warn, tr!(v, "{waiting} waiting", "{waiting} 条等待"))) }
            @if refused > 0 { " " (ui::tag(Tone::Bad, tr!(v, "{refused} refused", "{refused} 条被拒收"))) }
            @if partial > 0 { " " (ui::tag(Tone::Warn, tr!(v, "{partial} partly refused", "{partial} 条部分被拒收"))) }
            @if dropped > 0 { " " (ui::tag(Tone::Plain, tr!(v, "{dropped} given up", "{dropped} 条已放弃"))) }
        }
    };

    let actions = |channel: &AlarmChannel| {
        let change = Url::new(SaveChannel::PATH).with("kind", word(&channel.kind)).with("channel", &channel.name);
        html! {
            (test_button(v, channel)) " " (ui::action(v, &change, v.t("Change…", "修改…"))) " "
            (ui::action(v, &Url::new(DeleteChannel::PATH).with("name", &channel.name), v.t("Delete…", "删除…")))
        }
    };

    let table = Table::new(v, v.t("Channels", "渠道"), &view.settings.channels)
        .text(v.t("Channel", "渠道"), |channel| channel.name.clone())
        .prose(v.t("Service", "服务"), |channel| destination(v, channel))
        .text(v.t("From level", "最低级别"), |channel| language(v).level(channel.level))
        .text(v.t("Last delivery", "最近投递"), delivery)
        .text(v.t("Actions", "操作"), actions)
        .prefix("channels")
        .empty(v.t("There are no channels.", "没有渠道。"));
    let add = ui::action(v, &Url::new(SaveChannel::PATH), v.t("Add a channel…", "添加渠道…"));
    ui::section(v.t("Channels", "渠道"), add, table.render())
}

fn destination(v: &Visit, channel: &AlarmChannel) -> Html {
    let remind = language(v).span(channel.remind_ms);
    let heartbeat = language(v).span(channel.heartbeat_ms);
    html! {
        (service(v, channel.kind))
        @if let Some(mail) = &channel.mail { " → " (ui::text(mail.to.join(", "))) }
        span.soft {
            " · " (channel.language.pick(v.t("English", "英文"), v.t("Chinese", "中文")))
            @if channel.remind_ms > 0 { " · " (tr!(v, "reminds every {remind}", "每 {remind}提醒")) }
            @if channel.heartbeat_ms > 0 { " · " (tr!(v, "heartbeat every {heartbeat}", "每 {heartbeat}心跳")) }
        }
    }
}

pub struct SaveChannel;

impl Action for SaveChannel {
    const PATH: &str = "/alarms/save-channel";
    const NAME: &str = "alarm.save_channel";
    type Plan = SettingsChange;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        let settings = fresh_settings(v).await?;
        let kind = chosen(v, "kind", "slack")?;
        let earlier = v.has("channel").then(|| settings.channel(v.param("channel"))).transpose();
        let earlier = earlier.map_err(|refusal| refused(v, refusal))?;

        let title = match earlier {
            Some(AlarmChannel { name, .. }) => tr!(v, "Change the channel {name}", "修改渠道 {name}"),
            None => v.t("Add a channel", "添加渠道").to_owned(),
        };
        let lead = v.t(
            "URLs and secrets are never shown again. Enter them again to change the channel.",
            "地址和密钥保存后不再显示，修改时需要重新填写。",
        );
        let url = |kind| Url::new(Self::PATH).with("kind", word(kind)).with_some("channel", earlier.map(|it| &it.name));
        let tabs = ChannelKind::value_variants().iter().map(|one| (url(one), service(v, *one), *one == kind));
        Ok(Some(Page::new(&title, &title).lead(lead).body(html! {
            (ui::tabs(v.t("Service", "服务"), tabs))
            (ui::form(v, &url(&kind), fields(v, kind, earlier)))
        })))
    }

    async fn preview(v: &Visit) -> PageResult<Preview<SettingsChange>> {
        let settings = fresh_settings(v).await?;
        let filled = |field| Some(v.param(field).trim().to_owned()).filter(|text| !text.is_empty());
        let draft = ChannelDraft {
            name: v.param(if v.has("channel") { "channel" } else { "name" }).to_owned(),
            kind: chosen(v, "kind", "slack")?,
            language: chosen(v, "messages", "en")?,
            level: chosen(v, "level", "info")?,
            remind: filled("remind"),
            heartbeat: filled("heartbeat"),
            server: filled("server"),
            security: chosen(v, "security", "starttls")?,
            from: filled("from"),
            to: v.param("to").split([',', ';', ' ']).filter(|to| !to.is_empty()).map(str::to_owned).collect(),
            user: filled("user"),
        };
        let channel = draft.check(v.param("url"), v.param("secret")).map_err(|refusal| refused(v, refusal))?;

        let name = &channel.name;
        let earlier = settings.channel(&channel.name).ok();
        let headline =
            html! { (tr!(v, "Send alarms to {name}: ", "将告警发送到 {name}：")) (destination(v, &channel)) };
        let rules = v.counted(settings.rules.iter().filter(|rule| channel.receives(rule)).count(), "rule", "条规则");
        let receives = tr!(v, "The new alarms of {rules}, and their ends.", "{rules}的新告警及其恢复通知。");
        let mut preview = preview_of(v, &settings, SettingsChange::PutChannel(channel.clone()), headline)?
            .effect(Tone::Plain, v.t("receives", "接收"), receives)
            .facts(earlier)
            .button(v.t("Save the channel", "保存渠道"));

        let variables = [(URL_VARIABLE, &channel.url), (SECRET_VARIABLE, &channel.secret)];
        let variables: Vec<_> =
            variables.iter().filter(|(_, value)| !value.is_empty()).map(|(name, _)| *name).collect();
        if !variables.is_empty() {
            let names = v.list(variables);
            let text = tr!(
                v,
                "The command below reads {names} from its environment.",
                "下面的命令从环境变量 {names} 读取机密。"
            );
            preview = preview.effect(Tone::Plain, v.t("secrets", "机密"), text);
        }

        Ok(match earlier {
            Some(earlier) => preview.effect(Tone::Warn, v.t("replaces", "替换"), destination(v, earlier)).undo(
                v.t("The old URL and secret are not kept; enter them again.", "旧的地址和密钥不会保留，需重新填写。"),
            ),
            None => preview.undo(v.t("Delete the channel.", "删除该渠道即可。")),
        })
    }

    async fn apply(v: &Visit, change: SettingsChange) -> PageResult<Done> {
        apply_change(v, change, v.t("The channel is saved. Test it below.", "渠道已保存，可在下方测试。")).await
    }
}

fn fields(v: &Visit, kind: ChannelKind, earlier: Option<&AlarmChannel>) -> Html {
    let languages = [("en", "English"), ("zh", "中文")];
    let spoken = earlier.map_or(language(v), |earlier| earlier.language);
    let level = earlier.map_or(AlarmLevel::Info, |earlier| earlier.level);
    let signing = v.t("Only if the receiver checks signatures.", "仅当接收方校验签名时填写。");
    let remind = interval_text(earlier.map_or(REMIND_DEFAULT_MS, |earlier| earlier.remind_ms));
    let reminding = v.t("Repeats an alarm while it fires: 30m, 4h, or off.", "告警持续期间重复通知：30m、4h 或 off。");
    let heartbeat = interval_text(earlier.map_or(0, |earlier| earlier.heartbeat_ms));
    let beating = v.t(
        "A heartbeat that lets the receiver detect that the console is down: 1m for a monitor, 1d for people, or off.",
        "定期发送存活信号，缺失即说明控制台已停止：监控系统用 1m，人工查看用 1d，或填 off。",
    );

    html! {
        @if earlier.is_none() { (Field::text(v, "name", v.t("Name", "名称")).placeholder("ops").required()) }
        @if kind == ChannelKind::Mail {
            (mail_fields(v, earlier))
        } @else if kind == ChannelKind::Alertmanager {
            (Field::text(v, "url", "URL").secret().placeholder("http://alertmanager:9093").required())
            (Field::text(v, "secret", v.t("Bearer token", "Bearer 令牌")).secret().hint(v.t("Optional.", "可选。")))
        } @else {
            (Field::text(v, "url", v.t("URL of the webhook", "Webhook 地址")).secret().required())
            @if kind.takes_secret() { (Field::text(v, "secret", v.t("Secret", "签名密钥")).secret().hint(signing)) }
        }
        (Field::select(v, "messages", v.t("Language of the messages", "消息语言"), languages).value(word(&spoken)))
        (Field::select(v, "level", v.t("From level", "最低级别"), level_options(v)).value(word(&level)))
        @if kind != ChannelKind::Alertmanager {
            (Field::text(v, "remind", v.t("Reminders", "提醒间隔")).value(remind).hint(reminding))
        }
        (Field::text(v, "heartbeat", v.t("Heartbeat", "心跳间隔")).value(heartbeat).hint(beating))
        (ui::submit(v.t("Preview", "预览")))
    }
}

fn mail_fields(v: &Visit, earlier: Option<&AlarmChannel>) -> Html {
    let route = earlier.and_then(|earlier| earlier.mail.as_ref());
    let [server, security, from, to, user] = route
        .map(|it| [it.server.clone(), word(&it.security), it.from.clone(), it.to.join(", "), it.user.clone()])
        .unwrap_or_default();
    let securities = [("starttls", "STARTTLS (587)"), ("tls", "TLS (465)"), ("none", v.t("none (25)", "无 (25)"))];
    html! {
        (Field::text(v, "server", v.t("SMTP server", "SMTP 服务器")).value(server).placeholder("HOST:587").required())
        (Field::select(v, "security", v.t("Encryption", "加密方式"), securities).value(security))
        (Field::text(v, "from", v.t("Sender", "发件人")).value(from).placeholder("kafka@example.com").required())
        (Field::text(v, "to", v.t("Recipients", "收件人")).value(to).placeholder("ops@example.com, …").required())
        (Field::text(v, "user", v.t("User", "用户名")).value(user).hint(v.t("Leave empty for no authentication.", "留空则不登录。")))
        (Field::text(v, "secret", v.t("Password", "密码")).secret())
    }
}

pub struct TestChannel;

impl Action for TestChannel {
    const PATH: &str = "/alarms/test-channel";
    const NAME: &str = "alarm.test_channel";
    type Plan = AlarmChannel;

    async fn preview(v: &Visit) -> PageResult<Preview<AlarmChannel>> {
        let settings = fresh_settings(v).await?;
        let channel = settings.channel(v.required("name")?).map_err(|refusal| refused(v, refusal))?;
        let name = &channel.name;
        let words = ["test-channel".to_owned(), channel.name.clone()];
        Ok(Preview::new(
            channel.clone(),
            tr!(v, "Send a test message to {name}", "向 {name} 发送测试消息"),
            quoted(&words),
        )
        .effect(Tone::Plain, v.t("1 message", "1 条消息"), destination(v, channel))
        .undo(v.t("A message cannot be recalled.", "消息发出后无法撤回。"))
        .command(command(v, &words))
        .facts(channel)
        .button(v.t("Send", "发送"))
        .back(links::alarms()))
    }

    async fn apply(v: &Visit, channel: AlarmChannel) -> PageResult<Done> {
        let name = &channel.name;
        Ok(match v.console.alarms.test(&channel).await {
            Ok(missed) => match ChannelRefusal::of_recipients(missed.iter(), v.now_ms) {
                None => {
                    Done::new(links::alarms(), tr!(v, "{name} accepted the test message.", "{name} 已接收测试消息。"))
                }
                Some(refusal) => {
                    let text = tr!(
                        v,
                        "The test reached only some recipients of {name}.",
                        "测试只送达了 {name} 的部分收件人。"
                    );
                    Done::new(links::alarms(), text).partly(refusal.text(channel.kind, language(v)))
                }
            },
            Err(failure) => Done::new(links::alarms(), tr!(v, "The test of {name} failed.", "{name} 的测试失败。"))
                .partly(failure.text(channel.kind, language(v))),
        })
    }
}

pub struct DeleteChannel;

impl Action for DeleteChannel {
    const PATH: &str = "/alarms/delete-channel";
    const NAME: &str = "alarm.delete_channel";
    type Plan = SettingsChange;

    async fn preview(v: &Visit) -> PageResult<Preview<SettingsChange>> {
        let settings = fresh_settings(v).await?;
        let channel = settings.channel(v.required("name")?).map_err(|refusal| refused(v, refusal))?;
        let name = &channel.name;
        let headline = tr!(v, "Delete the channel {name}", "删除渠道 {name}");

        let is_only =
            |rule: &&AlarmRule| settings.channels.iter().all(|other| other.receives(rule) == (other.id == channel.id));
        let orphans = settings.rules.iter().filter(is_only).count();
        let rules = v.counted(orphans, "rule loses its|rules lose their", "条规则");
        let view = visibility::view(v);
        let waiting = outbox(&view, channel).map_or(0, ChannelOutbox::waiting_count);
        let messages = v.counted(waiting, "waiting message is|waiting messages are", "条等待中的消息");
        let tone = |count| if count > 0 { Tone::Warn } else { Tone::Plain };

        Ok(preview_of(v, &settings, SettingsChange::DeleteChannel(name.clone()), headline)?
            .effect(tone(orphans), v.t("rules", "规则"), tr!(v, "{rules} only channel.", "{rules}将失去唯一的渠道。"))
            .effect(tone(waiting), v.t("messages", "消息"), tr!(v, "{messages} discarded.", "{messages}将被丢弃。"))
            .undo(v.t(
                "Add the channel again. Its URL and secret are not kept.",
                "可重新添加该渠道，但地址和密钥不会保留。",
            ))
            .facts(channel)
            .destructive(name)
            .button(v.t("Delete the channel", "删除渠道")))
    }

    async fn apply(v: &Visit, change: SettingsChange) -> PageResult<Done> {
        apply_change(v, change, v.t("The channel is deleted.", "渠道已删除。")).await
    }
}
