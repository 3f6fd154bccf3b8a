//! Compact JSON encoding into memory. The bytes equal serde_json's, and strings are scanned a word at a time.

use serde_json::Value;

/// Appends a value.
pub fn value(out: &mut Vec<u8>, json: &Value) {
    match json {
        Value::String(text) => string(out, text),
        Value::Array(items) => {
            out.push(b'[');
            for item in items {
                value(out, item);
                out.push(b',');
            }
            close(out, b']');
        }
        Value::Object(fields) => {
            out.push(b'{');
            fields.iter().for_each(|(name, json)| member(out, name, json));
            close(out, b'}');
        }
        // Writing into memory cannot fail.
        scalar => drop(serde_json::to_writer(out, scalar)),
    }
}

/// Appends a member of an object, and a comma.
#[inline]
pub fn member(out: &mut Vec<u8>, name: &str, json: &Value) {
    string(out, name);
    out.push(b':');
    match json {
        Value::String(text) => string(out, text),
        other => value(out, other),
    }
    out.push(b',');
}

/// Appends the bracket that ends an object or list, in place of the last comma.
#[inline]
pub fn close(out: &mut Vec<u8>, bracket: u8) {
    match out.last_mut() {
        Some(last @ b',') => *last = bracket,
        _ => out.push(bracket),
    }
}

/// Appends a string.
pub(crate) fn string(out: &mut Vec<u8>, text: &str) {
    if needs_escapes(text) {
        return drop(serde_json::to_writer(out, text));
    }
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

/// Returns whether a string has a quote, a backslash or a control character.
#[inline]
pub(crate) fn needs_escapes(text: &str) -> bool {
    const ONES: u64 = u64::MAX / 0xff;
    let is_special = |word: &[u8; 8]| {
        let word = u64::from_ne_bytes(*word);
        // Subtraction sets the high bit of an ASCII byte only if some byte is below the bound.
        let below = |word: u64, bound: u64| word.wrapping_sub(ONES * bound);
        let equals = |byte: u8| below(word ^ (ONES * u64::from(byte)), 1);
        (below(word, 0x20) | equals(b'"') | equals(b'\\')) & !word & (ONES << 7) != 0
    };
    let bytes = text.as_bytes();
    match bytes.last_chunk() {
        Some(last) => is_special(last) || bytes.as_chunks().0.iter().any(is_special),
        None => bytes.iter().any(|byte| matches!(byte, ..b' ' | b'"' | b'\\')),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn bytes_equal_those_of_serde_json(
            any in crate::testing::json_value(),
            text in r#"[a,é !#]{0,20}["\\\x00\n\x1f\x7f]?[a,é]{0,20}"#,
        ) {
            let (json, mut out) = (serde_json::json!({&text: [any, text, [], {}]}), Vec::new());
            super::value(&mut out, &json);
            prop_assert_eq!(String::from_utf8(out).unwrap(), json.to_string());
        }
    }
}
