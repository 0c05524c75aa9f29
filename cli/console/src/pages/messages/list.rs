//! The search results page, and the streaming endpoint through which its JavaScript continues the search.
//!
//! The page searches briefly and shows what it has found. The script then receives further rows and progress updates as
//! lines of JSON. Without JavaScript, the "Continue" link loads a page that searches until it is full, or up to the
//! limit on bytes or time. A live tail is instead continued for `FIRST_SEARCH`.

use std::time::{Duration, Instant};

use super::command::ConsumeCommand;
use super::produce::ProduceRecord;
use super::range::{SearchRange, offset_count};
use super::request::{RequestError, SearchRequest, search_url};
use super::run::SearchRun;
use super::{EXPORT_PATH, LIST_PATH, SCRIPT_PATH, STYLE_PATH, form, rows, status};
use crate::prelude::*;

/// How long a search runs before the page is sent with the results so far.
const FIRST_SEARCH: Duration = Duration::from_secs(1);
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// The extra time, beyond a search's deadline, that the browser gets to accept a chunk of the response.
const GRACE: Duration = Duration::from_secs(15);

pub async fn show(v: &Visit) -> PageResult {
    let page = match SearchRequest::of(v) {
        Ok(request) if request.topic.is_empty() => choose_topic(v).await,
        Ok(request) => result(v, &request).await.unwrap_or_else(|error| refusal(v, &request.topic, &error.into())),
        Err(error) => refusal(v, v.param("topic"), &error),
    };
    Ok(page.style(STYLE_PATH))
}

fn title(v: &Visit, topic: &str) -> String {
    let topic = ui::plain(topic);
    if topic.is_empty() {
        v.t("Messages", "消息").to_owned()
    } else {
        tr!(v, "Messages of {topic}", "{topic} 的消息")
    }
}

async fn choose_topic(v: &Visit) -> Page {
    let snapshot = v.console.watcher.ready().await;
    let known = |text: Option<String>| text.unwrap_or_else(|| "–".to_owned());
    let table = Table::new(v, v.t("Topics", "主题"), snapshot.topics.iter().filter(|topic| !topic.is_internal))
        .text(v.t("Topic", "主题"), |topic| html! { a href=(links::messages(&topic.name)) { (ui::text(&topic.name)) } })
        .sort("name", |topic| &topic.name)
        .number(v.t("Partitions", "分区数"), |topic| v.number(topic.partitions.len()))
        .number(v.t("Records", "记录数"), |topic| known(topic.records.map(|records| v.number(records))))
        .sort("records", |topic| topic.records)
        .sorted("records")
        .empty(match snapshot.outage() {
            Some(_) => v.t("The cluster does not respond.", "集群没有响应。"),
            None => v.t("The cluster has no topic yet.", "集群中还没有主题。"),
        });
    Page::new(title(v, ""), v.t("Choose a topic to read", "请选择要读取的主题"))
        .lead(v.t("Type its name or a query, or pick it from the list.", "输入主题名或查询，或从列表中选择。"))
        .body(html! { (form::search_form(v, "")) (table.render()) })
}

/// Renders the search form with its input, and the reason why the search cannot run.
fn refusal(v: &Visit, topic: &str, error: &RequestError) -> Page {
    let problem = error.for_page(v);
    let headline = match (error, problem.status) {
        (RequestError::Sql(_), _) => v.t("The query has a mistake", "查询有误"),
        (_, 400) => v.t("The search needs a correction", "请修正搜索条件"),
        (_, 404) => v.t("This topic does not exist", "该主题不存在"),
        (_, 429) => v.t("Too many searches are running", "正在进行的搜索过多"),
        (_, 503) => v.t("The cluster does not respond", "集群没有响应"),
        _ => v.t("The search did not work", "搜索未成功"),
    };
    let page = Page::new(title(v, topic), headline);
    let form = form::search_form(&v.with_error(problem.clone()), topic);
    match error {
        RequestError::Sql(error) => page.status(400).body(html! { (form::mistake(v, error)) (form) }),
        RequestError::Other(_) => page.with_error(&problem).body(form),
    }
}

async fn open(v: &Visit, request: &SearchRequest, shown: usize) -> PageResult<SearchRun> {
    let rows_max = request.page_rows.saturating_sub(shown);
    SearchRun::open(v, request, rows_max, |topic_id| rows::writer(v, request, topic_id)).await
}

/// Concatenates the HTML rows. For a live tail they are reversed, so that the newest comes first.
fn joined(request: &SearchRequest, mut rows: Vec<Vec<u8>>) -> String {
    if request.follows() {
        rows.reverse();
    }
    String::from_utf8_lossy(&rows.concat()).into_owned()
}

async fn result(v: &Visit, request: &SearchRequest) -> PageResult {
    let mut run = open(v, request, 0).await?;
    match (v.has("wait"), request.follows()) {
        (false, true) => run.pause_after(Duration::ZERO),
        (true, false) => {}
        _ => run.pause_after(FIRST_SEARCH),
    }
    while run.step().await {}

    let found = run.take_rows();
    let report = run.report();
    let range = &run.range;
    let export = |format: &str| search_url(v, EXPORT_PATH).with("as", format);
    let body = html! {
        (form::search_form(v, &request.topic))
        (status::notices(v, range))
        div.progress #search-state data-lost=(v.t("The connection to the console has ended.", "与控制台的连接已断开。")) {
            button #search-stop type="button" hidden { (v.t("Stop", "停止")) }
            div #search-progress role="status" { (status::progress(v, request, &report, found.len())) }
            span.bad #search-problem role="alert" {}
        }
        @if !request.counts() {
            (ui::scroll(v.t("Records", "记录"), html! {
                table.records {
                    thead { (rows::head(v, request)) }
                    tbody #search-rows data-follows[request.follows()] { (Html::from_already_escaped(joined(request, found))) }
                }
            }))
        }
        p.links.after {
            span #search-onwards { (status::onwards(v, request, &report)) }
            @if request.cursor.is_some() && !request.follows() {
                a href=(search_url(v, LIST_PATH)) { (v.t("First page", "第一页")) }
            }
            @if !request.follows() && !request.counts() {
                a href=(export("csv")) { (v.t("Export all as CSV", "全部导出为 CSV")) }
                a href=(export("jsonl")) { (v.t("Export all as JSON Lines", "全部导出为 JSON Lines")) }
                @let budget = &v.console.messages.budget;
                @let (bytes, time) = (v.bytes(budget.bytes), v.span(budget.time.as_millis() as i64));
                span.faint { (tr!(v, "An export fails beyond {bytes} or {time}.", "导出超过 {bytes} 或 {time} 即失败。")) }
            }
        }
        (ConsumeCommand::of(v, request, range).render(v, report.has_decoded))
    };

    let headline = html! { span #search-headline { (status::headline(v, request, range, &report)) } };
    Ok(Page::new(title(v, &request.topic), headline).lead(lead(v, request, range)).body(body).script(SCRIPT_PATH))
}

fn lead(v: &Visit, request: &SearchRequest, range: &SearchRange) -> Html {
    let all = range.cursor.partition_count;
    let read = range.logs.len() as u64;
    let partitions = v.counted(all, "partition", "个分区");
    let offsets = offset_count(&range.logs);
    let snapshot = v.console.watcher.snapshot();
    let retention = snapshot.topic(&request.topic).and_then(|topic| topic.retention.as_ref());
    html! {
        @if read == all { (partitions) } @else { (tr!(v, "{read} of {partitions}", "{partitions}中的 {read} 个")) }
        @if retention.is_some_and(|retention| retention.is_compacted) {
            (v.t(", compacted, at most ", "，已启用压缩清理，最多 "))
        } @else {
            (v.t(", ", "，"))
        }
        (v.counted(offsets, "record", "条记录"))
        " · " a href=(links::topic(&request.topic)) { (v.t("About the topic", "主题详情")) }
        @if !v.console.is_read_only {
            " · " a href=(Url::new(ProduceRecord::PATH).with("topic", &request.topic)) { (v.t("Produce…", "写入记录…")) }
        }
    }
}

/// One line of the search's JSON stream. All strings except `problem` are HTML.
#[derive(Default, serde::Serialize)]
struct StreamUpdate {
    rows: String,
    headline: String,
    progress: String,
    onwards: String,
    /// Why the search could not start, as plain text. Empty if it did start.
    problem: String,
    last: bool,
}

impl StreamUpdate {
    fn line(&self) -> String {
        serde_json::to_string(self).expect("texts can be serialized") + "\n"
    }
}

pub async fn stream(v: &Visit) -> PageResult<Reply> {
    const CONTENT_TYPE: &str = "application/x-ndjson";
    let request = SearchRequest::of(v).map_err(|error| error.for_page(v))?;
    let mut shown = v.parsed::<u32>("shown")?.unwrap_or(0) as usize;
    let mut run = match open(v, &request, shown).await {
        Ok(run) => run,
        Err(error) => {
            let update =
                StreamUpdate { problem: ui::plain_up_to(error.message, 400), last: true, ..Default::default() };
            return Ok(Reply::bytes(CONTENT_TYPE, update.line()));
        }
    };

    let v = v.clone();
    Ok(Reply::stream(CONTENT_TYPE, async move |sink| {
        let mut reported: Option<Instant> = None;
        loop {
            let is_running = run.step().await;
            if is_running && reported.is_some_and(|at| at.elapsed() < REPORT_INTERVAL) {
                continue;
            }

            let found = run.take_rows();
            let report = run.report();
            shown += found.len();
            let update = StreamUpdate {
                rows: joined(&request, found),
                headline: status::headline(&v, &request, &run.range, &report).into_string(),
                progress: status::progress(&v, &request, &report, shown).into_string(),
                onwards: status::onwards(&v, &request, &report).into_string(),
                problem: String::new(),
                last: !is_running,
            };

            send_in_time(&sink, update.line().into_bytes(), run.deadline()).await?;
            if !is_running {
                return Ok(());
            }
            reported = Some(Instant::now());
        }
    }))
}

/// Sends a chunk of the response, and fails if the browser has not accepted it shortly after `deadline`. This keeps a
/// slow client from holding one of the limited search slots.
pub async fn send_in_time(sink: &BodySink, bytes: Vec<u8>, deadline: Instant) -> PageResult<()> {
    let sent = tokio::time::timeout_at((deadline.max(Instant::now()) + GRACE).into(), sink.send(bytes)).await;
    sent.unwrap_or_else(|_| Err(PageError::failed("the browser is too slow")))
}
