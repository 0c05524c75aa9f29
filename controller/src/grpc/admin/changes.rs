//! Serves the history of metadata changes through ListChanges, ListReversibleChanges and Watch, and writes requested
//! changes to the controller's process log and audit trail. Offset resets are added to the history here.

use std::collections::{BTreeMap, VecDeque};

use futures::{StreamExt, TryStreamExt, stream};
use odradek_node::log::audit;
use odradek_proto::admin::{self as proto, Change, ChangeKind, GroupListing, WatchResponse};
use prost::Message;
use tonic::Status;
use tonic::codegen::BoxStream;

use super::group_polls::GroupSubscription;
use super::lists::{chunks, while_in_quorum};
use super::visibility::HistoryView;
use super::{AdminApi, Call};
use crate::history::{ChangeFilter, ChangePage, reversible};

/// The maximum number of one request's changes that are listed in its log line.
const LOGGED_CHANGES_MAX: usize = 4;

pub async fn list(call: Call, request: proto::ListChangesRequest) -> Result<proto::ListChangesResponse, Status> {
    let proto::ListChangesRequest { since_ms, after_offset, requested_only, .. } = request;
    let page = call.api.node.view.changes(ChangeFilter { after_offset, since_ms, requested_only });
    let view = HistoryView { rights: &call.grant.rights, image: &call.api.node.view.image() };
    Ok(proto::ListChangesResponse {
        changes: page.changes().filter_map(|change| view.change(change)).collect(),
        more: page.more,
        complete_since_ms: page.dropped_timestamp_ms,
        metadata_offset: page.last_offset,
    })
}

pub async fn list_reversible(
    call: Call,
    request: proto::ListReversibleChangesRequest,
) -> Result<proto::ListReversibleChangesResponse, Status> {
    let filter = ChangeFilter { after_offset: request.after_offset, since_ms: request.since_ms, ..Default::default() };
    let (page, image) = call.api.node.view.reversible_changes(filter);
    let view = HistoryView { rights: &call.grant.rights, image: &image };
    Ok(proto::ListReversibleChangesResponse {
        changes: page
            .decoded()
            .filter_map(|change| view.reversible(change))
            .map(|change| reversible::compared(change, &image))
            .collect(),
        more: page.more,
        complete_since_ms: page.dropped_timestamp_ms,
        now_ms: call.api.world.timestamp().0,
        metadata_offset: page.last_offset,
    })
}

/// Resets a group's offsets, and records the former offsets in the history, so that the reset can be undone.
pub async fn reset_offsets(
    call: Call,
    request: proto::ResetOffsetsRequest,
) -> Result<proto::ResetOffsetsResponse, Status> {
    let group = request.group().to_owned();
    let image = call.image.clone();
    let note = move |response: &mut proto::ResetOffsetsResponse, offset| {
        let reset = reversible::reset(group, &response.offsets, &image)?;
        response.change_offset = Some(offset);
        Some(proto::GroupReset { is_share: response.is_share, ..reset }.encode_to_vec())
    };
    call.relay_noted(request, Some(Box::new(note))).await
}

/// Waits until an entry after the filter's offset is applied, and returns the page of changes that follow that offset.
async fn next_page(api: &AdminApi, filter: ChangeFilter) -> ChangePage {
    // The wait cannot fail, because `api` keeps the channel's sender alive.
    drop(api.node.view.subscribe().wait_for(|applied| applied.offset > filter.after_offset).await);
    api.node.view.changes(filter)
}

/// Writes the metadata changes that callers requested to the audit trail, and one line per request to the log. Never
/// returns.
pub async fn log_requested(api: &AdminApi) {
    // Skip the entries from before this process started, which are replayed at startup.
    let mut filter = ChangeFilter { after_offset: -1, since_ms: api.world.timestamp().0, requested_only: true };
    loop {
        let page = next_page(api, filter).await;
        filter.after_offset = page.last_offset;
        for changes in Vec::from_iter(page.changes()).chunk_by(|a, b| a.offset == b.offset) {
            let Some(Change { offset, author: Some(author), .. }) = changes.first() else { continue };
            changes.iter().for_each(audit::applied);

            let mut summaries: Vec<_> =
                changes.iter().take(LOGGED_CHANGES_MAX).map(|change| change.summary.clone()).collect();
            if changes.len() > LOGGED_CHANGES_MAX {
                summaries.push(format!("{} more in `odradek changes`", changes.len() - LOGGED_CHANGES_MAX));
            }
            tracing::info!(
                event = "metadata.changed", change = %summaries.join("; "), user = %author.user, client_id = %author.client_id,
                address = %author.address, tool = %author.tool, offset, "a request changed the metadata"
            );
        }
    }
}

pub async fn watch(mut call: Call, request: proto::WatchRequest) -> Result<BoxStream<WatchResponse>, Status> {
    call.catch_up(None).await?;
    let present = call.image.offset();
    let start = request.after_offset.unwrap_or(present);
    if start > present {
        return Err(Status::out_of_range(format!(
            "the metadata log ends at offset {present}; read the state, and watch from its offset"
        )));
    }

    let api = call.api.clone();
    let changes = stream::try_unfold(
        (api.clone(), call.grant.rights.clone(), start),
        move |(api, rights, after_offset)| async move {
            let page = next_page(&api, ChangeFilter { after_offset, ..Default::default() }).await;
            if page.dropped_offset > after_offset {
                let message = format!(
                    "changes up to offset {} are no longer kept; read the state, and watch from its offset",
                    page.dropped_offset
                );
                return Err(Status::out_of_range(message));
            }
            // Authorize against the current ACLs, so that a revoked permission takes effect in a running stream.
            let view = HistoryView { rights: &rights, image: &api.node.view.image() };
            let changes = page.changes().filter(|change| is_selected(&request, change));
            let changes = changes.filter_map(|change| view.change(change)).collect();
            Ok(Some((
                WatchResponse { changes, metadata_offset: page.last_offset, ..Default::default() },
                (api, rights, page.last_offset),
            )))
        },
    );

    let watcher = (request.groups || selects_all(&request)).then(|| GroupWatcher {
        lists: api.group_polls.subscribe(&api.world, call.relay()),
        known: BTreeMap::new(),
        is_synced: false,
        unsent: VecDeque::new(),
    });
    let groups = stream::unfold(watcher, |mut watcher| async { Some((Ok(watcher.as_mut()?.next().await?), watcher)) });

    // Every response, including those about groups, carries the latest metadata offset that the stream has reached.
    let mut reached = start;
    let responses =
        stream::iter([Ok(WatchResponse::default())]).chain(stream::select(changes, groups)).map_ok(move |response| {
            reached = reached.max(response.metadata_offset);
            WatchResponse { metadata_offset: reached, ..response }
        });
    Ok(while_in_quorum(api, Box::pin(responses)))
}

fn selects_all(request: &proto::WatchRequest) -> bool {
    !(request.topics || request.brokers || request.groups)
}

fn is_selected(request: &proto::WatchRequest, change: &Change) -> bool {
    selects_all(request)
        || request.topics && (change.kind() == ChangeKind::PartitionsChanged || change.resource.starts_with("topic/"))
        || request.brokers && change.resource.starts_with("broker")
        || request.groups && change.resource.starts_with("group/")
}

/// Reports how the brokers' groups differ from what a Watch stream has already sent.
struct GroupWatcher {
    lists: GroupSubscription,
    known: BTreeMap<String, GroupListing>,
    is_synced: bool,
    unsent: VecDeque<WatchResponse>,
}

impl GroupWatcher {
    async fn next(&mut self) -> Option<WatchResponse> {
        while self.unsent.is_empty() {
            let listed = self.lists.changed().await?;
            self.compare(&listed);
        }
        self.unsent.pop_front()
    }

    fn compare(&mut self, listed: &proto::ListGroupsResponse) {
        let mut missing = std::mem::take(&mut self.known);
        let changed =
            listed.groups.iter().filter(|group| missing.remove(&group.group).as_ref() != Some(group)).cloned();
        self.unsent.extend(chunks(changed).map(|groups| WatchResponse { groups, ..Default::default() }));
        self.known.extend(listed.groups.iter().map(|group| (group.group.clone(), group.clone())));
        if listed.failures.is_empty() {
            self.unsent.extend(
                chunks(missing.into_keys())
                    .map(|deleted_groups| WatchResponse { deleted_groups, ..Default::default() }),
            );
            self.unsent.push_back(WatchResponse { groups_synced: !self.is_synced, ..Default::default() });
            self.is_synced = true;
        } else {
            // A coordinator did not respond, so the groups that are missing from the list may still exist.
            self.known.append(&mut missing);
        }
        self.unsent.retain(|response| *response != WatchResponse::default());
    }
}
