//! What a standby must have besides records: the protection of its source, and the configs of its queues.

use std::io::Write;

use odradek_tests::{Cluster, wait_for};

use super::{LIMIT, await_equal, await_status, create, small, with_clusters};

const AUTHORIZER: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                          allow.everyone.if.no.acl.found=true";
const OPEN: &str = "everybody could read the copy";

fn add_authorizer(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.kill_all()?;
    for node in cluster.nodes() {
        writeln!(std::fs::OpenOptions::new().append(true).open(node.config())?, "{AUTHORIZER}")?;
    }
    cluster.start_all()?;
    cluster.wait_served()
}

#[test]
fn a_standby_opens_nothing_unasked_and_keeps_the_dead_letters_of_a_queue() {
    with_clusters(small(1), small(1), |source, target| {
        let [east, west] = [source.cli(), target.cli()];
        east.ok("topic create jobs -p 1")?;
        east.ok("topic create dlq.jobs -p 1 -c errors.deadletterqueue.group.enable=true")?;
        east.ok(
            "config set group/workers share.auto.offset.reset=earliest errors.deadletterqueue.topic.name=dlq.jobs \
             errors.deadletterqueue.copy.record.enable=true",
        )?;
        source.client().produce("jobs", 0, &[b"poison".to_vec()])?;
        create(target, source.bootstrap(), "*")?;
        await_equal(source.bootstrap(), target.bootstrap(), "jobs")?;

        add_authorizer(source)?;
        await_status(target, "--allow-unprotected")?;
        west.says("mirror resume m", 1, OPEN)?;
        for command in ["create", "create --no-acls", "create --dry-run", "reverse"] {
            west.says(&format!("mirror {command} second --source {} --topics other", source.bootstrap()), 1, OPEN)?;
        }

        // An authorizer that allows everyone where it finds no ACL would open the source's topics that have none.
        add_authorizer(target)?;
        west.says("mirror resume m", 1, OPEN)?;

        west.ok("mirror alter m --allow-unprotected")?;
        west.ok("mirror resume m")?;
        source.client().produce("jobs", 0, &[b"later".to_vec()])?;
        await_equal(source.bootstrap(), target.bootstrap(), "jobs")?;

        source.kill_all()?;
        west.ok("mirror failover m --execute")?;
        west.says("consume jobs --share workers -n 1 --ack reject", 0, "poison")?;
        wait_for("the dead letter", LIMIT, || {
            west.says("consume dlq.jobs --from earliest --exit-at-end", 0, "poison").map(Some)
        })
    });
}
