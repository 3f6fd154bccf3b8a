//! The image store, the kubelet and volume backups.

use std::sync::Arc;

use engenho_host::runtime::Runtime;
use engenho_images::{ImageService, ImageServiceOptions};
use engenho_peers::Socket;
use engenho_pods::{EncryptionSetting, KubeletDeps, KubeletSlot, PortDeps};
use engenho_settings::overlay::Loaded;
use engenho_volume_backup::{BackupSetup, VolumeBackups};
use foundation::finding::Finding;
use revoada_mesh::QuicMesh;
use rustls::server::ResolvesServerCert;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::{Context, Credentials, Endpoint};

/// The node's side of a member.
pub(crate) struct Pods {
    /// Runs on every member, with or without a container runtime.
    pub images: Arc<ImageService>,
    /// The backup state of this member's volumes.
    pub volume_backups: Arc<VolumeBackups>,
    /// They hold the controllers and the kubelet back after `engenho restore --kit`.
    pub restore: engenho_restore_kit::Gates,
}

impl Pods {
    /// Starts the image store. The kubelet needs the API endpoint and starts later, with [`Self::start_kubelet`].
    pub(crate) fn start(cx: &Context<'_>, socket: Option<Socket>, threads: Handle) -> Self {
        let kubelet = Arc::clone(&cx.kubelet);
        let options = ImageServiceOptions {
            config: cx.config.content.clone(),
            runtime: cx.config.runtime.clone(),
            paths: cx.paths.clone(),
            socket,
            threads,
            running_runtime: Box::new(move || kubelet.get().map(|parts| parts.runtime)),
            announcer: Arc::clone(&cx.host.announcer),
        };
        let images = ImageService::start(&cx.member, options);
        let ignored = engenho_admin_service::ignored_labels(&cx.member, &cx.config.labels);
        cx.findings.set("labels", ignored);
        let volume_backups = Arc::new(VolumeBackups::new(cx.data_dir.path(), cx.config.volume_backups.clone()));
        Self {
            images,
            volume_backups,
            restore: engenho_restore_kit::Gates::of(cx.data_dir.path()),
        }
    }

    /// Starts keeping Services and host ports off the members' ports, unless this member runs no pods.
    pub(crate) fn reserve_ports(cx: &Context<'_>, mesh: &Arc<QuicMesh>) {
        let config = cx.config;
        if config.runtime == Runtime::None || cx.is_witness {
            return;
        }
        let deps = PortDeps {
            member: cx.member.clone(),
            mesh: Arc::clone(mesh),
            announcer: Arc::clone(&cx.host.announcer),
            findings: Arc::clone(&cx.findings),
            slot: Arc::clone(&cx.kubelet),
            listeners: config.metrics.into_iter().chain(config.etcd.address).collect(),
            kubelet_dir: cx.paths.kubelet.clone(),
        };
        cx.supervise("reserved ports", engenho_pods::reserve_ports(deps));
    }

    /// Starts measuring the network paths to the other members. A member without pods does so too.
    pub(crate) fn probe_paths(cx: &Context<'_>) {
        let probing = engenho_pods::probe_paths(cx.member.clone(), Arc::clone(&cx.kubelet));
        cx.supervise("path probe log", probing);
    }

    /// Starts the kubelet with its runtime and pod network, unless this member has no container runtime.
    pub(crate) fn start_kubelet(&self, cx: &Context<'_>, credentials: &Credentials, endpoint: &Endpoint) {
        self.images.read_workloads_from(&endpoint.router);
        let config = cx.config;
        if config.runtime == Runtime::None {
            if let Some(why) = config.no_pods {
                cx.progress.step(&format!("this member runs no pods: {why}"));
            }
            let guard = engenho_pods::guard_uninstallers(
                cx.paths.clone(),
                Arc::clone(&cx.kubelet),
                Arc::clone(&cx.findings),
                cx.ending.clone(),
            );
            cx.member.supervise("uninstaller guard", guard);
            return;
        }
        cx.kubelet.set_container(crate::container::is_main_process());
        cx.kubelet.set_encryption(config.network.encryption);
        let following = follow_encryption(cx.settings.loaded.subscribe(), Arc::clone(&cx.kubelet));
        cx.supervise("pod encryption setting", Box::pin(following));
        let deps = KubeletDeps {
            member: cx.member.clone(),
            router: Arc::clone(&endpoint.router),
            name: cx.name.to_owned(),
            announcer: Arc::clone(&cx.host.announcer),
            host_changes: cx.host.changes(),
            renewals: Arc::clone(&credentials.certificates),
            findings: Arc::clone(&cx.findings),
            runtime: config.runtime.clone(),
            network: config.network.clone(),
            kubelet: Arc::clone(&config.kubelet),
            paths: cx.paths.clone(),
            content: Arc::clone(&self.images),
            info: Arc::clone(&endpoint.serving.info),
            revocations: endpoint.revocations.clone(),
            certificates: Arc::clone(&endpoint.serving.certificate) as Arc<dyn ResolvesServerCert>,
            slot: Arc::clone(&cx.kubelet),
        };
        match engenho_pods::run_volume_agent(deps.clone(), !config.without_volumes) {
            Ok(agent) => cx.supervise("volume agent", agent),
            Err(error) => tracing::error!(%error, "failed to start the volume agent"),
        }
        if let Err(error) = self.start_volume_backups(cx, &deps) {
            let message = format!("failed to start volume backups: {error:#}");
            cx.findings.set(
                "volume backups",
                [Finding::warning(
                    "BackupsOff",
                    message,
                    "fix the cause, and restart the member",
                )],
            );
        }
        cx.supervise(
            "kubelet marker",
            engenho_pods::kubelet_marker::keep(cx.paths.kubelet.clone()),
        );
        let (released, ending) = (self.restore.kubelet.clone(), cx.ending.clone());
        cx.member.supervise("kubelet", async move {
            if ending.run_until_cancelled(released.cancelled()).await.is_some() {
                Box::pin(engenho_pods::run(deps, ending)).await;
            }
        });
    }

    fn start_volume_backups(&self, cx: &Context<'_>, deps: &KubeletDeps) -> anyhow::Result<()> {
        let (client, reader) = engenho_pods::clients(deps)?;
        let cluster = cx.member.cluster().to_string();
        let inventory = engenho_pods::volume_inventory(&cx.paths);
        let host = Arc::new(super::backup_host::BackupHost {
            member: cx.member.clone(),
            kubelet: Arc::clone(&cx.kubelet),
        });
        let mut node = BackupSetup::new(client, reader, cluster, cx.name.to_owned(), inventory, host);
        node.findings = Arc::clone(&cx.findings);
        let kubelet = Arc::clone(&cx.kubelet);
        let runtime = move || kubelet.get().map(|parts| parts.runtime);
        let running = Arc::clone(&self.volume_backups).run(node, runtime, cx.ending.clone());
        cx.member.supervise("volume backups", running);
        Ok(())
    }
}

/// Applies changes of `pod-encryption` at once. Members that differ cannot reach each other's pods, so they must not
/// wait for their turns to restart.
async fn follow_encryption(mut loaded: watch::Receiver<Loaded>, kubelet: Arc<KubeletSlot>) {
    const KEY: &str = "pod-encryption";
    loop {
        let Loaded { overlay, own, .. } = loaded.borrow_and_update().clone();
        let values = match overlay.get(KEY, &own) {
            Some(stored) => &stored.values[..],
            None if overlay.is_complete => &[],
            None => own.values(KEY),
        };
        kubelet.set_encryption(match values.first().map(String::as_str) {
            None => EncryptionSetting::Unset,
            Some("off") => EncryptionSetting::Off,
            Some(_) => EncryptionSetting::On,
        });
        if loaded.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}
