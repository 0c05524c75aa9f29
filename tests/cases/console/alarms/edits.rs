//! Rules, channels and silences are edited while an alarm fires.

use super::*;

#[test]
fn a_pager_hears_the_start_and_the_end_and_its_failure_is_on_the_overview() {
    Spec::new(1, 1).run(|cluster| {
        let hooks = MockReceiver::webhooks()?;
        cluster.client().create_topic(&NewTopic::new("orders", 1, 1))?;
        cluster.cli().ok("perf produce orders --records 100 --record-bytes 100")?;
        let console = Console::start(cluster, &["--interval", "200ms", "--name", "shop"])?;
        let alarm = |path: &str, line: &str| {
            let dir = console.dir().display().to_string();
            console.run(&format!(
                "ODRADEK_ALARM_URL=http://{}/{path}/ odradek console alarm {line} --dir {dir}",
                hooks.address
            ))
        };
        let rule = |threshold: &str, level: &str| {
            alarm(
                "",
                &format!("add big --kind topic-size --match orders --for 0s --threshold {threshold} --level {level}"),
            )
        };

        rule("1kB", "critical")?;
        console.wait_for("/", "1 alarm is firing")?;
        alarm("json", "add-channel pager --kind json --level critical")?;
        hooks.wait_for("/json", "[CRITICAL] Odradek shop: big")?;
        former_destinations_hear_the_end(&console, &hooks, &alarm)?;
        rule("1kB", "warning")?;
        hooks.wait_for("/json", "[WITHDRAWN] Odradek shop: big")?;

        // Ending the shorter of two silences releases nothing.
        alarm("", "silence --rule big --for 7d --reason move")?;
        alarm("", "silence --rule big --for 10m --reason test")?;
        let page = console.wait_for("/alarms", "the rule big test")?;
        console.follow(page.expect("the rule big move")?, "End…")?.expect("It covers 0 firing alarms")?;
        ensure!(rule("1280MiB", "warning")?.contains("1280 MiB"));
        console.wait_for("/", "Nothing needs you")?;
        ensure_eq!(hooks.accepted("/json").iter().filter(|body| body.contains("shop: big")).count(), 2);

        alarm("moved", "add-channel untried --kind json")?;
        console
            .confirm(&console.get("/alarms/test-channel?name=untried")?, "")?
            .expect("The test of untried failed")?;
        console.wait_for("/", "1 alarm channel is failing")?;
        alarm("", "delete-channel untried")?;
        console.wait_for("/", "Nothing needs you")?;

        alarm("moved", "add-channel pager --kind json --heartbeat 5s")?;
        let page = console.wait_for("/", "1 alarm channel is failing")?;
        ensure!(!page.expect("Redirects are not followed")?.text().contains("Nothing needs you"), "{page}");
        Ok(())
    });
}

/// `alarm` runs a command, with the given path of `hooks` as the channel's URL. The rule `big` is firing.
fn former_destinations_hear_the_end(
    console: &Console,
    hooks: &MockReceiver,
    alarm: &dyn Fn(&str, &str) -> Result<String>,
) -> Result<()> {
    let firing = "[CRITICAL] Odradek shop: big";
    let withdrawn = "[WITHDRAWN] Odradek shop: big";
    alarm("first", "add-channel spare --kind json")?;
    hooks.wait_for("/first", firing)?;
    let form = console.get("/alarms/save-channel?kind=json&channel=spare")?;
    let second = format!("http://{}/second/", hooks.address);
    console.confirm(&console.submit(&form, "Preview", &[("url", &second)])?, "")?;
    hooks.wait_for("/first", withdrawn)?;
    hooks.wait_for("/second", firing)?;

    alarm("dingtalk", "add-channel spare --kind dingtalk")?;
    hooks.wait_for("/second", withdrawn)?;
    hooks.wait_for("/dingtalk", firing)?;
    hooks.set_refusing(true);
    let page = console.confirm(&console.get("/alarms/delete-channel?name=spare")?, "spare")?;
    page.expect("The channel is deleted")?.expect("could not be withdrawn at the former destination")?;
    Ok(())
}
