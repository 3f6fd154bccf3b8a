//! Startup of the volume agent. It is independent of the kubelet's restarts, because other nodes' pods use this node's
//! replicas.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_cni::WIREGUARD_INTERFACE;
use engenho_host::addresses;
use engenho_kubelet::{VolumeImage, VolumeStore};
use engenho_mounts::local_path::Inventory;
use engenho_replica_store::Store;
use engenho_volume_agent::{Agent, AgentSetup, DRIVER, Directories, Host, KubeletShare};
use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::Node;

use crate::{KubeletDeps, RETRY, clients, ranges};

/// Interval at which the first start checks for the kubelet.
const POLL: Duration = Duration::from_secs(1);

#[async_trait::async_trait]
impl Host for KubeletDeps {
    fn address(&self) -> Option<IpAddr> {
        self.announcer.extra().ips.first().copied()
    }

    fn overlay_address(&self, published: Option<IpAddr>) -> Option<IpAddr> {
        let is_separated = self.slot.is_separated();
        if !self.is_encrypted() || is_separated == Some(false) {
            return None;
        }
        let pods = ranges(&self.info.pod_cidr);
        let kept = published.filter(|published| pods.iter().any(|pods| pods.contains(published)));
        let (is_ipv6, gateways) = (self.address()?.is_ipv6(), addresses::of_interface(WIREGUARD_INTERFACE));
        let gateway = gateways.into_iter().find(|gateway| gateway.is_ipv6() == is_ipv6);
        // A restart must not change the address, because peers would drop their links.
        is_separated.and(gateway).or(kept)
    }

    fn node(&self) -> Option<Arc<Node>> {
        self.slot.get()?.kubelet.node().borrow().clone()
    }

    async fn restart_pods(&self, volume: &str) -> Result<usize> {
        let kubelet = self.slot.get().context("the kubelet is not running")?.kubelet;
        let pods = kubelet.pods_with_volume(DRIVER, volume).await?;
        for uid in &pods {
            kubelet.remount(uid, DRIVER);
        }
        Ok(pods.len())
    }

    async fn kubelet_share(&self) -> Option<KubeletShare> {
        let found = self.slot.get()?.kubelet.volume_disk_share().await;
        Some(KubeletShare {
            threshold_bytes: found.threshold_bytes,
            unused_image_bytes: found.unused_image_bytes,
        })
    }

    async fn remove_images(&self, bytes: u64) {
        if let Some(handles) = self.slot.get() {
            handles.kubelet.make_room_for_volumes(bytes).await;
        }
    }

    async fn has_stopped_pods(&self, volume: &str) -> bool {
        let Some(kubelet) = self.slot.get().map(|handles| handles.kubelet) else {
            return false;
        };
        let pods = kubelet.pods_with_volume(DRIVER, volume).await;
        pods.is_ok_and(|pods| pods.iter().all(|uid| kubelet.has_stopped(uid)))
    }

    fn is_shutting_down(&self, node: &str) -> bool {
        crate::node_shutdown::is_announced(&self.member, node)
    }
}

/// This node's volumes, as the kubelet sees them. It works before the agent runs.
pub(crate) struct LocalStore(Directories, Inventory);

impl LocalStore {
    pub(crate) fn of(deps: &KubeletDeps) -> Self {
        Self(Directories::of(&deps.paths), crate::volume_inventory(&deps.paths))
    }
}

#[async_trait::async_trait]
impl VolumeStore for LocalStore {
    fn directory(&self) -> PathBuf {
        self.0.store.clone()
    }

    async fn used_bytes(&self) -> u64 {
        self.0.used_bytes().await
    }

    fn images(&self) -> Vec<VolumeImage> {
        let account = Store::new(&self.0.store).account();
        let volumes = account.map(|account| account.volumes).unwrap_or_default();
        Vec::from_iter(volumes.iter().map(|usage| VolumeImage {
            promised_bytes: if self.1.is_kept(&usage.volume) {
                0
            } else {
                usage.size_bytes
            },
            used_bytes: usage.data_bytes,
        }))
    }

    async fn reclaim(&self, bytes: u64) -> bool {
        let reclaimed = self.0.client().reclaim(bytes).await;
        reclaimed.unwrap_or_else(|error| {
            tracing::debug!(%error, "failed to reclaim the space of snapshots");
            false
        })
    }

    async fn has_failed_device(&self, pod_uid: &str) -> Result<bool, String> {
        let has_failed = self.0.has_failed_device(pod_uid).await;
        has_failed.map_err(|error| format!("{error:#}"))
    }
}

/// Returns the task that runs this node's volumes. A node that already has some serves them at once, even if it is not
/// `is_enabled`.
///
/// # Errors
/// The API client cannot be created.
pub fn run_volume_agent(deps: KubeletDeps, is_enabled: bool) -> Result<BoxFuture<'static, ()>> {
    let directories = Directories::of(&deps.paths);
    let has_volumes = directories.has_assignments();
    let (client, _) = clients(&deps)?;
    let host = Arc::new(deps.clone());
    let mut setup = AgentSetup::new(client, deps.name.clone(), directories, deps.paths.kubelet.clone(), host);
    setup.findings = Arc::clone(&deps.findings);
    setup.is_container = deps.slot.is_container();
    let agent = Agent::new(setup);
    Ok(Box::pin(async move {
        if !has_volumes {
            if !is_enabled {
                std::future::pending::<()>().await;
            }
            while deps.node().is_none() {
                deps.member.tick(POLL).await;
            }
        }
        // The kubelet reports it if another member owns this host's ports.
        while deps.slot.claim().is_err() {
            tokio::time::sleep(RETRY).await;
        }
        deps.slot.set_volume_agent(&agent);
        agent.run().await;
    }))
}
