//! Repair of JSON values that k8s-openapi would reject.

use engenho_catalog::Schema;
use engenho_catalog::schema::SchemaType;
use engenho_patch::scalar::{self, Codec, ZERO_TIME_S};
use engenho_patch::{meta, round_trip};
use serde_json::{Map, Value};

/// Unix seconds of `9999-12-30T22:00:00Z`, the latest time that k8s-openapi holds.
const TIME_MAX_S: i64 = 253_402_207_200;
/// Unix seconds of `0000-01-01T00:00:00Z`, the earliest time that RFC 3339 can express.
const TIME_MIN_S: i64 = -62_167_219_200;

/// Repairs a value of that schema, and logs the fields that it has to drop.
pub(crate) fn repair(value: &mut Value, schema: Schema<'_>) {
    visit(value, schema, "");
}

/// Repairs a value and returns whether to keep it. `object` names the enclosing API object for the log.
fn visit(value: &mut Value, schema: Schema<'_>, object: &str) -> bool {
    if value.is_null() || schema.preserves_unknown() {
        return true;
    }
    if let Some(codec) = Codec::of(&schema) {
        return readable_scalar(codec, value)
            .map(|readable| *value = readable)
            .is_some();
    }
    let own_name = schema.body().kinds.first().map(|kind| {
        let (namespace, name) = (meta::namespace(value), meta::name(value));
        format!("{} {namespace}/{name}", kind.kind)
    });
    let object = own_name.as_deref().unwrap_or(object);
    match (schema.schema_type(), value) {
        (Some(SchemaType::Object), Value::Object(members)) => {
            visit_members(members, schema, object);
            true
        }
        (Some(SchemaType::Array), Value::Array(list)) => {
            if let Some(items) = schema.items() {
                list.retain_mut(|item| visit_element(item, items, object) || dropped(object, "a list item"));
            }
            true
        }
        (Some(SchemaType::Integer), value) => value.as_i64().is_some_and(|number| fits(number, schema)),
        (Some(SchemaType::String), Value::String(_))
        | (Some(SchemaType::Boolean), Value::Bool(_))
        | (Some(SchemaType::Number), Value::Number(_)) => true,
        _ => false,
    }
}

fn visit_members(members: &mut Map<String, Value>, schema: Schema<'_>, object: &str) {
    members.retain(|name, value| {
        let kept = match (schema.property(name), schema.additional_properties()) {
            (Some(property), _) => visit(value, property, object),
            (None, Some(values)) => visit_element(value, values, object),
            (None, None) => true,
        };
        kept || dropped(object, name)
    });
    for name in required_times(schema) {
        if members.get(name).is_none_or(Value::is_null) {
            members.insert(name.to_owned(), zero_time());
        }
    }
}

/// Repairs a list item or map value, which the structs cannot represent as null.
fn visit_element(value: &mut Value, schema: Schema<'_>, object: &str) -> bool {
    if !visit(value, schema, object) {
        return false;
    }
    if value.is_null() {
        *value = match schema.schema_type() {
            _ if is_time(&schema) => zero_time(),
            Some(SchemaType::Array) => Value::Array(Vec::new()),
            Some(SchemaType::Object) => Value::Object(Map::new()),
            _ => round_trip::zero_value(&schema),
        };
        if let Value::Object(members) = value {
            visit_members(members, schema, object);
        }
    }
    true
}

fn zero_time() -> Value {
    scalar::format_time(ZERO_TIME_S, None).into()
}

fn dropped(object: &str, field: &str) -> bool {
    tracing::warn!(
        object,
        field,
        "failed to decode a field of a stored object; ignoring the field"
    );
    false
}

/// Returns the names of the time fields that k8s-openapi requires.
pub(crate) fn required_times<'a>(schema: Schema<'a>) -> impl Iterator<Item = &'a str> {
    let required = schema.required().iter().map(|name| &**name);
    required.filter(move |name| schema.property(name).is_some_and(|property| is_time(&property)))
}

pub(crate) fn is_time(schema: &Schema<'_>) -> bool {
    schema.format() == Some("date-time")
}

/// Returns whether a number is in the range of an integer field.
pub(crate) fn fits(number: i64, schema: Schema<'_>) -> bool {
    schema.format() != Some("int32") || i32::try_from(number).is_ok()
}

/// Returns the decodable form of a scalar, or `None` if it has none.
pub(crate) fn readable_scalar(codec: Codec, value: &Value) -> Option<Value> {
    match codec {
        Codec::Time | Codec::MicroTime => match scalar::parse_time(value.as_str()?)? {
            (TIME_MIN_S..TIME_MAX_S, _) => codec.canonical(value),
            (seconds, _) => scalar::format_time(seconds.clamp(TIME_MIN_S, TIME_MAX_S), None).map(Value::from),
        },
        // The struct keeps the string unparsed, and the code that parses it reports an invalid quantity.
        Codec::Quantity if value.is_string() => codec.canonical(value).or_else(|| Some(value.clone())),
        _ => codec.canonical(value),
    }
}
