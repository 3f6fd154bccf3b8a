//! Certificate orders, which the translator derives from objects and the ACME controller places.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_controller_runtime::Key;

use crate::api::Id;

/// Asks for certificates on a Gateway, ListenerSet or Ingress. On a Secret, it holds the directory that issued it.
pub(crate) const ANNOTATION: &str = "engenho.io/acme";

pub(crate) fn is_wanted(annotations: &BTreeMap<String, String>) -> bool {
    annotations.get(ANNOTATION).is_some_and(|value| value == "true")
}

/// An object's request for a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Order {
    pub owner: Id,
    pub uid: Arc<str>,
    pub secret: Key,
    pub hosts: BTreeSet<String>,
    /// Names a host that was left out of `hosts`, because it belongs to another namespace.
    pub foreign: Option<String>,
    /// Each wildcard among `hosts` that covers a name of another namespace, with one such name.
    pub covering: BTreeMap<String, String>,
    /// The frontends that answer challenges; `None` if the Gateway has no HTTP listener.
    pub gateway: Option<String>,
}
