//! The namespaces that the caller of a request may see: those in which it may list pods.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use engenho_apiserver::extension::Loopback;
use engenho_apiserver::{Attributes, Identity};

/// Time for which one request asks the authorizers, which may be webhooks. The remaining namespaces stay hidden.
const ASKING: Duration = Duration::from_secs(2);

tokio::task_local! {
    static VIEWER: (Loopback, Identity);
}

/// Runs a request of a user of the Kubernetes API. Any other caller has the member's socket, and sees everything.
pub(crate) async fn scope<T>(server: &Loopback, user: &Identity, answer: impl Future<Output = T>) -> T {
    VIEWER.scope((server.clone(), user.clone()), answer).await
}

pub(super) fn is_remote() -> bool {
    VIEWER.try_with(|_| ()).is_ok()
}

/// Returns those of `namespaces` that the caller may see, or `None` if it may see all.
pub(super) async fn visible(namespaces: BTreeSet<String>) -> Option<BTreeSet<String>> {
    let (server, identity) = VIEWER.try_with(Clone::clone).ok()?;
    let mut request = Attributes {
        identity,
        resource_request: true,
        verb: "list".to_owned(),
        version: "v1".to_owned(),
        resource: "pods".to_owned(),
        ..Attributes::default()
    };
    if server.allows(&request).await {
        return None;
    }
    let mut visible = BTreeSet::new();
    let started = Instant::now();
    for namespace in namespaces.into_iter().take_while(|_| started.elapsed() < ASKING) {
        request.namespace = namespace;
        if server.allows(&request).await {
            visible.insert(request.namespace.clone());
        }
    }
    Some(visible)
}
