//! Renders time series as SVG charts.
//!
//! Labels are placed in percent of the width, and only the curves are stretched. A chart therefore fills any width, and
//! its text keeps its size on a phone.

use std::fmt::Write;

use crate::prelude::*;

const MINUTE: i64 = 60_000;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
const TICK_STEPS: [i64; 10] =
    [MINUTE, 5 * MINUTE, 15 * MINUTE, HOUR, 3 * HOUR, 6 * HOUR, 12 * HOUR, DAY, 3 * DAY, 7 * DAY];
/// The maximum number of labels on the time axis. More would overlap on a phone.
const TICKS_MAX: i64 = 5;
/// The size of the coordinate system in which curves are drawn. `HEIGHT` is also the plot's height in pixels.
const WIDTH: f64 = 1000.0;
const HEIGHT: f64 = 120.0;
/// The number of line colours that the style sheet defines.
const COLOURS: usize = 6;

/// The time range that the charts of a page cover.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChartRange {
    Hour,
    Day,
    Fortnight,
}

impl ChartRange {
    const ALL: [(Self, &str, &str, &str); 3] = [
        (Self::Hour, "1h", "1 h", "1 小时"),
        (Self::Day, "24h", "24 h", "24 小时"),
        (Self::Fortnight, "14d", "14 d", "14 天"),
    ];

    /// Returns the range selected by the `range` query parameter, if any.
    pub fn chosen(v: &Visit) -> Option<Self> {
        Self::ALL.iter().find(|(_, word, ..)| *word == v.param("range")).map(|(range, ..)| *range)
    }

    pub fn window(self, now_ms: i64) -> (i64, i64) {
        let length = match self {
            Self::Hour => HOUR,
            Self::Day => DAY,
            Self::Fortnight => 14 * DAY,
        };
        (now_ms - length, now_ms)
    }

    pub fn label(self, reader: &Reader) -> &'static str {
        match self {
            Self::Hour => reader.t("last hour", "最近 1 小时"),
            Self::Day => reader.t("last 24 hours", "最近 24 小时"),
            Self::Fortnight => reader.t("last 14 days", "最近 14 天"),
        }
    }

    /// Renders the links that reload the current page with each time range.
    pub fn switch(self, v: &Visit) -> Html {
        html! {
            span.ranges {
                @for (range, word, english, chinese) in Self::ALL {
                    a href=(v.url().with("range", word)) aria-current=[(range == self).then_some("true")] {
                        (v.t(english, chinese))
                    }
                }
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChartUnit {
    Count,
    PerSecond,
    Bytes,
    BytesPerSecond,
    Seconds,
    /// A value from 0 to 1, shown as a percentage.
    Fraction,
}

impl ChartUnit {
    /// Chooses the y-axis unit for values up to `highest`, and returns its size and name.
    fn scale(self, reader: &Reader, highest: f64) -> (f64, String) {
        let (size, name) = match (self, highest) {
            (Self::Bytes | Self::BytesPerSecond, _) => Reader::byte_unit(highest),
            (Self::Seconds, 172_800.0..) => (86_400.0, reader.t("days", "天")),
            (Self::Seconds, 7200.0..) => (3600.0, reader.t("hours", "小时")),
            (Self::Seconds, 120.0..) => (60.0, reader.t("minutes", "分钟")),
            (Self::Seconds, _) => (1.0, reader.t("seconds", "秒")),
            (Self::Fraction, _) => (0.01, "%"),
            (Self::Count | Self::PerSecond, 1e9..) => reader.t((1e9, "billions"), (1e8, "亿")),
            (Self::Count | Self::PerSecond, 1e6..) => reader.t((1e6, "millions"), (1e4, "万")),
            (Self::Count | Self::PerSecond, 1e4..) => reader.t((1e3, "thousands"), (1e4, "万")),
            (Self::Count | Self::PerSecond, _) => (1.0, ""),
        };
        let name = match self {
            Self::BytesPerSecond => format!("{name}/s"),
            Self::PerSecond => tr!(reader, "{name} per second", "每秒{name}").trim().to_owned(),
            _ => name.to_owned(),
        };
        (size, name)
    }

    fn text(self, reader: &Reader, value: f64) -> String {
        match self {
            Self::Count => reader.decimal(value),
            Self::PerSecond => reader.rate(value),
            Self::Bytes => reader.bytes(value),
            Self::BytesPerSecond => reader.byte_rate(value),
            Self::Seconds => reader.span((value * 1000.0) as i64),
            Self::Fraction => reader.percent(value),
        }
    }
}

struct ChartLine {
    name: String,
    class: String,
    /// The line's segments, split at gaps in the data. No segment is empty.
    runs: Vec<Vec<(i64, f64)>>,
    /// True if the last point has no value, in which case the last known value must not be shown as the current one.
    ends_unknown: bool,
}

impl ChartLine {
    fn values(&self) -> impl DoubleEndedIterator<Item = f64> {
        self.runs.iter().flatten().map(|(_, value)| *value)
    }
}

pub struct Chart<'a> {
    reader: &'a Reader,
    title: String,
    unit: ChartUnit,
    from_ms: i64,
    to_ms: i64,
    lines: Vec<ChartLine>,
    events: Vec<(i64, String)>,
}

impl<'a> Chart<'a> {
    pub fn new(reader: &'a Reader, title: impl Into<String>, unit: ChartUnit, (from_ms, to_ms): (i64, i64)) -> Self {
        let to_ms = to_ms.max(from_ms + 1);
        Self { reader, title: title.into(), unit, from_ms, to_ms, lines: Vec::new(), events: Vec::new() }
    }

    /// Adds a series, whose points must be sorted by time. The line has a gap at each NaN, and wherever two points are
    /// more than three times the median interval apart.
    pub fn line(mut self, name: impl Into<String>, points: impl IntoIterator<Item = (i64, f64)>) -> Self {
        let points: Vec<_> = points.into_iter().filter(|(at, _)| (self.from_ms..=self.to_ms).contains(at)).collect();
        let class = format!("series-{}", self.lines.len() % COLOURS);
        let ends_unknown = points.last().is_some_and(|(_, value)| !value.is_finite());
        self.lines.push(ChartLine { name: name.into(), class, runs: runs(&points), ends_unknown });
        self
    }

    /// Sets the colour of the line that was added last.
    pub fn tone(mut self, tone: Tone) -> Self {
        if let Some(line) = self.lines.last_mut().filter(|_| tone != Tone::Plain) {
            line.class = tone.class().to_owned();
        }
        self
    }

    /// Adds markers for events that may explain the curves. Events outside the chart's time range are dropped.
    pub fn events(mut self, events: impl IntoIterator<Item = (i64, String)>) -> Self {
        self.events.extend(events.into_iter().filter(|(at, _)| (self.from_ms..=self.to_ms).contains(at)));
        self
    }

    pub fn render(self) -> Html {
        let reader = self.reader;
        let highest = self.lines.iter().flat_map(ChartLine::values).reduce(f64::max);
        let (size, unit) = self.unit.scale(reader, highest.unwrap_or(0.0));
        let top = if self.unit == ChartUnit::Fraction { 100.0 } else { axis_top(highest.unwrap_or(0.0) / size) };
        let latest = |line: &ChartLine| {
            let value = line.values().next_back()?;
            Some(if line.ends_unknown {
                reader.t("unknown", "未知").to_owned()
            } else {
                self.unit.text(reader, value)
            })
        };

        html! {
            figure.chart {
                figcaption {
                    span { (self.title) @if highest.is_some() && !unit.is_empty() { (reader.t(", ", "，")) (unit) } }
                    @if let [line] = &self.lines[..] { b { (latest(line).unwrap_or_default()) } }
                }
                svg role="img" aria-label=(self.description()) {
                    (self.axes(highest.map(|_| top)))
                    svg height=(HEIGHT) viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" {
                        @for line in &self.lines { (self.curve(line, top * size)) }
                    }
                    // Mark each line's latest point with a dot, because a series of only a few minutes is too short to
                    // see.
                    @for line in &self.lines {
                        @if let Some((at, value)) = line.runs.last().and_then(|run| run.last()) {
                            circle.latest.(line.class) cx=(self.percent(*at)) cy=(height(*value, top * size)) r="2.5" {}
                        }
                    }
                    @for (at, text) in &self.events {
                        @let x = self.percent(*at);
                        g {
                            title { (reader.time_text(*at)) " " (ui::plain_up_to(text, 300)) }
                            line.event x1=(x) x2=(x) y1="0" y2=(HEIGHT) {}
                            circle.event-dot cx=(x) cy=(HEIGHT) r="3.5" {}
                        }
                    }
                }
                @if self.lines.len() > 1 {
                    ul.legend {
                        @for line in &self.lines {
                            li { i.(line.class) {} (ui::text(&line.name)) " " b { (latest(line).unwrap_or_default()) } }
                        }
                    }
                }
                @if !self.events.is_empty() { (self.event_list()) }
            }
        }
    }

    /// Describes the chart in words, for screen readers.
    fn description(&self) -> String {
        let reader = self.reader;
        let lines = self.lines.iter().filter_map(|line| {
            let [lowest, highest, latest] =
                [line.values().reduce(f64::min)?, line.values().reduce(f64::max)?, line.values().next_back()?]
                    .map(|value| self.unit.text(reader, value));
            let name = ui::plain(if self.lines.len() > 1 { &line.name } else { &self.title });
            Some(tr!(
                reader,
                "{name}: {lowest} to {highest}, last {latest}.",
                "{name}：{lowest} 至 {highest}，最新 {latest}。"
            ))
        });
        let lines = lines.collect::<Vec<_>>().join(" ");
        let title = &self.title;
        if lines.is_empty() { tr!(reader, "{title}: no data.", "{title}：暂无数据。") } else { lines }
    }

    /// Renders the grid and the axis labels. `top` is the maximum of the y-axis, or `None` if the chart has no data.
    fn axes(&self, top: Option<f64>) -> Html {
        let reader = self.reader;
        let length = self.to_ms - self.from_ms;
        let step = TICK_STEPS.into_iter().find(|step| length / step < TICKS_MAX).unwrap_or(length / TICKS_MAX + 1);
        let offset = reader.offset_ms(self.to_ms);
        let first = ((self.from_ms + offset).div_euclid(step) + 1) * step - offset;
        let ticks = (0..TICKS_MAX).map(|count| first + count * step).filter(|at| *at < self.to_ms - length / 25);

        // Label a day by its noon, which gives the right date even if the UTC offset changes within the chart.
        let label = |at| {
            if step < DAY {
                reader.strftime(at, "%H:%M")
            } else {
                reader.strftime(at + DAY / 2, reader.t("%-d %b", "%-m/%-d"))
            }
        };

        html! {
            @for share in [0.0, 0.5, 1.0] {
                @let y = HEIGHT * (1.0 - share);
                line.grid x1="0" x2="100%" y1=(y) y2=(y) {}
                @if let Some(top) = top {
                    text.axis x="-6" y=(y + 4.0) text-anchor="end" { (reader.decimal(top * share)) }
                }
            }
            @for at in ticks { text.axis x=(self.percent(at)) y=(HEIGHT + 19.0) text-anchor="middle" { (label(at)) } }
            @if top.is_none() {
                text.axis x="50%" y=(HEIGHT / 2.0 - 8.0) text-anchor="middle" { (reader.t("No data yet", "暂无数据")) }
            }
        }
    }

    fn curve(&self, line: &ChartLine, top: f64) -> Html {
        let mut stroke = String::new();
        let mut area = String::new();
        for run in &line.runs {
            let mut points = String::new();
            for (at, value) in run {
                let _ = write!(points, " {:.1},{}", self.share(*at) * WIDTH, height(*value, top));
            }
            // `h0` draws a single point as a dot.
            let _ = write!(stroke, "M{points}h0");
            let _ = write!(area, "M{points}V{HEIGHT}H{:.1}Z", self.share(run[0].0) * WIDTH);
        }
        html! {
            @if !line.runs.is_empty() {
                @if self.lines.len() == 1 { path.area.(line.class) d=(area) {} }
                path.line.(line.class) d=(stroke) {}
            }
        }
    }

    /// Renders the events as a list, because the markers' tooltips need a mouse.
    fn event_list(&self) -> Html {
        html! {
            details.events {
                summary { (self.reader.counted(self.events.len(), "event", "个事件")) }
                ul {
                    @for (at, text) in &self.events { li { (self.reader.time(*at)) " " (ui::text_up_to(text, 300)) } }
                }
            }
        }
    }

    fn share(&self, at_ms: i64) -> f64 {
        (at_ms - self.from_ms) as f64 / (self.to_ms - self.from_ms) as f64
    }

    fn percent(&self, at_ms: i64) -> String {
        format!("{:.2}%", self.share(at_ms) * 100.0)
    }
}

/// Returns the SVG y-coordinate of `value` on an axis whose maximum is `top`.
fn height(value: f64, top: f64) -> String {
    format!("{:.1}", HEIGHT * (1.0 - (value / top).clamp(0.0, 1.0)))
}

/// Splits a series at its gaps.
fn runs(points: &[(i64, f64)]) -> Vec<Vec<(i64, f64)>> {
    let mut steps: Vec<i64> = points.windows(2).map(|pair| pair[1].0 - pair[0].0).collect();
    steps.sort_unstable();
    let step_max = steps.get(steps.len() / 2).map_or(0, |median| median * 3);
    let known = points.split(|(_, value)| !value.is_finite());
    known.flat_map(|run| run.chunk_by(|one, next| next.0 - one.0 <= step_max)).map(<[_]>::to_vec).collect()
}

/// Returns the maximum of the y-axis: the smallest round number that is at least `highest` and is even, so that the
/// middle label is a whole number.
fn axis_top(highest: f64) -> f64 {
    let power = 10_f64.powf(highest.max(1.0).log10().floor());
    let tops = [1.0, 1.2, 1.6, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0].map(|factor| (factor * power).round());
    tops.into_iter().find(|top| *top >= highest && top % 2.0 == 0.0).unwrap_or(highest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_values_and_long_steps_are_gaps() {
        let points = [(0, 1.0), (1, 1.0), (2, f64::NAN), (3, 1.0), (4, 1.0), (9, 1.0)];
        assert_eq!(runs(&points).iter().map(Vec::len).collect::<Vec<_>>(), [2, 2, 1]);
        assert!(runs(&[(0, f64::INFINITY)]).is_empty());
    }

    #[test]
    fn the_axis_ends_at_a_round_number() {
        assert_eq!([0.0, 0.3, 2.5, 87.0, 101.0, 1023.0].map(axis_top), [2.0, 2.0, 4.0, 100.0, 120.0, 1200.0]);
    }

    #[test]
    fn a_chart_has_its_unit_its_events_and_a_description() {
        let reader = Reader::fixed(Language::English, HOUR);
        let chart = || Chart::new(&reader, "Written", ChartUnit::BytesPerSecond, (0, HOUR));
        let events = [(MINUTE, "<b>".to_owned()), (DAY, "later".to_owned())];
        let svg = chart().line("", [(0, 0.0), (HOUR, 4096.0)]).events(events).render().into_string();
        for part in ["Written, KiB/s", "0 B/s to 4 KiB/s, last 4 KiB/s", "M 0.0,120.0 1000.0,0.0", "00:01 &lt;b&gt;"] {
            assert!(svg.contains(part), "{part} in {svg}");
        }
        assert!(!svg.contains("later"));
        assert!(chart().line("", []).render().into_string().contains("No data yet"));
    }
}
