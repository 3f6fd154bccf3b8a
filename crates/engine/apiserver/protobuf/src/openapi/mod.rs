//! Protobuf encoding of OpenAPI documents as gnostic's messages, from which clients read schemas.
//!
//! Only the server's own documents are encoded, so features that they never use (headers, examples, form data, OAuth)
//! are not supported.

mod v2;
mod v3;

use std::convert::Infallible;

use serde_json::{Map, Value};

pub use self::v2::{OPENAPI_V2_MEDIA_TYPE, openapi_v2};
pub use self::v3::{OPENAPI_V3_MEDIA_TYPE, openapi_v3};
use crate::wire::{FIXED64, put_bytes, put_nested, put_number, put_tag};

/// Encoding of the value of one JSON key.
enum Form {
    Text,
    Texts,
    Flag,
    Integer,
    Double,
    /// Any value, as YAML.
    Any,
    Anys,
    One(fn(&mut Vec<u8>, &Value)),
    Each(fn(&mut Vec<u8>, &Value)),
}

/// The fields of one message, and the field number of its vendor extensions (0 if it has none).
struct Message {
    fields: &'static [(&'static str, u32, Form)],
    extensions: u32,
}

fn message(out: &mut Vec<u8>, value: &Value, shape: &Message) {
    let Some(object) = value.as_object() else { return };
    for (key, number, form) in shape.fields {
        if let Some(value) = object.get(*key) {
            field(out, *number, value, form);
        }
    }
    if shape.extensions != 0 {
        extensions(out, object, shape.extensions);
    }
}

fn field(out: &mut Vec<u8>, number: u32, value: &Value, form: &Form) {
    let each = |out: &mut Vec<u8>, write: &dyn Fn(&mut Vec<u8>, &Value)| {
        for item in value.as_array().into_iter().flatten() {
            write(out, item);
        }
    };
    match form {
        // As in proto3, zero values are not written.
        Form::Text => text(out, number, value),
        Form::Texts => each(out, &|out, item| {
            put_bytes(out, number, item.as_str().unwrap_or_default().as_bytes());
        }),
        Form::Flag if value == &Value::Bool(true) => put_number(out, number, 1),
        Form::Flag => {}
        Form::Integer => match value.as_i64() {
            None | Some(0) => {}
            Some(integer) => put_number(out, number, integer.cast_unsigned()),
        },
        Form::Double => match value.as_f64() {
            Some(double) if double.to_bits() != 0 => {
                put_tag(out, number, FIXED64);
                out.extend_from_slice(&double.to_le_bytes());
            }
            _ => {}
        },
        Form::Any => any(out, number, value),
        Form::Anys => each(out, &|out, item| any(out, number, item)),
        Form::One(write) => nested(out, number, |out| write(out, value)),
        Form::Each(write) => each(out, &|out, item| nested(out, number, |out| write(out, item))),
    }
}

fn text(out: &mut Vec<u8>, number: u32, value: &Value) {
    if let Some(text) = value.as_str().filter(|text| !text.is_empty()) {
        put_bytes(out, number, text.as_bytes());
    }
}

/// Writes an `Any`, which holds YAML. JSON is valid YAML.
fn any(out: &mut Vec<u8>, number: u32, value: &Value) {
    nested(out, number, |out| put_bytes(out, 2, format!("{value}\n").as_bytes()));
}

fn nested(out: &mut Vec<u8>, number: u32, write: impl FnOnce(&mut Vec<u8>)) {
    let written = put_nested(out, number, |out| {
        write(out);
        Ok::<(), Infallible>(())
    });
    match written {
        Ok(()) => {}
        Err(never) => match never {},
    }
}

/// Writes a named entry whose value is the bytes that `write` appends.
fn pair(out: &mut Vec<u8>, number: u32, name: &str, write: impl FnOnce(&mut Vec<u8>)) {
    nested(out, number, |out| {
        put_bytes(out, 1, name.as_bytes());
        nested(out, 2, write);
    });
}

fn extensions(out: &mut Vec<u8>, object: &Map<String, Value>, number: u32) {
    for (key, value) in object.iter().filter(|(key, _)| key.starts_with("x-")) {
        nested(out, number, |out| {
            put_bytes(out, 1, key.as_bytes());
            any(out, 2, value);
        });
    }
}

/// Writes a map as a message whose first field is a list of named entries.
fn named(out: &mut Vec<u8>, value: &Value, write: fn(&mut Vec<u8>, &Value)) {
    for (name, value) in value.as_object().into_iter().flatten() {
        pair(out, 1, name, |out| write(out, value));
    }
}

#[cfg(test)]
mod testing {
    use crate::wire::Reader;

    /// Decodes a message into its field numbers and raw values.
    pub(crate) fn fields(bytes: &[u8]) -> Vec<(u32, Vec<u8>)> {
        let mut reader = Reader::new(bytes);
        let mut found = Vec::new();
        while !reader.is_empty() {
            let (number, wire) = reader.tag().unwrap();
            let value = match wire {
                2 => reader.bytes().unwrap().to_vec(),
                1 => reader.fixed64().unwrap().to_le_bytes().to_vec(),
                _ => vec![u8::try_from(reader.varint().unwrap()).unwrap()],
            };
            found.push((number, value));
        }
        found
    }
}
