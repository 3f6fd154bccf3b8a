//! Namespace controller: deletes the content of a terminating Namespace, then finalizes it.

mod aggregated;
mod content;
mod plan;

use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{
    ControlError, ControllerContext, Followed, Key, Reconciler, Requeue, TypedClient, Watches, path_of,
};
use engenho_store::KeyRange;
use k8s_openapi::api::core::v1::Namespace;
use revoada_core::env::Clock;
use serde_json::json;

/// Resync interval while content remains. The content is also watched.
const REMAINING: Duration = Duration::from_secs(15);
/// Maximum number of key ranges watched for remaining content.
const RANGES_MAX: usize = 64;

/// Returns the names of the Namespaces that are not terminating and for which `is_due` returns `true`. Decodes only
/// those, and adds the failures to `errors`.
pub(super) fn active(
    client: &TypedClient,
    errors: &mut Vec<ControlError>,
    mut is_due: impl FnMut(&str) -> bool,
) -> Result<Vec<String>, ControlError> {
    let mut names = Vec::new();
    for kv in client.client().api().storage().list(storage_key::NAMESPACES)?.kvs {
        let name = String::from_utf8_lossy(&kv.key[storage_key::NAMESPACES.len()..]);
        if is_due(&name) {
            match client.stored::<Namespace>(&Key::new("", &name)) {
                Ok(Some(namespace)) if plan::is_active(&namespace) => names.push(name.into_owned()),
                Ok(_) => {}
                Err(error) => errors.push(error),
            }
        }
    }
    Ok(names)
}

/// Finalizes terminating Namespaces.
pub(crate) struct Namespaces {
    client: TypedClient,
    clock: Arc<dyn Clock>,
    /// Key ranges in which content remained after the last reconcile.
    remaining: Followed,
}

impl Namespaces {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            client: context.client(Self::NAME),
            clock: context.deps.clock.clone(),
            remaining: Followed::default(),
        }
    }

    /// Deletes a Namespace's content and finalizes the Namespace if it is empty. Returns whether content remains.
    async fn finish(&self, namespace: &Namespace, remaining: &mut Vec<KeyRange>) -> Result<bool, ControlError> {
        let key = Key::of(namespace);
        let content = content::delete(self.client.client(), &key.name).await?;
        if content.remains.is_empty() && content.errors.is_empty() {
            let path = path_of::<Namespace>(&key, "/finalize");
            let finalized = json!(plan::finalized(namespace));
            return match self.client.client().replace(&path, &finalized).await {
                Err(error) if !error.is_not_found() => Err(error),
                _ => {
                    tracing::debug!(
                        namespace = &*key.name,
                        "deleted all content and finalized the Namespace"
                    );
                    Ok(false)
                }
            };
        }
        let failures: Vec<String> = content.errors.iter().map(ToString::to_string).collect();
        if let Some(updated) = plan::with_conditions(namespace, &content.remains, &failures, self.clock.unix_ms()) {
            match self.client.set_status(&updated).await {
                Err(error) if !error.is_not_found() => return Err(error),
                _ => {}
            }
        }
        let room = RANGES_MAX.saturating_sub(remaining.len());
        remaining.extend(content.ranges.into_iter().take(room));
        ControlError::partial("deletions in a namespace", content.deletions, content.errors).map_or(Ok(true), Err)
    }
}

impl Reconciler for Namespaces {
    const NAME: &'static str = "namespace-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().prefix(storage_key::NAMESPACES).follows(&self.remaining);
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let mut namespaces = self.client.listing::<Namespace>()?;
        namespaces.objects.retain(plan::needs_finalization);
        let mut errors = namespaces.errors;
        let of = namespaces.objects.len() + errors.len();
        let mut remaining = Vec::new();
        let mut next = Requeue::OnChange;
        for namespace in &namespaces.objects {
            match self.finish(namespace, &mut remaining).await {
                Ok(true) => next = Requeue::After(REMAINING),
                Ok(false) => {}
                Err(error) => errors.push(error),
            }
        }
        self.remaining.set(remaining);
        ControlError::partial("terminating namespaces", of, errors).map_or(Ok(next), Err)
    }
}
