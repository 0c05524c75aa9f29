//! Controllers without node certificates: a SASL listener as Kafka's users configure it, and the way from plaintext to TLS.

use std::fs;

use odradek_common::config::{STANDARD_AUTHORIZER, SaslMechanism, SecurityProtocol};
use odradek_proto::broker;
use odradek_proto::broker::broker_service_client::BrokerServiceClient;
use odradek_wire::DeleteAclsRequest;
use odradek_wire::delete_acls_request::DeleteAclsFilter;

use super::*;

#[test]
fn a_sasl_listener_serves_nodes_by_their_acls_and_ends_expired_sessions() {
    let security = Security::closed().without_node_certificates().controllers_on(SecurityProtocol::SaslPlaintext);
    let short_sessions = "listener.name.controller.scram-sha-512.connections.max.reauth.ms";
    Spec::new(3, 1).secured(security).set(short_sessions, 1_000).run(|cluster| {
        let controller = cluster.active_controller()?;
        let by = |login: Login| TestCaller::new(cluster, controller, &login.on(SecurityProtocol::SaslPlaintext));
        let anonymous = TestCaller { security: ClientSecurity::default(), ..by(Login::plain("admin")) };
        assert_eq!(code_of(anonymous.ask(ListBrokersRequest::default())), Code::Unauthenticated);
        let in_the_clear = anonymous.with_password("admin", &password("admin")).ask(ListBrokersRequest::default());
        ensure!(in_the_clear.is_err_and(|status| status.message().contains("only over TLS")));
        let other_mechanism =
            by(Login::sasl_ssl(SaslMechanism::OAuthBearer, "admin")).ask(ListBrokersRequest::default());
        ensure!(other_mechanism.as_ref().err().and_then(grpc::refusal).is_some(), "{other_mechanism:?}");
        // The controller reaches the brokers with other credentials than its own listener's.
        by(Login::plain("admin")).ask(DescribeLogDirsRequest::default())?.dirs.first().context("a directory")?;

        // Reads the metadata to its end, and runs `meanwhile` after the first message.
        let follow = |caller: TestCaller, meanwhile: &(dyn Fn() + Sync)| {
            let request = message!(broker::MetadataRequest { cluster_id: cluster.cluster_id.as_str() });
            caller.on_channel(async |channel| {
                let mut updates = BrokerServiceClient::new(channel).metadata(request).await?.into_inner();
                updates.message().await?;
                std::thread::scope(|scope| drop(scope.spawn(meanwhile)));
                while updates.message().await?.is_some() {}
                Result::<(), Status>::Ok(())
            })
        };
        assert_eq!(
            code_of(follow(by(Login::plain("bob")), &|| panic!("bob has no permission"))),
            Code::PermissionDenied
        );
        allow(cluster, [("bob", Operation::ClusterAction, Resource::Cluster)])?;
        let was_served = std::sync::Once::new();
        let revoke = || {
            let any = 1i8;
            let filter = message!(DeleteAclsFilter {
                resource_type_filter: any,
                resource_name_filter: None,
                pattern_type_filter: any,
                principal_filter: None,
                host_filter: None,
                operation: any,
                permission_type: any,
            });
            let request = message!(DeleteAclsRequest { filters: vec![filter] });
            cluster.secured().call(1, &Login::certificate("admin"), 3, &request).expect("deleted");
            was_served.call_once(|| ());
        };
        assert_eq!(code_of(follow(by(Login::plain("bob")), &revoke)), Code::PermissionDenied);
        ensure!(was_served.is_completed());

        // The stream never ends by itself.
        let expired = follow(by(Login::scram("admin")), &|| ()).expect_err("the connection ends");
        ensure!(grpc::refusal(&expired).is_none(), "{expired:?}");

        controller.kill()?;
        create_topic(cluster, |node| TestCaller::new(cluster, node, &Login::plain("admin")), "after-failover")
    });
}

#[test]
fn a_running_controller_without_an_authorizer_keeps_its_metadata_from_users() {
    let security = Security::closed().without_node_certificates().without_authorizer();
    Spec::new(1, 1).secured(security.controllers_on(SecurityProtocol::SaslPlaintext)).run(|cluster| {
        let [controller, broker] = ["controller-1", "broker-1"].map(|name| cluster.node(name));
        let by = |user| TestCaller::new(cluster, controller, &Login::plain(user).on(SecurityProtocol::SaslPlaintext));
        let request = || message!(broker::MetadataRequest { cluster_id: cluster.cluster_id.as_str() });

        // The super users omit `admin`, as whom the broker logs in to the controller.
        let add_authorizer = || {
            broker.stop()?;
            let lines = format!("authorizer.class.name={STANDARD_AUTHORIZER}\nsuper.users=User:alice;User:broker-1\n");
            fs::write(broker.config(), fs::read_to_string(broker.config())? + &lines)?;
            broker.start()
        };
        let ended = by("bob").on_channel(async |channel| {
            let mut updates = BrokerServiceClient::new(channel).metadata(request()).await?.into_inner();
            updates.message().await?;
            add_authorizer().expect("restarted");
            while updates.message().await?.is_some() {}
            Result::<(), Status>::Ok(())
        });
        ensure!(ended.as_ref().is_err_and(|status| status.message().contains("enforce ACLs")), "{ended:?}");

        let open = |user| {
            by(user).on_channel(async |channel| BrokerServiceClient::new(channel).metadata(request()).await.map(drop))
        };
        assert_eq!(["bob", "alice", "admin"].map(open).map(code_of), [Code::PermissionDenied, Code::Ok, Code::Ok]);
        assert_eq!(
            code_of(by("bob").ask(odradek_proto::admin::ElectLeadersRequest::default())),
            Code::PermissionDenied
        );
        wait_for("the broker's return", LIMIT, || {
            let brokers = by("alice").ask_once(ListBrokersRequest::default())?.brokers;
            Ok(brokers.iter().any(|broker| !broker.fenced).then_some(()))
        })
    });
}

/// Each restart leaves a majority of two controllers, which are at different steps in the middle of a round.
#[test]
fn controllers_change_from_plaintext_to_tls_one_by_one() {
    let spec = Spec::new(3, 0).secured(Security::beside_plaintext().without_authorizer());
    spec.set("controller.quorum.election.timeout.ms", 500).run(|cluster| {
        let secured = cluster.secured();
        cluster.active_controller()?;
        let rounds = [
            "listener.name.controller.ssl.keystore.type=PEM\nlistener.name.controller.ssl.keystore.location=STORE\n\
             listener.name.controller.ssl.client.auth=required\nssl.truststore.type=PEM\nssl.truststore.location=TRUST\n",
            "listener.security.protocol.map=CONTROLLER:SSL,PLAINTEXT:PLAINTEXT\nodradek.controller.plaintext.enable=true\n",
            "odradek.controller.plaintext.enable=false\n",
        ];
        let caller = |node: &Node, has_tls: bool| match TestCaller::certified(cluster, node, "admin") {
            caller if has_tls => caller,
            caller => TestCaller { security: ClientSecurity::default(), ..caller },
        };
        for (round, lines) in rounds.into_iter().enumerate() {
            for node in cluster.controllers() {
                node.stop()?;
                let resource = message!(ConfigResource { r#type: ConfigResourceType::Group, name: node.name.clone() });
                let value = (50_000 + round).to_string();
                let change = message!(ConfigChange { name: "consumer.session.timeout.ms", value: value });
                let request = message!(AlterConfigsRequest { resource: resource, changes: vec![change] });
                let mut others = Vec::from_iter(cluster.controllers().filter(|other| other.id != node.id)).into_iter().cycle();
                wait_for("a change by the other two", LIMIT, || {
                    Ok(Some(caller(others.next().context("one")?, round > 0).ask_once(request.clone())?))
                })?;
                let lines = lines
                    .replace("STORE", &secured.key_store(&node.name).to_string_lossy())
                    .replace("TRUST", &secured.authority_file().to_string_lossy());
                fs::write(node.config(), fs::read_to_string(node.config())? + &lines)?;
                node.start()?;
                caller(node, true).ask(ListConfigsRequest::default())?;
                let plaintext = caller(node, false).ask_once(QuorumStatusRequest { local: true });
                assert_eq!(plaintext.is_ok(), round < 2, "{plaintext:?}");
            }
        }
        Ok(())
    });
}
