//! Tickets that expire, keys that change, and each way in which a login fails: with its line in the log, and its remedy.

use std::fs;

use anyhow::ensure;
use odradek_tests::cli::{CliOutput, odradek};
use odradek_tests::process::run;
use odradek_tests::{Cli, Cluster, Spec, preload, wait_for};

use super::{LIMIT, NODE, Site, logs};

/// Only the Kerberos library reads the clock by this function.
const SKEW: &str = r#"
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (access(getenv("SKEW_FLAG"), F_OK) == 0) now.tv_sec += 600;
    if (result) *result = now.tv_sec;
    return now.tv_sec;
}
"#;

#[test]
fn tickets_are_renewed_and_outlast_the_kdc() -> anyhow::Result<()> {
    let Some(site) = Site::new(&[])? else { return Ok(()) };
    site.kdc.admin(&["modprinc", "-maxlife", "4 seconds", NODE])?;
    site.run(Spec::new(1, 1), |cluster| {
        let broker = cluster.broker(1);
        site.kdc.kinit("admin", &["-l", "5s", "-r", "1h"])?;
        let console = site.console(&site.by_cache()?)?;
        wait_for("the first tickets have expired", LIMIT, || {
            let of_broker = site.kdc.issued("AS_REQ", NODE, "krbtgt");
            Ok((of_broker > 2 && site.kdc.issued("TGS_REQ", "admin", "krbtgt") > 1).then_some(()))
        })?;
        // Each connection is opened again.
        cluster.node("controller-1").kill()?;
        cluster.node("controller-1").start()?;
        site.as_admin("topic create renewed")?;
        broker.stop()?;
        broker.start()?;
        cluster.wait_served()?;
        site.as_admin("topic create seen")?;
        console.wait_for("/topics", "seen")?;
        drop(console);

        // A server needs no KDC for a client that has its ticket, and open connections need none either.
        // The broker must not get a ticket of an hour meanwhile.
        broker.pause()?;
        site.kdc.admin(&["modprinc", "-maxlife", "1 hour", NODE])?;
        site.kdc.kinit("admin", &["-S", NODE])?;
        site.kdc.admin(&["modprinc", "-maxlife", "4 seconds", NODE])?;
        broker.resume()?;
        site.kdc.kill();
        site.odradek(&site.by_keytab("admin")?, "topic list")?.expect(1, "start the KDC")?;
        logs(broker, &["sasl.kerberos_no_ticket", "no KDC responds", "start the KDC"])?;
        site.odradek(&site.by_cache()?, "topic create unaided")?.expect(0, "is created")?;
        doctor(&site, cluster, "")?.expect(1, "no KDC responds")?;
        wait_for("the finding", LIMIT, || {
            site.odradek(&site.by_cache()?, "status -o json")?.expect(1, "cannot obtain a Kerberos ticket").map(Some)
        })?;
        site.kdc.restart()?;
        logs(broker, &["sasl.kerberos_no_ticket", "a new ticket is obtained"])?;
        Ok(())
    });
    Ok(())
}

#[test]
#[ignore = "long: waits for timeouts"]
fn a_silent_kdc_delays_neither_a_client_with_a_ticket_nor_a_stop() -> anyhow::Result<()> {
    let Some(site) = Site::new(&[])? else { return Ok(()) };
    // The nodes keep asking the KDC, and only the client's ticket outlasts the test.
    site.kdc.kinit("admin", &["-S", NODE])?;
    site.kdc.admin(&["modprinc", "-maxlife", "4 seconds", NODE])?;
    site.run(Spec::new(1, 1), |cluster| {
        let broker = cluster.broker(1);
        site.kdc.pause()?;
        site.odradek(&site.by_keytab("admin")?, "topic list")?.expect(1, "no ticket has arrived")?;
        site.odradek(&site.by_cache()?, "topic create undelayed")?.expect(0, "is created")?;
        ensure!(broker.stop()?.success(), "the broker has not stopped cleanly");
        Ok(())
    });
    Ok(())
}

#[test]
fn each_failure_names_its_remedy() -> anyhow::Result<()> {
    let Some(site) = Site::new(&["http/localhost"])? else { return Ok(()) };
    let skewed = site.kdc.file("skewed");
    let clock = preload::compile(&site.kdc.file(""), "skew", SKEW)?;
    let prepare = |cluster: &Cluster| {
        site.configure(cluster)?;
        let mut variables = vec![("KAFKA_OPTS", site.options().into()), ("SKEW_FLAG", skewed.clone())];
        variables.extend(clock.clone().map(|library| ("LD_PRELOAD", library)));
        cluster.broker(1).set_environment(variables);
        cluster.format()
    };
    Spec::new(1, 1).run_prepared(prepare, |cluster| {
        let broker = cluster.broker(1);
        let admin = site.by_keytab("admin")?;
        let of_service = |service| site.client_file(service, &site.kdc.jaas_entry("admin"), service);
        site.odradek(&of_service("kafak")?, "topic list")?.expect(1, "set sasl.kerberos.service.name")?;
        site.odradek(&of_service("http")?, "topic list")?.expect(1, "the server's log has the reason")?;
        logs(broker, &["sasl.login_failed", "for another service", "http/localhost", "sasl.kerberos.service.name"])?;

        if clock.is_some() {
            fs::write(&skewed, "")?;
            site.odradek(&admin, "topic list")?.expect(1, "invalid credentials")?;
            logs(broker, &["sasl.login_failed", "the clocks differ", "NTP"])?;
            fs::remove_file(&skewed)?;
        }

        let outdated = fs::read(site.kdc.keytab("admin"))?;
        site.kdc.export("admin")?;
        fs::write(site.kdc.keytab("admin"), outdated)?;
        site.odradek(&admin, "topic list")?.expect(1, "export the keytab again")?;
        site.kdc.export("admin")?;

        let said = doctor(&site, cluster, "")?.text();
        ensure!(said.contains("the keytabs have the keys") && !said.contains("\"kerberos."), "{said}");
        accepts_another_version_number(&site)?;
        replaces_the_keytab(&site, cluster)?;
        changes_configs(&site)?;
        refuses_to_start(&site, cluster)
    });
    Ok(())
}

fn accepts_another_version_number(site: &Site) -> anyhow::Result<()> {
    site.kdc.admin(&["modprinc", "-kvno", "77", NODE])?;
    site.as_admin("topic list")?;
    // The key of another principal in the keytab admits nobody.
    let keytab = site.kdc.keytab(NODE).display().to_string();
    site.kdc.admin(&["ktadd", "-norandkey", "-k", &keytab, "http/localhost"])?;
    let astray = site.client_file("http", &site.kdc.jaas_entry("admin"), "http")?;
    site.odradek(&astray, "topic list")?.expect(1, "the server's log has the reason").map(drop)
}

fn replaces_the_keytab(site: &Site, cluster: &Cluster) -> anyhow::Result<()> {
    let broker = cluster.broker(1);
    fs::remove_file(site.kdc.keytab(NODE))?;
    ensure!(site.odradek(&site.by_keytab("admin")?, "--timeout 1s topic list")?.code != Some(0));
    logs(broker, &["sasl.kerberos_keytab_unusable", "kafka-localhost.keytab", "klist -k"])?;
    site.kdc.export(NODE)?;
    site.as_admin("topic list")?;
    logs(broker, &["sasl.kerberos_keytab_unusable", "usable again"])?;
    // The broker's ticket for the controller is of the former key.
    cluster.node("controller-1").kill()?;
    cluster.node("controller-1").start()?;
    site.as_admin("topic create rekeyed").map(drop)
}

fn changes_configs(site: &Site) -> anyhow::Result<()> {
    let set = |assignment: String| {
        let mut command = Cli::logged_in(site.by_keytab("admin")?).command("config set broker/1");
        command.arg(format!("listener.name.kerberos.{assignment}")).envs(site.kdc.variables());
        CliOutput::of(command)
    };
    set(format!("gssapi.sasl.jaas.config={}", site.kdc.jaas_entry("absent")))?.expect(1, "the keytab is unusable")?;
    set("sasl.kerberos.principal.to.local.rules=RULE:[1".into())?.expect(1, "rule 1 is neither")?;
    let http = site.by_keytab("http/localhost")?;
    site.odradek(&http, "topic create promoted")?.expect(1, "AUTHORIZATION_FAILED")?;
    set("sasl.kerberos.principal.to.local.rules=RULE:[2:$1](http)s/.+/admin/,DEFAULT".into())?.expect(0, "")?;
    wait_for("the rules apply", LIMIT, || site.odradek(&http, "topic create promoted")?.expect(0, "").map(|_| Some(())))
}

fn refuses_to_start(site: &Site, cluster: &Cluster) -> anyhow::Result<()> {
    let broker = cluster.broker(1);
    broker.kill()?;
    let refuses = |more: &str, expected: &str| {
        let mut command = broker.command();
        command.env("KAFKA_OPTS", format!("{} {more}", site.options()));
        let ended = run(command, LIMIT)?;
        ensure!(ended.status.code() == Some(1) && ended.output.contains(expected), "{more}: {}", ended.output);
        doctor(site, cluster, more)?.expect(1, expected).map(drop)
    };
    refuses("-Dsun.security.jgss.native=true -Dsun.security.jgss.lib=libabsent.so", "package libgssapi-krb5-2")?;
    refuses("-Djava.security.krb5.conf=/absent/krb5.conf", "/absent/krb5.conf: No such file")?;
    refuses("-Djava.security.krb5.realm=OTHER", "into a krb5.conf")?;
    refuses("-Dsun.security.krb5.principal=kafka/elsewhere", "found for kafka/elsewhere@EXAMPLE.COM")
}

fn doctor(site: &Site, cluster: &Cluster, options: &str) -> anyhow::Result<CliOutput> {
    let mut command = odradek("doctor --output json --config");
    command.arg(cluster.broker(1).config()).env("KAFKA_OPTS", format!("{} {options}", site.options()));
    CliOutput::of(command)
}
