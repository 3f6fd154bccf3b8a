//! The node's side of DeletedClaims: it reports on the kept data, says when its disk needs the space, and erases
//! local-path directories. The leader decides what is erased.

mod disk;
mod findings;
mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_client::{Api, Client, Key, Watch};
use engenho_volume_agent::Directories;
use engenho_volume_api::local_path::SHARED;
use engenho_volume_api::{DeletedClaim, KeptCopy};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::disk::Keeper;
use crate::{KubeletDeps, volume_inventory};

/// Interval between looks at the disks, while this node keeps data.
const INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of an API request.
const REQUEST_MAX: Duration = Duration::from_secs(5);

/// All DeletedClaims; `None` until they are first listed.
type Known = watch::Sender<Option<BTreeMap<Key, Arc<DeletedClaim>>>>;

/// Runs until the future is dropped. `client` has the node's identity. `marked` is cancelled once kept directories can
/// be told from orphans.
pub(crate) async fn run(deps: KubeletDeps, client: Client, marked: CancellationToken) {
    let api = client.custom::<DeletedClaim>("");
    let known = Known::default();
    tokio::join!(
        Box::pin(inform(&api, &known, &marked)),
        Box::pin(tend(&deps, &api, &known, &marked))
    );
}

async fn inform(api: &Api<DeletedClaim>, known: &Known, marked: &CancellationToken) {
    let mut events = api.watch(Watch::all().paged().uncached());
    loop {
        match events.next().await {
            engenho_client::WatchEvent::Failed(error) => {
                tracing::debug!(%error, "failed to watch DeletedClaims; retrying");
                // The cluster does not serve the kind.
                if matches!(error.code(), Some(403 | 404)) {
                    marked.cancel();
                }
            }
            change => known.send_modify(|all| _ = change.apply_to(all.get_or_insert_default())),
        }
    }
}

async fn tend(deps: &KubeletDeps, api: &Api<DeletedClaim>, known: &Known, marked: &CancellationToken) {
    let keeper = Keeper::new(
        volume_inventory(&deps.paths),
        Directories::of(&deps.paths).store,
        deps.kubelet.tuning.eviction.clone(),
        marked.clone(),
    );
    let keeper = Arc::new(Mutex::new(keeper));
    let mut changes = known.subscribe();
    loop {
        let own = changes.borrow_and_update().as_ref().map(|all| {
            let found = findings::of(all.values().map(|deleted| &**deleted));
            deps.findings.set("kept data", found);
            let own = all.values().filter(|deleted| deleted.spec.nodes.contains(&deps.name));
            let shared = all.values().filter(|deleted| is_shared(deleted));
            let shared = Vec::from_iter(shared.map(|deleted| deleted.name().to_owned()));
            (Vec::from_iter(own.cloned()), shared)
        });
        let mut delay = Duration::MAX;
        if let Some((own, shared)) = own {
            let keeper = keeper.clone();
            let entries = own.clone();
            let kubelet = deps.slot.get().map(|handles| handles.kubelet);
            let pass = move || {
                let mut keeper = keeper.lock();
                let copies = keeper.pass(&entries, &shared, &|path| kubelet.as_ref()?.disk_charges(path));
                (copies, findings::of_spared(&keeper.spared))
            };
            let (copies, spared) = foundation::sync::run_blocking(pass).await.unwrap_or_default();
            deps.findings.set("kept data of other namespaces", spared);
            for (deleted, copy) in own.iter().zip(copies) {
                Box::pin(report(api, &deps.name, deleted, copy)).await;
            }
            if !own.is_empty() {
                delay = INTERVAL;
            }
        }
        let _ = tokio::time::timeout(delay, changes.changed()).await;
    }
}

/// Returns whether the data is on a file system that all nodes mount.
fn is_shared(deleted: &DeletedClaim) -> bool {
    !deleted.spec.persistent_volume["metadata"]["annotations"][SHARED].is_null()
}

/// Writes a report that differs from the stored one. The next pass repeats a write that fails.
async fn report(api: &Api<DeletedClaim>, node: &str, deleted: &DeletedClaim, copy: KeptCopy) {
    if deleted.status.nodes.get(node) == Some(&copy) {
        return;
    }
    let mut next = deleted.clone();
    next.status.nodes.insert(node.to_owned(), copy);
    let written = tokio::time::timeout(REQUEST_MAX, Box::pin(api.replace_status(deleted.name(), &next))).await;
    if let Ok(Err(error)) = written {
        tracing::debug!(volume = deleted.name(), %error, "failed to report on the data of a deleted claim");
    }
}
