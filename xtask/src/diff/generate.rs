//! Random values for a field, from its schema and from `values.yaml`.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Map, Value, json};

use super::corpus::{Candidates, Values};
use super::schema::{Field, Schemas};

/// Below this depth a new object gets only its required properties.
const OPTIONAL_DEPTH_MAX: usize = 4;

/// The seeded source of all choices in one case.
pub(crate) struct Generator<'a> {
    pub schemas: &'a Schemas,
    values: &'a Values,
    rng: StdRng,
}

impl<'a> Generator<'a> {
    /// Creates a generator. The same seed produces the same choices.
    pub(crate) fn new(schemas: &'a Schemas, values: &'a Values, seed: &str) -> Self {
        Self {
            schemas,
            values,
            rng: StdRng::from_seed(*blake3::hash(seed.as_bytes()).as_bytes()),
        }
    }

    /// Returns a number in `0..end`.
    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.rng.random_range(0..end.max(1))
    }

    /// Returns true with a probability of `percent` in 100.
    pub(crate) fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    /// Returns a random item, or `None` if there are none.
    pub(crate) fn pick<'i, T>(&mut self, items: &'i [T]) -> Option<&'i T> {
        items.choose(&mut self.rng)
    }

    /// Returns one of the valid values listed under `key`.
    pub(crate) fn listed(&mut self, key: &str) -> Value {
        let listed = self.values.valid.get(key).map_or(&[][..], Vec::as_slice);
        self.pick(listed).cloned().unwrap_or_default()
    }

    /// Returns a value that is meant to pass validation.
    pub(crate) fn valid(&mut self, field: Field<'a>) -> Value {
        self.valid_at(field, 0)
    }

    /// Returns an object with only the required properties.
    pub(crate) fn minimal(&mut self, field: Field<'a>) -> Value {
        self.valid_at(field, OPTIONAL_DEPTH_MAX)
    }

    /// Returns a value of the right type that is at or beyond a validation limit.
    pub(crate) fn edge(&mut self, field: Field<'a>) -> Value {
        let keys = keys(field).into_iter().chain([field.keyword("type").to_owned()]);
        match self.candidate(&self.values.edge, keys, field) {
            Some(value) => value.clone(),
            None => self.valid(field),
        }
    }

    fn valid_at(&mut self, field: Field<'a>, depth: usize) -> Value {
        let valid = &self.values.valid;
        let choices = field.schema["enum"].as_array().map_or(&[][..], Vec::as_slice);
        // For an enum, only a list for this exact field applies.
        let keys = keys(field)
            .into_iter()
            .take(if choices.is_empty() { usize::MAX } else { 1 });
        if let Some(template) = self.candidate(valid, keys, field).or_else(|| self.pick(choices)) {
            return self.expand(template, Some(field), depth);
        }
        match field.keyword("type") {
            "object" => self.object(field, depth),
            "array" => {
                let item = self.schemas.item(field);
                item.map(|item| self.valid_at(item, depth)).into_iter().collect()
            }
            "" => self.listed("IntOrString"),
            scalar => self.listed(scalar),
        }
    }

    fn object(&mut self, field: Field<'a>, depth: usize) -> Value {
        let mut names: Vec<String> = Vec::new();
        if field.is_map() {
            names.extend(self.listed("mapKey").as_str().map(str::to_owned));
        }
        let percent = if depth < OPTIONAL_DEPTH_MAX {
            (200 / field.properties().count().max(1)).min(60)
        } else {
            0
        };
        for name in field.properties() {
            if field.requires(name) || self.chance(percent) {
                names.push(name.to_owned());
            }
        }
        let mut object = Map::new();
        for name in names {
            if let Some(child) = self.schemas.child(field, &name) {
                object.insert(name, self.valid_at(child, depth + 1));
            }
        }
        Value::Object(object)
    }

    /// Replaces each `$` in a listed value by a generated one.
    fn expand(&mut self, template: &Value, field: Option<Field<'a>>, depth: usize) -> Value {
        let Some(field) = field else {
            return template.clone();
        };
        let schemas = self.schemas;
        match template {
            Value::String(text) if text == "$" => self.valid_at(field, depth),
            Value::Array(items) => items
                .iter()
                .map(|item| self.expand(item, schemas.item(field), depth))
                .collect(),
            Value::Object(members) => members
                .iter()
                .map(|(name, member)| (name.clone(), self.expand(member, schemas.child(field, name), depth + 1)))
                .collect(),
            _ => template.clone(),
        }
    }

    /// Picks from the first list that has values of the field's type.
    fn candidate(
        &mut self,
        lists: &'a Candidates,
        keys: impl Iterator<Item = String>,
        field: Field<'a>,
    ) -> Option<&'a Value> {
        for key in keys {
            let fits = |value: &&Value| match (field.keyword("type"), value) {
                _ if key == field.definition => true,
                // A field name alone does not identify the properties of an object.
                ("object", Value::Object(_)) => key.contains('.') || field.properties().next().is_none(),
                ("array", Value::Array(_))
                | ("boolean", Value::Bool(_))
                | ("string" | "", Value::String(_))
                | ("integer" | "number" | "", Value::Number(_)) => true,
                _ => false,
            };
            let fitting: Vec<&Value> = lists.get(&key).into_iter().flatten().filter(fits).collect();
            if let Some(value) = self.pick(&fitting) {
                return Some(*value);
            }
        }
        None
    }
}

/// Returns the lookup keys for a field's values, most specific first.
fn keys(field: Field<'_>) -> [String; 4] {
    [
        format!("{}.{}", field.owner, field.name),
        field.definition.to_owned(),
        field.keyword("format").to_owned(),
        field.name.to_owned(),
    ]
}

/// Returns Go's zero value for the field's type.
pub(crate) fn zero(field: Field<'_>) -> Value {
    match field.keyword("type") {
        "object" => json!({}),
        "array" => json!([]),
        "boolean" => json!(false),
        "integer" | "number" => json!(0),
        _ => json!(""),
    }
}
