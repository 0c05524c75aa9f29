//! A mirror beside the other operations on metadata: deleted topics, the history, backups and the recovery of the quorum.

use anyhow::ensure;
use odradek_tests::client::NewTopic;
use odradek_tests::{Cluster, ensure_eq};

use super::{await_equal, await_status, create, small, with_clusters};

/// Writes a record to `orders`, and returns its offset.
fn write(cluster: &Cluster) -> anyhow::Result<i64> {
    cluster.client().produce("orders", 0, &[b"order".to_vec()])
}

fn write_and_await(source: &Cluster, target: &Cluster) -> anyhow::Result<()> {
    write(source)?;
    await_equal(source.bootstrap(), target.bootstrap(), "orders").map(drop)
}

/// Runs `body` once a mirror has copied the first record of `orders`.
fn with_mirror(body: impl FnOnce(&Cluster, &Cluster) -> anyhow::Result<()>) {
    with_clusters(small(1), small(1), |source, target| {
        source.client().create_topic(&NewTopic::new("orders", 1, 1))?;
        create(target, source.bootstrap(), "or*")?;
        write_and_await(source, target)?;
        body(source, target)
    });
}

#[test]
fn a_topic_that_is_deleted_here_returns_only_on_request() {
    with_mirror(|source, target| {
        let cli = target.cli();
        cli.ok("topic delete orders")?;
        await_status(target, "it was deleted here")?;
        cli.ok("topic undelete orders")?;
        write_and_await(source, target)?;

        cli.ok("topic delete orders")?;
        cli.ok("mirror alter m --topics orders")?;
        write_and_await(source, target)?;
        cli.ok("topic undelete orders --as former")?;
        ensure_eq!(target.client().produce("former", 0, &[b"own".to_vec()])?, 2);

        cli.says("mirror delete m", 1, "not promoted")?;
        cli.says("mirror delete m --force --dry-run", 0, "It fails over")?;
        cli.ok("mirror delete m --force")?;
        ensure_eq!(write(target)?, 3);
        let history = cli.ok("changes")?;
        for words in
            ["created mirror m", "changed mirror m: topics", "failed over mirrored topic orders", "deleted mirror m"]
        {
            ensure!(history.contains(words), "no {words:?} in {history}");
        }
        Ok(())
    });
}

#[test]
fn a_mirror_waits_for_an_operator_after_a_recovery_and_is_in_no_backup() {
    with_mirror(|source, target| {
        let controller = target.node("controller-1");
        controller.kill()?;
        target.cli().ok(&format!("quorum recover --config {} --execute", controller.config().display()))?;
        controller.start()?;
        await_status(target, "a promotion may be lost")?;
        target.cli().ok("mirror resume m")?;
        write_and_await(source, target)?;

        let file = target.scratch("backup")?.join("file");
        target.cli().ok(&format!("cluster backup {}", file.display()))?;
        ensure!(!std::fs::read_to_string(&file)?.contains(source.bootstrap()));
        small(1).run_beside(target, |restored| {
            restored.cli().ok(&format!("cluster restore {}", file.display()))?;
            ensure_eq!(write(restored)?, 0);
            Ok(())
        })
    });
}
