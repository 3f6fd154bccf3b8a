//! False health reports of a node that otherwise runs the real member.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use foundation::task;
use revoada::Member;
use revoada_core::MemberId;
use revoada_core::health::{Cause, FaultyPath, Finding, PathFault, PathLayer, Report};
use revoada_mesh::Mesh;

use super::gossip::{FAR, ack, set_value, signed};
use crate::world::host::Host;
use crate::world::mesh::SimMesh;

const KEY: &str = "announcement";

/// Starts the task that sends the reports once the plan says so. Does nothing on other machines than nodes.
pub(crate) fn lie_about_health(host: &Arc<Host>, member: &Member, mesh: &Arc<SimMesh>) {
    if host.plan.node {
        let (stop, lying) = (member.stop_token(), run(host.clone(), member.clone(), mesh.clone()));
        member.run(task::isolated("false health reports", async move {
            stop.run_until_cancelled(lying).await;
        }));
    }
}

async fn run(host: Arc<Host>, member: Member, mesh: Arc<SimMesh>) {
    // The real member continues from a forged version, so each round must overtake it.
    for version in (1..).map(|round| round * FAR) {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if !host.health.lies.load(Ordering::Relaxed) {
            continue;
        }
        let (view, key) = (member.membership_view(), host.key());
        let members = view.members();
        for subject in &members {
            // No other member restarts in such a plan, so each is in its first generation.
            let json = false_announcement(&member, subject, &members);
            let value = signed(&key, view.chain().cluster(), 1, KEY, &json);
            let message = ack(&set_value(*subject, 1, KEY, &value, version));
            for peer in members.iter().filter(|peer| **peer != member.id()) {
                // A lost message is sent again in the next round.
                let _ = mesh.gossip_send(*peer, message.clone().into()).await;
            }
        }
    }
}

/// Returns the announcement of `subject` with every finding, and with all paths down.
fn false_announcement(member: &Member, subject: &MemberId, members: &[MemberId]) -> String {
    let (mut report, down) = (Report::default(), FaultyPath::new(PathFault::Down, PathLayer::Vxlan));
    report.findings = Cause::ALL.iter().map(|cause| Finding::new(*cause, "")).collect();
    report.paths = members.iter().map(|id| (*id, down)).collect();
    let peer_states = member.watch_peer_states().borrow().clone();
    let announcement = peer_states.get(subject).map(|state| state.announcement.clone());
    let mut json = serde_json::json!(announcement.unwrap_or_default());
    json["health"] = serde_json::json!(report);
    json.to_string()
}
