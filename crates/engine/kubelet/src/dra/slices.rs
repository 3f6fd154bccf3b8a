//! Deletes this node's ResourceSlices, so that no pod is scheduled to devices whose driver is not running.

use std::sync::Arc;
use std::time::Duration;

use engenho_client::{Client, Selector};
use foundation::Backoff;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::resource::v1::ResourceSlice;
use tokio::sync::watch;

use super::API_TIMEOUT;

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));
/// About eight hours.
const ATTEMPTS_MAX: u32 = 100;

#[derive(Clone)]
pub(super) struct SliceWiper {
    client: Client,
    node: watch::Receiver<Option<Arc<Node>>>,
}

impl SliceWiper {
    pub(crate) fn new(client: Client, node: watch::Receiver<Option<Arc<Node>>>) -> Self {
        Self { client, node }
    }

    /// Deletes the slices of one driver, or of all. Waits for the Node to exist, and retries with backoff.
    pub(crate) async fn wipe(&self, driver: Option<&str>) {
        let mut node = self.node.clone();
        let node = node.wait_for(Option::is_some).await.ok().and_then(|node| node.clone());
        let Some(name) = node.and_then(|node| node.metadata.name.clone()) else {
            return;
        };
        let selector = match driver {
            Some(driver) => format!("spec.nodeName={name},spec.driver={driver}"),
            None => format!("spec.nodeName={name}"),
        };
        let api = self.client.all::<ResourceSlice>();
        let mut backoff = RETRY_BACKOFF;
        for _ in 0..ATTEMPTS_MAX {
            let error = match tokio::time::timeout(API_TIMEOUT, api.delete_all(&Selector::fields(&selector))).await {
                Ok(Ok(())) => return,
                Ok(Err(error)) => error.to_string(),
                Err(error) => error.to_string(),
            };
            tracing::debug!(selector, error, "failed to delete ResourceSlices; retrying");
            tokio::time::sleep(backoff.next_delay()).await;
        }
        tracing::warn!(selector, "failed to delete ResourceSlices; giving up");
    }
}
