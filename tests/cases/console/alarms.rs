//! Alarms of a real cluster, from the forms to the messages that mock servers receive.

mod delivery;
mod edits;
mod groups;
mod quiet;
mod receivers;

use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result, ensure};
use odradek_tests::cli::odradek;
use odradek_tests::client::NewTopic;
use odradek_tests::console::{Console, WebPage, url};
use odradek_tests::wire::{Batch, now_ms};
use odradek_tests::{Cluster, Spec, ensure_eq, process, real, wait_for};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{Offset, TopicPartitionList};
use serde_json::Value;

use self::receivers::{MailEncryption, MockReceiver, PRIVATE, certified};
use crate::protocol::transactions::LIMIT;

const GROUP: &str =
    "<script>=cmd|'\"<!channel><at user_id=\"all\">[a](https://b.example)\u{202e}\r\nBcc: b@example.com";
/// A part of every URL and of every secret.
const SECRET: &str = "s3cr3t";

#[test]
fn a_late_group_and_a_killed_broker_fire_notify_are_silenced_and_resolve() {
    let spec = Spec::new(1, 2).set("offsets.topic.replication.factor", 2).set("offsets.topic.num.partitions", 1);
    spec.run(|cluster| {
        let hooks = MockReceiver::webhooks()?;
        let mail = MockReceiver::mail(MailEncryption::None)?;
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("orders", &[&[1]]))?;
        let old = Batch { timestamp_ms: now_ms() - 840_000, ..Batch::of(&[]) };
        client.produce_batch("orders", 0, &Batch { values: &[b"old".to_vec()], ..old }.encode())?;
        let consumer: BaseConsumer = real::config(cluster.bootstrap()).set("group.id", GROUP).create()?;
        commit(&consumer, 0)?;
        let console = Console::start(cluster, &["--interval", "200ms", "--name", "shop"])?;
        console.get("/alarms")?.expect("No alarm is firing")?.expect("Alarms notify nobody")?;
        hooks.set_refusing(true);
        add_channels(&console, &hooks, &mail)?;
        a_late_group_fires(&console, &hooks, &mail)?;
        a_restart_delivers_only_the_waiting_message(&console, &hooks)?;
        a_silence_withholds_a_dead_broker(cluster, &console, &hooks)?;

        commit(&consumer, 1)?;
        hooks.wait_for("/json", "[RESOLVED] Odradek shop: late, 1 group")?;
        let page = console.wait_for("/alarms", "No alarm is firing")?;
        let events = |body: &String| {
            let event: Value = serde_json::from_str(body)?;
            Ok(format!("{} {}", event["status"].as_str().context("a status")?, event["rule"].as_str().unwrap_or("-")))
        };
        let mut events = hooks.accepted("/json").iter().map(events).collect::<Result<Vec<_>>>()?;
        // On a slow machine, default rules may fire as well.
        events.retain(|event| [" -", " late", " broker-down"].iter().any(|rule| event.ends_with(rule)));
        let expected = ["test -", "firing late", "firing broker-down", "resolved broker-down", "resolved late"];
        ensure!(events == expected, "{events:?}");
        ensure_eq!(
            console.get("/alarms/history")?.rows().iter().filter(|row| row.concat().contains("Broker 2")).count(),
            3
        );

        let listed = console.run(&format!("odradek console alarm list --dir '{}'", console.dir().display()))?;
        let state = std::fs::read_to_string(console.dir().join("alarms-state.json"))?;
        for text in [&page.body, &console.log_text(), &listed, &state] {
            ensure!(!text.contains(SECRET) && !text.contains(PRIVATE), "{text}");
        }
        ensure!(hooks.accepted("/followed").is_empty(), "a redirect was followed");
        ensure_eq!(console.dir().join("alarms.json").metadata()?.permissions().mode() & 0o777, 0o600);
        deletions_need_the_name(&console)
    });
}

/// Saves a picture of a page as it is now, if `ODRADEK_SCREENSHOTS` names a directory.
fn picture(console: &Console, path: &str, name: &str) -> Result<()> {
    let Ok(directory) = std::env::var("ODRADEK_SCREENSHOTS") else { return Ok(()) };
    let profile = tempfile::tempdir()?;
    let mut chromium = std::process::Command::new("chromium");
    chromium.args("--headless --disable-gpu --no-first-run --disable-background-networking".split(' '));
    // No request may leave this machine.
    chromium.args(["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--no-proxy-server"]);
    chromium.args(rustix::process::getuid().is_root().then_some("--no-sandbox"));
    chromium.arg(format!("--user-data-dir={}", profile.path().display()));
    chromium.args(["--window-size=1400,1300", &format!("--screenshot={directory}/{name}.png")]);
    chromium.arg(format!("http://{}{path}", console.address));
    process::run_ok(chromium, 3 * LIMIT).map(drop)
}

fn commit(consumer: &BaseConsumer, offset: i64) -> Result<()> {
    let mut offsets = TopicPartitionList::new();
    offsets.add_partition_offset("orders", 0, Offset::Offset(offset))?;
    wait_for("the commit", LIMIT, || Ok(Some(consumer.commit(&offsets, CommitMode::Sync)?)))
}

fn preview(console: &Console, path: &str, fields: &[(&str, &str)]) -> Result<WebPage> {
    let page = console.submit(&console.get(path)?, "Preview", fields)?;
    ensure!(!page.body.contains(SECRET) && !page.body.contains("<script>="), "{}", page.body);
    Ok(page)
}

fn add_channels(console: &Console, hooks: &MockReceiver, mail: &MockReceiver) -> Result<()> {
    let address = |name: &str| format!("http://{}/{name}/{SECRET}", hooks.address);
    let form = |kind| url("/alarms/save-channel", &[("kind", kind)]);
    preview(console, &form("json"), &[("name", "a b"), ("url", &address("json"))])?.expect("A name has 1 to 40")?;
    for (name, kind, more) in [
        ("silent", "json", None),
        ("moved", "json", None),
        ("json", "json", None),
        ("dingtalk", "dingtalk", Some(("secret", SECRET))),
        ("feishu", "feishu", Some(("secret", SECRET))),
        ("wecom", "wecom", Some(("messages", "zh"))),
    ] {
        let address = address(name);
        let fields: Vec<_> = [("name", name), ("url", &address)].into_iter().chain(more).collect();
        console.confirm(&preview(console, &form(kind), &fields)?, "")?.expect("The channel is saved")?;
    }
    let server = mail.address.to_string();
    let fields = [
        ("name", "mail"),
        ("server", &server),
        ("security", "none"),
        ("from", "a@example.com"),
        ("to", "o@example.com"),
    ];
    console.confirm(&preview(console, &form("mail"), &fields)?, "")?.expect("The channel is saved")?;
    // The running console notices the change of the shown command.
    let command = preview(console, &form("slack"), &[("name", "slack"), ("url", &address("slack"))])?.command()?;
    console.run(&format!("ODRADEK_ALARM_URL={} {command}", address("slack")))?;
    console.wait_for("/alarms", "Alarms go to 8 channels")?;

    for (name, outcome) in [("json", "json accepted the test message"), ("moved", "Redirects are not followed")] {
        let page = console.confirm(&console.get(&url("/alarms/test-channel", &[("name", name)]))?, "")?;
        ensure!(!page.expect(outcome)?.body.contains(PRIVATE));
    }
    Ok(())
}

fn a_late_group_fires(console: &Console, hooks: &MockReceiver, mail: &MockReceiver) -> Result<()> {
    let fields =
        |threshold| [("name", "late"), ("kind", "lag"), ("threshold", threshold), ("match", "<*"), ("for", "0s")];
    preview(console, "/alarms/save-rule", &fields("soon"))?.expect("needs a threshold such as 5m")?;
    let page = wait_for("the rule's forecast", LIMIT, || {
        let page = preview(console, "/alarms/save-rule", &fields("10m"))?;
        page.expect("This rule would fire now for 1 group")?;
        Ok(Some(page))
    })?;
    console.confirm(&page, "")?;
    let event: Value = serde_json::from_str(&hooks.wait_for("/json", "firing")?)?;
    ensure!(event["subjects"][0]["name"] == GROUP && event["count"] == 1, "{event}");
    let link = format!("http://{}/alarms", console.address);
    for (target, text) in [("/slack", "What to do"), ("/feishu", "\"sign\""), ("/wecom", "处理建议")] {
        let body = hooks.wait_for(target, text)?;
        ensure!(body.contains(&link) && body.contains("＜!channel＞"), "{body}");
        ensure!(!["<!", "<at", "](", "\u{202e}"].iter().any(|markup| body.contains(markup)), "{body}");
    }
    let letter = mail.wait_for("mail", "Subject: [WARNING] Odradek shop: late, 1 group")?;
    ensure!(!letter.lines().any(|line| line.starts_with("Bcc")), "{letter}");
    let page = console.wait_for("/alarms", "Error 310000")?;
    ensure!(page.headline().contains("min behind") && !page.body.contains("<script>=") && !page.body.contains(PRIVATE));
    Ok(())
}

fn a_restart_delivers_only_the_waiting_message(console: &Console, hooks: &MockReceiver) -> Result<()> {
    let delete = console.get(&url("/alarms/delete-channel", &[("name", "silent")]))?;
    console.confirm(delete.expect("1 waiting message is discarded")?, "silent")?.expect("The channel is deleted")?;
    console.stop()?;
    hooks.set_refusing(false);
    console.restart()?;
    console.get("/alarms")?.expect("min behind")?;
    hooks.wait_for("&sign=", "[WARNING] Odradek shop: late, 1 group").map(drop)
}

fn a_silence_withholds_a_dead_broker(cluster: &Cluster, console: &Console, hooks: &MockReceiver) -> Result<()> {
    let fields = [("rule", "broker-down"), ("match", "2"), ("reason", "-<script>=new disk's turn")];
    console.run(&preview(console, "/alarms/silence", &fields)?.command()?)?;
    console.wait_for("/alarms", "new disk's turn")?;
    let change = preview(console, &url("/alarms/save-rule", &[("rule", "broker-down")]), &[("for", "0s")])?;
    console.confirm(change.expect("would not fire now")?, "")?;
    cluster.broker(2).kill()?;
    let page = console.wait_for("/alarms", "1 silenced")?;
    ensure!(!hooks.accepted("/json").concat().contains("broker-down"), "a silenced alarm notified");
    console.confirm(console.follow(&page, "End…")?.expect("It covers 1 firing alarm")?, "")?;
    hooks.wait_for("/slack", "Broker 2 is down")?;

    let form = console.follow(&console.get(&url("/alarms/rule", &[("name", "late")]))?, "Silence…")?;
    let silence = console.submit(&form, "Preview", &[("reason", "known")])?;
    let page = console.confirm(silence.expect("The silence covers 1 firing alarm")?, "")?;
    ensure!(page.headline() == "Broker 2 is down", "{page}");
    cluster.broker(2).start()?;
    hooks.wait_for("/json", "[RESOLVED] Odradek shop: broker-down, 1 broker").map(drop)
}

fn deletions_need_the_name(console: &Console) -> Result<()> {
    let path = url("/alarms/delete-rule", &[("name", "late")]);
    let rule = url("/alarms/rule", &[("name", "late")]);
    console.confirm(&console.get(&path)?, "other")?;
    ensure_eq!(console.get(&rule)?.status, 200);
    console.confirm(&console.get(&path)?, "late")?;
    ensure_eq!(console.get(&rule)?.status, 404);
    let audit = console.audit()?.join("\n");
    for action in ["save_rule", "delete_rule", "save_channel", "test_channel", "delete_channel", "silence", "unsilence"]
    {
        ensure!(audit.contains(&format!("alarm.{action}")), "{action}: {audit}");
    }
    Ok(())
}

#[test]
fn a_password_travels_only_over_tls_to_a_trusted_mail_server() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let other = tempfile::tempdir()?;
    let (Some(trusted), Some(unknown)) = (certified(directory.path())?, certified(other.path())?) else {
        return Ok(());
    };
    let alarm = |line: &str| {
        let mut command = odradek(&format!("console alarm {line}"));
        command.arg("--dir").arg(directory.path());
        command.env("ODRADEK_ALARM_SECRET", SECRET).env("SSL_CERT_FILE", directory.path().join("cert.pem"));
        anyhow::Ok(process::run(command, LIMIT)?.output)
    };
    for (security, encryption, expected) in [
        ("starttls", MailEncryption::Starttls(trusted.clone()), "accepted a test message"),
        ("tls", MailEncryption::Tls(trusted), "accepted a test message"),
        ("starttls", MailEncryption::Starttls(unknown.clone()), "TLS failed"),
        ("tls", MailEncryption::Tls(unknown), "TLS failed"),
        ("starttls", MailEncryption::None, "lacks STARTTLS"),
    ] {
        let server = MockReceiver::mail(encryption)?;
        let route =
            format!("--server {} --security {security} --from a@example.com --to b@example.com", server.address);
        let added = alarm(&format!("add-channel night --kind mail {route} --user ops"))?;
        let tested = alarm("test-channel night")?;
        ensure!(tested.contains(expected), "{security}: {added}{tested}");
        // Base64 of the user and the password, each after a zero byte.
        let mails = server.accepted("AUTH PLAIN AG9wcwBzM2NyM3Q=");
        ensure!(mails.len() == usize::from(expected.starts_with("accepted")), "{security}: {mails:?}");
    }
    Ok(())
}
