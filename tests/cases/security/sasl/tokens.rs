//! OAUTHBEARER fails closed, and says why: while the provider is away, for bad tokens, and for settings that would verify nothing.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use odradek_common::config::SaslMechanism;
use odradek_common::config::SecurityProtocol::{SaslPlaintext, SaslSsl};
use odradek_node::security::sasl::{DialRefusal, RefusalKind};
use odradek_tests::cluster::free_port;
use odradek_tests::process::run;
use odradek_tests::registry::RegistryClient;
use odradek_tests::secure::{Login, Security};
use odradek_tests::wire::now_ms;
use odradek_tests::{Cluster, Spec, wait_for};
use serde_json::{Value, json};

use super::oauth::{ensure_invalid, with_token};
use super::provider::{ISSUER, Provider, key_set, token, token_with};
use super::{LIMIT, wait_logged};

/// The keys of the controller and of SASL_PLAINTEXT, which fail at first, and those of SASL_SSL, which get no response.
const FAILING: &str = "/failing";
const SILENT: &str = "/silent";
const MISSING: &str = "cannot load the identity provider's keys";

#[test]
fn nodes_start_without_their_provider_and_refuse_bad_tokens() -> Result<()> {
    let provider = Provider::start()?;
    provider.respond(FAILING, 503, "");
    let dir = tempfile::tempdir()?;
    let audit = dir.path().join("audit");
    let registry = format!("127.0.0.1:{}", free_port());
    let spec = Spec::new(1, 1)
        .secured(Security::beside_plaintext())
        .small_internal_topics()
        .set("connection.failed.authentication.delay.ms", 0)
        .set("listener.name.controller.sasl.enabled.mechanisms", "OAUTHBEARER")
        .set("sasl.oauthbearer.expected.issuer", ISSUER)
        .set("sasl.oauthbearer.expected.audience", "kafka")
        .set("sasl.oauthbearer.groups.claim.name", "groups")
        .set("sasl.oauthbearer.jwks.endpoint.url", provider.url(FAILING))
        .set_broker(1, "listener.name.sasl_ssl.sasl.oauthbearer.jwks.endpoint.url", provider.url(SILENT))
        .set_broker(1, "sasl.login.read.timeout.ms", 1000)
        .set_broker(1, "sasl.login.connect.timeout.ms", 2000)
        .set_broker(1, "odradek.registry.listener", format!("SASL_PLAINTEXT://{registry}"))
        .set_broker(1, "odradek.audit.file", audit.display());
    spec.run(|cluster| {
        only_tokens_wait_for_the_provider(cluster, &RegistryClient::new(&registry))?;
        tokens_work_once_it_returns(cluster, &provider)?;
        bad_tokens_are_refused(cluster, &audit)?;
        a_dynamic_change_keeps_the_keys(cluster, &provider)?;
        options_of_strimzi_prevent_the_start(cluster)
    });
    Ok(())
}

fn only_tokens_wait_for_the_provider(cluster: &Cluster, registry: &RegistryClient) -> Result<()> {
    for login in [Login::plain("admin"), Login::scram("admin")] {
        cluster.secured().cli(&login)?.ok("topic list")?;
    }
    for protocol in [SaslPlaintext, SaslSsl] {
        let error = with_token(cluster, protocol, &token(1)).err().context("a token is accepted without keys")?;
        let is_final = DialRefusal::of(&*error).is_some_and(|refusal| refusal.kind == RefusalKind::Login);
        ensure!(!is_final, "a client would not retry: {error:#}");
        ensure!(format!("{error:#}").contains(MISSING), "{error:#}");
    }
    let (status, body) = registry.with_token(&token(1)).call("GET", "/subjects", Value::Null)?;
    ensure!(status == 503 && body.to_string().contains(MISSING), "{status} {body}");
    for node in cluster.nodes() {
        wait_logged(node, &["sasl.jwks_missing", "status 503"])?;
    }
    wait_for("a finding for each listener", LIMIT, || {
        let text = cluster.cli().run("status")?.expect(1, MISSING)?;
        let is_named = |name: &&str| text.contains(&format!("the listener {name} accepts no OAuth tokens"));
        ensure!(["CONTROLLER", "SASL_PLAINTEXT", "SASL_SSL"].iter().all(is_named), "{text}");
        Ok(Some(()))
    })
}

fn tokens_work_once_it_returns(cluster: &Cluster, provider: &Provider) -> Result<()> {
    for path in [FAILING, SILENT] {
        provider.respond(path, 200, key_set(1));
    }
    for protocol in [SaslPlaintext, SaslSsl] {
        wait_for("a login with a token", LIMIT, || with_token(cluster, protocol, &token(1)).map(Some))?;
    }
    wait_for("the end of the findings", LIMIT, || {
        let output = cluster.cli().run("status")?;
        ensure!(!output.out.is_empty() && !output.text().contains(MISSING), "{output}");
        Ok(Some(()))
    })
}

fn bad_tokens_are_refused(cluster: &Cluster, audit: &Path) -> Result<()> {
    let with = |changes: Value| token_with(1, &changes);
    let groups = |count: usize| json!({"groups": Vec::from_iter((0..count).map(|number| format!("/team-{number}")))});
    for token in [with(json!({"scope": ""})), with(json!({"groups": "one"})), with(groups(1000))] {
        with_token(cluster, SaslPlaintext, &token)?;
    }
    let own = token(1);
    let raised = with(json!({"groups": ["admins"]}));
    let (_, signature) = own.rsplit_once('.').context("a signature")?;
    let (claims, _) = raised.rsplit_once('.').context("claims")?;
    for (token, reason) in [
        (with(json!({"exp": (now_ms() / 1000 - 60)})), "the token has expired"),
        (with(json!({"iss": "stranger"})), "the token has another issuer"),
        (with(json!({"aud": "payroll"})), "the token has another audience"),
        (token(2), "the JWKS has no key with the token's `kid`"),
        (format!("{claims}.{signature}"), "the token's signature is wrong"),
        (with(json!({"groups": [{"name": "one"}]})), "the claim `groups` is neither a text nor a list of texts"),
        (with(groups(1001)), "the claim `groups` has 1001 groups"),
        (with(json!({"_claim_names": {"groups": "source"}})), "the provider left the groups out"),
    ] {
        ensure_invalid(with_token(cluster, SaslPlaintext, &token)).context(reason)?;
        wait_for(reason, LIMIT, || Ok(fs::read_to_string(audit)?.contains(reason).then_some(())))?;
        let written = fs::read_to_string(audit)? + &cluster.broker(1).log_text();
        ensure!(token.split('.').all(|part| !written.contains(part)), "{reason}: a part of the token is in a log");
    }
    Ok(())
}

fn a_dynamic_change_keeps_the_keys(cluster: &Cluster, provider: &Provider) -> Result<()> {
    provider.respond(FAILING, 503, "");
    let audience = "listener.name.sasl_plaintext.oauthbearer.sasl.oauthbearer.expected.audience";
    cluster.broker_cli().ok(&format!("config set broker/1 {audience}=payroll"))?;
    let token = token_with(1, &json!({"aud": "payroll"}));
    wait_for("the new audience", LIMIT, || with_token(cluster, SaslPlaintext, &token).map(Some))
}

fn options_of_strimzi_prevent_the_start(cluster: &Cluster) -> Result<()> {
    let controller = cluster.controllers().next().context("a controller")?;
    controller.kill()?;
    let lines = format!(
        "\nsasl.oauthbearer.jwks.endpoint.url=\nlistener.name.controller.oauthbearer.sasl.jaas.config={} required \
         unsecuredLoginStringClaim_sub=\"unused\" oauth.jwks.endpoint.uri=\"https://provider.invalid/certs\";\n",
        SaslMechanism::OAuthBearer.login_module()
    );
    fs::write(controller.config(), fs::read_to_string(controller.config())? + &lines)?;
    let ended = run(controller.command(), LIMIT)?;
    let advice = "replace oauth.jwks.endpoint.uri with sasl.oauthbearer.jwks.endpoint.url";
    ensure!(!ended.status.success() && ended.output.contains(advice), "{}", ended.output);
    Ok(())
}
