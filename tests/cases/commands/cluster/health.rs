//! `status`, `quorum status` and `changes` while nodes fail.

use anyhow::Context;
use odradek_tests::client::Connection;
use odradek_tests::wire::Batch;

use super::{Operator, spec};

#[test]
fn an_unclean_election_at_a_terminal_shows_its_loss_and_asks() {
    spec(1, 2).run(|cluster| {
        let operator = Operator::new(cluster.broker(2).advertised())?;
        if !operator.has("script") {
            return Ok(());
        }
        operator.ok(
            "odradek topic create thin --assignment 1:2 -c min.insync.replicas=1 && seq 3 | odradek produce thin",
        )?;
        cluster.broker(2).stop()?;
        cluster.client().produce("thin", 0, &crate::values("alone", 2, 10))?;
        cluster.broker(1).stop()?;
        cluster.broker(2).start()?;
        operator.sees(&[("elect unclean --all --dry-run -o json", 0, r#""broker":2,"end":3,"absent":[1]"#)])?;
        operator.start_at_terminal(100, "odradek elect unclean thin:7")?.ends_with(1)?;
        for (answer, exit) in [("\n", 1), ("y\n", 0)] {
            let mut election = operator.start_at_terminal(100, "odradek elect unclean thin")?;
            election.shows("[y/N]")?;
            election.type_in(answer)?;
            election.ends_with(exit)?;
        }
        let repeated = operator.start_at_terminal(100, "odradek -o json elect unclean thin")?.ends_with(0)?;
        anyhow::ensure!(repeated.contains("elections"), "{repeated}");
        operator.sees(&[("loss list --all -o json", 0, r#""acknowledged":true"#), ("consume thin -e", 0, "3")])
    });
}

#[test]
fn the_wait_for_a_last_leader_is_explained_and_its_end_is_a_loss() {
    spec(1, 2).run(|cluster| {
        let operator = Operator::new(cluster.broker(2).advertised())?;
        operator.ok(
            "odradek topic create thin --assignment 1:2 -c min.insync.replicas=2 && seq 3 | odradek produce thin",
        )?;
        cluster.broker(2).stop()?;
        let batch = Batch::of(&crate::values("alone", 2, 10)).encode();
        let answer = Connection::open(&cluster.broker(1).address)?.produce("thin", 0, &batch, 1)?;
        anyhow::ensure!(answer.base_offset == 3, "{answer:?}");
        cluster.broker(1).stop()?;
        cluster.broker(2).start()?;
        operator.sees(&[
            ("status", 1, "partitions of thin wait for their last leader (broker 1)"),
            (
                "status",
                1,
                "start broker 1; if that is impossible, give up those records with `odradek elect unclean thin`",
            ),
            ("elect unclean thin --dry-run -o json", 0, r#""broker":2,"end":3,"absent":[1]"#),
            ("broker unregister 1 --dry-run", 0, "acks=1 records of thin:0 will be lost"),
        ])?;
        operator.types(&[("broker unregister 1 --yes", 0, "acks=1 records of thin:0 are lost")])?;
        operator.sees(&[("status", 1, "thin:0 may have lost records from offset 3 on")])
    });
}

#[test]
fn dead_controllers_are_not_shown_as_alive() {
    spec(3, 1).run(|cluster| {
        let operator = Operator::new(cluster.bootstrap())?;
        let admin = cluster.admin();
        let active = cluster.active_controller()?;
        let follower = cluster.controllers().find(|node| node.id != active.id).context("a follower")?;
        follower.kill()?;
        operator.sees(&[
            (&format!("--admin {admin} quorum status | grep '^ *{} *unreachable'", follower.id), 0, "s ago"),
            ("status", 1, &format!("controller {} does not respond  odradek quorum status", follower.id)),
        ])?;
        active.kill()?;
        operator.types(&[(
            &format!("--admin {admin} quorum status"),
            1,
            "no majority responds: 1 of 3 controllers",
        )])?;
        operator.sees(&[
            ("quorum status -o json", 1, r#""leader_id":null,"has_majority":false"#),
            ("status", 1, "no majority responds: 1 of 3 controllers"),
            ("topic create late --timeout 1", 3, "a change may still take effect"),
        ])?;
        cluster.controllers().find(|node| node.is_running()).context("a survivor")?.kill()?;
        let unknown = "the state of the quorum is unknown";
        operator.sees(&[("quorum status --timeout 1", 1, unknown), ("status --timeout 1", 1, unknown)])?;
        cluster.controllers().try_for_each(|node| node.start())?;
        operator.sees(&[("status", 0, "1 broker, 3 controllers")])
    });
}

#[test]
fn status_and_changes_follow_an_outage() {
    spec(1, 2).set("min.insync.replicas", 1).run(|cluster| {
        let operator = Operator::new(&cluster.broker(1).address)?;
        operator.ok("odradek topic create lone --assignment 2
            odradek topic create pair --assignment 1:2
            odradek topic create strict --assignment 1:2 -c min.insync.replicas=2
            odradek topic create moving --assignment 1
            odradek config set topic/pair retention.ms=1h
            echo a | odradek produce pair; odradek consume pair -e")?;
        operator.sees(&[
            ("status", 0, "2 brokers, 1 controller, 4 topics; 0 B/s in, 0 B/s out; 2 topics have one replica\n"),
            ("topic delete '*'", 0, "1 of them was read within the last hour: pair\n"),
        ])?;
        cluster.broker(2).kill()?;
        operator.ok("odradek reassign run moving:0=1,2")?;
        operator.sees(&[
            ("status", 1, "some data cannot be read; 4 things need you"),
            ("status | xargs", 1, "no leader for 1 partition of lone odradek topic describe lone"),
            ("status | xargs", 1, "acks=all in 1 partition of strict remedy start or replace the brokers"),
            ("status | xargs", 1, "out of sync in 1 partition of pair odradek"),
            ("status | true", 1, ""),
            ("reassign list -o tsv", 0, "moving\t0\t1,2\t2\t-\t1\n"),
            ("topic delete 'l*'", 0, "1 topic, of unknown size"),
            ("changes pair --since yesterday | grep retention.ms", 0, "odradek-cli@127.0.0.1  odradek"),
            ("changes topic/pair -o json", 0, r#""config":"retention.ms","old_value":null,"new_value":"3600000""#),
            ("changes 'broker/*' --since 1h", 0, "broker 2"),
            ("changes lone", 0, "of leaders and ISRs (--all)"),
            ("changes lone --all -o json", 0, "partitions_changed"),
            ("changes --until -1h", 0, "no changes"),
            ("changes --until -2d", 2, "--since"),
        ])?;
        cluster.broker(1).kill()?;
        let both = format!("-b {} --admin {}", cluster.bootstrap(), cluster.admin());
        operator.sees(&[
            ("status --timeout 0.5", 3, "no broker at"),
            (&format!("{both} status --timeout 1"), 1, "the state of the data is unknown"),
            (&format!("{both} topic delete lone"), 0, "is deleted"),
        ])
    });
}
