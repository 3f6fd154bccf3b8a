//! The types that only the mutations of a MutatingAdmissionPolicy may use: `Object`, `Object.PATH` and `JSONPatch`.

use crate::error::EvalError;
use crate::types::Type;
use crate::value::Value;

pub(crate) const OBJECT: &str = "Object";
pub(crate) const JSON_PATCH: &str = "JSONPatch";
/// The function that escapes a key for a JSON pointer.
pub(crate) const ESCAPE_KEY: &str = "jsonpatch.escapeKey";

/// Returns whether a name denotes one of these types.
pub(crate) fn is_type(name: &str) -> bool {
    name == JSON_PATCH || name.split('.').next() == Some(OBJECT)
}

/// Returns the type of a field. `Object` types have every field, because a policy may match any kind.
pub(crate) fn field_type(of: &str, field: &str) -> Option<Type> {
    match field {
        _ if of != JSON_PATCH => Some(Type::Dyn),
        "op" | "path" | "from" => Some(Type::String),
        "value" => Some(Type::Dyn),
        _ => None,
    }
}

/// Checks a field's value at runtime, since the type checker accepts `dyn` for a string.
pub(crate) fn check_field(of: &str, field: &str, value: &Value<'_>) -> Result<(), EvalError> {
    if field_type(of, field) != Some(Type::String) {
        return Ok(());
    }
    let go_type = match value {
        Value::String(_) => return Ok(()),
        Value::Null => "structpb.NullValue",
        Value::Int(_) => "int64",
        Value::Uint(_) => "uint64",
        Value::Double(_) => "float64",
        other => other.type_name(),
    };
    Err(EvalError::failed(format!(
        "unexpected type {go_type} for JSONPatchType '{field}' field"
    )))
}
