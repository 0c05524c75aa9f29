//! The logins of a mirror at its source. GSSAPI is among the cases of Kerberos.

use std::fs;

use anyhow::ensure;
use odradek_common::config::SaslMechanism;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::free_port;
use odradek_tests::secure::{Login, Security, password};
use odradek_tests::{http, wait_for};
use serde_json::json;

use super::{LIMIT, await_equal, small, with_clusters};
use crate::security::sasl::provider::Provider;
use crate::values;

#[test]
fn every_login_outlasts_its_files_its_session_and_a_restart() {
    let secured = small(1).secured(Security::beside_plaintext()).set("connections.max.reauth.ms", 3000).set_broker(
        1,
        "odradek.metrics.listener",
        format!("127.0.0.1:{}", free_port()),
    );
    with_clusters(secured, small(1), |source, target| {
        let secured = source.secured();
        source.cli().ok("acl grant alice --observer --cluster --topic * --group *")?;
        source.cli().ok("acl grant alice --operation read --topic *")?;
        let provider = Provider::start()?;
        provider.respond("/token", 200, json!({"access_token": secured.jwt("alice")?}));
        let secret = password("alice");
        let of_provider = format!(
            "sasl.oauthbearer.token.endpoint.url={}\nsasl.oauthbearer.client.id=alice\nsasl.oauthbearer.client.secret={secret}\n",
            provider.url("/token")
        );
        let mut logins = Vec::from(SaslMechanism::BUILT_IN.map(|mechanism| (Login::sasl_ssl(mechanism, "alice"), "")));
        logins.push((Login::certificate("alice"), ""));
        logins.push((Login::sasl_ssl(SaslMechanism::OAuthBearer, "alice"), &of_provider));

        let dir = target.scratch("settings")?;
        fs::copy(secured.authority_file(), dir.join("ca.pem"))?;
        let create = |name: &str, login: &Login, more: &str| {
            source.client().create_topic(&NewTopic::new(name, 1, 1))?;
            let text = fs::read_to_string(secured.client_properties(login)?)?;
            fs::write(dir.join(name), format!("{text}ssl.truststore.location={}/ca.pem\n{more}", dir.display()))?;
            let flags =
                format!("--source {} --source-config {}/{name}", secured.bootstrap(login.protocol), dir.display());
            target.cli().run(&format!("mirror create {name} {flags} --topics {name} --allow-unprotected"))
        };
        let refused = create("wrong", &Login::scram("alice").with_password(&format!("{secret}!")), "")?;
        ensure!(refused.code != Some(0) && refused.err.contains("check the credentials"), "{refused}");
        let mut shown = refused.text();
        let names = Vec::from_iter((0..logins.len()).map(|at| format!("login-{at}")));
        for (name, (login, more)) in names.iter().zip(&logins) {
            shown += &create(name, login, more)?.expect(0, "")?;
        }
        fs::remove_dir_all(&dir)?;
        fs::remove_file(secured.key_store("alice"))?;
        target.kill_all()?;
        target.start_all()?;

        let renewals = || -> anyhow::Result<f64> {
            let text = http::get(&source.broker(1).metrics_address()?, "/metrics", &[])?.text()?;
            let lines = text.lines().filter(|line| line.contains("successful_reauthentication_total{"));
            Ok(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
        };
        let before = renewals()?;
        wait_for("renewed sessions", LIMIT, || Ok((renewals()? > before + 4.0 * names.len() as f64).then_some(())))?;
        for name in &names {
            source.client().produce(name, 0, &values(name, 3, 10))?;
            await_equal(source.bootstrap(), target.bootstrap(), name)?;
            shown += &target.cli().run(&format!("mirror status {name} --output json"))?.text();
        }
        ensure!(!provider.requests("/token").is_empty());
        shown += &target.cli().ok("history")?;
        shown.extend(target.nodes().iter().map(|node| node.log_text()));
        ensure!(!shown.contains(&secret), "{shown}");
        Ok(())
    });
}
