//! The member's side of `engenho upgrade kubernetes`: the list of changes, the snapshot and the block.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow};
use engenho_admin::kubernetes::{KubernetesRequest, KubernetesStatus, KubernetesUpgrade, ObjectChange};
use engenho_admin::snapshot::SnapshotSaver;
use engenho_apimachinery::json::text;
use engenho_apimachinery::storage_key;
use engenho_apiserver::{ApiServer, Status};
use engenho_catalog::Catalog;
use engenho_features::Features;
use engenho_member::announce::NodeAnnouncement;
use engenho_member::api::{LocalApi, member_name};
use engenho_member::kubernetes;
use engenho_member::settings::{ClusterSettings, parse_version};
use foundation::failure::refused;
use futures_util::future::BoxFuture;
use revoada::Member;
use serde_json::Value;

use crate::impact;
pub use crate::impact::{is_unreported, stops_pods};

/// Maximum number of listed changes to objects. Further ones are only counted.
const LISTED_MAX: usize = 1000;

/// Returns the cluster's version and settings, or `None` if this build does not serve them.
pub fn status(member: &Member) -> Option<KubernetesStatus> {
    let settings = ClusterSettings::of(&member.membership_view()).ok()?;
    Some(KubernetesStatus {
        version: settings.features.version().to_string(),
        feature_gates: settings
            .gates
            .iter()
            .map(|(gate, enabled)| (gate.to_string(), enabled))
            .collect(),
        cluster_domain: settings.domain,
        service_account_issuer: settings.issuer,
        pending: kubernetes::pending(member),
    })
}

/// Like [`status`], but a live member is also pending while its Node in the local replica shows another version.
pub fn status_with_nodes(member: &Member, local: &LocalApi) -> Option<KubernetesStatus> {
    let mut status = status(member)?;
    let Some(server) = local.server() else {
        return Some(status);
    };
    let (view, peers) = (member.membership_view(), member.watch_peer_states().borrow().clone());
    for (id, admitted) in view.chain().admitted() {
        if peers.get(id).is_some_and(|peer| peer.liveness.is_alive())
            && let Ok(Some(node)) = server
                .loopback()
                .get(&storage_key::cluster_scoped(storage_key::NODES, &admitted.name))
            && shows_other_version(&node, &status.version)
        {
            status.pending.push(admitted.name.clone());
        }
    }
    status.pending.sort();
    status.pending.dedup();
    Some(status)
}

fn shows_other_version(node: &Value, version: &str) -> bool {
    let shown = text(&node["status"]["nodeInfo"]["kubeletVersion"]);
    shown.contains("+engenho") && !shown.starts_with(&format!("v{version}."))
}

/// Refuses if another member is the only voter. It has a quorum by itself, so it would not follow a restore of `own`.
fn require_restorable(own: &str, voters: &[String]) -> Result<()> {
    match voters {
        [voter] if voter.as_str() != own => Err(refused(format!(
            "{voter} is the only voter, and would not follow a restore of a snapshot from {own}: run the command on {voter}"
        ))),
        _ => Ok(()),
    }
}

/// Lists the changes. Unless it is a dry run, then saves a snapshot and raises the version.
pub fn upgrade<'a>(
    member: &'a Member,
    local: &'a LocalApi,
    snapshots: &'a dyn SnapshotSaver,
    request: KubernetesRequest,
) -> BoxFuture<'a, Result<KubernetesUpgrade>> {
    Box::pin(async move {
        let version = parse_version(&request.version).map_err(|error| refused(error.to_string()))?;
        let [old, new] = kubernetes::check(member, version).await?;
        let mut report = KubernetesUpgrade {
            from: old.features.version().to_string(),
            to: version.to_string(),
            dry_run: request.dry_run,
            ..KubernetesUpgrade::default()
        };
        if old == new {
            return Ok(report);
        }
        let Some(server) = local.server() else {
            return Err(refused(
                "this member has no replica: run the command on a voter or standby",
            ));
        };
        report.changes = impact::on_cluster(&old, &new);
        let scanning = tokio::task::spawn_blocking(move || scan(&server, old.features, new.features));
        (report.objects, report.objects_omitted) = scanning.await??;
        report.objects = [static_pods(member, old.features, new.features), report.objects].concat();
        report.objects_omitted += report.objects.len().saturating_sub(LISTED_MAX);
        report.objects.truncate(LISTED_MAX);
        if !request.dry_run {
            let voters = Vec::from_iter(
                member
                    .membership_view()
                    .chain()
                    .voters()
                    .map(|id| member_name(member, &id)),
            );
            require_restorable(&member_name(member, &member.id()), &voters)?;
            let saved = snapshots.save_before_upgrade().await;
            let saved = saved.context("failed to save a snapshot first")?;
            report.snapshot = saved.map(|path| path.display().to_string());
            let reason = format!(
                "raised by {} at {}",
                engenho_admin::caller(),
                member_name(member, &member.id())
            );
            kubernetes::raise(member, version, reason).await?;
        }
        Ok(report)
    })
}

/// Returns the changes for static pods, according to each member's last announcement.
fn static_pods(member: &Member, old: Features, new: Features) -> Vec<ObjectChange> {
    let (view, peers) = (member.membership_view(), member.watch_peer_states().borrow().clone());
    let mut changes = Vec::new();
    for (id, admitted) in view.chain().admitted() {
        if let Some(kubelet) = peers
            .get(id)
            .and_then(|peer| NodeAnnouncement::of(&peer.announcement).agent)
        {
            changes.extend(impact::on_static_pods(old, new, &admitted.name, kubelet));
        }
    }
    changes
}

/// Returns the changes for the stored objects of built-in kinds, and the number of those that are not listed. Templates
/// whose pods are refused come first. Blocks.
fn scan(server: &ApiServer, old: Features, new: Features) -> Result<(Vec<ObjectChange>, usize)> {
    let (loopback, mut scanned) = (server.loopback(), BTreeSet::new());
    let (mut templates, mut others, mut omitted) = (Vec::new(), Vec::new(), 0);
    for resource in Catalog::for_features(old).resources() {
        let prefix = resource.storage_prefix();
        let is_stored_form =
            resource.is_stored() && resource.storage_group_version() == (&*resource.group, &*resource.version);
        // A message could quote a Secret's data. Events are many, and nobody creates them again.
        if !is_stored_form || matches!(&*resource.plural, "secrets" | "events") || !scanned.insert(prefix.clone()) {
            continue;
        }
        let unreadable = |status: Status| anyhow!("failed to read the stored {}: {status}", resource.plural);
        for object in loopback.list(&prefix).map_err(unreadable)? {
            let object = object.map_err(unreadable)?;
            for message in impact::on_object(old, new, resource, &object) {
                let listed = match message.starts_with(impact::PODS_REFUSED) {
                    true => &mut templates,
                    false => &mut others,
                };
                if listed.len() == LISTED_MAX {
                    omitted += 1;
                    continue;
                }
                listed.push(ObjectChange {
                    kind: resource.kind.to_string(),
                    namespace: text(&object["metadata"]["namespace"]).to_owned(),
                    name: text(&object["metadata"]["name"]).to_owned(),
                    message,
                });
            }
        }
    }
    templates.append(&mut others);
    Ok((templates, omitted))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn node_with_the_old_version_is_pending() {
        for (shown, expected) in [
            ("v1.34.5+engenho0.2.0", true),
            ("v1.36.3+engenho0.2.0", false),
            ("", false),
        ] {
            let node = json!({"status": {"nodeInfo": {"kubeletVersion": shown}}});
            assert_eq!(shows_other_version(&node, "1.36"), expected, "{shown}");
        }
    }

    #[test]
    fn only_voter_must_save_the_snapshot() {
        let voters = ["n1", "n2", "n3"].map(String::from);
        require_restorable("n1", &voters[..1]).unwrap();
        require_restorable("n4", &voters).unwrap();
        let error = require_restorable("n2", &voters[..1]).unwrap_err();
        assert!(error.to_string().contains("run the command on n1"), "{error}");
    }
}
