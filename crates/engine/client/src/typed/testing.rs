//! Random objects from the catalog's schemas, and a check that a writer keeps their fields.

use engenho_catalog::schema::SchemaType;
use engenho_catalog::{Catalog, Schema};
use engenho_features::KubernetesVersion;
use engenho_patch::scalar::Codec;
use proptest::prelude::Rng;
use proptest::test_runner::{TestRng, TestRunner};
use serde_json::{Map, Value, json};

/// Number of samples with a random choice of fields, for each Kubernetes version.
const PARTIAL_SAMPLES: usize = 4;

/// Alpha fields that Kubernetes 1.37 has removed or reshaped. Their gate cannot be turned on, so no object has them.
const WITHDRAWN: [&str; 2] = [
    "nodeAllocatableResourceClaimStatuses",
    "nodeAllocatableResourceMappings",
];

/// Returns random objects of a schema. The first has every field. They have the right types, but fail validation.
pub fn samples_of(schema: Schema<'_>) -> Vec<Value> {
    let mut generator = Generator {
        rng: TestRunner::default().new_rng(),
        level: Level::Full,
    };
    let mut samples = vec![generator.structure(schema)];
    generator.level = Level::Canonical;
    samples.extend((0..PARTIAL_SAMPLES).map(|_| generator.structure(schema)));
    samples
}

/// Returns a kind's schema in each known Kubernetes version that has the kind.
///
/// # Panics
/// If no version has it.
pub fn schemas(group: &str, version: &str, kind: &str) -> Vec<Schema<'static>> {
    let of = |known: &KubernetesVersion| Catalog::for_version(*known).schema(group, version, kind);
    let schemas: Vec<_> = KubernetesVersion::KNOWN.iter().filter_map(of).collect();
    assert!(!schemas.is_empty(), "no known version has {kind}");
    schemas
}

/// Asserts that `after` has every value of `before`, except below the `owned` paths, such as `status.conditions.reason`.
/// Objects may gain members, and lists may gain items and change their order.
#[track_caller]
pub fn assert_kept(before: &Value, after: &Value, owned: &[&str]) {
    assert!(before.is_object(), "expected an object, found {before}");
    let lost = lost(before, after, "", owned);
    assert!(lost.is_empty(), "erased or changed: {}", lost.join(", "));
}

/// Returns the paths of the values of `before` that `after` lacks.
fn lost(before: &Value, after: &Value, path: &str, owned: &[&str]) -> Vec<String> {
    if before == after || owned.contains(&path) {
        return Vec::new();
    }
    match (before, after) {
        (Value::Object(members), Value::Object(_)) => {
            let dot = if path.is_empty() { "" } else { "." };
            members
                .iter()
                .flat_map(|(name, value)| lost(value, &after[name], &format!("{path}{dot}{name}"), owned))
                .collect()
        }
        (Value::Array(items), Value::Array(others)) if !others.is_empty() => {
            let closest = |item: &Value| {
                others
                    .iter()
                    .map(|other| lost(item, other, path, owned))
                    .min_by_key(Vec::len)
            };
            items.iter().filter_map(closest).flatten().collect()
        }
        _ => vec![path.to_owned()],
    }
}

/// The class of generated objects. Each level includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Every field is set.
    Full,
    /// Required fields are set, scalars have their stored form, numbers are small, and no list or map is empty.
    Canonical,
    /// Required fields are set, except times; scalars have any spelling that Go reads.
    Complete,
    /// Anything that passes the API's decoder: any field may be missing or null, times may be extreme.
    Decodable,
    /// Values may have the wrong type.
    Damaged,
}

/// A source of random objects.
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

    /// Returns an object of this schema, without `apiVersion` and `kind`.
    pub fn structure(&mut self, schema: Schema<'_>) -> Value {
        let mut members = Map::new();
        for (name, property) in schema.properties().filter(|(name, _)| !WITHDRAWN.contains(name)) {
            // A structure with a default is always stored, so its required fields are required too.
            let is_required = schema.is_required(name) || property.default().is_some();
            let needed = match self.level {
                Level::Full => true,
                Level::Canonical => is_required,
                Level::Complete => is_required && property.format() != Some("date-time"),
                Level::Decodable | Level::Damaged => false,
            };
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
        let is_canonical = self.level <= Level::Canonical;
        if let Some(codec) = Codec::of(&schema) {
            return if is_canonical {
                self.canonical_scalar(codec)
            } else {
                self.scalar(codec)
            };
        }
        let count = if is_canonical { 1 } else { self.rng.next_u32() % 3 };
        match (schema.schema_type(), schema.items(), schema.additional_properties()) {
            _ if schema.preserves_unknown() => json!({"any": [null, 1.5]}),
            (_, Some(items), _) => (0..count).map(|_| self.value(items)).collect(),
            (_, _, Some(values)) => {
                Value::Object((0..count).map(|key| (format!("k{key}"), self.value(values))).collect())
            }
            (Some(SchemaType::String), ..) if is_canonical => format!("s{}", self.rng.next_u32()).into(),
            (Some(SchemaType::Integer), ..) if is_canonical => (1 + self.rng.next_u32() % 100).into(),
            (Some(SchemaType::String), ..) => self.pick(json!(["", "x", "\"\u{1f600}\n"])),
            (Some(SchemaType::Boolean), ..) => self.one_in(2).into(),
            (Some(SchemaType::Integer), ..) if schema.format() == Some("int32") => {
                self.pick(json!([0, 1, i32::MIN, i32::MAX]))
            }
            (Some(SchemaType::Integer), ..) => self.pick(json!([0, 1, i64::MIN, i64::MAX])),
            _ => self.structure(schema),
        }
    }

    fn canonical_scalar(&mut self, codec: Codec) -> Value {
        self.pick(match codec {
            Codec::Bytes => json!(["YQ==", "aGk="]),
            Codec::Quantity => json!(["1", "500m", "2Gi"]),
            Codec::Time => json!(["2024-02-29T23:59:59Z", "2001-01-02T03:04:05Z"]),
            Codec::MicroTime => json!(["2024-02-29T23:59:59.000000Z", "2001-01-02T03:04:05.123456Z"]),
            Codec::IntOrString => json!([80, "25%"]),
            Codec::Double => json!([0.5, 1.5]),
        })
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
