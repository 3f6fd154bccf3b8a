//! Decoding of YAML that is compact JSON, as client libraries send for server-side apply.
//!
//! YAML 1.1 is not quite a superset of JSON, so only documents on which both agree are decoded here.

use serde_json::Value;

use crate::document::DEPTH_MAX;

/// Maximum size of a document. Smaller ones cannot exceed the limits on nodes and maps.
const BYTES_MAX: usize = 256 * 1024;
/// Maximum length of a key. YAML's limit for a key without `?` is 1,024 characters.
const KEY_BYTES_MAX: usize = 1000;

/// Decodes a JSON object on one line of ASCII, without floats or duplicate keys.
pub(crate) fn decode(bytes: &[u8]) -> Option<Value> {
    let line = bytes.strip_suffix(b"\n").unwrap_or(bytes);
    if !line.starts_with(b"{") || line.len() > BYTES_MAX {
        return None;
    }
    let keys = count_keys(line)?;
    let value = serde_json::from_str(str::from_utf8(line).ok()?).ok()?;
    (count_members(&value, DEPTH_MAX)? == keys).then_some(value)
}

/// Returns the number of keys in JSON; `None` if YAML may read a character, escape or key differently.
fn count_keys(json: &[u8]) -> Option<usize> {
    let (mut keys, mut is_in_string, mut string_start) = (0, false, 0);
    let mut bytes = json.iter().enumerate();
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b'"' if is_in_string => is_in_string = false,
            b'"' => (is_in_string, string_start) = (true, at),
            b'\\' if matches!(json[at + 1..], [b'/', ..] | [b'u', b'd' | b'D', ..]) => return None,
            b'\\' => _ = bytes.next(),
            b':' if !is_in_string && at - string_start > KEY_BYTES_MAX => return None,
            b':' if !is_in_string => keys += 1,
            b' '..=b'~' => {}
            _ => return None,
        }
    }
    Some(keys)
}

/// Returns the number of members of all objects; `None` for a float or deep nesting.
fn count_members(value: &Value, depth_left: usize) -> Option<usize> {
    let below = depth_left.checked_sub(1)?;
    match value {
        Value::Object(members) => members
            .values()
            .map(|value| Some(1 + count_members(value, below)?))
            .sum(),
        Value::Array(items) => items.iter().map(|item| count_members(item, below)).sum(),
        scalar => (!scalar.is_f64()).then_some(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn document() -> impl Strategy<Value = String> {
        let string = r##""(a|<<|no|1|k{1100}|([ -!#-\[\]-~]{1,4}|\\["\\/bfnrt]|\\u00[08e][05]|\\ud83d\\ude00|[\x7f\x85 ]){0,2})""##;
        let leaf = prop_oneof![string, "true|null|-?(0|[1-9][0-9]{0,20})", r"1\.0|1e2|7|8|9"];
        let object = move |value| {
            let member = (string, " ?: ?", value)
                .prop_map(|(key, colon, value): (String, String, String)| key + &colon + &value);
            prop::collection::vec(member, 0..3).prop_map(|members: Vec<String>| format!("{{{}}}", members.join(",")))
        };
        let value = leaf.prop_recursive(2, 6, 3, move |inner| {
            let list = prop::collection::vec(inner.clone(), 0..3).prop_map(|items| format!("[{}]", items.join(", ")));
            prop_oneof![list, object(inner)]
        });
        object(value.boxed())
    }

    #[test]
    fn output_of_client_libraries_is_in_the_subset() {
        assert!(decode(b"{\"a\":[1,true,{\"b\": \"\\u003c:\\\"\\n\"}]}\n").is_some());
    }

    proptest! {
        #[test]
        fn subset_decodes_like_yaml(text in document()) {
            if let Some(value) = decode(text.as_bytes()) {
                prop_assert_eq!(crate::decode_yaml(text.as_bytes()), Ok(crate::Decoded { value, duplicates: Vec::new() }));
            }
        }
    }
}
