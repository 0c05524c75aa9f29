//! Mirrors and the restore from a bucket carry schemas with their ids. Where they may lose some, no id is given again.

use anyhow::{Context, Result, ensure};
use odradek_common::config::SecurityProtocol;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::format_storage;
use odradek_tests::registry::RegistryClient;
use odradek_tests::secure::{Login, Security};
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use serde_json::json;

use super::{LIMIT, SCHEMAS, code_of, one_broker, record, text_of};
use crate::placement::strays::{forget_metadata, wait_strays};
use crate::remote::tiering::disasters::with_backups;
use crate::remote::tiering::files;

const SKIPPED_IDS_MIN: u32 = 1_000_000;

fn add(registry: &RegistryClient, name: &str) -> Result<u32> {
    registry.register(&format!("{name}-value"), &record(name, &[]))
}

fn await_copy(target: &Cluster, name: &str, id: u32) -> Result<()> {
    ensure_eq!(wait_for(name, LIMIT, || text_of(&target.registry(1), id).map(Some))?, json!(record(name, &[])));
    let body = json!({"schema": r#""int""#});
    ensure_eq!(code_of(&target.registry(1), "POST", "/subjects/misdirected/versions", body)?, 42205);
    Ok(())
}

#[test]
fn a_mirror_carries_the_ids_and_skips_those_that_its_source_may_give() {
    one_broker().run(|east| {
        one_broker().run_beside(east, |west| {
            // The mirror copies records that the registry does not admit.
            east.client().create_topic(&NewTopic::new("orders", 1, 1))?;
            east.client().produce("orders", 0, &["plain text".into()])?;
            east.cli().ok("config set topic/orders confluent.value.schema.validation=true")?;
            let first = add(&east.registry(1), "orders")?;
            ensure_eq!(west.registry(1).get("/subjects")?, json!([]));
            let partial = format!("mirror create m --source {} --topics orders --dry-run", east.bootstrap());
            west.cli().says(&partial, 0, "topic _schemas is not copied")?;
            west.cli().ok(&format!("mirror create m --source {} --topics *", east.bootstrap()))?;
            await_copy(west, "orders", first)?;
            west.cli().ok("mirror promote m --quiet-for 100ms --execute")?;
            ensure_eq!(west.client().end_offset("orders", 0)?, 1);
            let second = wait_for("the promotion", LIMIT, || add(&west.registry(1), "payments").map(Some))?;
            ensure!(second >= first + SKIPPED_IDS_MIN, "id {second} follows {first}, and the source may still give it");

            east.cli().ok(&format!("mirror reverse m --source {} --topics * --execute", west.bootstrap()))?;
            await_copy(east, "payments", second)?;
            west.kill_all()?;
            east.cli().ok("mirror failover m --execute")?;
            let third = wait_for("the failover", LIMIT, || add(&east.registry(1), "refunds").map(Some))?;
            ensure!(third >= second + SKIPPED_IDS_MIN, "id {third} follows {second}, and the source may have given it");
            ensure_eq!(add(&east.registry(1), "orders")?, first);
            Ok(())
        })
    });
}

#[test]
fn a_new_mirror_warns_of_schemas_that_it_leaves_out_or_cannot_see() {
    one_broker().secured(Security::beside_plaintext()).run(|east| {
        one_broker().run_beside(east, |west| {
            east.cli().ok("topic create orders")?;
            east.cli().ok(&format!("topic create {SCHEMAS} -c cleanup.policy=compact"))?;
            east.cli().ok("acl grant alice --operation read,describe-configs --topic orders")?;
            let file = east.secured().client_properties(&Login::scram("alice"))?;
            let address = east.secured().bootstrap(SecurityProtocol::SaslSsl);
            let hidden =
                format!("mirror create m --source {address} --source-config {} --topics orders", file.display());
            west.cli().says(&format!("{hidden} --allow-unprotected --dry-run"), 0, "the mirror may not describe it")?;
            let open = format!("mirror create m --source {} --topics orders --allow-unprotected", east.bootstrap());
            west.cli().says(&open, 0, "topic _schemas is not copied, so records may name schemas")
        })
    });
}

#[test]
fn a_restore_brings_the_ids_back_and_skips_those_that_it_may_have_lost() -> Result<()> {
    let store = tempfile::tempdir()?;
    let url = format!("file://{}", store.path().display());
    let spec = || {
        let spec = one_broker().set("remote.log.storage.system.enable", true).set("odradek.remote.url", &url);
        spec.set("remote.log.manager.task.interval.ms", 100).set("odradek.remote.max.loss.ms", 2_000)
    };
    let mut saved = 0;
    spec().run(|cluster| {
        saved = add(&cluster.registry(1), "orders")?;
        let end = format!("\"end\":{},", cluster.client().end_offset(SCHEMAS, 0)?);
        wait_for("a backup has the schema", LIMIT, || {
            let newest = std::fs::read_to_string(files(store.path(), "backup")?.last().context("a backup")?)?;
            Ok(newest.contains(&end).then_some(()))
        })
    });
    spec().run(|cluster| {
        let registry = cluster.registry(1);
        ensure_eq!(registry.get("/subjects")?, json!([]));
        cluster.cli().says(&format!("cluster restore --from-bucket {url}"), 0, "may name schemas that are lost")?;
        ensure_eq!(
            wait_for("the schema", LIMIT, || text_of(&registry, saved).map(Some))?,
            json!(record("orders", &[]))
        );
        let next = add(&registry, "payments")?;
        ensure!(next >= saved + SKIPPED_IDS_MIN, "id {next} follows {saved}, and the lost cluster may have given it");
        Ok(())
    });
    Ok(())
}

#[test]
fn the_ids_of_a_stray_log_are_not_given_again() {
    one_broker().run(|cluster| {
        let registry = cluster.registry(1);
        let first = add(&registry, "orders")?;
        forget_metadata(cluster)?;
        wait_strays(cluster, 1)?;
        cluster.cli().ok("broker strays adopt _schemas --execute")?;
        let text = wait_for("the adopted schema", LIMIT, || text_of(&registry, first).map(Some))?;
        ensure_eq!(text, json!(record("orders", &[])));
        ensure!(add(&registry, "payments")? > first, "the adopted topic takes new schemas");

        forget_metadata(cluster)?;
        wait_strays(cluster, 1)?;
        let next = add(&registry, "refunds")?;
        ensure!(next >= SKIPPED_IDS_MIN, "a new topic counts from {next} beside the former one");
        Ok(())
    });
}

#[test]
fn a_broker_without_a_replica_remembers_that_ids_were_given() {
    Spec::new(1, 2).with_registry().set("offsets.topic.replication.factor", 1).run(|cluster| {
        ensure_eq!(add(&cluster.registry(1), "orders")?, 1);
        let other = if cluster.broker(1).data().join("_schemas-0").exists() { 2 } else { 1 };
        text_of(&cluster.registry(other), 1)?;
        cluster.brokers().chain(cluster.controllers()).try_for_each(|node| node.stop().map(drop))?;
        std::fs::remove_file(cluster.broker(other).data().join("metadata.image"))?;
        for controller in cluster.controllers() {
            std::fs::remove_dir_all(controller.data())?;
            format_storage(&cluster.cluster_id, &controller.config())?;
            controller.start()?;
        }
        cluster.broker(other).start()?;
        let next = wait_for("a registration", LIMIT, || add(&cluster.registry(other), "refunds").map(Some))?;
        ensure!(next >= SKIPPED_IDS_MIN, "a new topic counts from {next} while the former one's broker is down");
        Ok(())
    });
}

#[test]
fn ids_skip_after_a_broker_has_given_up_its_metadata() {
    one_broker().run(|cluster| {
        let broker = cluster.broker(1);
        ensure_eq!(add(&cluster.registry(1), "orders")?, 1);
        broker.stop()?;
        broker.start()?;
        ensure_eq!(wait_for("a registration", LIMIT, || add(&cluster.registry(1), "payments").map(Some))?, 2);
        broker.stop()?;
        std::fs::remove_file(broker.data().join("metadata.image"))?;
        broker.start()?;
        let next = wait_for("a registration", LIMIT, || add(&cluster.registry(1), "refunds").map(Some))?;
        ensure!(next >= SKIPPED_IDS_MIN, "id {next} may have been given in the history that the broker has left");
        Ok(())
    });
}

#[test]
fn a_schema_does_not_wait_for_the_interval_of_backups() -> Result<()> {
    let store = tempfile::tempdir()?;
    let spec = with_backups(one_broker(), store.path()).set("odradek.remote.max.loss.ms", 3_600_000);
    spec.run(|cluster| {
        add(&cluster.registry(1), "orders")?;
        wait_for("an object has the schema", LIMIT, || {
            let objects = files(store.path(), "segment")?.into_iter().map(std::fs::read);
            let objects = objects.collect::<std::io::Result<Vec<_>>>()?;
            Ok(objects.iter().any(|bytes| String::from_utf8_lossy(bytes).contains("orders-value")).then_some(()))
        })
    });
    Ok(())
}
