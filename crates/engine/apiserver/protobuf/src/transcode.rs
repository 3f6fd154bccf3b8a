//! Conversion of JSON text to protobuf in one pass, without building a tree of values.
//!
//! Fields are encoded in the order of the JSON. At the end of each message they are put in the order of their numbers,
//! and the zero values of absent fields are added. The result equals that of [`encode`](crate::Codec::encode).

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::codec::Codec;
use crate::custom::Custom;
use crate::encode::Encoder;
use crate::error::EncodeError;
use crate::table::{Cardinality, Field, Form, Kind, MessageId, Mode, Table};
use crate::wire::{put_bytes, put_nested};

impl Codec {
    /// Returns the message of an object without its envelope, or `None` if `json` is not an object of this kind.
    pub fn transcode(self, api_version: &str, kind: &str, json: &[u8]) -> Option<Vec<u8>> {
        let (encoder, id) = Encoder::of_kind(self.table, api_version, kind).ok()?;
        let mut state = State {
            encoder,
            written: Vec::with_capacity(32),
            scratch: Vec::with_capacity(json.len()),
        };
        let mut out = Vec::with_capacity(json.len());
        let seed = Seed {
            state: &mut state,
            out: &mut out,
            expected: Expected::Message(id),
        };
        let json = str::from_utf8(json).ok()?;
        if seed.deserialize(&mut serde_json::Deserializer::from_str(json)).is_err() {
            // Rare input, such as null in a list or a map with unsorted keys, is left to the general encoder.
            out.clear();
            let object = serde_json::from_str(json).ok()?;
            state.encoder.fields(id, &object, &mut out).ok()?;
        }
        Some(out)
    }
}

struct State {
    encoder: Encoder,
    /// The fields of all unfinished messages, each with its position relative to the start of its message.
    written: Vec<(&'static Field, Range<usize>)>,
    scratch: Vec<u8>,
}

impl State {
    /// Writes a message from `scratch`. Its fields are those of `written` from index `first`.
    fn arrange(&self, id: MessageId, first: usize, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        for field in &self.encoder.table.message(id).fields {
            let written = self.written[first..]
                .iter()
                .rfind(|(other, _)| std::ptr::eq(*other, field));
            match (written, field.mode, field.kind) {
                (_, Mode::Inline, Kind::Message(inlined)) => {
                    put_nested(out, field.number, |out| self.arrange(inlined, first, out))?;
                }
                (Some((_, range)), ..) if !range.is_empty() => out.extend_from_slice(&self.scratch[range.clone()]),
                _ if field.mode == Mode::Pointer || field.cardinality != Cardinality::One => {}
                _ => self.encoder.zero(field, out)?,
            }
        }
        Ok(())
    }
}

/// Finds a field by its JSON name, also in inlined messages.
fn find(table: &'static Table, id: MessageId, name: &str) -> Option<&'static Field> {
    table
        .message(id)
        .fields
        .iter()
        .find_map(|field| match (field.mode, field.kind) {
            (Mode::Inline, Kind::Message(inlined)) => find(table, inlined, name),
            _ => (field.name == name).then_some(field),
        })
}

/// A JSON string, borrowed unless it has escapes.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

#[derive(Clone, Copy)]
enum Expected {
    /// An object with the fields of a message.
    Message(MessageId),
    /// All values of a field, or null.
    Field(&'static Field),
    /// One value of a field, to be written with this field number.
    Value(&'static Field, u32),
}

/// Appends the encoding of one JSON value to `out`.
struct Seed<'a> {
    state: &'a mut State,
    out: &'a mut Vec<u8>,
    expected: Expected,
}

impl<'a> Seed<'a> {
    fn new(state: &'a mut State, out: &'a mut Vec<u8>, expected: Expected) -> Self {
        Self { state, out, expected }
    }

    fn value<'de, D: Deserializer<'de>>(self, field: &'static Field, number: u32, json: D) -> Result<(), D::Error> {
        let Self { state, out, .. } = self;
        match field.kind {
            Kind::String => {
                put_bytes(out, number, Text::deserialize(json)?.0.as_bytes());
                return Ok(());
            }
            Kind::Message(id) => match state.encoder.table.message(id).form {
                Form::Fields => {
                    return put_nested(out, number, |out| {
                        Seed::new(state, out, Expected::Message(id)).deserialize(json)
                    });
                }
                Form::Custom(Custom::Json) => {
                    let raw = <&RawValue>::deserialize(json)?.get();
                    return put_nested(out, number, |out| {
                        if raw != "null" {
                            put_bytes(out, 1, raw.as_bytes());
                        }
                        Ok(())
                    });
                }
                Form::Custom(_) | Form::Items => {}
            },
            _ => {}
        }
        match Value::deserialize(json)? {
            Value::Null => Err(D::Error::custom("null")),
            value => state
                .encoder
                .value(field, number, &value, out)
                .map_err(D::Error::custom),
        }
    }

    fn message<'de, A: MapAccess<'de>>(self, id: MessageId, mut members: A) -> Result<(), A::Error> {
        let Self { state, out, .. } = self;
        let (start, first) = (out.len(), state.written.len());
        while let Some(Text(name)) = members.next_key()? {
            let Some(field) = find(state.encoder.table, id, &name) else {
                members.next_value::<IgnoredAny>()?;
                continue;
            };
            let at = out.len() - start;
            members.next_value_seed(Seed::new(state, out, Expected::Field(field)))?;
            state.written.push((field, at..out.len() - start));
        }
        state.scratch.clear();
        state.scratch.extend_from_slice(&out[start..]);
        out.truncate(start);
        state.arrange(id, first, out).map_err(A::Error::custom)?;
        state.written.truncate(first);
        Ok(())
    }

    fn map<'de, A: MapAccess<'de>>(self, field: &'static Field, mut entries: A) -> Result<(), A::Error> {
        let mut previous = None;
        while let Some(Text(key)) = entries.next_key()? {
            if previous.is_some_and(|previous| previous >= key) {
                return Err(A::Error::custom("unsorted keys"));
            }
            put_nested(self.out, field.number, |out| {
                put_bytes(out, 1, key.as_bytes());
                entries.next_value_seed(Seed::new(self.state, out, Expected::Value(field, 2)))
            })?;
            previous = Some(key);
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Seed<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        match self.expected {
            Expected::Message(_) => json.deserialize_map(self),
            Expected::Field(_) => json.deserialize_option(self),
            Expected::Value(field, number) => self.value(field, number, json),
        }
    }
}

impl<'de> Visitor<'de> for Seed<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a value of the field's type")
    }

    fn visit_none<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_some<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        let Expected::Field(field) = self.expected else {
            return Err(D::Error::custom("not a field"));
        };
        match field.cardinality {
            Cardinality::One => self.value(field, field.number, json),
            Cardinality::List => json.deserialize_seq(self),
            Cardinality::Map => json.deserialize_map(self),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let Expected::Field(field) = self.expected else {
            return Err(A::Error::custom("not a field"));
        };
        let item = Expected::Value(field, field.number);
        while items
            .next_element_seed(Seed::new(self.state, self.out, item))?
            .is_some()
        {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<(), A::Error> {
        match self.expected {
            Expected::Message(id) => self.message(id, members),
            Expected::Field(field) | Expected::Value(field, _) => self.map(field, members),
        }
    }
}
