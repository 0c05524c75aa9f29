//! Files of nodes and clients, from their text to their settings.

use std::path::Path;

use super::*;
use crate::config::{
    BrokerConfig, ConfigWarning, ControllerConfig, Properties, Support, broker_definitions, broker_support,
};
use crate::security::ScramMechanism;

const KEY: &str = "ssl.keystore.location=/k.jks\nssl.keystore.password=s3cret\nssl.truststore.location=/t.jks\n";
const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";
const OAUTH: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required";
const UNSIGNED: &str = "listener.name.c.oauthbearer.sasl.server.callback.handler.class=org.apache.kafka.common.security.\
                        oauthbearer.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler\n";
const JWKS: &str = "sasl.oauthbearer.jwks.endpoint.url=https://idp/keys\nsasl.oauthbearer.expected.issuer=idp\n\
                    sasl.oauthbearer.expected.audience=a,b\n";

type Loaded<T> = Result<(T, String), String>;

fn lines(warnings: &[ConfigWarning]) -> String {
    warnings.iter().map(|warning| format!("{}: {}\n", warning.name, warning.problem)).collect()
}

/// A broker with a plaintext listener for brokers, and the listener `C` with this protocol.
fn broker(protocol: &str, more: &str) -> Loaded<SecurityConfig> {
    let text = format!(
        "node.id=1\ncontroller.quorum.voters=9@c:1\nlisteners=PLAINTEXT://:1,C://:2\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,C:{protocol}\n{more}"
    );
    let (config, warnings) = BrokerConfig::load(&text, "f", &[]).map_err(|errors| errors.to_string())?;
    assert!(!format!("{config:?}{warnings:?}").contains("s3cret"), "{more}");
    Ok((config.security, lines(&warnings)))
}

fn controller(map: &str, more: &str) -> Loaded<SecurityConfig> {
    let text = format!("node.id=8\ncontroller.quorum.voters=8@b:1,9@c:1\nlistener.security.protocol.map={map}\n{more}");
    let (config, warnings) = ControllerConfig::load(&text, "f", &[]).map_err(|errors| errors.to_string())?;
    Ok((config.security, lines(&warnings)))
}

fn client(text: &str) -> Loaded<ClientSecurity> {
    let properties = Properties::parse(text, "f").expect("parsed");
    let (config, warnings) = ClientConfig::from_properties(&properties).map_err(|errors| errors.to_string())?;
    Ok((config.security, lines(&warnings)))
}

fn listener(protocol: &str, more: &str) -> ListenerSecurity {
    broker(protocol, more).expect(more).0.listeners.remove(1)
}

fn verifier(more: &str) -> SaslVerifier {
    listener("SASL_PLAINTEXT", more).sasl.expect("SASL").mechanisms.remove(0).verifier
}

fn token_source(more: &str) -> TokenSource {
    let text = format!("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n{more}");
    match client(&text).expect(more).0.sasl {
        Some(SaslLogin::OAuthBearer(login)) => login.source,
        other => panic!("{other:?}"),
    }
}

fn plain_login(user: &str) -> Option<SaslLogin> {
    Some(SaslLogin::Plain { user: user.to_owned(), password: Secret::new("s3cret") })
}

#[test]
fn the_longest_prefix_counts() {
    let more = format!(
        "{KEY}listener.name.c.ssl.keystore.location=/c.p12\nlistener.name.C.ssl.keystore.type=pkcs12\n\
         sasl.enabled.mechanisms=GSSAPI\nlistener.name.c.sasl.enabled.mechanisms=SCRAM-SHA-512,SCRAM-SHA-256\n\
         connections.max.reauth.ms=1\nlistener.name.c.connections.max.reauth.ms=2\n\
         listener.name.c.scram-sha-256.connections.max.reauth.ms=0"
    );
    let ListenerSecurity { tls, sasl, .. } = listener("SASL_SSL", &more);
    let password = Some(Secret::new("s3cret"));
    let expected =
        KeyStoreSettings::File { path: "/c.p12".into(), format: StoreFormat::Pkcs12, password, key_password: None };
    assert_eq!(tls.as_ref().map(TlsSettings::files), Some(vec![Path::new("/c.p12"), Path::new("/t.jks")]));
    assert_eq!(tls.and_then(|tls| tls.key_store), Some(expected));
    let limits: Vec<_> =
        sasl.expect("SASL").mechanisms.iter().map(|it| (it.verifier.mechanism(), it.reauth_max)).collect();
    let [sha256, sha512] = ScramMechanism::ALL.map(SaslMechanism::Scram);
    assert_eq!(limits, [(sha512, Some(Duration::from_millis(2))), (sha256, None)]);
}

#[test]
fn sasl_listeners_ask_for_certificates_only_by_their_own_prefix() {
    let more = format!("{KEY}ssl.client.auth=required\nsasl.enabled.mechanisms=SCRAM-SHA-256\n");
    let client_auth = |protocol, more: &str| listener(protocol, more).tls.expect("TLS").client_auth;
    assert_eq!(client_auth("SSL", &more), ClientAuth::Required);
    assert_eq!(client_auth("SASL_SSL", &more), ClientAuth::None);
    assert!(broker("SASL_SSL", &more).expect("valid").1.contains("it applies to SSL listeners only"));
    assert_eq!(client_auth("SASL_SSL", &(more + "listener.name.c.ssl.client.auth=requested")), ClientAuth::Requested);
}

#[test]
fn unused_lines_cause_warnings_and_no_errors() {
    let more = "ssl.keystore.type=BCFKS\nssl.key.password=${s3cret}\nlistener.name.x.ssl.client.auth=maybe\n\
                sasl.jaas.config=com.example.Module\nsasl.server.callback.handler.class=com.example.Handler\n\
                sasl.enabled.mechanisms=GSSAPI,X\nsuper.users=admin\nallow.everyone.if.no.acl.found=yes";
    let (security, warnings) = broker("PLAINTEXT", more).expect("valid");
    assert_eq!(warnings.lines().filter(|line| line.contains(": has no effect: ")).count(), 8, "{warnings}");
    assert!(security.listeners.iter().all(|listener| listener.tls.is_none() && listener.sasl.is_none()));
    assert_eq!((security.to_brokers, security.authorizer), (ClientSecurity::default(), None));
}

#[test]
fn settings_that_cannot_be_honoured_prevent_the_start() {
    let plain = "sasl.enabled.mechanisms=PLAIN\nlistener.name.c.plain";
    let oauth = "sasl.enabled.mechanisms=OAUTHBEARER\n";
    let authorizer = format!("authorizer.class.name={STANDARD_AUTHORIZER}\n");
    for (protocol, more, expected) in [
        ("SASL_PLAINTEXT", String::new(), "the default of sasl.enabled.mechanisms; for another mechanism, set that"),
        ("SASL_PLAINTEXT", "sasl.enabled.mechanisms=SCRAM-SHA-256,GSSAPI".into(), "GSSAPI (Kerberos) needs the value"),
        ("SASL_PLAINTEXT", "sasl.enabled.mechanisms=SCRAM".into(), "SCRAM is not a known mechanism"),
        (
            "SASL_PLAINTEXT",
            format!("sasl.enabled.mechanisms=PLAIN\nsasl.jaas.config={PLAIN};"),
            "c.plain.sasl.jaas.config: PLAIN needs",
        ),
        (
            "SASL_PLAINTEXT",
            format!("{plain}.sasl.jaas.config=a.LdapLoginModule required;"),
            "a.LdapLoginModule is not supported",
        ),
        ("SASL_PLAINTEXT", format!("{plain}.sasl.jaas.config=s3cret required;"), "its login module is not supported"),
        ("SASL_PLAINTEXT", format!("{plain}.sasl.jaas.config={PLAIN} user_a=\"s3cret\""), "semicolon"),
        ("SASL_PLAINTEXT", format!("{plain}.sasl.jaas.config={PLAIN} user_a=\"${{s3cret}}\";"), "is a placeholder"),
        ("SASL_PLAINTEXT", format!("{plain}.sasl.server.callback.handler.class=a.Ldap"), "a.Ldap is not supported"),
        ("SASL_PLAINTEXT", oauth.into(), "jwks.endpoint.url: is missing"),
        ("SASL_PLAINTEXT", format!("{oauth}{JWKS}sasl.oauthbearer.expected.issuer="), "allow.unverified.issuer=true"),
        (
            "SASL_PLAINTEXT",
            format!("{oauth}{JWKS}sasl.oauthbearer.expected.audience="),
            "allow.unverified.audience=true",
        ),
        (
            "SASL_PLAINTEXT",
            format!("{oauth}sasl.oauthbearer.jwks.endpoint.url=https://u:s3cret@h"),
            "must have no user",
        ),
        (
            "SASL_PLAINTEXT",
            format!("{oauth}{JWKS}sasl.oauthbearer.jwt.validator.class={KAFKA_OAUTH}ClientJwtValidator"),
            "is not supported",
        ),
        (
            "SASL_PLAINTEXT",
            "sasl.enabled.mechanisms=SCRAM-SHA-256\ninter.broker.listener.name=C".into(),
            "the default of sasl.mechanism.inter.broker.protocol;",
        ),
        (
            "SASL_PLAINTEXT",
            format!(
                "{plain}.sasl.jaas.config={PLAIN};\ninter.broker.listener.name=C\nsasl.mechanism.inter.broker.protocol=PLAIN"
            ),
            "username=\"USER\"",
        ),
        (
            "SASL_PLAINTEXT",
            format!(
                "{plain}.sasl.jaas.config={PLAIN} username=a password=s3cret;\ninter.broker.listener.name=C\n\
                 sasl.mechanism.inter.broker.protocol=PLAIN\nsasl.enabled.mechanisms=SCRAM-SHA-256"
            ),
            "PLAIN is not in sasl.enabled.mechanisms of C",
        ),
        ("SSL", String::new(), "listener.name.c.ssl.keystore.location: is missing"),
        ("SSL", format!("{KEY}ssl.keystore.type=PKCS11"), "not one of JKS, PKCS12, PEM"),
        ("SSL", format!("{KEY}ssl.keystore.key=s3cret"), "needs ssl.keystore.certificate.chain"),
        ("SSL", format!("{KEY}ssl.truststore.certificates=s3cret"), "together with ssl.truststore.location"),
        ("SSL", format!("{KEY}listener.name.c.ssl.client.auth=yes"), "String must be one of: required"),
        ("SSL", format!("{KEY}ssl.enabled.protocols=TLSv1.1"), "only outdated versions"),
        ("SSL", format!("{KEY}ssl.provider=BCJSSE"), "BCJSSE is not supported"),
        ("SSL", format!("{KEY}ssl.endpoint.identification.algorithm=false"), "an empty value disables"),
        ("SSL", format!("{KEY}listener.name.c.principal.builder.class=a.B"), "use ssl.principal.mapping.rules"),
        ("PLAINTEXT", "ssl.engine.factory.class=a.B".into(), "a.B is not supported"),
        ("PLAINTEXT", "authorizer.class.name=kafka.security.authorizer.AclAuthorizer".into(), STANDARD_AUTHORIZER),
        ("PLAINTEXT", format!("{authorizer}super.users=User:a;b"), "write User:b"),
        ("PLAINTEXT", format!("{authorizer}allow.everyone.if.no.acl.found=yes"), "either true or false"),
        ("PLAINTEXT", "odradek.node.certificates=true".into(), "needs TLS on the listener PLAINTEXT"),
        ("PLAINTEXT", "odradek.metrics.password=".into(), "is missing or empty"),
        ("PLAINTEXT", "odradek.metrics.ssl.client.auth=required".into(), "odradek.metrics.ssl.enable: is missing"),
        ("PLAINTEXT", "odradek.metrics.ssl.enable=true".into(), "odradek.metrics.ssl.keystore.location: is missing"),
        ("PLAINTEXT", "delegation.token.secret.key=${env:KEY}".into(), "config.providers does not name"),
    ] {
        let error = broker(protocol, &more).expect_err(&more);
        assert!(error.contains(expected) && !error.contains("s3cret"), "{more}: {error}");
    }
}

#[test]
fn a_secured_node_refuses_anonymous_scrapes_from_the_network() {
    let sasl =
        format!("sasl.enabled.mechanisms=SCRAM-SHA-256\nlistener.name.c.scram-sha-256.sasl.jaas.config={SCRAM};\n");
    let acls = format!("authorizer.class.name={STANDARD_AUTHORIZER}\n");
    let mutual = format!("{KEY}ssl.client.auth=required\n");
    for (protocol, security, more, is_refused, is_told) in [
        ("PLAINTEXT", "", ":9404", false, false),
        ("SSL", KEY, ":9404", false, false),
        ("SSL", mutual.as_str(), ":9404", true, true),
        ("PLAINTEXT", acls.as_str(), "0.0.0.0:9404", true, true),
        ("SASL_PLAINTEXT", sasl.as_str(), ":9404", true, true),
        ("SASL_PLAINTEXT", sasl.as_str(), ":9404\nodradek.metrics.password=s3cret", true, false),
        ("SASL_PLAINTEXT", sasl.as_str(), ":9404\nodradek.metrics.anonymous.enable=true", false, false),
        ("SASL_PLAINTEXT", sasl.as_str(), "127.0.0.1:9404", false, false),
    ] {
        let more = format!("{security}odradek.metrics.listener={more}");
        let (config, warnings) = broker(protocol, &more).expect(&more);
        let found = (config.metrics.refuses_anonymous, warnings.contains("serves only /live and /ready"));
        assert_eq!(found, (is_refused, is_told), "{more}");
    }
}

#[test]
fn kafkas_own_classes_are_accepted() {
    let more = format!(
        "{KEY}{JWKS}ssl.keymanager.algorithm=PKIX\nssl.trustmanager.algorithm=SunX509\nssl.provider=SunJSSE\n\
         ssl.engine.factory.class={KAFKA_SECURITY}ssl.DefaultSslEngineFactory\n\
         listener.name.c.principal.builder.class={KAFKA_SECURITY}authenticator.DefaultKafkaPrincipalBuilder\n\
         ssl.principal.mapping.rules=RULE:^CN=(?<name>.*)$/${{name}}/\nsasl.enabled.mechanisms=OAUTHBEARER\n\
         listener.name.c.oauthbearer.sasl.jaas.config={OAUTH};\n\
         listener.name.c.oauthbearer.sasl.server.callback.handler.class={KAFKA_OAUTH}OAuthBearerValidatorCallbackHandler\n\
         authorizer.class.name={STANDARD_AUTHORIZER}\nsuper.users=User:CN=a,OU=b; User:c;"
    );
    let (security, warnings) = broker("SASL_SSL", &more).expect("valid");
    assert_eq!(warnings, "");
    assert_eq!(security.authorizer.expect("an authorizer").super_users, ["User:CN=a,OU=b", "User:c"]);
}

#[test]
fn a_group_among_the_super_users_causes_a_warning() {
    let more = format!("authorizer.class.name={STANDARD_AUTHORIZER}\nsuper.users=User:a;Group:admins");
    let (_, warnings) = broker("PLAINTEXT", &more).expect("valid");
    assert!(warnings.contains("super.users: Group:admins has no effect"), "{warnings}");
}

#[test]
fn options_of_other_validators_never_lead_to_unsigned_tokens() {
    let with = |options: &str| {
        format!(
            "sasl.enabled.mechanisms=OAUTHBEARER\nlistener.name.c.oauthbearer.sasl.jaas.config={OAUTH} {options};\n"
        )
    };
    let strimzi = with(
        "unsecuredLoginStringClaim_sub=x oauth.jwks.endpoint.uri=\"https://idp\" oauth.client.secret=s3cret \
         oauth.custom.claim.check=\"@.a\"",
    );
    let advice = "remove oauth.custom.claim.check, which has no counterpart; \
                  replace oauth.jwks.endpoint.uri with sasl.oauthbearer.jwks.endpoint.url";
    let error = broker("SASL_PLAINTEXT", &strimzi).expect_err("unsigned tokens");
    assert!(error.contains(advice) && !error.contains("s3cret"), "{error}");
    let error = broker("SASL_PLAINTEXT", &with("publicKeyPath=k")).expect_err("unsigned tokens");
    assert!(error.contains("publicKeyPath is not supported: replace it with sasl.oauthbearer.jwks"), "{error}");

    // This file asks for unsigned tokens by name.
    let (_, warnings) = broker("SASL_PLAINTEXT", &format!("{strimzi}{UNSIGNED}")).expect("unsigned tokens");
    assert!(warnings.contains("have no effect") && warnings.contains(advice), "{warnings}");

    let unchecked = "sasl.oauthbearer.jwks.endpoint.url=https://idp/keys\nsasl.oauthbearer.allow.unverified.issuer=true\n\
                     sasl.oauthbearer.allow.unverified.audience=true";
    for (options, more, starts) in [
        ("oauth.valid.issuer.uri=idp oauth.check.audience=true oauth.username.claim=a", JWKS, true),
        ("oauth.valid.issuer.uri=idp oauth.check.issuer=false oauth.check.audience=false", unchecked, true),
        ("oauth.check.access.token.type=false", JWKS, true),
        ("oauth.valid.issuer.uri=idp", unchecked, false),
        ("oauth.check.audience=true", unchecked, false),
        ("oauth.check.access.token.type=true", JWKS, false),
        ("oauth.custom.claim.check=a", JWKS, false),
    ] {
        let loaded = broker("SASL_PLAINTEXT", &format!("{}{more}", with(options)));
        assert_eq!(loaded.is_ok(), starts, "{options}");
        let text = loaded.map_or_else(|error| error, |(_, warnings)| warnings);
        assert!(text.contains("Strimzi's"), "{options}: {text}");
    }

    // `odradek storage format` reads a file in this way.
    let text = format!(
        "node.id=1\ncontroller.quorum.voters=9@c:1\nlisteners=PLAINTEXT://:1,C://:2\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,C:SASL_PLAINTEXT\n{strimzi}"
    );
    let properties = Properties::parse(&text, "f").expect("parsed").without_need_of_secrets();
    let error = BrokerConfig::from_properties(&properties).map(drop).expect_err("unsigned tokens").to_string();
    assert!(error.contains(advice), "{error}");

    let text =
        format!("security.protocol=SASL_SSL\nsasl.mechanism=OAUTHBEARER\nsasl.jaas.config={OAUTH} oauth.client.id=a;");
    let error = client(&text).expect_err("no token");
    assert!(error.contains("replace oauth.client.id with sasl.oauthbearer.client.credentials.client.id"), "{error}");
}

#[test]
fn a_missing_or_mistyped_url_of_the_keys_does_not_lead_to_unsigned_tokens() {
    let bearer =
        format!("sasl.enabled.mechanisms=OAUTHBEARER\nlistener.name.c.oauthbearer.sasl.jaas.config={OAUTH};\n");
    for more in [String::new(), JWKS.replace(".url", ".uri"), format!("listener.name.plaintext.{JWKS}")] {
        let error = broker("SASL_PLAINTEXT", &format!("{bearer}{more}")).expect_err(&more);
        assert!(error.contains("jwks.endpoint.url: is missing") && error.contains(UNSIGNED.trim()), "{error}");
    }
}

#[test]
fn the_claim_with_groups_is_set_only_in_files() {
    let name = "sasl.oauthbearer.groups.claim.name";
    let own = format!("listener.name.c.oauthbearer.{name}");
    let claim = |more: &str| {
        verifier(&format!("sasl.enabled.mechanisms=OAUTHBEARER\n{JWKS}{more}")).groups_claim().map(str::to_owned)
    };
    assert_eq!(claim(""), None);
    assert_eq!(claim(&format!("{name}=a\n{own}=/b/c")).as_deref(), Some("/b/c"));
    assert_eq!(claim(&format!("{name}=a\n{own}=")), None);
    for (path, remedy) in
        [("$.groups", "write /groups"), ("$.a.b", "write /a/b"), ("$['a.b']", "JSON pointer"), ("$..a", "JSON pointer")]
    {
        let more = format!("sasl.enabled.mechanisms=OAUTHBEARER\n{JWKS}{name}={path}");
        let error = broker("SASL_PLAINTEXT", &more).expect_err(path);
        assert!(error.contains(remedy), "{error}");
    }
    for name in [name, own.as_str()] {
        assert_eq!(crate::config::update_mode(name), Some(crate::config::UpdateMode::ReadOnly), "{name}");
    }
}

#[test]
fn tokens_are_unsigned_only_on_request_and_with_a_warning() {
    let unsecured = format!(
        "sasl.enabled.mechanisms=OAUTHBEARER\n\
         listener.name.c.oauthbearer.sasl.jaas.config={OAUTH} unsecuredValidatorRequiredScope=\"a b\" \
         ssl.truststore.location=\"/idp.jks\";\n"
    );
    let requested = format!("{unsecured}{UNSIGNED}");
    let SaslVerifier::UnsecuredJwt(settings) = verifier(&requested) else { panic!("signed") };
    assert_eq!(settings.required_scope, ["a", "b"]);
    assert!(broker("SASL_PLAINTEXT", &requested).expect("valid").1.contains("anybody can authenticate as any user"));
    let SaslVerifier::Jwt(settings) = verifier(&format!("{unsecured}{JWKS}")) else { panic!("unsigned") };
    assert_eq!((settings.jwks, settings.audiences.len()), (OAuthUrl::Http("https://idp/keys".to_owned()), 2));
    assert_eq!(settings.http.tls.expect("a trust store").files(), [Path::new("/idp.jks")]);
    for url in ["file:/a/b", "file:///a/b", "FILE://localhost/a/b"] {
        let more = format!("{unsecured}{JWKS}sasl.oauthbearer.jwks.endpoint.url={url}");
        assert!(matches!(verifier(&more), SaslVerifier::Jwt(it) if it.jwks == OAuthUrl::File("/a/b".into())), "{url}");
    }
}

#[test]
fn a_broker_dials_with_the_settings_of_the_other_listener() {
    let more = format!(
        "{KEY}inter.broker.listener.name=C\nsasl.enabled.mechanisms=PLAIN\nsasl.mechanism.inter.broker.protocol=PLAIN\n\
         listener.name.c.plain.sasl.jaas.config={PLAIN} \\\n  username=\"b\" \\\n  password=\"s3cret\" \\\n  user_b=\"s3cret\";\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,C:SASL_PLAINTEXT,CONTROLLER:SSL\n\
         listener.name.controller.ssl.truststore.location=/c.jks\nssl.endpoint.identification.algorithm="
    );
    let (security, _) = broker("", &more).expect("valid");
    assert_eq!(security.to_brokers, ClientSecurity { tls: None, sasl: plain_login("b") });
    let tls = security.to_controllers.tls.expect("TLS");
    assert_eq!((tls.files(), tls.verifies_host), (vec![Path::new("/k.jks"), Path::new("/c.jks")], false));
    let unmapped = format!("{KEY}listener.security.protocol.map=PLAINTEXT:PLAINTEXT,C:SSL");
    assert!(broker("", &unmapped).expect("valid").1.contains("controllers use plaintext"));
}

#[test]
fn a_controller_completes_its_settings_for_brokers_with_its_own() {
    let own = format!(
        "listener.name.controller.ssl.keystore.location=/c.jks\nsasl.enabled.mechanisms=PLAIN\n\
         sasl.mechanism.controller.protocol=PLAIN\n\
         listener.name.controller.plain.sasl.jaas.config={PLAIN} username=c password=s3cret;\n"
    );
    let map = "CONTROLLER:SASL_SSL,B:SASL_SSL,P:PLAINTEXT";
    let to_brokers = |more: &str| controller(map, &format!("{own}{more}")).expect(more).0;
    let unnamed = to_brokers("");
    assert_eq!((&unnamed.broker_listener, &unnamed.to_brokers), (&None, &unnamed.to_controllers));
    assert_eq!(unnamed.to_controllers.sasl, plain_login("c"));
    let named = to_brokers("inter.broker.listener.name=B");
    assert_eq!((named.broker_listener.as_deref(), &named.to_brokers), (Some("B"), &unnamed.to_controllers));
    let login = format!(
        "sasl.mechanism.inter.broker.protocol=PLAIN\nlistener.name.b.plain.sasl.jaas.config={PLAIN} username=b password=s3cret;"
    );
    assert_eq!(to_brokers(&format!("inter.broker.listener.name=B\n{login}")).to_brokers.sasl, plain_login("b"));
    assert_eq!(to_brokers("inter.broker.listener.name=P").to_brokers, ClientSecurity::default());
    let (open, warnings) =
        controller("CONTROLLER:PLAINTEXT", "security.inter.broker.protocol=SASL_SSL").expect("valid");
    assert!(open.broker_listener.is_none() && warnings.contains("has no credentials"), "{warnings}");
}

#[test]
fn a_plaintext_controller_offers_tls_only_by_its_own_prefix() {
    let offered = |more: &str| controller("CONTROLLER:PLAINTEXT", more).expect(more).0;
    assert_eq!(offered(KEY).listeners[0].tls, None);
    let security = offered("listener.name.controller.ssl.keystore.location=/c.pem");
    assert!(security.listeners[0].tls.is_some() && security.to_controllers == ClientSecurity::default());
}

#[test]
fn clients_have_the_names_of_java_or_of_librdkafka() {
    let java = format!(
        "security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\nssl.truststore.type=PEM\nssl.truststore.location=/ca.pem\n\
         sasl.jaas.config={SCRAM} username=\"a\" password=\"s3cret\";\nlinger.ms=${{X}}\nnode.id=x"
    );
    let librdkafka = "security.protocol=sasl_ssl\nsasl.mechanisms=SCRAM-SHA-512\nssl.ca.location=/ca.pem\nsasl.username=a\n\
                      sasl.password=s3cret";
    let (security, warnings) = client(&java).expect("valid");
    assert_eq!((security.sasl.as_ref().and_then(SaslLogin::user), warnings.as_str()), (Some("a"), ""));
    assert_eq!(client(librdkafka), Ok((security, warnings)));
    let token = client(&java.replace("s3cret\"", "s3cret\" tokenauth=true")).expect("valid").0.sasl;
    assert!(matches!(token, Some(SaslLogin::Scram { is_token: true, .. })));
    let tls = client("security.protocol=ssl\nssl.certificate.location=/c\nssl.key.location=/k").expect("valid").0.tls;
    assert_eq!(tls.expect("TLS").files(), [Path::new("/c"), Path::new("/k")]);
    assert!(client("sasl.username=a").expect("valid").1.contains("security.protocol is PLAINTEXT"));
    for (text, expected) in [
        ("security.protocol=TLS", "is not one of PLAINTEXT"),
        ("security.protocol=SASL_SSL", "the default of sasl.mechanism;"),
        ("security.protocol=SASL_SSL\nsasl.mechanism=PLAIN", "sasl.jaas.config: PLAIN needs"),
        ("security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nsasl.username=a", "sasl.password: is missing"),
        ("security.protocol=SASL_SSL\nsasl.mechanism=OAUTHBEARER", "token.endpoint.url: is missing"),
        ("security.protocol=SSL\nssl.key.location=/k", "needs ssl.certificate.location"),
        ("security.protocol=SSL\nenable.ssl.certificate.verification=false", "always verified"),
    ] {
        let error = client(text).expect_err(text);
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn clients_obtain_tokens_in_each_of_kafkas_ways() {
    let url = "sasl.oauthbearer.token.endpoint.url=https://idp/token\n";
    let grant = |more: &str| match token_source(&format!("{url}{more}")) {
        TokenSource::Endpoint { grant, .. } => grant,
        other => panic!("{other:?}"),
    };
    let by_secret = OAuthGrant::ClientSecret { id: "a".to_owned(), secret: Secret::new("s"), is_url_encoded: false };
    for more in [
        &format!("sasl.jaas.config={OAUTH} clientId=a clientSecret=s;"),
        "sasl.oauthbearer.client.credentials.client.id=a\nsasl.oauthbearer.client.credentials.client.secret=s",
        "sasl.oauthbearer.method=oidc\nsasl.oauthbearer.client.id=a\nsasl.oauthbearer.client.secret=s",
    ] {
        assert_eq!(grant(more), by_secret, "{more}");
    }
    let key = "sasl.oauthbearer.assertion.private.key.file=/k.pem\n";
    assert!(matches!(grant(key), OAuthGrant::ClientAssertion { id: None, assertion: Assertion::Signed(_) }));
    let bearer = format!(
        "{key}sasl.oauthbearer.assertion.file=/a\nsasl.oauthbearer.jwt.retriever.class={KAFKA_OAUTH}JwtBearerJwtRetriever"
    );
    assert_eq!(grant(&bearer), OAuthGrant::JwtBearer(Assertion::File("/a".into())));
    assert_eq!(token_source("sasl.oauthbearer.token.endpoint.url=file:/t"), TokenSource::File("/t".into()));
    let java =
        format!("sasl.jaas.config={OAUTH} unsecuredLoginStringClaim_sub=a unsecuredLoginListClaim_scope=\"|x|y\";");
    assert_eq!(token_source(&java), token_source("sasl.oauthbearer.config=principal=a scope=x,y"));
}

#[test]
fn no_warning_shows_a_part_of_a_secret() {
    let (_, warnings) =
        broker("PLAINTEXT", "ssl.keystore.key=-----BEGIN\nMIIs3cret\nAAs3cret==\nlisteners=PLAINTEXT://:3")
            .expect("valid");
    assert_eq!(warnings.matches("lack a backslash").count(), 2, "{warnings}");
    let load = |set: &str| BrokerConfig::load("node.id=1\ncontroller.quorum.voters=9@c:1", "f", &[set.to_owned()]);
    let (_, warnings) = load("delegation.token.secret.key=s3cret").expect("valid");
    assert!(warnings[0].is_unsafe && warnings[0].problem.contains("config provider"), "{warnings:?}");
    assert!(!load("ssl.key.password:s3cret").unwrap_err().to_string().contains("s3cret"));
    assert!(!Properties::parse("ssl.key.password=\\us3cr", "f").unwrap_err().to_string().contains("s3cr"));
}

#[test]
fn a_node_dials_with_its_own_key_store_and_knows_who_asks_for_it() {
    let both = "ssl.client.keystore.location=/d.pem\nlistener.name.controller.ssl.client.keystore.location=\n\
                listener.security.protocol.map=PLAINTEXT:PLAINTEXT,C:SSL,CONTROLLER:SSL\ninter.broker.listener.name=C\n";
    for (more, of_brokers) in [("", CertificateDemand::Never), ("ssl.client.auth=requested", CertificateDemand::Always)]
    {
        let (security, _) = broker("SSL", &format!("{KEY}{both}{more}")).expect(more);
        let [brokers, controllers] = [security.to_brokers, security.to_controllers].map(|to| to.tls.expect("TLS"));
        assert_eq!(brokers.duty, TlsDuty::Dialing { demand: of_brokers, node: None, has_own_key_store: true });
        let demand = CertificateDemand::Unknown;
        assert_eq!(controllers.duty, TlsDuty::Dialing { demand, node: None, has_own_key_store: false });
        assert_eq!([brokers.files()[0], controllers.files()[0]], ["/d.pem", "/k.jks"].map(Path::new));
        assert!(matches!(brokers.key_store, Some(KeyStoreSettings::File { password: None, .. })));
    }
}

/// An unused config causes a warning, so a config without one was read.
#[test]
fn all_security_configs_listed_as_honoured_are_read_and_described() {
    let uses_all = format!(
        "{KEY}{JWKS}inter.broker.listener.name=C\nsasl.enabled.mechanisms=OAUTHBEARER\n\
         sasl.mechanism.inter.broker.protocol=OAUTHBEARER\nsasl.mechanism.controller.protocol=OAUTHBEARER\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,C:SASL_SSL,CONTROLLER:SASL_SSL\n\
         sasl.oauthbearer.token.endpoint.url=https://idp\nsasl.oauthbearer.assertion.private.key.file=/k\n"
    );
    for definition in broker_definitions() {
        let name = definition.name;
        if broker_support(name) != Support::Honoured || names::security_definition(name).is_none() {
            continue;
        }
        assert!(!crate::config::documentation(crate::config::ConfigOwner::Broker, name).starts_with("Takes"), "{name}");
        let line = match name {
            "ssl.client.auth" => format!("listener.name.c.{name}=1"),
            "sasl.jaas.config" | "sasl.login.class" => format!("listener.name.c.oauthbearer.{name}=1"),
            _ if name.starts_with("sasl.kerberos.") => format!(
                "sasl.enabled.mechanisms=GSSAPI\nsasl.mechanism.inter.broker.protocol=GSSAPI\n\
                 listener.name.c.gssapi.sasl.jaas.config={} required useKeyTab=true keyTab=k principal=p serviceName=1;\n\
                 {name}=1",
                SaslMechanism::Gssapi.login_module()
            ),
            _ => format!("{name}=1"),
        };
        match broker("", &format!("{uses_all}{line}")) {
            Ok((_, warnings)) => assert!(!warnings.contains(&format!("{name}: has no effect")), "{warnings}"),
            Err(error) => assert!(error.contains(name), "{name}: {error}"),
        }
    }
}
