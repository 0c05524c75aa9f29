//! The `--schema` and `--key-schema` flags, which assign schema files to topics, and the decoding of a single record.

use std::str::FromStr;

use odradek_records::Record;
use odradek_schemas::registry::RegistryFinder;
use odradek_schemas::{Content, ContentFormat, RecordPart, SchemaFile, SchemaStore};

use crate::prelude::*;

/// The value of `--schema` or `--key-schema`: `TOPIC=FILE` or `TOPIC=FILE#MESSAGE`.
#[derive(Clone, Debug)]
pub struct SchemaFileArg {
    topic: String,
    file: SchemaFile,
}

impl FromStr for SchemaFileArg {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts = text.split_once('=').filter(|(topic, file)| !topic.is_empty() && !file.is_empty());
        let (topic, file) = parts.ok_or("it takes TOPIC=FILE, as orders=order.avsc or orders=shop.proto#Order")?;
        let Ok(file) = file.parse();
        Ok(Self { topic: topic.to_owned(), file })
    }
}

/// Creates the schema store and loads the schema files. Sends no request to the schema registry.
pub fn open_store(
    client: &Client,
    registry: Option<&str>,
    values: &[SchemaFileArg],
    keys: &[SchemaFileArg],
) -> Result<SchemaStore, ClientError> {
    let mut store = SchemaStore::new(RegistryFinder::new(client, registry)?);
    for (flag, part, args) in [("--schema", RecordPart::Value, values), ("--key-schema", RecordPart::Key, keys)] {
        for SchemaFileArg { topic, file } in args {
            let added = store.add_file(topic, part, file);
            added.map_err(|error| ClientError::usage(format!("{flag} {}: {error}", file.path.display())))?;
        }
    }
    Ok(store)
}

/// Decodes a record's key or value. Returns `None` if it is null.
pub async fn decode<'a>(
    v: &Visit,
    topic: &str,
    record: &'a Record,
    part: RecordPart,
    format: ContentFormat,
) -> Option<Content<'a>> {
    let store = &v.console.schemas;
    store.decode(&store.decoder(topic, part, format), record, &mut store.none_yet(topic)).await
}
