//! The live pages, which show the cluster's current state. Each displays the age of its data, and `console.js` reloads
//! it periodically.

use crate::prelude::*;
use crate::watch::ClusterPart::{self, *};
use crate::watch::NODE_PARTS;

/// The path of each live page, with the parts of the snapshot on which its headline is based. If there are none, the
/// page's age is counted from the request.
const LIVE_PAGES: [(&str, &[ClusterPart]); 18] = [
    ("/", &[Metadata, Brokers, Quorum, Disks, Groups]),
    ("/topics", &NODE_PARTS),
    ("/topics/topic", &[Brokers, Quorum]),
    ("/groups", &[Groups]),
    ("/groups/group", &[]),
    ("/transactions", &[Transactions]),
    ("/transactions/transaction", &[]),
    ("/transactions/producers", &[]),
    ("/cluster", &[Brokers, Quorum]),
    ("/cluster/broker", &[Brokers, Quorum]),
    ("/cluster/moves", &[]),
    ("/cluster/balance", &[]),
    ("/cluster/configs", &[]),
    ("/mirrors", &[]),
    ("/alarms", &[Metadata, Brokers, Quorum, Disks, Groups]),
    ("/alarms/rule", &[Metadata, Brokers, Quorum, Disks, Groups]),
    ("/alarms/history", &[]),
    ("/timeline", &[]),
];

/// Renders the age of the page's oldest data, which the script keeps counting up. Returns `None` for a page that is not
/// reloaded automatically.
pub(super) fn age(v: &Visit, page: &Page) -> Option<Html> {
    let (_, parts) = LIVE_PAGES.iter().find(|(path, _)| *path == v.input.url.path())?;
    // Keep reloading after a 503, because the cluster may come back.
    if v.is_post() || v.is_guest() || ![200, 503].contains(&page.status) {
        return None;
    }

    let snapshot = v.console.watcher.snapshot();
    let read_ms = snapshot.oldest_reading(parts).map_or(v.now_ms, |read_ms| read_ms.min(v.now_ms));
    let age_s = (v.console.now_ms() - read_ms).max(0) / 1000;
    let is_unread = !parts.is_empty() && snapshot.oldest_reading(parts).is_none();
    let span = html! { span data-age=(age_s) data-units=(v.t("s min h", "秒 分钟 小时")) { (v.span(age_s * 1000)) } };
    Some(html! {
        @if is_unread { (v.t("nothing read yet", "尚未读取")) } @else { (say!(v, { "read " (span) " ago" }, { (span) "前读取" })) }
    })
}
