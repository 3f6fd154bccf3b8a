//! Refusal of objects whose annotations ask another controller for access control.

use std::collections::BTreeMap;

use super::report::Problem;
use crate::guards::NGINX;
pub(crate) use crate::guards::{is_of_controller, restricts_access};

/// Lists, separated by commas, the annotations that an object may be served without.
pub(crate) const IGNORE: &str = "engenho.io/ignore-annotations";

/// Returns the annotations that ask for access control, except those of ingress-nginx and those listed in [`IGNORE`].
pub(crate) fn refusals(annotations: &BTreeMap<String, String>) -> impl Iterator<Item = (&str, Problem)> {
    let ignored = annotations
        .get(IGNORE)
        .into_iter()
        .flat_map(|list| list.split(','))
        .map(str::trim);
    let ignored: std::collections::BTreeSet<&str> = ignored.collect();
    // Charts often set a list of clients for several controllers at once.
    let is_applied = |key: &str, value: &String| {
        let name = key.rsplit('/').next().unwrap_or_default();
        name.ends_with("-source-range") && annotations.get(&format!("{NGINX}{name}")) == Some(value)
    };
    let guards = annotations.iter().filter(move |(key, value)| {
        !key.starts_with(NGINX)
            && restricts_access(key, value)
            && !ignored.contains(key.as_str())
            && !is_applied(key, value)
    });
    guards.map(|(key, _)| {
        let message = format!("{key} can restrict access, and is not supported: remove it, or list it in {IGNORE}");
        (key.as_str(), Problem::new("RefusedAnnotation", message))
    })
}
