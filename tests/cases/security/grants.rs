//! Commands need only the permissions that the reference documents, and a refusal names the missing ones.

use anyhow::{Context, Result, ensure};
use odradek_tests::secure::{Login, Security};
use odradek_tests::{Cli, Cluster, Spec, ensure_eq};

/// A user without rights, who knows only the brokers' address.
struct Applicant<'a> {
    name: &'a str,
    cli: Cli,
    admin: &'a Cli,
}

impl<'a> Applicant<'a> {
    fn new(cluster: &Cluster, admin: &'a Cli, name: &'a str) -> Result<Self> {
        let cli = Cli::logged_in(cluster.secured().client_properties(&Login::certificate(name))?);
        Ok(Self { name, cli, admin })
    }

    fn grant(&self, flags: &str) -> Result<()> {
        self.admin.ok(&format!("acl grant {} {flags}", self.name)).map(drop)
    }

    /// Follows the advice of the command's refusal, after which the command must succeed. Returns the flags of each grant.
    fn gets(&self, line: &str) -> Result<Vec<String>> {
        let refusal = self.cli.run(line)?.expect(1, "an administrator can allow it")?;
        let grants = refusal.split('`').filter_map(|part| part.strip_prefix("odradek acl grant USER "));
        let grants = Vec::from_iter(grants.map(|flags| flags.replace('\'', "")));
        grants.iter().try_for_each(|flags| self.grant(flags))?;
        self.cli.ok(line).with_context(|| format!("after {grants:?}"))?;
        Ok(grants)
    }

    /// The command that takes back the newest change that this user sees.
    fn undo(&self) -> Result<String> {
        let listed = self.cli.json("undo")?;
        let newest = listed["changes"].as_array().and_then(|changes| changes.last()).context("a change")?;
        Ok(format!("undo {} --execute", newest["offset"]))
    }
}

#[test]
fn commands_need_only_their_documented_permissions() {
    Spec::new(1, 1).secured(Security::closed()).small_internal_topics().run(|cluster| {
        let admin = &Cli::logged_in(cluster.secured().client_properties(&Login::certificate("admin"))?);
        for line in [
            "topic create orders",
            "topic create gone",
            "topic create spare",
            "topic delete gone",
            "perf produce orders --records 3 --record-bytes 10",
        ] {
            admin.ok(line)?;
        }

        let restorer = Applicant::new(cluster, admin, "restorer")?;
        restorer.cli.says("changes", 0, "broker 1")?;
        restorer.grant("--operation delete --topic gone")?;
        restorer.cli.says("topic list --deleted", 0, "gone")?;
        ensure_eq!(restorer.gets("topic undelete gone")?, ["--operation create --topic gone"]);
        restorer.cli.ok("topic delete gone")?;
        let missing = ["--operation create --topic back", "--operation read --topic gone"];
        ensure_eq!(restorer.gets("topic undelete gone --as back")?, missing);

        let tuner = Applicant::new(cluster, admin, "tuner")?;
        admin.ok("config set topic/orders retention.ms=1d")?;
        tuner.grant("--operation describe-configs --topic orders")?;
        tuner.cli.says("changes", 0, "retention.ms")?;
        ensure_eq!(tuner.gets(&tuner.undo()?)?, ["--operation alter-configs --topic orders"]);

        // A reset enters the history whoever makes it. This one has created the offsets, so its undo deletes them.
        let consumer = Applicant::new(cluster, admin, "consumer")?;
        consumer.grant("--consumer --topic orders --group billing")?;
        consumer.cli.ok("group reset-offsets billing --topic orders --to-latest --execute")?;
        ensure_eq!(consumer.gets(&consumer.undo()?)?, ["--operation delete --group billing"]);

        admin.ok("acl deny restorer --operation create --topic gone")?;
        admin.ok("topic delete back --purge")?;
        restorer.cli.says("topic undelete gone", 1, "an ACL denies CREATE on topic gone")?;

        admin.ok("group reset-offsets audit --topic orders --to-earliest --execute")?;
        // The creation of a copy reads the configs of its source.
        let copier = Applicant::new(cluster, admin, "copier")?;
        copier.grant("--operation read --topic orders")?;
        copier.grant("--operation create,write,describe-configs --topic copied")?;
        ensure_eq!(copier.gets("topic copy orders copied")?, ["--operation read,describe-configs --topic orders"]);

        // With this grant, a command gets as far as its change, whose items then fail one by one.
        admin.ok("acl grant * --operation describe --topic orders --group audit")?;
        let mut problems = Vec::new();
        for (number, line) in OTHERS.lines().enumerate() {
            let outcome = Applicant::new(cluster, admin, &format!("user{number}"))?.gets(line);
            problems.extend(outcome.err().map(|error| format!("{line}: {error:#}")));
        }
        ensure!(problems.is_empty(), "{}", problems.join("\n"));
        Ok(())
    });
}

/// Commands that make several calls with different permissions.
const OTHERS: &str = "\
topic producers orders
topic alter orders --partitions 2
topic alter orders --replication-factor 1
topic delete spare --purge
config get topic/orders
config get broker/1
config unset brokers log.retention.ms
group delete-offsets audit --topic orders
records delete orders --before latest --yes
elect preferred orders
reassign plan --topic orders
reassign list
reassign throttle off
balance
balance pause --for 1s
broker maintenance 1 --end
broker log-dirs
broker strays
broker unfence 1
quorum status
cluster roll --dry-run
log-level
user create dave --generate
user delete dave
acl check admin --producer --topic orders
acl grant alice --producer --topic orders
acl revoke alice --execute
quota set --user alice producer_byte_rate=1MiB/s
quota remove --user alice";
