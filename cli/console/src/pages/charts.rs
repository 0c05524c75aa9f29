//! The chart sections for one subject, such as a topic or a broker: the time range selector, the series, and the event
//! markers.

use futures::future::join_all;

use crate::history::{Series, SeriesMeasure, SeriesQuery, SeriesSubject};
use crate::pages::timeline::{self, ChangeSubject};
use crate::prelude::*;

/// The subject, time range and events that all charts of a page share.
pub struct SubjectCharts {
    subject: SeriesSubject,
    range: ChartRange,
    /// The times and descriptions of changes to the subject, which the charts mark. A page may add more.
    pub events: Vec<(i64, String)>,
    /// The colour of the curves. The chart of under-replicated partitions uses `Tone::Warn` while there are any.
    pub tone: Tone,
}

impl SubjectCharts {
    pub async fn read(v: &Visit, subject: SeriesSubject) -> Self {
        let range = range(v).await;
        let (from_ms, to_ms) = range.window(v.now_ms);
        let changed = match &subject {
            SeriesSubject::Cluster => ChangeSubject::All,
            SeriesSubject::Broker(id) => ChangeSubject::Broker(*id),
            SeriesSubject::Topic { name, .. } => ChangeSubject::Topic(name),
            SeriesSubject::Group(name) | SeriesSubject::GroupTopic { group: name, .. } => ChangeSubject::Group(name),
        };
        let events = timeline::events(v, changed, from_ms, to_ms).await;
        Self { subject, range, events, tone: Tone::Plain }
    }

    /// Renders a section with one chart per measure. It omits the measures that the user may not see, and on Apache
    /// Kafka `BytesOut` if that has no samples.
    pub async fn section(&self, v: &Visit, heading: &str, measures: &[SeriesMeasure]) -> Html {
        let Self { subject, range, events, tone } = self;
        let (from_ms, to_ms) = range.window(v.now_ms);
        let snapshot = v.console.watcher.snapshot();
        let is_kafka = snapshot.is_kafka();
        let read = |&measure| v.series(SeriesQuery { subject: subject.clone(), measure, from_ms, to_ms });
        let results = join_all(measures.iter().map(read)).await;
        let error = results.iter().find_map(|result| result.clone().err());

        let mut charts = Vec::new();
        let mut lacks_reads = false;
        for (measure, series) in measures.iter().zip(results) {
            if series.as_ref().is_err_and(PageError::is_denial) {
                continue;
            }
            let series = series.unwrap_or_default();
            if is_kafka && *measure == SeriesMeasure::BytesOut && series.values.iter().all(Option::is_none) {
                lacks_reads = true;
                continue;
            }
            let (title, unit) = title_and_unit(v, *measure, is_kafka);
            let present = measure.value_in(&snapshot, subject);
            let needs_person = *measure == SeriesMeasure::UnderReplicated && present > Some(0.0);
            let chart = Chart::new(v, title, unit, (from_ms, to_ms))
                .line(title, points(&series, present, unit, to_ms))
                .tone(if needs_person { Tone::Warn } else { *tone });
            charts.push(chart.events(events.iter().cloned()).render());
        }

        let body = html! {
            @if let Some(error) = error {
                (problem(v.t("The charts cannot be read: ", "无法读取图表数据："), &error.message))
            } @else if let Some(error) = v.console.history.write_error() {
                (problem(v.t("New samples cannot be stored: ", "无法保存新的采样："), &error))
            }
            div.charts { @for chart in charts { (chart) } }
            @if matches!(subject, SeriesSubject::Group(_)) && !v.rights().sees_all_topics {
                p.soft { (v.t("Only the topics that your user may describe count.", "仅统计你的用户有权查看的主题。")) }
            }
            @if lacks_reads {
                p.soft { (v.t("Apache Kafka does not report the bytes that clients read.", "Apache Kafka 不提供客户端读取的字节数。")) }
            }
        };
        let label = range.label(v);
        ui::section(tr!(v, "{heading}, {label}", "{heading}，{label}"), range.switch(v), body)
    }
}

/// Returns the time range that the user chose. The default is a day, or an hour if that day has no samples before the
/// last hour.
async fn range(v: &Visit) -> ChartRange {
    if let Some(range) = ChartRange::chosen(v) {
        return range;
    }
    let (from_ms, _) = ChartRange::Day.window(v.now_ms);
    let (to_ms, _) = ChartRange::Hour.window(v.now_ms);
    let query = SeriesQuery { subject: SeriesSubject::Cluster, measure: SeriesMeasure::Size, from_ms, to_ms };
    let earlier = v.console.history.series(query).await.unwrap_or_default();
    if earlier.values.iter().any(Option::is_some) { ChartRange::Day } else { ChartRange::Hour }
}

fn problem(words: &str, error: &str) -> Html {
    ui::notice(Tone::Warn, html! { (words) (ui::text_up_to(error, 500)) })
}

fn title_and_unit(v: &Reader, measure: SeriesMeasure, is_kafka: bool) -> (&'static str, ChartUnit) {
    match measure {
        SeriesMeasure::BytesIn if is_kafka => (v.t("Written (estimate)", "写入（估算）"), ChartUnit::BytesPerSecond),
        SeriesMeasure::BytesIn => (v.t("Written", "写入"), ChartUnit::BytesPerSecond),
        SeriesMeasure::BytesOut => (v.t("Read", "读取"), ChartUnit::BytesPerSecond),
        SeriesMeasure::RecordsIn => (v.t("Records written", "写入的记录"), ChartUnit::PerSecond),
        SeriesMeasure::Size => (v.t("Size of all replicas", "所有副本的大小"), ChartUnit::Bytes),
        SeriesMeasure::DiskUsed => (v.t("Fullest disk", "最满的磁盘"), ChartUnit::Fraction),
        SeriesMeasure::UnderReplicated => (v.t("Under-replicated partitions", "副本不足的分区"), ChartUnit::Count),
        SeriesMeasure::LagRecords => (v.t("Lag in records", "积压记录"), ChartUnit::Count),
        SeriesMeasure::LagSeconds => (v.t("Lag in time", "落后时间"), ChartUnit::Seconds),
    }
}

/// Converts a series to chart points, each in the middle of its step. The current value is appended as the last point,
/// and becomes the chart's caption.
fn points(series: &Series, present: Option<f64>, unit: ChartUnit, to_ms: i64) -> impl Iterator<Item = (i64, f64)> {
    let scale = if unit == ChartUnit::Fraction { 0.01 } else { 1.0 };
    let steps = series.points().map(move |(at_ms, value)| (at_ms.midpoint(to_ms.min(at_ms + series.step_ms)), value));
    steps.chain([(to_ms, present)]).map(move |(at_ms, value)| (at_ms, value.unwrap_or(f64::NAN) * scale))
}
