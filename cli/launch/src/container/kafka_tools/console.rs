//! `kafka-console-producer` and `kafka-console-consumer`, which run `odradek produce` and `odradek consume`.

use std::convert::Infallible;
use std::io::{self, BufRead, Write};
use std::process::{self, Command, Stdio};
use std::time::Duration;

use odradek_client::ClusterOptions;
use odradek_client::error::ClientError;
use odradek_operations::Client;
use odradek_terminal::output;

use super::{assignment, command, groups, plain_name, read_properties, refuse, topics};

const TOPIC_POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(clap::Args)]
pub struct TopicLinesArgs {
    #[arg(long, value_parser = plain_name)]
    topic: String,
    #[arg(long, visible_aliases = ["reader-property", "formatter-property"], value_parser = assignment)]
    property: Vec<(String, String)>,
}

#[derive(clap::Args)]
pub struct ConsumerArgs {
    #[command(flatten)]
    lines: TopicLinesArgs,
    #[arg(long, conflicts_with = "partition")]
    group: Option<String>,
    #[arg(long)]
    partition: Option<u32>,
    #[arg(long, requires = "partition", conflicts_with_all = ["group", "from_beginning"])]
    offset: Option<String>,
    #[arg(long)]
    from_beginning: bool,
    #[arg(long, allow_negative_numbers = true, default_value = "-1")]
    max_messages: i64,
    #[arg(long)]
    timeout_ms: Option<u64>,
    #[arg(long)]
    isolation_level: Option<String>,
}

/// Returns the flag for the separator of keys, if the property `switch` is true.
fn key_flag(properties: &[(String, String)], switch: &str) -> Option<String> {
    let mut has_key = false;
    let mut separator = "\t";
    for (name, value) in properties {
        match value.parse() {
            Ok(is_on) if name == switch => has_key = is_on,
            _ if name == "key.separator" => separator = value,
            _ => refuse(&format!("the property {name}={value} is not supported")),
        }
    }
    has_key.then(|| format!("--key-separator={}", separator.replace('\\', r"\\")))
}

/// Exits with the code of `odradek produce`. That runs as a child process, because Kafka's producer prints nothing and
/// ends a line at any carriage return.
pub fn produce(options: ClusterOptions, args: &TopicLinesArgs) -> Result<Infallible, ClientError> {
    let words = ["produce".to_owned(), format!("--topic={}", args.topic), "--value-as=text".to_owned()];
    let words = command(&options, words.into_iter().chain(key_flag(&args.property, "parse.key")));
    let mut child =
        Command::new(std::env::current_exe()?).args(words).stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    let mut input = child.stdin.take().expect("standard input is piped");
    // If the child fails, the process must exit while this thread still waits for input.
    std::thread::spawn(move || {
        for line in io::stdin().lock().split(b'\n') {
            let mut line = line.unwrap_or_else(|error| refuse(&format!("standard input cannot be read: {error}")));
            line.pop_if(|last| *last == b'\r');
            line.iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
            line.push(b'\n');
            input.write_all(&line)?;
        }
        io::Result::Ok(())
    });
    process::exit(child.wait()?.code().unwrap_or(1))
}

/// Returns the arguments of `odradek consume`, or `None` if the topic has not been created in time.
pub async fn consume(client: &Client, args: &ConsumerArgs) -> Result<Option<Vec<String>>, ClientError> {
    let TopicLinesArgs { topic, property } = &args.lines;
    let file = client.options.command_config.as_deref().map(read_properties).transpose()?;
    let config = |name: &str| Some(file.as_ref()?.get(name)?.as_written()).filter(|value| !value.is_empty());
    let isolation = args.isolation_level.as_deref().or(config("isolation.level")).unwrap_or("read_uncommitted");
    let mut words =
        Vec::from(["consume", "--follow", "--report-total", &format!("--topic={topic}")].map(str::to_owned));
    words.push(format!("--isolation={}", isolation.replace('_', "-")));
    words.extend(key_flag(property, "print.key"));
    words.extend(args.partition.map(|index| format!("--partition={index}")));
    words.extend(args.timeout_ms.map(|limit| format!("--idle-timeout-ms={limit}")));
    words.extend((args.max_messages != -1).then(|| format!("--max-messages={}", args.max_messages)));

    let mut start = match config("auto.offset.reset") {
        _ if args.from_beginning => "earliest".to_owned(),
        _ if args.partition.is_some() => args.offset.as_deref().unwrap_or("latest").to_lowercase(),
        Some(reset) if ["earliest", "latest"].contains(&&*reset.to_lowercase()) => reset.to_lowercase(),
        other => {
            other.inspect(|reset| output::note(&format!("warning: auto.offset.reset={reset} is ignored")));
            "latest".to_owned()
        }
    };

    // Kafka's consumer waits for a topic that does not exist yet, and then reads all of its records.
    let deadline = args.timeout_ms.map(|limit| client.world.instant() + Duration::from_millis(limit));
    let brokers = &mut client.brokers().await?;
    while topics::is_missing(brokers, topic).await {
        start = start.replace("latest", "earliest");
        if deadline.is_some_and(|deadline| client.world.instant() >= deadline) {
            eprintln!("Processed a total of 0 messages");
            return Ok(None);
        }
        client.world.sleep(TOPIC_POLL_INTERVAL).await;
    }
    words.push(format!("--from={start}"));

    // A member of a group always commits, so a consumer that must not commit only starts at the group's offsets.
    if let (None, Some(group)) = (args.partition, args.group.as_deref().or(config("group.id"))) {
        if config("enable.auto.commit").is_none_or(|value| value.eq_ignore_ascii_case("true")) {
            words.push(format!("--group={group}"));
        } else if let Some(found) = groups::find(&mut client.admin()?, group).await?
            && found.offsets.iter().any(|offset| offset.topic == *topic && offset.committed.is_some())
        {
            words.extend([format!("--group={group}"), "--peek".to_owned()]);
        }
    }
    Ok(Some(command(&client.options, words)))
}
