//! `consume --share`: consumes records as a member of a share group, and acknowledges them after they have been
//! printed.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::slice;
use std::time::Duration;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::kafka::share::{Acknowledgement, DeliveredRecords, ShareConsumer};
use odradek_terminal::output;

use super::decoding::{self, RecordDecoder};
use super::interrupt::Interrupt;
use super::printer::RecordPrinter;
use crate::args::ConsumeArgs;
use crate::commands::{Context, unasked};

/// `--exit-at-end` stops after this long without a record. A share group has no end offset to read up to, because
/// records can be redelivered.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

pub async fn run(context: &Context, command: &ConsumeArgs, names: &[String], group: &str) -> Result<(), ClientError> {
    check(command, group)?;
    let printer = RecordPrinter::new(context, command, names, context.output, false)?;

    let mut topics = Vec::new();
    let mut decoders = BTreeMap::new();
    for name in names {
        decoders.extend(
            RecordDecoder::new(context, name, &command.decoding, &command.selection.filter)?
                .map(|decoder| (name.clone(), decoder)),
        );
        topics.push(context.topic(name).await?);
    }
    unasked::note_if_new_group(context, group).await;

    let interrupt = Interrupt::catch()?;
    let mut worker =
        ShareWorker { consumer: ShareConsumer::new(topics, group), printer, decoders, printed: 0, unacknowledged: 0 };
    let outcome = worker.work(context, command, &interrupt).await;
    if !outcome.as_ref().is_err_and(|error| error.kind == ErrorKind::Unreachable) {
        worker.consumer.leave().await;
    }

    outcome?;
    interrupt.exit_if_caught();
    if worker.unacknowledged > 0 {
        return Err(output::reported());
    }
    decoding::check_all_decoded(worker.decoders.values())
}

fn check(command: &ConsumeArgs, group: &str) -> Result<(), ClientError> {
    let selection = &command.selection;
    let group = output::quote(group);
    let problem = if selection.start().is_some() {
        format!(
            "a share group has one start offset for all members: `odradek config set group/{group} \
             share.auto.offset.reset=earliest` sets it for a new group, and `odradek group reset-offsets {group}` \
             moves it"
        )
    } else if command.count || !selection.filter.is_empty() {
        "with a filter or --count, --share would take records that are not printed; leave out --share to search the topic".to_owned()
    } else {
        return Ok(());
    };
    Err(ClientError::usage(problem))
}

struct ShareWorker {
    consumer: ShareConsumer,
    printer: RecordPrinter,
    decoders: BTreeMap<String, RecordDecoder>,
    printed: u64,
    unacknowledged: usize,
}

impl ShareWorker {
    /// Processes deliveries until `--max-messages`, `--exit-at-end` or a signal ends the command. It checks for a
    /// signal only between deliveries, so that stopping does not use up a delivery attempt of any record.
    async fn work(
        &mut self,
        context: &Context,
        command: &ConsumeArgs,
        interrupt: &Interrupt,
    ) -> Result<(), ClientError> {
        let records_max = command.selection.max_messages.unwrap_or(u64::MAX);
        let mut assigned_at = context.world.instant();
        let mut explains_wait = io::stderr().is_terminal();
        while self.printed < records_max && !interrupt.is_caught() {
            self.take(records_max - self.printed, command.ack).await?;

            let is_idle = self.consumer.idle_time() >= IDLE_TIMEOUT;
            if is_idle && self.printed == 0 && std::mem::take(&mut explains_wait) {
                output::note(
                    "no record is available; a new group starts after the current records (share.auto.offset.reset)",
                );
            }
            if is_idle && command.exit_at_end {
                break;
            }

            if self.consumer.has_partitions() {
                assigned_at = context.world.instant();
            } else if context.world.instant() > assigned_at + context.options.timeout {
                return Err(ClientError::failed(
                    "the group has assigned no partition within --timeout; check that __share_group_state exists and has \
                     leaders (share.coordinator.state.topic.replication.factor)",
                ));
            }
        }
        Ok(())
    }

    async fn take(&mut self, records_max: u64, kind: Acknowledgement) -> Result<(), ClientError> {
        let mut delivery = self.consumer.fetch(records_max).await?;
        let mut count = 0;
        for DeliveredRecords { topic, fetched, .. } in &mut delivery.partitions {
            let decoder = self.decoders.get_mut(topic);
            self.printer.print(topic, slice::from_mut(fetched), decoder).await?;
            count += fetched.records.len();
        }
        self.printed += count as u64;
        if let Err(error) = self.consumer.acknowledge(delivery, kind).await {
            self.unacknowledged += count;
            output::note(&format!("the group may receive {} again: {error}", output::counted(count, "printed record")));
        }
        Ok(())
    }
}
