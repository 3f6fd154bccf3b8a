//! Admission webhooks and policies from the operator's manifests (KEP-5793). They run before the stored ones, and also
//! guard the admission configuration itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_apimachinery::json::{items, text};
use engenho_catalog::Catalog;
use engenho_features::{Feature, Features, KubernetesVersion};
use engenho_strategy::Strategy;
use engenho_validation::{STATIC_SUFFIX, Validator};
use parking_lot::RwLock;
use serde_json::Value;

use super::policies::PolicyHook;
use super::policy::{Binding, Policy};
use super::webhook::Webhook;
use super::webhooks::WebhookList;
use crate::base::object;
use crate::protocol::codec::{self, Expected, Format};
use crate::protocol::options::FieldValidation;

const GROUP: &str = "admissionregistration.k8s.io";
const API_VERSION: &str = "admissionregistration.k8s.io/v1";

/// An admission plugin that takes manifests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ManifestPlugin {
    /// Takes MutatingWebhookConfigurations.
    MutatingAdmissionWebhook,
    /// Takes ValidatingWebhookConfigurations.
    ValidatingAdmissionWebhook,
    /// Takes MutatingAdmissionPolicies and their bindings.
    MutatingAdmissionPolicy,
    /// Takes ValidatingAdmissionPolicies and their bindings.
    ValidatingAdmissionPolicy,
}

impl ManifestPlugin {
    /// Returns the kind of its objects, and then that of their bindings.
    fn kinds(self) -> &'static [&'static str] {
        match self {
            Self::MutatingAdmissionWebhook => &["MutatingWebhookConfiguration"],
            Self::ValidatingAdmissionWebhook => &["ValidatingWebhookConfiguration"],
            Self::MutatingAdmissionPolicy => &["MutatingAdmissionPolicy", "MutatingAdmissionPolicyBinding"],
            Self::ValidatingAdmissionPolicy => &["ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding"],
        }
    }
}

/// An object that cannot be a static manifest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{kind} {name:?}: {reason}")]
pub struct ManifestError {
    /// The object's kind.
    pub kind: String,
    /// The object's name.
    pub name: String,
    /// The rule that it breaks.
    pub reason: ManifestProblem,
}

/// A rule of static manifests that an object breaks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ManifestProblem {
    /// Its plugin takes only these kinds.
    #[error("must be a {} of {API_VERSION}", .0.join(" or "))]
    OtherKind(&'static [&'static str]),
    /// The catalog lacks its kind.
    #[error("the kind is not served")]
    NotServed,
    /// It cannot be decoded. The text is upstream's.
    #[error("{0}")]
    Undecodable(String),
    /// A field fails validation.
    #[error("{field}: {message}")]
    Invalid {
        /// The field's path.
        field: String,
        /// Upstream's text.
        message: String,
    },
    /// Its name lacks the suffix.
    #[error("the name must end with {STATIC_SUFFIX}")]
    NoSuffix,
    /// Another object has its name.
    #[error("the name occurs twice")]
    Duplicate,
    /// This field refers to an object of the API.
    #[error("{0} is not supported for static manifests")]
    Reference(&'static str),
    /// It binds a policy that the manifests lack.
    #[error("its policy is not among the manifests")]
    NoPolicy,
}

impl ManifestError {
    fn new(object: &Value, reason: ManifestProblem) -> Self {
        Self {
            kind: text(&object["kind"]).to_owned(),
            name: object::name(object).to_owned(),
            reason,
        }
    }
}

/// The compiled manifests of all plugins.
#[derive(Debug, Clone, Default)]
pub struct Manifests {
    pub(crate) mutating_webhooks: WebhookList,
    pub(crate) validating_webhooks: WebhookList,
    pub(crate) mutating_policies: Arc<Vec<PolicyHook>>,
    pub(crate) validating_policies: Arc<Vec<PolicyHook>>,
}

impl Manifests {
    /// Replaces a plugin's manifests with the objects and lists in `documents`.
    ///
    /// # Errors
    /// An object is invalid or of another kind, or refers to an object of the API.
    pub fn set(&mut self, plugin: ManifestPlugin, documents: &[Value]) -> Result<(), ManifestError> {
        let mut objects = [BTreeMap::new(), BTreeMap::new()];
        for sent in documents.iter().flat_map(listed) {
            let kinds = plugin.kinds();
            let index = kinds.iter().position(|kind| sent["kind"] == *kind);
            let index = index.filter(|_| sent["apiVersion"] == API_VERSION);
            let other = || ManifestError::new(&sent, ManifestProblem::OtherKind(kinds));
            let index = index.ok_or_else(other)?;
            let decoded = decode(&sent, kinds[index]).map_err(|reason| ManifestError::new(&sent, reason))?;
            if objects[index].insert(object::name(&sent).to_owned(), decoded).is_some() {
                return Err(ManifestError::new(&sent, ManifestProblem::Duplicate));
            }
        }
        let [objects, bindings] = objects;
        let webhooks = || Arc::new(objects.values().flat_map(static_webhooks).collect());
        match plugin {
            ManifestPlugin::MutatingAdmissionWebhook => self.mutating_webhooks = webhooks(),
            ManifestPlugin::ValidatingAdmissionWebhook => self.validating_webhooks = webhooks(),
            ManifestPlugin::MutatingAdmissionPolicy => self.mutating_policies = bound(&objects, &bindings)?,
            ManifestPlugin::ValidatingAdmissionPolicy => self.validating_policies = bound(&objects, &bindings)?,
        }
        Ok(())
    }
}

/// Returns the objects of a document. The items of a typed list need no type of their own.
fn listed(document: &Value) -> Vec<Value> {
    let Some(kind) = text(&document["kind"]).strip_suffix("List") else {
        return vec![document.clone()];
    };
    let Some(items) = document["items"].as_array() else {
        return vec![document.clone()];
    };
    let typed = |item: &Value| {
        let mut item = item.clone();
        if item.is_object() && item["kind"].is_null() {
            item["kind"] = kind.into();
            item["apiVersion"] = document["apiVersion"].clone();
        }
        listed(&item)
    };
    items.iter().flat_map(typed).collect()
}

/// Decodes an object strictly, defaults it and validates it. A member reads the manifests before it knows the
/// cluster's version, so the rules are those of the first one that has the feature by default.
fn decode(sent: &Value, kind: &str) -> Result<Value, ManifestProblem> {
    let features = Features::for_version(KubernetesVersion::V1_37);
    let catalog = Catalog::for_version(features.version());
    let resource = catalog.kind(GROUP, "v1", kind).ok_or(ManifestProblem::NotServed)?;
    let json = bytes::Bytes::from(sent.to_string());
    let expected = Expected::of(resource);
    let decoded = codec::decode_object(
        &json,
        Format::Json,
        &expected,
        catalog,
        FieldValidation::Strict,
        &mut Vec::new(),
    );
    let mut object = decoded.map_err(|status| ManifestProblem::Undecodable(status.message))?;
    let strategy = Strategy::new(resource, "", features);
    strategy.default_decoded(&mut object);
    if !object::name(&object).ends_with(STATIC_SUFFIX) {
        return Err(ManifestProblem::NoSuffix);
    }
    let validator = Validator::new(features.with(Feature::ManifestBasedAdmissionControlConfig, false));
    let errors = validator.create(GROUP, "v1", &resource.plural, &strategy.for_validation(&object));
    if let Some(error) = errors.first() {
        return Err(ManifestProblem::Invalid {
            field: error.field.clone(),
            message: error.message.clone(),
        });
    }
    let has_service = |webhook: &Value| webhook["clientConfig"]["service"].is_object();
    let references = [
        ("spec.paramKind", object["spec"]["paramKind"].is_object()),
        ("spec.paramRef", object["spec"]["paramRef"].is_object()),
        (
            "clientConfig.service",
            items(&object["webhooks"]).iter().any(has_service),
        ),
    ];
    match references.into_iter().find(|(_, is_set)| *is_set) {
        Some((field, _)) => Err(ManifestProblem::Reference(field)),
        None => Ok(object),
    }
}

/// Returns the webhooks of a configuration. Their IDs differ from those of a stored one with the same name.
fn static_webhooks(configuration: &Value) -> impl Iterator<Item = Arc<Webhook>> + use<> {
    Webhook::all(configuration).into_iter().map(|mut webhook| {
        webhook.uid.insert_str(0, "manifest/");
        Arc::new(webhook)
    })
}

/// Compiles the policies that have a binding.
fn bound(
    policies: &BTreeMap<String, Value>,
    bindings: &BTreeMap<String, Value>,
) -> Result<Arc<Vec<PolicyHook>>, ManifestError> {
    let mut by_policy: BTreeMap<&String, (&Value, Vec<Binding>)> = BTreeMap::new();
    for object in bindings.values() {
        let binding = Binding::new(object);
        let missing = || ManifestError::new(object, ManifestProblem::NoPolicy);
        let (name, policy) = policies.get_key_value(&binding.policy).ok_or_else(missing)?;
        by_policy.entry(name).or_insert((policy, Vec::new())).1.push(binding);
    }
    let hook = |(policy, bindings): (&Value, Vec<Binding>)| PolicyHook {
        policy: Arc::new(Policy::new(policy)),
        bindings: bindings.into(),
    };
    Ok(Arc::new(by_policy.into_values().map(hook).collect()))
}

/// The manifests in force. Clones share them, so a reload reaches every API server of the member.
#[derive(Debug, Clone, Default)]
pub struct StaticAdmission(Arc<RwLock<Manifests>>);

impl StaticAdmission {
    /// Puts these manifests in force.
    pub fn new(manifests: Manifests) -> Self {
        Self(Arc::new(RwLock::new(manifests)))
    }

    /// Replaces the manifests.
    pub fn set(&self, manifests: Manifests) {
        *self.0.write() = manifests;
    }

    /// Returns one plugin's static hooks, followed by its `stored` ones.
    pub(crate) fn before<T: Clone>(
        &self,
        plugin: fn(&Manifests) -> &Arc<Vec<T>>,
        stored: Option<Arc<Vec<T>>>,
    ) -> Arc<Vec<T>> {
        let manifests = self.0.read();
        let own = plugin(&manifests);
        match stored {
            Some(stored) if own.is_empty() => stored,
            Some(stored) if !stored.is_empty() => Arc::new(own.iter().chain(&*stored).cloned().collect()),
            _ => Arc::clone(own),
        }
    }
}
