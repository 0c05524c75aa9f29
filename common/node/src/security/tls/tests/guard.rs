//! Stores that would cut a node off, at the start, in a dynamic change and in a reload.

use odradek_common::config::CertificateDemand;
use odradek_common::security::NodeName;

use super::*;

const BROKER: &str = "broker:1";

fn holder(node: &str, host: &str) -> Holder {
    Holder { node: node.parse().ok(), ..Holder::server("own", &[host]) }
}

fn dialing(demand: CertificateDemand, node: Option<NodeName>) -> TlsDuty {
    TlsDuty::Dialing { demand, node, has_own_key_store: false }
}

fn listening() -> TlsDuty {
    TlsDuty::Listening { host: Some("localhost".to_owned()), is_of_controller: false }
}

impl Fixture {
    fn other(&self) -> Self {
        Self { authority: Authority::create("other", KeyKind::EcdsaP256, self.days(100)).unwrap(), ..Self::new() }
    }

    fn of_node(&self, node: &str, host: &str) -> String {
        self.authority.issue(&holder(node, host), self.days(1)).unwrap().store_pem().expose().to_owned()
    }

    fn for_server(&self) -> String {
        let issued = self.authority.issue_for_server(&holder(BROKER, "localhost"), self.days(1));
        issued.unwrap().store_pem().expose().to_owned()
    }

    /// Replaces both files of a node.
    fn install(&self, duty: &TlsDuty, store: &str, trusted: &[&Self]) -> TlsSettings {
        let path = self.dir.path().join("trust");
        std::fs::write(&path, trusted.iter().map(|one| one.authority.certificate_pem()).collect::<String>()).unwrap();
        let trust_store = TrustStoreSettings::File { path, format: StoreFormat::Pem, password: None };
        TlsSettings { duty: duty.clone(), trust_store, allows_san_changes: true, ..self.write("own", store) }
    }

    /// Another node, which responds to each client that it accepts.
    async fn peer(&self, trusted: &Self, client_auth: ClientAuth) -> HostPort {
        let own = self.write("peer", &self.of_node("controller:101", "localhost"));
        let settings = TlsSettings { key_store: own.key_store, client_auth, ..trusted.settings(Path::new("")) };
        let acceptor = TlsAcceptor::load(&self.world, "peer", &settings).unwrap();
        let listener = self.world.net.bind("127.0.0.1", 0).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let world = self.world.clone();
        self.world.spawn("peer", async move {
            while let Ok(socket) = listener.accept().await {
                if let Ok((mut socket, _)) = acceptor.accept(&world, socket, TIMEOUT).await {
                    socket.read_exact(&mut [0; API_VERSIONS.len()]).await.unwrap();
                    socket.write_all(&[0; 4]).await.unwrap();
                }
            }
        });
        HostPort { host: "localhost".to_owned(), port }
    }

    /// The outcomes of a start with the new files, of a dynamic change to them, and of their reload. An empty text is a success.
    async fn outcomes<Side: TlsSide>(
        &self,
        duty: &TlsDuty,
        peers: &[HostPort],
        [old, new]: [Files<'_>; 2],
    ) -> [String; 3] {
        let world = &self.world;
        let running = TlsHolder::<Side>::load(world, "node", &self.install(duty, old.0, old.1)).unwrap();
        running.check_start(world, peers).await.unwrap();
        let before = running.current();
        let settings = self.install(duty, new.0, new.1);
        let started = TlsHolder::<Side>::load(world, "node", &settings).unwrap().check_start(world, peers).await;
        let outcomes = [started, running.check(world, &settings).await, running.replace(world, &settings).await];
        assert_eq!(Arc::ptr_eq(&before, &running.current()), outcomes[2].is_err());
        outcomes.map(|outcome| outcome.err().map(|error| error.to_string()).unwrap_or_default())
    }
}

/// A key store, and the trusted authorities.
type Files<'a> = (&'a str, &'a [&'a Fixture]);

#[track_caller]
fn check(found: [String; 3], at_start: &str, later: &str) {
    for (found, expected) in found.iter().zip([at_start, later, later]) {
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "`{found}` is not `{expected}`");
    }
}

#[tokio::test]
async fn a_listener_keeps_what_other_nodes_accept() {
    let own = &Fixture::new();
    let other = &own.other();
    let good = &own.of_node(BROKER, "localhost");
    let foreign = &other.of_node(BROKER, "localhost");
    let elsewhere = &own.of_node(BROKER, "elsewhere.test");
    let of_client = own.authority.issue(&Holder::user("own"), own.days(1)).unwrap().store_pem();
    let peers = [HostPort::default()];
    let rows: [([Files<'_>; 2], &str, &str); 9] = [
        ([(good, &[own]), (&own.for_server(), &[own])], "", ""),
        ([(good, &[own]), (of_client.expose(), &[own])], "serverAuth", "serverAuth"),
        ([(good, &[own]), (elsewhere, &[own])], "the host localhost", "the host localhost"),
        ([(good, &[own]), (foreign, &[own])], "", "unknown issuer"),
        ([(good, &[own]), (good, &[other])], "", "unknown issuer"),
        ([(good, &[own]), (foreign, &[other])], "", "unknown issuer"),
        ([(good, &[own, other]), (foreign, &[own, other])], "", ""),
        ([(foreign, &[own, other]), (foreign, &[other])], "", ""),
        // The peers have another trust store.
        ([(good, &[other]), (&own.of_node(BROKER, "localhost"), &[other])], "", ""),
    ];
    for (files, at_start, later) in rows {
        check(own.outcomes::<ServerTls>(&listening(), &peers, files).await, at_start, later);
    }
    let files: [Files<'_>; 2] = [(good, &[own]), (elsewhere, &[own])];
    check(own.outcomes::<ServerTls>(&listening(), &[], files).await, "", "the host localhost");
    check(own.outcomes::<ServerTls>(&TlsDuty::None, &[], [(good, &[own]), (foreign, &[own])]).await, "", "");
}

#[tokio::test]
async fn a_dialer_keeps_what_the_dialed_nodes_accept() {
    use CertificateDemand::{Always, Never, Unknown};
    const REMEDY: &str = "ssl.client.keystore.location";
    let own = &Fixture::new();
    let other = &own.other();
    let good = &own.of_node(BROKER, "localhost");
    let foreign = &other.of_node(BROKER, "localhost");
    let of_server = &own.for_server();
    let asking = [own.peer(own, ClientAuth::Required).await];
    let careless = [own.peer(own, ClientAuth::None).await];
    let asymmetric = [other.peer(own, ClientAuth::Required).await];
    let to_server: [Files<'_>; 2] = [(good, &[own]), (of_server, &[own])];
    let renewed = &own.of_node(BROKER, "localhost");
    for (demand, peers, files, at_start, later) in [
        (Always, &[][..], to_server, REMEDY, REMEDY),
        (Never, &careless, to_server, "", ""),
        (Unknown, &[], to_server, "", ""),
        (Unknown, &careless, to_server, "", ""),
        (Unknown, &asking, to_server, REMEDY, REMEDY),
        (Unknown, &asking, [(good, &[own]), (foreign, &[own])], "unknown issuer", "unknown issuer"),
        (Unknown, &asking, [(good, &[own]), (good, &[other])], "unknown issuer", "unknown issuer"),
        (Always, &asymmetric, [(good, &[other]), (renewed, &[other])], "", ""),
        (Always, &asymmetric, [(good, &[other]), (foreign, &[other])], "", "a test connection to the node"),
        (Always, &asymmetric, [(good, &[own, other]), (good, &[own])], "", "a test connection to the node"),
    ] {
        check(own.outcomes::<ClientTls>(&dialing(demand, None), peers, files).await, at_start, later);
    }
    let named = dialing(Always, BROKER.parse().ok());
    let files: [Files<'_>; 2] = [(good, &[own]), (&own.of_node("broker:2", "localhost"), &[own])];
    check(own.outcomes::<ClientTls>(&named, &[], files).await, "does not name broker:1", "does not name broker:1");
}
