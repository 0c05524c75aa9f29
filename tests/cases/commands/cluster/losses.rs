//! Each command that destroys something shows it first, and asks a terminal.

use anyhow::ensure;

use super::{Operator, spec};

/// Ten records of a day ago and five new ones. The group `slow` has read four.
fn fill(operator: &Operator) -> anyhow::Result<()> {
    operator.ok("odradek topic create fragile --partitions 1 -c retention.ms=-1")?;
    let old_ms = odradek_tests::wire::now_ms() - 86_400_000;
    let old = format!(r#"seq 10 | sed 's/.*/{{"value":"&","timestamp":{old_ms}}}/'"#);
    operator.ok(&format!("{old} | odradek produce fragile --format json; seq 5 | odradek produce fragile"))?;
    operator.ok("odradek group reset-offsets slow --topic fragile --to-offset 4 --execute").map(drop)
}

pub fn previews(operator: &Operator) -> anyhow::Result<()> {
    fill(operator)?;
    let both = operator.ok("odradek config set topic/fragile retention.ms=2d cleanup.policy+=compact --dry-run")?;
    anyhow::ensure!(both.contains("but the last in fragile") && !both.contains("no existing records"), "{both}");
    operator.types(&[
        ("config set topic/fragile retention.ms=1h --dry-run", 0, "This deletes up to 10 records"),
        ("config set topic/fragile retention.ms=1h --dry-run", 0, "Group slow loses up to 6 unread records"),
        ("config set topic/fragile retention.ms=2d --dry-run", 0, "This deletes no existing records"),
        ("config set topic/fragile retention.bytes=0 --dry-run -o json", 0, r#""records":15"#),
        ("config set topic/fragile cleanup.policy+=compact --dry-run", 0, "but the last in fragile"),
        ("config unset topic/fragile retention.ms --dry-run", 0, "This deletes no existing records"),
        ("topic delete fragile --dry-run", 0, "Group slow loses up to 11 unread records"),
        ("records delete fragile --before 7 --dry-run", 0, "Group slow loses up to 3 unread records"),
        (
            "group delete slow --dry-run",
            0,
            "loses its committed offsets in 1 partition, and skips up to 11 unread records",
        ),
        ("group delete-offsets slow --topic fragile --dry-run", 0, "skips up to 11 unread records"),
        ("group describe slow -o json", 0, r#""lag":11"#),
        ("config get topic/fragile retention.ms", 0, "-1"),
        ("group delete slow", 0, "deleted"),
        ("topic delete fragile", 0, "is deleted"),
    ])
}

#[test]
fn a_terminal_is_asked_before_a_loss_and_a_script_is_not() {
    spec(1, 1).run(|cluster| {
        let operator = Operator::new(cluster.bootstrap())?;
        if !operator.has("script") {
            return Ok(());
        }
        fill(&operator)?;
        operator.ok("odradek topic create gone; odradek topic create empty; odradek topic delete gone")?;
        operator.mentions("echo 'secret ' | odradek user create eve --password-file -", 0, "ends with whitespace")?;
        // The topic's own retention shields it from that of the brokers.
        let shielded = operator.ok("odradek config set brokers log.retention.ms=1h --dry-run")?;
        ensure!(!shielded.contains("up to"), "{shielded}");
        for line in
            ["config set topic/fragile retention.ms=2d", "config set topic/empty retention.ms=1", "topic delete empty"]
        {
            operator.start_at_terminal(200, &format!("odradek {line}"))?.ends_with(0)?;
        }
        operator.ok("odradek config unset topic/fragile retention.ms")?;
        operator.sees(&[("config get topic/fragile retention.ms", 0, "7d")])?;
        for (line, words) in [
            ("config set topic/fragile retention.ms=1h", "Group slow loses up to 6 unread records"),
            ("config set brokers log.retention.ms=1h", "deletes up to 10 records"),
            ("config set broker/1 log.retention.ms=1h", "deletes up to 10 records"),
            ("config set brokers odradek.topic.undelete.ms=0", "can no longer be restored"),
            ("topic delete fragile --purge", "deletes up to 15 records"),
            ("topic delete gone --deleted", "Topic gone"),
            ("group delete slow", "skips up to 11 unread records"),
            ("group delete-offsets slow --topic fragile", "skips up to 11 unread records"),
            ("broker unregister 1 --force", "Broker 1 has replicas of"),
            ("user delete eve", "loses its password"),
        ] {
            let mut command = operator.start_at_terminal(200, &format!("odradek {line}"))?;
            let shown = command.shows("[y/N]")?;
            ensure!(shown.contains(words), "{line}: {shown}");
            command.type_in("n\n")?;
            command.ends_with(1)?;
        }
        operator.types(&[
            ("user delete eve --dry-run", 0, "Nothing is changed yet"),
            ("broker unregister 1 --force --dry-run", 0, "Nothing is changed yet"),
            ("config get topic/fragile retention.ms", 0, "7d"),
            ("group describe slow -o json", 0, r#""lag":11"#),
            ("topic list --deleted", 0, "gone"),
            ("user list", 0, "eve"),
        ])?;
        operator.start_at_terminal(200, "odradek group delete slow --yes")?.ends_with(0)?;
        let mut deletion = operator.start_at_terminal(200, "odradek topic delete fragile")?;
        deletion.shows("[y/N]")?;
        deletion.type_in("y\n")?;
        deletion.ends_with(0)?;
        operator.sees(&[("topic describe fragile", 4, "no topic"), ("group describe slow", 4, "slow")])
    });
}

#[test]
fn a_cluster_without_a_store_names_the_configs_of_tiered_storage() {
    spec(1, 1).run(|cluster| {
        let operator = Operator::new(cluster.bootstrap())?;
        operator.ok("odradek topic create a; odradek topic create b")?;
        for flags in [String::new(), format!("--admin {}", cluster.admin())] {
            for line in ["topic create t -c", "config set topic/a", "config set 'topic/?'"] {
                let line = format!("{flags} {line} remote.storage.enable=true");
                operator.types(&[(&line, 1, "remote.log.storage.system.enable=true")])?;
            }
        }
        Ok(())
    });
}
