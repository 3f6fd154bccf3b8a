//! Admission of backup hooks that reach a pod through its status or a Binding.
//!
//! A hook runs a command in the pod. Whoever may patch a pod can replace its image anyway, but network plugins and
//! schedulers can write the annotations of every pod without that right.

use async_trait::async_trait;
use engenho_apimachinery::json::{fields, text};
use engenho_apiserver::extension::{Admitter, Write};
use engenho_apiserver::storage::TxnExtras;
use engenho_apiserver::{Attributes, Status};
use serde_json::Value;

use crate::hooks::is_annotation;

pub(super) struct HookAdmission;

/// Returns the key of a hook's annotation that is new or has another value.
fn changed_hook<'a>(object: &'a Value, old: Option<&Value>) -> Option<&'a str> {
    let mut annotations = fields(&object["metadata"]["annotations"]);
    let changed = annotations.find(|&(key, value)| {
        is_annotation(key) && old.is_none_or(|old| old["metadata"]["annotations"][key] != *value)
    });
    changed.map(|(key, _)| &key[..])
}

#[async_trait]
impl Admitter for HookAdmission {
    fn handles(&self, group: &str, plural: &str, subresource: &str) -> bool {
        matches!(
            (group, plural, subresource),
            ("", "pods", "status" | "binding") | ("", "bindings", "")
        )
    }

    fn uses_managed_fields(&self) -> bool {
        false
    }

    async fn validate(&self, write: &Write<'_>, object: &Value) -> Result<TxnExtras, Status> {
        let Some(key) = changed_hook(object, write.old) else {
            return Ok(TxnExtras::default());
        };
        let attributes = Attributes {
            resource_request: true,
            verb: "patch".to_owned(),
            version: "v1".to_owned(),
            resource: "pods".to_owned(),
            namespace: text(&object["metadata"]["namespace"]).to_owned(),
            name: text(&object["metadata"]["name"]).to_owned(),
            ..Attributes::default()
        };
        if !write.user_may(attributes).await {
            let reason =
                format!("the annotation {key} runs a command in the pod, so it requires the right to patch the pod");
            return Err(write.forbidden(object, &reason));
        }
        Ok(TxnExtras::default())
    }
}
