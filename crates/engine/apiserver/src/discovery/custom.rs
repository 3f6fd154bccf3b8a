//! Serving of CRDs: the built-in catalog extended by the stored CustomResourceDefinitions, and conversion webhooks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_apimachinery::json::text;
use engenho_apimachinery::storage_key;
use engenho_catalog::{Catalog, Resource};
use engenho_crd::conversion::{self, ReviewVersion};
use engenho_crd::{Definition, Version};
use engenho_features::{Features, KubernetesVersion};
use engenho_store::{KeyRange, KeyValue, RangeRequest, Store};
use parking_lot::Mutex;
use serde_json::Value;

use super::bundled::{self, Access, Bundled};
use super::documents::Documents;
use crate::base::{object, random};
use crate::outbound::Egress;
use crate::outbound::webhook_client::WebhookClient;
use crate::storage::change_detector::ChangeDetector;

/// Key prefix of CustomResourceDefinitions.
pub(crate) const PREFIX: &str = storage_key::CRDS;
/// Maximum number of objects in one ConversionReview.
const BATCH: usize = 500;
/// Timeout of one call to a conversion webhook.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a conversion webhook's response.
const RESPONSE_BYTES_MAX: usize = 128 << 20;

/// One served version of a CRD.
#[derive(Debug, Clone)]
pub(crate) struct CrdVersion {
    /// The compiled CRD.
    pub definition: Arc<Definition>,
    version: usize,
    /// Revision of the CRD that was compiled, and whether the CRD was terminating then.
    pub revision: u64,
    pub deleted: bool,
    /// True for engenho's own kinds, which have no stored CRD.
    pub is_bundled: bool,
    form: blake3::Hash,
    /// The conversion webhook; `None` if the versions differ only in `apiVersion`.
    pub converter: Option<Arc<Converter>>,
}

/// Client of a CRD's conversion webhook.
#[derive(Debug)]
pub(crate) struct Converter {
    hook: WebhookClient,
    versions: Vec<String>,
}

impl Converter {
    fn of(definition: &Definition) -> Option<Arc<Self>> {
        let webhook = definition.conversion_webhook.as_ref()?;
        Some(Arc::new(Self {
            hook: WebhookClient::new(&webhook["clientConfig"]),
            versions: conversion::review_versions(webhook).map(str::to_owned).collect(),
        }))
    }

    /// Converts objects to the version `desired`, keeping their order. Objects that already have it are not sent.
    pub(crate) async fn convert(
        &self,
        egress: &Egress<'_>,
        desired: &str,
        objects: Vec<Value>,
    ) -> Result<Vec<Value>, String> {
        let versions = self.versions.iter().map(String::as_str);
        let version = ReviewVersion::choose(versions)?;
        let mut converted = Vec::with_capacity(objects.len());
        for batch in objects.chunks(BATCH) {
            let other = |object: &&Value| object["apiVersion"] != desired;
            let outgoing: Vec<&Value> = batch.iter().filter(other).collect();
            let Some(first) = outgoing.first() else {
                converted.extend_from_slice(batch);
                continue;
            };
            let uid = random::uuid(egress.entropy);
            let review = conversion::review(version, &uid, desired, &outgoing);
            let response = self.hook.post(egress, &review, TIMEOUT, RESPONSE_BYTES_MAX).await;
            let response = response.map_err(|why| {
                let (version, kind) = (text(&first["apiVersion"]), text(&first["kind"]));
                format!("conversion webhook for {version}, Kind={kind} failed: {why}")
            })?;
            let mut given = conversion::converted(version, &uid, desired, &outgoing, response)?.into_iter();
            for object in batch {
                if other(&object) {
                    converted.extend(given.next());
                } else {
                    converted.push(object.clone());
                }
            }
        }
        Ok(converted)
    }
}

impl CrdVersion {
    /// Returns this version's entry in the CRD.
    pub(crate) fn version(&self) -> Option<&Version> {
        self.definition.versions.get(self.version)
    }
}

/// Snapshot of the served APIs: the catalog and the CRDs of its custom resources.
#[derive(Debug)]
pub(crate) struct ServedApis {
    /// Built-in and custom resources.
    pub catalog: Arc<Catalog>,
    /// Cached OpenAPI documents.
    pub documents: Documents,
    /// `PLURAL.GROUP` of the resources that no CRD replaces in any version, because storage keys have no version.
    pub reserved: BTreeSet<String>,
    customs: BTreeMap<String, CrdVersion>,
}

fn key(group: &str, version: &str, plural: &str) -> String {
    format!("{group}/{version}/{plural}")
}

impl ServedApis {
    /// Combines the built-in resources with those of the CRDs. A CRD never replaces a built-in resource, but it does
    /// replace `metrics.k8s.io`, which is served if `has_usage`. Unchanged OpenAPI documents are reused from `before`.
    fn of<'a>(
        features: Features,
        definitions: impl IntoIterator<Item = &'a Compiled> + Clone,
        has_usage: bool,
        before: Option<&ServedApis>,
    ) -> ServedApis {
        let builtin = Catalog::for_features(features);
        let mut catalog = builtin.clone();
        let mut customs = BTreeMap::new();
        let name = |of: &Definition| format!("{}.{}", of.accepted.plural, of.group);
        let fixed = definitions
            .clone()
            .into_iter()
            .filter(|of| of.bundled.is_some() && !of.is_replaceable);
        let mut reserved: BTreeSet<String> = fixed.filter_map(|of| of.definition.as_deref().map(name)).collect();
        reserved.extend(builtin.resources().map(|of| format!("{}.{}", of.plural, of.group)));
        for compiled in definitions {
            let Some(definition) = &compiled.definition else {
                continue;
            };
            if compiled.bundled.is_none() && reserved.contains(&name(definition)) {
                continue;
            }
            let converter = Converter::of(definition);
            for mut resource in definition.resources() {
                compiled.bundled.unwrap_or_default().restrict(&mut resource);
                let (group, version, plural) = (&*resource.group, &*resource.version, &*resource.plural);
                let is_replaced = compiled.is_replaceable && catalog.resource(group, version, plural).is_some();
                if is_replaced || builtin.resource(group, version, plural).is_some() {
                    continue;
                }
                if let Some(at) = definition.versions.iter().position(|have| have.name == version) {
                    let custom = CrdVersion {
                        definition: definition.clone(),
                        version: at,
                        revision: compiled.revision,
                        deleted: compiled.deleted,
                        is_bundled: compiled.bundled.is_some(),
                        form: compiled.form,
                        converter: converter.clone(),
                    };
                    customs.insert(key(group, version, plural), custom);
                }
                catalog.insert(Arc::new(resource));
            }
        }
        if has_usage && catalog.group(crate::resource_metrics::GROUP).is_none() {
            for resource in crate::resource_metrics::resources(builtin.kubernetes_version()) {
                catalog.insert(Arc::new(resource));
            }
        }
        let documents = before.map(|before| {
            let changed = before.changed(&customs);
            before.documents.without(|path| changed.contains(path))
        });
        ServedApis {
            catalog: Arc::new(catalog),
            documents: documents.unwrap_or_default(),
            reserved,
            customs,
        }
    }

    /// Returns the OpenAPI paths whose CRDs differ in `now`.
    fn changed(&self, now: &BTreeMap<String, CrdVersion>) -> BTreeSet<String> {
        let same = |a: Option<&CrdVersion>, b: Option<&CrdVersion>| {
            a.zip(b).is_some_and(|(a, b)| Arc::ptr_eq(&a.definition, &b.definition))
        };
        let keys = self.customs.keys().chain(now.keys());
        keys.filter(|key| !same(self.customs.get(*key), now.get(*key)))
            .filter_map(|key| Some(format!("apis/{}", key.rsplit_once('/')?.0)))
            .collect()
    }

    /// Returns whether a custom resource has the same CRD spec and names in both snapshots, so that its watches can
    /// continue.
    pub(crate) fn same_form(&self, other: &ServedApis, resource: &Resource) -> bool {
        let form = |served: &ServedApis| Some(served.custom(resource)?.form);
        form(self) == form(other)
    }

    /// Returns the CRD version of a custom resource.
    pub(crate) fn custom(&self, resource: &Resource) -> Option<&CrdVersion> {
        if !resource.is_custom() {
            return None;
        }
        self.customs
            .get(&key(&resource.group, &resource.version, &resource.plural))
    }
}

/// Cache of the served APIs. CRDs are compiled on first use, and again before the next request after one changes.
pub(crate) struct CustomResources {
    features: Features,
    has_usage: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    served: Option<Arc<ServedApis>>,
    /// Compiled CRDs by storage key.
    compiled: BTreeMap<Bytes, Compiled>,
    bundled: Vec<Compiled>,
    change_detector: ChangeDetector,
}

/// A CRD, compiled at one revision.
struct Compiled {
    revision: u64,
    /// True if the CRD is terminating.
    deleted: bool,
    /// `None` if the CRD cannot be served yet.
    definition: Option<Arc<Definition>>,
    /// Hash of the CRD's spec and accepted names.
    form: blake3::Hash,
    bundled: Option<Access>,
    /// True for a bundled kind that is served only while no stored CRD serves its resource.
    is_replaceable: bool,
}

impl Compiled {
    fn of(kv: &KeyValue, kubernetes: KubernetesVersion) -> Self {
        let crd: Value = serde_json::from_slice(&kv.value).unwrap_or_default();
        let form = format!("{}{}", crd["spec"], crd["status"]["acceptedNames"]);
        Self {
            revision: kv.mod_revision,
            deleted: object::is_terminating(&crd),
            // A CRD is not served until its names are accepted.
            definition: Definition::compile(&crd, kubernetes).ok().map(Arc::new),
            form: blake3::hash(form.as_bytes()),
            bundled: None,
            is_replaceable: false,
        }
    }

    fn bundled(kind: Bundled) -> Self {
        Self {
            revision: 0,
            deleted: false,
            definition: Some(Arc::new(kind.definition)),
            form: blake3::hash(b""),
            bundled: Some(kind.access),
            is_replaceable: kind.is_replaceable,
        }
    }
}

impl CustomResources {
    /// Creates an empty cache. `has_usage` enables the built-in `metrics.k8s.io`.
    pub(crate) fn new(features: Features, has_usage: bool, kinds: &[&str]) -> Self {
        let bundled = kinds
            .iter()
            .flat_map(|yaml| bundled::compile(yaml, features.version()))
            .map(Compiled::bundled)
            .collect();
        Self {
            features,
            has_usage,
            state: Mutex::new(State {
                bundled,
                ..State::default()
            }),
        }
    }

    /// Returns the served APIs as of the local replica's latest revision.
    pub(crate) fn served(&self, store: &Arc<Store>) -> Arc<ServedApis> {
        let mut state = self.state.lock();
        let unchanged = state.change_detector.is_unchanged();
        match state.served.as_ref().filter(|_| unchanged) {
            Some(served) => served.clone(),
            None => compile(&mut state, self.features, self.has_usage, store),
        }
    }
}

fn compile(state: &mut State, features: Features, has_usage: bool, store: &Arc<Store>) -> Arc<ServedApis> {
    let read = match store.range(&RangeRequest::new(KeyRange::prefix(PREFIX))) {
        Ok(read) => read,
        Err(error) => {
            tracing::error!(%error, "failed to list CRDs; keeping the previously served resources");
            return state
                .served
                .get_or_insert_with(|| Arc::new(ServedApis::of(features, [], has_usage, None)))
                .clone();
        }
    };
    let mut before = std::mem::take(&mut state.compiled);
    for kv in &read.kvs {
        let known = before.remove(&kv.key).filter(|of| of.revision == kv.mod_revision);
        let compiled = known.unwrap_or_else(|| Compiled::of(kv, features.version()));
        state.compiled.insert(kv.key.clone(), compiled);
    }
    let served = Arc::new(ServedApis::of(
        features,
        state.compiled.values().chain(&state.bundled),
        has_usage,
        state.served.as_deref(),
    ));
    state.served = Some(served.clone());
    state.change_detector.follow(store, PREFIX, read.revision);
    served
}
