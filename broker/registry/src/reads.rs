//! The routes that read. Lists have only the subjects that the caller may describe, and an id needs one such subject.

use std::ops::Bound;
use std::sync::Arc;

use odradek_common::security::Operation;
use odradek_formats::SchemaLanguage;
use serde_json::json;

use crate::parsing::SchemaParser;
use crate::records::SchemaValue;
use crate::request::{Query, SchemaChoice, SchemaPart, VersionChoice, VersionPart};
use crate::state::{StoredSchema, SubjectVersion};
use crate::subject::SchemaKey;
use crate::{Decision, DecisionContext, Permission, Problem, RegistryError, RegistryState};

impl RegistryState {
    pub(crate) fn list_subjects(&self, query: &Query, context: DecisionContext<'_>) -> Decision {
        let is_listed = |versions: &[SubjectVersion]| {
            let is_live = versions.iter().any(|version| !version.is_deleted);
            if is_live { !query.deleted_only } else { query.deleted }
        };
        let subjects = self.selected(query, context).filter(|(_, versions)| is_listed(versions));
        Decision::answer(&query.page(subjects.map(|(name, _)| name)))
    }

    pub(crate) fn list_schemas(&self, query: &Query, context: DecisionContext<'_>) -> Decision {
        let versions = self.selected(query, context).flat_map(|(name, versions)| {
            let shown = versions.iter().filter(|version| is_shown(version, query));
            let latest = shown.clone().next_back();
            shown.filter(move |version| !query.latest_only || Some(*version) == latest).map(move |it| (name, *it))
        });
        let page = query.page(versions).into_iter();
        let page = page.map(|(name, version)| self.schema_of(name, version).shown_as(name, version));
        Decision::answer(&Vec::from_iter(page))
    }

    fn selected<'a>(
        &'a self,
        query: &'a Query,
        context: DecisionContext<'a>,
    ) -> impl Iterator<Item = (&'a str, &'a [SubjectVersion])> {
        let prefix = query.subject_prefix.as_str();
        let later = self.subjects.range::<_, str>((Bound::Included(prefix), Bound::Unbounded));
        let subjects = later.map(|(name, versions)| (&**name, versions.as_slice()));
        subjects.take_while(move |(name, _)| name.starts_with(prefix)).filter(move |(name, _)| context.may_read(name))
    }

    pub(crate) fn list_versions(&self, subject: &str, query: &Query) -> Result<Decision, RegistryError> {
        self.choose(subject, VersionChoice::Latest, query.deleted)?;
        let versions = self.versions(subject).iter().filter(|version| is_shown(version, query));
        Ok(Decision::answer(&query.page(versions.map(|version| version.version))))
    }

    pub(crate) fn read_version(
        &self,
        subject: &Arc<str>,
        choice: VersionChoice,
        part: VersionPart,
        query: &Query,
        context: DecisionContext<'_>,
    ) -> Result<Decision, RegistryError> {
        let version = self.choose(subject, choice, query.deleted || part == VersionPart::Referrers)?;
        let schema = self.schema_of(subject, version);
        if part != VersionPart::Referrers {
            return self.show(schema, schema.shown_as(subject, version), part == VersionPart::Text, query);
        }
        let counts = |used: &(Arc<str>, i32)| (query.deleted || self.is_live(used)) && context.may_read(&used.0);
        let referrers = self.referrers_of(subject, version.version).filter(|(_, it)| it.uses.iter().any(counts));
        Ok(Decision::answer(&query.page(referrers.map(|(key, _)| key.id))))
    }

    pub(crate) fn read_schema(
        &self,
        choice: SchemaChoice,
        part: SchemaPart,
        query: &Query,
        context: DecisionContext<'_>,
    ) -> Result<Decision, RegistryError> {
        let (id, schema) = self.find_readable(choice, query, context)?;
        if matches!(part, SchemaPart::Whole | SchemaPart::Text) {
            return self.show(schema, schema.shown(id), part == SchemaPart::Text, query);
        }
        let uses = schema.uses.iter().filter(|used| (query.deleted || self.is_live(used)) && context.may_read(&used.0));
        let mut uses = Vec::from_iter(uses.map(|(subject, version)| (&**subject, *version)));
        uses.sort_unstable();
        if part == SchemaPart::Subjects {
            uses.dedup_by_key(|(subject, _)| *subject);
            return Ok(Decision::answer(&query.page(uses.into_iter().map(|(subject, _)| subject))));
        }
        let uses = uses.into_iter().map(|(subject, version)| json!({ "subject": subject, "version": version }));
        Ok(Decision::answer(&query.page(uses)))
    }

    fn find_readable(
        &self,
        choice: SchemaChoice,
        query: &Query,
        context: DecisionContext<'_>,
    ) -> Result<(i32, &StoredSchema), RegistryError> {
        let is_readable = |schema: &StoredSchema| schema.uses.iter().any(|(subject, _)| context.may_read(subject));
        let found = match choice {
            SchemaChoice::Id(id) => {
                self.schemas.get(&SchemaKey::in_context_of(&query.subject, id)).map(|schema| (id, &**schema))
            }
            SchemaChoice::Guid(guid) => {
                let equal = self.candidates(guid).filter(|(_, schema)| schema.guid == guid);
                equal.min_by_key(|(_, schema)| !is_readable(schema))
            }
        };
        let name = || match choice {
            SchemaChoice::Id(id) => id.to_string(),
            SchemaChoice::Guid(guid) => guid.to_string(),
        };
        let (id, schema) = found.ok_or_else(|| Problem::NoSchema.because(format!("Schema {} not found", name())))?;
        if is_readable(schema) {
            return Ok((id, schema));
        }
        // The message names no subject, as the caller may not know of them.
        let message = format!("Schema {} needs the permission DESCRIBE on the topic of one of its subjects.", name());
        let lacks = schema.uses.first().map(|(subject, _)| Permission::on_subject(Operation::Describe, subject));
        Err(RegistryError { lacks, ..Problem::Denied.because(message) })
    }

    pub(crate) fn show(
        &self,
        schema: &StoredSchema,
        mut value: SchemaValue<'_>,
        is_text_only: bool,
        query: &Query,
    ) -> Result<Decision, RegistryError> {
        if query.is_serialized
            && schema.language == SchemaLanguage::Protobuf
            && let Some(serialized) = SchemaParser::new(self).stored(schema)?.serialized()
        {
            value.schema = serialized.into();
        }
        if is_text_only {
            return Ok(Decision { response: value.schema.into_owned(), ..Decision::default() });
        }
        Ok(Decision::answer(&value))
    }
}

fn is_shown(version: &SubjectVersion, query: &Query) -> bool {
    if version.is_deleted { query.deleted } else { !query.deleted_only }
}
