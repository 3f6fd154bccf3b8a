//! Namespace controller: deletes the content of a terminating Namespace, then finalizes it.

mod aggregated;
mod content;
mod plan;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{Client, ControlDeps, ControlError, Controller, Requeue, segment};
use std::sync::Arc;
use std::time::Duration;

use engenho_store::KeyRange;
use revoada_core::env::Clock;
use serde_json::Value;

const PATH: &str = "/api/v1/namespaces";
/// Resync interval while content remains. The content is also watched.
const REMAINING: Duration = Duration::from_secs(15);
/// Maximum number of key ranges watched for remaining content.
const RANGES_MAX: usize = 64;

/// Finalizes terminating Namespaces.
pub(crate) struct Namespaces {
    client: Client,
    clock: Arc<dyn Clock>,
    /// Key ranges in which content remained after the last reconcile.
    remaining: Vec<KeyRange>,
}

impl Namespaces {
    pub fn new(deps: &ControlDeps) -> Self {
        Self {
            client: Client::service_account(deps.api.clone(), deps.term, Self::NAME),
            clock: deps.clock.clone(),
            remaining: Vec::new(),
        }
    }

    /// Deletes a Namespace's content and finalizes the Namespace if it is empty. Returns whether content remains.
    async fn finish(&mut self, namespace: &Value) -> Result<bool, ControlError> {
        let name = namespace["metadata"]["name"].as_str().unwrap_or_default();
        let content = content::delete(&self.client, name).await?;
        if content.remains.is_empty() && content.errors.is_empty() {
            let path = format!("{PATH}/{}/finalize", segment(name));
            return match self.client.replace(&path, &plan::finalized(namespace)).await {
                Err(error) if !error.is_not_found() => Err(error),
                _ => {
                    tracing::debug!(namespace = name, "deleted all content and finalized the Namespace");
                    Ok(false)
                }
            };
        }
        let failures: Vec<String> = content.errors.iter().map(ToString::to_string).collect();
        if let Some(updated) = plan::with_conditions(namespace, &content.remains, &failures, self.clock.unix_ms()) {
            let path = format!("{PATH}/{}/status", segment(name));
            match self.client.replace(&path, &updated).await {
                Err(error) if !error.is_not_found() => return Err(error),
                _ => {}
            }
        }
        let room = RANGES_MAX.saturating_sub(self.remaining.len());
        self.remaining.extend(content.ranges.into_iter().take(room));
        match ControlError::partial("deletions in a namespace", content.deletions, content.errors) {
            Some(error) => Err(error),
            None => Ok(true),
        }
    }
}

impl Controller for Namespaces {
    const NAME: &'static str = "namespace-controller";

    fn ranges(&self) -> Vec<KeyRange> {
        let mut ranges = vec![KeyRange::prefix(storage_key::NAMESPACES)];
        ranges.extend(self.remaining.iter().cloned());
        ranges
    }

    async fn reconcile(&mut self) -> Result<Requeue, ControlError> {
        self.remaining.clear();
        let mut namespaces = self.client.stored(storage_key::NAMESPACES)?;
        namespaces.retain(plan::needs_finalization);
        let (of, mut waiting, mut errors) = (namespaces.len(), false, Vec::new());
        for namespace in &namespaces {
            match self.finish(namespace).await {
                Ok(remains) => waiting |= remains,
                Err(error) => errors.push(error),
            }
        }
        match ControlError::partial("terminating namespaces", of, errors) {
            Some(error) => Err(error),
            None if waiting => Ok(Requeue::After(REMAINING)),
            None => Ok(Requeue::OnChange),
        }
    }
}
