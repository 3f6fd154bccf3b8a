//! Large and odd variants of valid objects.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::{Map, Value};

/// Approximate size that an object grows by.
const GROWTH_BYTES: usize = 200_000;
const ODD_TEXTS: [&str; 6] = ["", "\u{0}", "../../../x", "$(A)$(A)", "\u{202e}é\r\n", "(a*)*{99}"];
const ODD_NUMBERS: [i64; 5] = [-1, 0, 65_535, 65_536, i32::MAX as i64];

/// Changes one field outside `metadata` and `status`: a list or map gets many entries, and a text or number gets a long
/// or an odd value.
pub(crate) fn inflate(object: &mut Value, rng: &mut StdRng) {
    let mut pointers = Vec::new();
    for (name, value) in object.as_object().into_iter().flatten() {
        if !matches!(name.as_str(), "apiVersion" | "kind" | "metadata" | "status") {
            collect(format!("/{name}"), value, &mut pointers);
        }
    }
    let Some(value) = pointers.choose(rng).and_then(|pointer| object.pointer_mut(pointer)) else {
        object["metadata"]["annotations"]["long"] = "x".repeat(GROWTH_BYTES).into();
        return;
    };
    match value {
        Value::Array(items) => {
            let first = items.first().cloned().unwrap_or_default();
            let count = GROWTH_BYTES / (first.to_string().len() + 8);
            items.extend((1..=count).map(|number| distinct(&first, number)));
        }
        Value::Object(map) => map.extend((0..GROWTH_BYTES / 16).map(|number| (format!("k{number}"), "dg==".into()))),
        Value::String(text) if rng.random_bool(0.5) => *text = "x".repeat(GROWTH_BYTES),
        Value::String(text) => *text = ODD_TEXTS[rng.random_range(0..ODD_TEXTS.len())].to_owned(),
        other => *other = ODD_NUMBERS[rng.random_range(0..ODD_NUMBERS.len())].into(),
    }
}

/// Lists the JSON pointers of a value and everything in it. Lists count several times, because most costs grow with them.
fn collect(pointer: String, value: &Value, pointers: &mut Vec<String>) {
    let children: Vec<(String, &Value)> = match value {
        Value::Array(items) => items
            .iter()
            .enumerate()
            .map(|(at, item)| (at.to_string(), item))
            .collect(),
        Value::Object(map) => (map.iter())
            .map(|(name, item)| (name.replace('~', "~0").replace('/', "~1"), item))
            .collect(),
        _ => Vec::new(),
    };
    for (name, child) in children {
        collect(format!("{pointer}/{name}"), child, pointers);
    }
    pointers.extend(vec![pointer; if value.is_array() { 5 } else { 1 }]);
}

/// Returns a copy of a list item with other keys, so that validation does not reject it as a duplicate.
fn distinct(item: &Value, number: usize) -> Value {
    let field = |(name, value): (&String, &Value)| {
        let value = match (name.as_str(), value) {
            ("name" | "key" | "path" | "mountPath", Value::String(text)) => format!("{text}{number}").into(),
            ("port" | "containerPort", Value::Number(_)) => (1000 + number).into(),
            _ => value.clone(),
        };
        (name.clone(), value)
    };
    match item {
        Value::Object(map) => map.iter().map(field).collect::<Map<_, _>>().into(),
        Value::String(text) => format!("{text}{number}").into(),
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use serde_json::json;

    use super::*;

    #[test]
    fn inflated_objects_change_but_keep_their_identity() {
        let sample =
            json!({"kind": "Service", "metadata": {"name": "a"}, "spec": {"ports": [{"name": "p", "port": 80}]}});
        let mut largest = 0;
        for seed in 0..40 {
            let mut object = sample.clone();
            inflate(&mut object, &mut StdRng::seed_from_u64(seed));
            assert_ne!(object["spec"], sample["spec"]);
            assert_eq!(
                (&object["kind"], &object["metadata"]),
                (&sample["kind"], &sample["metadata"])
            );
            largest = largest.max(object.to_string().len());
        }
        assert!((GROWTH_BYTES..2 * GROWTH_BYTES).contains(&largest), "{largest}");
    }
}
