//! Start of the service of recovery points.

use std::path::PathBuf;
use std::sync::Arc;

use engenho_apiserver::Identity;
use engenho_member::api::{ApiRouter, MeshApi};
use engenho_points::{PointSetup, RecoveryPoints};
use engenho_volume_backup::cluster::CONTROLLER;

use super::backup_host::BackupHost;
use super::{Context, ControlPlane, Maintenance, Pods};
use crate::run::calls::MeshCallHandler;

/// Starts the service. The leader's scheduler of volume backups gives it its rounds.
pub(crate) fn start(
    cx: &Context<'_>,
    control_plane: &ControlPlane,
    pods: &Pods,
    maintenance: &Maintenance,
    calls: &MeshCallHandler,
) -> Arc<RecoveryPoints> {
    let mesh = Arc::new(MeshApi::new(cx.member.clone()));
    let router = Arc::new(ApiRouter::new(Arc::clone(&control_plane.local), mesh));
    let (user, group) = CONTROLLER;
    let credentials_file = cx.settings.started.effective.values("s3-credentials-file").first();
    let points = Arc::new(RecoveryPoints::new(PointSetup {
        member: cx.member.clone(),
        name: cx.name.to_owned(),
        data_dir: cx.data_dir.path().to_owned(),
        config: cx.config.volume_backups.clone(),
        credentials_file: credentials_file.map(PathBuf::from),
        stores: Arc::clone(&cx.stores),
        snapshots: Arc::clone(&maintenance.snapshots),
        images: Arc::clone(&pods.images),
        host: Arc::new(BackupHost {
            member: cx.member.clone(),
            kubelet: Arc::clone(&cx.kubelet),
        }),
        api: router.client(Identity {
            user: user.into(),
            groups: vec![group.into()],
            ..Identity::default()
        }),
    }));
    calls.points.get_or_init(|| Arc::clone(&points));
    let checked = Arc::downgrade(&points);
    (cx.findings).add_check(move || checked.upgrade().map_or_else(Vec::new, |points| points.findings()));
    points
}
