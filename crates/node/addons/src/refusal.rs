//! Descriptions of the API server's refusals, without values.
//!
//! The server's messages quote values, and any object can hold a secret. So a description is built only from field
//! paths and constant texts.

use kube::core::Status;

/// Maximum number of fields in a description.
const FIELDS_MAX: usize = 3;
const PATH_CHARS_MAX: usize = 160;

/// The start of a message about a field, and the text to show for it.
const PROBLEMS: [(&str, &str); 15] = [
    ("Required value", "required value"),
    ("Invalid value", "invalid value"),
    ("Unsupported value", "unsupported value"),
    ("Duplicate value", "duplicate value"),
    ("Forbidden", "forbidden"),
    ("Not found", "not found"),
    ("Too long", "too long"),
    ("Too many", "too many items"),
    ("field not declared", "unknown field"),
    ("duplicate entries", "duplicate entries"),
    ("expected string", "expected a string"),
    ("expected numeric", "expected a number"),
    ("expected boolean", "expected a boolean"),
    ("expected list", "expected a list"),
    ("expected map", "expected a map"),
];

/// Phrases in a message without fields, and the text to show for each.
const CAUSES: [(&str, &str); 11] = [
    ("error looking up service account", "its ServiceAccount does not exist"),
    ("illegal base64", "a value is not valid base64"),
    ("is being terminated", "its namespace is being deleted"),
    ("exceeded quota", "it exceeds a ResourceQuota"),
    ("violates PodSecurity", "it violates the namespace's Pod Security level"),
    ("ValidatingAdmissionPolicy", "a ValidatingAdmissionPolicy denied it"),
    ("managedFields must be nil", "metadata.managedFields must be removed"),
    (
        "uid mismatch",
        "metadata.uid and metadata.resourceVersion must be removed",
    ),
    (
        "the object has been modified",
        "metadata.resourceVersion must be removed",
    ),
    (
        "needs a higher format level",
        "it waits for the format level: see `engenho status`",
    ),
    ("quantities must match", "a quantity is invalid"),
];

/// Returns the fields that the server refused, and the kind of each problem.
pub fn describe(status: &Status) -> String {
    let (message, details) = (&*status.message, status.details.as_ref());
    let after = |phrase: &str| Some(message.split_once(phrase)?.1);
    for (phrase, outcome) in [
        ("admission webhook \"", "denied it"),
        ("failed calling webhook \"", "failed"),
    ] {
        let rest = message
            .trim_start_matches("Internal error occurred: ")
            .strip_prefix(phrase);
        if let Some(rest) = rest {
            return format!("the webhook {} {outcome}", path(rest).0);
        }
    }
    let causes = details.iter().flat_map(|details| &details.causes);
    let mut fields: Vec<String> = causes
        .filter(|cause| status.code == 422 && !cause.field.is_empty())
        .take(FIELDS_MAX)
        .map(|cause| field(&path(&cause.field).0, &cause.message))
        .collect();
    if let Some((_, errors)) = after("failed to create typed patch object (").and_then(|rest| rest.split_once("): ")) {
        // Later errors are not read, because a value in the first one could look like another.
        let (path, rest) = path(errors.trim_start_matches("errors:").trim_start());
        fields.push(field(&path, rest.trim_start_matches(": ")));
    }
    if !fields.is_empty() {
        return fields.join(", ");
    }
    if let Some(rest) = after(" into Go struct field ").filter(|_| status.code != 422) {
        return format!("{}: wrong type", path(rest).0);
    }
    if let Some(details) = details.filter(|details| status.code == 404 && details.kind == "namespaces") {
        return format!("the namespace {} does not exist", path(&details.name).0);
    }
    match CAUSES.iter().find(|(phrase, _)| message.contains(phrase)) {
        Some((_, cause)) => (*cause).to_owned(),
        None => match http::StatusCode::from_u16(status.code) {
            Ok(code) => format!("refused with status {code}"),
            Err(_) => "refused".to_owned(),
        },
    }
}

fn field(path: &str, message: &str) -> String {
    let problem = match PROBLEMS.iter().find(|(start, _)| message.starts_with(start)) {
        _ if message.contains("is immutable") => "immutable",
        Some((_, problem)) => problem,
        None => "invalid",
    };
    format!("{path}: {problem}")
}

/// Splits off the field path at the start of `text`. A list item that is selected by its values becomes `[*]`.
fn path(text: &str) -> (String, &str) {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-/".contains(c);
    let (mut path, mut rest) = (String::new(), text.trim_start_matches('.'));
    while path.len() < PATH_CHARS_MAX {
        let (name, tail) = rest.split_at(rest.find(|c| !is_plain(c)).unwrap_or(rest.len()));
        path.push_str(name);
        rest = tail;
        let Some((inside, tail)) = rest.strip_prefix('[').and_then(split_bracket) else {
            break;
        };
        path.push_str(&format!(
            "[{}]",
            if inside.chars().all(is_plain) { inside } else { "*" }
        ));
        rest = tail;
    }
    path.truncate(PATH_CHARS_MAX);
    (path, rest)
}

/// Splits at the first `]` that is not in a quoted string.
fn split_bracket(text: &str) -> Option<(&str, &str)> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    for (at, c) in text.char_indices() {
        match c {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '"' => is_quoted = !is_quoted,
            ']' if !is_quoted => return Some((&text[..at], &text[at + 1..])),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn described(code: u16, message: &str, causes: serde_json::Value) -> String {
        let status = json!({"code": code, "message": message, "details": {"causes": causes}});
        describe(&serde_json::from_value(status).unwrap())
    }

    #[test]
    fn saved_object_and_low_format_level_get_their_remedies() {
        for (code, message, remedy) in [
            (409, "uid mismatch: the provided object specified UID 1", "metadata.uid"),
            (409, "the object has been modified; please apply", "resourceVersion"),
            (403, "this kind needs a higher format level: n2 is down", "format level"),
        ] {
            assert!(described(code, message, json!([])).contains(remedy), "{message}");
        }
    }

    proptest! {
        #[test]
        fn description_does_not_depend_on_the_value(value in r#"[a-z\]\["\\:. é]{0,20}"#) {
            let typed = format!(
                "failed to create typed patch object (a/b; /v1, Kind=Pod): errors:\n  .spec.env[name={value:?}].value: expected string, got {value}\n  .b: c"
            );
            prop_assert_eq!(described(500, &typed, json!([])), "spec.env[*].value: expected a string");
            let causes = json!([{"field": "data[key]", "message": format!("Invalid value: {value:?}: not {value}")}]);
            prop_assert_eq!(described(422, &value, causes), "data[key]: invalid value");
            let denied = format!("admission webhook \"a.example\" denied the request: {value}");
            prop_assert_eq!(described(400, &denied, json!([])), "the webhook a.example denied it");
            prop_assert_eq!(described(400, &value, json!([])), "refused with status 400 Bad Request");
        }
    }
}
