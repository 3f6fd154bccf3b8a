//! Start of the task that finishes `engenho restore --kit`.

use std::sync::Arc;

use engenho_apiserver::Identity;
use engenho_host::runtime::Runtime;
use engenho_member::api::{ApiRouter, MeshApi};
use engenho_points::RecoveryPoints;
use engenho_restore_kit::Restorer;
use engenho_volume_backup::Host;

use super::backup_host::BackupHost;
use super::{Context, ControlPlane, Pods};

/// Starts it before the endpoint, so that the downloads overlap with the key rotation of the restore.
pub(crate) fn start(cx: &Context<'_>, control_plane: &ControlPlane, pods: &Pods, points: Arc<RecoveryPoints>) {
    let local = Arc::clone(&control_plane.local);
    let router = ApiRouter::new(Arc::clone(&local), Arc::new(MeshApi::new(cx.member.clone())));
    let host = BackupHost {
        member: cx.member.clone(),
        kubelet: Arc::clone(&cx.kubelet),
    };
    let schedule = cx.config.volume_backups.schedule.as_ref();
    let settings = Arc::clone(&cx.settings);
    let restorer = Restorer {
        member: cx.member.clone(),
        name: cx.name.to_owned(),
        data_dir: cx.data_dir.path().to_owned(),
        local,
        client: Arc::new(router).client(Identity {
            user: "system:engenho:restore".into(),
            groups: vec!["system:masters".into()],
            ..Identity::default()
        }),
        images: Arc::clone(&pods.images),
        points,
        inventory: engenho_pods::volume_inventory(&cx.paths),
        runs_pods: cx.config.runtime != Runtime::None,
        backup_interval: schedule.and_then(|schedule| schedule.interval),
        epoch: Box::new(move || host.epoch()),
        store_destination: Box::new(move |kit| Box::pin(Arc::clone(&settings).store_destination(kit))),
        gates: pods.restore.clone(),
    };
    cx.supervise("restore", restorer.run(Arc::clone(&cx.findings)));
}
