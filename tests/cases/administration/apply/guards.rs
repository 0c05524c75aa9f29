//! The guards of `odradek cluster apply`, and those of the single commands that make the same changes.

use std::fs;
use std::path::PathBuf;
use std::thread;

use anyhow::{Result, ensure};
use odradek_tests::cli::{Cli, CliOutput};
use odradek_tests::cluster::format_storage_by;
use odradek_tests::secure::{Login, Security};
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use serde_json::{Value, json};

use crate::protocol::transactions::LIMIT;

/// A user's command line, and a directory for its files.
pub struct Repository {
    pub cli: Cli,
    pub dir: PathBuf,
}

impl Repository {
    pub fn of(cluster: &Cluster, cli: Cli) -> Result<Self> {
        Ok(Self { cli: cli.flag("--timeout", "60"), dir: cluster.scratch("files")? })
    }

    fn of_user(cluster: &Cluster, user: &str) -> Result<Self> {
        Self::of(cluster, cluster.secured().cli(&Login::certificate(user))?)
    }

    pub fn write(&self, name: &str, text: &str) -> Result<()> {
        let path = self.dir.join(name);
        path.parent().map(fs::create_dir_all).transpose()?;
        Ok(fs::write(path, text)?)
    }

    pub fn run(&self, line: &str) -> Result<CliOutput> {
        let mut command = self.cli.command(line);
        command.current_dir(&self.dir);
        CliOutput::of(command)
    }

    pub fn says(&self, line: &str, code: i32, words: &str) -> Result<String> {
        self.run(line)?.expect(code, words)
    }

    pub fn ok(&self, lines: &[&str]) -> Result<()> {
        lines.iter().try_for_each(|line| self.says(line, 0, "").map(drop))
    }

    fn json(&self, line: &str, code: i32) -> Result<Value> {
        let ended = self.run(&format!("{line} -o json"))?;
        ended.expect(code, "")?;
        Ok(serde_json::from_str(&ended.out)?)
    }

    /// Stops a broker, and waits until partition 0 of `topic` has only the other two in sync.
    pub fn stop_third_broker(&self, cluster: &Cluster, topic: &str) -> Result<()> {
        cluster.broker(3).stop()?;
        wait_for("a smaller ISR", LIMIT, || {
            let described = self.json(&format!("topic describe {topic}"), 0)?;
            Ok((described["partitions"][0]["isr"].as_array().map(Vec::len) == Some(2)).then_some(()))
        })
    }
}

fn topic(name: &str, more: &str) -> String {
    format!("topics: [{{name: {name}, partitions: 1, {more}}}]\n")
}

fn secured(brokers: u16) -> Spec {
    Spec::new(1, brokers).small_internal_topics().secured(Security::beside_plaintext())
}

#[test]
fn pruning_the_last_acl_of_a_topic_needs_confirmation_if_that_opens_it() {
    secured(1).set("allow.everyone.if.no.acl.found", true).run(|cluster| {
        let admin = Repository::of(cluster, cluster.broker_cli())?;
        let grant = |topics: &str| format!("acls: [{{principal: shop, operations: read, topics: [{topics}]}}]");
        admin.write("wide", &grant("orders, cards"))?;
        admin.says("cluster apply wide", 1, "takes access to topic cards from everybody")?;
        admin.ok(&["cluster apply wide --yes"])?;

        admin.write("narrow", &grant("orders"))?;
        admin.says("cluster apply narrow --prune acls", 1, "opens topic cards to everybody")?;
        admin.says("cluster apply narrow --prune acls --check", 1, "opens topic cards to everybody")?;
        admin.says("acl check mallory --operation read --topic cards", 1, "")?;

        let preview = admin.json("acl revoke shop --topic cards", 0)?;
        ensure_eq!(preview["gains"][0]["principal"], json!("User:*"));
        admin.says("acl revoke shop --topic cards --execute", 0, "GAINS")?;
        admin.says("acl grant shop --operation read --topic cards", 0, "other users have lost access")?;
        admin.says("acl deny mallory --operation read --topic notes", 0, "other users have lost access")?;

        // Nobody loses a topic that does not exist yet.
        admin.write("new", &format!("{}{}", topic("fresh", "replication-factor: 1"), grant("fresh")))?;
        admin.says("cluster apply new", 0, "applied 2 changes").map(drop)
    });
}

#[test]
fn acls_are_judged_by_the_setting_of_the_brokers_too() {
    let open = |cluster: &Cluster| {
        let config = cluster.broker(1).config();
        fs::write(&config, fs::read_to_string(&config)? + "\nallow.everyone.if.no.acl.found=true\n")?;
        cluster.nodes().iter().try_for_each(|node| format_storage_by(None, &cluster.cluster_id, &node.config()))
    };
    secured(1).run_prepared(open, |cluster| {
        let admin = Repository::of(cluster, cluster.broker_cli())?;
        admin.ok(&["acl deny mallory --operation read --topic cards"])?;
        admin.write("acls", "acls: [{principal: shop, operations: read, topics: orders}]")?;
        admin.says("cluster apply acls", 1, "takes access to topic orders from everybody")?;
        admin.says("cluster apply acls --prune acls", 1, "opens topic cards").map(drop)
    });
}

#[test]
fn a_limit_that_stops_producers_needs_confirmation() {
    Spec::new(1, 1).run(|cluster| {
        let admin = Repository::of(cluster, cluster.broker_cli())?;
        admin.ok(&["topic create big -p 1 -r 1 -c max.message.bytes=10MiB"])?;
        admin.write("bare", &topic("big", ""))?;
        admin.says("cluster apply bare --prune configs", 1, "refuses records")?;
        for config in ["segment.bytes: 1MiB", "message.timestamp.after.max.ms: 0"] {
            admin.write("low", &topic("big", &format!("configs: {{max.message.bytes: 10MiB, {config}}}")))?;
            admin.says("cluster apply low", 1, "refuses records")?;
        }
        admin.says("config set topic/big max.message.bytes=100", 0, "warning: Writes will fail")?;
        admin.write("quota", "quotas: [{default-user: true, producer_byte_rate: 10}]")?;
        admin.says("cluster apply quota", 1, "throttles clients almost to a stop").map(drop)
    });
}

#[test]
fn a_missing_folder_costs_its_team_no_acl() {
    secured(1).run(|cluster| {
        let admin = Repository::of(cluster, cluster.broker_cli())?;
        admin.write("all/shop/acls.yaml", "acls: [{principal: shop, roles: producer, topics: shop.*}]")?;
        admin.write("all/billing/acls.yaml", "acls: [{principal: shop, operations: read, topics: invoices}]")?;
        admin.write("all/notes/README.md", "A folder without declarations is not an empty one.")?;
        admin.write("all/planned/.gitkeep", "")?;
        admin.ok(&["cluster apply all --prune acls"])?;

        fs::remove_file(admin.dir.join("all/shop/acls.yaml"))?;
        admin.says("cluster apply all --prune acls --yes", 2, "the directory all/shop is empty")?;
        fs::remove_dir(admin.dir.join("all/shop"))?;
        admin.says("cluster apply all --prune acls", 1, "takes access to topic shop.* from User:shop")?;
        admin.ok(&["acl check shop --producer --topic shop.orders"])?;

        // Replacing a grant with a wider one takes nothing.
        admin.write("all/shop/acls.yaml", "acls: [{principal: shop, roles: producer, topics: shop*}]")?;
        admin.says("cluster apply all --prune acls", 0, "applied 2 changes").map(drop)
    });
}

#[test]
fn min_insync_replicas_is_judged_by_the_replicas_in_sync() {
    Spec::new(1, 3).run(|cluster| {
        let admin = Repository::of(cluster, cluster.broker_cli())?;
        for count in 1..=3 {
            admin
                .write(&format!("{count}.yaml"), &topic("t", &format!("configs: {{min.insync.replicas: {count}}}")))?;
        }
        admin.ok(&["topic create t --assignment 1:2:3", "cluster apply 3.yaml", "cluster apply 2.yaml"])?;
        admin.stop_third_broker(cluster, "t")?;

        admin.says("cluster apply 3.yaml", 1, "stops writes with acks=all")?;
        admin.says("cluster apply 1.yaml", 1, "only one copy")?;
        admin.says("config set topic/t min.insync.replicas=3 --dry-run", 0, "Writes will fail")?;
        admin.says("config set topic/t min.insync.replicas=1 --dry-run", 0, "only one copy")?;
        admin.ok(&["cluster apply 2.yaml --check", "perf produce t --records 1 --record-bytes 10"])?;
        admin.says("config set topic/t min.insync.replicas=3", 0, "warning: Writes will fail").map(drop)
    });
}

#[test]
fn a_topic_that_can_be_restored_is_not_replaced_unasked() {
    secured(1).run(|cluster| {
        let admin = Repository::of(cluster, cluster.cli())?;
        let team = Repository::of_user(cluster, "carol")?;
        admin.ok(&["acl grant carol --operation all --topic orders"])?;
        team.write("orders.yaml", &topic("orders", "replication-factor: 1"))?;
        ensure_eq!(team.json("cluster apply orders.yaml", 0)?["notes"], json!([]));
        team.ok(&["topic delete orders"])?;

        let remedy = "`odradek topic undelete orders`";
        team.says("cluster apply orders.yaml", 1, remedy)?;
        team.says("topic create orders -r 1 --dry-run", 0, remedy)?;
        admin.says("topic create orders -r 1 --dry-run", 0, remedy)?;
        admin.ok(&["topic undelete orders", "topic delete orders"])?;
        team.says("cluster apply orders.yaml --yes", 0, "applied 1 change").map(drop)
    });
}

#[test]
fn a_write_fails_if_another_run_has_changed_what_its_plan_saw() {
    secured(1).run(|cluster| {
        let admin = Repository::of(cluster, cluster.broker_cli())?;
        // One run goes through a broker, and the other through the controller.
        let runs =
            [("carol", Repository::of_user(cluster, "carol")?), ("ANONYMOUS", Repository::of(cluster, cluster.cli())?)];
        admin.ok(&["acl grant carol --operation all --topic carol*"])?;
        for (user, _) in &runs {
            admin.ok(&[&format!("topic create {user} -p 1 -r 1 -c retention.ms=1d")])?;
            admin.ok(&[&format!("quota set --user {user} controller_mutation_rate=1")])?;
            // The first new topic exceeds the quota, so the run waits about ten seconds before it changes any config.
            let older = format!(
                "topics:\n- {{name: {user}-1, partitions: 22, replication-factor: 1}}\n\
                 - {{name: {user}-2, partitions: 1, replication-factor: 1}}\n\
                 - {{name: {user}, partitions: 1, configs: {{retention.ms: 7d}}}}"
            );
            admin.write(&format!("{user}-older"), &older)?;
            admin.write(&format!("{user}-newer"), &topic(user, "configs: {retention.ms: 30d}"))?;
        }

        thread::scope(|scope| {
            let conflict = "retention.ms was changed by someone else";
            let older = runs
                .each_ref()
                .map(|(user, run)| scope.spawn(move || run.says(&format!("cluster apply {user}-older"), 1, conflict)));
            for (user, _) in &runs {
                wait_for("the older run", LIMIT, || Ok(admin.ok(&[&format!("topic describe {user}-1")]).ok()))?;
                admin.ok(&[&format!("cluster apply {user}-newer")])?;
            }
            older.into_iter().try_for_each(|run| run.join().expect("no panic").map(drop))
        })?;
        admin.write("longer", &topic("carol", "configs: {retention.ms: 31d}"))?;
        for (_, run) in &runs {
            ensure_eq!(run.json("cluster apply longer --dry-run", 0)?["notes"], json!([]));
        }
        admin.ok(&["cluster apply carol-newer ANONYMOUS-newer --check"])?;
        admin.says("cluster apply carol-older", 1, "deletes older records").map(drop)
    });
}

#[test]
fn a_standby_leaves_a_new_topic_to_its_mirror() {
    let spec = || Spec::new(1, 1).small_internal_topics();
    spec().run(|main| {
        spec().run_beside(main, |standby| {
            let job = Repository::of(standby, standby.broker_cli())?;
            job.ok(&[&format!("mirror create dr --source {} --topics shop.*", main.bootstrap()), "mirror pause dr"])?;
            job.write("shop.yaml", &topic("shop.orders", "replication-factor: 1"))?;
            main.broker_cli().ok(&format!("cluster apply {}", job.dir.join("shop.yaml").display()))?;

            job.says("cluster apply shop.yaml", 1, "keeps mirror dr from")?;
            job.says("topic create shop.orders -r 1 --dry-run", 0, "keeps mirror dr from")?;
            job.write("local.yaml", &topic("local", "replication-factor: 1"))?;
            job.ok(&["cluster apply local.yaml", "mirror resume dr"])?;
            wait_for("the mirrored topic", LIMIT, || Ok(job.says("cluster apply shop.yaml", 0, "agrees").ok()))?;
            ensure_eq!(job.json("topic describe shop.orders", 0)?["mirror"]["name"], json!("dr"));
            Ok(())
        })
    });
}

#[test]
fn a_run_names_its_cluster_and_a_file_can_pin_it() {
    Spec::new(1, 1).run(|cluster| {
        let admin = Repository::of(cluster, cluster.broker_cli())?;
        let id = &cluster.cluster_id;
        admin.write("staging/topics.yaml", &topic("t", "replication-factor: 1"))?;
        admin.says("cluster apply staging --dry-run", 0, &format!("cluster {id} at {}", cluster.bootstrap()))?;

        admin.write("staging/cluster.yaml", "cluster-id: MkU3OEVBNTcwNTJENDM2Qk")?;
        let refusal = format!(
            "staging/cluster.yaml:1: these files are for cluster MkU3OEVBNTcwNTJENDM2Qk, but this is cluster {id}"
        );
        admin.says("cluster apply staging --yes", 1, &refusal)?;
        admin.says("cluster apply staging --check --without cluster-id", 1, "1 difference")?;
        admin.write("staging/cluster.yaml", "cluster-id:")?;
        admin.says("cluster apply staging", 2, "cluster-id has no value")?;
        admin.write("staging/cluster.yaml", &format!("cluster-id: [MkU3OEVBNTcwNTJENDM2Qk, '{id}']"))?;
        ensure_eq!(admin.json("cluster apply staging", 0)?["cluster_id"], json!(id));
        Ok(())
    });
}

#[test]
fn a_team_sees_no_drift_while_its_replica_moves() {
    secured(3).run(|cluster| {
        let admin = Repository::of(cluster, cluster.cli())?;
        let team = Repository::of_user(cluster, "carol")?;
        admin.ok(&["topic create witness --assignment 1:2:3", "topic create t --assignment 1:2"])?;
        admin.ok(&["acl grant carol --operation all --topic t", "acl grant carol --operation read --topic witness"])?;
        admin.stop_third_broker(cluster, "witness")?;
        admin.ok(&["reassign run t:0=1,3"])?;

        team.write("t.yaml", &topic("t", "replication-factor: 2"))?;
        let said = team.says("cluster apply t.yaml", 0, "agrees")?;
        ensure!(!said.contains("warning"), "{said}");
        ensure_eq!(team.json("cluster export --without acls,quotas", 0)?["topics"][0]["replication-factor"], json!(2));
        ensure_eq!(team.json("topic list", 0)?["topics"][0]["replication_factor"], json!(2));
        Ok(())
    });
}

#[test]
fn a_preview_says_that_it_has_checked_only_the_visible_groups() {
    secured(1).run(|cluster| {
        let admin = Repository::of(cluster, cluster.cli())?;
        let team = Repository::of_user(cluster, "carol")?;
        admin.ok(&["topic create t -p 1 -r 1", "perf produce t --records 5 --record-bytes 10"])?;
        admin.ok(&["group reset-offsets others --topic t --to-earliest --execute"])?;
        admin.ok(&["acl grant carol --operation all --topic t"])?;

        let loss = &admin.json("topic delete t --dry-run", 0)?["loss"];
        ensure_eq!((&loss["unread"][0]["group"], &loss["has_unknown_groups"]), (&json!("others"), &json!(false)));
        ensure_eq!(team.json("topic delete t --dry-run", 0)?["loss"]["has_unknown_groups"], json!(true));
        team.write("t.yaml", &topic("t", "configs: {retention.ms: 0}"))?;
        for line in [
            "topic delete t",
            "records delete t --before latest",
            "config set topic/t retention.ms=0",
            "cluster apply t.yaml",
        ] {
            team.says(&format!("{line} --dry-run"), 0, "Only the groups that this user can read were checked")?;
        }
        Ok(())
    });
}

#[test]
fn a_kubernetes_folder_applies_what_strimzi_would() {
    Spec::new(1, 1).run(|cluster| {
        let admin = Repository::of(cluster, cluster.broker_cli())?;
        let resource = |name: &str, metadata: &str| {
            format!(
                "---\nkind: KafkaTopic\nmetadata: {{name: {name}, {metadata}}}\nspec: {{partitions: 2, replicas: 1}}\n"
            )
        };
        let resources = [
            resource("live", "labels: {strimzi.io/cluster: a}, deletionTimestamp: null"),
            resource("paused", "annotations: {strimzi.io/pause-reconciliation: 'True'}"),
            resource("leaving", "deletionTimestamp: '2026-01-01T00:00:00Z'"),
        ];
        admin.write("base/topics.yaml", &resources.concat())?;
        admin.write("base/kustomization.yaml", "resources: [topics.yaml]")?;
        admin.write("overlay/Kustomization", "kind: Kustomization\npatches: [{path: keep.patch}]")?;
        admin.says("cluster apply base overlay", 1, "lacks the patches of the kustomization at overlay/")?;
        admin.says("cluster apply base", 0, "applied 1 change")?;
        admin.write("other.yaml", &resource("foreign", "labels: {strimzi.io/cluster: b}"))?;
        admin.says("cluster apply base other.yaml", 0, "the Strimzi clusters a, b")?;

        admin.write("fewer.yaml", &topic("live", ""))?;
        let drift = admin.json("cluster apply fewer.yaml --check", 1)?;
        ensure_eq!((&drift["changes"][0]["cluster"], &drift["changes"][0]["file"]), (&json!("2"), &json!("1")));
        Ok(())
    });
}
