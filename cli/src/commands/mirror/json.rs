//! Prints a response of the admin API as JSON, so that `admin.proto` also documents the JSON output of
//! `odradek mirror`.
//!
//! Protobuf's standard JSON mapping would be inconsistent with the other commands. Here, fields keep their snake_case
//! names, numbers stay numbers, an absent field is null, and an enum value is the last word of its name in lower case.

use odradek_client::error::ClientError;
use odradek_proto::call::{ADMIN_SERVICE, AdminCall};
use odradek_terminal::output::{self, OutputFormat, Page};
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, ReflectMessage, Value};
use serde_json::Value as Json;

use super::Context;

/// Prints the response to the admin call `R` as JSON, or `page` in the other output formats. If `executed` is given, it
/// is added as a JSON field, to distinguish a preview from a change.
pub fn print<R: AdminCall>(
    context: &Context,
    response: &R::Response,
    executed: Option<bool>,
    page: Page,
) -> Result<(), ClientError> {
    let mut json = if context.output == OutputFormat::Json { of_response::<R>(response) } else { Json::Null };
    if let Some(executed) = executed {
        json["executed"] = executed.into();
    }
    output::print_verdict(context.output, &json, |_| page)
}

fn of_response<R: AdminCall>(response: &R::Response) -> Json {
    let pool = DescriptorPool::decode(odradek_proto::DESCRIPTORS).expect("the build has checked the contracts");
    let service = pool.get_service_by_name(ADMIN_SERVICE).expect("the contracts have the admin service");
    let method = service.methods().find(|method| method.name() == R::METHOD).expect("a call is one of its methods");
    let mut message = DynamicMessage::new(method.output());
    message.transcode_from(response).expect("the type was generated from this descriptor");
    of_message(&message)
}

fn of_message(message: &DynamicMessage) -> Json {
    let descriptor = message.descriptor();
    let fields = descriptor.fields().map(|field| {
        let is_absent = field.supports_presence() && !message.has_field(&field);
        let value = if is_absent { Json::Null } else { of_value(&message.get_field(&field), &field.kind()) };
        (field.name().to_owned(), value)
    });
    fields.collect()
}

fn of_value(value: &Value, kind: &Kind) -> Json {
    match value {
        Value::Bool(flag) => (*flag).into(),
        Value::I32(number) => (*number).into(),
        Value::I64(number) => (*number).into(),
        Value::U32(number) => (*number).into(),
        Value::U64(number) => (*number).into(),
        Value::F32(number) => (*number).into(),
        Value::F64(number) => (*number).into(),
        Value::String(text) => text.as_str().into(),
        Value::EnumNumber(number) => {
            let known = kind.as_enum().and_then(|values| values.get_value(*number));
            enum_word(known.as_ref().map_or("", |value| value.name())).into()
        }
        Value::Message(message) => of_message(message),
        Value::List(items) => items.iter().map(|item| of_value(item, kind)).collect(),
        // No response about mirrors has a bytes or map field.
        Value::Bytes(_) | Value::Map(_) => Json::Null,
    }
}

/// Returns the last word of a protobuf enum value in lower case, such as `paused` for `MIRROR_STATE_PAUSED`. An
/// unspecified or unnamed value becomes `unknown`.
pub fn enum_word(name: &str) -> String {
    match name.rsplit_once('_') {
        None | Some((_, "UNSPECIFIED")) => "unknown".to_owned(),
        Some((_, word)) => word.to_lowercase(),
    }
}

#[cfg(test)]
mod tests {
    use odradek_proto::admin::{ListMirrorsRequest, ListMirrorsResponse, MirrorListing, MirrorState};
    use serde_json::json;

    use super::*;

    #[test]
    fn zero_differs_from_absent_and_a_later_state_is_unknown() {
        let paused = MirrorListing { state: MirrorState::Paused.into(), lag_records: Some(0), ..Default::default() };
        let mirrors = vec![paused, MirrorListing { state: 99, ..Default::default() }];
        let all = of_response::<ListMirrorsRequest>(&ListMirrorsResponse { mirrors, metadata_offset: 7 });
        let shown = [0, 1].map(|at| ["state", "lag_records", "problems"].map(|name| &all["mirrors"][at][name]));
        assert_eq!(json!(shown), json!([["paused", 0, []], ["unknown", null, []]]));
    }
}
