//! What the parts of the agent share.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use engenho_cri::Runtime;
use engenho_mounts::Volumes;
use engenho_podspec::{IdRange, NodeSettings};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::cgroups::Cgroups;
use crate::collect::SeenImages;
use crate::devices::Devices;
use crate::dra::Dra;
use crate::events::Recorder;
use crate::images::Images;
use crate::known::Known;
use crate::metrics::Metrics;
use crate::mirrors::Mirrors;
use crate::node::NodeFacts;
use crate::objects::Objects;
use crate::options::Tuning;
use crate::probes;
use crate::stats::Gatherer;
use crate::statuses::Statuses;
use crate::table::Table;

/// All that workers of pods need.
pub(crate) struct Shared {
    pub client: kube::Client,
    pub runtime: Arc<dyn Runtime>,
    /// As the runtime calls itself; ids of containers are told with it. Set before any pod is looked at.
    pub runtime_name: OnceLock<String>,
    pub settings: parking_lot::RwLock<Arc<NodeSettings>>,
    pub dir: PathBuf,
    pub log_links: Option<PathBuf>,
    pub tuning: Tuning,
    pub volumes: Volumes,
    pub objects: Objects,
    pub images: Images,
    pub recorder: Recorder,
    pub probes: Arc<probes::Context>,
    pub table: Table,
    pub statuses: Statuses,
    pub mirrors: Arc<Mirrors>,
    pub known: Known,
    pub cgroups: Cgroups,
    pub metrics: Arc<Metrics>,
    pub gatherer: Gatherer,
    pub seen_images: SeenImages,
    pub facts: watch::Sender<Arc<NodeFacts>>,
    /// User namespaces of pods by uid.
    pub ids: Mutex<BTreeMap<String, IdRange>>,
    pub devices: Arc<Devices>,
    pub dra: Arc<Dra>,
    /// A pod gave something back.
    pub room: Notify,
    /// The groups that pods are in have to be written.
    pub tiers: Notify,
    /// The machine goes down: no pod is taken any more.
    pub going_down: CancellationToken,
    pub stop: CancellationToken,
    pub tasks: TaskTracker,
}

impl Shared {
    /// The node.
    pub fn settings(&self) -> Arc<NodeSettings> {
        Arc::clone(&self.settings.read())
    }

    /// Name of the Node.
    pub fn node_name(&self) -> String {
        self.settings().name.clone()
    }

    /// The runtime's name for itself.
    pub fn runtime_name(&self) -> &str {
        self.runtime_name.get().map_or("", String::as_str)
    }

    /// The directory of a pod, below which are its volumes.
    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.dir.join("pods").join(uid)
    }

    /// Where a pod is reached from this machine.
    pub fn address(&self, pod: &Pod) -> Option<IpAddr> {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let view = self.table.get(uid)?;
        let own = view.pod.status.as_ref().and_then(|status| status.pod_ip.as_ref());
        let is_host = pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true));
        let of_node = || self.settings().addresses.first().copied();
        let own = own.and_then(|ip| ip.parse().ok());
        own.or_else(|| if is_host { of_node() } else { None })
    }

    /// Ids for a pod that wants a user namespace of its own, the same as long as it lives.
    pub fn ids_of(&self, pod: &Pod) -> Option<IdRange> {
        let is_wanted = pod.spec.as_ref().is_some_and(|spec| spec.host_users == Some(false));
        if !is_wanted {
            return None;
        }
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        let mut ids = self.ids.lock();
        if let Some(range) = ids.get(&uid) {
            return Some(*range);
        }
        let taken: Vec<IdRange> = ids.values().copied().collect();
        let range = IdRange::free(&taken)?;
        ids.insert(uid, range);
        Some(range)
    }
}
