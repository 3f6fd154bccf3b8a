//! Deprecated aliases of renamed public items, and functions that take no Kubernetes version.

use engenho_features::KubernetesVersion;
use serde_json::Value;

use crate::boot::objects_for_version;
use crate::schema::definitions::{self, Definitions};
use crate::schema::{SchemaError, UnknownKeywords};
use crate::table::{Column, columns_for_version, fields_for_version};
use crate::{Catalog, Node};

#[deprecated(since = "0.2.0", note = "renamed to `GroupVersionKind`")]
pub type GroupKind = crate::GroupVersionKind;

#[deprecated(since = "0.2.0", note = "renamed to `UnknownKeywords`")]
pub type Unknown = crate::schema::UnknownKeywords;

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `objects_for_version`")]
pub fn objects() -> impl Iterator<Item = Value> {
    objects_for_version(KubernetesVersion::V1_34)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `objects_for_version`")]
pub fn objects_of(api_version: &str, kind: &str) -> impl Iterator<Item = Value> {
    objects_for_version(KubernetesVersion::V1_34)
        .filter(move |of| of["apiVersion"] == api_version && of["kind"] == kind)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `columns_for_version`")]
pub fn columns(group: &str, version: &str, plural: &str) -> Vec<Column> {
    columns_for_version(KubernetesVersion::V1_34, group, version, plural)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `fields_for_version`")]
pub fn fields() -> impl Iterator<Item = &'static str> {
    fields_for_version(KubernetesVersion::V1_34)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `for_version`")]
pub fn builtin() -> &'static Definitions {
    definitions::for_version(KubernetesVersion::V1_34)
}

impl Catalog {
    #[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Catalog::for_version`")]
    pub fn builtin() -> &'static Catalog {
        Self::for_version(KubernetesVersion::V1_34)
    }
}

impl Catalog {
    /// Shadows [`Default::default`], because a trait's method cannot be deprecated.
    #[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Catalog::for_version`")]
    #[allow(clippy::should_implement_trait)]
    pub fn default() -> Self {
        Default::default()
    }
}

impl Node {
    #[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Definitions::parse_schema`")]
    pub fn from_openapi(schema: &Value, unknown: UnknownKeywords) -> Result<Node, SchemaError> {
        definitions::for_version(KubernetesVersion::V1_34).parse_schema(schema, unknown)
    }
}
