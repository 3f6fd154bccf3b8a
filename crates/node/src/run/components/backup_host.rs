//! The kubelet and the membership, as volume backups use them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use engenho_apiserver::Identity;
use engenho_apiserver::extension::Extensions;
use engenho_member::api::member_name;
use engenho_pods::KubeletSlot;
use engenho_volume_backup::cluster::{CONTROLLER, GetsCredentials};
use engenho_volume_backup::relay::Relay;
use engenho_volume_backup::{Epoch, Host};
use futures_util::future::BoxFuture;
use revoada::Member;
use revoada_core::{Class, MemberId, format};

use super::Endpoint;
use crate::run::calls::{MeshCallHandler, RelayBackup};

fn control_members(member: &Member) -> Vec<(MemberId, String)> {
    let view = member.membership_view();
    let ids = view.members().into_iter();
    let controls = ids.filter(|id| view.chain().class(id) == Some(Class::Control));
    controls.map(|id| (id, member_name(member, &id))).collect()
}

/// Below that level, a member may run a release without the relay.
pub(super) fn gets_credentials(member: Member) -> GetsCredentials {
    Box::new(move |name| {
        !format::has_custody(member.level()) || control_members(&member).iter().any(|(_, control)| control == name)
    })
}

/// Adds the queries of `engenho restore` for backups and kept data.
pub(super) fn install_sources(cx: &super::Context<'_>, extensions: &mut Extensions) {
    let config = cx.config.volume_backups.clone();
    let member = cx.member.clone();
    let is_enabled = move || format::has_custody(member.level());
    engenho_volume_backup::cluster::install_sources(extensions, config, cx.member.cluster().to_string(), is_enabled);
}

/// Starts relaying the backups of nodes. It needs no kubelet, and is called only while this member is a control member.
pub(crate) fn start_backup_relay(cx: &super::Context<'_>, calls: &MeshCallHandler, endpoint: &Endpoint) {
    let (user, group) = CONTROLLER;
    let client = Arc::clone(&endpoint.router).client(Identity {
        user: user.into(),
        groups: vec![group.into()],
        ..Identity::default()
    });
    let host = Arc::new(BackupHost {
        member: cx.member.clone(),
        kubelet: Arc::clone(&cx.kubelet),
    });
    let cluster = cx.member.cluster().to_string();
    let config = cx.config.volume_backups.clone();
    let relay = Arc::new(Relay::new(
        cluster,
        cx.name.to_owned(),
        cx.data_dir.path(),
        config,
        client,
        host,
    ));
    let _ = calls.backup_relay.set(Arc::clone(&relay));
    cx.supervise("backup relay", Box::pin(relay.expire_sessions()));
}

pub(super) struct BackupHost {
    pub member: Member,
    pub kubelet: Arc<KubeletSlot>,
}

impl Host for BackupHost {
    fn epoch(&self) -> Epoch {
        let view = self.member.membership_view();
        let recovery = view.last_recovery().map(|block| block.hash().to_string());
        Epoch {
            number: view.version().epoch,
            recovery: recovery.unwrap_or_default(),
        }
    }

    fn has_old_leader(&self) -> bool {
        if format::has_custody(self.member.level()) {
            return false;
        }
        let leader = self.member.status().leader;
        let peers = self.member.watch_peer_states();
        let peers = peers.borrow();
        let leader = leader.and_then(|leader| peers.get(&leader));
        leader.is_some_and(|leader| !leader.heartbeat.levels.contains(format::CUSTODY))
    }

    fn has_kubelet(&self) -> bool {
        self.kubelet.get().is_some()
    }

    fn freezers(&self, pod_uid: &str) -> anyhow::Result<Vec<PathBuf>> {
        let handles = self.kubelet.get().context("the kubelet is not running")?;
        let freezers = handles.kubelet.pod_freezers(pod_uid);
        freezers.context("the cgroup controller freezer is not mounted")
    }

    fn excuse_probes(&self, pod_uid: &str, time: Duration) {
        if let Some(handles) = self.kubelet.get() {
            handles.kubelet.excuse_probes(pod_uid, time);
        }
    }

    fn relays(&self) -> Vec<(MemberId, String)> {
        let mut relays = control_members(&self.member);
        relays.retain(|(id, _)| *id != self.member.id());
        relays
    }

    fn call_relay(&self, relay: MemberId, payload: Bytes, deadline: Duration) -> BoxFuture<'_, anyhow::Result<Bytes>> {
        Box::pin(async move {
            let reply = self.member.request(relay, &RelayBackup(payload), deadline).await?;
            Ok(reply.into())
        })
    }
}
