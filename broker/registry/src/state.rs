//! The subjects, schemas and settings after some offset of `_schemas`.
//!
//! The maps are persistent, so a clone costs a few pointers. A decision works on its own clone, for as long as its parsing takes.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use imbl::{OrdMap, OrdSet};
use odradek_common::Offset;
use odradek_formats::SchemaLanguage;
use serde_json::{Map, Value};
use uuid::Uuid;

use crate::records::{
    IdMark, RecordKey, RegistryRecord, RetiredSchema, SchemaReference, SchemaValue, TextForm, guid_of,
};
use crate::replay::{LogProgress, OpenRecord};
use crate::request::VersionChoice;
use crate::settings::Mode;
use crate::subject::SchemaKey;
use crate::{Problem, RegistryError};

#[derive(Clone, Default)]
pub struct RegistryState {
    pub progress: LogProgress,
    /// Invariant: each has a version, and its versions ascend.
    pub(crate) subjects: OrdMap<Arc<str>, Arc<Vec<SubjectVersion>>>,
    /// Invariant: exactly the schemas that the versions name.
    pub(crate) schemas: OrdMap<SchemaKey, Arc<StoredSchema>>,
    /// Four bytes of a GUID, and an id that may have it: as its own, or as that of its canonical text. Entries may outlive their ids.
    pub(crate) by_guid: OrdSet<(u32, i32)>,
    /// The ids whose canonical text is not in `by_guid` yet.
    pub(crate) unindexed: OrdSet<i32>,
    /// A subject and a version, with a schema that references it.
    pub(crate) referrers: OrdSet<(Arc<str>, i32, SchemaKey)>,
    /// By subject. The empty one is the whole registry.
    pub(crate) configs: OrdMap<Arc<str>, Arc<Map<String, Value>>>,
    pub(crate) modes: OrdMap<Arc<str>, Mode>,
    /// The spellings of keys in the log other than the own one.
    pub(crate) spellings: OrdMap<RecordKey, Vec<Box<[u8]>>>,
    /// The ids that were deleted for good.
    pub(crate) retired: OrdMap<i32, RetiredSchema>,
    /// Those that no other writer may give to another schema: this registry has deleted them, or has written their versions.
    pub(crate) guarded: OrdSet<i32>,
    /// Those of these that another writer has deleted, so that no record keeps their meaning yet. Invariant: none is in `schemas`.
    pub(crate) unsealed: OrdSet<i32>,
    /// Of all records, also of deleted ones, as far as `highest_with` counts them. Invariant: not negative.
    pub(crate) highest_id: i32,
    pub(crate) mark: Option<Arc<IdMark>>,
    /// After the last mark, a record is or may be missing. It may have had any id.
    pub(crate) has_hole: bool,
    /// By key, until a later record replaces them.
    pub(crate) unreadable: OrdMap<Arc<[u8]>, UnreadableRecord>,
    /// Those of these keys that were to replace a version of this registry.
    pub(crate) overwritten: OrdSet<Arc<[u8]>>,
    /// The records of open transactions, by key and offset.
    pub(crate) uncommitted: OrdMap<(Arc<[u8]>, Offset), OpenRecord>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SubjectVersion {
    pub version: i32,
    pub id: i32,
    pub is_deleted: bool,
    /// This registry has written one of its records.
    pub is_own: bool,
}

#[derive(Clone)]
pub(crate) struct StoredSchema {
    pub language: SchemaLanguage,
    pub text: Arc<str>,
    pub guid: Uuid,
    /// This registry has written its first record.
    pub is_own: bool,
    pub form: TextForm,
    /// `None` if all are empty, as for most schemas.
    pub extras: Option<Arc<SchemaExtras>>,
    /// The subjects and versions that name it, soft-deleted ones included.
    pub uses: Vec<(Arc<str>, i32)>,
    /// The names of its record types, once a validation has needed them.
    pub record_names: OnceLock<Arc<Vec<String>>>,
}

#[derive(Clone, PartialEq, Default)]
pub(crate) struct SchemaExtras {
    pub references: Vec<SchemaReference>,
    pub metadata: Option<Value>,
    pub rule_set: Option<Value>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnreadableRecord {
    pub offset: Offset,
    pub reason: String,
}

impl StoredSchema {
    /// An imported schema may bring its `guid`, because records name that.
    pub fn new(language: SchemaLanguage, text: &str, extras: SchemaExtras, guid: Option<Uuid>) -> Self {
        Self {
            language,
            text: text.into(),
            guid: guid.unwrap_or_else(|| guid_of(text, &extras.references)),
            is_own: false,
            form: TextForm::Unknown,
            extras: (extras != SchemaExtras::default()).then(|| Arc::new(extras)),
            uses: Vec::new(),
            record_names: OnceLock::new(),
        }
    }

    pub fn references(&self) -> &[SchemaReference] {
        self.extras.as_ref().map_or(&[], |extras| extras.references.as_slice())
    }

    pub fn metadata(&self) -> Option<&Value> {
        self.extras.as_ref()?.metadata.as_ref()
    }

    pub fn rule_set(&self) -> Option<&Value> {
        self.extras.as_ref()?.rule_set.as_ref()
    }

    /// Its fields in a response.
    pub fn shown(&self, id: i32) -> SchemaValue<'_> {
        SchemaValue {
            id,
            guid: Some(self.guid.to_string().into()),
            schema_type: Some(self.language.name().into()),
            references: Some(self.references()).filter(|references| !references.is_empty()).map(Cow::Borrowed),
            metadata: self.metadata().map(Cow::Borrowed),
            rule_set: self.rule_set().map(Cow::Borrowed),
            schema: Cow::Borrowed(&self.text),
            ..SchemaValue::default()
        }
    }

    pub fn shown_as<'a>(&'a self, subject: &'a str, version: SubjectVersion) -> SchemaValue<'a> {
        SchemaValue {
            subject: Some(subject.into()),
            version: Some(version.version),
            deleted: version.is_deleted.then_some(true),
            ..self.shown(version.id)
        }
    }

    /// The record leaves out what older registries do not know, if they need not.
    pub fn record(&self, subject: &Arc<str>, version: SubjectVersion) -> RegistryRecord {
        let mut value = SchemaValue { deleted: Some(version.is_deleted), ..self.shown_as(subject, version) };
        if self.guid == guid_of(&self.text, self.references()) {
            value.guid = None;
        }
        if self.language == SchemaLanguage::Avro {
            value.schema_type = None;
        }
        let record = RecordKey::Schema(subject.clone(), version.version).with(&value);
        RegistryRecord { form: self.form, ..record }
    }
}

impl RegistryState {
    pub fn subject_count(&self) -> usize {
        self.subjects.len()
    }

    pub fn schema_count(&self) -> usize {
        self.schemas.len()
    }

    /// The records that the replay has left out, with their keys.
    pub fn unreadable(&self) -> impl ExactSizeIterator<Item = (&[u8], &UnreadableRecord)> {
        self.unreadable.iter().map(|(key, record)| (&**key, record))
    }

    /// Soft-deleted ones included.
    pub(crate) fn versions(&self, subject: &str) -> &[SubjectVersion] {
        self.subjects.get(subject).map_or(&[], |versions| versions.as_slice())
    }

    pub(crate) fn visible(&self, subject: &str, with_deleted: bool) -> impl DoubleEndedIterator<Item = SubjectVersion> {
        self.versions(subject).iter().copied().filter(move |version| with_deleted || !version.is_deleted)
    }

    pub(crate) fn version(&self, subject: &str, number: i32) -> Option<SubjectVersion> {
        let versions = self.versions(subject);
        versions.get(versions.binary_search_by_key(&number, |version| version.version).ok()?).copied()
    }

    pub(crate) fn choose(
        &self,
        subject: &str,
        choice: VersionChoice,
        with_deleted: bool,
    ) -> Result<SubjectVersion, RegistryError> {
        let latest = self.visible(subject, with_deleted).next_back();
        let latest = latest.ok_or_else(|| RegistryError::no_subject(subject))?;
        let VersionChoice::Number(number) = choice else { return Ok(latest) };
        let found = self.version(subject, number).filter(|version| with_deleted || !version.is_deleted);
        found.ok_or_else(|| Problem::NoVersion.because(format!("Version {number} not found.")))
    }

    pub(crate) fn schema_of(&self, subject: &str, version: SubjectVersion) -> &StoredSchema {
        let schema = self.schemas.get(&SchemaKey::in_context_of(subject, version.id));
        schema.expect("every version has its schema")
    }

    pub(crate) fn is_live(&self, (subject, version): &(Arc<str>, i32)) -> bool {
        self.version(subject, *version).is_some_and(|version| !version.is_deleted)
    }

    /// The schemas that may have this GUID, or an equal text with it. The lowest id comes first.
    pub(crate) fn candidates(&self, guid: Uuid) -> impl Iterator<Item = (i32, &StoredSchema)> {
        let short = short_guid(guid);
        let ids = self.by_guid.range((short, i32::MIN)..=(short, i32::MAX));
        ids.filter_map(|(_, id)| Some((*id, &**self.schemas.get(&SchemaKey::new(*id))?)))
    }

    /// The schemas that reference a version.
    pub(crate) fn referrers_of<'a>(
        &'a self,
        subject: &'a Arc<str>,
        version: i32,
    ) -> impl Iterator<Item = (SchemaKey, &'a StoredSchema)> {
        let later = self.referrers.range((subject.clone(), version, SchemaKey::MIN)..);
        let own = later.take_while(move |entry| entry.0 == *subject && entry.1 == version);
        own.filter_map(|(_, _, key)| Some((*key, &**self.schemas.get(key)?)))
    }

    /// One for each spelling of the key. Otherwise the record would return when compaction has removed the tombstone.
    pub(crate) fn tombstones(&self, key: &RecordKey) -> Vec<RegistryRecord> {
        let others = self.spellings.get(key).into_iter().flatten().map(|spelling| spelling.to_vec());
        others.chain([key.to_bytes()]).map(|key| RegistryRecord { key, value: None, form: TextForm::Unknown }).collect()
    }
}

pub(crate) fn short_guid(guid: Uuid) -> u32 {
    guid.as_fields().0
}
