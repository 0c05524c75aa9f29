//! The certificates and configs of a secured cluster.
//!
//! Clients use SASL over TLS. Brokers and controllers use node certificates among themselves. These expire after
//! [`CERTIFICATE_LIFETIME`] and are renewed on the nodes' disks, so a node that misses a renewal is soon cut off.

use std::path::Path;
use std::time::Duration;

use odradek_common::config::{
    ClientSecurity, KeyStoreSettings, STANDARD_AUTHORIZER, SaslLogin, TlsSettings, TrustStoreSettings,
};
use odradek_common::fs::{Fs as _, write_file_atomically};
use odradek_common::security::{NodeKind, NodeName, Secret};
use odradek_common::time::Timestamp;
use odradek_node::World;
use odradek_node::security::sasl::Dialer;
use odradek_test_disks::MemFs;
use odradek_tls::{Authority, Holder, KeyKind, Validity};

use super::{BROKER_PORT, Cluster};
use crate::world::EPOCH_MS;

const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(25);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(8);
/// The password of every user.
pub const PASSWORD: &str = "simulated";

const KEY_STORE: &str = "/tls/node.pem";
const TRUST_STORE: &str = "/tls/authority.pem";

/// The authority of a cluster. Its keys are Ed25519, so that the sizes of all messages are the same in every run.
pub(super) struct ClusterAuthority {
    authority: Authority,
    renewed_at: Duration,
}

impl ClusterAuthority {
    pub fn new() -> Self {
        let authority = Authority::create("simulated", KeyKind::Ed25519, Validity::days(Timestamp(EPOCH_MS), 30));
        Self { authority: authority.expect("an authority is made"), renewed_at: Duration::ZERO }
    }

    /// Writes a node's stores. `now` is the simulated time.
    pub fn install(&self, name: &str, id: i32, fs: &MemFs, now: Duration) {
        let kind = if name.starts_with("broker-") { NodeKind::Broker } else { NodeKind::Controller };
        let not_after = Timestamp(EPOCH_MS + (now + CERTIFICATE_LIFETIME).as_millis() as i64);
        let validity = Validity { not_before: Timestamp(EPOCH_MS), not_after };
        let issued = self.authority.issue(&Holder::node(NodeName { kind, id }, &[name]), validity);
        let store = issued.expect("a certificate is issued").store_pem();
        fs.create_dir_all(Path::new("/tls")).and_then(|()| fs.sync_dir(Path::new("/"))).expect("the disk works");
        for (path, text) in [(KEY_STORE, store.expose()), (TRUST_STORE, self.authority.certificate_pem())] {
            write_file_atomically(fs, Path::new(path), text.as_bytes()).expect("the disk works");
        }
    }

    /// The credentials of ordinary clients and oracles, for brokers and for controllers. Both are super users. The certificate
    /// names a broker, because an oracle follows the metadata as one.
    pub fn operator(&self) -> [ClientSecurity; 2] {
        let holder = Holder { node: Some(NodeName { kind: NodeKind::Broker, id: 1 }), ..Holder::user("oracle") };
        let issued = self.authority.issue(&holder, Validity::days(Timestamp(EPOCH_MS), 30));
        let issued = issued.expect("a certificate is issued");
        let chain = Secret::new(issued.certificate_pem);
        let key_store = Some(KeyStoreSettings::Inline { chain, key: issued.key_pem, key_password: None });
        let login = SaslLogin::Plain { user: "admin".into(), password: Secret::new(PASSWORD) };
        [self.user(login), ClientSecurity { tls: Some(TlsSettings { key_store, ..self.trust() }), sasl: None }]
    }

    fn user(&self, login: SaslLogin) -> ClientSecurity {
        ClientSecurity { tls: Some(self.trust()), sasl: Some(login) }
    }

    fn trust(&self) -> TlsSettings {
        let trust_store = TrustStoreSettings::Inline(Secret::new(self.authority.certificate_pem()));
        TlsSettings { trust_store, ..TlsSettings::default() }
    }
}

/// The config lines of all nodes. Resources without an ACL are open, so a node that decides before it has loaded the ACLs lets a
/// denied client in, and the run fails.
pub(super) fn common_lines() -> String {
    format!(
        "listener.security.protocol.map=CONTROLLER:SSL,INTERNAL:SSL,CLIENTS:SASL_SSL\n\
         inter.broker.listener.name=INTERNAL\nssl.client.auth=required\nodradek.node.certificates=true\n\
         ssl.keystore.type=PEM\nssl.keystore.location={KEY_STORE}\n\
         ssl.truststore.type=PEM\nssl.truststore.location={TRUST_STORE}\n\
         authorizer.class.name={STANDARD_AUTHORIZER}\nsuper.users=User:admin;User:CN=oracle\n\
         allow.everyone.if.no.acl.found=true\n"
    )
}

pub(super) fn broker_lines(host: &str) -> String {
    format!(
        "listeners=CLIENTS://{host}:{BROKER_PORT},INTERNAL://{host}:{}\n\
         sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256\nconnections.max.reauth.ms=6000\n\
         listener.name.clients.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
         user_admin=\"{PASSWORD}\" user_denied=\"{PASSWORD}\" user_limited=\"{PASSWORD}\";\n\
         listener.name.clients.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;\n",
        BROKER_PORT + 1
    )
}

/// Returns the world with these credentials for brokers and for controllers.
pub async fn with_credentials(world: &World, [brokers, controllers]: &[ClientSecurity; 2]) -> World {
    let dialer = async |security| Dialer::new(world, security).await.expect("the credentials are valid");
    world.dialing(dialer(brokers).await, dialer(controllers).await)
}

impl Cluster<'_> {
    /// The credentials of a user of a secured cluster. It has none for controllers.
    pub fn credentials_of(&self, login: SaslLogin) -> [ClientSecurity; 2] {
        [self.authority.as_ref().expect("a secured cluster").user(login), ClientSecurity::default()]
    }

    /// Renews the certificates of all nodes when that is due, also of those that are down.
    pub(super) fn renew_certificates(&mut self) {
        let now = self.sim.elapsed();
        let Some(authority) = self.authority.as_mut().filter(|it| now >= it.renewed_at + RENEWAL_INTERVAL) else {
            return;
        };
        authority.renewed_at = now;
        for (name, node) in &self.nodes {
            authority.install(name, node.id, &node.fs, now);
        }
        self.note("the certificates are renewed");
        self.history.count_work("renewal of all certificates");
    }
}
