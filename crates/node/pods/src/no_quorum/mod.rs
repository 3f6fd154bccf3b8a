//! Readiness of endpoints without a quorum.
//!
//! No pod status can be written then, so EndpointSlices keep the readiness from before, such as that of a shutdown.
//! Each member asks the kubelets that it reaches, and corrects the slices for its Service proxy, DNS and gateway.

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_client::{Client, Watch, WatchEvent};
use engenho_dns::SliceAmendment;
use engenho_member::announce::NodeAnnouncement;
use engenho_member::api::{ApiRouter, member_name};
use foundation::finding::{Finding, Findings};
use futures_util::future::{BoxFuture, join_all};
use k8s_openapi::api::core::v1::Service;
use parking_lot::Mutex;
use revoada::calls::{CallTable, Callers, Deferred, Empty, Json};
use revoada::{Member, mesh_call};
use revoada_core::MemberId;
use tokio::sync::watch;
use tokio::time::Instant;

use self::plan::{Observed, ObservedPod, Report, key};
use crate::KubeletSlot;
use crate::claims::plan::is_finished;

/// Returns the readiness of a member's pods.
#[derive(Default)]
struct GetReadiness;

mesh_call!(GetReadiness as Empty => Report as Json<REPORT_BYTES_MAX>, "pods.readiness", Callers::All);

const INTERVAL: Duration = Duration::from_secs(1);
/// Time without a quorum after which the corrections begin.
const BEGIN_AFTER: Duration = Duration::from_secs(3);
/// Time with a quorum after which they end. A kubelet retries a status within 25 s.
const END_AFTER: Duration = Duration::from_secs(30);
/// Number of members that are asked in each interval, so that the calls do not grow with the square of the members.
const ASKED_MAX: usize = 4;
const CALL_DEADLINE: Duration = Duration::from_secs(1);
const REPORT_BYTES_MAX: usize = 1 << 20;

/// The state that outlives a restart of the kubelet.
#[derive(Default)]
pub(crate) struct State {
    pub amendment: watch::Sender<SliceAmendment>,
    /// UIDs of the pods that got a new IP without a quorum.
    pub unrecorded: Mutex<BTreeSet<String>>,
}

/// Returns whether this member misses a majority of the voters.
pub(crate) fn lacks_quorum(member: &Member) -> bool {
    2 * member.missing_voters().len() >= member.membership_view().config().voters.len()
}

/// Adds the handler with which other members ask for the readiness of this one's pods.
pub fn register_calls(table: &mut CallTable, slot: &Deferred<KubeletSlot>) {
    table.add_deferred(slot, |slot, _, _: GetReadiness| async move { Ok(own_report(&slot)) });
}

fn own_report(slot: &KubeletSlot) -> Report {
    let mut views = slot.get().map(|handles| handles.kubelet.pods()).unwrap_or_default();
    // Of two pods with one name, the newer one counts.
    views.sort_by_cached_key(|view| view.pod.metadata.creation_timestamp.clone());
    Report::from_iter(views.iter().filter_map(|view| {
        let name = key(view.pod.metadata.namespace.as_ref(), view.pod.metadata.name.as_ref());
        Some((name, ObservedPod::new(&view.pod, view.sandbox.is_some())?))
    }))
}

/// Publishes [`KubeletSlot::slice_amendment`] during each loss of the quorum. Never returns.
pub fn observe_readiness(
    member: Member,
    router: Arc<ApiRouter>,
    slot: Arc<KubeletSlot>,
    findings: Arc<Findings>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        loop {
            lasts(&member, BEGIN_AFTER, lacks_quorum).await;
            let client = Arc::clone(&router).client(crate::client::network());
            let always_ready = watch::Sender::new(None);
            tokio::select! {
                () = follow_services(client.in_group(slot.watches()), &always_ready) => {}
                () = hurry_watches(&member, &router, &slot) => {}
                () = observe(&member, &slot, &findings, &always_ready) => {}
                () = lasts(&member, END_AFTER, |member| !lacks_quorum(member)) => {}
            }
            slot.no_quorum
                .amendment
                .send_if_modified(|amendment| amendment.take().is_some());
            slot.no_quorum.unrecorded.lock().clear();
        }
    })
}

/// Waits until a condition has held for this long.
async fn lasts(member: &Member, time: Duration, holds: impl Fn(&Member) -> bool) {
    let mut since = Instant::now();
    while since.elapsed() < time {
        member.tick(INTERVAL).await;
        if !holds(member) {
            since = Instant::now();
        }
    }
}

/// Ends the backoff of this member's watches whenever a replica becomes reachable. Never returns.
async fn hurry_watches(member: &Member, router: &ApiRouter, slot: &KubeletSlot) {
    let mut was_open = router.is_open();
    loop {
        member.tick(INTERVAL).await;
        let is_open = router.is_open();
        if is_open && !was_open {
            slot.watches().restart();
        }
        was_open = is_open;
    }
}

/// Tracks the Services with `publishNotReadyAddresses`. Never returns.
async fn follow_services(client: Client, always_ready: &watch::Sender<Option<BTreeSet<String>>>) {
    let name = |service: &Service| key(service.metadata.namespace.as_ref(), service.metadata.name.as_ref());
    let publishes = |service: &Service| service.spec.as_ref().and_then(|spec| spec.publish_not_ready_addresses);
    let (mut events, mut names) = (client.all::<Service>().watch(Watch::all().uncached()), BTreeSet::new());
    loop {
        match events.next().await {
            WatchEvent::Listed(list) => {
                let services = list.objects().filter(|service| publishes(service) == Some(true));
                names = services.map(|service| name(&service)).collect();
            }
            WatchEvent::Applied(service) if publishes(&service) == Some(true) => _ = names.insert(name(&service)),
            WatchEvent::Applied(service) | WatchEvent::Deleted(service) => _ = names.remove(&name(&service)),
            WatchEvent::Failed(_) => continue,
        }
        always_ready.send_replace(Some(names.clone()));
    }
}

/// Collects the reports, and publishes each change. Never returns.
async fn observe(
    member: &Member,
    slot: &KubeletSlot,
    findings: &Findings,
    always_ready: &watch::Sender<Option<BTreeSet<String>>>,
) {
    let (mut of_peers, mut published) = (BTreeMap::<MemberId, Report>::new(), None);
    let mut turn = 0;
    loop {
        let peers = live_nodes(member);
        of_peers.retain(|peer, _| peers.contains(peer));
        turn = turn.min(peers.len()) % peers.len().max(1);
        let asked = peers.iter().skip(turn).take(ASKED_MAX);
        for (peer, report) in join_all(asked.map(|peer| async { (*peer, ask(member, *peer).await) })).await {
            // A member that misses one call keeps its last report while it is alive.
            of_peers.extend(report.map(|report| (peer, report)));
        }
        turn += ASKED_MAX;
        let all = of_peers.clone().into_iter().chain([(member.id(), own_report(slot))]);
        let observed = always_ready.borrow().clone().map(|always_ready| Observed {
            reports: all.map(|(id, report)| (member_name(member, &id), report)).collect(),
            always_ready,
        });
        if observed != published
            && let Some(observed) = observed
        {
            published = Some(observed.clone());
            let amendment: SliceAmendment = Some(Arc::new(move |slice| observed.amend(slice)));
            slot.no_quorum.amendment.send_replace(amendment);
        }
        let unserved = lacks_quorum(member).then(|| unserved(slot));
        findings.set("pods without a quorum", unserved.unwrap_or_default());
        member.tick(INTERVAL).await;
    }
}

/// Returns the other live members that run a kubelet.
fn live_nodes(member: &Member) -> Vec<MemberId> {
    let peers = member.watch_peer_states().borrow().clone();
    let nodes = peers.iter().filter(|(id, peer)| {
        **id != member.id() && peer.liveness.is_alive() && NodeAnnouncement::of(&peer.announcement).agent.is_some()
    });
    nodes.map(|(id, _)| *id).collect()
}

/// Returns a member's report.
async fn ask(member: &Member, peer: MemberId) -> Option<Report> {
    member.request(peer, &GetReadiness, CALL_DEADLINE).await.ok()
}

/// Returns the warnings about the pods of this machine that get no traffic.
fn unserved(slot: &KubeletSlot) -> Vec<Finding> {
    let (mut unready, mut moved) = (Vec::new(), Vec::new());
    let views = slot.get().map(|handles| handles.kubelet.pods()).unwrap_or_default();
    let unrecorded = slot.no_quorum.unrecorded.lock();
    for view in views.iter().filter(|view| !is_finished(&view.pod)) {
        let metadata = &view.pod.metadata;
        let name = key(metadata.namespace.as_ref(), metadata.name.as_ref());
        if ObservedPod::new(&view.pod, view.sandbox.is_some()).is_none_or(|pod| pod.ready_at.is_empty()) {
            unready.push(name);
        } else if metadata.uid.as_ref().is_some_and(|uid| unrecorded.contains(uid)) {
            moved.push(name);
        }
    }
    let findings = [
        plan::warning("are not ready", &unready),
        plan::warning("have new IPs, which Services do not lead to", &moved),
    ];
    let finding = |message: String| Finding::notice("PodsUnserved", message, "");
    findings.into_iter().flatten().map(finding).collect()
}
