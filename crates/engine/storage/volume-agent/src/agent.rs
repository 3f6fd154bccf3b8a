//! The agent's shared state, its tasks and its metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;
use engenho_client::Key;
use engenho_datapath::{Client, Device, Info, Statistics, Status};
use engenho_volume_api::{ClaimRef, Volume};
use foundation::finding::Findings;
use foundation::sync::KeyedMutex;
use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{
    Directories, KubeletShare, Space, closing, csi, disk, objects, offer, release, shutdown_unit, supervisor, worker,
};

/// The agent's view of the member and its kubelet.
#[async_trait::async_trait]
pub trait Host: Send + Sync {
    /// Returns the address at which peers reach this node.
    fn address(&self) -> Option<IpAddr>;
    /// Returns this node's address in the pod network, if NAT makes peers use that instead. `published` is the address
    /// that they use now.
    fn overlay_address(&self, _published: Option<IpAddr>) -> Option<IpAddr> {
        None
    }
    /// Returns the Node, as the kubelet last saw it.
    fn node(&self) -> Option<Arc<Node>>;
    /// Begins to restart the pods that have the volume mounted, and returns their number.
    async fn restart_pods(&self, volume: &str) -> Result<usize>;
    /// Returns the kubelet's part of the disk of the volumes, or `None` while the kubelet is not running.
    async fn kubelet_share(&self) -> Option<KubeletShare> {
        None
    }
    /// Removes unused container images of `bytes` from that disk.
    async fn remove_images(&self, _bytes: u64) {}
    /// Returns whether a shutdown has stopped all pods that have the volume mounted.
    async fn has_stopped_pods(&self, _volume: &str) -> bool {
        false
    }
    /// Returns whether another node is alive, and has announced that it is shutting down.
    fn is_shutting_down(&self, _node: &str) -> bool {
        false
    }
}

/// The agent's dependencies.
pub struct AgentSetup {
    /// Name of the Node.
    pub node: String,
    /// A client with the node's identity.
    pub client: engenho_client::Client,
    /// The client of the data path.
    pub data_path: Client,
    /// The data path's directories.
    pub directories: Directories,
    /// The data path's preferred TCP port.
    pub port: u16,
    /// Root directory of the kubelet.
    pub kubelet_dir: PathBuf,
    /// The member.
    pub host: Arc<dyn Host>,
    /// The registry of findings.
    pub findings: Arc<Findings>,
    /// True if the pods and the data path end with the member, as in a container.
    pub is_container: bool,
}

impl AgentSetup {
    /// Returns a setup with the usual data path and port, whose findings nobody reads.
    pub fn new(
        client: engenho_client::Client,
        node: String,
        directories: Directories,
        kubelet_dir: PathBuf,
        host: Arc<dyn Host>,
    ) -> Self {
        Self {
            node,
            client,
            data_path: directories.client(),
            directories,
            port: crate::PORT,
            kubelet_dir,
            host,
            findings: Arc::default(),
            is_container: false,
        }
    }
}

/// Runs the volumes of one node.
pub struct Agent {
    pub(crate) options: AgentSetup,
    /// All Volumes; `None` until they are first listed.
    pub(crate) volumes: watch::Sender<Option<BTreeMap<Key, Arc<Volume>>>>,
    /// The data path's status; `None` while it does not answer.
    pub(crate) status: watch::Sender<Option<Status>>,
    /// The identity of the last data path that answered.
    pub(crate) info: watch::Sender<Option<Info>>,
    pub(crate) port: Mutex<Option<u16>>,
    pub(crate) space: Mutex<Option<Space>>,
    /// Whether the disk of the images is in its place; `None` until the first check.
    pub(crate) has_disk: watch::Sender<Option<bool>>,
    /// Held while a volume is trimmed.
    pub(crate) trimming: tokio::sync::Mutex<()>,
    /// Serialises the operations on a volume's device and mounts.
    pub(crate) locks: KeyedMutex<String>,
    /// Unstaged volumes whose devices are still to be closed.
    pub(crate) closing: watch::Sender<BTreeSet<String>>,
    /// Cancelled when the host shuts down. Nothing is staged or started afterwards.
    pub(crate) shutdown: CancellationToken,
}

/// The metrics of a node that has volumes.
#[derive(Debug, Clone)]
pub struct Metrics {
    /// Whether the data path answers.
    pub is_up: bool,
    /// The disk that holds the images.
    pub space: Option<Space>,
    /// The volumes that are placed on this node or attached to it.
    pub volumes: Vec<VolumeMetrics>,
}

/// The metrics of one volume.
#[derive(Debug, Clone)]
pub struct VolumeMetrics {
    /// Name of the Volume.
    pub name: String,
    /// Its last claim.
    pub claim: ClaimRef,
    /// Desired number of replicas.
    pub replicas_desired: u8,
    /// Number of replicas that have every flushed write.
    pub replicas_in_sync: usize,
    /// False in the state `Unavailable`.
    pub is_available: bool,
    /// Whether this node's device fails all I/O.
    pub is_device_failed: bool,
    /// The counters of this node's data path.
    pub statistics: Statistics,
}

impl Agent {
    /// Creates an agent that serves nothing until it [runs](Self::run). Call it before the kubelet starts, because it
    /// removes a killed agent's socket.
    pub fn new(options: AgentSetup) -> Arc<Self> {
        csi::remove_stale_socket(&options);
        let closing = closing::load(&options.directories.run);
        Arc::new(Self {
            options,
            volumes: watch::Sender::default(),
            status: watch::Sender::default(),
            info: watch::Sender::default(),
            port: Mutex::default(),
            space: Mutex::default(),
            has_disk: watch::Sender::default(),
            trimming: tokio::sync::Mutex::default(),
            locks: KeyedMutex::default(),
            closing: watch::Sender::new(closing),
            shutdown: CancellationToken::new(),
        })
    }

    /// Returns the TCP port of replication, while this node has volumes.
    pub fn port(&self) -> Option<u16> {
        *self.port.lock()
    }

    /// Runs until the future is dropped. The data path and the mounts stay.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::join!(
                Box::pin(objects::watch(&self)),
                Box::pin(supervisor::run(&self)),
                Box::pin(supervisor::remember_devices(&self)),
                Box::pin(worker::dispatch(&self)),
                Box::pin(offer::run(&self)),
                Box::pin(csi::serve(&self)),
                Box::pin(disk::run(&self)),
                Box::pin(shutdown_unit::run(&self)),
                Box::pin(release::show_notice(&self)),
            );
        })
    }

    /// Unmounts all volumes and stops the data path. It waits up to five minutes for volumes that are still being
    /// written. Call it when the host shuts down, after the pods have stopped, and keep the agent running meanwhile.
    pub fn shut_down(&self) -> BoxFuture<'_, ()> {
        let pods_stopped = CancellationToken::new();
        pods_stopped.cancel();
        Box::pin(release::shut_down(self, None, pods_stopped))
    }

    /// Like [`Self::shut_down`], for a node that is about to be killed, such as a container. Call it at the stop
    /// signal, with which `period` begins. A volume is released once its own pods have stopped, or at `pods_stopped`.
    ///
    /// Volumes that stall past the end of `period` are cut off. Until then, the replicas here serve the nodes that
    /// shut down at the same time.
    pub fn shut_down_within(&self, period: Range<Instant>, pods_stopped: CancellationToken) -> BoxFuture<'_, ()> {
        Box::pin(release::shut_down(self, Some(period), pods_stopped))
    }

    /// Logs a warning if a shutdown of the host would not release the open volumes. Call it when only the member stops.
    pub fn warn_before_stop(&self) {
        let status = self.status.borrow();
        let mut volumes = status.iter().flat_map(|status| status.volumes.values());
        if volumes.any(|volume| volume.device.is_some()) && shutdown_unit::is_missing(&self.options.directories) {
            tracing::warn!(
                "volumes stay mounted; start the member again before a shutdown, or they can lose unflushed writes"
            );
        }
    }

    /// Returns the metrics, or `None` if this node has no volumes.
    pub fn metrics(&self) -> Option<Metrics> {
        let (status, own) = (self.status.borrow().clone(), self.own_volumes());
        let of = |volume: &Arc<Volume>| {
            let local = status.as_ref().and_then(|status| status.volumes.get(volume.name()));
            VolumeMetrics {
                name: volume.name().to_owned(),
                claim: volume.spec.claim.clone().unwrap_or_default(),
                replicas_desired: volume.spec.replicas,
                replicas_in_sync: volume.in_sync_nodes().len(),
                is_available: volume.status.state != "Unavailable",
                is_device_failed: local
                    .and_then(|local| local.device.as_ref())
                    .is_some_and(|device| device.failed),
                statistics: local.map(|local| local.statistics).unwrap_or_default(),
            }
        };
        let live = own.iter().filter(|volume| volume.metadata.deletion_timestamp.is_none());
        (status.is_some() || !own.is_empty()).then(|| Metrics {
            is_up: status.is_some(),
            space: *self.space.lock(),
            volumes: live.map(of).collect(),
        })
    }

    /// Returns the Volumes that concern this node.
    pub(crate) fn own_volumes(&self) -> Vec<Arc<Volume>> {
        let volumes = self.volumes.borrow();
        let all = volumes.iter().flat_map(BTreeMap::values);
        all.filter(|volume| volume.concerns(&self.options.node))
            .cloned()
            .collect()
    }

    /// Asks the data path for a volume's open device.
    pub(crate) async fn device(&self, name: &str) -> Result<Option<Device>> {
        match self.options.data_path.watch(0).await {
            Ok(mut status) => Ok(status.volumes.remove(name).and_then(|volume| volume.device)),
            Err(error) if error.is_absent() && !self.options.directories.has_assignments() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}
