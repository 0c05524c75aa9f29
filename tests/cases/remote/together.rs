//! The schema registry and the balancer together with security, tiered storage, a mirror and a queue, before and after a restore.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use odradek_tests::secure::{Login, Security};
use odradek_tests::{Cli, Cluster, Spec, ensure_eq, wait_for};
use serde_json::json;

use super::tiering::disasters::{wait_backup, with_backups};
use super::tiering::files;
use crate::commands::records::operator::{LIMIT, Operator};

fn spec(store: &Path) -> Spec {
    let spec = with_backups(Spec::new(1, 4), store).secured(Security::closed()).with_registry();
    let spec = spec.set("default.replication.factor", 3).set("offsets.topic.num.partitions", 1);
    let spec = spec.set("share.coordinator.state.topic.num.partitions", 1).set("odradek.balance.mode", "full");
    let spec = spec.set("odradek.balance.absence.ms", 1_000).set("odradek.balance.settle.ms", 0);
    // The brokers share the disk of the machine, which may be well filled.
    spec.set("odradek.balance.disk.percent", 100)
}

/// The administrator of a secured cluster with the topics `own` and `copied`.
struct SecuredSite<'a> {
    cluster: &'a Cluster,
    shell: Operator,
    /// The command with a password, for records and schemas.
    odradek: String,
    /// The same without a shell.
    user: Cli,
    /// With a certificate, which the controllers require.
    admin: Cli,
}

impl<'a> SecuredSite<'a> {
    fn of(cluster: &'a Cluster) -> Result<Self> {
        let login = cluster.secured().client_properties(&Login::scram("admin"))?;
        let odradek = format!("odradek --command-config {}", login.display());
        let admin = cluster.secured().cli(&Login::certificate("admin"))?;
        Ok(Self { cluster, shell: Operator::new(cluster.bootstrap())?, odradek, user: Cli::logged_in(login), admin })
    }

    fn ok(&self, line: &str) -> Result<String> {
        self.shell.ok(&format!("{} {line}", self.odradek))
    }

    /// Adds the record at `offset` to both topics, that of `own` with a new schema. The queue receives only these, and a new reader
    /// receives all from the store. Without a source, `copied` is no mirror.
    fn advance(&self, source: Option<&Cluster>, offset: usize) -> Result<()> {
        let field = json!({"name": format!("f{offset}"), "type": "long", "default": 0});
        let schema = json!({"type": "record", "name": "Order", "fields": [field]});
        fs::write(self.shell.home().join("order.avsc"), schema.to_string())?;
        let record = |offset: usize| format!(r#"{{"f{offset}":{offset}}}"#);
        self.ok("schema register own-value order.avsc")?;
        self.ok(&format!("produce own --encode <<<'{}'", record(offset)))?;
        match source {
            Some(source) => _ = source.client().produce("copied", 0, &[record(offset).into_bytes()])?,
            None => _ = self.ok(&format!("produce copied <<<'{}'", record(offset)))?,
        }
        for (topic, flags) in [("own", "--decode"), ("copied", "")] {
            wait_for("no running broker has a record on its disk", LIMIT, || {
                let next = format!("{:020}.log", offset + 1);
                let dirs = self.cluster.brokers().filter(|broker| broker.is_running());
                let dirs = dirs.map(|broker| broker.partition_dir(&format!("{topic}-0"))).filter(|dir| dir.exists());
                let segments = dirs.map(|dir| files(&dir, "log")).collect::<Result<Vec<_>>>()?.concat();
                ensure_eq!(segments.iter().filter(|path| path.ends_with(&next)).count(), segments.len().max(3));
                Ok(Some(()))
            })?;
            let mut taken = BTreeSet::new();
            wait_for("the queue has accepted a record", LIMIT, || {
                let ended = self.user.run(&format!("consume {topic} {flags} --share workers --exit-at-end"))?;
                taken.extend(ended.out.lines().map(str::to_owned));
                // The balancer may have moved the leader before the acknowledgement.
                ended.expect(0, "")?;
                Ok((!taken.is_empty()).then_some(()))
            })?;
            ensure_eq!(taken, BTreeSet::from([record(offset)]));
            let all = self.user.run(&format!("consume {topic} {flags} --from earliest --exit-at-end"))?;
            ensure_eq!(Vec::from_iter(all.out.lines()), Vec::from_iter((0..=offset).map(record)), "{all}");
        }
        Ok(())
    }

    /// Kills the leader of this topic, and waits until the balancer has replaced all replicas of that broker. Returns its id.
    fn lose_leader_of(&self, topic: &str) -> Result<i32> {
        let described = self.admin.json(&format!("topic describe {topic}"))?;
        let leader = described.pointer("/partitions/0/leader").and_then(|id| id.as_i64());
        let leader = i32::try_from(leader.with_context(|| format!("no leader in {described}"))?)?;
        self.cluster.broker(leader).kill()?;
        wait_for("the replacement of all replicas", LIMIT, || {
            ensure_eq!(self.admin.json(&format!("broker describe {leader}"))?["replicas"], json!(0));
            Ok(Some(leader))
        })
    }
}

#[test]
#[ignore = "long: takes minutes"]
fn schemas_and_queues_survive_the_balancer_and_a_restore_on_a_secured_cluster() -> Result<()> {
    let store = tempfile::tempdir()?;
    spec(store.path()).run(|cluster| {
        Spec::new(1, 1).run_beside(cluster, |source| {
            let site = SecuredSite::of(cluster)?;
            source.cli().ok("topic create copied -p 1")?;
            site.admin.ok("topic create own -p 1 --config confluent.value.schema.validation=true")?;
            site.admin.ok(&format!("mirror create m --source {} --topics copied", source.bootstrap()))?;
            site.admin.ok("config set group/workers share.auto.offset.reset=earliest")?;
            for topic in ["own", "copied"] {
                let line = format!("config set topic/{topic} remote.storage.enable=true local.retention.ms=1");
                wait_for("the topic", LIMIT, || site.admin.ok(&line).map(Some))?;
            }
            site.advance(Some(source), 0)?;
            for (topic, offset) in [("_schemas", 1), ("copied", 2)] {
                let lost = site.lose_leader_of(topic)?;
                site.advance(Some(source), offset).with_context(|| format!("without the leader of {topic}"))?;
                cluster.broker(lost).start()?;
            }
            wait_backup(store.path(), 3)
        })
    });
    spec(store.path()).run(|cluster| {
        let site = SecuredSite::of(cluster)?;
        site.admin.ok(&format!("cluster restore --from-bucket file://{}", store.path().display()))?;
        site.lose_leader_of("_schemas")?;
        site.advance(None, 3).context("after the restore")?;
        site.shell.mentions(&format!("{} produce own <<<plain", site.odradek), 1, "schema")
    });
    Ok(())
}
