//! OpenAPI v3 as the messages of gnostic's `OpenAPIv3.proto`.

use serde_json::Value;

use super::{Form, Message, extensions, field, message, named, nested, pair};
use crate::wire::{FIXED64, put_bytes, put_number, put_tag};

/// The media type of a document.
pub const OPENAPI_V3_MEDIA_TYPE: &str = "application/com.github.proto-openapi.spec.v3.v1.0+protobuf";

const DOCUMENT: Message = Message {
    fields: &[
        ("openapi", 1, Form::Text),
        ("info", 2, Form::One(|out, value| message(out, value, &INFO))),
        ("paths", 4, Form::One(paths)),
        (
            "components",
            5,
            Form::One(|out, value| message(out, value, &COMPONENTS)),
        ),
        ("security", 6, Form::Each(requirement)),
        ("externalDocs", 8, Form::One(external_docs)),
    ],
    extensions: 9,
};

const INFO: Message = Message {
    fields: &[
        ("title", 1, Form::Text),
        ("description", 2, Form::Text),
        ("version", 6, Form::Text),
    ],
    extensions: 7,
};

const COMPONENTS: Message = Message {
    fields: &[
        (
            "schemas",
            1,
            Form::One(|out, value| named(out, value, schema_or_reference)),
        ),
        (
            "securitySchemes",
            7,
            Form::One(|out, value| named(out, value, |out, value| or_reference(out, value, &SECURITY_SCHEME))),
        ),
    ],
    extensions: 10,
};

const SECURITY_SCHEME: Message = Message {
    fields: &[
        ("type", 1, Form::Text),
        ("description", 2, Form::Text),
        ("name", 3, Form::Text),
        ("in", 4, Form::Text),
        ("scheme", 5, Form::Text),
        ("bearerFormat", 6, Form::Text),
    ],
    extensions: 9,
};

const PATH_ITEM: Message = Message {
    fields: &[
        ("$ref", 1, Form::Text),
        ("summary", 2, Form::Text),
        ("description", 3, Form::Text),
        ("get", 4, Form::One(operation)),
        ("put", 5, Form::One(operation)),
        ("post", 6, Form::One(operation)),
        ("delete", 7, Form::One(operation)),
        ("options", 8, Form::One(operation)),
        ("head", 9, Form::One(operation)),
        ("patch", 10, Form::One(operation)),
        ("trace", 11, Form::One(operation)),
        ("parameters", 13, Form::Each(parameter)),
    ],
    extensions: 14,
};

const OPERATION: Message = Message {
    fields: &[
        ("tags", 1, Form::Texts),
        ("summary", 2, Form::Text),
        ("description", 3, Form::Text),
        ("externalDocs", 4, Form::One(external_docs)),
        ("operationId", 5, Form::Text),
        ("parameters", 6, Form::Each(parameter)),
        (
            "requestBody",
            7,
            Form::One(|out, value| or_reference(out, value, &REQUEST_BODY)),
        ),
        ("responses", 8, Form::One(responses)),
        ("deprecated", 10, Form::Flag),
        ("security", 11, Form::Each(requirement)),
    ],
    extensions: 13,
};

const PARAMETER: Message = Message {
    fields: &[
        ("name", 1, Form::Text),
        ("in", 2, Form::Text),
        ("description", 3, Form::Text),
        ("required", 4, Form::Flag),
        ("deprecated", 5, Form::Flag),
        ("allowEmptyValue", 6, Form::Flag),
        ("style", 7, Form::Text),
        ("explode", 8, Form::Flag),
        ("allowReserved", 9, Form::Flag),
        ("schema", 10, Form::One(schema_or_reference)),
        ("content", 13, Form::One(content)),
    ],
    extensions: 14,
};

const REQUEST_BODY: Message = Message {
    fields: &[
        ("description", 1, Form::Text),
        ("content", 2, Form::One(content)),
        ("required", 3, Form::Flag),
    ],
    extensions: 4,
};

const RESPONSE: Message = Message {
    fields: &[("description", 1, Form::Text), ("content", 3, Form::One(content))],
    extensions: 5,
};

const MEDIA_TYPE: Message = Message {
    fields: &[("schema", 1, Form::One(schema_or_reference)), ("example", 2, Form::Any)],
    extensions: 5,
};

const REFERENCE: Message = Message {
    fields: &[
        ("$ref", 1, Form::Text),
        ("summary", 2, Form::Text),
        ("description", 3, Form::Text),
    ],
    extensions: 0,
};

const EXTERNAL_DOCS: Message = Message {
    fields: &[("description", 1, Form::Text), ("url", 2, Form::Text)],
    extensions: 3,
};

const SCHEMA: Message = Message {
    fields: &[
        ("nullable", 1, Form::Flag),
        ("readOnly", 3, Form::Flag),
        ("writeOnly", 4, Form::Flag),
        ("externalDocs", 6, Form::One(external_docs)),
        ("example", 7, Form::Any),
        ("deprecated", 8, Form::Flag),
        ("title", 9, Form::Text),
        ("multipleOf", 10, Form::Double),
        ("maximum", 11, Form::Double),
        ("exclusiveMaximum", 12, Form::Flag),
        ("minimum", 13, Form::Double),
        ("exclusiveMinimum", 14, Form::Flag),
        ("maxLength", 15, Form::Integer),
        ("minLength", 16, Form::Integer),
        ("pattern", 17, Form::Text),
        ("maxItems", 18, Form::Integer),
        ("minItems", 19, Form::Integer),
        ("uniqueItems", 20, Form::Flag),
        ("maxProperties", 21, Form::Integer),
        ("minProperties", 22, Form::Integer),
        ("required", 23, Form::Texts),
        ("enum", 24, Form::Anys),
        ("type", 25, Form::Text),
        ("allOf", 26, Form::Each(schema_or_reference)),
        ("oneOf", 27, Form::Each(schema_or_reference)),
        ("anyOf", 28, Form::Each(schema_or_reference)),
        ("not", 29, Form::One(|out, value| message(out, value, &SCHEMA))),
        ("items", 30, Form::One(items)),
        (
            "properties",
            31,
            Form::One(|out, value| named(out, value, schema_or_reference)),
        ),
        ("additionalProperties", 32, Form::One(additional_properties)),
        ("default", 33, Form::One(default)),
        ("description", 34, Form::Text),
        ("format", 35, Form::Text),
    ],
    extensions: 36,
};

/// Encodes an `/openapi/v3` document as an `openapi.v3.Document`.
pub fn openapi_v3(document: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    message(&mut out, document, &DOCUMENT);
    out
}

/// Writes a `oneof` of an inline value and a reference.
fn or_reference(out: &mut Vec<u8>, value: &Value, shape: &Message) {
    match value.get("$ref") {
        None => nested(out, 1, |out| message(out, value, shape)),
        Some(_) => nested(out, 2, |out| message(out, value, &REFERENCE)),
    }
}

fn schema_or_reference(out: &mut Vec<u8>, value: &Value) {
    or_reference(out, value, &SCHEMA);
}

fn external_docs(out: &mut Vec<u8>, value: &Value) {
    message(out, value, &EXTERNAL_DOCS);
}

fn paths(out: &mut Vec<u8>, value: &Value) {
    let Some(object) = value.as_object() else { return };
    for (path, item) in object.iter().filter(|(path, _)| path.starts_with('/')) {
        pair(out, 1, path, |out| message(out, item, &PATH_ITEM));
    }
    extensions(out, object, 2);
}

fn operation(out: &mut Vec<u8>, value: &Value) {
    message(out, value, &OPERATION);
}

fn parameter(out: &mut Vec<u8>, value: &Value) {
    or_reference(out, value, &PARAMETER);
}

fn responses(out: &mut Vec<u8>, value: &Value) {
    let Some(object) = value.as_object() else { return };
    let response = |out: &mut Vec<u8>, value: &Value| or_reference(out, value, &RESPONSE);
    if let Some(default) = object.get("default") {
        nested(out, 1, |out| response(out, default));
    }
    let is_code = |name: &str| name.len() == 3 && name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'X');
    for (code, value) in object.iter().filter(|(name, _)| is_code(name)) {
        pair(out, 2, code, |out| response(out, value));
    }
    extensions(out, object, 3);
}

fn content(out: &mut Vec<u8>, value: &Value) {
    named(out, value, |out, value| message(out, value, &MEDIA_TYPE));
}

fn requirement(out: &mut Vec<u8>, value: &Value) {
    named(out, value, |out, scopes| field(out, 1, scopes, &Form::Texts));
}

fn items(out: &mut Vec<u8>, value: &Value) {
    match value {
        Value::Array(_) => field(out, 1, value, &Form::Each(schema_or_reference)),
        value => nested(out, 1, |out| schema_or_reference(out, value)),
    }
}

fn additional_properties(out: &mut Vec<u8>, value: &Value) {
    match value {
        // A `oneof` member is written even if it is false.
        Value::Bool(allowed) => put_number(out, 2, u64::from(*allowed)),
        value => nested(out, 1, |out| schema_or_reference(out, value)),
    }
}

/// Writes a default. gnostic supports only numbers, booleans and strings; other defaults become an empty message.
fn default(out: &mut Vec<u8>, value: &Value) {
    match value {
        Value::Number(number) => {
            put_tag(out, 1, FIXED64);
            out.extend_from_slice(&number.as_f64().unwrap_or_default().to_le_bytes());
        }
        Value::Bool(flag) => put_number(out, 2, u64::from(*flag)),
        Value::String(text) => put_bytes(out, 3, text.as_bytes()),
        Value::Null | Value::Array(_) | Value::Object(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::openapi::testing::fields;

    fn of_schema(value: &Value) -> Vec<(u32, Vec<u8>)> {
        let mut out = Vec::new();
        message(&mut out, value, &SCHEMA);
        fields(&out)
    }

    #[test]
    fn schema_uses_gnostic_field_numbers() {
        let found = of_schema(&json!({
            "description": "d", "type": "object", "required": ["a"], "nullable": true, "format": "f", "maxItems": 3,
            "properties": {"a": {"allOf": [{"$ref": "#/components/schemas/B"}], "default": {}}},
            "x-kubernetes-list-type": "map",
        }));
        let numbers: Vec<u32> = found.iter().map(|(number, _)| *number).collect();
        assert_eq!(numbers, [1, 18, 23, 25, 31, 34, 35, 36]);
        let property = fields(&fields(&found[4].1)[0].1);
        assert_eq!(property[0], (1, b"a".to_vec()));
        // An inline schema that contains a reference.
        let (choice, schema) = fields(&property[1].1).remove(0);
        let schema = fields(&schema);
        assert_eq!((choice, schema[0].0, &schema[1]), (1, 26, &(33, Vec::new())));
        let (choice, reference) = fields(&schema[0].1).remove(0);
        assert_eq!(choice, 2);
        assert_eq!(fields(&reference), [(1, b"#/components/schemas/B".to_vec())]);
    }

    #[test]
    fn zero_values_in_oneof_are_written() {
        let default = |value: Value| fields(&of_schema(&json!({ "default": value }))[0].1);
        assert_eq!(default(json!(0)), [(1, vec![0; 8])]);
        assert_eq!(default(json!(false)), [(2, vec![0])]);
        assert_eq!(default(json!("")), [(3, vec![])]);
        assert_eq!(
            fields(&of_schema(&json!({"additionalProperties": false}))[0].1),
            [(2, vec![0])]
        );
    }

    #[test]
    fn operation_encodes_parameters_body_and_responses() {
        let document = json!({"openapi": "3.0.0", "info": {"title": "t", "version": "v"}, "paths": {"/a": {
            "get": {"operationId": "o", "parameters": [{"name": "p", "in": "query", "schema": {"type": "string"}}],
                "requestBody": {"content": {"*/*": {"schema": {"$ref": "r"}}}},
                "responses": {"200": {"description": "OK"}, "default": {"description": "?"}}}}}});
        let found = fields(&openapi_v3(&document));
        let numbers = |fields: &[(u32, Vec<u8>)]| fields.iter().map(|(number, _)| *number).collect::<Vec<_>>();
        assert_eq!(numbers(&found), [1, 2, 4]);
        let path = fields(&fields(&found[2].1)[0].1);
        let get = fields(&fields(&path[1].1)[0].1);
        assert_eq!(numbers(&get), [5, 6, 7, 8]);
        assert_eq!(numbers(&fields(&get[3].1)), [1, 2]);
    }

    #[test]
    fn values_of_wrong_type_are_omitted() {
        let odd = json!({"openapi": 3, "paths": [], "components": {"schemas": 7}, "info": null, "security": [null]});
        assert_eq!(fields(&openapi_v3(&odd)).len(), 4);
    }
}
