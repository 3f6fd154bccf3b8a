//! Encoding of JSON values as YAML, matching go-yaml v2.

use std::fmt::Write as _;

use libyaml_safer::{Emitter, Encoding, Error, Event, MappingStyle, ScalarStyle, SequenceStyle};
use serde_json::{Number, Value};

use crate::number::{format_float, is_sexagesimal, whole};
use crate::order;
use crate::resolve::{self, Kind};

/// Encodes a value as one document: block style, keys in natural order, long strings folded at 80 columns.
pub fn encode(value: &Value) -> String {
    let mut bytes = Vec::new();
    let written = write(value, &mut bytes)
        .ok()
        .and_then(|()| String::from_utf8(bytes).ok());
    match written {
        Some(mut text) => {
            // The emitter adds a document end marker after a string with significant trailing line breaks; go-yaml does
            // not.
            if text.ends_with("\n...\n") {
                text.truncate(text.len() - "...\n".len());
            }
            escape_astral(text)
        }
        // Unreachable for JSON values. JSON is valid YAML in any case.
        None => format!("{value}\n"),
    }
}

fn write(value: &Value, out: &mut Vec<u8>) -> Result<(), Error> {
    let mut emitter = Emitter::new();
    emitter.set_output_string(out);
    emitter.set_unicode(true);
    emitter.emit(Event::stream_start(Encoding::Utf8))?;
    emitter.emit(Event::document_start(None, &[], true))?;
    node(&mut emitter, value)?;
    emitter.emit(Event::document_end(true))?;
    emitter.emit(Event::stream_end())?;
    emitter.flush()
}

fn node(emitter: &mut Emitter<'_>, value: &Value) -> Result<(), Error> {
    match value {
        Value::Null => scalar(emitter, "null", ScalarStyle::Plain),
        Value::Bool(value) => scalar(emitter, if *value { "true" } else { "false" }, ScalarStyle::Plain),
        Value::Number(value) => scalar(emitter, &number(value), ScalarStyle::Plain),
        Value::String(value) => text(emitter, value),
        Value::Array(items) => {
            emitter.emit(Event::sequence_start(None, None, true, SequenceStyle::Block))?;
            items.iter().try_for_each(|item| node(emitter, item))?;
            emitter.emit(Event::sequence_end())
        }
        Value::Object(map) => {
            emitter.emit(Event::mapping_start(None, None, true, MappingStyle::Block))?;
            for (key, value) in order::sorted(map.iter().collect()) {
                match key.as_str() {
                    // Unquoted, this would be read as a merge key.
                    "<<" => scalar(emitter, key, ScalarStyle::DoubleQuoted)?,
                    _ => text(emitter, key)?,
                }
                node(emitter, value)?;
            }
            emitter.emit(Event::mapping_end())
        }
    }
}

fn scalar(emitter: &mut Emitter<'_>, text: &str, style: ScalarStyle) -> Result<(), Error> {
    emitter.emit(Event::scalar(None, None, text, true, true, style))
}

fn text(emitter: &mut Emitter<'_>, text: &str) -> Result<(), Error> {
    let style = if has_astral(text) {
        ScalarStyle::DoubleQuoted
    } else if text.contains('\n') {
        ScalarStyle::Literal
    } else if resolve::plain(text).0 == Kind::Str && !is_sexagesimal(text) {
        // The emitter falls back to single quotes if the plain style is not possible.
        ScalarStyle::Plain
    } else {
        ScalarStyle::DoubleQuoted
    };
    scalar(emitter, text, style)
}

/// Formats a number as after a JSON round trip: a whole number becomes an integer if it fits 64 bits.
fn number(number: &Number) -> String {
    if number.is_f64()
        && let Some(value) = number.as_f64()
    {
        if let Some(text) = whole(value)
            && (text.parse::<i64>().is_ok() || text.parse::<u64>().is_ok())
        {
            return if text == "-0" { "0".to_owned() } else { text };
        }
        return format_float(&format!("{value:e}"));
    }
    number.to_string()
}

fn is_astral(c: char) -> bool {
    c as u32 > 0xFFFF
}

fn has_astral(text: &str) -> bool {
    text.chars().any(is_astral)
}

/// Escapes characters outside the Basic Multilingual Plane, which go-yaml treats as unprintable. They only occur in
/// double-quoted strings.
fn escape_astral(text: String) -> String {
    if !has_astral(&text) {
        return text;
    }
    let mut out = String::with_capacity(text.len() * 2);
    for c in text.chars() {
        if is_astral(c) {
            let _ = write!(out, "\\U{:08X}", c as u32);
        } else {
            out.push(c);
        }
    }
    out
}
