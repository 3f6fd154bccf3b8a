//! API warnings (`Warning` response headers) for objects that are accepted but deprecated or probably wrong. Pure
//! functions over JSON. The messages and their order match Kubernetes 1.34. The API server itself warns about
//! deprecated kinds and versions.

mod addresses;
mod amounts;
mod cluster;
mod custom;
mod keys;
mod labels;
mod network;
mod owners;
mod pod;
mod secret;
mod storage;
mod workloads;

#[cfg(test)]
mod properties;

use std::collections::BTreeSet;

use engenho_catalog::declarations::{self, Declared};
use engenho_catalog::declared;
use serde_json::Value;

pub use self::pod::apparmor::profile as apparmor_profile;

/// The warnings of one kind.
struct Warnings {
    create: Option<fn(&Value) -> Vec<String>>,
    /// Takes the new object, then the stored one.
    update: Option<fn(&Value, &Value) -> Vec<String>>,
    /// The subresources that warn, by name.
    subresources: &'static [(&'static str, fn(&Value) -> Vec<String>)],
}

impl Warnings {
    const NONE: Self = Self {
        create: None,
        update: None,
        subresources: &[],
    };
}

/// The `warnings` field of each kind's declaration.
const WARNINGS: Declared<Warnings> = declared!(warnings);

/// Returns the warnings of a kind. One that is not built in has none.
fn of(group: &str, version: &str, plural: &str) -> &'static Warnings {
    declarations::find(WARNINGS, group, version, plural).unwrap_or(&Warnings::NONE)
}

/// Returns the warnings for a create. The object must already be defaulted and admitted.
pub fn create(group: &str, version: &str, plural: &str, object: &Value) -> Vec<String> {
    let rules = of(group, version, plural).create;
    rules.map_or_else(Vec::new, |rules| unique(rules(object)))
}

/// Returns the warnings for an update. Kinds that warn only on a spec change detect it by comparing generations.
pub fn update(group: &str, version: &str, plural: &str, new: &Value, old: &Value) -> Vec<String> {
    let rules = of(group, version, plural).update;
    rules.map_or_else(Vec::new, |rules| unique(rules(new, old)))
}

/// Returns the warnings for an update through a subresource.
pub fn update_subresource(
    group: &str,
    version: &str,
    plural: &str,
    subresource: &str,
    new: &Value,
    _old: &Value,
) -> Vec<String> {
    let mut subresources = of(group, version, plural).subresources.iter();
    let found = subresources.find(|(name, _)| *name == subresource);
    found.map_or_else(Vec::new, |(_, rules)| unique(rules(new)))
}

/// Returns the warnings for a create or update of a custom resource.
pub fn custom_resource(new: &Value, old: Option<&Value>) -> Vec<String> {
    unique(custom::resource(new, old.unwrap_or(&Value::Null)))
}

/// Removes duplicate owner references from an object of any kind and returns the warning, if any. The API server calls
/// this before and after mutating admission on create and update, and only after it on patch.
pub fn dedup_owner_references(object: &mut Value, after_admission: bool) -> Option<String> {
    owners::dedup(object, after_admission)
}

/// Removes duplicate warnings, keeping the order.
fn unique(mut warnings: Vec<String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    warnings.retain(|warning| seen.insert(warning.clone()));
    warnings
}
