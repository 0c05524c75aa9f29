//! Finds the Protobuf message type that a record names, and writes that name for a new record.
//!
//! Confluent's framing identifies a message by its index in the file, followed by its index within each enclosing
//! message. Serializers count messages in the descriptor, where each `map` field adds a generated entry message. With
//! `normalize.schemas`, the Java serializer skips those entries, and the record does not reveal that. If the two ways
//! of counting lead to different messages, the descriptor's count wins unless the data fits only the other message.

use std::collections::BTreeSet;
use std::sync::Arc;

use odradek_formats::{ProtobufFile, SchemaFrame};
use prost_reflect::MessageDescriptor;

use super::input::write_zigzag;
use super::protobuf_layout::{MessageTable, MessageType};
use super::{EncodeError, Malformed, SchemaError, SchemaSource, protobuf, protobuf_encoder};

const UNKNOWN_MESSAGE: Malformed = "the schema lacks the message that the data names";

pub struct ProtobufSchema {
    file: Arc<ProtobufFile>,
    table: Arc<MessageTable>,
    /// The message type used to decode unframed data and to encode new records.
    pub message: MessageDescriptor,
    /// The encoded indexes that name `message`. `None` if it is imported.
    indexes: Option<Vec<u8>>,
}

impl ProtobufSchema {
    /// Compiles the schema, and selects the file's first message.
    pub fn compile(source: &SchemaSource) -> Result<Self, SchemaError> {
        let file = Arc::new(ProtobufFile::parse(source)?);
        let message = file.descriptor.messages().next().ok_or(SchemaError::NoMessage)?;
        let table = Arc::new(MessageTable::new(file.descriptor.parent_pool()));
        Ok(Self::new(file, table, message))
    }

    fn new(file: Arc<ProtobufFile>, table: Arc<MessageTable>, message: MessageDescriptor) -> Self {
        let indexes = (message.parent_file() == file.descriptor).then(|| {
            // Confluent's framing abbreviates the index list [0] as an empty list.
            let indexes = indexes_of(&message);
            let indexes = if indexes == [0] { &[] } else { indexes.as_slice() };
            let mut out = Vec::new();
            write_zigzag(&mut out, indexes.len() as i64);
            indexes.iter().for_each(|index| write_zigzag(&mut out, *index));
            out
        });
        Self { file, table, message, indexes }
    }

    pub fn selected(&self) -> MessageType<'_> {
        self.table.get(&self.message)
    }

    /// Returns the same schema with the message `name` selected. The name may omit the file's package.
    pub fn select(&self, name: &str) -> Result<Self, SchemaError> {
        let file = &self.file.descriptor;
        let names = [format!("{}.{name}", file.package_name()), name.to_owned()];
        let message = names.iter().find_map(|name| file.parent_pool().get_message_by_name(name));
        message.map(|message| Self::new(self.file.clone(), self.table.clone(), message)).ok_or_else(|| {
            SchemaError::UnknownMessage {
                name: name.to_owned(),
                known: file.messages().map(|message| message.name().to_owned()).collect(),
            }
        })
    }

    /// Returns the file's top-level messages, except those that are the type of a field of another one.
    pub fn independent_messages(&self) -> impl Iterator<Item = MessageDescriptor> {
        let file = &self.file.descriptor;
        let mut parts = BTreeSet::new();
        for message in file.parent_pool().all_messages() {
            let types = message.fields().filter_map(|field| field.kind().as_message().cloned());
            parts.extend(types.filter(|part| *part != message).map(|part| part.full_name().to_owned()));
        }
        file.messages().filter(move |message| !parts.contains(message.full_name()))
    }

    /// Returns the message type that the frame's indexes name, and the data after those indexes.
    pub fn open<'a>(&self, frame: SchemaFrame<'a>) -> Result<(MessageType<'_>, &'a [u8]), Malformed> {
        let (indexes, data) = frame.message_indexes()?;
        let message = match (self.file.message_at(&indexes, true), self.file.message_at(&indexes, false)) {
            (Some(usual), Some(other))
                if usual != other
                    && !protobuf::fits(self.table.get(&usual), data)
                    && protobuf::fits(self.table.get(&other), data) =>
            {
                other
            }
            (usual, other) => usual.or(other).ok_or(UNKNOWN_MESSAGE)?,
        };
        Ok((self.table.get(&message), data))
    }

    pub fn encode(&self, json: &str, is_framed: bool, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        if is_framed {
            let imported = || EncodeError::ImportedMessage(self.message.full_name().to_owned());
            out.extend(self.indexes.as_ref().ok_or_else(imported)?);
        }
        protobuf_encoder::encode(self.selected(), json, out)
    }
}

/// Returns the index path of `message` in its file's descriptor, starting with the outermost message.
fn indexes_of(message: &MessageDescriptor) -> Vec<i64> {
    let (mut indexes, siblings): (_, Vec<_>) = match message.parent_message() {
        Some(outer) => (indexes_of(&outer), outer.child_messages().collect()),
        None => (Vec::new(), message.parent_file().messages().collect()),
    };
    indexes.push(siblings.iter().take_while(|sibling| *sibling != message).count() as i64);
    indexes
}
