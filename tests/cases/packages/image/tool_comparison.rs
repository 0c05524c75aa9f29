//! Compares the image's stand-ins for Kafka's tools with the real tools, on the calls in `calls.txt`. They run outside
//! the image here; `tools.txt` has the calls that need the image.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_common::time::Timestamp;
use odradek_records::RecordBatchBuilder;
use odradek_tests::cli::CliOutput;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{bin_dir, repository};
use odradek_tests::kafka::KafkaTools;
use odradek_tests::process::Process;
use odradek_tests::tool_shell::ToolShell;
use odradek_tests::wire::now_ms;
use odradek_tests::{Cluster, Spec, real, wait_for};
use rdkafka::consumer::{BaseConsumer, Consumer};

use crate::values;

const KILL_LINE: &str = "# Broker 2 is killed here.";
const LIMIT: Duration = Duration::from_secs(60);
/// What each side puts in place of `@`. The lengths are equal, so that tables have the same widths.
const KAFKAS_NAME: &str = "kkkk";
const OUR_NAME: &str = "llll";
const CLASSES: [(&str, &str); 10] = [
    ("kafka-topics", "org.apache.kafka.tools.TopicCommand"),
    ("kafka-configs", "org.apache.kafka.tools.ConfigCommand"),
    ("kafka-acls", "org.apache.kafka.tools.AclCommand"),
    ("kafka-consumer-groups", "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"),
    ("kafka-console-producer", "org.apache.kafka.tools.ConsoleProducer"),
    ("kafka-console-consumer", "org.apache.kafka.tools.consumer.ConsoleConsumer"),
    ("kafka-broker-api-versions", "org.apache.kafka.tools.BrokerApiVersionsCommand"),
    ("kafka-cluster", "org.apache.kafka.tools.ClusterTool"),
    ("kafka-metadata-quorum", "org.apache.kafka.tools.MetadataQuorumCommand"),
    ("kafka-storage", "kafka.tools.StorageTool"),
];
/// The starts of the lines in which Kafka 4.4 advertises newer options. Ours leave them out.
const NOTICES: [&str; 3] = ["Option --", "Warning: --", "The consumer rebalance protocol"];

/// Returns a directory with a link to `odradek` for each tool, as in the image.
fn linked_tools() -> anyhow::Result<tempfile::TempDir> {
    let dir = tempfile::tempdir()?;
    for (tool, _) in CLASSES {
        std::os::unix::fs::symlink(std::path::absolute(bin_dir().join("odradek"))?, dir.path().join(tool))?;
    }
    Ok(dir)
}

fn calls() -> std::io::Result<String> {
    fs::read_to_string(repository().join("tests/cases/packages/image/calls.txt"))
}

/// One line of `calls.txt`.
struct Call<'a> {
    command: &'a str,
    notes: Vec<&'a str>,
}

impl<'a> Call<'a> {
    fn parse(line: &'a str) -> Self {
        let (command, notes) = line.split_once(" # ").unwrap_or((line, ""));
        Self { command, notes: notes.split(", ").collect() }
    }

    fn has(&self, note: &str) -> bool {
        self.notes.contains(&note)
    }

    fn value(&self, name: &str) -> Option<&'a str> {
        self.notes.iter().find_map(|note| note.strip_prefix(name)?.strip_prefix('='))
    }

    /// Returns the value of a note with its escapes replaced, or an empty text.
    fn text(&self, name: &str) -> String {
        self.value(name).unwrap_or_default().replace("\\n", "\n").replace("\\r", "\r").replace("\\t", "\t")
    }

    /// Removes from one side's output what may differ from the other's.
    fn normalize(&self, output: &str, name: &str) -> Vec<String> {
        let has_names = self.command.contains('@');
        let output = if has_names { output.replace(name, "@") } else { output.to_owned() };
        let mut lines = Vec::new();
        for line in output.split_inclusive('\n').filter(|line| !NOTICES.iter().any(|notice| line.starts_with(notice))) {
            let fields = line.split('\t').map(|field| match field.split_once(": ") {
                Some(("TopicId", id)) if has_names => format!("TopicId of {} letters", id.len()),
                // These are in the order of a hash table.
                Some(("Configs", list)) => {
                    let mut items: Vec<&str> = list.trim_end().split(',').collect();
                    items.sort_unstable();
                    format!("Configs: {}", items.join(","))
                }
                _ => field.to_owned(),
            });
            let mut line = fields.collect::<Vec<_>>().join("\t");

            if self.has("any-digits") {
                line.retain(|letter| !letter.is_ascii_digit() && letter != ' ');
            }
            if self.has("random") {
                line = line.replace(|letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter), "x");
            }
            if self.has("own-words") {
                line = line.chars().take("Error while executing topic command :".len()).collect();
            }
            if self.has("any-order") {
                // The first ACL of a resource is indented further.
                line = line.replace(" \t(", "\t(");
            }
            lines.push(line);
        }
        if self.has("any-order") {
            lines.sort();
        }
        lines
    }
}

struct Comparison<'a> {
    cluster: &'a Cluster,
    shell: ToolShell,
    dir: tempfile::TempDir,
}

impl Comparison<'_> {
    /// Writes one side's config file, and returns the words of its command.
    fn prepare(&self, call: &Call<'_>, command: &str, name: &str) -> anyhow::Result<Vec<String>> {
        let file = self.dir.path().join("client.properties");
        fs::write(&file, format!("request.timeout.ms=30000\n{}", call.text("file").replace('@', name)))?;
        let command = command
            .replace("$B", &format!("--bootstrap-server {}", self.cluster.broker(1).advertised()))
            .replace("$FILE", &file.display().to_string())
            .replace('@', name);
        Ok(command.split_whitespace().map(|word| word.trim_matches('\'').to_owned()).collect())
    }

    fn run_ours(&self, call: &Call<'_>) -> anyhow::Result<CliOutput> {
        let words = self.prepare(call, call.command, OUR_NAME)?;
        let input_file = self.dir.path().join("input");
        fs::write(&input_file, call.text("input"))?;
        let mut command = Command::new("/bin/sh");
        command.args(["-c", r#"exec "$@" <"$0""#]).arg(input_file).arg(self.dir.path().join(&words[0]));
        command.args(&words[1..]).env_clear().current_dir(self.dir.path());
        CliOutput::of(command)
    }

    fn compare(&self, call: &Call<'_>) -> anyhow::Result<()> {
        if call.has("refused") {
            let ours = self.run_ours(call)?;
            ensure!(ours.code == Some(2) && ours.out.is_empty(), "the call is not refused: {ours}");
            return Ok(());
        }

        let command = match call.value("as").and_then(|pair| pair.split_once('>')) {
            Some((old, new)) => call.command.replace(old, new),
            None => call.command.to_owned(),
        };
        let words = self.prepare(call, &command, KAFKAS_NAME)?;
        let (_, class) = CLASSES.iter().find(|(tool, _)| *tool == words[0]).context("an unknown tool")?;
        let arguments: Vec<&str> = words[1..].iter().map(String::as_str).collect();
        let kafkas = self.shell.run_with_input(class, &arguments, &call.text("input"))?;
        // Our tool goes second, because it waits until all brokers know of a change, and so of Kafka's too.
        let ours = self.run_ours(call)?;

        let both = format!("Kafka's tool: exit code {}\n{}\nOur tool: {ours}", kafkas.code, kafkas.output);
        let code = i32::from(call.has("fails"));
        ensure!(kafkas.code == code && ours.code == Some(code), "the exit codes are not {code}\n{both}");
        let expected = call.normalize(&kafkas.stdout, KAFKAS_NAME);
        let found = call.normalize(&ours.out, OUR_NAME);
        let first = expected.iter().zip(&found).find(|(expected, found)| expected != found);
        ensure!(expected == found, "the outputs differ: {first:#?}\n{both}");
        ensure!(expected.is_empty() == call.has("empty"), "the note `empty` is wrong\n{both}");
        let words = call.value("stderr").unwrap_or_default();
        ensure!(kafkas.output.contains(words) && ours.err.contains(words), "`{words}` is missing\n{both}");
        Ok(())
    }

    fn follow(&self, line: &str) -> anyhow::Result<()> {
        if line == KILL_LINE {
            self.cluster.broker(2).kill()?;
            for partition in 0..2 {
                self.cluster.client().wait_isr("sales", partition, &[1])?;
            }
        } else if let Some(words) = line.strip_prefix("odradek ") {
            for name in [KAFKAS_NAME, OUR_NAME] {
                self.cluster.broker_cli().ok(&words.replace('@', name))?;
            }
        } else if line.starts_with("kafka-") {
            self.compare(&Call::parse(line))?;
        }
        Ok(())
    }
}

/// Creates the topics, and returns the member of the group `live` once it has committed all its records.
fn prepare(cluster: &Cluster) -> anyhow::Result<Process> {
    let mut client = cluster.client();
    client.create_topic(&NewTopic::assigned("sales", &[&[1, 2], &[2, 1]]))?;
    client.create_topic(&NewTopic::assigned("lone", &[&[2], &[1]]))?;
    client.produce("lone", 1, &values("online", 1, 10))?;
    client.create_topic(&NewTopic::assigned("skewed", &[&[1]]))?;
    for partition in 0..2 {
        client.produce("sales", partition, &values("sale", 3, 10))?;
    }
    // The eleventh of 100 records has a timestamp ten minutes ahead.
    let mut batch = RecordBatchBuilder::new();
    for number in 1..=100 {
        let timestamp = Timestamp(now_ms() + if number == 11 { 600_000 } else { 0 });
        batch.append(timestamp, None, Some(number.to_string().as_bytes()));
    }
    client.produce_batch("skewed", 0, &batch.build()?)?;

    client.create_topic(&NewTopic::assigned("nulls", &[&[1]]))?;
    let mut batch = RecordBatchBuilder::new();
    batch.append(Timestamp(now_ms()), Some(b"deleted"), None);
    batch.append(Timestamp(now_ms()), Some(b""), Some("two\nlines\tin K\u{f6}ln\\".as_bytes()));
    client.produce_batch("nulls", 0, &batch.build()?)?;

    let cli = cluster.broker_cli();
    let member = cli.command("consume sales --group live --from earliest");
    let member = Process::start(member, &cluster.scratch("member")?.join("log"))?;
    wait_for("the member's commits", LIMIT, || Ok((cli.json("group describe live")?["lag"] == 0).then_some(())))?;
    Ok(member)
}

/// Returns a static member of the group `fixed`, which uses the consumer protocol, once it has its partitions.
fn join_without_commits(cluster: &Cluster) -> anyhow::Result<BaseConsumer> {
    let mut config = real::config(cluster.bootstrap());
    config.set("group.id", "fixed").set("group.instance.id", "the-first-of-all-instances");
    let member: BaseConsumer = config.set("group.protocol", "consumer").set("enable.auto.commit", "false").create()?;
    member.subscribe(&["sales"])?;
    let cli = cluster.broker_cli();
    wait_for("the static member's partitions", LIMIT, || {
        member.poll(Duration::from_millis(50));
        Ok((member.assignment()?.count() == 2 && cli.json("group describe fixed")?["state"] == "Stable").then_some(()))
    })?;
    Ok(member)
}

#[test]
#[ignore = "long: Apache Kafka"]
fn the_images_tools_print_what_kafkas_tools_print() {
    // Kafka's scripts send the log to standard error, whereas Log4j's default is standard output.
    let Some(tools) = KafkaTools::new().map(|tools| tools.with_option("-Dlog4j2.level=OFF")) else { return };
    let spec = Spec::new(1, 2)
        .small_internal_topics()
        .set("offsets.topic.replication.factor", 2)
        .set("group.initial.rebalance.delay.ms", 0)
        .set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        .set("super.users", "User:ANONYMOUS")
        .set_broker(2, "broker.rack", "west");
    spec.run(|cluster| {
        let comparison = Comparison { cluster, shell: ToolShell::start(&tools)?, dir: linked_tools()? };
        let _member = prepare(cluster)?;
        let _static_member = join_without_commits(cluster)?;

        let calls = calls()?;
        let failures = calls.lines().filter_map(|line| Some(format!("$ {line}\n{:#}", comparison.follow(line).err()?)));
        let failures: Vec<String> = failures.collect();
        ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
        Ok(())
    });
}

#[test]
fn the_tools_change_and_read_a_cluster() {
    Spec::new(1, 1).small_internal_topics().run(|cluster| {
        let dir = linked_tools()?;
        fs::write(dir.path().join("peek"), "group.id=new\nenable.auto.commit=false\n")?;
        for (call, code, words) in [
            ("kafka-topics $B --create --topic jobs --replica-assignment 1", 0, "Created topic jobs."),
            ("kafka-topics $B --create --topic jobs", 1, "command : Topic 'jobs' already exists."),
            ("kafka-topics $B --list --exclude-internal", 0, "jobs"),
            ("kafka-configs $B --alter --topic jobs --add-config 'segment.ms=3600000, cleanup.policy=[delete]'", 0, ""),
            ("kafka-configs $B --describe --topic jobs", 0, "cleanup.policy=delete "),
            ("kafka-configs $B --alter --topic jobs --add-config retention.ms=1d", 1, "retention.ms"),
            ("kafka-configs $B --alter --user ann --add-config 'SCRAM-SHA-256=[iterations=8192,password=a=1]'", 0, ""),
            ("kafka-configs $B --describe --user ann", 0, "SCRAM-SHA-256=iterations=8192"),
            ("kafka-configs $B --alter --user ann --add-config 'SCRAM-SHA-512=[password=b]'", 2, "both mechanisms"),
            (r"printf 'a\rb\r\nc' | kafka-console-producer $B --topic jobs", 0, ""),
            (
                "kafka-console-consumer $B --topic jobs --from-beginning --max-messages 3 --command-config peek",
                0,
                "a\nb\nc",
            ),
            ("kafka-consumer-groups $B --describe --group new", 0, "not found"),
            ("kafka-topics $B --delete --topic jobs", 0, ""),
            ("kafka-topics $B --delete --topic jobs --if-exists", 0, ""),
        ] {
            let mut command = Command::new("/bin/sh");
            command.args(["-c", call]).env_clear().env("PATH", dir.path()).current_dir(dir.path());
            command.env("B", format!("--bootstrap-server {}", cluster.bootstrap()));
            CliOutput::of(command)?.expect(code, words)?;
        }
        Ok(())
    });
}

#[test]
fn every_option_of_the_tools_is_compared() -> anyhow::Result<()> {
    // Kafka 4.4 no longer has the first three.
    let others = "--zookeeper --authorizer-properties --broker-list --help";
    let dir = linked_tools()?;
    let mut help = String::new();
    for (tool, _) in CLASSES {
        help += &String::from_utf8(Command::new(dir.path().join(tool)).arg("--help").output()?.stdout)?;
    }
    let words = help.split([' ', '\n', ',', '|', '<', '>', '[', ']']);
    let options: Vec<&str> = words.filter(|word| word.starts_with("--")).collect();
    ensure!(options.len() > 50, "{options:?}");

    let calls = calls()?;
    let calls = calls.lines().filter(|line| line.starts_with("kafka-") && !Call::parse(line).has("refused"));
    let compared: Vec<&str> = calls.chain([others, "--bootstrap-server"]).flat_map(|line| line.split(' ')).collect();
    let missing: Vec<_> = options.iter().filter(|option| !compared.contains(option)).collect();
    ensure!(missing.is_empty(), "calls.txt lacks {missing:?}");
    Ok(())
}
