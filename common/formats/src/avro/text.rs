//! Prints an Avro schema in the form of Avro's Java library, which is the form that Confluent's registry stores.
//!
//! Members have a fixed order, and other properties follow in their own. A primitive type without properties is its name. A
//! namespace is written only where it changes.

use super::{AvroSchema, full_name, is_built_in, name_of, split_name};
use crate::json::{JsonStyle, JsonValue, write_list, write_name, write_string};

/// Java's library drops these where they have no meaning, so its serializer looks a schema up without them.
const RESERVED: [&str; 9] = ["doc", "fields", "items", "name", "namespace", "size", "symbols", "values", "aliases"];

impl AvroSchema {
    pub(crate) fn text(&self, style: JsonStyle) -> String {
        let mut out = String::new();
        AvroPrinter { style }.schema(&self.json, "", &mut out);
        out
    }
}

struct AvroPrinter {
    style: JsonStyle,
}

impl AvroPrinter {
    fn schema(&self, json: &JsonValue, namespace: &str, out: &mut String) {
        match (json, json["type"].as_str()) {
            (JsonValue::String(name), _) => write_string(relative(name, namespace), out),
            (JsonValue::Array(branches), _) => write_list(branches, out, |it, out| self.schema(it, namespace, out)),
            (_, Some("record" | "error")) => self.definition(json, "fields", namespace, out),
            (_, Some("enum")) => self.definition(json, "symbols", namespace, out),
            (_, Some("fixed")) => self.definition(json, "size", namespace, out),
            (_, Some("array")) => self.unnamed(json, &["type", "items"], namespace, out),
            (_, Some("map")) => self.unnamed(json, &["type", "values"], namespace, out),
            _ if self.properties(json, &["type"], &RESERVED).is_empty() => self.schema(&json["type"], namespace, out),
            _ => self.unnamed(json, &["type"], namespace, out),
        }
    }

    fn unnamed(&self, json: &JsonValue, members: &[&str], namespace: &str, out: &mut String) {
        out.push('{');
        for member in members {
            write_name(member, out);
            self.schema(&json[member], namespace, out);
        }
        out.push_str(&self.properties(json, members, &RESERVED));
        out.push('}');
    }

    fn definition(&self, json: &JsonValue, content: &str, outer: &str, out: &mut String) {
        let full = name_of(json, outer).unwrap_or_default();
        let (namespace, name) = split_name(&full);
        out.push('{');
        self.member(json, "type", out);
        write_name("name", out);
        write_string(name, out);
        if namespace != outer {
            write_name("namespace", out);
            write_string(namespace, out);
        }
        self.doc(json, out);
        let mut written = vec!["type", "name", "namespace", "doc", "aliases", content];
        if content == "fields" {
            write_name(content, out);
            write_list(json[content].as_array().unwrap_or_default(), out, |it, out| self.field(it, namespace, out));
        } else {
            self.member(json, content, out);
        }
        if content == "symbols" {
            self.member(json, "default", out);
            written.push("default");
        }
        out.push_str(&self.properties(json, &written, &RESERVED));
        self.aliases(json, namespace, out);
        out.push('}');
    }

    fn field(&self, json: &JsonValue, namespace: &str, out: &mut String) {
        out.push('{');
        self.member(json, "name", out);
        write_name("type", out);
        self.schema(&json["type"], namespace, out);
        self.doc(json, out);
        self.member(json, "default", out);
        if json["order"].as_str() != Some("ascending") {
            self.member(json, "order", out);
        }
        self.aliases(json, "", out);
        out.push_str(&self.properties(json, &["name", "type", "doc", "default", "order", "aliases"], &[]));
        out.push('}');
    }

    fn member(&self, json: &JsonValue, name: &str, out: &mut String) {
        if let Some(value) = json.get(name) {
            write_name(name, out);
            value.write(self.style, out);
        }
    }

    fn doc(&self, json: &JsonValue, out: &mut String) {
        if !matches!(json["doc"], JsonValue::Null) {
            self.member(json, "doc", out);
        }
    }

    fn aliases(&self, json: &JsonValue, namespace: &str, out: &mut String) {
        let Some(aliases) = json["aliases"].as_strings() else { return self.member(json, "aliases", out) };
        let mut aliases: Vec<_> = aliases.into_iter().map(|alias| relative(alias, namespace)).collect();
        if self.style.is_sorted {
            aliases.sort_unstable();
        }
        if !aliases.is_empty() {
            write_name("aliases", out);
            write_list(&aliases, out, |alias, out| write_string(alias, out));
        }
    }

    /// The members other than `written`, each after a comma.
    fn properties(&self, json: &JsonValue, written: &[&str], not_in_key: &[&str]) -> String {
        let mut out = String::new();
        for member in json.members(self.style) {
            let name = member.name.as_str();
            let is_left_out = written.contains(&name) || (self.style.is_key && not_in_key.contains(&name));
            if !is_left_out {
                self.member(json, name, &mut out);
            }
        }
        out
    }
}

/// The shortest spelling of a name within a namespace.
fn relative<'a>(name: &'a str, namespace: &str) -> &'a str {
    let (_, short) = split_name(name);
    if short.len() < name.len() && !is_built_in(short) && full_name(short, namespace) == name { short } else { name }
}
