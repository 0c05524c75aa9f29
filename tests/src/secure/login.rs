//! Clients of a secured cluster: their `client.properties`, and connections with the same credentials.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use odradek_common::config::{ClientConfig, ClientSecurity, Properties, SaslMechanism, SecurityProtocol};
use odradek_common::security::ScramMechanism;
use odradek_node::security::sasl::Dialer;
use odradek_node::{Connection, World, grpc};
use odradek_proto::admin::{QuorumStatusRequest, QuorumStatusResponse};
use odradek_proto::call;
use odradek_tls::Holder;
use odradek_wire::{DescribeClusterRequest, Request};

use super::{Secured, password};
use crate::Cli;
use crate::real::block_on;

const CALL_LIMIT: Duration = Duration::from_secs(20);

/// The way in which a client proves that it is a user.
#[derive(Clone, Debug, Hash)]
pub struct Login {
    pub protocol: SecurityProtocol,
    /// `None`: by a certificate.
    pub mechanism: Option<SaslMechanism>,
    pub user: String,
    /// With OAUTHBEARER, any other password than the user's own gives a token with a wrong signature.
    pub password: String,
    pub is_token: bool,
}

impl Login {
    pub fn sasl_ssl(mechanism: SaslMechanism, user: &str) -> Self {
        Self { protocol: SecurityProtocol::SaslSsl, mechanism: Some(mechanism), ..Self::certificate(user) }
    }

    /// PLAIN without TLS, which is the cheapest login.
    pub fn plain(user: &str) -> Self {
        Self::sasl_ssl(SaslMechanism::Plain, user).on(SecurityProtocol::SaslPlaintext)
    }

    /// SCRAM-SHA-512 over TLS.
    pub fn scram(user: &str) -> Self {
        Self::sasl_ssl(SaslMechanism::Scram(ScramMechanism::Sha512), user)
    }

    pub fn certificate(user: &str) -> Self {
        let password = password(user);
        let user = user.to_owned();
        Self { protocol: SecurityProtocol::Ssl, mechanism: None, user, password, is_token: false }
    }

    /// By a delegation token, whose HMAC is in Base64.
    pub fn token(id: &str, hmac: &str) -> Self {
        Self { is_token: true, ..Self::scram(id).with_password(hmac) }
    }

    pub fn on(self, protocol: SecurityProtocol) -> Self {
        Self { protocol, ..self }
    }

    pub fn with_password(self, password: &str) -> Self {
        Self { password: password.to_owned(), ..self }
    }

    fn file_name(&self, extension: &str) -> String {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        format!("client-{:016x}.{extension}", hasher.finish())
    }
}

impl Secured {
    /// The command line, with this login.
    pub fn cli(&self, login: &Login) -> anyhow::Result<Cli> {
        Ok(Cli::logged_in(self.client_properties(login)?))
    }

    /// A file for Kafka's tools and for `odradek --command-config`. With OAUTHBEARER it names a file with the token, which Java
    /// reads only if the property `org.apache.kafka.sasl.oauthbearer.allowed.urls` allows it.
    pub fn client_properties(&self, login: &Login) -> anyhow::Result<PathBuf> {
        let text = format!("bootstrap.servers={}\n{}", self.bootstrap(login.protocol), self.client_lines(login)?);
        self.replace(self.dir.join(login.file_name("properties")), &text)
    }

    /// The file with the token of a login by OAUTHBEARER.
    pub fn jwt_file(&self, login: &Login) -> anyhow::Result<PathBuf> {
        let mut token = self.jwt(&login.user)?;
        if login.password != password(&login.user) {
            let other = self.jwt("somebody else")?;
            let signature = |token: &str| token.rfind('.').context("a signature");
            token.replace_range(signature(&token)?.., &other[signature(&other)?..]);
        }
        self.replace(self.dir.join(login.file_name("jwt")), &token)
    }

    fn client_lines(&self, login: &Login) -> anyhow::Result<String> {
        let Login { protocol, user, password, is_token, .. } = login;
        let mut lines = vec![format!("security.protocol={}", protocol.name())];
        if protocol.has_tls() {
            lines.push(format!("ssl.truststore.type=PEM\nssl.truststore.location={}", self.authority_file().display()));
        }
        match login.mechanism.filter(|_| protocol.has_sasl()) {
            None if protocol.has_tls() => {
                if !self.key_store(user).exists() {
                    self.issue(user, &Holder::user(user))?;
                }
                lines.push(format!("ssl.keystore.type=PEM\nssl.keystore.location={}", self.key_store(user).display()));
            }
            None => {}
            Some(mechanism @ SaslMechanism::OAuthBearer) => lines.push(format!(
                "sasl.mechanism=OAUTHBEARER\nsasl.jaas.config={} required;\n\
                 sasl.login.callback.handler.class=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler\n\
                 sasl.oauthbearer.token.endpoint.url=file:{}",
                mechanism.login_module(),
                self.jwt_file(login)?.display()
            )),
            Some(mechanism) => lines.push(format!(
                "sasl.mechanism={}\nsasl.jaas.config={} required username=\"{user}\" password=\"{password}\"{};",
                mechanism.name(),
                mechanism.login_module(),
                if *is_token { " tokenauth=\"true\"" } else { "" }
            )),
        }
        Ok(lines.join("\n") + "\n")
    }

    pub fn client_security(&self, login: &Login) -> anyhow::Result<ClientSecurity> {
        let properties = Properties::parse(&self.client_lines(login)?, "client.properties")?;
        Ok(ClientConfig::from_properties(&properties)?.0.security)
    }

    /// A world that dials brokers with this login, and controllers as the same user by their protocol. It needs the runtime of
    /// `real::block_on`, and ends with it.
    pub async fn world(&self, login: &Login) -> anyhow::Result<World> {
        let world = World::real();
        let mechanism = login.mechanism.or(Some(SaslMechanism::Plain));
        let at_controllers = Login { mechanism, ..login.clone() }.on(self.security.of_controllers);
        let brokers = Dialer::new(&world, &self.client_security(login)?).await?;
        let controllers = Dialer::new(&world, &self.client_security(&at_controllers)?).await?;
        Ok(world.dialing(brokers, controllers))
    }

    pub async fn connect(&self, broker: i32, login: &Login) -> anyhow::Result<Connection> {
        let address = self.address(broker, login.protocol);
        let (host, port) = address.rsplit_once(':').context("HOST:PORT")?;
        Ok(Connection::open(&self.world(login).await?, host, port.parse()?, "odradek-tests", CALL_LIMIT).await?)
    }

    /// Sends one request on a connection of its own.
    pub fn call<R: Request>(
        &self,
        broker: i32,
        login: &Login,
        version: i16,
        request: &R,
    ) -> anyhow::Result<R::Response> {
        block_on(async { Ok(self.connect(broker, login).await?.call(version, request).await?) })
    }

    /// The ids of the unfenced brokers that this one knows, in order.
    pub(crate) fn unfenced_brokers(&self, broker: i32) -> anyhow::Result<Vec<i32>> {
        let response = self.call(broker, &Login::certificate("admin"), 0, &DescribeClusterRequest::default())?;
        let mut ids: Vec<i32> = response.brokers.iter().map(|broker| broker.broker_id).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    /// The quorum as the controller at `address` sees it.
    pub(crate) fn quorum_status(&self, address: &str) -> anyhow::Result<QuorumStatusResponse> {
        let (host, port) = address.rsplit_once(':').context("HOST:PORT")?;
        block_on(async {
            let world = self.world(&Login::certificate("admin")).await?;
            let request = tonic::Request::new(QuorumStatusRequest { local: true });
            let response = call::send(grpc::channel(&world, host, port.parse()?), request);
            Ok(world.timeout(Duration::from_secs(2), response).await??)
        })
    }
}
