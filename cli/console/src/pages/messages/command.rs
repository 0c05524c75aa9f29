//! Derives the `odradek consume` command that reads the records of a search.

use odradek_client::kafka::Isolation;
use odradek_client::text::time;
use odradek_schemas::ContentFormat;
use odradek_search::SearchOrder;
use odradek_search::sql::ConsumeTerm;

use super::range::SearchRange;
use super::request::SearchRequest;
use crate::prelude::*;

pub struct ConsumeCommand {
    topic: String,
    flags: Vec<String>,
    /// False if the flags are known not to express the search's range or filters exactly.
    is_exact: bool,
}

impl ConsumeCommand {
    pub fn of(v: &Visit, request: &SearchRequest, range: &SearchRange) -> Self {
        let mut command = Self { topic: request.topic.clone(), flags: Vec::new(), is_exact: true };
        command.add_range(request, range);
        let is_filtered = command.add_filters(v, request);
        command.is_exact &= !request.orders_by_offset() || range.wanted.len() == 1;

        let rows = request.limit().unwrap_or(request.page_rows as u64).to_string();
        match request.order {
            SearchOrder::Arrival => command.flags.push("--follow".to_owned()),
            _ if request.counts() => command.flags.push("--count".to_owned()),
            SearchOrder::NewestFirst => command.flag("--tail", &rows),
            SearchOrder::OldestFirst => {
                command.flag("-n", &rows);
                command.flags.extend((!is_filtered).then(|| "--exit-at-end".to_owned()));
            }
        }

        if request.reading.isolation == Isolation::ReadUncommitted {
            command.flag("--isolation", "read-uncommitted");
        }
        let formats = [("--key-as", request.reading.key_format), ("--value-as", request.reading.value_format)];
        for (flag, format) in formats {
            match format {
                ContentFormat::Automatic | ContentFormat::Text | ContentFormat::Bytes => {}
                _ => command.flag(flag, &format.name().to_lowercase()),
            }
        }
        command
    }

    /// Renders the command. `has_decoded` is true if one of the search's filters read a decoded key or value, so that
    /// the command needs `--decode`.
    pub fn render(&self, v: &Visit, has_decoded: bool) -> Html {
        let flags = Vec::from_iter(self.flags.iter().map(String::as_str).chain(has_decoded.then_some("--decode")));
        let english = "The command line has no SQL, so this command may select other records.";
        html! {
            (ui::same(v, &v.console.command_on(&["consume"], &[&self.topic], &flags)))
            @if has_decoded {
                @let english = "For schemas from elsewhere, add `--schema-registry URL` or `--schema FILE`, as the console has them.";
                @let chinese = "如需其他来源的 Schema，请按控制台的设置加上 `--schema-registry URL` 或 `--schema FILE`。";
                p.soft { (ui::message(v.t(english, chinese))) }
            }
            @if !self.is_exact {
                p.soft { (v.t(english, "命令行不支持 SQL，因此该命令选出的记录可能不同。")) }
            }
        }
    }

    fn flag(&mut self, name: &str, value: &str) {
        if value.starts_with('-') {
            self.flags.push(format!("{name}={value}"))
        } else {
            self.flags.extend([name, value].map(str::to_owned))
        }
    }

    /// Adds the flags for partitions, offsets and times.
    fn add_range(&mut self, request: &SearchRequest, range: &SearchRange) {
        let offsets = &range.bounds.offsets;
        let times = &range.bounds.times;
        let has_start = offsets.start > 0 && !request.follows();

        // Leave out partitions with nothing to read, because `consume` refuses a start offset that one of its
        // partitions does not have.
        let read: Vec<_> = range.wanted.iter().filter(|(_, wanted)| !has_start || !wanted.is_empty()).collect();
        let is_subset = !read.is_empty() && read.len() as u64 != range.cursor.partition_count;
        if is_subset {
            self.flag("--partition", &read.iter().map(|(index, _)| index.to_string()).collect::<Vec<_>>().join(","));
        }
        self.is_exact &= !read.is_empty();
        if request.follows() {
            return;
        }

        match read.iter().map(|(_, wanted)| wanted.start).max().filter(|_| has_start) {
            Some(start) => {
                self.is_exact &= read.iter().all(|(_, wanted)| wanted.start == start) && times.start <= 0;
                self.flag("--from", &start.to_string());
            }
            None if times.start > 0 => self.flag("--from", &time::format(times.start)),
            None => {}
        }

        match (offsets.end, times.end) {
            (i64::MAX, i64::MAX) => {}
            (i64::MAX, time) => self.flag("--until", &time::format(time.max(0))),
            (offset, time) => {
                self.is_exact &= time == i64::MAX;
                self.flag("--until", &offset.max(0).to_string());
            }
        }
    }

    /// Adds the flags for the search's filters. Returns true if it added any.
    fn add_filters(&mut self, v: &Visit, request: &SearchRequest) -> bool {
        let before = self.flags.len();
        let filter = request.filter.terms();
        for pattern in &filter.patterns {
            self.flag("--grep", pattern);
            let flags = [(filter.is_literal, "-F"), (filter.ignores_case, "-i")];
            self.flags.extend(flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag.to_owned()));
        }

        let given = |name| Some(v.param(name).to_owned()).filter(|text| !text.is_empty());
        let of_form = [
            given("key").map(ConsumeTerm::Key),
            given("header").map(ConsumeTerm::Header),
            given("field").map(ConsumeTerm::Field),
        ];
        let of_query = request.query.iter().flat_map(|query| query.consume_terms());

        let mut has_key = false;
        for term in of_form.into_iter().filter(Option::is_some).chain(of_query) {
            match term {
                Some(ConsumeTerm::Key(key)) if !has_key => {
                    self.flag("--key", &key);
                    has_key = true;
                }
                Some(ConsumeTerm::Header(header)) => self.flag("--header", &header),
                Some(ConsumeTerm::Field(condition)) => self.flag("--where", &condition),
                Some(ConsumeTerm::Bound) => {}
                Some(ConsumeTerm::Key(_)) | None => self.is_exact = false,
            }
        }
        self.flags.len() > before
    }
}
