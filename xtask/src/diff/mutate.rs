//! Changes of a single field. Every field of the schema can be chosen, whether or not the object has it.

use std::fmt::{self, Write as _};

use serde_json::{Value, json};

use super::generate::{Generator, zero};
use super::schema::Field;

/// One step of a path into an object.
#[derive(Debug, Clone)]
pub(crate) enum Step<'a> {
    Key(String),
    /// An index, which may be the list's length, and the list's declared schema.
    Index(usize, &'a Value),
}

/// Sets or removes the value at a path whose parent exists.
#[derive(Debug, Clone, Default)]
pub(crate) struct Change<'a> {
    pub path: Vec<Step<'a>>,
    /// `None` removes the value.
    pub value: Option<Value>,
}

impl Change<'_> {
    /// Returns the changed object. An empty path changes nothing.
    pub(crate) fn apply(&self, object: &Value) -> Value {
        let mut changed = object.clone();
        let Some((last, parents)) = self.path.split_last() else {
            return changed;
        };
        match (changed.pointer_mut(&pointer(parents)), last, self.value.clone()) {
            (Some(Value::Object(members)), Step::Key(key), Some(value)) => drop(members.insert(key.clone(), value)),
            (Some(Value::Object(members)), Step::Key(key), None) => drop(members.remove(key)),
            (Some(Value::Array(items)), Step::Index(index, _), value) => {
                let replaced = (*index).min(items.len())..(index + 1).min(items.len());
                items.splice(replaced, value);
            }
            _ => {}
        }
        changed
    }

    /// Returns the path without indices, such as `spec.containers[].image`.
    pub(crate) fn field(&self) -> String {
        let mut text = String::new();
        for step in &self.path {
            let _ = match step {
                Step::Key(key) => write!(text, ".{key}"),
                Step::Index(..) => write!(text, "[]"),
            };
        }
        text.trim_start_matches('.').to_owned()
    }
}

impl fmt::Display for Change<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            Some(value) => write!(f, "{} = {value}", pointer(&self.path)),
            None if self.path.is_empty() => write!(f, "nothing"),
            None => write!(f, "{} removed", pointer(&self.path)),
        }
    }
}

/// Returns the JSON pointer (RFC 6901) of a path.
pub(crate) fn pointer(path: &[Step<'_>]) -> String {
    let segment = |step: &Step<'_>| match step {
        Step::Key(key) => format!("/{}", key.replace('~', "~0").replace('/', "~1")),
        Step::Index(index, _) => format!("/{index}"),
    };
    path.iter().map(segment).collect()
}

/// Chooses a change of `object`. Fields at or below a property named `focus` are preferred.
pub(crate) fn choose<'a>(
    generator: &mut Generator<'a>,
    object: &Value,
    schema: Field<'a>,
    focus: Option<&str>,
) -> Change<'a> {
    let mut walk = Walk {
        generator,
        focus,
        path: Vec::new(),
        total: 0,
        chosen: None,
    };
    walk.children(object, schema, 4);
    let Some((path, field)) = walk.chosen else {
        return Change::default();
    };
    let current = object.pointer(&pointer(&path));
    let value = match (generator.below(100), current) {
        (0..15, Some(_)) => None,
        (15..22, _) => Some(Value::Null),
        (22..30, _) => Some(zero(field)),
        (30..32, _) => Some(generator.listed("anyType")),
        (32..40, Some(Value::Array(items))) => Some(items.iter().chain(items.first()).cloned().collect()),
        (40..44, Some(Value::Array(items))) => Some(items.iter().rev().cloned().collect()),
        (32..40, Some(current @ Value::Object(_))) => {
            let mut extended = current.clone();
            extended["unknownField"] = json!("x");
            Some(extended)
        }
        (32..55, _) => Some(generator.edge(field)),
        _ => Some(generator.valid(field)),
    };
    Change { path, value }
}

/// Weighted reservoir sampling over the fields of an object.
struct Walk<'w, 'a> {
    generator: &'w mut Generator<'a>,
    focus: Option<&'w str>,
    path: Vec<Step<'a>>,
    total: usize,
    chosen: Option<(Vec<Step<'a>>, Field<'a>)>,
}

impl<'a> Walk<'_, 'a> {
    fn children(&mut self, value: &Value, field: Field<'a>, weight: usize) {
        let schemas = self.generator.schemas;
        match value {
            Value::Object(members) => {
                let mut keys: Vec<String> = field.properties().map(str::to_owned).collect();
                if field.is_map() {
                    keys.extend(members.keys().cloned());
                    keys.extend(self.generator.listed("mapKey").as_str().map(str::to_owned));
                }
                for key in keys {
                    let weight = match key.as_str() {
                        key if Some(key) == self.focus => 40,
                        "metadata" => 1,
                        "apiVersion" | "kind" | "status" if self.path.is_empty() => 1,
                        _ => weight,
                    };
                    if let Some(child) = schemas.child(field, &key) {
                        let member = members.get(&key);
                        self.visit(Step::Key(key), member, child, weight);
                    }
                }
            }
            Value::Array(items) => {
                if let Some(item) = schemas.item(field) {
                    for index in 0..=items.len() {
                        self.visit(Step::Index(index, field.declared), items.get(index), item, weight);
                    }
                }
            }
            _ => {}
        }
    }

    fn visit(&mut self, step: Step<'a>, value: Option<&Value>, field: Field<'a>, weight: usize) {
        self.path.push(step);
        self.total += weight;
        if self.generator.below(self.total) < weight {
            self.chosen = Some((self.path.clone(), field));
        }
        if let Some(value) = value {
            self.children(value, field, weight);
        }
        self.path.pop();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::diff::corpus::Corpus;
    use crate::diff::schema::Schemas;

    #[test]
    fn changes_are_seeded_and_reach_absent_fields() {
        let values = Corpus::load().expect("the corpus is readable").values;
        let mut schemas = Schemas::default();
        schemas.add(json!({
            "v1.Port": {"type": "object", "properties": {"name": {"type": "string"}, "port": {"type": "integer"}}},
            "v1.Thing": {"type": "object", "properties": {
                "ports": {"type": "array", "items": {"allOf": [{"$ref": "#/components/schemas/v1.Port"}]}},
                "paused": {"type": "boolean"},
            }},
        }));
        let thing = schemas.named("v1.Thing").expect("it was added");
        let changes = |seed: &str| -> Vec<(String, String)> {
            let mut generator = Generator::new(&schemas, &values, seed);
            let changes = (0..200).map(|_| choose(&mut generator, &json!({"ports": [{"port": 80}]}), thing, None));
            changes.map(|change| (change.field(), change.to_string())).collect()
        };
        assert_eq!(changes("a"), changes("a"));
        assert_ne!(changes("a"), changes("b"));
        let fields: BTreeSet<String> = changes("a").into_iter().map(|(field, _)| field).collect();
        assert_eq!(
            Vec::from_iter(fields),
            ["paused", "ports", "ports[]", "ports[].name", "ports[].port"]
        );
    }
}
