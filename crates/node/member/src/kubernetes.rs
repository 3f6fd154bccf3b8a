//! Upgrade of the cluster's Kubernetes version: the members' support for it, its block, and their progress.

use std::time::Duration;

use engenho_features::KubernetesVersion;
use engenho_host::announce::{KubernetesReport, NodeAnnouncement};
use futures_util::future::BoxFuture;
use revoada::{AdminError, Announcement, Member, PeerStates};

use crate::settings::{ClusterSettings, minor_version};

/// Time for a member that has just joined or restarted to appear in gossip.
const GOSSIP_WAIT: Duration = Duration::from_secs(3);

/// Maximum time that a kubelet waits for the API servers to change their version.
const API_SERVERS_WAIT: Duration = Duration::from_secs(10);

/// Returns this build's announcement while it runs the minor version `running`.
pub fn report(running: u32) -> KubernetesReport {
    KubernetesReport {
        supported: KubernetesVersion::SERVED
            .iter()
            .map(|version| version.minor())
            .collect(),
        running,
    }
}

/// Returns the reason why a member with this last announcement prevents an upgrade, if it does.
fn obstacle(name: &str, announcement: Option<&Announcement>, version: KubernetesVersion) -> Option<String> {
    let Some(announcement) = announcement.filter(|announcement| !announcement.version.is_empty()) else {
        return Some(format!(
            "{name} does not answer: start it, or run `engenho expel {name}` if it is gone, \
             with --disk-is-safe if its disk is destroyed or still yours"
        ));
    };
    let report = NodeAnnouncement::of(announcement).kubernetes.unwrap_or_default();
    (!report.supported.contains(&version.minor())).then(|| {
        format!(
            "{name} runs a build of engenho {} that does not serve it: install this version there first",
            announcement.version
        )
    })
}

/// Checks that the cluster can be upgraded to `version`, and returns its settings before and after. Changes nothing.
pub async fn check(member: &Member, version: KubernetesVersion) -> Result<[ClusterSettings; 2], AdminError> {
    let refused = |error: anyhow::Error| AdminError::Refused(error.to_string());
    let view = member.membership_view();
    let old = ClusterSettings::of(&view).map_err(refused)?;
    let new = old.upgraded(version).map_err(refused)?;
    if old == new {
        return Ok([old, new]);
    }
    let first_obstacle = |peers: &PeerStates| {
        let mut others = view.chain().admitted().iter().filter(|(id, _)| **id != member.id());
        others.find_map(|(id, other)| obstacle(&other.name, peers.get(id).map(|peer| &peer.announcement), version))
    };
    let mut peers = member.watch_peer_states();
    let _ = tokio::time::timeout(GOSSIP_WAIT, peers.wait_for(|peers| first_obstacle(peers).is_none())).await;
    let found = match view.state().rollout().is_some_and(|rollout| rollout.end.is_none()) {
        true => Some("an upgrade of the binaries is in progress: see `engenho upgrade status`".to_owned()),
        false => first_obstacle(&peers.borrow()),
    };
    match found {
        Some(reason) => Err(AdminError::Refused(format!(
            "Kubernetes cannot be upgraded to {version}, because {reason}"
        ))),
        None => Ok([old, new]),
    }
}

/// Raises the cluster's version. Does nothing if the cluster has that version.
pub fn raise(member: &Member, version: KubernetesVersion, reason: String) -> BoxFuture<'_, Result<(), AdminError>> {
    Box::pin(async move {
        let [old, new] = check(member, version).await?;
        if old == new {
            return Ok(());
        }
        member
            .raise_application(new.encode(Some(old.features.version())), reason)
            .await
    })
}

/// Completes once the cluster's minor version is not `minor`. A restore can also lower it.
pub async fn changed_from(member: &Member, minor: u32) {
    let mut views = member.watch_membership_view();
    // The member holds the sender, so this cannot fail.
    let _ = views.wait_for(|view| minor_version(view) != minor).await;
}

/// Waits for a bounded time until the live replicas serve the cluster's version. An older API server would drop the
/// fields that a newer kubelet writes.
pub async fn wait_for_api_servers(member: &Member) {
    let (minor, mut peers) = (minor_version(&member.membership_view()), member.watch_peer_states());
    let all_serve = peers.wait_for(|peers| {
        peers
            .values()
            .filter(|peer| peer.liveness.is_alive() && peer.heartbeat.replica)
            .filter_map(|peer| NodeAnnouncement::of(&peer.announcement).kubernetes)
            .all(|report| report.running == minor)
    });
    let _ = tokio::time::timeout(API_SERVERS_WAIT, all_serve).await;
}

/// Returns the names of the live members whose API server or kubelet does not run the cluster's version yet.
pub fn pending(member: &Member) -> Vec<String> {
    let (view, peers) = (member.membership_view(), member.watch_peer_states().borrow().clone());
    let (minor, mut names) = (minor_version(&view), Vec::new());
    for (id, admitted) in view.chain().admitted() {
        let Some(peer) = peers.get(id).filter(|peer| peer.liveness.is_alive()) else {
            continue;
        };
        let extra = NodeAnnouncement::of(&peer.announcement);
        let running = [
            extra.kubernetes.map(|report| report.running),
            extra.agent.and_then(|kubelet| kubelet.kubernetes),
        ];
        if running.into_iter().flatten().any(|running| running != minor) {
            names.push(admitted.name.clone());
        }
    }
    names.sort();
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_and_old_members_prevent_an_upgrade() {
        let of = |version: &str, extra: &str| {
            let announcement = Announcement {
                version: version.to_owned(),
                extra: extra.to_owned(),
                ..Announcement::default()
            };
            obstacle("n2", Some(&announcement), KubernetesVersion::V1_36)
        };
        assert!(of("", "").unwrap().contains("n2 does not answer"));
        for extra in ["{}", r#"{"kubernetes":{"supported":[34,37]}}"#] {
            assert!(of("0.2.0", extra).unwrap().contains("does not serve it"));
        }
        assert_eq!(of("0.2.0", r#"{"kubernetes":{"supported":[34,36]}}"#), None);
    }
}
