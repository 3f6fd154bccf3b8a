//! Conversion of the result of a MutatingAdmissionPolicy's expression to an apply configuration or a JSON patch.

use serde_json::Value as Json;

use crate::patch_types::{JSON_PATCH, OBJECT};
use crate::types::Type;
use crate::value::{Map, Value};

/// Maximum size of a patch, as of a request body. CEL values share their parts, so a cheap one can be huge as JSON.
const PATCH_BYTES_MAX: usize = 3 << 20;
/// Size that is counted for each value, in addition to its text.
const VALUE_BYTES: usize = 4;
/// Maximum nesting of a patch.
const DEPTH_MAX: usize = 128;

/// The `patchType` of a mutation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PatchType {
    /// An `Object{...}`, which is merged into the object.
    ApplyConfiguration,
    /// A list of `JSONPatch{...}`.
    JsonPatch,
}

/// The reason why a value is not a patch.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MutationError {
    /// An initialiser is not named after the field that it is assigned to.
    #[error(
        "type mismatch: unexpected type name {found:?}, expected {wanted:?}, which matches field name path from root Object type"
    )]
    TypeName { found: String, wanted: String },
    /// An apply configuration is not an `Object`.
    #[error("unsupported return type from ApplyConfiguration expression: {0}")]
    NotAnObject(&'static str),
    /// A JSON patch is not a list of `JSONPatch`.
    #[error("type mismatch: JSONPatchType.expression should evaluate to array of JSONPatch")]
    NotOperations,
    /// A value or a map key has no JSON form.
    #[error("expression evaluated to a type that could not marshal to JSON: {0}")]
    NotJson(&'static str),
    /// The patch exceeds a limit.
    #[error("the patch is too large or too deeply nested")]
    TooLarge,
}

impl PatchType {
    /// All patch types, sorted by name.
    pub const ALL: [Self; 2] = [Self::ApplyConfiguration, Self::JsonPatch];

    /// Parses a `patchType`.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.name() == name)
    }

    /// Returns the value of `patchType`.
    pub fn name(self) -> &'static str {
        match self {
            Self::ApplyConfiguration => "ApplyConfiguration",
            Self::JsonPatch => "JSONPatch",
        }
    }

    /// Returns the field of a mutation that holds the expression.
    pub fn field(self) -> &'static str {
        match self {
            Self::ApplyConfiguration => "applyConfiguration",
            Self::JsonPatch => "jsonPatch",
        }
    }

    /// Returns the type that the expression must have.
    pub fn result_type(self) -> Type {
        match self {
            Self::ApplyConfiguration => Type::opaque(OBJECT),
            Self::JsonPatch => Type::list(Type::opaque(JSON_PATCH)),
        }
    }

    /// Converts an expression's result: to a JSON object for an apply configuration, and to an array for a JSON patch.
    ///
    /// # Errors
    /// The value has the wrong type, has no JSON form or is too large.
    pub fn patch(self, result: &Value<'_>) -> Result<Json, MutationError> {
        let mut converter = Converter {
            bytes_left: PATCH_BYTES_MAX,
        };
        match (self, result) {
            (Self::ApplyConfiguration, Value::Map(Map::Struct(..))) => converter.value(result, Some(OBJECT), 0),
            (Self::ApplyConfiguration, other) => Err(MutationError::NotAnObject(other.type_name())),
            (Self::JsonPatch, Value::List(list)) => list.iter().map(|item| converter.operation(&item)).collect(),
            (Self::JsonPatch, _) => Err(MutationError::NotOperations),
        }
    }
}

struct Converter {
    bytes_left: usize,
}

impl Converter {
    fn charge(&mut self, bytes: usize) -> Result<(), MutationError> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(MutationError::TooLarge)?;
        Ok(())
    }

    fn operation(&mut self, item: &Value<'_>) -> Result<Json, MutationError> {
        let fields = match item {
            Value::Map(fields) if fields.struct_name() == Some(JSON_PATCH) => fields,
            _ => return Err(MutationError::NotOperations),
        };
        let mut operation = serde_json::Map::new();
        for name in ["op", "path", "from"] {
            let text = fields.field(name).unwrap_or_else(|| Value::text(""));
            if name != "from" || !text.is_zero() {
                operation.insert(name.to_owned(), self.value(&text, None, 0)?);
            }
        }
        if let Some(value) = fields.field("value") {
            // The outermost initialiser may have any name.
            let root = match &value {
                Value::Map(map) => map.struct_name(),
                _ => None,
            };
            operation.insert("value".to_owned(), self.value(&value, root, 0)?);
        }
        Ok(Json::Object(operation))
    }

    /// `wanted` is the name that an initialiser must have here, if names are checked.
    fn value(&mut self, value: &Value<'_>, wanted: Option<&str>, depth: usize) -> Result<Json, MutationError> {
        if depth > DEPTH_MAX {
            return Err(MutationError::TooLarge);
        }
        self.charge(VALUE_BYTES)?;
        match value {
            Value::List(list) => list.iter().map(|item| self.value(&item, wanted, depth + 1)).collect(),
            Value::Map(map) => self.object(map, wanted, depth),
            Value::Optional(Some(of)) => self.value(of, wanted, depth + 1),
            Value::Optional(None) => Ok(Json::Null),
            Value::Double(number) if !number.is_finite() => Err(MutationError::NotJson("double")),
            // Go writes a whole number without a fraction, so it fits an integer field.
            Value::Double(number) if number.fract() == 0.0 && number.abs() < 9.2e18 => Ok(Json::from(*number as i64)),
            scalar => {
                let json = scalar.to_json().ok_or(MutationError::NotJson(scalar.type_name()))?;
                self.charge(json.as_str().map_or(0, str::len))?;
                Ok(json)
            }
        }
    }

    fn object(&mut self, map: &Map<'_>, wanted: Option<&str>, depth: usize) -> Result<Json, MutationError> {
        let names = map.struct_name().zip(wanted);
        if let Some((found, wanted)) = names
            && found != wanted
        {
            return Err(MutationError::TypeName {
                found: found.to_owned(),
                wanted: wanted.to_owned(),
            });
        }
        let mut object = serde_json::Map::new();
        for (key, value) in map.iter() {
            let name = key
                .as_str()
                .ok_or(MutationError::NotJson("map with keys that are not strings"))?;
            // The keys of plain maps are not part of type names.
            let below = names.map(|(own, _)| format!("{own}.{name}"));
            self.charge(below.as_ref().map_or(name.len(), String::len))?;
            object.insert(
                name.to_owned(),
                self.value(&value, below.as_deref().or(wanted), depth + 1)?,
            );
        }
        Ok(Json::Object(object))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::PatchType::{ApplyConfiguration, JsonPatch};
    use super::{Json, PatchType};
    use crate::{Bindings, Budget, Environment, compile, compile_new};

    fn patch(of: PatchType, expression: &str, object: &Json) -> Result<Json, String> {
        let environment = Environment::admission(false, false).with_patch_types();
        let program = compile_new(expression, &environment).and_then(|program| program.expecting(&[of.result_type()]));
        let program = program.map_err(|error| error.to_string())?;
        let result = program.evaluate(&Bindings::new().with("object", object), &mut Budget::per_call());
        let result = result.map_err(|error| error.to_string())?;
        of.patch(&result).map_err(|error| error.to_string())
    }

    #[test]
    fn initialisers_become_patches() {
        let object = json!({"n": 1});
        let expression = "Object{spec: Object.spec{n: object.n + 1, ?m: object.?m, l: [Object.spec.l{k: {'a': 2.0}}]}}";
        let expected = json!({"spec": {"n": 2, "l": [{"k": {"a": 2}}]}});
        assert_eq!(patch(ApplyConfiguration, expression, &object), Ok(expected));
        let expression = "object.n == 1 ? [JSONPatch{op: 'add', path: '/a', value: Object.a{b: Object{c: 3}.c}}] : []";
        let expected = json!([{"op": "add", "path": "/a", "value": {"b": 3}}]);
        assert_eq!(patch(JsonPatch, expression, &object), Ok(expected));
    }

    #[test]
    fn invalid_patches_are_rejected() {
        let doubled = format!(
            "Object{{a: ['{}']{}}}",
            "x".repeat(4096),
            ".map(x, dyn([x, x]))".repeat(12)
        );
        for (of, expression, error) in [
            (
                ApplyConfiguration,
                "Object.spec{}",
                "must evaluate to Object but got Object.spec",
            ),
            (
                ApplyConfiguration,
                "Object{a: [Object.b{}]}",
                r#"name "Object.b", expected "Object.a""#,
            ),
            (ApplyConfiguration, "Object{a: {1: 2}}", "could not marshal"),
            (ApplyConfiguration, doubled.as_str(), "too large"),
            (
                JsonPatch,
                "JSONPatch{}",
                "must evaluate to list(JSONPatch) but got JSONPatch",
            ),
            (
                JsonPatch,
                "[JSONPatch{op: 1}]",
                "field 'op' is 'string' but provided type is 'int'",
            ),
            (
                JsonPatch,
                "[JSONPatch{op: object}]",
                "unexpected type int64 for JSONPatchType 'op' field",
            ),
            (JsonPatch, "[JSONPatch{to: ''}]", "undefined field 'to'"),
        ] {
            let found = patch(of, expression, &json!(1)).unwrap_err();
            assert!(found.contains(error), "{expression}: {found}");
        }
    }

    #[test]
    fn patch_types_are_undeclared_elsewhere() {
        for expression in ["Object{}", "Object.spec", "JSONPatch{}", "jsonpatch.escapeKey('a')"] {
            assert!(compile(expression, &Environment::new()).is_err(), "{expression}");
        }
    }

    proptest! {
        #[test]
        fn escaped_key_points_to_its_entry(key in "[~/01aé]{0,8}") {
            let expression = "[JSONPatch{path: '/' + jsonpatch.escapeKey(object)}]";
            let operations = patch(JsonPatch, expression, &json!(key)).unwrap();
            let map = json!({key: true});
            prop_assert!(map.pointer(operations[0]["path"].as_str().unwrap()).is_some());
        }
    }
}
