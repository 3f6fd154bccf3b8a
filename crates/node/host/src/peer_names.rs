//! Peers' host names from `--advertise`, which are resolved while a peer is unreachable.
//!
//! A member with a new address normally dials its peers. It cannot if they are behind NAT, so they must look it up.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use foundation::versioned::Format;
use futures_util::future::{BoxFuture, join_all};
use revoada::quic::QuicJoinDialer;
use revoada::{JoinDialer, Member};
use revoada_core::MemberId;
use serde::{Deserialize, Serialize};

/// File in the data directory. It exists only once a peer has announced a name.
pub const FILE: &str = "peer-names.json";

const FORMAT: Format = Format { version: 1 };
const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct PeerNames {
    members: BTreeMap<MemberId, Vec<String>>,
}

/// Keeps the peers' names in `path`, and gives the mesh the addresses of those that are not alive. Never returns.
pub fn follow(member: Member, path: PathBuf) -> BoxFuture<'static, ()> {
    let stored = FORMAT.read(&path).unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to read the peers' host names; ignoring them");
        None
    });
    let mut saved: PeerNames = stored.unwrap_or_default();
    Box::pin(async move {
        let mut names = saved.clone();
        let (mut announced, mut states) = (member.watch_mesh_names(), member.watch_peer_states());
        loop {
            let (peer_states, membership) = (states.borrow_and_update().clone(), member.membership_view());
            let is_alive = |id: &MemberId| peer_states.get(id).is_some_and(|state| state.liveness.is_alive());
            // Gossip forgets a dead member, whose names are the ones that matter.
            names.members.retain(|id, _| !is_alive(id));
            names.members.extend(announced.borrow_and_update().clone());
            names
                .members
                .retain(|id, _| *id != member.id() && membership.chain().member(id).is_some());
            if names != saved {
                let (path, content) = (path.clone(), names.clone());
                match tokio::task::spawn_blocking(move || FORMAT.write(&path, &content)).await {
                    Ok(Err(error)) => tracing::warn!(%error, "failed to save the peers' host names"),
                    _ => saved = names.clone(),
                }
            }
            let missing = names.members.iter().filter(|(id, _)| !is_alive(id));
            let lookups = Vec::from_iter(missing.map(|(id, names)| look_up(&member, *id, names)));
            if lookups.is_empty() && names == saved {
                // The member holds both senders, so neither fails.
                tokio::select! {
                    _ = announced.changed() => {}
                    _ = states.changed(), if !names.members.is_empty() => {}
                }
            } else {
                join_all(lookups).await;
                member.tick(INTERVAL).await;
            }
        }
    })
}

async fn look_up(member: &Member, peer: MemberId, names: &[String]) {
    for name in names {
        match QuicJoinDialer.resolve(name).await {
            Ok(addresses) => member.mesh().update_addresses(peer, addresses),
            Err(error) => tracing::debug!(peer = %peer.short(), %error, "failed to resolve a peer's host name"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_read_and_written_unchanged() {
        let id = "07".repeat(32);
        FORMAT.assert_fixture::<PeerNames>(&format!(
            r#"{{"version":1,"members":{{"{id}":["home.example:7443"]}}}}"#
        ));
    }
}
