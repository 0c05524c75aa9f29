//! Nodes whose files lack the authorizer, while a cluster moves to ACLs and back.

use std::fs;

use anyhow::{Result, ensure};
use odradek_common::ErrorCode;
use odradek_common::config::STANDARD_AUTHORIZER;
use odradek_common::security::{AclPermission, Operation, Resource};
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::Node;
use odradek_tests::secure::{Login, Security};
use odradek_tests::{Cluster, Spec, wait_for};
use odradek_wire::CreateAclsRequest;

use super::requests::Target;
use super::{LIMIT, UserConnection, acl};

const WAIVER: &str = "odradek.authorizer.required=false";

/// Restarts a node with `lines` in place of those of the previous call.
fn start_with(node: &Node, lines: &str) -> Result<()> {
    const MARK: &str = "# The authorizer\n";
    if node.is_running() {
        node.stop()?;
    }
    let text = fs::read_to_string(node.config())?;
    fs::write(node.config(), format!("{}{MARK}{lines}\n", text.split(MARK).next().unwrap_or_default()))?;
    node.start()
}

fn serve_with(cluster: &Cluster, node: &Node, lines: &str) -> Result<()> {
    start_with(node, lines)?;
    cluster.active_controller()?;
    cluster.wait_served()
}

fn check_refused(node: &Node, lines: &str) -> Result<()> {
    let logged = node.log_text().len();
    start_with(node, lines)?;
    ensure!(!node.wait_exit(LIMIT)?.success(), "{} ended with success", node.name);
    let log = node.log_text().split_off(logged);
    ensure!(log.contains(&format!("Add authorizer.class.name={STANDARD_AUTHORIZER}")) && log.contains(WAIVER), "{log}");
    ensure!(!log.contains("broker.serving"), "{log}");
    Ok(())
}

#[test]
fn a_stopped_broker_with_an_authorizer_locks_nobody_out() {
    Spec::new(1, 2).run(|cluster| {
        let stray = cluster.broker(2);
        serve_with(
            cluster,
            stray,
            &format!("authorizer.class.name={STANDARD_AUTHORIZER}\nsuper.users=User:ANONYMOUS"),
        )?;
        // While it serves, it may be the first broker of a roll.
        check_refused(cluster.broker(1), "")?;
        stray.stop()?;
        serve_with(cluster, cluster.broker(1), "")?;
        serve_with(cluster, cluster.node("controller-1"), "")?;
        cluster.cli().ok("broker unregister 2").map(drop)
    });
}

#[test]
fn a_node_without_an_authorizer_does_not_serve_a_cluster_that_enforces_acls() {
    let permissive = format!(
        "authorizer.class.name={STANDARD_AUTHORIZER}\nallow.everyone.if.no.acl.found=true\n\
         super.users=User:admin;User:ANONYMOUS"
    );
    Spec::new(1, 2).secured(Security::beside_plaintext().without_authorizer()).run(|cluster| {
        let controller = cluster.node("controller-1");
        let [first, second] = [1, 2].map(|id| cluster.broker(id));
        let await_answer = |line: &str, code: i32, words: &str| {
            wait_for(&format!("{line} says {words}"), LIMIT, || cluster.cli().says(line, code, words).map(Some))
        };

        // Nothing is denied yet, so nodes that are not converted may restart.
        serve_with(cluster, first, &permissive)?;
        serve_with(cluster, controller, "")?;
        serve_with(cluster, second, "")?;
        await_answer("status", 1, "the brokers differ in authorizer.class.name")?;

        let grant = acl(AclPermission::Allow, "alice", Operation::Read, Resource::Topic("payments"));
        UserConnection::of(cluster.secured(), "admin")?.create_acls(vec![grant])?;
        let refused = cluster.cli().run("topic create unchecked")?;
        ensure!(refused.code != Some(0) && refused.err.contains("this node has no authorizer"), "{refused}");
        // A rolling restart can still read the cluster's state.
        for line in ["quorum status", "broker list", "reassign list"] {
            cluster.cli().ok(line)?;
        }
        await_answer("status", 1, "this node has no authorizer")?;
        check_refused(controller, "")?;
        serve_with(cluster, controller, &permissive)?;
        check_refused(second, &permissive.replace("authorizer.class.name", "authorizer.classname"))?;
        serve_with(cluster, second, &permissive)?;
        await_answer("status", 0, "all data is safe")?;

        // ACLs are switched off on purpose. Afterwards, the waiver is no longer needed.
        for lines in [WAIVER, ""] {
            cluster.nodes().iter().try_for_each(|node| serve_with(cluster, node, lines))?;
        }
        await_answer("status", 0, "all data is safe")
    });
}

fn await_errors(user: &mut UserConnection, topic: &str, expected: &[ErrorCode]) -> Result<()> {
    wait_for(&format!("{expected:?} for a write to {topic}"), LIMIT, || {
        let errors = user.errors(9, &Target::named(topic).produce())?;
        ensure!(errors == expected, "{errors:?}");
        Ok(Some(()))
    })
}

#[test]
fn a_running_broker_without_an_authorizer_enforces_the_acls_of_the_others() {
    let strict = format!("authorizer.class.name={STANDARD_AUTHORIZER}\nsuper.users=User:admin;User:ANONYMOUS");
    Spec::new(1, 3).secured(Security::beside_plaintext().without_authorizer()).run(|cluster| {
        let denied = [ErrorCode::TopicAuthorizationFailed];
        for topic in ["payments", "refunds"] {
            cluster.client().create_topic(&NewTopic::assigned(topic, &[&[3]]))?;
        }
        let forgotten = |user| UserConnection::open(cluster.secured(), 3, &Login::plain(user));
        let mut alice = forgotten("alice")?;
        let mut admin = forgotten("admin")?;

        // An ACL that no broker would enforce is refused.
        serve_with(cluster, cluster.node("controller-1"), &strict)?;
        let creations = vec![acl(AclPermission::Allow, "alice", Operation::Write, Resource::Topic("payments"))];
        let grant = CreateAclsRequest { creations, ..Default::default() };
        assert_eq!(admin.errors(3, &grant)?, [ErrorCode::SecurityDisabled]);

        // One broker's file locks nobody out of the others, but two of three close the open connection.
        serve_with(cluster, cluster.broker(1), &strict)?;
        await_errors(&mut alice, "payments", &[])?;
        serve_with(cluster, cluster.broker(2), &strict)?;
        await_errors(&mut alice, "payments", &denied)?;
        await_errors(&mut admin, "payments", &[])?;
        assert_eq!(alice.errors(12, &Target::named("payments").metadata())?, denied);

        admin.succeed(3, &grant)?;
        await_errors(&mut alice, "payments", &[])?;
        await_errors(&mut alice, "refunds", &denied)?;

        // The broker follows the others back too.
        for id in [1, 2] {
            serve_with(cluster, cluster.broker(id), WAIVER)?;
        }
        await_errors(&mut alice, "refunds", &[])
    });
}
