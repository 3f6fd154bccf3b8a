//! Removal of values from the errors about configuration files, which hold passwords and tokens.

use serde_json::Value;
use serde_saphyr::Error;

/// Returns the message of the YAML parser's error, without values.
pub(super) fn describe(error: &Error) -> String {
    let problem = match error {
        Error::AliasError { error: inner, .. } | Error::WithSnippet { error: inner, .. } => {
            let inner = describe(inner);
            return if inner.contains(" at line ") {
                inner
            } else {
                inner + &position(error)
            };
        }
        Error::UnsupportedTag { .. } | Error::TaggedEnumMismatch { .. } | Error::TaggedStructFieldName { .. } => {
            "unexpected tag; quote a value that begins with !"
        }
        Error::NonFiniteFloat { .. } | Error::QuotingRequired { .. } => "the value must be quoted",
        _ => return without_values(&error.to_string(), &Value::Null),
    };
    format!("{problem}{}", position(error))
}

fn position(error: &Error) -> String {
    let at = error.location();
    at.map_or_else(String::new, |at| {
        format!(" at line {}, column {}", at.line(), at.column())
    })
}

/// Removes the value that one of serde's messages quotes. If `document` has that value, the result names its field.
pub fn without_values(message: &str, document: &Value) -> String {
    let heads = [
        "invalid type: ",
        "invalid value: ",
        "unknown variant ",
        "unknown field ",
    ];
    let found = heads.into_iter().filter_map(|head| Some((message.find(head)?, head)));
    let Some((at, head)) = found.min() else {
        return message.to_owned();
    };
    let (before, rest) = (&message[..at], &message[at + head.len()..]);
    // The value can contain these words too, but serde's own come last.
    let end = rest.rfind(", expected ").max(rest.rfind(", there are no "));
    let (found, after) = rest.split_at(end.unwrap_or(rest.len()));
    let (kind, quoted) = found.split_at(found.find(['"', '`']).unwrap_or(found.len()));
    if head == "unknown field " {
        // Without a space after the colon, a value is read as part of its key.
        let key = quoted.trim_matches('`');
        let name = key.split(|c: char| !c.is_alphanumeric() && !"-_.".contains(c)).next();
        let name = name.unwrap_or_default();
        let cut = if name == key { "" } else { "..." };
        return format!("{before}{head}`{name}{cut}`{after}");
    }
    let mut fields = Vec::new();
    find(document, quoted, &mut String::new(), &mut fields);
    let place = if fields.is_empty() {
        String::new()
    } else {
        format!("{}: ", fields.join(" or "))
    };
    format!("{before}{place}{}{after}", format!("{head}{kind}").trim_end())
}

/// Adds the paths of the first few scalars that serde prints as `quoted`.
fn find(value: &Value, quoted: &str, path: &mut String, fields: &mut Vec<String>) {
    let mut visit = |step: String, inner: &Value| {
        let length = path.len();
        path.push_str(&step);
        find(inner, quoted, path, fields);
        path.truncate(length);
    };
    let is_match = match value {
        Value::Object(map) => return map.iter().for_each(|(key, inner)| visit(format!(".{key}"), inner)),
        Value::Array(list) => return (0..).zip(list).for_each(|(at, inner)| visit(format!("[{at}]"), inner)),
        Value::String(text) => quoted == format!("{text:?}") || quoted == format!("`{text}`"),
        other => quoted == format!("`{other}`"),
    };
    if is_match && fields.len() < 3 && !path.is_empty() {
        fields.push(path.trim_start_matches('.').to_owned());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[test]
    fn serde_messages_name_the_field_in_place_of_the_value() {
        #[derive(Debug, Deserialize)]
        #[serde(rename_all = "camelCase", deny_unknown_fields)]
        #[expect(dead_code)]
        enum Auth {
            Basic { password: String },
            Users(Vec<String>),
        }
        for (auth, wanted) in [
            (
                json!({"basic": {"password": 123456}}),
                "a.basic.password: invalid type: integer, expected a string",
            ),
            (
                json!({"users": "p\", expected w"}),
                "a.users: invalid type: string, expected a sequence",
            ),
            (json!("me:hunter2"), "a: unknown variant, expected `basic` or `users`"),
            (
                json!({"basic": {"password:hunter2": null}}),
                "unknown field `password...`, expected `password`",
            ),
            (
                json!({"basic": {"pasword": "x"}}),
                "unknown field `pasword`, expected `password`",
            ),
            (json!({"basic": {}}), "missing field `password`"),
        ] {
            let document = json!({"a": auth});
            let error = BTreeMap::<String, Auth>::deserialize(&document).unwrap_err();
            assert_eq!(without_values(&error.to_string(), &document), wanted);
        }
    }
}
