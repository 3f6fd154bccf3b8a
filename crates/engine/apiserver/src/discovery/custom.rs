//! Custom resources: the catalog as the stored CustomResourceDefinitions extend it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_apimachinery::json::text;
use engenho_catalog::{Catalog, Resource};
use engenho_crd::conversion::{self, ReviewVersion};
use engenho_crd::{Definition, Version};
use engenho_store::{KeyRange, KeyValue, RangeRequest, Store};
use parking_lot::Mutex;
use serde_json::Value;

use super::documents::Documents;
use crate::base::{object, random};
use crate::outbound::Egress;
use crate::outbound::hooks::Hook;
use crate::storage::watched::Watched;

/// Key prefix of CustomResourceDefinitions.
pub(crate) const PREFIX: &str = "/registry/apiextensions.k8s.io/customresourcedefinitions/";
/// Objects that a webhook converts at once.
const BATCH: usize = 500;
/// How long it may take for them.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Longest answer of it.
const ANSWER_BYTES_MAX: usize = 128 << 20;

/// One served version of a definition.
#[derive(Debug, Clone)]
pub(crate) struct Custom {
    /// The definition.
    pub definition: Arc<Definition>,
    version: usize,
    /// The revision that was compiled, and whether it was being deleted then.
    pub revision: u64,
    pub deleted: bool,
    form: blake3::Hash,
    /// Who converts between its versions, if they differ by more than their name.
    pub converter: Option<Arc<Converter>>,
}

/// The webhook that converts between the versions of a definition.
#[derive(Debug)]
pub(crate) struct Converter {
    hook: Hook,
    versions: Vec<String>,
}

impl Converter {
    fn of(definition: &Definition) -> Option<Arc<Self>> {
        let webhook = definition.conversion_webhook.as_ref()?;
        Some(Arc::new(Self {
            hook: Hook::new(&webhook["clientConfig"]),
            versions: conversion::review_versions(webhook).map(str::to_owned).collect(),
        }))
    }

    /// Objects in the version `desired`, in their order. Those that are so already are not shown to the webhook.
    pub async fn convert(&self, egress: &Egress<'_>, desired: &str, objects: Vec<Value>) -> Result<Vec<Value>, String> {
        let versions = self.versions.iter().map(String::as_str);
        let version = ReviewVersion::choose(versions)?;
        let mut converted = Vec::with_capacity(objects.len());
        for batch in objects.chunks(BATCH) {
            let other = |object: &&Value| object["apiVersion"] != desired;
            let asked: Vec<&Value> = batch.iter().filter(other).collect();
            let Some(first) = asked.first() else {
                converted.extend_from_slice(batch);
                continue;
            };
            let uid = random::uuid(egress.entropy);
            let review = conversion::review(version, &uid, desired, &asked);
            let answer = self.hook.post(egress, &review, TIMEOUT, ANSWER_BYTES_MAX).await;
            let answer = answer.map_err(|why| {
                let (version, kind) = (text(&first["apiVersion"]), text(&first["kind"]));
                format!("conversion webhook for {version}, Kind={kind} failed: {why}")
            })?;
            let mut given = conversion::converted(version, &uid, desired, &asked, answer)?.into_iter();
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

impl Custom {
    /// The version.
    pub fn version(&self) -> Option<&Version> {
        self.definition.versions.get(self.version)
    }
}

/// What is served: the catalog, and the definitions behind its custom resources.
#[derive(Debug, Default)]
pub(crate) struct Served {
    /// Built-in and custom resources.
    pub catalog: Arc<Catalog>,
    /// Documents about them.
    pub documents: Documents,
    customs: BTreeMap<String, Custom>,
}

fn key(group: &str, version: &str, plural: &str) -> String {
    format!("{group}/{version}/{plural}")
}

impl Served {
    /// The built-in resources and those of definitions. A definition never takes the place of a built-in resource, but of
    /// what nodes and pods use, which is served if it `has_usage`.
    /// What `before` has rendered is kept where nothing has changed.
    fn of<'a>(definitions: impl IntoIterator<Item = &'a Compiled>, has_usage: bool, before: Option<&Served>) -> Served {
        let builtin = Catalog::builtin();
        let mut catalog = builtin.clone();
        let mut customs = BTreeMap::new();
        for compiled in definitions {
            let Some(definition) = &compiled.definition else {
                continue;
            };
            let converter = Converter::of(definition);
            for resource in definition.resources() {
                let (group, version, plural) = (&*resource.group, &*resource.version, &*resource.plural);
                if builtin.resource(group, version, plural).is_some() {
                    continue;
                }
                if let Some(at) = definition.versions.iter().position(|have| have.name == version) {
                    let custom = Custom {
                        definition: definition.clone(),
                        version: at,
                        revision: compiled.revision,
                        deleted: compiled.deleted,
                        form: compiled.form,
                        converter: converter.clone(),
                    };
                    customs.insert(key(group, version, plural), custom);
                }
                catalog.insert(Arc::new(resource));
            }
        }
        let (group, version) = (engenho_metrics::GROUP, engenho_metrics::VERSION);
        if has_usage && catalog.group_version(group, version).is_none() {
            for resource in engenho_metrics::resources() {
                catalog.insert(Arc::new(resource));
            }
        }
        let documents = before.map(|before| {
            let changed = before.changed(&customs);
            before.documents.without(|path| changed.contains(path))
        });
        Served {
            catalog: Arc::new(catalog),
            documents: documents.unwrap_or_default(),
            customs,
        }
    }

    /// The documents about resources that are others now.
    fn changed(&self, now: &BTreeMap<String, Custom>) -> BTreeSet<String> {
        let same = |a: Option<&Custom>, b: Option<&Custom>| {
            a.zip(b).is_some_and(|(a, b)| Arc::ptr_eq(&a.definition, &b.definition))
        };
        let keys = self.customs.keys().chain(now.keys());
        keys.filter(|key| !same(self.customs.get(*key), now.get(*key)))
            .filter_map(|key| Some(format!("apis/{}", key.rsplit_once('/')?.0)))
            .collect()
    }

    /// Whether a custom resource is served here in the same form as there: streams of it may go on.
    pub fn same_form(&self, other: &Served, resource: &Resource) -> bool {
        let form = |served: &Served| Some(served.custom(resource)?.form);
        form(self) == form(other)
    }

    /// The definition behind a custom resource.
    pub fn custom(&self, resource: &Resource) -> Option<&Custom> {
        if !resource.is_custom() {
            return None;
        }
        self.customs
            .get(&key(&resource.group, &resource.version, &resource.plural))
    }
}

/// The served resources, as the store's definitions say. They are compiled when they are first needed and again when
/// one has changed, before the next request.
pub(crate) struct CustomResources {
    has_usage: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    served: Option<Arc<Served>>,
    /// The definitions by key.
    compiled: BTreeMap<Bytes, Compiled>,
    watched: Watched,
}

/// A definition as of a revision.
struct Compiled {
    revision: u64,
    /// Whether it is being deleted.
    deleted: bool,
    /// None if it cannot be served yet.
    definition: Option<Arc<Definition>>,
    /// Hash of all that says what instances are like.
    form: blake3::Hash,
}

impl Compiled {
    fn of(kv: &KeyValue) -> Self {
        let crd: Value = serde_json::from_slice(&kv.value).unwrap_or_default();
        let form = format!("{}{}", crd["spec"], crd["status"]["acceptedNames"]);
        Self {
            revision: kv.mod_revision,
            deleted: object::is_terminating(&crd),
            // One whose names are not accepted yet is not served.
            definition: Definition::compile(&crd).ok().map(Arc::new),
            form: blake3::hash(form.as_bytes()),
        }
    }
}

impl CustomResources {
    /// `has_usage` says whether nodes can be asked what they and their pods use.
    pub fn new(has_usage: bool) -> Self {
        Self {
            has_usage,
            state: Mutex::default(),
        }
    }

    /// What is served as of this replica's newest revision.
    pub fn served(&self, store: &Arc<Store>) -> Arc<Served> {
        let mut state = self.state.lock();
        let unchanged = state.watched.is_unchanged(store);
        match state.served.as_ref().filter(|_| unchanged) {
            Some(served) => served.clone(),
            None => compile(&mut state, self.has_usage, store),
        }
    }
}

fn compile(state: &mut State, has_usage: bool, store: &Arc<Store>) -> Arc<Served> {
    let read = match store.range(&RangeRequest::new(KeyRange::prefix(PREFIX))) {
        Ok(read) => read,
        Err(error) => {
            tracing::error!(%error, "definitions of custom resources cannot be read: what is served stays as it was");
            return state
                .served
                .get_or_insert_with(|| Arc::new(Served::of([], has_usage, None)))
                .clone();
        }
    };
    let mut before = std::mem::take(&mut state.compiled);
    for kv in &read.kvs {
        let known = before.remove(&kv.key).filter(|of| of.revision == kv.mod_revision);
        let compiled = known.unwrap_or_else(|| Compiled::of(kv));
        state.compiled.insert(kv.key.clone(), compiled);
    }
    let served = Arc::new(Served::of(state.compiled.values(), has_usage, state.served.as_deref()));
    state.served = Some(served.clone());
    state.watched.follow(store, PREFIX, read.revision);
    served
}
