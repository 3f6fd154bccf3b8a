//! A cheap handle for traversing schema nodes and following references.

use serde_json::Value;

use super::definitions;
use super::node::{ListKind, MapKind, Node, PatchStrategy, SchemaType};
use super::zeros::Zero;
use crate::Str;

/// A schema with its reference resolved: the node at the point of use (default, list type, patch strategy) and the
/// referenced node (type, properties). The two are the same if there is no reference. It is two pointers, and `Copy`.
#[derive(Clone, Copy, Debug)]
pub struct Schema<'a> {
    site: &'a Node,
    body: &'a Node,
}

/// Built-in definitions that are objects with arbitrary content.
const FREE_OBJECTS: [&str; 2] = [
    "io.k8s.apimachinery.pkg.runtime.RawExtension",
    "io.k8s.apimachinery.pkg.apis.meta.v1.FieldsV1",
];

const ATOMIC: &ListKind = &ListKind::Atomic;

impl<'a> Schema<'a> {
    /// Creates a handle on a node, following its reference.
    #[inline]
    pub fn new(node: &'a Node) -> Schema<'a> {
        let mut body = node;
        // The table has at most one level of definitions that are themselves references, so four steps suffice.
        for _ in 0..4 {
            match &body.reference {
                Some(reference) => match definitions::resolve(reference.index) {
                    Some(target) => body = target,
                    None => break,
                },
                None => break,
            }
        }
        Schema { site: node, body }
    }

    /// Returns the node at the point of use.
    pub fn site(&self) -> &'a Node {
        self.site
    }

    /// Returns the node that describes the value, after following references.
    pub fn body(&self) -> &'a Node {
        self.body
    }

    /// Returns the full name of the referenced definition, such as `io.k8s.api.core.v1.PodSpec`.
    pub fn definition_name(&self) -> Option<&'a str> {
        self.site.reference.as_ref().map(|reference| reference.name.as_ref())
    }

    /// Returns the JSON type, or `None` if any value is allowed.
    pub fn schema_type(&self) -> Option<SchemaType> {
        self.body.ty
    }

    /// Returns the format: `int32`, `int64`, `double`, `byte`, `date-time`, `int-or-string`, …
    pub fn format(&self) -> Option<&'a str> {
        self.site.format.as_deref().or(self.body.format.as_deref())
    }

    /// Returns the schema of a declared property, ignoring `additionalProperties`.
    pub fn property(&self, name: &str) -> Option<Schema<'a>> {
        self.body.property(name).map(Schema::new)
    }

    /// Iterates over the declared properties, sorted by name.
    pub fn properties(&self) -> impl ExactSizeIterator<Item = (&'a str, Schema<'a>)> + use<'a> {
        self.body
            .properties
            .iter()
            .map(|(name, node)| (name.as_ref(), Schema::new(node)))
    }

    /// Returns the schema of a field, from `properties` or `additionalProperties`.
    pub fn field(&self, name: &str) -> Option<Schema<'a>> {
        self.property(name).or_else(|| self.additional_properties())
    }

    /// Returns the schema of a list's items.
    pub fn items(&self) -> Option<Schema<'a>> {
        self.body.items.as_deref().map(Schema::new)
    }

    /// Returns the schema of a map's values.
    pub fn additional_properties(&self) -> Option<Schema<'a>> {
        self.body.additional.as_deref().map(Schema::new)
    }

    /// Returns the names of the required properties.
    pub fn required(&self) -> &'a [Str] {
        &self.body.required
    }

    /// Returns whether a property is required.
    pub fn is_required(&self, name: &str) -> bool {
        self.body.required.iter().any(|have| have == name)
    }

    /// Returns the default, preferring the one at the point of use. Includes the `{}` and zero values that upstream's
    /// generator adds.
    pub fn default(&self) -> Option<&'a Value> {
        self.site.default.as_ref().or(self.body.default.as_ref())
    }

    /// Returns the `enum` values; empty if any value is allowed.
    pub fn allowed_values(&self) -> &'a [Value] {
        if self.site.allowed.is_empty() {
            &self.body.allowed
        } else {
            &self.site.allowed
        }
    }

    /// Returns the list type, which defaults to [`ListKind::Atomic`].
    pub fn list_kind(&self) -> &'a ListKind {
        self.declared_list_kind().unwrap_or(ATOMIC)
    }

    /// Returns the list type if the schema declares one.
    pub fn declared_list_kind(&self) -> Option<&'a ListKind> {
        self.site.list.as_ref().or(self.body.list.as_ref())
    }

    /// Returns the keys of a `map` list; empty for other list types.
    pub fn list_map_keys(&self) -> &'a [Str] {
        match self.list_kind() {
            ListKind::Map(keys) => keys,
            _ => &[],
        }
    }

    /// Returns the map type, which defaults to [`MapKind::Granular`]. OpenAPI has no separate struct type: it is the
    /// map type of an object with properties.
    pub fn map_kind(&self) -> MapKind {
        self.site.map.or(self.body.map).unwrap_or(MapKind::Granular)
    }

    /// Returns the field's strategy for strategic merge patch.
    pub fn patch_strategy(&self) -> PatchStrategy {
        self.site.patch_strategy.unwrap_or_default()
    }

    /// Returns the list's merge key for strategic merge patch.
    pub fn patch_merge_key(&self) -> Option<&'a str> {
        self.site.patch_merge_key.as_deref()
    }

    /// Returns whether the value may be an integer or a string.
    pub fn is_int_or_string(&self) -> bool {
        self.site.int_or_string || self.body.int_or_string || self.format() == Some("int-or-string")
    }

    /// Returns whether unknown fields are preserved, because the schema specifies it or the value is a built-in
    /// free-form type. A custom resource's object without properties preserves nothing.
    pub fn preserves_unknown(&self) -> bool {
        let free = |name: &str| FREE_OBJECTS.contains(&name) || (self.body.ty.is_none() && self.body.one_of.is_empty());
        self.site.preserve_unknown || self.body.preserve_unknown || self.definition_name().is_some_and(free)
    }

    /// Returns whether the value is an embedded resource, with `apiVersion`, `kind` and `metadata`.
    pub fn is_embedded_resource(&self) -> bool {
        self.site.embedded_resource || self.body.embedded_resource
    }

    /// Returns whether `null` is a value distinct from an absent field.
    pub fn is_nullable(&self) -> bool {
        self.site.nullable || self.body.nullable
    }

    /// Returns how Go encodes the field when it has its zero value.
    pub fn zero(&self) -> Zero {
        self.site.zero
    }

    /// Returns whether the value is a resource quantity: a string or a number.
    pub fn is_quantity(&self) -> bool {
        self.body.one_of.contains(&SchemaType::Number)
    }
}

#[cfg(test)]
mod tests {
    use engenho_features::KubernetesVersion;
    use serde_json::json;

    use super::*;
    use crate::schema::UnknownKeywords;
    use crate::{Catalog, ListKind};

    fn walk<'a>(schema: Schema<'a>, path: &str) -> Schema<'a> {
        path.split('.').fold(schema, |schema, step| {
            let next = if step == "[]" {
                schema.items()
            } else {
                schema.field(step)
            };
            next.unwrap_or_else(|| panic!("no {step} in {path}"))
        })
    }

    fn at(group: &str, version: &str, kind: &str, path: &str) -> Schema<'static> {
        walk(
            Catalog::for_version(KubernetesVersion::V1_34)
                .schema(group, version, kind)
                .expect("a kind"),
            path,
        )
    }

    #[test]
    fn lists_expose_list_type_and_patch_strategy() {
        let ports = at("", "v1", "Pod", "spec.containers.[].ports");
        assert_eq!(
            ports.list_kind(),
            &ListKind::Map(vec!["containerPort".into(), "protocol".into()])
        );
        assert_eq!(
            (ports.patch_merge_key(), ports.patch_strategy().merge),
            (Some("containerPort"), true)
        );
        assert_eq!(walk(ports, "[].protocol").default(), Some(&json!("TCP")));
        assert_eq!(
            at("", "v1", "Pod", "spec.containers.[].args").list_kind(),
            &ListKind::Atomic
        );
        let finalizers = at("apps", "v1", "Deployment", "metadata.finalizers");
        assert_eq!(
            (finalizers.list_kind(), finalizers.patch_strategy().merge),
            (&ListKind::Set, true)
        );
        let volumes = at("apps", "v1", "Deployment", "spec.template.spec.volumes");
        let strategy = volumes.patch_strategy();
        assert!(strategy.merge && strategy.retain_keys && !strategy.replace);
        assert_eq!(volumes.list_map_keys(), ["name"]);
        assert!(
            at("apps", "v1", "Deployment", "spec.strategy")
                .patch_strategy()
                .retain_keys
        );
    }

    #[test]
    fn maps_and_structs_expose_map_type() {
        assert_eq!(
            at("apps", "v1", "Deployment", "spec.selector").map_kind(),
            MapKind::Atomic
        );
        assert_eq!(at("", "v1", "Pod", "spec.nodeSelector").map_kind(), MapKind::Atomic);
        assert_eq!(at("", "v1", "Pod", "metadata.labels").map_kind(), MapKind::Granular);
        assert_eq!(
            at("", "v1", "Pod", "metadata.labels.any").schema_type(),
            Some(SchemaType::String)
        );
    }

    #[test]
    fn int_or_string_quantity_and_free_form_types_are_detected() {
        assert!(at("", "v1", "Service", "spec.ports.[].targetPort").is_int_or_string());
        let limit = at("", "v1", "Pod", "spec.containers.[].resources.limits.cpu");
        assert!(limit.is_quantity() && !limit.is_int_or_string() && !limit.preserves_unknown());
        assert!(at("apps", "v1", "ControllerRevision", "data").preserves_unknown());
        assert!(at("", "v1", "Pod", "metadata.managedFields.[].fieldsV1").preserves_unknown());
        assert!(!at("", "v1", "Pod", "spec").preserves_unknown());
        assert_eq!(
            at("", "v1", "Pod", "metadata.creationTimestamp").format(),
            Some("date-time")
        );
        assert_eq!(at("", "v1", "Secret", "data.any").format(), Some("byte"));
        assert!(at("", "v1", "Pod", "spec").is_required("containers"));
        assert_eq!(at("", "v1", "Pod", "spec.restartPolicy").allowed_values().len(), 3);
        assert_eq!(
            at("", "v1", "Pod", "spec").definition_name(),
            Some("io.k8s.api.core.v1.PodSpec")
        );
    }

    #[test]
    fn kinds_without_a_resource_have_schemas() {
        for (group, version, kind) in [
            ("autoscaling", "v1", "Scale"),
            ("policy", "v1", "Eviction"),
            ("", "v1", "PodList"),
            ("", "v1", "Status"),
        ] {
            assert!(
                Catalog::for_version(KubernetesVersion::V1_34)
                    .schema(group, version, kind)
                    .is_some(),
                "{kind}"
            );
        }
        assert!(
            Catalog::for_version(KubernetesVersion::V1_34)
                .schema("batch", "v1", "DeleteOptions")
                .is_some()
        );
        assert!(
            Catalog::for_version(KubernetesVersion::V1_34)
                .schema("", "v1", "Nothing")
                .is_none()
        );
    }

    #[test]
    fn custom_resource_schema_uses_the_same_accessors() {
        let schema = json!({ "type": "object", "properties": {
            "empty": { "type": "object" },
            "free": { "type": "object", "x-kubernetes-preserve-unknown-fields": true },
            "size": { "x-kubernetes-int-or-string": true, "pattern": "^[0-9]+$" },
            "note": { "type": "string", "nullable": true, "default": "none" },
        } });
        let node = Catalog::for_version(KubernetesVersion::V1_34)
            .definitions()
            .parse_schema(&schema, UnknownKeywords::Skip)
            .expect("a schema");
        let schema = Schema::new(&node);
        assert!(!walk(schema, "empty").preserves_unknown() && walk(schema, "free").preserves_unknown());
        assert!(walk(schema, "size").is_int_or_string() && walk(schema, "note").is_nullable());
        assert_eq!(walk(schema, "note").default(), Some(&json!("none")));
    }
}
