//! What the Protobuf decoder and encoder need to know about each message type. It is copied from the descriptors once,
//! because asking them costs more than reading or writing a field.

use std::collections::{BTreeMap, HashMap};

use odradek_formats::declared_name;
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};

/// The layouts of all messages of a schema and its imports.
pub struct MessageTable {
    layouts: Vec<MessageLayout>,
    by_name: BTreeMap<String, usize>,
}

pub struct MessageLayout {
    pub descriptor: MessageDescriptor,
    pub form: JsonForm,
    /// The fields and extensions. Invariant: sorted by number.
    pub fields: Vec<FieldLayout>,
    /// The index in `fields` for each declared name and each JSON name.
    pub by_name: HashMap<String, usize>,
    /// The indexes of the required fields.
    pub required: Vec<usize>,
}

/// How a message appears in JSON. Some of Google's well-known types are not objects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum JsonForm {
    Object,
    Timestamp,
    Duration,
    Value,
    /// The message appears as its only field.
    Wrapper,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FieldShape {
    /// A single value, whose default is not stored.
    Implicit,
    /// A single value that may be absent.
    Optional,
    List,
    PackedList,
    Map,
}

pub struct FieldLayout {
    pub number: u32,
    pub name: String,
    pub kind: Kind,
    pub shape: FieldShape,
    pub is_group: bool,
    /// The number of the first field of this field's `oneof`.
    pub oneof: Option<u32>,
    /// The index in the table of the field's message type, or of its map entry.
    message: Option<usize>,
}

#[derive(Clone, Copy)]
pub struct MessageType<'a> {
    table: &'a MessageTable,
    pub layout: &'a MessageLayout,
}

impl MessageTable {
    pub fn new(pool: &DescriptorPool) -> Self {
        let by_name: BTreeMap<String, usize> =
            pool.all_messages().map(|message| message.full_name().to_owned()).zip(0..).collect();
        Self { layouts: pool.all_messages().map(|message| MessageLayout::new(message, &by_name)).collect(), by_name }
    }

    /// Returns the type of `message`, which must belong to this table's pool.
    pub fn get(&self, message: &MessageDescriptor) -> MessageType<'_> {
        MessageType { table: self, layout: &self.layouts[self.by_name[message.full_name()]] }
    }
}

impl<'a> MessageType<'a> {
    /// Returns the message type of `field`, or `None` for a scalar.
    pub fn of(self, field: &FieldLayout) -> Option<Self> {
        Some(Self { layout: &self.table.layouts[field.message?], ..self })
    }

    pub fn field(self, number: u32) -> Option<&'a FieldLayout> {
        let fields = &self.layout.fields;
        fields.binary_search_by_key(&number, |field| field.number).ok().map(|index| &fields[index])
    }
}

impl MessageLayout {
    fn new(descriptor: MessageDescriptor, messages: &BTreeMap<String, usize>) -> Self {
        let index_of = |kind: &Kind| kind.as_message().map(|message| messages[message.full_name()]);
        let own = descriptor.fields().map(|field| FieldLayout {
            number: field.number(),
            name: declared_name(field.name()).to_owned(),
            kind: field.kind(),
            shape: shape_of(&field),
            is_group: field.is_group(),
            oneof: field.containing_oneof().and_then(|oneof| Some(oneof.fields().next()?.number())),
            message: index_of(&field.kind()),
        });
        let extensions = descriptor.extensions().map(|field| FieldLayout {
            number: field.number(),
            name: field.json_name().to_owned(),
            kind: field.kind(),
            shape: if field.is_list() { list_shape(field.is_packed()) } else { FieldShape::Optional },
            is_group: field.is_group(),
            oneof: None,
            message: index_of(&field.kind()),
        });
        let mut fields = Vec::from_iter(own.chain(extensions));
        fields.sort_by_key(|field| field.number);

        // Add the declared names last, because one of them may be the JSON name of another field.
        let position = |field: &FieldDescriptor| fields.partition_point(|other| other.number < field.number());
        let json_names = descriptor.fields().map(|field| (field.json_name().to_owned(), position(&field)));
        let by_name = json_names.chain(fields.iter().map(|field| field.name.clone()).zip(0..)).collect();
        let required = descriptor.fields().filter(FieldDescriptor::is_required).map(|field| position(&field)).collect();

        let form = match descriptor.full_name().strip_prefix("google.protobuf.") {
            Some("Timestamp") => JsonForm::Timestamp,
            Some("Duration") => JsonForm::Duration,
            Some("Value") => JsonForm::Value,
            Some(
                "Struct" | "ListValue" | "DoubleValue" | "FloatValue" | "Int64Value" | "UInt64Value" | "Int32Value"
                | "UInt32Value" | "BoolValue" | "StringValue" | "BytesValue",
            ) if fields.len() == 1 => JsonForm::Wrapper,
            _ => JsonForm::Object,
        };
        Self { descriptor, form, fields, by_name, required }
    }
}

fn shape_of(field: &FieldDescriptor) -> FieldShape {
    if field.is_map() {
        FieldShape::Map
    } else if field.is_list() {
        list_shape(field.is_packed())
    } else if field.supports_presence() {
        FieldShape::Optional
    } else {
        FieldShape::Implicit
    }
}

fn list_shape(is_packed: bool) -> FieldShape {
    if is_packed { FieldShape::PackedList } else { FieldShape::List }
}

/// Returns the wire type of `kind` if repeated fields of that kind can be packed.
pub fn packed_wire_type(kind: &Kind) -> Option<u64> {
    match kind {
        Kind::String | Kind::Bytes | Kind::Message(_) => None,
        Kind::Double | Kind::Fixed64 | Kind::Sfixed64 => Some(1),
        Kind::Float | Kind::Fixed32 | Kind::Sfixed32 => Some(5),
        _ => Some(0),
    }
}
