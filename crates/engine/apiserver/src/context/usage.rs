//! Short-lived cache of the nodes' resource usage. Concurrent requests share one fetch for each node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::{Instant, timeout_at};

use crate::resource_metrics::Usage;

/// Time for which a node's response is cached.
const AGE_MAX: Duration = Duration::from_secs(15);
/// Timeout for fetching all nodes of a request. Slower nodes are omitted.
const ALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of concurrent fetches.
const FETCHES_MAX: usize = 64;

/// Fetches the usage of the named node.
type Fetch = dyn Fn(String) -> BoxFuture<'static, Option<Usage>> + Sync;

/// Recent CPU and memory usage, by node name.
pub(crate) struct UsageCache {
    entries: Mutex<BTreeMap<String, Arc<Entry>>>,
    fetch_permits: Semaphore,
}

struct Entry {
    created: Instant,
    /// `None` if the fetch failed. Failures are cached too.
    usage: OnceCell<Option<Arc<Usage>>>,
}

impl Default for UsageCache {
    fn default() -> Self {
        Self {
            entries: Mutex::default(),
            fetch_permits: Semaphore::new(FETCHES_MAX),
        }
    }
}

impl UsageCache {
    /// Returns the usage of the nodes and their pods, by node name. Nodes that do not respond in time are omitted.
    pub(crate) async fn of(&self, nodes: BTreeSet<String>, fetch: &Fetch) -> BTreeMap<String, Arc<Usage>> {
        let deadline = Instant::now() + ALL_TIMEOUT;
        self.entries.lock().retain(|_, entry| entry.created.elapsed() < AGE_MAX);
        let fetches = nodes.into_iter().map(|node| async move {
            let entry = self.entry(&node);
            let usage = entry.usage.get_or_init(|| self.fetch_one(fetch, &node)).await;
            Some((node, usage.clone()?))
        });
        let mut results = Box::pin(stream::iter(fetches).buffer_unordered(FETCHES_MAX));
        let mut all = BTreeMap::new();
        while let Ok(Some(result)) = timeout_at(deadline, results.next()).await {
            all.extend(result);
        }
        all
    }

    fn entry(&self, node: &str) -> Arc<Entry> {
        let mut entries = self.entries.lock();
        let entry = entries.entry(node.to_owned()).or_insert_with(|| {
            Arc::new(Entry {
                created: Instant::now(),
                usage: OnceCell::new(),
            })
        });
        entry.clone()
    }

    async fn fetch_one(&self, fetch: &Fetch, node: &str) -> Option<Arc<Usage>> {
        let _permit = self.fetch_permits.acquire().await.ok()?;
        fetch(node.to_owned()).await.map(Arc::new)
    }
}
