//! Strict JSON decoder that reports duplicate fields (RFC 8259, section 4) and unknown fields for `fieldValidation`.

use crate::meta::FieldPath;
use crate::prune::{Field, field};
use crate::schema::{SchemaNode, TreeSchema};
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::map::Entry;
use serde_json::{Map, Number, Value};
use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::fmt;

/// Maximum size of a document, equal to the API server's limit on request bodies.
pub const SIZE_MAX_BYTES: usize = 3 * 1024 * 1024;
/// Maximum nesting of a document. Lower than serde_json's own limit, so that an object's managedFields and a list of
/// objects, which nest a few levels deeper, can still be read back.
pub const DEPTH_MAX: usize = 100;
/// Maximum estimated memory of a decoded document, excluding its strings. 7 bytes of JSON can decode to a 640-byte map.
const MEMORY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Estimated memory of a map with its first members.
const OBJECT_BYTES: usize = 640;
/// Estimated memory of a list item or map member.
const VALUE_BYTES: usize = 64;
/// Maximum number of strict decoding errors reported for one document, as in Kubernetes.
pub(crate) const REPORTED_MAX: usize = 100;
/// Total size of reported errors beyond which no more are added.
pub(crate) const REPORTED_BYTES_MAX: usize = 64 * 1024;

/// A decoded document.
#[derive(Clone, Debug, PartialEq)]
pub struct Decoded {
    pub value: Value,
    /// One message for each duplicate field and, if a schema was given, each unknown field, in document order:
    /// `duplicate field "metadata.labels.a"`, `unknown field "spec.foo"`.
    pub strict_errors: Vec<String>,
}

/// Error for a document that is not valid JSON or exceeds a limit. Syntax errors use the wording of Go's decoder.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("unexpected end of JSON input")]
    UnexpectedEnd,
    #[error("invalid character {found} {expectation}")]
    InvalidCharacter { found: String, expectation: &'static str },
    #[error("exceeded max depth")]
    TooDeep,
    #[error("the document has {size_bytes} bytes, more than the limit of {limit_bytes}")]
    TooLarge { size_bytes: usize, limit_bytes: usize },
    #[error("{message}")]
    Other { message: String },
}

/// Handling of a field that occurs twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnDuplicate {
    Merge,
    Replace,
}

/// Decodes an object of a built-in kind. Duplicate fields that are both objects are merged, as Go's typed decoder does.
pub fn json(bytes: &[u8]) -> Result<Decoded, DecodeError> {
    decode::<TreeSchema>(bytes, OnDuplicate::Merge, None)
}

/// Decodes an object of a built-in kind and drops the fields unknown to its schema. They are reported together with
/// duplicates, in document order.
pub fn json_typed<S: SchemaNode>(bytes: &[u8], schema: &S) -> Result<Decoded, DecodeError> {
    decode(bytes, OnDuplicate::Merge, Some(schema.clone()))
}

/// Decodes a patch or a custom resource. For duplicate fields, the last one wins.
pub fn json_untyped(bytes: &[u8]) -> Result<Decoded, DecodeError> {
    decode::<TreeSchema>(bytes, OnDuplicate::Replace, None)
}

fn decode<S: SchemaNode>(bytes: &[u8], on_duplicate: OnDuplicate, schema: Option<S>) -> Result<Decoded, DecodeError> {
    if bytes.len() > SIZE_MAX_BYTES {
        return Err(DecodeError::TooLarge {
            size_bytes: bytes.len(),
            limit_bytes: SIZE_MAX_BYTES,
        });
    }
    // Invalid UTF-8 becomes U+FFFD, as in Go.
    let text = str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed);
    let text = without_lone_surrogates(&text);
    let state = State {
        on_duplicate,

        strict_errors: RefCell::default(),
        memory_bytes: Cell::default(),
    };
    let mut deserializer = serde_json::Deserializer::from_str(&text);
    let value = Seed {
        state: &state,
        schema,
        path: &Path::Root,
        depth: 0,
    }
    .deserialize(&mut deserializer)
    .and_then(|value| deserializer.end().map(|()| value))
    .map_err(|error| describe(&error, &text))?;
    Ok(Decoded {
        value,
        strict_errors: state.strict_errors.into_inner(),
    })
}

/// Replaces escapes of unpaired UTF-16 surrogates with U+FFFD. Go decodes them that way, while serde_json rejects them.
fn without_lone_surrogates(text: &str) -> Cow<'_, str> {
    const ESCAPE_BYTES: usize = 6;
    let unit = |at: usize| u16::from_str_radix(text.get(at..at + ESCAPE_BYTES)?.strip_prefix("\\u")?, 16).ok();
    let mut replaced = Cow::Borrowed(text);
    let mut next = 0;
    for (at, _) in text.match_indices('\\') {
        if at < next {
            continue;
        }
        next = at + 2;
        match unit(at) {
            Some(0xD800..=0xDBFF) if matches!(unit(at + ESCAPE_BYTES), Some(0xDC00..=0xDFFF)) => {
                next = at + 2 * ESCAPE_BYTES;
            }
            Some(0xD800..=0xDFFF) => replaced.to_mut().replace_range(at..at + ESCAPE_BYTES, "\\ufffd"),
            _ => {}
        }
    }
    replaced
}

/// Returns whether another error may be added to `reported`.
pub(crate) fn has_room(reported: &[String]) -> bool {
    reported.len() < REPORTED_MAX && reported.iter().map(String::len).sum::<usize>() < REPORTED_BYTES_MAX
}

struct State {
    on_duplicate: OnDuplicate,

    strict_errors: RefCell<Vec<String>>,
    memory_bytes: Cell<usize>,
}

impl State {
    fn charge<E: serde::de::Error>(&self, bytes: usize) -> Result<(), E> {
        self.memory_bytes.set(self.memory_bytes.get() + bytes);
        if self.memory_bytes.get() > MEMORY_BYTES_MAX {
            return Err(E::custom(format_args!(
                "the object takes more than {MEMORY_BYTES_MAX} bytes of memory when decoded"
            )));
        }
        Ok(())
    }

    /// Records a strict decoding error, unless already recorded.
    fn note(&self, problem: &str, path: &Path<'_>) {
        let mut errors = self.strict_errors.borrow_mut();
        if !has_room(&errors) {
            return;
        }
        let text = format!("{problem} field {:?}", path.shown().as_str());
        if !errors.contains(&text) {
            errors.push(text);
        }
    }
}

/// The position of a value. It becomes text only for an error.
enum Path<'a> {
    Root,
    Field(&'a Path<'a>, &'a str),
    Item(&'a Path<'a>, usize),
}

impl Path<'_> {
    fn shown(&self) -> FieldPath {
        let mut shown = match self {
            Self::Root => FieldPath::root(),
            Self::Field(parent, _) | Self::Item(parent, _) => parent.shown(),
        };
        match *self {
            Self::Root => {}
            Self::Field(_, name) => shown.push_field(name),
            Self::Item(_, index) => shown.push_index(index),
        }
        shown
    }
}

struct Seed<'a, S> {
    state: &'a State,
    /// Schema of the value. Without one, all fields are accepted.
    schema: Option<S>,
    path: &'a Path<'a>,
    depth: usize,
}

impl<S> Seed<'_, S> {
    fn check_depth<E: serde::de::Error>(&self) -> Result<(), E> {
        if self.depth >= DEPTH_MAX {
            Err(E::custom("recursion limit exceeded"))
        } else {
            Ok(())
        }
    }

    fn child<'a>(&'a self, schema: Option<S>, path: &'a Path<'a>) -> Seed<'a, S> {
        Seed {
            state: self.state,
            schema,
            path,
            depth: self.depth + 1,
        }
    }
}

impl<'de, S: SchemaNode> DeserializeSeed<'de> for Seed<'_, S> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de, S: SchemaNode> Visitor<'de> for Seed<'_, S> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("any JSON value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_f64<E: serde::de::Error>(self, value: f64) -> Result<Value, E> {
        Number::from_f64(value)
            .map(Value::Number)
            .ok_or_else(|| E::custom("number out of range"))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::String(value.to_owned()))
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(Value::String(value))
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        self.check_depth()?;
        let schema = self.schema.as_ref().and_then(SchemaNode::items);
        let mut items = Vec::new();
        loop {
            let path = Path::Item(self.path, items.len());
            let Some(item) = access.next_element_seed(self.child(schema.clone(), &path))? else {
                return Ok(Value::Array(items));
            };
            // An empty map allocates nothing yet, but in a list it is usually a struct whose required fields are added
            // later.
            let is_empty_map = item.as_object().is_some_and(Map::is_empty);
            self.state
                .charge(VALUE_BYTES + if is_empty_map { OBJECT_BYTES } else { 0 })?;
            items.push(item);
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        self.check_depth()?;
        let embedded = self.schema.as_ref().is_some_and(SchemaNode::embedded_resource);
        let preserved = self.schema.as_ref().is_some_and(SchemaNode::preserve_unknown);
        let mut object = Map::new();
        while let Some(name) = access.next_key::<String>()? {
            let known = match &self.schema {
                None => Field::Free,
                Some(schema) => field(schema, &name, preserved, embedded),
            };
            let bytes = if object.is_empty() { OBJECT_BYTES } else { VALUE_BYTES };
            let entry = object.entry(name);
            let path = Path::Field(self.path, entry.key());
            if matches!(entry, Entry::Occupied(_)) {
                self.state.note("duplicate", &path);
            }
            let schema = match known {
                Field::Known(schema) => Some(schema),
                Field::Free => None,
                Field::Unknown => {
                    self.state.note("unknown", &path);
                    access.next_value::<IgnoredAny>()?;
                    continue;
                }
            };
            let value = access.next_value_seed(self.child(schema, &path))?;
            self.state.charge(bytes)?;
            insert(entry, value, self.state.on_duplicate);
        }
        Ok(Value::Object(object))
    }
}

fn insert(entry: Entry<'_>, value: Value, on_duplicate: OnDuplicate) {
    match (entry.or_insert(Value::Null), value) {
        (Value::Object(before), Value::Object(after)) if on_duplicate == OnDuplicate::Merge => {
            for (key, value) in after {
                insert(before.entry(key), value, on_duplicate);
            }
        }
        (before, after) => *before = after,
    }
}

/// Translates a serde_json error to the message of Go's decoder.
fn describe(error: &serde_json::Error, text: &str) -> DecodeError {
    if error.is_eof() {
        return DecodeError::UnexpectedEnd;
    }
    let message = error.to_string();
    let message = message.split(" at line ").next().unwrap_or_default();
    if message.contains("recursion limit") {
        return DecodeError::TooDeep;
    }
    let expectation = match message {
        "expected value" => "looking for beginning of value",
        "expected `:`" => "after object key",
        "expected `,` or `}`" => "after object key:value pair",
        "expected `,` or `]`" => "after array element",
        "key must be a string" | "trailing comma" => "looking for beginning of object key string",
        "trailing characters" => "after top-level value",
        "invalid escape" => "in string escape code",
        "invalid number" => "in numeric literal",
        "expected ident" => "in literal",
        _ if message.starts_with("control character") => "in string literal",
        _ => {
            return DecodeError::Other {
                message: message.to_owned(),
            };
        }
    };
    let line = text.split('\n').nth(error.line().saturating_sub(1)).unwrap_or_default();
    let rest = line
        .as_bytes()
        .get(error.column().saturating_sub(1)..)
        .unwrap_or_default();
    let found = match std::str::from_utf8(rest).unwrap_or_default().chars().next() {
        Some('\'') => r"'\''".to_owned(),
        Some('"') => "'\"'".to_owned(),
        Some(character) => format!("{character:?}"),
        None => r"'\n'".to_owned(),
    };
    DecodeError::InvalidCharacter { found, expectation }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    #[test]
    fn duplicates_are_reported_in_document_order() {
        let text =
            br#"{"metadata":{"name":"d","name":"d"},"data":{"k":"1","k":"2"},"data":{"z":"1"},"l":[{},{"a":1,"a":2}]}"#;
        let decoded = json(text).unwrap();
        let expected = ["metadata.name", "data.k", "data", "l[1].a"].map(|path| format!("duplicate field {path:?}"));
        assert_eq!(decoded.strict_errors, expected);
        assert_eq!(decoded.value["data"], json!({"k": "2", "z": "1"}));
        assert_eq!(json_untyped(text).unwrap().value["data"], json!({"z": "1"}));
    }

    #[test]
    fn unknown_fields_are_dropped_and_reported_in_document_order() {
        let schema = TreeSchema::from_structural(&json!({"type": "object", "properties": {
            "metadata": {"type": "object", "properties": {"name": {"type": "string"}}},
            "data": {"type": "object", "additionalProperties": {"type": "string"}}}}))
        .unwrap();
        let text = br#"{"metadata":{"name":"x","bogus":1,"name":"y"},"zz":{"deep":1},"extra":[1],"data":{"k":"v"}}"#;
        let decoded = json_typed(text, &schema).unwrap();
        let expected = [
            "unknown field \"metadata.bogus\"",
            "duplicate field \"metadata.name\"",
            "unknown field \"zz\"",
            "unknown field \"extra\"",
        ];
        assert_eq!(decoded.strict_errors, expected);
        assert_eq!(decoded.value, json!({"metadata": {"name": "y"}, "data": {"k": "v"}}));
    }

    #[test]
    fn error_messages_match_kubernetes() {
        let message = |text: &str| json(text.as_bytes()).unwrap_err().to_string();
        assert_eq!(message(""), "unexpected end of JSON input");
        assert_eq!(message("{"), "unexpected end of JSON input");
        assert_eq!(
            message("garbage"),
            "invalid character 'g' looking for beginning of value"
        );
        assert_eq!(
            message("{\"a\": x}"),
            "invalid character 'x' looking for beginning of value"
        );
        assert_eq!(
            message("{a: 1}"),
            "invalid character 'a' looking for beginning of object key string"
        );
        assert_eq!(message("{\"a\" 1}"), "invalid character '1' after object key");
        assert_eq!(message("{} x"), "invalid character 'x' after top-level value");
        assert_eq!(message("[1 2]"), "invalid character '2' after array element");
    }

    #[test]
    fn floats_are_decoded_without_precision_loss() {
        for text in ["1.7777777777777782e166", "0.1", "5e-324", "123456789012345680.0"] {
            let value: f64 = text.parse().unwrap();
            assert_eq!(json(text.as_bytes()).unwrap().value, json!(value), "{text}");
        }
    }

    #[test]
    fn lone_surrogates_become_replacement_characters() {
        let decoded = json(br#"["\ud800x", "\ud83d\ude00", "\\ud800", "\ude00\ud83d"]"#).unwrap();
        assert_eq!(
            decoded.value,
            json!(["\u{fffd}x", "\u{1f600}", "\\ud800", "\u{fffd}\u{fffd}"])
        );
    }

    #[test]
    fn strict_errors_are_bounded_for_long_field_names() {
        let (long, twice) = ("n".repeat(1 << 20), "\"a\":0,".repeat(1 << 18));
        let text = format!(r#"{{"{long}":{{{twice}"a":0}}}}"#);
        assert_eq!(json(text.as_bytes()).unwrap().strict_errors.len(), 1);
    }

    #[test]
    fn depth_and_size_are_bounded() {
        let nested = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
        assert_eq!(json("[".repeat(100_000).as_bytes()), Err(DecodeError::TooDeep));
        assert_eq!(json(nested(DEPTH_MAX + 1).as_bytes()), Err(DecodeError::TooDeep));
        assert!(json(nested(DEPTH_MAX).as_bytes()).is_ok());
        let large = vec![b' '; SIZE_MAX_BYTES + 1];
        assert!(matches!(json(&large), Err(DecodeError::TooLarge { .. })));
    }

    #[test]
    fn decoded_size_is_bounded() {
        let list = |item: &str, count: usize| format!("[{}]", vec![item; count].join(","));
        for text in [list("{}", 1_000_000), list(r#"{"":0}"#, 440_000), list("0", 1_500_000)] {
            let error = json(text.as_bytes()).unwrap_err().to_string();
            assert_eq!(
                error,
                "the object takes more than 67108864 bytes of memory when decoded"
            );
        }
        // A ConfigMap of 1 MiB with the shortest keys, and its managed fields.
        let members = |prefix: &str, value: &str| {
            let members: Vec<_> = (0..100_000).map(|key| format!(r#""{prefix}{key}":{value}"#)).collect();
            members.join(",")
        };
        let text = format!(
            r#"{{"data":{{{}}},"f:data":{{{}}}}}"#,
            members("", r#""x""#),
            members("f:", "{}")
        );
        assert_eq!(json(text.as_bytes()).unwrap().value["data"]["99999"], "x");
        // A schema of 1.5 MiB without descriptions.
        assert!(json(list(r#"{"type":"string"}"#, 87_000).as_bytes()).is_ok());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = json(&bytes);
        }

        #[test]
        fn json_like_bytes_never_panic(text in r#"[\[\]{}",:a0-9. \\n]{0,60}"#) {
            if let Ok(decoded) = json(text.as_bytes()) {
                let again: Value = serde_json::from_str(&decoded.value.to_string()).unwrap();
                prop_assert_eq!(again, decoded.value);
            }
        }
    }
}
