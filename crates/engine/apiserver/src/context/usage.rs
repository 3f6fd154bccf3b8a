//! Short-lived cache of the nodes' resource usage. Concurrent requests share one fetch for each node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_metrics::Usage;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::{Instant, timeout_at};

/// For so long an answer serves others too.
const AGE_MAX: Duration = Duration::from_secs(15);
/// How long all nodes of a request may take together. Those that are late are left out.
const ALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Nodes that are asked at once.
const ASKED_MAX: usize = 64;

/// Fetches the usage of the named node.
type Fetch = dyn Fn(String) -> BoxFuture<'static, Option<Usage>> + Sync;

/// What nodes told of late.
pub(crate) struct Usages {
    told: Mutex<BTreeMap<String, Arc<Told>>>,
    turns: Semaphore,
}

struct Told {
    asked: Instant,
    /// Nothing if there was no answer: that too is not asked for again at once.
    usage: OnceCell<Option<Arc<Usage>>>,
}

impl Default for Usages {
    fn default() -> Self {
        Self {
            told: Mutex::default(),
            turns: Semaphore::new(ASKED_MAX),
        }
    }
}

impl Usages {
    /// What nodes and their pods use, by the node's name. Nodes that don't answer in time are missing.
    pub async fn of(&self, nodes: BTreeSet<String>, fetch: &Fetch) -> BTreeMap<String, Arc<Usage>> {
        let deadline = Instant::now() + ALL_TIMEOUT;
        self.told.lock().retain(|_, told| told.asked.elapsed() < AGE_MAX);
        let asked = nodes.into_iter().map(|node| async move {
            let told = self.told(&node);
            let usage = told.usage.get_or_init(|| self.ask(fetch, &node)).await;
            Some((node, usage.clone()?))
        });
        let mut answers = Box::pin(stream::iter(asked).buffer_unordered(ASKED_MAX));
        let mut all = BTreeMap::new();
        while let Ok(Some(answer)) = timeout_at(deadline, answers.next()).await {
            all.extend(answer);
        }
        all
    }

    fn told(&self, node: &str) -> Arc<Told> {
        let mut told = self.told.lock();
        let entry = told.entry(node.to_owned()).or_insert_with(|| {
            Arc::new(Told {
                asked: Instant::now(),
                usage: OnceCell::new(),
            })
        });
        entry.clone()
    }

    async fn ask(&self, fetch: &Fetch, node: &str) -> Option<Arc<Usage>> {
        let _turn = self.turns.acquire().await.ok()?;
        fetch(node.to_owned()).await.map(Arc::new)
    }
}
