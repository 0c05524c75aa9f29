//! What happens when the password of the console's own account is changed.

use super::*;

#[test]
fn users_log_in_after_the_password_of_the_consoles_account_has_changed() {
    let spec = Spec::new(1, 1).secured(Security::closed());
    spec.set("listener.name.controller.ssl.client.auth", "requested").run(|cluster| {
        let settings = cluster.secured().client_properties(&Login::scram("admin"))?.display().to_string();
        let cli = Cli::logged_in(&settings);
        cli.ok("topic create orders --replication-factor 1")?;
        cli.ok("acl grant alice --operation describe --topic orders")?;
        let controllers = Vec::from_iter(cluster.controllers().map(|node| node.advertised())).join(",");
        let flags = ["--admin", &controllers, "--command-config", &settings, "--interval", "200ms"];
        let console = Console::start_at(cluster.bootstrap(), &flags)?;

        log_in(&console, "/", "admin", &password("admin"))?;
        let preview = |user: &str| {
            let form = console.get(&format!("/access/password?name={user}"))?;
            console.submit(&form, "Preview", &[("password", "second"), ("repeated", "second")])
        };
        let warning = "The console itself uses this user. Its charts and alarms stop";
        ensure!(preview("alice")?.expect(warning).is_err());
        console.get("/access/delete-user?name=admin")?.expect(warning)?;
        let rule = "odradek console alarm add unreachable --kind unreachable --for 0s";
        console.run(&format!("{rule} --dir {}", console.dir().display()))?;
        console
            .confirm(preview("admin")?.expect(warning)?, "")?
            .expect("The password is changed. Log in with the new")?;

        log_in_as_both(&console)?;

        // A restart closes the connections that the old password had opened.
        cluster.broker(1).kill()?;
        cluster.broker(1).start()?;
        log_in_as_both(&console)?;
        console.wait_for("/", "own account cannot read the cluster")?.expect("Alarms may not work")?;
        console.wait_for("/alarms", "refuses the console's login").map(drop)
    });
}

fn log_in_as_both(console: &Console) -> Result<()> {
    wait_for("alice logs in", LIMIT, || {
        Ok((log_in(console, "/topics", "alice", &password("alice"))?.status == 200).then_some(()))
    })?;
    console.wait_for("/topics", "orders")?;
    log_in(console, "/", "admin", &password("admin"))?.expect("The user or the password is wrong.")?;
    log_in(console, "/", "admin", "second")?;
    console.wait_for("/access/users", "users have a password").map(drop)
}
