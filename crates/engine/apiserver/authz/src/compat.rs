//! Deprecated aliases of renamed public items, and functions that take no Kubernetes version.

use engenho_features::KubernetesVersion;

use crate::node::Related;
use crate::{Attributes, Decision, authorize_node_for_version};

#[deprecated(since = "0.2.0", note = "renamed to `ValidationContext`")]
pub type Surroundings<'a> = crate::structured::ValidationContext<'a>;

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `authorize_node_for_version`")]
pub fn authorize_node(attributes: &Attributes, related: Related<'_>) -> Decision {
    authorize_node_for_version(KubernetesVersion::V1_34, attributes, related)
}
