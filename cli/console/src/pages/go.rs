//! The "Go to" search box. It finds topics and groups by a part of their name, and brokers by their ID or a part of
//! their address. It opens the only match or the only exact match, and otherwise lists the matches.

use crate::prelude::*;
use crate::watch::ClusterSnapshot;

/// The maximum number of matching topics, or groups, in the search results. A link leads to the full list.
const SHOWN_MAX: usize = 20;
/// The longest search text, which is the longest possible group name.
const QUERY_BYTES_MAX: usize = i16::MAX as usize;

pub fn routes(routes: &mut Routes) {
    routes.page("/go", go);
}

/// The topic names, or group names, that contain the search text, best match first.
struct NameMatches<'a>(Vec<&'a str>);

impl<'a> NameMatches<'a> {
    fn find(text: &str, names: impl Iterator<Item = &'a str>) -> Self {
        let wanted = text.to_lowercase();
        let ranked =
            names.filter_map(|name| Some((name != text, name.to_lowercase().find(&wanted)?, name.len(), name)));
        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_unstable();
        Self(ranked.into_iter().map(|(.., name)| name).collect())
    }

    fn section(&self, v: &Visit, title: &str, all: Url, link: fn(&str) -> Html) -> Html {
        let count = v.number(self.0.len());
        let more =
            html! { @if self.0.len() > SHOWN_MAX { a href=(all) { (tr!(v, "All {count}", "全部 {count} 个")) } } };
        let list = html! { ul.found { @for name in self.0.iter().take(SHOWN_MAX) { li { (link(name)) } } } };
        html! { @if !self.0.is_empty() { (ui::section(title, more, list)) } }
    }
}

async fn go(v: &Visit) -> PageResult<Reply> {
    let text = v.param("q").trim();
    if text.is_empty() || text.len() > QUERY_BYTES_MAX {
        let english = "Type a part of the name of a topic or group, or a broker's id or host.";
        return Err(PageError::invalid(v.t(english, "请输入主题或消费组名称的一部分，或 Broker 的 ID 或主机名。")));
    }

    let snapshot = v.console.watcher.ready().await;
    let topics = NameMatches::find(text, snapshot.topics.iter().map(|topic| topic.name.as_str()));
    let groups = NameMatches::find(text, snapshot.groups.iter().map(|group| group.name.as_str()));
    let id = text.to_lowercase().trim_start_matches("broker").trim_start_matches([' ', '-', '/']).parse::<i32>().ok();
    let brokers = snapshot.brokers.iter().filter(|one| id.map_or(one.address.contains(text), |id| id == one.id));
    let brokers: Vec<_> = brokers.collect();

    let count = topics.0.len() + groups.0.len() + brokers.len();
    let is_meant = |name: &&&str| count == 1 || **name == text;
    let meant: Vec<Url> = (topics.0.first().filter(is_meant).map(|name| links::topic(name)).into_iter())
        .chain(groups.0.first().filter(is_meant).map(|name| links::group(name)))
        .chain(brokers.first().filter(|_| count == 1 || id.is_some()).map(|one| links::broker(one.id)))
        .collect();
    if let [only] = &meant[..] {
        return Ok(Reply::redirect(only.clone()));
    }

    if count == 0 {
        return Ok(nothing(v, text, &snapshot).into());
    }

    let count = v.counted(count, "name contains|names contain", "个名称包含");
    let shown = ui::name(text);
    let page = Page::new(v.t("Go to", "转到"), html! { (count) " " (shown) }).body(html! {
        (topics.section(v, v.t("Topics", "主题"), links::topics().with("q", text), ui::topic))
        (groups.section(v, v.t("Groups", "消费组"), links::groups().with("q", text), ui::group))
        @if !brokers.is_empty() {
            (ui::section(v.t("Brokers", "Broker"), "", html! {
                ul.found { @for one in &brokers { li { (ui::broker(one.id)) " " span.soft { (ui::text(&one.address)) } } } }
            }))
        }
    });
    Ok(page.into())
}

fn nothing(v: &Visit, text: &str, snapshot: &ClusterSnapshot) -> Page {
    let shown = ui::name(text);
    let headline =
        say!(v, { "No topic, group or broker matches " (shown) }, { "没有与 " (shown) " 匹配的主题、消费组或 Broker" });
    let names = snapshot.topics.iter().map(|topic| &topic.name).chain(snapshot.groups.iter().map(|group| &group.name));
    let near = odradek_client::text::names::near_misses(text, names);
    let link = |name: &str| if snapshot.topic(name).is_some() { ui::topic(name) } else { ui::group(name) };
    Page::new(v.t("Go to", "转到"), headline).body(html! {
        @if let Some(outage) = snapshot.outage() {
            (ui::notice(Tone::Warn, html! {
                (v.t("The cluster does not respond, so names may be missing. ", "集群没有响应，名称可能不完整。"))
                (ui::message(&outage.message))
            }))
        }
        @if !near.is_empty() {
            (ui::section(v.t("Similar names", "相近的名称"), "", html! { ul.found { @for name in &near { li { (link(name)) } } } }))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_closest_name_comes_first() {
        let names = ["eu-orders", "ORDERS", "clicks", "orders-dlq", "orders"];
        assert_eq!(NameMatches::find("orders", names.into_iter()).0, ["orders", "ORDERS", "orders-dlq", "eu-orders"]);
    }
}
