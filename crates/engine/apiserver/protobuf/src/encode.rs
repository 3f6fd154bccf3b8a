//! Encoding of JSON values to protobuf.

use engenho_patch::scalar::decode_base64;
use serde_json::{Map, Value};

use crate::codec::Codec;
use crate::envelope;
use crate::error::EncodeError;
use crate::table::{Cardinality, Field, Form, Kind, MessageId, Mode, Table};
use crate::wire::{FIXED64, put_bytes, put_nested, put_number, put_tag};

impl Codec {
    /// Encodes an object with its envelope. `apiVersion` and `kind` select the message. Fields that the message lacks
    /// are dropped, as a typed encoder would.
    pub fn encode(self, object: &Value) -> Result<Vec<u8>, EncodeError> {
        let mut out = Vec::with_capacity(1024);
        self.put_object(&mut out, object)?;
        Ok(out)
    }

    /// Appends an object with its envelope.
    pub(crate) fn put_object(self, out: &mut Vec<u8>, object: &Value) -> Result<(), EncodeError> {
        let Value::Object(map) = object else {
            return Err(EncodeError::unexpected("an object", object));
        };
        let text = |member: &str| map.get(member).and_then(Value::as_str).unwrap_or_default();
        let (api_version, kind) = (text("apiVersion"), text("kind"));
        if api_version.is_empty() || kind.is_empty() {
            return Err(EncodeError::NoKind);
        }
        let (encoder, id) = Encoder::of_kind(self.table, api_version, kind)?;
        envelope::put(out, api_version, kind, |out| encoder.fields(id, map, out))
    }
}

pub(crate) struct Encoder {
    pub(crate) table: &'static Table,
}

impl Encoder {
    /// Returns an encoder and the message of a kind.
    pub(crate) fn of_kind(
        table: &'static Table,
        api_version: &str,
        kind: &str,
    ) -> Result<(Self, MessageId), EncodeError> {
        let id = table.kind(api_version, kind).ok_or_else(|| EncodeError::UnknownKind {
            api_version: api_version.to_owned(),
            kind: kind.to_owned(),
        })?;
        Ok((Self { table }, id))
    }

    /// Appends the fields of a message, in the order of their numbers.
    pub(crate) fn fields(
        &self,
        id: MessageId,
        object: &Map<String, Value>,
        out: &mut Vec<u8>,
    ) -> Result<(), EncodeError> {
        for field in &self.table.message(id).fields {
            let put = match (field.mode, field.kind) {
                (Mode::Inline, Kind::Message(inlined)) => {
                    put_nested(out, field.number, |out| self.fields(inlined, object, out))?;
                    continue;
                }
                _ => match (object.get(field.name), field.cardinality) {
                    (None | Some(Value::Null), Cardinality::One) if field.mode == Mode::Pointer => Ok(()),
                    (None | Some(Value::Null), Cardinality::One) => self.zero(field, out),
                    (None | Some(Value::Null), _) => Ok(()),
                    (Some(value), Cardinality::One) => self.value(field, field.number, value, out),
                    (Some(value), Cardinality::List) => self.list(field, value, out),
                    (Some(value), Cardinality::Map) => self.map(field, value, out),
                },
            };
            put.map_err(|error| error.within(field.name))?;
        }
        Ok(())
    }

    fn list(&self, field: &Field, value: &Value, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        let Value::Array(items) = value else {
            return Err(EncodeError::unexpected("a list", value));
        };
        for (at, item) in items.iter().enumerate() {
            self.value(field, field.number, item, out)
                .map_err(|error| error.within(&at.to_string()))?;
        }
        Ok(())
    }

    /// Encodes a map as repeated entries, sorted by key.
    fn map(&self, field: &Field, value: &Value, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        let Value::Object(map) = value else {
            return Err(EncodeError::unexpected("a map", value));
        };
        let mut entries: Vec<(&String, &Value)> = map.iter().collect();
        entries.sort_unstable_by_key(|(key, _)| *key);
        for (key, value) in entries {
            put_nested(out, field.number, |out| {
                put_bytes(out, 1, key.as_bytes());
                match (value, field.kind) {
                    (Value::Null, Kind::Bytes) => Ok(()),
                    _ => self.value(field, 2, value, out),
                }
            })
            .map_err(|error| error.within(key))?;
        }
        Ok(())
    }

    /// Encodes an unset field as upstream's generated code does.
    pub(crate) fn zero(&self, field: &Field, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        match field.kind {
            Kind::Bytes => Ok(()),
            Kind::Message(id) if self.table.message(id).form == Form::Items => Ok(()),
            _ => self.value(field, field.number, &Value::Null, out),
        }
    }

    /// Encodes one value. Null encodes the zero value.
    pub(crate) fn value(
        &self,
        field: &Field,
        number: u32,
        value: &Value,
        out: &mut Vec<u8>,
    ) -> Result<(), EncodeError> {
        let unexpected = |expected| EncodeError::unexpected(expected, value);
        match (field.kind, value) {
            (Kind::String | Kind::Bytes, Value::Null) => put_bytes(out, number, &[]),
            (Kind::String, Value::String(text)) => put_bytes(out, number, text.as_bytes()),
            (Kind::String, _) => return Err(unexpected("a string")),
            (Kind::Bytes, Value::String(text)) => {
                let bytes = decode_base64(text).ok_or_else(|| unexpected("base64"))?;
                put_bytes(out, number, &bytes);
            }
            (Kind::Bytes, _) => return Err(unexpected("base64")),
            (Kind::Bool, value) => {
                let truth = match value {
                    Value::Null => false,
                    value => value.as_bool().ok_or_else(|| unexpected("a boolean"))?,
                };
                put_number(out, number, u64::from(truth));
            }
            (Kind::Int32 | Kind::Int64, value) => {
                let integer = match value {
                    Value::Null => 0,
                    value => value.as_i64().ok_or_else(|| unexpected("an integer"))?,
                };
                if field.kind == Kind::Int32 && i32::try_from(integer).is_err() {
                    return Err(unexpected("a 32-bit integer"));
                }
                put_number(out, number, integer as u64);
            }
            (Kind::Double, value) => {
                let double = match value {
                    Value::Null => 0.0,
                    value => value.as_f64().ok_or_else(|| unexpected("a number"))?,
                };
                put_tag(out, number, FIXED64);
                out.extend_from_slice(&double.to_bits().to_le_bytes());
            }
            (Kind::Message(id), value) => put_nested(out, number, |out| self.message(id, value, out))?,
        }
        Ok(())
    }

    fn message(&self, id: MessageId, value: &Value, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        let message = self.table.message(id);
        match (message.form, value) {
            (Form::Custom(custom), value) => custom.encode(self, message, value, out),
            (Form::Items, Value::Null) => Ok(()),
            (Form::Items, value) => message.fields.iter().try_for_each(|field| self.list(field, value, out)),
            (Form::Fields, Value::Object(map)) => self.fields(id, map, out),
            (Form::Fields, Value::Null) => self.fields(id, &Map::new(), out),
            (Form::Fields, value) => Err(EncodeError::unexpected("an object", value)),
        }
    }
}
