//! Compiled CRDs: served versions, discovery entries, decoding, pruning and defaulting.

use std::sync::{Arc, OnceLock};

use engenho_apimachinery::json::{flag, items, text, texts};
use engenho_catalog::catalog::version_order;
use engenho_catalog::resource::{CustomSchema, Published, SchemaSource};
use engenho_catalog::schema::Dialect;
use engenho_catalog::{GroupVersionKind, Resource, Str, Subresource, Verb, VerbSet, schema};
use engenho_features::KubernetesVersion;
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::conditions;
use crate::go;
use crate::jsonpath::JsonPath;
use crate::publish::Publication;
use crate::scale::Scale;
use crate::schema::{self as schemas, Schema};
use crate::table::{self, Column};

/// Error for a CRD that cannot be served.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CompileError {
    /// The CRD's names have not been accepted.
    #[error("CustomResourceDefinition {name} has no accepted {what}")]
    NotAccepted {
        /// Name of the CRD.
        name: String,
        /// The missing name, such as `plural name`.
        what: &'static str,
    },
    /// No version has `storage: true`.
    #[error("CustomResourceDefinition {name} has no storage version")]
    NoStorageVersion {
        /// Name of the CRD.
        name: String,
    },
}

/// Names of a custom resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Names {
    /// Plural name, used in URL paths.
    pub plural: String,
    /// Singular name, used by clients.
    pub singular: String,
    /// Short names, such as `po` for pods.
    pub short_names: Vec<String>,
    /// Kind of objects.
    pub kind: String,
    /// Kind of lists.
    pub list_kind: String,
    /// Categories, such as `all`.
    pub categories: Vec<String>,
}

impl Names {
    /// Reads `spec.names` or `status.acceptedNames`.
    pub fn read(names: &Value) -> Names {
        let list = |key: &str| texts(&names[key]).map(str::to_owned).collect();
        Names {
            plural: text(&names["plural"]).to_owned(),
            singular: text(&names["singular"]).to_owned(),
            short_names: list("shortNames"),
            kind: text(&names["kind"]).to_owned(),
            list_kind: text(&names["listKind"]).to_owned(),
            categories: list("categories"),
        }
    }
}

/// A compiled CRD whose names are accepted.
#[derive(Debug, Clone)]
pub struct Definition {
    /// `widgets.example.com`
    pub name: String,
    /// UID of the CRD. Distinguishes a recreated CRD from its predecessor of the same name.
    pub uid: String,
    /// API group.
    pub group: String,
    /// True if the custom resources are namespaced.
    pub namespaced: bool,
    /// `status.acceptedNames`, under which the resource is served.
    pub accepted: Names,
    /// Versions, in the order of `spec.versions`.
    pub versions: Vec<Version>,
    /// Index of the storage version in `versions`.
    pub storage: usize,
    /// True if the CRD is established and so appears in discovery.
    pub established: bool,
    /// True if the CRD is being deleted, so no custom resources may be created.
    pub terminating: bool,
    /// `spec.conversion.webhook`, if the conversion strategy is `Webhook`.
    pub conversion_webhook: Option<Value>,
    /// The legacy `spec.preserveUnknownFields`, which disables pruning.
    pub preserve_unknown: bool,
}

/// One version of a CRD.
#[derive(Debug, Clone)]
pub struct Version {
    /// `v1beta1`
    pub name: String,
    /// True if the version is served.
    pub served: bool,
    /// Warning returned to clients, if the version is deprecated.
    pub deprecation: Option<String>,
    /// The structural schema as JSON, and compiled. Many kinds never have an object, so it is compiled on first use.
    schema: Option<(Box<str>, OnceLock<Schema>)>,
    /// The Kubernetes version whose formats the schema enforces.
    kubernetes: KubernetesVersion,
    /// True if the status subresource is enabled.
    pub has_status: bool,
    /// The scale subresource.
    pub scale: Option<Scale>,
    /// Table columns after the name (`additionalPrinterColumns`).
    pub columns: Vec<Column>,
    /// Name and path of each of the `selectableFields`, which field selectors support besides name and namespace.
    pub selectable: Vec<(String, JsonPath)>,
    /// Schema for the catalog and the OpenAPI documents; `None` if none is published.
    pub published: Option<Arc<CustomSchema>>,
}

impl Definition {
    /// Compiles a CRD. Its names must be accepted (`NamesAccepted` or `Established`).
    ///
    /// # Errors
    /// Fails if the CRD cannot be served yet.
    pub fn compile(crd: &Value, kubernetes: KubernetesVersion) -> Result<Definition, CompileError> {
        let name = text(&crd["metadata"]["name"]).to_owned();
        let spec = &crd["spec"];
        let accepted = Names::read(&crd["status"]["acceptedNames"]);
        for (what, value) in [
            ("plural name", &accepted.plural),
            ("singular name", &accepted.singular),
            ("kind", &accepted.kind),
            ("list kind", &accepted.list_kind),
        ] {
            if value.is_empty() {
                return Err(CompileError::NotAccepted { name, what });
            }
        }
        let listed = items(&spec["versions"]);
        let Some(storage) = listed.iter().position(|version| flag(&version["storage"])) else {
            return Err(CompileError::NoStorageVersion { name });
        };
        Ok(Definition {
            uid: text(&crd["metadata"]["uid"]).to_owned(),
            group: text(&spec["group"]).to_owned(),
            namespaced: text(&spec["scope"]) == "Namespaced",
            versions: listed
                .iter()
                .map(|version| Version::compile(crd, version, kubernetes))
                .collect(),
            storage,
            established: conditions::is_true(crd, "Established"),
            terminating: conditions::is_true(crd, "Terminating"),
            conversion_webhook: (text(&spec["conversion"]["strategy"]) == "Webhook")
                .then(|| spec["conversion"]["webhook"].clone()),
            preserve_unknown: flag(&spec["preserveUnknownFields"]),
            accepted,
            name,
        })
    }

    /// Returns the version with the given name.
    pub fn version(&self, name: &str) -> Option<&Version> {
        self.versions.iter().find(|version| version.name == name)
    }

    /// Returns the storage version.
    pub fn storage_version(&self) -> Option<&Version> {
        self.versions.get(self.storage)
    }

    /// Returns the `apiVersion` (`group/version`) of a version.
    pub fn api_version(&self, version: &Version) -> String {
        format!("{}/{}", self.group, version.name)
    }

    /// Returns the catalog entries, one for each reachable version. Empty until the CRD is established.
    pub fn resources(&self) -> Vec<Resource> {
        let reached = self
            .versions
            .iter()
            .filter(|version| self.established && self.is_reached(version));
        reached.map(|version| self.resource(version)).collect()
    }

    /// Returns whether a version is reachable through the API. Served versions are. If a terminating CRD serves none,
    /// its storage version is, so that its custom resources can be deleted.
    fn is_reached(&self, version: &Version) -> bool {
        let stored = || self.storage_version().is_some_and(|stored| stored.name == version.name);
        version.served || (self.terminating && !self.versions.iter().any(|version| version.served) && stored())
    }

    /// Returns the version through which the finalizing controller deletes the custom resources. The storage version
    /// comes first, because the conversion webhook is often deleted together with the CRD.
    pub fn deleted_in(&self) -> Option<&Version> {
        let mut versions = self.storage_version().into_iter().chain(&self.versions);
        let served = versions.find(|version| version.served);
        served.or_else(|| self.storage_version())
    }

    fn resource(&self, version: &Version) -> Resource {
        let own = |text: &str| Str::Owned(text.to_owned());
        let list = |names: &[String]| names.iter().map(|name| own(name)).collect();
        let stored = self.storage_version().map_or("", |version| version.name.as_str());
        let mut subresources = Vec::new();
        if version.has_status {
            let kind = GroupVersionKind {
                group: Str::default(),
                version: Str::default(),
                kind: own(&self.accepted.kind),
            };
            subresources.push(Subresource::new(own("status"), kind, VerbSet::GET_PATCH_UPDATE));
        }
        if version.scale.is_some() {
            let kind = GroupVersionKind {
                group: own("autoscaling"),
                version: own("v1"),
                kind: own("Scale"),
            };
            subresources.push(Subresource::new(own("scale"), kind, VerbSet::GET_PATCH_UPDATE));
        }
        Resource {
            group: own(&self.group),
            version: own(&version.name),
            plural: own(&self.accepted.plural),
            singular: own(&self.accepted.singular),
            kind: own(&self.accepted.kind),
            namespaced: self.namespaced,
            short_names: list(&self.accepted.short_names),
            categories: list(&self.accepted.categories),
            verbs: self.verbs(),
            subresources,
            returns_deleted: false,
            storage_version_hash: Some(storage_hash(&self.group, stored, &self.accepted.kind).into()),
            storage_version: (stored != version.name).then(|| (own(&self.group), own(stored))),
            schema: version
                .published
                .clone()
                .map_or(SchemaSource::None, SchemaSource::Owned),
        }
    }

    fn verbs(&self) -> VerbSet {
        let gone = [Verb::Create, Verb::Patch, Verb::Update];
        let served = |verb: &Verb| !self.terminating || !gone.contains(verb);
        Verb::ALL.into_iter().filter(served).collect()
    }

    /// Decodes a stored object as `version`: prunes unknown fields, applies the stored version's defaults and converts.
    pub fn read(&self, version: &Version, object: &mut Value) {
        self.read_stored(version, object);
        if text(&object["apiVersion"]).rsplit('/').next() != Some(version.name.as_str()) {
            self.convert(version, object);
        }
    }

    /// Prunes and defaults a stored object without converting it. Returns the object's version, or `version` if the CRD
    /// does not list that one.
    pub fn read_stored<'a>(&'a self, version: &'a Version, object: &mut Value) -> &'a Version {
        let stored = text(&object["apiVersion"])
            .rsplit('/')
            .next()
            .unwrap_or_default()
            .to_owned();
        let stored = self.version(&stored).unwrap_or(version);
        let _ = stored.clean(object, self.preserve_unknown, true);
        if object["metadata"]["generation"].as_i64().unwrap_or_default() == 0
            && let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut)
        {
            metadata.insert("generation".to_owned(), 1.into());
        }
        stored.default(object);
        stored
    }

    /// Converts an object to its storage form.
    pub fn write(&self, object: &mut Value) {
        if let Some(stored) = self.storage_version() {
            self.convert(stored, object);
        }
        whole_numbers(object);
    }

    /// Converts with the `None` strategy: changes only `apiVersion`, and prunes fields unknown to the target version.
    pub fn convert(&self, version: &Version, object: &mut Value) {
        if let Some(map) = object.as_object_mut() {
            map.insert("apiVersion".to_owned(), self.api_version(version).into());
            let _ = version.clean(object, self.preserve_unknown, false);
        }
    }
}

/// Turns floats without a fraction into integers, as Go's JSON encoder does.
fn whole_numbers(value: &mut Value) {
    const EXACT: f64 = 9_007_199_254_740_992.0;
    match value {
        Value::Number(number) if number.is_f64() => {
            if let Some(float) = number
                .as_f64()
                .filter(|float| float.fract() == 0.0 && float.abs() < EXACT)
            {
                *value = (float as i64).into();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(whole_numbers),
        Value::Object(map) => map.values_mut().for_each(whole_numbers),
        _ => {}
    }
}

impl Version {
    fn compile(crd: &Value, version: &Value, kubernetes: KubernetesVersion) -> Version {
        let spec = &crd["spec"];
        let schema = &version["schema"]["openAPIV3Schema"];
        let selectable = items(&version["selectableFields"]).iter().filter_map(|field| {
            let path = text(&field["jsonPath"]);
            let name = path.strip_prefix('.').unwrap_or(path).to_owned();
            Some((name, JsonPath::parse(path).ok()?))
        });
        Version {
            name: text(&version["name"]).to_owned(),
            served: flag(&version["served"]),
            deprecation: flag(&version["deprecated"]).then(|| deprecation(spec, version)),
            schema: schema.is_object().then(|| (schema.to_string().into(), OnceLock::new())),
            kubernetes,
            has_status: version["subresources"]["status"].is_object(),
            scale: Scale::read(&version["subresources"]["scale"]),
            columns: table::columns(version),
            selectable: selectable.collect(),
            published: published(crd, version, kubernetes),
        }
    }

    /// Returns the structural schema.
    pub fn schema(&self) -> Option<&Schema> {
        let (json, compiled) = self.schema.as_ref()?;
        Some(compiled.get_or_init(|| Schema::compile(&serde_json::from_str(json).unwrap_or_default(), self.kubernetes)))
    }

    /// Decodes a request body: prunes unknown fields and nulls that are neither nullable nor defaulted. Returns the
    /// paths of the unknown fields for `fieldValidation` (`unknown field "<path>"`). Defaulting is separate: see
    /// [`Version::default`].
    ///
    /// # Errors
    /// Fails on malformed metadata, with the message of Go's decoder.
    pub fn decode(&self, object: &mut Value, preserve_unknown: bool) -> Result<Vec<String>, String> {
        engenho_patch::scalar::normalize_floats(object);
        self.clean(object, preserve_unknown, false)
    }

    /// Like [`Version::decode`], for the result of a server-side apply. Nulls are kept, so validation rejects those
    /// that are neither nullable nor defaulted.
    ///
    /// # Errors
    /// As [`Version::decode`].
    pub fn decode_applied(&self, object: &mut Value, preserve_unknown: bool) -> Result<Vec<String>, String> {
        self.coerce(object, preserve_unknown, false)
    }

    fn clean(&self, object: &mut Value, preserve_unknown: bool, lenient: bool) -> Result<Vec<String>, String> {
        // The CRD's schema does not apply to metadata.
        if !preserve_unknown {
            let metadata = object.as_object_mut().and_then(|map| map.remove("metadata"));
            schemas::prune_nulls(object, self.schema());
            if let (Some(map), Some(metadata)) = (object.as_object_mut(), metadata) {
                map.insert("metadata".to_owned(), metadata);
            }
        }
        self.coerce(object, preserve_unknown, lenient)
    }

    /// Decodes metadata and prunes unknown fields.
    fn coerce(&self, object: &mut Value, preserve_unknown: bool, lenient: bool) -> Result<Vec<String>, String> {
        let mut unknown = Vec::new();
        // Metadata is decoded first, as ObjectMeta, regardless of the CRD's schema.
        let mut metadata = object.as_object_mut().and_then(|map| map.remove("metadata"));
        if let Some(metadata) = &mut metadata {
            unknown.extend(schemas::decode_metadata(metadata, "metadata", lenient)?);
        }
        if !preserve_unknown {
            unknown.extend(schemas::prune(object, self.schema()));
        }
        if let Some(schema) = self.schema() {
            // Only embedded resources remain: the top-level metadata was decoded above.
            unknown.extend(schemas::coerce(object, schema, lenient)?);
        }
        if let (Some(map), Some(metadata)) = (object.as_object_mut(), metadata) {
            map.insert("metadata".to_owned(), metadata);
        }
        Ok(unknown)
    }

    /// Applies the schema's defaults.
    pub fn default(&self, object: &mut Value) {
        if let Some(schema) = self.schema() {
            schemas::default(object, schema);
        }
    }

    /// Returns the value of a selectable field, or `None` if the field is not selectable.
    pub fn selected(&self, field: &str, object: &Value) -> Option<String> {
        let (_, path) = self.selectable.iter().find(|(name, _)| name == field)?;
        let found = path.find(object).ok()?;
        Some(match found.first() {
            None | Some(Value::Null) => String::new(),
            Some(value) => go::sprint(value),
        })
    }
}

fn published(crd: &Value, version: &Value, kubernetes: KubernetesVersion) -> Option<Arc<CustomSchema>> {
    let shown = Publication::new(&crd["spec"], version);
    let mut rendered = shown.render(Dialect::V3);
    if flag(&crd["spec"]["preserveUnknownFields"]) {
        allow_unknown_fields(&mut rendered);
    }
    let node = schema::definitions::for_version(kubernetes)
        .parse_schema(&rendered, schema::UnknownKeywords::Skip)
        .ok()?;
    let list_kind = text(&crd["status"]["acceptedNames"]["listKind"]).to_owned();
    Some(Arc::new(CustomSchema {
        node,
        list_kind: Str::Owned(list_kind),
        published: Box::new(shown),
    }))
}

/// Lets server-side apply accept unknown fields at every level, as the legacy `spec.preserveUnknownFields` demands.
fn allow_unknown_fields(schema: &mut Value) {
    let Value::Object(schema) = schema else { return };
    if let Some(Value::Object(properties)) = schema.get_mut("properties") {
        properties.values_mut().for_each(allow_unknown_fields);
        schema.insert("x-kubernetes-preserve-unknown-fields".to_owned(), true.into());
    }
    for nested in ["items", "additionalProperties"] {
        schema.get_mut(nested).into_iter().for_each(allow_unknown_fields);
    }
}

fn deprecation(spec: &Value, version: &Value) -> String {
    if let Some(warning) = version["deprecationWarning"].as_str() {
        return warning.to_owned();
    }
    let (group, kind) = (text(&spec["group"]), text(&spec["names"]["kind"]));
    let name = text(&version["name"]);
    let mut better: Vec<&str> = items(&spec["versions"])
        .iter()
        .filter(|other| flag(&other["served"]) && !flag(&other["deprecated"]))
        .map(|other| text(&other["name"]))
        .filter(|other| version_order(other, name).is_lt())
        .collect();
    better.sort_by(|a, b| version_order(a, b));
    let instead = better.first().map(|best| format!("; use {group}/{best} {kind}"));
    format!("{group}/{name} {kind} is deprecated{}", instead.unwrap_or_default())
}

/// Returns the `storageVersionHash` published in discovery.
fn storage_hash(group: &str, version: &str, kind: &str) -> String {
    let digest = Sha256::digest(format!("{group}/{version}/{kind}"));
    data_encoding::BASE64.encode(&digest[..8])
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    pub(crate) fn gadgets() -> Value {
        json!({
            "metadata": {"name": "gadgets.shop.example.org", "uid": "u"},
            "spec": {
                "group": "shop.example.org", "scope": "Namespaced",
                "names": {"plural": "gadgets", "singular": "gadget", "kind": "Gadget", "listKind": "GadgetList"},
                "versions": [
                    {"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object",
                        "properties": {"spec": {"type": "object", "properties": {"a": {"type": "string", "default": "x"},
                            "n": {"type": "number"}}}}}},
                     "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.n", "statusReplicasPath": ".status.n"}},
                     "selectableFields": [{"jsonPath": ".spec.a"}]},
                    {"name": "v1beta1", "served": true, "storage": false, "deprecated": true,
                     "schema": {"openAPIV3Schema": {"type": "object",
                        "properties": {"spec": {"type": "object", "properties": {"b": {"type": "string", "default": "y"}}}}}}},
                    {"name": "v0", "served": false, "storage": false},
                ],
                "conversion": {"strategy": "None"},
            },
            "status": {
                "acceptedNames": {"plural": "gadgets", "singular": "gadget", "kind": "Gadget", "listKind": "GadgetList",
                    "shortNames": ["gd"], "categories": ["all"]},
                "conditions": [{"type": "Established", "status": "True"}],
                "storedVersions": ["v1"],
            },
        })
    }

    #[test]
    fn storage_version_is_reachable_while_unserved_crd_terminates() {
        let mut silent = gadgets();
        for version in silent["spec"]["versions"].as_array_mut().expect("a list") {
            version["served"] = false.into();
        }
        let reached = |crd: &Value| {
            let resources = Definition::compile(crd, KubernetesVersion::V1_34).unwrap().resources();
            let versions = resources.iter().map(|resource| resource.version.to_string());
            versions.collect::<Vec<_>>()
        };
        assert_eq!(reached(&silent), [""; 0]);
        let mut going = silent.clone();
        let conditions = going["status"]["conditions"].as_array_mut().expect("a list");
        conditions.push(json!({"type": "Terminating", "status": "True"}));
        assert_eq!(reached(&going), ["v1"]);
        let definition = Definition::compile(&going, KubernetesVersion::V1_34).unwrap();
        assert_eq!(definition.deleted_in().map(|version| version.name.as_str()), Some("v1"));
    }

    #[test]
    fn custom_resources_are_deleted_in_the_storage_version_if_it_is_served() {
        let mut crd = gadgets();
        crd["spec"]["versions"].as_array_mut().unwrap().reverse();
        for (is_served, expected) in [(true, "v1"), (false, "v1beta1")] {
            crd["spec"]["versions"][2]["served"] = is_served.into();
            assert_eq!(
                Definition::compile(&crd, KubernetesVersion::V1_34)
                    .unwrap()
                    .deleted_in()
                    .unwrap()
                    .name,
                expected
            );
        }
    }

    #[test]
    fn served_versions_become_resources() {
        let definition = Definition::compile(&gadgets(), KubernetesVersion::V1_34).unwrap();
        let resources = definition.resources();
        let named: Vec<&str> = resources.iter().map(|resource| resource.version.as_ref()).collect();
        assert_eq!(named, ["v1", "v1beta1"]);
        let first = &resources[0];
        assert_eq!(
            (first.short_names[0].as_ref(), first.categories[0].as_ref()),
            ("gd", "all")
        );
        assert_eq!(
            first.subresource("scale").map(|sub| sub.kind.kind.as_ref()),
            Some("Scale")
        );
        assert!(first.storage_version.is_none() && first.schema().is_some());
        assert_eq!(resources[1].storage_group_version(), ("shop.example.org", "v1"));
        assert_eq!(first.verbs, VerbSet::ALL);
        let mut ending = gadgets();
        ending["status"]["conditions"] =
            json!([{"type": "Established", "status": "True"}, {"type": "Terminating", "status": "True"}]);
        let ending = Definition::compile(&ending, KubernetesVersion::V1_34).unwrap();
        assert!(!ending.resources()[0].verbs.contains(Verb::Create));
        let mut pending = gadgets();
        pending["status"]["acceptedNames"] = json!({"plural": "", "kind": ""});
        assert!(matches!(
            Definition::compile(&pending, KubernetesVersion::V1_34),
            Err(CompileError::NotAccepted { .. })
        ));
    }

    #[test]
    fn deprecation_warning_names_replacement_version() {
        let definition = Definition::compile(&gadgets(), KubernetesVersion::V1_34).unwrap();
        assert_eq!(definition.versions[0].deprecation, None);
        assert_eq!(
            definition.versions[1].deprecation.as_deref(),
            Some("shop.example.org/v1beta1 Gadget is deprecated; use shop.example.org/v1 Gadget")
        );
    }

    #[test]
    fn none_strategy_changes_api_version_and_prunes() {
        let definition = Definition::compile(&gadgets(), KubernetesVersion::V1_34).unwrap();
        let mut object = json!({"apiVersion": "shop.example.org/v1", "kind": "Gadget", "metadata": {"name": "g"},
            "spec": {"gone": 1, "n": 2.0}});
        let (first, second) = (&definition.versions[0], &definition.versions[1]);
        let mut read = object.clone();
        definition.read(first, &mut read);
        assert_eq!(read["spec"], json!({"a": "x", "n": 2.0}));
        assert_eq!(read["metadata"]["generation"], 1);
        definition.write(&mut read);
        assert_eq!(read["spec"], json!({"a": "x", "n": 2}));
        definition.read(second, &mut object);
        assert_eq!(object["apiVersion"], "shop.example.org/v1beta1");
        assert_eq!(object["spec"], json!({}));
    }

    #[test]
    fn decode_reports_unknown_fields_and_rejects_bad_metadata() {
        let definition = Definition::compile(&gadgets(), KubernetesVersion::V1_34).unwrap();
        let version = &definition.versions[0];
        let mut object = json!({"apiVersion": "shop.example.org/v1", "kind": "Gadget",
            "metadata": {"name": "g", "nam": 1}, "spec": {"a": null, "z": 1}, "extra": {}});
        let unknown = version.decode(&mut object, false).unwrap();
        assert_eq!(unknown, ["metadata.nam", "extra", "spec.z"]);
        version.default(&mut object);
        assert_eq!(object["spec"], json!({"a": "x"}));
        let mut wrong = json!({"metadata": {"labels": 5}});
        assert!(version.decode(&mut wrong, false).is_err());
    }

    #[test]
    fn selectable_fields_return_their_values() {
        let definition = Definition::compile(&gadgets(), KubernetesVersion::V1_34).unwrap();
        let version = &definition.versions[0];
        assert_eq!(
            version.selected("spec.a", &json!({"spec": {"a": "v"}})),
            Some("v".to_owned())
        );
        assert_eq!(version.selected("spec.a", &json!({})), Some(String::new()));
        assert_eq!(version.selected("spec.n", &json!({})), None);
    }

    #[test]
    fn nulls_are_pruned_from_a_body_but_not_from_an_applied_object() {
        let schema = serde_json::json!({"type": "object", "properties": {"spec": {"type": "object"}}});
        let version = serde_json::json!({"name": "v1", "schema": {"openAPIV3Schema": schema}});
        let version = Version::compile(&Value::Null, &version, KubernetesVersion::V1_34);
        let mut object = serde_json::json!({"spec": null});
        version.decode_applied(&mut object, false).unwrap();
        assert_eq!(object.get("spec"), Some(&Value::Null));
        version.decode(&mut object, false).unwrap();
        assert_eq!(object.get("spec"), None);
    }

    #[test]
    fn unknown_fields_are_allowed_at_every_level() {
        let object = serde_json::json!({"properties": {}});
        let mut schema =
            serde_json::json!({"properties": {"a": {"items": object}, "b": {"additionalProperties": object}}});
        allow_unknown_fields(&mut schema);
        for level in ["", "/properties/a/items", "/properties/b/additionalProperties"] {
            let allows = schema.pointer(&format!("{level}/x-kubernetes-preserve-unknown-fields"));
            assert_eq!(allows, Some(&Value::Bool(true)), "{level}");
        }
    }
}
