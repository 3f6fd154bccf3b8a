//! State shared by all `Volumes` handles.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use engenho_client::Client;
use foundation::sync::KeyedMutex;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::csi::Csi;
use crate::files::{Origin, PodCertificates, SourceCaches, TrustBundles};
use crate::layout::Layout;
use crate::local_path::records::Records;
use crate::options::{VolumeEvent, VolumesSetup};
use crate::pod::PodSlot;
use crate::tokens::Tokens;
use crate::watch_manager::WatchManager;

/// Shared state of the volume manager.
pub(crate) struct Inner {
    pub layout: Layout,
    pub client: Client,
    pub origins: SourceCaches,
    pub csi: Csi,
    /// Serialises logins and logouts, by IQN.
    pub iscsi_targets: KeyedMutex<String>,
    pub local_paths: Records,
    pub events: mpsc::Sender<VolumeEvent>,
    pods: Mutex<HashMap<String, Arc<PodSlot>>>,
    /// Stops all tasks.
    pub stop: CancellationToken,
    pub tasks: TaskTracker,
    _end: DropGuard,
    /// Weak self-reference for tasks that must end with the last handle.
    pub this: Weak<Self>,
}

impl Inner {
    pub(crate) fn new(options: VolumesSetup, layout: Layout) -> Arc<Self> {
        let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
        let client = options.client;
        let tokens = Arc::new(Tokens::new(client.clone()));
        let origin = Origin {
            client: client.clone(),
            kubernetes: options.kubernetes,
            node_name: options.node_name.clone(),
            events: options.events.clone(),
        };
        let origins = SourceCaches {
            client: client.clone(),
            config_maps: WatchManager::new(client.clone(), stop.clone(), tasks.clone()),
            secrets: WatchManager::new(client.clone(), stop.clone(), tasks.clone()),
            tokens: tokens.clone(),
            trust_bundles: TrustBundles::new(client.gated(options.kubernetes, ""), stop.clone(), tasks.clone()),
            certificates: PodCertificates::new(origin, stop.clone(), tasks.clone()),
            allocatable: options.allocatable,
        };
        let drivers = WatchManager::new(client.clone(), stop.clone(), tasks.clone());
        Arc::new_cyclic(|this| Self {
            csi: Csi::new(
                layout.clone(),
                client.clone(),
                options.node_name,
                drivers,
                tokens,
                options.events.clone(),
            ),
            iscsi_targets: KeyedMutex::default(),
            local_paths: Records::new(&layout),
            layout,
            client,
            origins,
            events: options.events,
            pods: Mutex::default(),
            _end: stop.clone().drop_guard(),
            stop,
            tasks,
            this: this.clone(),
        })
    }

    /// Returns a pod's entry, creating an empty one if necessary.
    pub(crate) fn pod(&self, uid: &str) -> Arc<PodSlot> {
        let mut pods = self.pods.lock();
        let slot = pods.entry(uid.to_owned());
        slot.or_insert_with(|| Arc::new(PodSlot::new(&self.stop))).clone()
    }

    /// Returns a pod's entry if there is one.
    pub(crate) fn known_pod(&self, uid: &str) -> Option<Arc<PodSlot>> {
        self.pods.lock().get(uid).cloned()
    }

    pub(crate) fn forget_pod(&self, uid: &str) {
        self.pods.lock().remove(uid);
        self.origins.tokens.forget(uid);
    }

    /// Sends an Event for a pod, and logs it if it is a warning.
    pub(crate) fn record_event(&self, event: VolumeEvent) {
        event.record(&self.events);
    }
}
