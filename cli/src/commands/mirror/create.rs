//! `odradek mirror create`, and the flags that specify a mirror's source cluster.

use odradek_client::error::ClientError;
use odradek_client::mirror_source::SourceSettingsFile;
use odradek_client::target;
use odradek_operations::insight::lag::command;
use odradek_proto::admin::{
    CreateMirrorRequest, CreateMirrorResponse, MirrorSourceSettings, PlannedMirrorTopic, SourceGrant,
};
use odradek_terminal::output::{self, OutputFormat, Page, Table, counted, quote};

use super::{Context, SEE_NOTES, call, check_skipped, extent, json, remarks};
use crate::args::mirror::{NewMirrorArgs, SourceFlags};

pub struct SourceInput {
    /// The source cluster's addresses from `--source`.
    pub addresses: Option<Vec<String>>,
    /// The value of `bootstrap.servers` in the file of `--source-config`.
    pub bootstrap: Option<String>,
    pub settings: Option<MirrorSourceSettings>,
}

impl SourceInput {
    /// Parses `--source` and reads the file of `--source-config`, printing any warnings about that file.
    pub fn read(context: &Context, flags: SourceFlags) -> Result<Self, ClientError> {
        let addresses = flags.source.map(|text| addresses(&text, "--source")).transpose()?;
        let Some(path) = flags.source_config else { return Ok(Self { addresses, bootstrap: None, settings: None }) };
        let file = SourceSettingsFile::read(&*context.world.fs, &path, &|name| std::env::var(name).ok())?;
        file.notes.iter().for_each(|note| output::note(&format!("warning: {note}")));
        Ok(Self { addresses, bootstrap: file.bootstrap, settings: Some(MirrorSourceSettings { packed: file.packed }) })
    }
}

fn addresses(text: &str, origin: &str) -> Result<Vec<String>, ClientError> {
    Ok(target::parse(text, origin)?.iter().map(ToString::to_string).collect())
}

pub fn request(context: &Context, args: NewMirrorArgs) -> Result<CreateMirrorRequest, ClientError> {
    let source = SourceInput::read(context, args.source)?;
    let source_addresses = match (source.addresses, source.bootstrap) {
        (Some(addresses), _) => addresses,
        (None, Some(text)) => addresses(&text, "bootstrap.servers of --source-config")?,
        (None, None) => return Err(ClientError::usage("name the cluster to copy from with --source HOST:PORT")),
    };
    Ok(CreateMirrorRequest {
        name: args.name,
        source_addresses,
        source_settings: source.settings,
        topics: args.topics,
        excluded_topics: args.exclude_topics,
        groups: if args.no_groups { Vec::new() } else { args.groups },
        copies_acls: !args.no_acls,
        copies_quotas: !args.no_quotas,
        allows_unprotected: args.allow_unprotected,
        throttle_bytes_per_second: args.throttle.0.unwrap_or(0),
        ..Default::default()
    })
}

pub async fn create(context: &Context, args: NewMirrorArgs, is_dry_run: bool) -> Result<(), ClientError> {
    let request = CreateMirrorRequest { validate_only: is_dry_run, ..request(context, args)? };
    let name = request.name.clone();
    let plan = call(context, &name, request).await?;
    let page = if is_dry_run {
        preview(&name, &plan, context.output)
    } else {
        Page::of(format!("mirror {name} copies {}", summary(&plan)))
            .fields(remarks("note", &plan.notes))
            .line(format!("`{}` shows the progress.", command("mirror status", &name)))
    };
    json::print::<CreateMirrorRequest>(context, &plan, Some(!is_dry_run), page)?;
    if is_dry_run { Ok(()) } else { check_skipped(&plan.skipped_topics, SEE_NOTES) }
}

fn summary(plan: &CreateMirrorResponse) -> String {
    let partitions = plan.topics.iter().map(|topic| topic.partitions).fold(0, i32::saturating_add);
    let size = plan.topics.iter().try_fold(0, |sum: u64, topic| sum.checked_add(size_of(topic)?));
    let about = if plan.topics.iter().any(is_estimated) { "about " } else { "" };
    let mut parts = vec![extent(plan.topics.len(), partitions)];
    parts.extend(size.map(|size| format!("{about}{}", output::bytes(size))));
    for (count, noun) in [(plan.group_count, "group"), (plan.acl_count, "ACL"), (plan.quota_count, "quota")] {
        parts.extend(count.filter(|count| *count > 0).map(|count| counted(count as usize, noun)));
    }
    format!("{} from cluster {}", parts.join(", "), plan.source_cluster_id)
}

fn preview(name: &str, plan: &CreateMirrorResponse, format: OutputFormat) -> Page {
    let rows = plan.topics.iter().map(|topic| {
        let size = size_of(topic).map(|bytes| format.bytes(bytes));
        [topic.name.clone(), topic.partitions.to_string(), output::number(size)]
    });
    Page::of(format!("mirror {name} would copy {}", summary(plan)))
        .table(Table::new(&["TOPIC", "PARTITIONS", "SIZE"], rows).if_empty("No topic would be copied at present."))
        .fields(tiered_note(&plan.topics))
        .fields(remarks("note", &plan.notes))
        .line("A source with ACLs must allow this, with `kafka-acls.sh --add --allow-principal User:NAME`:")
        .lines(plan.grants.iter().map(grant_line))
        .line("Nothing is created yet. Repeat without --dry-run.")
}

/// Returns the bytes that the mirror would copy for a topic, including its records in tiered storage. Returns `None` if
/// either the local or the tiered size is unknown.
fn size_of(topic: &PlannedMirrorTopic) -> Option<u64> {
    topic.bytes?.checked_add(topic.tiered_bytes?)?.try_into().ok()
}

fn is_estimated(topic: &PlannedMirrorTopic) -> bool {
    topic.tiered_offsets() > 0
}

fn tiered_note(topics: &[PlannedMirrorTopic]) -> Option<(&'static str, String)> {
    let tiered = Vec::from_iter(topics.iter().filter(|topic| is_estimated(topic)));
    let offsets = tiered.iter().map(|topic| topic.tiered_offsets()).reduce(i64::saturating_add)?;
    let names = output::some_of(tiered.iter().map(|topic| &topic.name));
    let offsets = counted(offsets as usize, "offset");
    Some(("note", format!("the source has {offsets} of {names} in tiered storage alone; their size is an estimate")))
}

fn grant_line(grant: &SourceGrant) -> String {
    let mut flags = vec![format!("--{}", grant.resource_type)];
    flags.extend((!grant.resource_name.is_empty()).then(|| quote(&grant.resource_name)));
    flags.extend(grant.is_prefix.then(|| "--resource-pattern-type prefixed".to_owned()));
    flags.extend(grant.operations.iter().map(|operation| format!("--operation {operation}")));
    format!("  `{}` for {}", flags.join(" "), grant.purpose)
}
