//! Compiles a Protobuf file in memory, from its text or from its Base64-encoded descriptor.
//!
//! Both forms yield the same descriptor, from which the stored text is printed, so a schema registry lookup with one
//! form finds the other. The order of messages never changes, because a record identifies its message type by position.
//!
//! A file that parses but cannot be linked gets a second attempt with `leniency`, and is then stored as submitted.

mod evolution;
mod imports;
mod leniency;
mod limits;
mod text;

use std::collections::BTreeMap;
use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use prost::encoding::string;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{FileDescriptor, MessageDescriptor};
use protox::file::{File, FileResolver, GoogleFileResolver};

pub(crate) use self::evolution::compare;
pub use self::leniency::declared_name;
use self::text::{MapStyle, print, print_with};
use crate::json::without_comments;
use crate::{REFERENCES_MAX, SchemaError, SchemaSource};

/// The file name under which the schema's own text is compiled, and which appears in errors.
const ROOT_FILE: &str = "(schema)";
/// In a longer text, only syntax errors have a line number, because `protox` takes quadratic time to process source
/// positions.
const LOCATED_BYTES_MAX: usize = 64 << 10;
/// The limit on public imports. `protox` follows every path through them, which takes exponential time.
const PUBLIC_IMPORTS_MAX: usize = 40;
const NAME_FIELD: u32 = 1;
const SYNTAX_FIELD: u32 = 12;

pub struct ProtobufFile {
    pub descriptor: FileDescriptor,
    source: SchemaSource,
    /// The style in which the source text writes its map fields.
    maps: MapStyle,
    is_descriptor: bool,
    /// The options that lenient compilation removed from the descriptor. `None` if the file compiled without leniency.
    set_aside: Option<Vec<String>>,
}

/// All files that a file imports, directly or indirectly, except those built into `protox`.
struct ImportedFiles {
    /// The files by import path. A missing import is represented by an empty file.
    files: BTreeMap<String, File>,
    missing: Vec<String>,
}

/// Resolves import paths to already parsed files, without touching the file system.
struct ParsedFiles(BTreeMap<String, File>);

impl FileResolver for ParsedFiles {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        self.0.get(name).cloned().map_or_else(|| GoogleFileResolver::new().open_file(name), Ok)
    }
}

/// Returns the paths that a Protobuf text imports, except the built-in ones. The list is empty if the text does not
/// parse.
pub fn protobuf_imports(text: &str) -> Vec<String> {
    let all = parse_file(ROOT_FILE, text).map(|file| FileDescriptorProto::from(file).dependency).unwrap_or_default();
    all.into_iter().filter(|path| !imports::is_built_in(path)).collect()
}

impl ProtobufFile {
    pub fn parse(source: &SchemaSource) -> Result<Self, SchemaError> {
        source.check_size()?;
        let root = parse_file(ROOT_FILE, &source.text)?;
        let is_descriptor = root.source().is_none();
        let is_spelled = is_descriptor || limits::spells_entries(&root.file_descriptor_proto().message_type);

        // Drop the source positions of a large text, because they take more memory than the definitions.
        let root = if source.text.len() <= LOCATED_BYTES_MAX { root } else { without_positions(root) };
        let imported = imported_files(&root, source)?;

        let strict = imported.missing.is_empty().then(|| compile(without_positions(root.clone()), &imported.files));
        let (descriptor, set_aside) = match strict {
            Some(Ok(descriptor)) => (descriptor, None),
            _ => {
                let (descriptor, set_aside) = compile_leniently(root, imported, source)?;
                (descriptor, Some(set_aside))
            }
        };

        let maps = if is_spelled { MapStyle::Spelled } else { MapStyle::InPlace };
        Ok(Self { descriptor, source: source.clone(), maps, is_descriptor, set_aside })
    }

    /// Checks that the schema's printed text parses, unless the file cannot be printed completely. A descriptor can
    /// express things that no text can, such as a required field in proto3.
    pub(crate) fn validate(&self) -> Result<(), SchemaError> {
        self.check_maps()?;
        let printed = print(&self.descriptor, self.maps, false);
        if printed.is_complete {
            from_text(ROOT_FILE, &printed.text.replace(leniency::NAME_MARK, "_"))?;
        }
        Ok(())
    }

    /// Refuses a map, or a map's value, that is declared as a group. No text can express either.
    fn check_maps(&self) -> Result<(), SchemaError> {
        let all = self.descriptor.parent_pool().all_messages();
        for message in all.filter(|message| message.parent_file() == self.descriptor) {
            for field in message.fields().filter(|field| field.is_group()) {
                if message.is_map_entry() || field.kind().as_message().is_some_and(MessageDescriptor::is_map_entry) {
                    let problem = "a map or its value cannot have the type of a group; use TYPE_MESSAGE";
                    return Err(SchemaError::invalid(field.full_name(), problem));
                }
            }
        }
        Ok(())
    }

    /// Returns the message types that a record can name: those defined in this file, except map entries.
    pub(crate) fn messages(&self) -> impl Iterator<Item = MessageDescriptor> {
        let all = self.descriptor.parent_pool().all_messages();
        all.filter(|message| message.parent_file() == self.descriptor && !message.is_map_entry())
    }

    /// Returns the message type at a frame's index path. Each `map` field has a generated entry message, which only
    /// some serializers count, as `counts_maps` selects.
    pub fn message_at(&self, indexes: &[usize], counts_maps: bool) -> Option<MessageDescriptor> {
        let (first, nested) = indexes.split_first()?;
        let outermost = self.descriptor.messages().nth(*first)?;
        nested.iter().try_fold(outermost, |outer, index| {
            let inner = outer.child_messages().filter(|inner| counts_maps || !inner.is_map_entry()).nth(*index);
            inner.filter(|inner| !inner.is_map_entry())
        })
    }

    /// Returns the text that a schema registry stores. A file that cannot be printed losslessly is stored as submitted.
    pub(crate) fn stored_text(&self, normalize: bool) -> String {
        self.checked_text(self.maps, normalize)
            .unwrap_or_else(|| self.source.text.trim_start_matches('\u{feff}').into())
    }

    pub(crate) fn other_stored_text(&self, normalize: bool) -> Option<String> {
        let other = if self.maps == MapStyle::Spelled { MapStyle::InPlace } else { MapStyle::Spelled };
        let [own_text, other_text] = [self.maps, other].map(|maps| print(&self.descriptor, maps, normalize).text);
        if own_text == other_text { None } else { self.checked_text(other, normalize) }
    }

    pub(crate) fn equality_key(&self, normalize: bool) -> String {
        let set_aside = self.set_aside.iter().flatten().map(|line| format!("\n// {line}"));
        [print(&self.descriptor, MapStyle::InPlace, normalize).text].into_iter().chain(set_aside).collect()
    }

    pub(crate) fn is_lenient(&self) -> bool {
        self.set_aside.is_some()
    }

    /// Returns true if a normalised lookup with this schema should find `stored`.
    ///
    /// The Java serializer's normalisation moves `map<K, V>` before all nested messages, and then counts no map
    /// entries. A producer that sends a descriptor does count them, so in that case their positions must agree.
    pub(crate) fn finds_normalized(&self, stored: &Self) -> bool {
        let maps = if self.maps == MapStyle::Spelled { MapStyle::InPlace } else { MapStyle::Unplaced };
        self.has_options_of(stored)
            && print(&self.descriptor, maps, true).text == print(&stored.descriptor, maps, true).text
    }

    /// Returns true if `stored` may be the text that Confluent's registry printed for this file. That registry puts
    /// `map<K, V>` before all nested messages, and drops the custom options of a descriptor because it cannot read
    /// them. A stored text with undeclared options therefore cannot have come from a descriptor.
    pub(crate) fn finds_reprinted(&self, stored: &Self, normalize: bool) -> bool {
        let expected = print(&stored.descriptor, MapStyle::InPlace, normalize).text;
        let matches = |maps, has_custom| print_with(&self.descriptor, maps, normalize, has_custom).text == expected;
        let matches = |maps| matches(maps, true) || self.is_descriptor && matches(maps, false);
        self.has_options_of(stored)
            && (matches(MapStyle::InPlace) || stored.maps == MapStyle::InPlace && matches(MapStyle::Unplaced))
    }

    fn has_options_of(&self, other: &Self) -> bool {
        self.set_aside.iter().flatten().eq(other.set_aside.iter().flatten())
    }

    /// Prints the schema, and returns the text only if it compiles again. A stored text that does not compile would
    /// make its ID unreadable forever.
    fn checked_text(&self, maps: MapStyle, normalize: bool) -> Option<String> {
        let printed = print(&self.descriptor, maps, normalize);
        let source = SchemaSource { text: printed.text, ..self.source.clone() };
        let compiles = printed.is_complete
            && !self.is_lenient()
            && (source.text == self.source.text || Self::parse(&source).is_ok_and(|it| !it.is_lenient()));
        compiles.then_some(source.text)
    }

    pub(crate) fn serialized(&self) -> String {
        let bytes = if self.is_lenient() {
            let mut file = self.descriptor.file_descriptor_proto().clone();
            leniency::restore_names(&mut file.message_type);
            file.encode_to_vec()
        } else {
            self.descriptor.encode_to_vec()
        };
        let rest = bytes.strip_prefix(string_field(NAME_FIELD, ROOT_FILE).as_slice()).unwrap_or(&bytes);
        STANDARD.encode([&string_field(NAME_FIELD, "default"), rest].concat())
    }
}

fn compile(root: File, imported: &BTreeMap<String, File>) -> Result<FileDescriptor, SchemaError> {
    let mut files = imported.clone();
    files.insert(ROOT_FILE.to_owned(), root);
    let mut compiler = protox::Compiler::with_file_resolver(ParsedFiles(files));
    compiler.open_file(ROOT_FILE)?;
    compiler.descriptor_pool().get_file_by_name(ROOT_FILE).ok_or(SchemaError::NoMessage)
}

/// Compiles the files after relaxing them, and also returns the options that were removed. An import may be missing if
/// none of its types are used.
fn compile_leniently(
    root: File,
    imported: ImportedFiles,
    source: &SchemaSource,
) -> Result<(FileDescriptor, Vec<String>), SchemaError> {
    let mut files = BTreeMap::new();
    for (path, file) in imported.files {
        let mut file = FileDescriptorProto::from(file);
        leniency::relax(&mut file);
        files.insert(path, File::from(file));
    }

    let mut root = FileDescriptorProto::from(root);
    let set_aside = leniency::relax(&mut root);
    let positions = root.source_code_info.take().filter(|_| source.text.len() <= LOCATED_BYTES_MAX);
    let error = match compile(root.clone().into(), &files) {
        Ok(descriptor) => return Ok((descriptor, set_aside)),
        Err(error) => error,
    };

    // Report a missing import as the likely cause. Otherwise compile again with source positions, to get a line number.
    if let Some(path) = imported.missing.into_iter().next() {
        return Err(SchemaError::MissingImport(path));
    }
    let located = positions.map(|it| FileDescriptorProto { source_code_info: Some(it), ..root });
    Err(located.and_then(|root| compile(root.into(), &files).err()).unwrap_or(error))
}

fn imported_files(root: &File, source: &SchemaSource) -> Result<ImportedFiles, SchemaError> {
    let mut files = BTreeMap::<String, File>::new();
    let mut missing = Vec::new();
    let mut open = root.file_descriptor_proto().dependency.clone();
    let mut public_count = root.file_descriptor_proto().public_dependency.len();

    while let Some(path) = open.pop() {
        if files.contains_key(&path) || GoogleFileResolver::new().open_file(&path).is_ok() {
            continue;
        }

        let referenced = source.references.iter().find(|(name, _)| *name == path).map(|(_, text)| text.clone());
        let Some(text) = referenced.or_else(|| imports::text(&path)) else {
            if missing.len() == REFERENCES_MAX {
                return Err(SchemaError::MissingImport(path));
            }
            files.insert(path.clone(), FileDescriptorProto { name: Some(path.clone()), ..Default::default() }.into());
            missing.push(path);
            continue;
        };

        let file = parse_file(&path, &text).map_err(|error| error.of_reference(&path))?;
        open.extend_from_slice(&file.file_descriptor_proto().dependency);
        public_count += file.file_descriptor_proto().public_dependency.len();
        files.insert(path, without_positions(file));
    }

    if public_count > PUBLIC_IMPORTS_MAX {
        return Err(SchemaError::TooMany { what: "public imports, with its references", limit: PUBLIC_IMPORTS_MAX });
    }
    Ok(ImportedFiles { files, missing })
}

/// Decodes a Base64 descriptor, which the Python and .NET serializers register and some schema registries return. The
/// result is empty if `text` is not Base64.
fn descriptor_bytes(text: &str) -> Vec<u8> {
    STANDARD.decode(text.trim_start_matches('\u{feff}').trim()).unwrap_or_default()
}

/// Counts the fields of a Base64 descriptor at all depths, without building it. Returns 0 if `text` is not Base64.
pub(crate) fn descriptor_fields(text: &str) -> usize {
    // A descriptor that is nested too deeply can count as 0, because the parser rejects it before decoding anything.
    limits::check_bytes(&descriptor_bytes(text), 0).unwrap_or_default()
}

fn parse_file(name: &str, text: &str) -> Result<File, SchemaError> {
    let bytes = descriptor_bytes(text);
    limits::check_bytes(&bytes, 0)?;
    let file = match decode_descriptor(name, bytes) {
        Some(file) => file,
        None => {
            let text = without_comments(text, &['"', '\'']);
            if text.trim_start().starts_with("edition") {
                return Err(SchemaError::Edition);
            }
            if text.trim().is_empty() {
                return Err(SchemaError::NoMessage);
            }
            from_text(name, &text)?
        }
    };
    limits::check(file.file_descriptor_proto(), file.source().is_none())?;
    Ok(file)
}

/// Parses a `.proto` text after escaping its non-ASCII bytes. In an unoptimised build, the `protox` lexer uses a stack
/// frame for each non-ASCII character. These are valid only in strings, where escapes are equivalent.
fn from_text(name: &str, text: &str) -> Result<File, protox::Error> {
    let mut ascii = String::with_capacity(text.len());
    for byte in text.bytes() {
        let _ = if byte.is_ascii() { ascii.write_char(byte.into()) } else { write!(ascii, "\\{byte:o}") };
    }
    File::from_source(name, &ascii)
}

fn decode_descriptor(name: &str, mut bytes: Vec<u8>) -> Option<File> {
    if bytes.is_empty() {
        return None;
    }
    // Override fields by appending them, because a later field replaces an earlier one. Re-encoding the descriptor
    // would lose its custom options.
    if FileDescriptorProto::decode(bytes.as_slice()).ok()?.syntax().is_empty() {
        bytes.extend(string_field(SYNTAX_FIELD, "proto2"));
    }
    bytes.extend(string_field(NAME_FIELD, name));
    File::decode_file_descriptor_proto(bytes.as_slice()).ok()
}

fn without_positions(file: File) -> File {
    if file.source().is_none() { file } else { FileDescriptorProto { source_code_info: None, ..file.into() }.into() }
}

fn string_field(number: u32, text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    string::encode(number, &text.to_owned(), &mut bytes);
    bytes
}
