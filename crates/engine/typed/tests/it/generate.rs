//! Random objects from the catalog's schemas.

use engenho_catalog::Schema;
use engenho_catalog::schema::SchemaType;
use engenho_patch::scalar::Codec;
use proptest::prelude::Rng;
use proptest::test_runner::TestRng;
use serde_json::{Map, Value, json};

/// The class of generated objects. Each level includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Required fields are set, except times; scalars have any spelling that Go reads.
    Complete,
    /// Anything that passes the API's decoder: any field may be missing or null, times may be extreme.
    Decodable,
    /// Values may have the wrong type.
    Damaged,
}

pub struct Generator {
    pub rng: TestRng,
    pub level: Level,
}

impl Generator {
    fn one_in(&mut self, count: u32) -> bool {
        self.rng.next_u32().is_multiple_of(count)
    }

    fn pick(&mut self, choices: Value) -> Value {
        let choices = choices.as_array().unwrap();
        choices[self.rng.next_u32() as usize % choices.len()].clone()
    }

    pub fn structure(&mut self, schema: Schema<'_>) -> Value {
        let mut members = Map::new();
        for (name, property) in schema.properties() {
            // A structure with a default is always stored, so its required fields are required too.
            let is_required = schema.is_required(name) || property.default().is_some();
            let needed = self.level == Level::Complete && is_required && property.format() != Some("date-time");
            let is_type_meta = matches!(name, "apiVersion" | "kind") && !schema.body().kinds.is_empty();
            if !is_type_meta && (needed || self.one_in(2)) {
                members.insert(name.to_owned(), self.value(property));
            }
        }
        Value::Object(members)
    }

    fn value(&mut self, schema: Schema<'_>) -> Value {
        if self.level >= Level::Decodable && self.one_in(12) {
            return Value::Null;
        }
        if self.level == Level::Damaged && self.one_in(12) {
            return self.pick(json!([true, "?", 1.5, u64::MAX, 1_u64 << 40, [], [[1]], {"a": {}}]));
        }
        if let Some(codec) = Codec::of(&schema) {
            return self.scalar(codec);
        }
        let count = self.rng.next_u32() % 3;
        match (schema.schema_type(), schema.items(), schema.additional_properties()) {
            _ if schema.preserves_unknown() => json!({"any": [null, 1.5]}),
            (_, Some(items), _) => (0..count).map(|_| self.value(items)).collect(),
            (_, _, Some(values)) => {
                Value::Object((0..count).map(|key| (format!("k{key}"), self.value(values))).collect())
            }
            (Some(SchemaType::String), ..) => self.pick(json!(["", "x", "\"\u{1f600}\n"])),
            (Some(SchemaType::Boolean), ..) => self.one_in(2).into(),
            (Some(SchemaType::Integer), ..) if schema.format() == Some("int32") => {
                self.pick(json!([0, 1, i32::MIN, i32::MAX]))
            }
            (Some(SchemaType::Integer), ..) => self.pick(json!([0, 1, i64::MIN, i64::MAX])),
            _ => self.structure(schema),
        }
    }

    fn scalar(&mut self, codec: Codec) -> Value {
        let extreme = self.level >= Level::Decodable && self.one_in(3);
        self.pick(match codec {
            Codec::Bytes => json!(["", "YQ==", "YR==", "aGVsbG8gd29y\r\nbGQK\n", [104, 105]]),
            Codec::Quantity => json!(["1", " 1.5Gi ", "1.125", "1e3", 0, 4, 0.5, u64::MAX]),
            Codec::Time | Codec::MicroTime if extreme => json!([
                "9999-12-31T23:59:59.999999Z",
                "9999-12-30T22:00:00.000001Z",
                "9999-12-31T23:59:59.000000-24:00",
                "0000-01-01T0:00:00.000000+24:60",
            ]),
            Codec::Time | Codec::MicroTime => json!([
                "2024-02-29T23:59:59.000000Z",
                "2024-01-02T3:04:05,123456+05:30",
                "0001-01-01T00:00:00.000000Z",
            ]),
            Codec::IntOrString => json!([0, 80, i32::MIN, "", "25%"]),
            Codec::Double => json!([1, 2.0, 0.5]),
        })
    }
}
