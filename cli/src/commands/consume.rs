//! `odradek consume`: prints records as lines of standard output.

use std::io::{self, Write};

use super::Context;
use crate::args::{ConsumeArgs, StartPosition};
use crate::error::CliError;
use crate::format::json;
use crate::format::template::Template;
use crate::kafka::Cluster;
use crate::kafka::consumer::Consumer;
use crate::output::OutputFormat;

pub async fn execute(context: &Context, command: ConsumeArgs) -> Result<(), CliError> {
    let timeout = context.global.timeout;
    if context.global.output == OutputFormat::Json && (command.format.is_some() || !command.print.is_empty()) {
        return Err(CliError::usage("--output json prints complete records; leave out --format and --print"));
    }
    let separator = command.key_separator.as_deref();
    let template = match (command.format, command.print.as_slice()) {
        (Some(template), _) => template,
        (None, []) => Template::line(separator),
        (None, fields) => Template::fields(fields, separator),
    };
    let start =
        command.from.unwrap_or(if command.exit_at_end { StartPosition::Earliest } else { StartPosition::Latest });
    let cluster = Cluster::open(&context.world, context.bootstrap()?, &command.topic, timeout, false).await?;
    let mut consumer = Consumer::new(cluster, &command.partition, start, command.exit_at_end, timeout).await?;
    let mut left = command.max_messages.unwrap_or(u64::MAX);
    let mut out = io::BufWriter::new(io::stdout().lock());
    while left > 0 {
        let Some(found) = consumer.next().await? else { break };
        for (partition, records) in found {
            for record in records.iter().take(usize::try_from(left).unwrap_or(usize::MAX)) {
                match context.global.output == OutputFormat::Json {
                    false => {
                        template.write(&mut out, (&command.topic, partition), record, &command.null_value)?;
                    }
                    true => json::write(&mut out, &command.topic, partition, record)?,
                }
            }
            left = left.saturating_sub(records.len() as u64);
        }
        out.flush()?;
    }
    Ok(out.flush()?)
}
