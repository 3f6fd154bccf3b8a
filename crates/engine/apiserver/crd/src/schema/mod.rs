//! Compiled structural schema (`openAPIV3Schema`) of one CRD version.

mod defaults;
mod format;
mod metadata;
mod pattern;
mod prune;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use engenho_apimachinery::json::{flag, items, text, texts};
use engenho_features::KubernetesVersion;
use engenho_validation::rules::Rules;
use serde_json::Value;

pub use defaults::apply as default;
pub(crate) use format::is_numeric as is_numeric_format;
pub(crate) use metadata::{coerce, decode as decode_metadata};
pub use pattern::Pattern;
pub use prune::{UnknownFields, nulls as prune_nulls, prune};

/// Maximum nesting of a schema.
const DEPTH_MAX: usize = 100;

/// Value of `additionalProperties`.
#[derive(Debug, Clone, Default)]
pub enum Additional {
    /// Not set.
    #[default]
    Unspecified,
    /// `false`.
    Forbidden,
    /// `true`.
    Any,
    /// Values of this schema.
    Schema(Box<Schema>),
}

/// Numeric constraints.
#[derive(Debug, Clone, Default)]
pub struct Range {
    /// `maximum`
    pub maximum: Option<f64>,
    /// `exclusiveMaximum`
    pub exclusive_maximum: bool,
    /// `minimum`
    pub minimum: Option<f64>,
    /// `exclusiveMinimum`
    pub exclusive_minimum: bool,
    /// `multipleOf`
    pub multiple_of: Option<f64>,
}

/// Length and size constraints.
#[derive(Debug, Clone, Default)]
pub struct Limits {
    /// `maxLength`
    pub max_length: Option<i64>,
    /// `minLength`
    pub min_length: Option<i64>,
    /// `maxItems`
    pub max_items: Option<i64>,
    /// `minItems`
    pub min_items: Option<i64>,
    /// `uniqueItems`
    pub unique_items: bool,
    /// `maxProperties`
    pub max_properties: Option<i64>,
    /// `minProperties`
    pub min_properties: Option<i64>,
}

/// The CEL validation rules of one schema node (`x-kubernetes-validations`).
#[derive(Debug, Clone)]
pub struct RuleSet {
    /// The whole schema as JSON. `location` is the path to the node that gives the type of `self`.
    root: Arc<Value>,
    location: Option<Arc<PathSegment>>,
    /// True if `self` is a whole resource, so that `self.metadata.name` is accessible.
    resource: bool,
    rules: Vec<Value>,
    compiled: OnceLock<Rules>,
}

impl RuleSet {
    /// Returns the rules, compiling them on first use.
    pub(crate) fn compiled(&self) -> &Rules {
        self.compiled
            .get_or_init(|| Rules::compile(&self.rules, self.schema(), self.resource))
    }

    /// Returns the schema node that gives the type of `self`. For rules within `allOf`, that is the enclosing node.
    pub(crate) fn schema(&self) -> &Value {
        let mut steps = Vec::new();
        let mut location = self.location.as_deref();
        while let Some(step) = location {
            steps.push(step.key.as_str());
            location = step.above.as_deref();
        }
        steps.iter().rev().fold(&*self.root, |schema, key| &schema[*key])
    }
}

/// Last segment of a path into the schema. Paths share their prefixes, so long property names are not copied.
#[derive(Debug)]
struct PathSegment {
    key: String,
    above: Option<Arc<PathSegment>>,
}

/// One node of a schema.
#[derive(Debug, Clone, Default)]
pub struct Schema {
    /// Allowed JSON types: empty for any type, `integer` and `string` for int-or-string.
    pub types: Vec<String>,
    /// `format`, if it is one that is validated. Unknown formats are ignored.
    pub format: Option<String>,
    /// True if a number must fit the type and format, as an `int32` must fit 32 bits.
    pub checks_width: bool,
    /// `nullable`
    pub nullable: bool,
    /// `default`, with unknown fields pruned.
    pub default: Option<Value>,
    /// `enum`
    pub allowed: Vec<Value>,
    /// Numeric constraints.
    pub range: Range,
    /// Length and size constraints.
    pub limits: Limits,
    /// `pattern`
    pub pattern: Option<Pattern>,
    /// `allOf`
    pub all_of: Vec<Schema>,
    /// `anyOf`
    pub any_of: Vec<Schema>,
    /// `oneOf`
    pub one_of: Vec<Schema>,
    /// `not`
    pub not: Option<Box<Schema>>,
    /// `properties`
    pub properties: BTreeMap<String, Schema>,
    /// `additionalProperties`
    pub additional: Additional,
    /// `items`
    pub items: Option<Box<Schema>>,
    /// `required`
    pub required: Vec<String>,
    /// `x-kubernetes-preserve-unknown-fields`
    pub preserve_unknown: bool,
    /// `x-kubernetes-embedded-resource`
    pub embedded: bool,
    /// `x-kubernetes-list-type`
    pub list_type: Option<String>,
    /// `x-kubernetes-list-map-keys`
    pub list_map_keys: Vec<String>,
    /// `x-kubernetes-map-type`
    pub map_type: Option<String>,
    /// `x-kubernetes-validations`
    pub rules: Option<RuleSet>,
    /// True if this node or a descendant has CEL validation rules.
    pub has_rules: bool,
}

impl Schema {
    /// Compiles `openAPIV3Schema`. Malformed parts are ignored, because the CRD was validated on write.
    pub fn compile(schema: &Value, kubernetes: KubernetesVersion) -> Schema {
        let mut compiled = Compiler {
            kubernetes,
            whole: schema,
            root: None,
        }
        .node(schema, &TypeSource::root(schema), 0);
        defaults::prune_defaults(&mut compiled);
        compiled
    }

    /// Returns whether the node is `x-kubernetes-int-or-string`.
    pub fn is_int_or_string(&self) -> bool {
        self.types.len() == 2
    }

    /// Returns the schema of a field from `properties` or `additionalProperties`, if there is one.
    pub fn field(&self, name: &str) -> Option<&Schema> {
        match (self.properties.get(name), &self.additional) {
            (Some(property), _) => Some(property),
            (None, Additional::Schema(schema)) => Some(schema),
            (None, _) => None,
        }
    }
}

/// The structural schema node that gives a value's type. Within `allOf` it differs from the node being compiled.
#[derive(Debug, Clone)]
struct TypeSource<'a> {
    schema: &'a Value,
    /// Path of the node in the whole schema.
    location: Option<Arc<PathSegment>>,
    /// True if the value is a whole resource.
    resource: bool,
}

impl<'a> TypeSource<'a> {
    fn root(schema: &'a Value) -> Self {
        Self {
            schema,
            location: None,
            resource: true,
        }
    }

    /// Returns the descendant at `keys`, or `None` if the structural schema has none.
    fn below(&self, keys: &[&str]) -> Option<Self> {
        let mut schema = self.schema;
        let mut location = self.location.clone();
        for key in keys {
            schema = schema.get(key)?;
            location = Some(Arc::new(PathSegment {
                key: (*key).to_owned(),
                above: location,
            }));
        }
        schema.is_object().then(|| Self {
            schema,
            location,
            resource: flag(&schema["x-kubernetes-embedded-resource"]),
        })
    }
}

struct Compiler<'a> {
    kubernetes: KubernetesVersion,
    whole: &'a Value,
    /// Copy of the whole schema that all rule sets share. Created for the first one.
    root: Option<Arc<Value>>,
}

impl Compiler<'_> {
    /// Compiles a node.
    fn node(&mut self, schema: &Value, site: &TypeSource<'_>, depth: usize) -> Schema {
        if depth > DEPTH_MAX || !schema.is_object() {
            return Schema::default();
        }
        let rules = self.rules(schema, site);
        let int_or_string = flag(&schema["x-kubernetes-int-or-string"]);
        let types = match text(&schema["type"]) {
            _ if int_or_string => vec!["integer".to_owned(), "string".to_owned()],
            "" => Vec::new(),
            kind => vec![kind.to_owned()],
        };
        let mut list = |key: &str| -> Vec<Schema> {
            let inner = items(&schema[key]).iter();
            match key {
                "allOf" => inner.map(|one| self.node(one, site, depth + 1)).collect(),
                // Rules within `anyOf` and `oneOf` are not evaluated.
                _ => inner.map(|one| self.without_rules(one, depth + 1)).collect(),
            }
        };
        let (all_of, any_of, one_of) = (list("allOf"), list("anyOf"), list("oneOf"));
        let not = schema.get("not").filter(|not| not.is_object());
        let not = not.map(|not| Box::new(self.without_rules(not, depth + 1)));
        let items_schema = schema.get("items").filter(|items| items.is_object());
        let items_schema = items_schema.map(|inner| Box::new(self.below(inner, site.below(&["items"]), depth)));
        let additional = match schema.get("additionalProperties") {
            None | Some(Value::Null) => Additional::Unspecified,
            Some(Value::Bool(false)) => Additional::Forbidden,
            Some(inner @ Value::Object(_)) => {
                let site = site.below(&["additionalProperties"]);
                Additional::Schema(Box::new(self.below(inner, site, depth)))
            }
            Some(_) => Additional::Any,
        };
        let mut properties = BTreeMap::new();
        for (name, inner) in schema["properties"].as_object().into_iter().flatten() {
            let site = site.below(&["properties", name]);
            properties.insert(name.clone(), self.below(inner, site, depth));
        }
        let format = schema["format"]
            .as_str()
            .filter(|name| format::is_enforced(name, &types, self.kubernetes));
        let mut node = Schema {
            types,
            format: format.map(str::to_owned),
            checks_width: self.kubernetes >= KubernetesVersion::V1_36,
            nullable: flag(&schema["nullable"]),
            default: schema.get("default").filter(|default| !default.is_null()).cloned(),
            allowed: items(&schema["enum"]).to_vec(),
            range: range(schema),
            limits: limits(schema),
            pattern: schema["pattern"]
                .as_str()
                .filter(|text| !text.is_empty())
                .map(Pattern::new),
            all_of,
            any_of,
            one_of,
            not,
            properties,
            additional,
            items: items_schema,
            required: texts(&schema["required"]).map(str::to_owned).collect(),
            preserve_unknown: flag(&schema["x-kubernetes-preserve-unknown-fields"]),
            embedded: flag(&schema["x-kubernetes-embedded-resource"]),
            list_type: schema["x-kubernetes-list-type"].as_str().map(str::to_owned),
            list_map_keys: texts(&schema["x-kubernetes-list-map-keys"])
                .map(str::to_owned)
                .collect(),
            map_type: schema["x-kubernetes-map-type"].as_str().map(str::to_owned),
            rules,
            has_rules: false,
        };
        node.has_rules = node.rules.is_some()
            || node.all_of.iter().any(|inner| inner.has_rules)
            || node.properties.values().any(|inner| inner.has_rules)
            || node.items.as_ref().is_some_and(|inner| inner.has_rules)
            || matches!(&node.additional, Additional::Schema(inner) if inner.has_rules);
        node
    }

    fn below(&mut self, schema: &Value, site: Option<TypeSource<'_>>, depth: usize) -> Schema {
        match site {
            Some(site) => self.node(schema, &site, depth + 1),
            None => self.without_rules(schema, depth + 1),
        }
    }

    fn without_rules(&mut self, schema: &Value, depth: usize) -> Schema {
        let mut node = self.node(schema, &TypeSource::root(schema), depth);
        forget_rules(&mut node);
        node
    }

    fn rules(&mut self, schema: &Value, site: &TypeSource<'_>) -> Option<RuleSet> {
        let rules = items(&schema["x-kubernetes-validations"]);
        if rules.is_empty() {
            return None;
        }
        let whole = self.whole;
        Some(RuleSet {
            root: self.root.get_or_insert_with(|| Arc::new(whole.clone())).clone(),
            location: site.location.clone(),
            resource: site.resource,
            rules: rules.to_vec(),
            compiled: OnceLock::new(),
        })
    }
}

fn forget_rules(node: &mut Schema) {
    node.rules = None;
    node.has_rules = false;
    node.all_of.iter_mut().for_each(forget_rules);
    node.properties.values_mut().for_each(forget_rules);
    if let Some(items) = &mut node.items {
        forget_rules(items);
    }
    if let Additional::Schema(values) = &mut node.additional {
        forget_rules(values);
    }
}

fn range(schema: &Value) -> Range {
    Range {
        maximum: schema["maximum"].as_f64(),
        exclusive_maximum: flag(&schema["exclusiveMaximum"]),
        minimum: schema["minimum"].as_f64(),
        exclusive_minimum: flag(&schema["exclusiveMinimum"]),
        multiple_of: schema["multipleOf"].as_f64(),
    }
}

fn limits(schema: &Value) -> Limits {
    Limits {
        max_length: schema["maxLength"].as_i64(),
        min_length: schema["minLength"].as_i64(),
        max_items: schema["maxItems"].as_i64(),
        min_items: schema["minItems"].as_i64(),
        unique_items: flag(&schema["uniqueItems"]),
        max_properties: schema["maxProperties"].as_i64(),
        min_properties: schema["minProperties"].as_i64(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn rules_resolve_the_schema_of_self() {
        let schema = json!({
            "type": "object",
            "x-kubernetes-validations": [{"rule": "a"}],
            "allOf": [{"properties": {"n/m": {"x-kubernetes-validations": [{"rule": "b"}]}}}],
            "anyOf": [{"properties": {"n/m": {"x-kubernetes-validations": [{"rule": "d"}]}}}],
            "properties": {"n/m": {"type": "integer", "x-kubernetes-validations": [{"rule": "c"}]}},
        });
        let compiled = Schema::compile(&schema, KubernetesVersion::V1_34);
        assert!(compiled.has_rules && !compiled.any_of[0].has_rules);
        let rules = |of: &Schema| of.rules.clone().unwrap();
        assert!(rules(&compiled).resource);
        assert_eq!(rules(&compiled).schema(), &schema);
        for inner in [&compiled.properties["n/m"], &compiled.all_of[0].properties["n/m"]] {
            assert!(!rules(inner).resource);
            assert_eq!(rules(inner).schema()["type"], "integer");
        }
    }
}
