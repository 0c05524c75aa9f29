//! The login of the console, and what its readers may see and change.

mod access;
mod account;
mod history;

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use odradek_tests::Cli;
use odradek_tests::cluster::{free_port, program};
use odradek_tests::console::{Console, WebPage};
use odradek_tests::install::has;
use odradek_tests::process::{Process, run};
use odradek_tests::secure::{Login, Secured, Security, password};
use odradek_tests::{Spec, ensure_eq, wait_for};

const LIMIT: Duration = Duration::from_secs(60);

fn log_in(console: &Console, path: &str, user: &str, password: &str) -> Result<WebPage> {
    console.forget_cookies();
    console.submit(&console.get(path)?, "Log in", &[("user", user), ("password", password)])
}

#[test]
fn readers_log_in_and_have_the_rights_of_their_users() {
    let spec = Spec::new(1, 1).secured(Security::closed());
    spec.set("listener.name.controller.ssl.client.auth", "requested").run(|cluster| {
        let secured = cluster.secured();
        let settings = secured.client_properties(&Login::scram("admin"))?.display().to_string();
        let cli = Cli::logged_in(&settings);
        cli.ok("topic create orders --replication-factor 1")?;
        cli.ok("topic create salaries --replication-factor 1")?;
        cli.ok("perf produce orders --records 3 --record-bytes 10")?;
        cli.ok("acl grant alice --consumer --topic orders --group billing")?;
        let console = Console::start_at(cluster.bootstrap(), &["--command-config", &settings, "--interval", "100ms"])?;

        // A guest learns nothing, not even whether a page exists.
        for path in
            ["/", "/topics", "/topics/topic?name=salaries", "/messages/export?topic=salaries", "/alarms", "/none"]
        {
            let page = console.get(path)?;
            ensure!(page.status == 401 && page.headline().starts_with("Log in"), "{page}");
            ensure!(!page.text().contains("salaries") && !page.text().contains("broker"), "{page}");
        }
        ensure_eq!(console.post("/topics/create", &[("name", "by-guest")])?.status, 401);
        let wrong = log_in(&console, "/topics", "alice", "not-her-password")?;
        ensure!(wrong.status == 401 && !wrong.body.contains("not-her-password"), "{wrong}");
        wrong.expect("The user or the password is wrong.")?;

        // The login leads to the requested page, which shows only the user's topics.
        let topics = log_in(&console, "/topics", "alice", &password("alice"))?;
        ensure!(topics.path == "/topics" && topics.header("cache-control") == Some("no-store"), "{topics}");
        console.wait_for("/topics", "orders")?;
        console.wait_for("/", "no problem with your topics")?;
        for path in ["/", "/topics", "/groups", "/cluster", "/timeline", "/transactions", "/messages", "/go?q=sal"] {
            let page = console.get(path)?;
            ensure!(page.status < 500 && !page.body.contains("salaries"), "{page}");
        }
        console
            .get("/topics/topic?name=orders")?
            .expect("holds 3 records")?
            .expect("The configs need the permission")?;
        ensure!(console.get("/topics/topic?name=salaries")?.status >= 400);
        for path in ["/alarms", "/alarms/history", "/alarms/save-channel"] {
            ensure_eq!(console.get(path)?.expect("on the cluster")?.status, 403);
        }
        let preview = console.get("/topics/delete?name=orders")?;
        let refused = if preview.status == 200 { console.confirm(&preview, "orders")? } else { preview };
        ensure!(refused.status >= 400 && cli.ok("topic list")?.contains("orders"), "{refused}");

        // The cookie is worthless after the logout.
        let login = console.cookies();
        ensure_eq!(console.submit(&console.get("/topics")?, "Log out", &[])?.status, 401);
        ensure_eq!(console.request("GET", "/topics", &[("cookie", &login)], &[])?.status, 401);

        // An action runs as the reader's user, not as the console's.
        cli.ok("acl grant bob --operation all --topic salaries")?;
        log_in(&console, "/", "bob", &password("bob"))?;
        console.wait_for("/topics/topic?name=salaries", "retention.ms")?;
        let preview = console.wait_for("/topics/delete?name=salaries", "Nothing has changed yet")?;
        ensure_eq!(console.confirm(&preview, "salaries")?.status, 200);
        let preview = console.submit(&console.get("/topics/create")?, "Preview", &[("name", "salaries")])?;
        console.confirm(&preview, "")?.expect("Created salaries")?;
        let changes = cli.ok("changes")?;
        ensure!(changes.lines().any(|line| line.contains("salaries") && line.contains("bob")), "{changes}");
        let audit = console.audit()?.join("\n");
        ensure!(audit.contains("action=topic.delete outcome=done who=\"bob\""), "{audit}");
        ensure!(audit.contains("action=logout outcome=done who=\"alice\""), "{audit}");

        // A deleted user loses the session.
        cli.ok("user delete bob")?;
        wait_for("the session ends", LIMIT, || Ok((console.get("/topics")?.status == 401).then_some(())))?;

        // After five failures, even the right password has to wait. Other users do not.
        wait_for("the limit applies", LIMIT, || {
            Ok((log_in(&console, "/", "alice", "guess")?.status == 429).then_some(()))
        })?;
        log_in(&console, "/", "alice", &password("alice"))?.expect("Too many logins have failed")?;
        ensure_eq!(log_in(&console, "/alarms", "admin", &password("admin"))?.status, 200);
        let log = console.log_text();
        ensure!(log.contains("console.login_failed") && !log.contains("-secret") && !log.contains("guess"), "{log}");

        // Settings that would expose passwords, or give the console's rights to everybody, are refused.
        let certificate = secured.client_properties(&Login::certificate("admin"))?.display().to_string();
        for (settings, listen, remedy) in
            [(&certificate, "127.0.0.1:0", "--no-login"), (&settings, "0.0.0.0:0", "--tls-store")]
        {
            let mut command = program("odradek-console");
            let dir = tempfile::tempdir()?;
            command.args(["--command-config", settings, "--listen", listen, "--dir"]).arg(dir.path());
            let output = run(command, LIMIT)?;
            ensure!(output.status.code() == Some(2) && output.output.contains(remedy), "{}", output.output);
        }
        Ok(())
    });
}

#[test]
fn readers_see_and_change_only_what_their_users_may() {
    let spec = Spec::new(1, 1).secured(Security::closed()).small_internal_topics();
    spec.set("listener.name.controller.ssl.client.auth", "requested").run(|cluster| {
        let settings = cluster.secured().client_properties(&Login::scram("admin"))?.display().to_string();
        let cli = Cli::logged_in(&settings);
        let console = Console::start_at(cluster.bootstrap(), &["--command-config", &settings, "--interval", "300ms"])?;
        history::has_no_hidden_topic(&cli, &console)?;
        history::forgets_what_is_revoked(&cli, &console)?;
        access::all(&cli, &console, &settings)
    });
}

#[test]
fn the_console_serves_https() {
    if !has("curl") {
        return;
    }
    Spec::new(1, 1).secured(Security::closed()).run(|cluster| {
        let settings = cluster.secured().client_properties(&Login::scram("admin"))?;
        serves_https(cluster.secured(), &settings.to_string_lossy())
    });
}

/// With a certificate of its own, the console encrypts, and its cookies travel only by HTTPS.
fn serves_https(secured: &Secured, settings: &str) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let address = format!("127.0.0.1:{}", free_port());
    let mut command = program("odradek-console");
    command.args(["--command-config", settings, "--listen", &address, "--dir"]).arg(dir.path().join("data"));
    command.arg("--tls-store").arg(secured.key_store("broker-1"));
    let _console = Process::start(command, &dir.path().join("log"))?;
    let get = |scheme: &str| {
        let mut curl = Command::new("curl");
        curl.args(["-si", "--noproxy", "*", &format!("{scheme}://{address}/"), "--cacert"])
            .arg(secured.authority_file());
        run(curl, LIMIT)
    };
    let response =
        wait_for("the console responds", LIMIT, || Ok(Some(get("https")?).filter(|one| one.status.success())))?;
    ensure!(response.output.contains("; Secure") && response.output.contains("Log in to"), "{}", response.output);
    ensure!(!get("http")?.output.contains("Log in"));
    Ok(())
}
