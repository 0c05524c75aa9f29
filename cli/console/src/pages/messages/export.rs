//! Streams all matches of a search as a file. An export fails if it cannot read or decode its whole range, so that no
//! file silently lacks rows or cells.

use std::sync::Arc;
use std::time::{Duration, Instant};

use odradek_client::kafka::bounds::ReadGap;
use odradek_schemas::SchemaOrigin;
use odradek_search::export::TextColumns;
use odradek_search::sql::Query;
use odradek_search::{SearchOrder, SkippedBatch, export};

use super::list::send_in_time;
use super::request::{SearchRequest, choice};
use super::rows::explain;
use super::run::{RunEnd, SearchRun};
use crate::prelude::*;

/// The download begins after this time, or when this many bytes are ready.
const EXPLAINED_TIME: Duration = Duration::from_secs(1);
const EXPLAINED_BYTES: usize = 1 << 20;

pub async fn export(v: &Visit) -> PageResult<Reply> {
    let is_csv = choice(v, "as", &[("csv", true), ("jsonl", false)])?;
    let mut request = SearchRequest::of(v).map_err(|error| error.for_page(v))?;
    if request.follows() || request.counts() {
        return Err(PageError::invalid(v.t("A live tail or a count cannot be exported.", "实时跟踪和计数无法导出。")));
    }

    // Export oldest first, because `odradek produce` replays a file in order. With a limit, keep the requested order,
    // because it decides which records are selected.
    if request.limit().is_none() {
        request.order = SearchOrder::OldestFirst;
    }

    let selection = request.query.clone().filter(|_| !request.columns().is_empty());
    let columns = selection.or_else(|| is_csv.then(|| Arc::new(Query::all_columns())));
    let exported = columns.clone().unwrap_or_else(|| Arc::new(Query::undecoded_columns()));
    let text_columns = Arc::new(TextColumns::new(&exported));
    request.exported = Some(exported.clone());

    // Begin again if a column turns out to be text, so that its first rows have the same type.
    let (mut run, mut chunk, mut is_running) = loop {
        let writer = match columns.clone() {
            Some(query) if is_csv => export::csv_writer(query, text_columns.clone()),
            Some(query) => export::json_writer(query),
            None => {
                let topic = super::open_topic(v, &request.topic).await?;
                export::stored_writer(request.topic.clone(), SchemaOrigin::sample(&v.console.schemas, &topic).await)
            }
        };
        let known_text = text_columns.count();
        let mut run = SearchRun::open(v, &request, usize::MAX, |_| writer).await?;
        let mut chunk = if is_csv { export::csv_head(&exported) } else { Vec::new() };
        let is_running = begin(v, &mut run, &mut chunk).await?;
        if text_columns.count() == known_text {
            break (run, chunk, is_running);
        }
    };

    let (content_type, extension) =
        if is_csv { ("text/csv; charset=utf-8", "csv") } else { ("application/jsonl", "jsonl") };
    let v = v.clone();
    let reply = Reply::stream(content_type, async move |sink| {
        loop {
            if !chunk.is_empty() {
                send_in_time(&sink, std::mem::take(&mut chunk), run.deadline()).await?;
            }
            if !is_running {
                return Ok(());
            }
            is_running = step(&v, &mut run, &mut chunk).await?;
        }
    });
    Ok(reply.download(format!("{}.{extension}", request.topic)))
}

/// Appends the rows that precede the start of the download to `chunk`, and returns true if more may follow.
async fn begin(v: &Visit, run: &mut SearchRun, chunk: &mut Vec<u8>) -> PageResult<bool> {
    if let Some((partition, gap)) = run.range.gaps.first_key_value() {
        return Err(PageError::failed(match gap {
            ReadGap::OpenTransaction => tr!(
                v,
                "An open transaction hides other records of partition {partition}, so the file would lack them. Wait \
                 until it ends, or leave the partition out.",
                "未结束的事务遮住了分区 {partition} 的其他记录，导出的文件将缺少这些记录。请等待事务结束，或选择其他分区。"
            ),
            _ => tr!(
                v,
                "Partition {partition} cannot be read completely, so the file would lack records. Leave it out, or wait.",
                "分区 {partition} 无法完整读取，导出的文件将缺少记录。请选择其他分区，或稍后重试。"
            ),
        }));
    }

    // Once the download has begun, a failure can only abort it. Before that, a page can explain it.
    let explains_until = Instant::now() + EXPLAINED_TIME;
    let mut is_running = true;
    while is_running && chunk.len() < EXPLAINED_BYTES && Instant::now() < explains_until {
        is_running = step(v, run, chunk).await?;
    }
    Ok(is_running)
}

/// Appends the next rows to `chunk`, and returns true if more may follow. Fails as soon as the file cannot be complete.
async fn step(v: &Visit, run: &mut SearchRun, chunk: &mut Vec<u8>) -> PageResult<bool> {
    let is_running = run.step().await;
    export::append(chunk, run.take_rows());

    let report = run.report();
    let reason = if let Some(problem) = &report.first_problem {
        let remedy = v.t(
            " To export undecoded data, choose the format “bytes” for keys or values.",
            "如需导出未解码的数据，请将键或值的格式设为“字节”。",
        );
        explain(v, problem) + remedy
    } else if let Some(SkippedBatch { partition, offset, reason }) = &report.counts.first_skipped {
        tr!(v, "Partition {partition}, offset {offset}: {reason}.", "分区 {partition}，偏移量 {offset}：{reason}。")
    } else {
        match report.end {
            None | Some(RunEnd::Complete) => return Ok(is_running),
            Some(RunEnd::Failed(reason)) => reason,
            Some(_) => v.t("It exceeds the budget of a search.", "已超出单次搜索的额度。").to_owned(),
        }
    };
    Err(PageError::failed(tr!(v, "The export would be incomplete. {reason}", "导出的文件将不完整。{reason}")))
}
