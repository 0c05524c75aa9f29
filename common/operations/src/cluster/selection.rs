//! Resolves names and wildcard patterns to topics and groups.

use std::collections::{BTreeMap, BTreeSet};

use odradek_client::admin::PAGE;
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::text::names::{NamePattern, is_pattern};
use odradek_proto::admin::{ListGroupsRequest, ListTopicsRequest, TopicListing};

use crate::cluster::ClusterAdmin;

/// Lists all topics, sorted by name.
pub async fn all_topics(admin: &mut ClusterAdmin, include_internal: bool) -> Result<Vec<TopicListing>, ClientError> {
    let mut found = Vec::<TopicListing>::new();
    let mut more = true;
    while more {
        let after = found.last().map(|last| last.name.clone()).unwrap_or_default();
        let page = admin
            .call("topics", ListTopicsRequest { include_internal, limit: PAGE as i32, after, ..Default::default() })
            .await?;
        more = page.more;
        found.extend(page.topics);
    }
    Ok(found)
}

pub struct TopicSelection {
    /// The matching topics, sorted by name and without duplicates.
    pub topics: Vec<TopicListing>,
    /// The names and patterns that matched no topic.
    pub unmatched: Vec<String>,
}

impl TopicSelection {
    /// Resolves the names and patterns in `typed`. Patterns match internal topics only if `with_internal` is set.
    pub async fn read(admin: &mut ClusterAdmin, typed: &[String], with_internal: bool) -> Result<Self, ClientError> {
        let all = all_topics(admin, true).await?;
        let by_name: BTreeMap<&String, &TopicListing> = all.iter().map(|topic| (&topic.name, topic)).collect();
        let mut chosen = BTreeMap::new();
        let mut unmatched = Vec::new();
        for text in typed {
            let found: Vec<&TopicListing> = match NamePattern::parse(text)? {
                Some(pattern) => all
                    .iter()
                    .filter(|topic| (with_internal || !topic.internal) && pattern.matches(&topic.name))
                    .collect(),
                None => by_name.get(text).copied().into_iter().collect(),
            };
            unmatched.extend(found.is_empty().then(|| text.clone()));
            chosen.extend(found.into_iter().map(|topic| (&topic.name, topic)));
        }
        Ok(Self { topics: chosen.into_values().cloned().collect(), unmatched })
    }

    /// Returns the topics, or fails if any name or pattern matched none.
    pub fn complete(self) -> Result<Vec<TopicListing>, ClientError> {
        match self.unmatched.first() {
            None => Ok(self.topics),
            Some(text) if is_pattern(text) => Err(no_match("topic", text)),
            Some(name) => Err(ClientError::no_topic(name)),
        }
    }
}

/// Expands patterns to the names of the matching topics. Sends no request if there is no pattern.
pub async fn topic_names(admin: &mut ClusterAdmin, typed: Vec<String>) -> Result<Vec<String>, ClientError> {
    if !typed.iter().any(|text| is_pattern(text)) {
        return Ok(without_repeats(&typed));
    }
    Ok(TopicSelection::read(admin, &typed, false).await?.complete()?.into_iter().map(|topic| topic.name).collect())
}

pub async fn all_groups(admin: &mut ClusterAdmin) -> Result<Vec<String>, ClientError> {
    let listed = admin.call("groups", ListGroupsRequest::default()).await?;
    super::groups::check_complete("some groups are missing", &listed.failures)?;
    Ok(listed.groups.into_iter().map(|group| group.group).collect())
}

/// Expands patterns to the names of the matching groups. A group name may itself contain `*`, and an exact match then
/// selects only that group.
pub async fn group_names(admin: &mut ClusterAdmin, typed: &[String]) -> Result<Vec<String>, ClientError> {
    if !typed.iter().any(|text| is_pattern(text)) {
        return Ok(without_repeats(typed));
    }
    let all = BTreeSet::from_iter(all_groups(admin).await?);
    let mut chosen = BTreeSet::new();
    for text in typed {
        match if all.contains(text) { None } else { NamePattern::parse(text)? } {
            Some(pattern) if !all.iter().any(|group| pattern.matches(group)) => return Err(no_match("group", text)),
            Some(pattern) => chosen.extend(all.iter().filter(|group| pattern.matches(group))),
            None => chosen.extend([text]),
        }
    }
    Ok(chosen.into_iter().cloned().collect())
}

/// Keeps the first of equal names, because a command such as a shift of offsets would otherwise act twice.
fn without_repeats(names: &[String]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    names.iter().filter(|name| seen.insert(*name)).cloned().collect()
}

fn no_match(noun: &str, pattern: &str) -> ClientError {
    ClientError::new(
        ErrorKind::NotFound,
        format!(
            "no {noun} matches {pattern} (* is any text, ? one character, a dot only a dot); `odradek {noun} list` shows all"
        ),
    )
}
