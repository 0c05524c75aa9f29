//! Reads declarations from files, in Odradek's format or as Strimzi `KafkaTopic` resources, and validates each of them
//! without a cluster.
//!
//! An error aborts only its own entry, or its file if the YAML is invalid, so one run reports errors in all files.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use odradek_client::access::rights::{self, AccessInputError, AclRights, ResourcePattern};
use odradek_client::error::ClientError;
use odradek_client::text::input::read_stream;
use odradek_client::text::names::{near_misses, suggestion};
use odradek_client::text::quote;
use odradek_client::text::units::config_value;
use odradek_common::config::{ConfigType, topic_definition, topic_definitions};
use odradek_common::security::{AclPermission, PatternKind, QuotaKey, Resource, ResourceKind};
use odradek_common::topic_name;
use odradek_metadata::quota_entity::{self, CLIENT_ID, IP, USER};

use super::yaml::{self, LineMistake, YamlNode};
use super::{ApplyError, Declarations, DeclaredTopic, FilePosition};
use crate::cluster::configs::ConfigOwnerKind;
use crate::cluster::configs::changes::set_or_delete;
use crate::cluster::configs::effect::ineffective;
use crate::cluster::quotas;
use crate::cluster::topics::changes::internal_contents;

const FILE_BYTES_MAX: u64 = 64 << 20;
/// The number of mistakes after which reading stops.
const MISTAKES_MAX: usize = 10_000;
/// The most ACLs that the files may declare, besides one for every four of their bytes. One entry expands to every
/// combination of its resources, operations and hosts.
const ACLS_MAX: usize = 200_000;
const TOPIC_NAME_RULE: &str = "1 to 249 of the characters a-z, A-Z, 0-9, dot, underscore and hyphen";
const SURROUNDING_SPACES: &str = "remove the spaces around the name";
/// The key that disables the checks for likely typos in an entry's principal, user name or client ID.
pub(super) const EXACT_NAMES: &str = "exact-names";
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];
const SECTIONS: [&str; 4] = ["topics", "acls", "quotas", "cluster-id"];
const STRIMZI_TOPIC: &str = "KafkaTopic";
const SPEC_KEYS: [&str; 4] = ["topicName", "partitions", "replicas", "config"];
/// The fields of Kubernetes' `ObjectMeta`.
const METADATA_KEYS: &str = "name namespace labels annotations generateName uid resourceVersion generation selfLink \
    creationTimestamp deletionTimestamp deletionGracePeriodSeconds finalizers ownerReferences managedFields clusterName";
const PATCH_KEYS: &str =
    "patches patchesJson6902 patchesStrategicMerge replacements components transformers namePrefix nameSuffix";
/// The topic configs that Kafka 4.0 has removed, each with its remedy.
const REMOVED_CONFIGS: [(&str, &str); 3] = [
    ("message.format.version", "delete it, because all records are written in format v2"),
    ("message.downconversion.enable", "delete it, because records are never converted to an older format"),
    ("message.timestamp.difference.max.ms", "use message.timestamp.before.max.ms and message.timestamp.after.max.ms"),
];
/// The keys under which an ACL entry lists its resources, with their resource types.
pub(super) const RESOURCE_KEYS: [(&str, ResourceKind); 5] = [
    ("topics", ResourceKind::Topic),
    ("groups", ResourceKind::Group),
    ("transactional-ids", ResourceKind::TransactionalId),
    ("delegation-tokens", ResourceKind::DelegationToken),
    ("user-principals", ResourceKind::User),
];

#[derive(Default)]
pub(super) struct DeclarationReader {
    declared: Declarations,
    mistakes: Vec<ClientError>,
    /// The name of the file that is being read.
    file: Arc<str>,
    visited: BTreeSet<PathBuf>,
    has_document: bool,
    bytes_read: usize,
}

impl Declarations {
    /// Reads files, directories with their subdirectories, and standard input for `-`.
    pub fn read(paths: &[PathBuf]) -> Result<Self, ApplyError> {
        let mut reader = DeclarationReader::default();
        for path in paths {
            if reader.add_path(path) == 0 {
                reader
                    .mistakes
                    .push(ClientError::usage(format!("{} has no .yaml, .yml or .json file", path.display())));
            }
        }
        reader.finish()
    }

    /// Returns the first reason for which this text would be refused as a file.
    pub fn problem_in(name: &str, text: &str) -> Option<String> {
        if text.len() as u64 > FILE_BYTES_MAX {
            return Some(format!("{name} has more than {FILE_BYTES_MAX} bytes"));
        }
        let mut reader = DeclarationReader::default();
        reader.add_text(name, text);
        reader.mistakes.into_iter().next().map(|mistake| mistake.message)
    }

    /// Returns where the topic is declared, if its declaration does not specify this number of partitions.
    pub fn with_other_partitions(&self, name: &str, partitions: i32) -> Option<&FilePosition> {
        self.topics.get(name).filter(|topic| topic.partitions != Some(partitions)).map(|topic| &topic.at)
    }
}

impl DeclarationReader {
    /// Reads a file or directory, and returns the number of files found. A path that was already visited or cannot be
    /// read counts as one.
    fn add_path(&mut self, path: &Path) -> usize {
        // A file may be given twice, and symbolic links may form a cycle.
        if !self.visited.insert(path.canonicalize().unwrap_or_else(|_| path.to_owned())) {
            return 1;
        }
        let is_input = path == Path::new("-");
        let name = if is_input { "standard input".into() } else { path.to_string_lossy() };
        let read = if path.is_dir() && !is_input {
            // A git submodule that was not checked out is an empty directory, except perhaps for `.git`.
            if path
                .read_dir()
                .is_ok_and(|mut entries| entries.all(|entry| entry.is_ok_and(|one| one.file_name() == ".git")))
            {
                self.declared.gap = Some(format!("the directory {name} is empty"));
            }
            files_in(path).map(|paths| paths.iter().map(|path| self.add_path(path)).sum::<usize>())
        } else {
            read_stream(path, FILE_BYTES_MAX).map(|text| self.add_text(&name, &text)).map(|()| 1)
        };
        read.unwrap_or_else(|error| {
            self.mistakes.push(ClientError::usage(error.message));
            1
        })
    }

    pub(super) fn add_text(&mut self, file: &str, text: &str) {
        self.file = file.into();
        self.bytes_read += text.len();
        match yaml::documents(text) {
            Ok(documents) if documents.is_empty() => {
                self.declared.notes.push(format!("{file} is empty"));
                self.declared.gap = Some(format!("{file} is empty"));
            }
            Ok(documents) => self.add_each(&documents, Self::add_document),
            Err(mistake) => self.refuse(mistake),
        }
    }

    pub(super) fn finish(mut self) -> Result<Declarations, ApplyError> {
        if self.mistakes.is_empty() && !self.has_document {
            self.mistakes.push(ClientError::usage("the files have no topics, acls or quotas, and no KafkaTopic"));
        }
        if self.mistakes.is_empty() { Ok(self.declared) } else { Err(ApplyError::Mistakes(self.mistakes)) }
    }

    fn add_each(&mut self, nodes: &[YamlNode], add: impl Fn(&mut Self, &YamlNode) -> Result<(), LineMistake>) {
        for node in nodes {
            if self.mistakes.len() < MISTAKES_MAX
                && let Err(mistake) = add(self, node)
            {
                self.refuse(mistake);
            }
        }
    }

    fn refuse(&mut self, LineMistake { line, problem }: LineMistake) {
        self.mistakes.push(FilePosition { file: self.file.clone(), line }.locate(ClientError::usage(problem)));
    }

    fn position(&self, node: &YamlNode) -> FilePosition {
        FilePosition { file: self.file.clone(), line: node.line }
    }

    fn note(&mut self, node: &YamlNode, text: &str) {
        self.declared.notes.push(format!("{}: {text}", self.position(node)));
    }

    fn add_document(&mut self, document: &YamlNode) -> Result<(), LineMistake> {
        // Kustomize needs no `kind`, because it recognises its file by name.
        let is_kustomization =
            Path::new(&*self.file).file_stem().is_some_and(|stem| stem == "kustomization" || stem == "Kustomization");
        if is_kustomization && SECTIONS.iter().all(|key| document.get(key).is_none()) {
            self.note(document, "a kustomization is skipped; to use it, apply the output of `kubectl kustomize`");
            let patch = PATCH_KEYS.split(' ').find_map(|key| document.get(key)).map(|patch| self.position(patch));
            self.declared.patches = patch.or(self.declared.patches.take());
            return Ok(());
        }
        if document.get("kind").is_some() {
            return self.add_resource(document);
        }

        let expected = |_| document.mistake("expected the keys topics, acls or quotas, or a KafkaTopic");
        let sections = document.entries().map_err(expected)?;
        // An empty list or document may be the output of a failed generator, so it must not cause pruning.
        let is_empty = |section: &YamlNode| section.items().is_ok_and(|items| items.is_empty());
        if let Some(list) = sections.iter().find(|one| ["acls", "quotas"].contains(&&*one.key) && is_empty(one)) {
            self.declared.gap = Some(format!("the list {} at {} is empty", list.key, self.position(list)));
        } else if sections.iter().all(|section| is_empty(section) || section.key.starts_with("x-")) {
            self.declared.gap = Some(format!("the document at {} is empty", self.position(document)));
        }
        self.add_each(sections, Self::add_section);
        Ok(())
    }

    fn add_section(&mut self, section: &YamlNode) -> Result<(), LineMistake> {
        // As in Docker Compose files, `x-` keys only hold YAML anchors.
        if section.key.starts_with("x-") {
            return Ok(());
        }
        section.check_key(&SECTIONS)?;
        if &*section.key == "cluster-id" {
            let ids = section.items()?.iter().map(|id| parsed(id, |text| Ok(text.to_owned())));
            let ids = ids.collect::<Result<Vec<_>, _>>()?;
            if ids.is_empty() {
                return Err(section.mistake("cluster-id has no value; `odradek status` shows a cluster's ID"));
            }
            self.declared.pins.push((ids, self.position(section)));
            return Ok(());
        }

        self.has_document = true;
        let add = match &*section.key {
            "topics" => Self::add_own_topic,
            "acls" => Self::add_acls,
            _ => Self::add_quotas,
        };
        self.add_each(section.items()?, add);
        Ok(())
    }

    /// Reads a Kubernetes resource.
    fn add_resource(&mut self, resource: &YamlNode) -> Result<(), LineMistake> {
        let kind = resource.require("kind")?;
        match kind.text()? {
            STRIMZI_TOPIC => return self.add_strimzi_topic(resource),
            "List" | "KafkaTopicList" => self.add_each(resource.require("items")?.items()?, Self::add_resource),
            "KafkaUser" => {
                self.note(kind, "a KafkaUser is skipped; declare its ACLs and quotas under acls and quotas");
                self.declared.gap = Some(format!("the KafkaUser at {} is not read", self.position(kind)));
            }
            // Report a likely misspelling of `KafkaTopic`. `Kafka` is similar too, but is a valid Strimzi kind.
            other if other != "Kafka" && !near_misses(other, [STRIMZI_TOPIC]).is_empty() => {
                return Err(kind.unknown("kind", other, &[STRIMZI_TOPIC]));
            }
            other => self.note(kind, &format!("a resource of the kind {other} is skipped")),
        }
        Ok(())
    }

    fn add_strimzi_topic(&mut self, resource: &YamlNode) -> Result<(), LineMistake> {
        check_strimzi_keys(resource)?;
        self.has_document = true;
        let spec = resource.get("spec");
        let of_spec = |key: &str| spec?.get(key);
        let metadata = resource.require("metadata")?;
        let name = of_spec("topicName").map_or_else(|| metadata.require("name"), Ok)?;
        if let Some(reason) = strimzi_exclusion(metadata) {
            self.note(name, &format!("topic {} is skipped, because {reason}", name.text()?));
        } else if internal_contents(name.text()?).is_some() {
            // Strimzi's operator has itself created resources for the internal topics, so they are not an error.
            self.note(name, &format!("the internal topic {} is skipped", name.text()?));
        } else {
            let cluster = metadata.get("labels").and_then(|labels| labels.get("strimzi.io/cluster")?.text().ok());
            self.declared.strimzi_clusters.extend(cluster.map(str::to_owned));
            self.add_topic(name, of_spec("partitions"), of_spec("replicas"), of_spec("config"))?;
        }
        Ok(())
    }

    fn add_own_topic(&mut self, entry: &YamlNode) -> Result<(), LineMistake> {
        entry.check_keys(&["name", "partitions", "replication-factor", "configs"])?;
        let name = entry.require("name")?;
        self.add_topic(name, Some(entry.require("partitions")?), entry.get("replication-factor"), entry.get("configs"))
    }

    fn add_topic(
        &mut self,
        named: &YamlNode,
        partitions: Option<&YamlNode>,
        factor: Option<&YamlNode>,
        configs: Option<&YamlNode>,
    ) -> Result<(), LineMistake> {
        let name = topic_name(named)?;
        let mut topic = DeclaredTopic {
            at: self.position(named),
            partitions: partitions.map(|node| node.count(i32::MAX)).transpose()?,
            replication_factor: factor.map(|node| node.count(i16::MAX.into())).transpose()?,
            configs: BTreeMap::new(),
            config_lines: BTreeMap::new(),
        };

        for config in configs.map(YamlNode::entries).transpose()?.unwrap_or_default() {
            match topic_config(config) {
                Ok(value) => {
                    for unused in
                        ineffective(ConfigOwnerKind::Topic, &[set_or_delete(&config.key, Some(value.clone()))])
                    {
                        let note = unused.to_string();
                        if !self.declared.notes.contains(&note) {
                            self.declared.notes.push(note);
                        }
                    }
                    topic.configs.insert(config.key.to_string(), value);
                    topic.config_lines.insert(config.key.to_string(), config.line);
                }
                Err(mistake) => self.refuse(mistake),
            }
        }

        if let Some(DeclaredTopic { at, .. }) = self.declared.topics.get(name) {
            return Err(named.mistake(format!("topic {name} is also declared at {at}")));
        }
        self.declared.topics.insert(name.to_owned(), topic);
        Ok(())
    }

    fn add_acls(&mut self, entry: &YamlNode) -> Result<(), LineMistake> {
        let others =
            ["principal", "roles", "operations", "cluster", "hosts", "permission", "pattern-type", EXACT_NAMES];
        entry.check_keys(&[&others[..], &RESOURCE_KEYS.map(|(key, _)| key)[..]].concat())?;

        let named = entry.require("principal")?;
        let principal = if entry.is_on(EXACT_NAMES)? {
            parsed(named, |text| rights::principal(text).map_err(in_keys))?
        } else {
            parsed(named, |text| acl_principal(text).map_err(or_exact))?
        };
        let permission = choice(entry, "permission", [("allow", AclPermission::Allow), ("deny", AclPermission::Deny)])?;
        let hosts = match entry.get("hosts") {
            Some(hosts) if hosts.items()?.is_empty() => {
                return Err(hosts.mistake("hosts is empty; leave it out for all"));
            }
            Some(_) => each_parsed(entry, "hosts", |text| rights::host(text).map_err(in_keys))?,
            None => vec!["*".to_owned()],
        };

        let patterns = acl_patterns(entry)?;
        let given = acl_rights(entry)?;
        let count = patterns.iter().flat_map(|pattern| given.operations(pattern.kind)).count() * hosts.len();
        let acls_max = ACLS_MAX + self.bytes_read / 4;
        if self.declared.acls.len() + count > acls_max {
            return Err(
                entry.mistake(format!("the files have more than {acls_max} ACLs; use prefixes such as orders*"))
            );
        }
        let wanted = given.expand(&patterns).map_err(|error| entry.mistake(in_keys(error)))?;

        if !rights::can_match(&principal) {
            self.note(entry, &format!("no client has a principal of the type of {principal}"));
        }
        for ResourcePattern { name, pattern, .. } in &patterns {
            if name.contains('*') && (name != "*" || *pattern == PatternKind::Prefixed) {
                self.note(entry, &format!("with pattern-type, the * in {} is not a wildcard", quote(name)));
            }
        }

        let at = self.position(entry);
        for acl in rights::bindings(&wanted, &principal, &hosts, permission.unwrap_or(AclPermission::Allow)) {
            self.declared.acls.entry(acl).or_insert_with(|| at.clone());
        }
        Ok(())
    }

    fn add_quotas(&mut self, entry: &YamlNode) -> Result<(), LineMistake> {
        let holders = [USER, CLIENT_ID, IP, "default-user", "default-client-id", "default-ip"];
        let limits = QuotaKey::ALL.map(QuotaKey::name);
        entry.check_keys(&[&holders[..], &limits[..], &[EXACT_NAMES][..]].concat())?;

        let is_exact = entry.is_on(EXACT_NAMES)?;
        let mut parts = Vec::new();
        for kind in [USER, CLIENT_ID, IP] {
            let name = match entry.get(kind) {
                Some(node) if is_exact => Some(node.text()?.to_owned()),
                Some(node) => Some(parsed(node, |text| quota_name(kind, text).map_err(or_exact))?),
                None => None,
            };
            match (name, entry.is_on(&format!("default-{kind}"))?) {
                (Some(_), true) => return Err(entry.mistake(format!("{kind} and default-{kind} exclude each other"))),
                (None, false) => {}
                (name, _) => parts.push((kind, name)),
            }
        }
        let entity = quota_entity::of_parts(parts.iter().map(|(kind, name)| (*kind, name.as_deref())))
            .ok_or_else(|| entry.mistake("a quota needs a user, a client-id, both, or only an ip"))?;

        if limits.iter().all(|key| entry.get(key).is_none()) {
            return Err(entry.mistake(format!("a quota needs one of {}", limits.join(", "))));
        }

        for (key, node) in QuotaKey::ALL.into_iter().filter_map(|key| Some((key, entry.get(key.name())?))) {
            let limit =
                quotas::limit(key, &node.meaning()?).map_err(|error| node.mistake(format!("{}: {error}", node.key)))?;
            let at = self.position(node);
            if let Some((_, first)) = self.declared.quotas.insert((entity.clone(), key), (limit, at)) {
                return Err(node.mistake(format!("this {} is also declared at {first}", node.key)));
            }
        }
        Ok(())
    }
}

/// Returns a directory's YAML and JSON files and its subdirectories, sorted by name. Hidden entries are skipped,
/// because they belong to git, editors or Kubernetes.
fn files_in(directory: &Path) -> Result<BTreeSet<PathBuf>, ClientError> {
    let failed = |error| ClientError::of_path(directory, error);
    let mut paths = BTreeSet::new();
    for entry in directory.read_dir().map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let path = entry.path();
        let is_known = entry.file_name() == "Kustomization"
            || path.extension().is_some_and(|end| EXTENSIONS.iter().any(|known| end.eq_ignore_ascii_case(known)));
        if !entry.file_name().as_encoded_bytes().starts_with(b".") && (is_known || path.is_dir()) {
            paths.insert(path);
        }
    }
    Ok(paths)
}

/// Returns why Strimzi's Topic Operator would not apply a resource with this metadata, if it would not.
fn strimzi_exclusion(metadata: &YamlNode) -> Option<&'static str> {
    let annotation = |key: &str| metadata.get("annotations")?.get(key)?.meaning().ok();
    if annotation("strimzi.io/managed").is_some_and(|text| text == "false") {
        Some("strimzi.io/managed is false")
    } else if annotation("strimzi.io/pause-reconciliation").is_some_and(|text| text.eq_ignore_ascii_case("true")) {
        Some("strimzi.io/pause-reconciliation is true")
    } else {
        metadata.get("deletionTimestamp")?.text().ok().map(|_| "its resource is being deleted")
    }
}

/// Rejects unknown and misplaced keys in a `KafkaTopic`. Everything in `spec` is optional, so a wrongly indented key
/// would otherwise silently yield a topic with defaults.
fn check_strimzi_keys(resource: &YamlNode) -> Result<(), LineMistake> {
    let metadata = resource.get("metadata");
    let of_metadata = |key: &str| metadata?.get(key);
    let parents = [metadata, of_metadata("labels"), of_metadata("annotations"), resource.get("status")];
    if let Some(spec) = parents.into_iter().flatten().find_map(|parent| parent.get("spec")) {
        return Err(spec.mistake("spec is indented too far; align it with metadata"));
    }
    let misplaced = |key: &str| resource.get(key).or_else(|| of_metadata(key));
    if let Some(entry) = SPEC_KEYS.into_iter().find_map(misplaced) {
        return Err(entry.mistake(format!("{} belongs under spec", entry.key)));
    }
    resource.check_keys(&["apiVersion", "kind", "metadata", "spec", "status"])?;
    metadata.map_or(Ok(()), |metadata| metadata.check_keys(&Vec::from_iter(METADATA_KEYS.split(' '))))?;
    resource.get("spec").map_or(Ok(()), |spec| spec.check_keys(&SPEC_KEYS))
}

fn can_begin_topic(text: &str) -> bool {
    ["", ".", ".."].contains(&text) || topic_name::is_valid(text)
}

fn topic_name(node: &YamlNode) -> Result<&str, LineMistake> {
    let name = node.text()?;
    if !topic_name::is_valid(name) {
        return Err(node.mistake(format!("{} is not a valid topic name, which has {TOPIC_NAME_RULE}", quote(name))));
    }
    match internal_contents(name) {
        Some(_) => Err(node.mistake(format!("{name} is an internal topic, which the cluster manages itself"))),
        None => Ok(name),
    }
}

/// Validates a topic config, and returns its value in the form that the cluster accepts.
fn topic_config(node: &YamlNode) -> Result<String, LineMistake> {
    let name = &*node.key;
    let Some(definition) = topic_definition(name) else {
        if let Some((_, remedy)) = REMOVED_CONFIGS.iter().find(|(removed, _)| *removed == name) {
            return Err(node.mistake(format!("the topic config {name} was removed in Kafka 4.0; {remedy}")));
        }
        let near = suggestion(name, topic_definitions().iter().map(|definition| definition.name));
        let hint = near.unwrap_or_else(|| "`odradek config get topic/NAME --all` lists all".to_owned());
        return Err(node.mistake(format!("unknown topic config {name}; {hint}")));
    };

    let text = match definition.kind {
        ConfigType::List if node.is_list() => {
            node.items()?.iter().map(YamlNode::text).collect::<Result<Vec<_>, _>>()?.join(",")
        }
        ConfigType::Boolean | ConfigType::Int | ConfigType::Short | ConfigType::Long => node.meaning()?,
        _ => node.text()?.to_owned(),
    };
    let value = config_value(name, text.trim()).map_err(|error| node.mistake(error))?;
    definition.validate(&value).map_err(|error| node.mistake(error))?;
    Ok(value)
}

fn acl_rights(entry: &YamlNode) -> Result<AclRights, LineMistake> {
    let operations = each_parsed(entry, "operations", |text| rights::operation(text).map_err(in_keys))?;
    let mut given =
        AclRights { operation: BTreeSet::from_iter(operations).into_iter().collect(), ..Default::default() };
    for role in entry.get("roles").map(YamlNode::items).transpose()?.unwrap_or_default() {
        match role.text()? {
            "producer" => given.producer = true,
            "consumer" => given.consumer = true,
            "transactional" => given.transactional = true,
            "observer" => given.observer = true,
            other => return Err(role.unknown("role", other, &["producer", "consumer", "transactional", "observer"])),
        }
    }
    Ok(given)
}

fn acl_patterns(entry: &YamlNode) -> Result<Vec<ResourcePattern>, LineMistake> {
    let chosen =
        choice(entry, "pattern-type", [("literal", PatternKind::Literal), ("prefixed", PatternKind::Prefixed)])?;
    let mut patterns = Vec::from_iter(entry.is_on("cluster")?.then(|| ResourcePattern::single(Resource::Cluster)));
    for (key, kind) in RESOURCE_KEYS {
        patterns.extend(each_parsed(entry, key, |text| acl_pattern(kind, text, chosen))?);
    }
    Ok(patterns)
}

/// Parses the resource name of an ACL, and rejects likely typos. With an explicitly `chosen` pattern type, names are
/// taken as written, except that topic names must still be legal and user names are parsed as principals.
pub(super) fn acl_pattern(
    kind: ResourceKind,
    text: &str,
    chosen: Option<PatternKind>,
) -> Result<ResourcePattern, String> {
    let is_principal = kind == ResourceKind::User && text != "*";
    let full = if is_principal { rights::principal(text).map_err(in_keys)? } else { text.to_owned() };
    let read = ResourcePattern::parse(kind, &full, chosen).map_err(in_keys)?;
    let is_all = read.name == "*" && read.pattern == PatternKind::Literal;
    let is_illegal = kind == ResourceKind::Topic && !is_all && !can_begin_topic(&read.name);
    if is_illegal && read.name.ends_with('*') {
        Err("no topic has a * in its name; remove pattern-type to make it a wildcard".to_owned())
    } else if is_illegal {
        Err(format!("the name of a topic has {TOPIC_NAME_RULE}"))
    } else if chosen.is_none() && text != text.trim() {
        Err(format!("{SURROUNDING_SPACES}, or add `pattern-type: literal`"))
    } else if chosen.is_none() && resembles_list(text) {
        Err("write a list as [a, b], or add `pattern-type: literal` if this is one name".to_owned())
    } else {
        Ok(read)
    }
}

pub(super) fn acl_principal(text: &str) -> Result<String, String> {
    let principal = rights::principal(text).map_err(in_keys)?;
    let name = principal.split_once(':').map_or("", |(_, name)| name);
    if name != name.trim() {
        Err(SURROUNDING_SPACES.to_owned())
    } else if name != "*" && name.ends_with('*') {
        Err("the name of a user has no wildcard; write an entry for each user".to_owned())
    } else if name.split(',').skip(1).any(|part| rights::can_match(part.trim())) {
        Err("write an entry for each principal".to_owned())
    } else if name == text && resembles_list(name) {
        Err(format!("write an entry for each user, or {} if this is one name", quote(&principal)))
    } else {
        Ok(principal)
    }
}

/// Parses the user name, client ID or IP address of a quota entity. A user may be given as a principal.
pub(super) fn quota_name(kind: &str, text: &str) -> Result<String, String> {
    let name = if kind == USER {
        let principal = acl_principal(text)?;
        let name = principal.strip_prefix("User:");
        name.ok_or("quotas apply only to users; write an entry for each user, or `default-user: true`")?.to_owned()
    } else {
        text.to_owned()
    };
    if name != name.trim() {
        Err(SURROUNDING_SPACES.to_owned())
    } else if quotas::stands_for_many(&name) {
        Err(format!("a quota has one exact name; for all others, write `default-{kind}: true`"))
    } else {
        Ok(name)
    }
}

fn or_exact(problem: String) -> String {
    format!("{problem}; if this is really the name, add `{EXACT_NAMES}: true`")
}

/// Returns true if `text` looks like several comma-separated names. A certificate subject also has commas, but is
/// recognised by its `=`.
fn resembles_list(text: &str) -> bool {
    text.contains(',') && !text.contains('=')
}

fn choice<T: Copy>(entry: &YamlNode, key: &str, choices: [(&str, T); 2]) -> Result<Option<T>, LineMistake> {
    let Some(node) = entry.get(key) else { return Ok(None) };
    let text = node.text()?;
    match choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(text)) {
        Some((_, value)) => Ok(Some(*value)),
        None => Err(node.unknown(key, text, &choices.map(|(word, _)| word))),
    }
}

fn each_parsed<T>(
    entry: &YamlNode,
    key: &str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, LineMistake> {
    let items = entry.get(key).map(YamlNode::items).transpose()?.unwrap_or_default();
    items.iter().map(|item| parsed(item, &parse)).collect()
}

fn parsed<T>(node: &YamlNode, parse: impl Fn(&str) -> Result<T, String>) -> Result<T, LineMistake> {
    match node.text()? {
        "" => Err(node.mistake(format!("{} has an empty name", node.key))),
        text => parse(text).map_err(|error| node.mistake(format!("{}: {}: {error}", node.key, quote(text)))),
    }
}

/// Formats an ACL input error in terms of the file's keys instead of the flags of `odradek acl grant`.
fn in_keys(error: AccessInputError) -> String {
    use AccessInputError::*;
    let text = match error {
        Wildcard { kind: ResourceKind::Topic, .. } => {
            "an ACL has one name, or a prefix with * at its end; write a list as [a, b] for more"
        }
        Wildcard { .. } => {
            "an ACL has one name, or a prefix with * at its end; write a list for more, or add `pattern-type: literal`"
        }
        NoRight => "an ACL needs roles or operations",
        ProducerWithoutTopic => "the role producer needs topics",
        IncompleteConsumer => {
            "the role consumer needs topics and groups; for one of them alone, use `operations: [read]`"
        }
        TransactionalWithoutId => "the role transactional needs transactional-ids",
        NoResource => "an ACL needs topics, groups, transactional-ids or `cluster: true`",
        UselessOperation(operation) => return format!("none of these resources has the operation {operation}"),
        UselessResource(kind) => {
            let key = RESOURCE_KEYS.iter().find(|(_, of)| *of == kind).map_or("cluster", |(key, _)| *key);
            return format!("none of these roles and operations applies to {key}");
        }
        other => return other.to_string(),
    };
    text.to_owned()
}
