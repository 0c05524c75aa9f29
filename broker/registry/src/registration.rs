//! The routes whose body is a schema: registration, import, look-up and the check of compatibility.

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_common::security::Operation;
use odradek_formats::{REFERENCES_MAX, SchemaLanguage, TEXT_BYTES_MAX};
use serde::Deserialize;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::ids::{GAP_END_MAX, ORDINARY_ID_MAX};
use crate::parsing::{SchemaParser, WantedSchema, has_same_references, missing_reference};
use crate::records::{SchemaReference, guid_of, is_blank};
use crate::request::VersionChoice;
use crate::settings::Mode;
use crate::state::{SchemaExtras, StoredSchema, SubjectVersion};
use crate::subject::{self, SchemaKey};
use crate::{Decision, DecisionContext, Permission, Problem, RegistryError, RegistryRequest, RegistryState};

/// A message names no more findings.
const FINDINGS_MAX: usize = 20;

/// Clients send `null`, 0 or -1 for what they leave open.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SchemaBody {
    schema: Option<Value>,
    schema_type: Option<String>,
    references: Option<Vec<SchemaReference>>,
    metadata: Option<Value>,
    rule_set: Option<Value>,
    id: Option<i32>,
    version: Option<i32>,
    guid: Option<String>,
    deleted: Option<bool>,
    ends_gap: Option<bool>,
}

/// The checked body of a request.
struct SubmittedSchema {
    language: SchemaLanguage,
    text: String,
    extras: SchemaExtras,
    id: Option<i32>,
    version: Option<i32>,
    guid: Option<Uuid>,
    /// An import is soft-deleted from the start, so that it is never the latest version.
    is_deleted: bool,
    /// New ids begin above that of this import, also in the range in which single ids do not move the count.
    ends_gap: bool,
    normalizes: bool,
}

impl SubmittedSchema {
    fn parse(&self, subject: &str, parser: &mut SchemaParser<'_>) -> Result<WantedSchema, RegistryError> {
        let references = &self.extras.references;
        let resolved = parser.parse(subject, self.language, &self.text, references)?;
        Ok(WantedSchema::new(resolved, &self.text, references.clone(), self.normalizes))
    }

    /// A serializer that knows nothing of metadata and rules still finds its schema.
    fn accepts_extras_of(&self, schema: &StoredSchema) -> bool {
        let rule_set = schema.extras.as_ref().and_then(|extras| extras.rule_set.as_ref());
        self.extras.metadata.as_ref().is_none_or(|own| Some(own) == schema.metadata())
            && self.extras.rule_set.as_ref().is_none_or(|own| Some(own) == rule_set)
    }
}

impl RegistryState {
    pub(crate) fn look_up(
        &self,
        subject: &str,
        request: &RegistryRequest,
        context: DecisionContext<'_>,
    ) -> Result<Decision, RegistryError> {
        let submitted = self.submitted(subject, request, context)?;
        let query = &request.query;
        self.choose(subject, VersionChoice::Latest, query.deleted)?;
        let version = match self.find_text(subject, &submitted, query.deleted) {
            Some(version) => version,
            None => {
                let parser = &mut SchemaParser::new(self);
                let wanted = submitted.parse(subject, parser)?;
                let found = self.find_equal(subject, &submitted, &wanted, query.deleted, parser);
                found.ok_or_else(|| Problem::NoSchema.because(format!("Schema not found under subject {subject}")))?
            }
        };
        let schema = self.schema_of(subject, version);
        self.show(schema, schema.shown_as(subject, version), false, query)
    }

    /// Without a version, the verdict is that of a registration.
    pub(crate) fn check(
        &self,
        subject: &str,
        choice: Option<VersionChoice>,
        request: &RegistryRequest,
        context: DecisionContext<'_>,
    ) -> Result<Decision, RegistryError> {
        let submitted = self.submitted(subject, request, context)?;
        let parser = &mut SchemaParser::new(self);
        let wanted = submitted.parse(subject, parser)?;
        let is_registered = self.find_equal(subject, &submitted, &wanted, false, parser).is_some();
        if !is_registered {
            subject::check_new(subject)?;
            wanted.validate()?;
        }
        let earlier = match choice {
            None if is_registered => Vec::new(),
            None => self.versions_to_check(subject),
            // Anything may be the first version.
            Some(VersionChoice::Latest) => Vec::from_iter(self.visible(subject, false).next_back()),
            Some(number) => vec![self.choose(subject, number, false)?],
        };
        let findings = self.findings(subject, &wanted, &earlier, parser)?;
        let is_compatible = findings.is_empty();
        Ok(Decision::answer(&if request.query.verbose {
            json!({ "is_compatible": is_compatible, "messages": findings })
        } else {
            json!({ "is_compatible": is_compatible })
        }))
    }

    pub(crate) fn register(
        &self,
        subject: &Arc<str>,
        request: &RegistryRequest,
        context: DecisionContext<'_>,
    ) -> Result<Decision, RegistryError> {
        let submitted = self.submitted(subject, request, context)?;
        let mode = self.mode(subject);
        if let (Mode::Import, Some(id)) = (mode, submitted.id) {
            return self.import(subject, id, submitted, context);
        }
        let is_meant = |version: &SubjectVersion| submitted.id.is_none_or(|id| id == version.id);
        let known = |version| Ok(Decision::answer(&self.schema_of(subject, version).shown_as(subject, version)));
        if let Some(version) = self.find_text(subject, &submitted, false).filter(is_meant) {
            return known(version);
        }
        let parser = &mut SchemaParser::new(self);
        let wanted = submitted.parse(subject, parser)?;
        if let Some(version) = self.find_equal(subject, &submitted, &wanted, false, parser).filter(is_meant) {
            return known(version);
        }
        self.check_writable(subject)?;
        let number = self.check_new_version(subject, &submitted, mode)?;
        wanted.validate()?;
        let findings = self.findings(subject, &wanted, &self.versions_to_check(subject), parser)?;
        if !findings.is_empty() {
            return Err(Problem::Incompatible.because(format!(
                "Schema being registered is incompatible with an earlier schema for subject \"{subject}\" at the level {}: {}",
                self.level(subject),
                findings.join(". ")
            )));
        }
        let has_same_extras = |schema: &StoredSchema| {
            let extras = schema.extras.as_deref();
            schema.metadata() == submitted.extras.metadata.as_ref() && extras.is_none_or(|it| it.rule_set.is_none())
        };
        let version = |id| SubjectVersion { version: number, id, is_deleted: false, is_own: true };
        if let Some((id, schema)) = parser.find_indexed(&wanted).into_iter().find(|(_, it)| has_same_extras(it)) {
            return Ok(added(subject, version(id), schema));
        }
        let schema = StoredSchema::new(submitted.language, &wanted.canonical, submitted.extras, None);
        Ok(added(subject, version(self.new_id(context)?), &StoredSchema { form: wanted.form(), ..schema }))
    }

    /// Returns the number of the version.
    fn check_new_version(&self, subject: &str, submitted: &SubmittedSchema, mode: Mode) -> Result<i32, RegistryError> {
        subject::check_new(subject)?;
        if mode == Mode::Import {
            let message = format!("Subject {subject} is in import mode, which takes only schemas with their ids.");
            return Err(Problem::NotPermitted.because(message));
        }
        if submitted.id.is_some() {
            let message = format!("Subject {subject} is not in import mode, so the registry chooses the id.");
            return Err(Problem::NotPermitted.because(message));
        }
        if submitted.extras.rule_set.is_some() {
            return Err(RegistryError::invalid_schema("this registry has no data rules; remove ruleSet"));
        }
        let is_live = |it: &&SchemaReference| self.is_live(&(subject::unqualified(&it.subject).into(), it.version));
        if let Some(deleted) = submitted.extras.references.iter().find(|it| !is_live(it)) {
            return Err(missing_reference(deleted));
        }
        let next = self.next_version(subject)?;
        match submitted.version {
            Some(given) if given != next => Err(Problem::InvalidVersion
                .because(format!("The next version of subject {subject} is {next}, and not {given}."))),
            _ => Ok(next),
        }
    }

    fn next_version(&self, subject: &str) -> Result<i32, RegistryError> {
        let next = self.versions(subject).last().map_or(Some(1), |last| last.version.max(0).checked_add(1));
        next.ok_or_else(|| {
            Problem::InvalidVersion.because(format!("Subject {subject} has the highest possible version."))
        })
    }

    /// Takes the id and the text as they are, unless the id or the version means something else here. The text may be invalid by
    /// today's parsers: its consumers have read it so far.
    fn import(
        &self,
        subject: &Arc<str>,
        id: i32,
        submitted: SubmittedSchema,
        context: DecisionContext<'_>,
    ) -> Result<Decision, RegistryError> {
        subject::check_new(subject)?;
        if id > ORDINARY_ID_MAX.max(self.highest_id) {
            context.require(Permission { operation: Operation::AlterConfigs, topic: None })?;
        }
        let SubmittedSchema { language, text, extras, .. } = &submitted;
        let references = &extras.references;
        let is_missing = |it: &&SchemaReference| self.version(subject::unqualified(&it.subject), it.version).is_none();
        references.iter().find(is_missing).map_or(Ok(()), |missing| Err(missing_reference(missing)))?;
        let parser = &mut SchemaParser::new(self);
        let wanted = match submitted.parse(subject, parser) {
            Err(error) if error.problem == Problem::TooLarge => return Err(error),
            parsed => parsed.ok(),
        };
        let mut is_equal = |other: &StoredSchema| match &wanted {
            Some(wanted) => parser.is_equal(wanted, other),
            None => {
                other.language == *language
                    && *other.text == **text
                    && has_same_references(other.references(), references)
            }
        };
        let new = StoredSchema::new(*language, text, extras.clone(), submitted.guid);
        let held = self.schemas.get(&SchemaKey::new(id)).map(|held| &**held);
        let taken = |what: String| Err(Problem::NotPermitted.because(format!("Overwrite of {what} is not permitted.")));
        if held.is_some_and(|held| !is_equal(held)) {
            return taken(format!("the id {id}, which belongs to another schema,"));
        }
        let mut texts = wanted.iter().flat_map(WantedSchema::texts).chain([text.as_str()]);
        if let (None, Some(retired)) = (held, self.retired.get(&id))
            && !texts.any(|text| self.meaning(*language, text, references) == *retired)
        {
            return taken(format!("the id {id}, which records may still name for a schema that was deleted,"));
        }
        let is_claimed = new.guid != guid_of(text, references);
        if is_claimed && self.candidates(new.guid).any(|(_, other)| other.guid == new.guid && !is_equal(other)) {
            return taken(format!("the GUID {}, which belongs to another schema,", new.guid));
        }
        let existing = match submitted.version {
            Some(number) => self.version(subject, number),
            None => self.visible(subject, false).rfind(|version| version.id == id),
        };
        let schema = held.unwrap_or(&new);
        match existing {
            Some(version) if version.id == id => Ok(Decision::answer(&schema.shown_as(subject, version))),
            Some(other) => {
                taken(format!("version {} of subject {subject}, which has the id {},", other.version, other.id))
            }
            None => {
                let version = submitted.version.map_or_else(|| self.next_version(subject), Ok)?;
                let version = SubjectVersion { version, id, is_deleted: submitted.is_deleted, is_own: true };
                let gap_end = if submitted.ends_gap { id.min(GAP_END_MAX) } else { 0 };
                Ok(Decision { gap_end, ..added(subject, version, schema) })
            }
        }
    }

    fn submitted(
        &self,
        subject: &str,
        request: &RegistryRequest,
        context: DecisionContext<'_>,
    ) -> Result<SubmittedSchema, RegistryError> {
        let body: SchemaBody = request.json()?;
        let text = match body.schema {
            Some(Value::String(text)) if !text.trim().is_empty() => text,
            None | Some(Value::String(_)) => return Err(RegistryError::invalid_schema("the field `schema` is empty")),
            Some(_) => return Err(RegistryError::invalid_schema("the field `schema` takes the schema as one string")),
        };
        let name = body.schema_type.filter(|name| !name.is_empty());
        let language = name.as_deref().map_or(Some(SchemaLanguage::Avro), SchemaLanguage::from_name);
        let language = language.ok_or_else(|| RegistryError::invalid_schema("schemaType is AVRO, PROTOBUF or JSON"))?;
        let mut references = body.references.unwrap_or_default();
        let extra_bytes: usize =
            [&body.metadata, &body.rule_set].into_iter().flatten().map(|it| it.to_string().len()).sum();
        if references.len() > REFERENCES_MAX || extra_bytes > TEXT_BYTES_MAX {
            let limits = format!("at most {REFERENCES_MAX} references and {TEXT_BYTES_MAX} bytes of metadata");
            return Err(Problem::TooLarge.because(format!("Invalid schema: a schema has {limits}")));
        }
        let mut by_name = BTreeMap::new();
        for reference in &mut references {
            let referenced = subject::referenced(subject, &reference.subject);
            if referenced.is_empty() {
                return Err(missing_reference(reference));
            }
            context.require(Permission::on_subject(Operation::Describe, &referenced))?;
            if reference.version == -1 {
                let latest = self.visible(&referenced, false).next_back();
                reference.version = latest.ok_or_else(|| missing_reference(reference))?.version;
            }
            let target = (referenced, reference.version);
            if by_name.insert(reference.name.clone(), target.clone()).is_some_and(|other| other != target) {
                let name = &reference.name;
                return Err(RegistryError::invalid_schema(format_args!("two references have the name {name:.200}")));
            }
        }
        let normalizes = request.query.normalize || self.normalizes(subject);
        let guid = body.guid.filter(|guid| !guid.is_empty()).map(|guid| guid.parse()).transpose();
        Ok(SubmittedSchema {
            language,
            text,
            extras: SchemaExtras {
                references,
                metadata: body.metadata.filter(|it| !is_blank(it)),
                rule_set: body.rule_set.filter(|it| !is_blank(it)),
            },
            id: body.id.filter(|id| *id > 0),
            version: body.version.filter(|version| *version > 0),
            guid: guid.map_err(|_| RegistryError::invalid_schema("the field `guid` is no UUID"))?,
            is_deleted: body.deleted == Some(true),
            ends_gap: body.ends_gap == Some(true),
            normalizes,
        })
    }

    /// The latest version with this very text. It needs no parsing, so it also finds a schema that is invalid today.
    fn find_text(&self, subject: &str, submitted: &SubmittedSchema, with_deleted: bool) -> Option<SubjectVersion> {
        self.visible(subject, with_deleted).rfind(|version| {
            let schema = self.schema_of(subject, *version);
            *schema.text == *submitted.text
                && schema.language == submitted.language
                && schema.references() == submitted.extras.references
                && submitted.accepts_extras_of(schema)
        })
    }

    /// The latest version with an equal schema. Only those that the index cannot speak for are parsed.
    fn find_equal(
        &self,
        subject: &str,
        submitted: &SubmittedSchema,
        wanted: &WantedSchema,
        with_deleted: bool,
        parser: &mut SchemaParser<'_>,
    ) -> Option<SubjectVersion> {
        let is_reordered = wanted.normalizes && submitted.language != SchemaLanguage::Json;
        let parses_all = is_reordered || subject::context_of(subject).is_some();
        let indexed = if parses_all { BTreeMap::new() } else { parser.find_indexed(wanted) };
        self.visible(subject, with_deleted).rfind(|version| {
            let schema = self.schema_of(subject, *version);
            let is_unknown = parses_all || self.unindexed.contains(&version.id);
            submitted.accepts_extras_of(schema)
                && (indexed.contains_key(&version.id) || is_unknown && parser.is_equal(wanted, schema))
        })
    }

    /// The latest first.
    fn versions_to_check(&self, subject: &str) -> Vec<SubjectVersion> {
        let count = if self.level(subject).is_transitive() { usize::MAX } else { 1 };
        self.visible(subject, false).rev().take(count).collect()
    }

    fn findings(
        &self,
        subject: &str,
        wanted: &WantedSchema,
        earlier: &[SubjectVersion],
        parser: &mut SchemaParser<'_>,
    ) -> Result<Vec<String>, RegistryError> {
        let level = self.level(subject);
        let mut findings = Vec::new();
        if level == odradek_formats::CompatibilityLevel::None {
            return Ok(findings);
        }
        for version in earlier {
            let number = version.version;
            match parser.stored(self.schema_of(subject, *version)) {
                Ok(parsed) => {
                    // Each check walks the new schema too.
                    parser.charge(wanted.canonical.len());
                    let found = level.check(&wanted.parsed, &parsed);
                    findings.extend(found.iter().map(|finding| format!("{finding} (version {number})")));
                }
                Err(error) if parser.is_exhausted() => return Err(error),
                Err(error) => findings.push(format!(
                    "version {number} cannot be compared ({error}); delete it, or set the level NONE for one registration"
                )),
            }
            if findings.len() >= FINDINGS_MAX {
                break;
            }
        }
        Ok(findings)
    }
}

fn added(subject: &Arc<str>, version: SubjectVersion, schema: &StoredSchema) -> Decision {
    Decision {
        added_id: version.id,
        ..Decision::write(vec![schema.record(subject, version)], &schema.shown_as(subject, version))
    }
}
