//! Cache of the ClusterTrustBundles. They are watched only while a pod on this node projects one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use engenho_apimachinery::label_selector;
use engenho_client::{Api, Key, Watch};
use foundation::task;
use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use k8s_openapi::api::core::v1::ClusterTrustBundleProjection;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::{Change, change, pem};
use crate::VolumeError;
use crate::watch_manager::SYNC_TIMEOUT;

/// All bundles at one time.
#[derive(Debug, Clone, Default)]
pub(crate) struct Bundles(BTreeMap<Key, Arc<ClusterTrustBundle>>);

/// The bundles, or the reason why they are not synced yet.
type State = Result<Arc<Bundles>, String>;

/// Starts the watch that all volumes share.
pub(crate) struct TrustBundles {
    api: Api<ClusterTrustBundle>,
    stop: CancellationToken,
    tasks: TaskTracker,
    held: Mutex<Weak<BundleWatch>>,
}

/// Handle of the watch, which stops when the last reference is dropped.
pub(crate) struct BundleWatch {
    state: watch::Receiver<State>,
    _stop: DropGuard,
}

impl TrustBundles {
    pub(crate) fn new(api: Api<ClusterTrustBundle>, stop: CancellationToken, tasks: TaskTracker) -> Self {
        Self {
            api,
            stop,
            tasks,
            held: Mutex::default(),
        }
    }

    /// Returns the watch, starting it if necessary.
    pub(crate) fn hold(&self) -> Arc<BundleWatch> {
        let mut held = self.held.lock();
        if let Some(running) = held.upgrade() {
            return running;
        }
        let (sender, state) = watch::channel(Err("timed out waiting for the condition".to_owned()));
        let stop = self.stop.child_token();
        let following = stop.clone().run_until_cancelled_owned(follow(self.api.clone(), sender));
        task::isolated("ClusterTrustBundle watch", following).spawn_tracked(&self.tasks);
        let running = Arc::new(BundleWatch {
            state,
            _stop: stop.drop_guard(),
        });
        *held = Arc::downgrade(&running);
        running
    }
}

impl BundleWatch {
    /// Returns the bundles. Waits for the initial sync.
    ///
    /// # Errors
    /// The initial sync timed out.
    pub(crate) async fn get(&self) -> Result<Arc<Bundles>, VolumeError> {
        let mut state = self.state.clone();
        // After a timeout, the state holds the reason.
        let _ = timeout(SYNC_TIMEOUT, state.wait_for(Result::is_ok)).await;
        let current = self.state.borrow().clone();
        current.map_err(|cause| VolumeError::Timeout(format!("failed to sync ClusterTrustBundles: {cause}")))
    }

    /// Waits until a projection selects a bundle.
    pub(crate) async fn exists(&self, projection: &ClusterTrustBundleProjection) {
        let mut state = self.state.clone();
        let has_one = |state: &State| state.as_ref().is_ok_and(|all| !all.select(projection).is_empty());
        let _ = state.wait_for(has_one).await;
    }

    /// Returns a future that resolves at the next change.
    pub(crate) fn change(&self) -> Change {
        change(self.state.clone())
    }
}

async fn follow(api: Api<ClusterTrustBundle>, state: watch::Sender<State>) {
    // A consistent list, because a pod must not start with some of a signer's anchors missing.
    let mut events = api.watch(Watch::all().paged().uncached());
    loop {
        let event = events.next().await;
        state.send_if_modified(|state| {
            let is_synced = state.is_ok();
            let mut bundles = std::mem::replace(state, Err(String::new())).unwrap_or_default();
            let applied = event.apply_to(&mut Arc::make_mut(&mut bundles).0);
            *state = match &applied {
                Err(error) if !is_synced => Err(error.to_string()),
                _ => Ok(bundles),
            };
            applied.is_ok()
        });
    }
}

impl Bundles {
    /// Returns a projection's file: the distinct anchors of its bundles, in an order that means nothing.
    ///
    /// # Errors
    /// It selects no bundle, and is not optional.
    pub(crate) fn anchors(&self, projection: &ClusterTrustBundleProjection) -> Result<String, VolumeError> {
        let selected = self.select(projection);
        if selected.is_empty() && projection.optional != Some(true) {
            return Err(VolumeError::Api(match &projection.name {
                Some(name) => format!("clustertrustbundle {name:?} not found"),
                None => "combination of signerName and labelSelector matched zero ClusterTrustBundles".to_owned(),
            }));
        }
        let anchors = selected
            .iter()
            .flat_map(|bundle| pem::certificates(&bundle.spec.trust_bundle));
        Ok(BTreeSet::from_iter(anchors).into_iter().collect())
    }

    fn select(&self, projection: &ClusterTrustBundleProjection) -> Vec<&Arc<ClusterTrustBundle>> {
        if let Some(name) = &projection.name {
            return Vec::from_iter(self.0.get(&Key::new("", name)));
        }
        // A missing selector matches nothing, and an empty one everything.
        let selector = label_selector!(projection.label_selector.as_ref());
        let of_signer = self
            .0
            .values()
            .filter(|bundle| bundle.spec.signer_name == projection.signer_name);
        Vec::from_iter(of_signer.filter(|bundle| selector.selects(bundle.metadata.labels.as_ref())))
    }
}
