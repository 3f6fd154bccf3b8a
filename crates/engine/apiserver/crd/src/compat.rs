//! Deprecated aliases of renamed public items, and functions that take no Kubernetes version.

use engenho_features::KubernetesVersion;
use serde_json::Value;

use crate::schema::Schema;
use crate::{CompileError, Definition};

#[deprecated(since = "0.2.0", note = "renamed to `UsedNames`")]
pub type Claimed = crate::conditions::UsedNames;

#[deprecated(since = "0.2.0", note = "renamed to `RuleResults`")]
pub type Found = crate::instance::RuleResults;

#[deprecated(since = "0.2.0", note = "renamed to `UnknownFields`")]
pub type Unknown = crate::schema::UnknownFields;

impl Definition {
    #[deprecated(
        since = "0.3.0",
        note = "assumes Kubernetes 1.34; use `Definition::compile_for_version`"
    )]
    pub fn compile(crd: &Value) -> Result<Definition, CompileError> {
        Self::compile_for_version(crd, KubernetesVersion::V1_34)
    }
}

impl Schema {
    #[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Schema::compile_for_version`")]
    pub fn compile(schema: &Value) -> Schema {
        Self::compile_for_version(schema, KubernetesVersion::V1_34)
    }
}
