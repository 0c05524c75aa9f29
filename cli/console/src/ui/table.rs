//! A table widget that is sorted and paginated through links. Only the rows of the current page are rendered.

use std::cmp::Ordering;

use crate::prelude::*;

const PAGE_SIZE: usize = 100;

/// A function that sorts rows, in descending order if its flag is `true`.
type RowSorter<'a, T> = Box<dyn Fn(&mut Vec<&'a T>, bool) + 'a>;

struct TableColumn<'a, T> {
    head: Html,
    class: Option<&'static str>,
    cell: Box<dyn Fn(&'a T) -> Html + 'a>,
    sorter: Option<(&'static str, RowSorter<'a, T>)>,
}

pub struct Table<'a, T> {
    visit: &'a Visit,
    label: String,
    rows: Vec<&'a T>,
    columns: Vec<TableColumn<'a, T>>,
    default_sort: &'a str,
    page_size: usize,
    prefix: &'a str,
    empty: Option<Html>,
}

impl<'a, T> Table<'a, T> {
    /// Creates a table without columns. `label` names it for screen readers.
    pub fn new(visit: &'a Visit, label: impl Into<String>, rows: impl IntoIterator<Item = &'a T>) -> Self {
        Self {
            visit,
            label: label.into(),
            rows: rows.into_iter().collect(),
            columns: Vec::new(),
            default_sort: "",
            page_size: PAGE_SIZE,
            prefix: "",
            empty: None,
        }
    }

    pub fn text<C: ToHtml>(self, head: impl ToHtml, cell: impl Fn(&'a T) -> C + 'a) -> Self {
        self.column(None, head, cell)
    }

    /// Adds a right-aligned column, which sorts in descending order by default.
    pub fn number<C: ToHtml>(self, head: impl ToHtml, cell: impl Fn(&'a T) -> C + 'a) -> Self {
        self.column(Some("num"), head, cell)
    }

    /// Adds a column whose text wraps.
    pub fn prose<C: ToHtml>(self, head: impl ToHtml, cell: impl Fn(&'a T) -> C + 'a) -> Self {
        self.column(Some("text"), head, cell)
    }

    /// Makes the most recently added column sortable by `key`. `name` identifies it in the `sort` query parameter.
    pub fn sort<K: PartialOrd>(mut self, name: &'static str, key: impl Fn(&'a T) -> K + 'a) -> Self {
        if let Some(column) = self.columns.last_mut() {
            column.sorter = Some((name, Box::new(move |rows, is_descending| sort_rows(rows, &key, is_descending))));
        }
        self
    }

    /// Sets the column that sorts the table until the user chooses another.
    pub fn sorted(self, name: &'a str) -> Self {
        Self { default_sort: name, ..self }
    }

    pub fn page_size(self, rows: usize) -> Self {
        Self { page_size: rows.max(1), ..self }
    }

    /// Sets a prefix for this table's query parameters, to distinguish them from those of other tables on the page.
    pub fn prefix(self, prefix: &'a str) -> Self {
        Self { prefix, ..self }
    }

    /// Sets the text to show instead of the table if there are no rows.
    pub fn empty(self, text: impl ToHtml) -> Self {
        Self { empty: Some(text.to_html()), ..self }
    }

    pub fn render(mut self) -> Html {
        let v = self.visit;
        if self.rows.is_empty() {
            return html! { p.empty { (self.empty.unwrap_or_else(|| v.t("None.", "无。").to_html())) } };
        }

        let order = self.order();
        if let Some((position, is_descending)) = order
            && let Some((_, sorter)) = &self.columns[position].sorter
        {
            sorter(&mut self.rows, is_descending);
        }

        let pages = self.rows.len().div_ceil(self.page_size);
        let page = v.param(&self.parameter("page")).parse().unwrap_or(1_usize).clamp(1, pages);
        let shown = self.rows.chunks(self.page_size).nth(page - 1).unwrap_or_default();
        let table = html! {
            table {
                thead { tr {
                    @for (position, column) in self.columns.iter().enumerate() {
                        (self.head(column, order.filter(|order| order.0 == position).map(|order| order.1)))
                    }
                } }
                tbody {
                    @for row in shown {
                        tr { @for column in &self.columns { td class=[column.class] { ((column.cell)(row)) } } }
                    }
                }
            }
        };
        html! { (ui::scroll(&self.label, table)) (pager(v, &self.parameter("page"), page, self.page_size, self.rows.len())) }
    }

    /// Renders only the first `rows` rows and the number of the rest. Used in previews, which cannot be paginated.
    pub fn render_first(mut self, rows: usize) -> Html {
        let v = self.visit;
        let more = self.rows.len().saturating_sub(rows);
        self.rows.truncate(rows);
        html! { (self.render()) @if more > 0 { p.soft { (tr!(v, "and {more} more", "及另外 {more} 个")) } } }
    }

    fn column<C: ToHtml>(
        mut self,
        class: Option<&'static str>,
        head: impl ToHtml,
        cell: impl Fn(&'a T) -> C + 'a,
    ) -> Self {
        let cell = Box::new(move |row| cell(row).to_html());
        self.columns.push(TableColumn { head: head.to_html(), class, cell, sorter: None });
        self
    }

    fn parameter(&self, name: &str) -> String {
        if self.prefix.is_empty() { name.to_owned() } else { format!("{}-{name}", self.prefix) }
    }

    /// Returns the index of the column to sort by, and whether the order is descending.
    fn order(&self) -> Option<(usize, bool)> {
        let named = |name| self.columns.iter().position(|column| column.sorter.as_ref().is_some_and(|by| by.0 == name));
        let position = named(self.visit.param(&self.parameter("sort"))).or_else(|| named(self.default_sort))?;
        Some(match self.visit.param(&self.parameter("order")) {
            "asc" => (position, false),
            "desc" => (position, true),
            _ => (position, self.columns[position].class == Some("num")),
        })
    }

    /// Renders a column's header. `is_descending` is `None` unless the table is sorted by this column.
    fn head(&self, column: &TableColumn<'a, T>, is_descending: Option<bool>) -> Html {
        let link = column.sorter.as_ref().map(|(name, _)| {
            let order = is_descending.map(|is_descending| if is_descending { "asc" } else { "desc" });
            let url = self.visit.url().without(&self.parameter("page"));
            url.with(&self.parameter("sort"), name).with_some(&self.parameter("order"), order)
        });
        let sort = is_descending.map(|is_descending| if is_descending { "descending" } else { "ascending" });
        html! {
            @if column.head.clone().into_string().is_empty() {
                td {}
            } @else {
                th scope="col" class=[column.class] aria-sort=[sort] {
                    @if let Some(link) = link { a href=(link) { (column.head) } } @else { (column.head) }
                }
            }
        }
    }
}

/// Renders the pagination links for a list of `rows` rows, or nothing if it fits on one page. `parameter` is the query
/// parameter that holds the page number, which starts at 1.
pub fn pager(v: &Visit, parameter: &str, page: usize, page_size: usize, rows: usize) -> Html {
    let pages = rows.div_ceil(page_size);
    let [first, last, all] =
        [(page - 1) * page_size + 1, rows.min(page * page_size), rows].map(|number| v.number(number));
    let link = |page: usize, text: &str| html! { a href=(v.url().with(parameter, page)) { (text) } };
    html! {
        @if pages > 1 {
            p.pager {
                span { (tr!(v, "{first} to {last} of {all}", "第 {first} 至 {last} 项，共 {all} 项")) }
                @if page > 2 { (link(1, v.t("First", "首页"))) }
                @if page > 1 { (link(page - 1, v.t("Previous", "上一页"))) }
                @if page < pages { (link(page + 1, v.t("Next", "下一页"))) }
                @if page + 1 < pages { (link(pages, v.t("Last", "末页"))) }
            }
        }
    }
}

/// Sorts rows stably by `key`. An incomparable key, such as NaN, counts as the smallest.
fn sort_rows<'a, T, K: PartialOrd>(rows: &mut Vec<&'a T>, key: impl Fn(&'a T) -> K, is_descending: bool) {
    let ordered = |row| Some(key(row)).filter(|key| key.partial_cmp(key).is_some());
    let mut keyed: Vec<_> = rows.iter().map(|row| (ordered(*row), *row)).collect();
    keyed.sort_by(|(one, _), (other, _)| {
        let order = one.partial_cmp(other).unwrap_or(Ordering::Equal);
        if is_descending { order.reverse() } else { order }
    });
    *rows = keyed.into_iter().map(|(_, row)| row).collect();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sorting_is_stable_and_survives_nan() {
        let values = [('a', 2.0), ('b', f64::NAN), ('c', 3.0), ('d', 2.0)];
        for (is_descending, expected) in [(false, "badc"), (true, "cadb")] {
            let mut rows = values.iter().collect();
            sort_rows(&mut rows, |row| row.1, is_descending);
            assert_eq!(rows.iter().map(|row| row.0).collect::<String>(), expected);
        }
    }
}
