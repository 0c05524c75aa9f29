//! Follows teams.md with a real Keycloak, which imports the page's realm. Chromium signs in for `odradek login`, and to the console.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use odradek_tests::cluster::{Permit, repository};
use odradek_tests::install::{has, install};
use odradek_tests::keycloak::KeycloakServer;
use odradek_tests::process::{on_path, run_ok};

use super::{GuideDirectory, GuidePage};

const SHOWN_KEYCLOAK: &str = "127.0.0.1:8080";
const SHOWN_CONSOLE: &str = "127.0.0.1:9191";
const LIMIT: Duration = Duration::from_secs(300);

#[test]
#[ignore = "long: Keycloak needs a minute to start"]
fn two_teams_come_from_keycloak() -> Result<()> {
    let Some(chromium) = has("chromium").then(|| on_path("chromium")).flatten() else { return Ok(()) };
    Permit::count_as_all();
    let Some(project) = install("browser") else { return Ok(()) };
    let _permit = Permit::take();
    let page = GuidePage::read("teams.md")?;
    let place = GuideDirectory::new()?;
    let console = format!("127.0.0.1:{}", place.port + 99);
    let realm = page.blocks_of("json").pop().context("a realm")?.replace(SHOWN_CONSOLE, &console);
    let Some(keycloak) = KeycloakServer::start(&realm)? else { return Ok(()) };

    let modules = repository().join("target/interop/browser/node_modules");
    let script = project.join("teams.js");
    let mut reader = place.reader()?;
    reader.set_limit(LIMIT);
    reader.replace(SHOWN_KEYCLOAK, &keycloak.address);
    // BROWSER is split at blanks, which the repository's path may have.
    std::os::unix::fs::symlink(&script, place.dir.path().join("browser.js"))?;
    reader.run(&format!(
        "export NODE_PATH='{}' CHROMIUM='{}' BROWSER='node browser.js login bob'",
        modules.display(),
        chromium.display()
    ))?;
    reader.follow(&page)?;

    let mut node = Command::new("node");
    node.env("NODE_PATH", modules)
        .env("CHROMIUM", chromium)
        .arg(script)
        .arg("console")
        .arg(format!("http://{console}"));
    let printed = run_ok(node, LIMIT)?;
    ensure!(printed.contains("alice: 0 faults") && printed.contains("bob: 0 faults"), "{printed}");
    Ok(())
}
