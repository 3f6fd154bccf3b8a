//! What all handles share.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use kube::Client;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::csi::Csi;
use crate::files::Origins;
use crate::layout::Layout;
use crate::options::{VolumeEvent, VolumesOptions};
use crate::pod::PodSlot;
use crate::reclaim::LocalPaths;
use crate::tokens::Tokens;
use crate::watched::Watched;

/// The volumes of all pods.
pub(crate) struct Inner {
    pub layout: Layout,
    pub client: Client,
    pub origins: Origins,
    pub csi: Csi,
    pub local_paths: LocalPaths,
    events: mpsc::Sender<VolumeEvent>,
    pods: Mutex<HashMap<String, Arc<PodSlot>>>,
    /// Ends all tasks.
    pub stop: CancellationToken,
    pub tasks: TaskTracker,
    _end: DropGuard,
    /// For tasks that are to end with the last handle.
    pub this: Weak<Self>,
}

impl Inner {
    pub fn new(options: VolumesOptions, layout: Layout) -> Arc<Self> {
        let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
        let client = options.client;
        let tokens = Arc::new(Tokens::new(client.clone()));
        let origins = Origins {
            config_maps: Watched::new(client.clone(), stop.clone(), tasks.clone()),
            secrets: Watched::new(client.clone(), stop.clone(), tasks.clone()),
            tokens: tokens.clone(),
            allocatable: options.allocatable,
        };
        let drivers = Watched::new(client.clone(), stop.clone(), tasks.clone());
        Arc::new_cyclic(|this| Self {
            csi: Csi::new(layout.clone(), client.clone(), options.node_name, drivers, tokens),
            local_paths: LocalPaths::new(&layout),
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

    /// What is known of a pod; nothing at first.
    pub fn pod(&self, uid: &str) -> Arc<PodSlot> {
        let mut pods = self.pods.lock();
        let slot = pods.entry(uid.to_owned());
        slot.or_insert_with(|| Arc::new(PodSlot::new(&self.stop))).clone()
    }

    /// The same, but only if it was set up here.
    pub fn known_pod(&self, uid: &str) -> Option<Arc<PodSlot>> {
        self.pods.lock().get(uid).cloned()
    }

    pub fn forget_pod(&self, uid: &str) {
        self.pods.lock().remove(uid);
        self.origins.tokens.forget(uid);
    }

    /// Tells the users of a pod something.
    pub fn tell(&self, event: VolumeEvent) {
        let pod = event.pod.metadata.name.clone();
        if event.is_warning {
            tracing::warn!(pod, reason = event.reason, "{}", event.message);
        }
        if self.events.try_send(event).is_err() {
            tracing::debug!(pod, "nobody takes events of volumes");
        }
    }
}
