//! Leader-only tasks: runs the controllers for one Raft term at a time, and supplies them with the members' Node data.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engenho_control::{
    Authority, AuthorityError, Capacity, ClusterHealth, ControlDeps, Controllers, KubeletHealth, Machine, MemberInfo,
    Members, NodeReport, NodeTaint, NodeVersions, PortUser, Settings, UsedPort,
};
use engenho_features::Features;
use engenho_store::StoreClient;
use foundation::task;
use parking_lot::Mutex;
use revoada::{Member, PeerState};
use revoada_core::view::Liveness;
use revoada_core::{MemberId, Role};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::announce::NodeAnnouncement;
use super::api::{LocalApi, Stores};
use super::clock::JumpDetector;
use super::keys::{ClusterInfo, KeyStore};
use super::settings::served;
use super::{Holds, hold};

/// Interval at which a leader checks whether its local API server has started.
const PAUSE: Duration = Duration::from_millis(100);

/// Interval between checks of an unreachable member's node monitor grace period.
const GRACE_CHECK: Duration = Duration::from_millis(250);

/// Interval between checks for a jump of the wall clock.
const CLOCK_CHECK: Duration = Duration::from_secs(2);

/// Schedules are planned again if the wall clock jumps by more than this.
const CLOCK_STEP_MAX: Duration = Duration::from_secs(1);

/// Timeout for the controllers of a term to stop.
const STOP_DEADLINE: Duration = Duration::from_secs(2);

/// Starts the controllers when this member becomes the leader, and stops them when it loses leadership.
pub(crate) async fn run(
    member: Member,
    local: Arc<LocalApi>,
    stores: Arc<Stores>,
    key_store: Arc<KeyStore>,
    settings: Settings,
    holds: Option<Holds>,
    dead_machines: watch::Receiver<BTreeSet<MemberId>>,
    stop: CancellationToken,
) {
    if let Some(holds) = &holds
        && stop.run_until_cancelled(holds.released.cancelled()).await.is_none()
    {
        return;
    }
    let held = holds.map(|holds| holds.during_import);
    let (mut leadership, mut keys) = (member.watch_leadership(), key_store.info());
    loop {
        let term = *leadership.borrow_and_update();
        // Wait for the current keys: controllers would treat objects that they cannot decrypt as deleted.
        let is_readable = |info: &Arc<ClusterInfo>| {
            member
                .membership_view()
                .state()
                .rotations()
                .is_readable_at(&info.version())
        };
        let info = keys.borrow_and_update().clone().filter(is_readable);
        if let (Some(term), Some(api), Some(store), Some(info)) = (term, local.server(), stores.current(), info)
            // A new leader may not have applied the beginning or the finish of an import yet.
            && (held.is_none() || matches!(stop.run_until_cancelled(api.storage().linearize()).await, Some(Ok(()))))
        {
            let is_held = hold::is_held(&api);
            let served_features = Some(api.options().features);
            let mut features = local.features.subscribe();
            let ending = stop.child_token();
            let tasks = TaskTracker::new();
            let grace = settings.node_monitor_grace_period;
            let facts = Arc::new(MemberNodes::new(member.clone(), grace, dead_machines.clone()));
            let (nodes, until) = (Arc::clone(&facts), ending.clone());
            let follow = move || Arc::clone(&nodes).follow(until.clone());
            task::restarting("member Node data", ending.clone(), follow).spawn_tracked(&tasks);
            let deps = ControlDeps {
                api: api.clone().into(),
                store: StoreClient::new(store, member.consensus()),
                members: facts,
                clock: member.clock(),
                root_ca_pem: info.authority_certificate_pem.as_str().into(),
                front_proxy_ca_pem: key_store
                    .keys()
                    .and_then(|opened| opened.front_proxy_bundle())
                    .map(Into::into),
                pod_cidr: info.pod_cidr.as_str().into(),
                term,
            };
            let running = match held.as_ref().filter(|_| is_held) {
                Some(held) => Controllers::start_held(deps, &settings, held, ending.clone(), &tasks),
                None => {
                    let signer = Arc::new(Signer(Arc::clone(&key_store)));
                    Controllers::start(deps, &settings, signer, ending.clone(), &tasks)
                }
            };
            let hold_changed = async {
                match held {
                    Some(_) => hold::changed_from(&api, is_held).await,
                    None => std::future::pending().await,
                }
            };
            local.set_controllers(Some(running.clone()));
            tokio::select! {
                () = follow_clock(&member, &running) => {}
                _ = leadership.wait_for(|now| *now != Some(term)) => {}
                // Restart the controllers with the new trust bundles.
                _ = keys.changed() => {}
                // Restart them on the API server of a new Kubernetes version.
                _ = features.wait_for(|now| *now != served_features) => {}
                _ = ending.run_until_cancelled(hold_changed) => {}
            }
            local.set_controllers(None);
            if ending.is_cancelled() && !stop.is_cancelled() {
                return member.report_panic("controllers");
            }
            ending.cancel();
            tasks.close();
            if tokio::time::timeout(STOP_DEADLINE, tasks.wait()).await.is_err() {
                tracing::warn!(
                    term,
                    "timed out waiting for controllers to stop; writes from their term are rejected"
                );
            }
        }
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(PAUSE), if term.is_some() => {}
            () = stop.cancelled() => return,
        }
    }
}

/// Tells the controllers of each jump of the wall clock. Never returns.
async fn follow_clock(member: &Member, controllers: &Controllers) {
    let mut detector = JumpDetector::default();
    loop {
        if detector.jump(member.clock().unix_ms()) > CLOCK_STEP_MAX {
            controllers.clock_jumped();
        }
        member.tick(CLOCK_CHECK).await;
    }
}

/// Signs CertificateSigningRequests with the cluster CA.
struct Signer(Arc<KeyStore>);

impl Authority for Signer {
    fn certificate(&self) -> Option<Vec<u8>> {
        self.0.keys().map(|opened| opened.authority.certificate().to_vec())
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, AuthorityError> {
        let reason = |reason: String| AuthorityError { reason };
        let opened = self
            .0
            .keys()
            .ok_or_else(|| reason("this member does not have the CA key".to_owned()))?;
        opened
            .authority
            .sign_message(message)
            .map_err(|error| reason(error.to_string()))
    }
}

/// Node data of all members, derived from the replicated state and gossip.
struct MemberNodes {
    member: Member,
    grace: Duration,
    nodes: Mutex<Vec<MemberInfo>>,
    ports: Mutex<Vec<UsedPort>>,
    health: Mutex<ClusterHealth>,
    dead_machines: watch::Receiver<BTreeSet<MemberId>>,
    changes: watch::Sender<u64>,
}

impl MemberNodes {
    fn new(member: Member, grace: Duration, dead_machines: watch::Receiver<BTreeSet<MemberId>>) -> Self {
        let nodes = gather(&member, grace);
        let health = cluster_health(&member, &dead_machines.borrow());
        Self {
            ports: Mutex::new(used_ports(&member)),
            member,
            grace,
            nodes: Mutex::new(nodes),
            health: Mutex::new(health),
            dead_machines,
            changes: watch::Sender::new(0),
        }
    }

    /// Recomputes the Node data until `stop`. Notifies watchers only if it differs, because gossip changes constantly.
    async fn follow(self: Arc<Self>, stop: CancellationToken) {
        let mut view = self.member.watch_membership_view();
        let mut peer_states = self.member.watch_peer_states();
        let (mut verdicts, mut dead_machines) = (self.member.watch_health(), self.dead_machines.clone());
        loop {
            let fresh = gather(&self.member, self.grace);
            let is_in_grace = |node: &MemberInfo| node.is_alive && is_dead(&self.member, &node.member_id);
            let any_in_grace = fresh.iter().any(is_in_grace);
            {
                let fresh_ports = used_ports(&self.member);
                let fresh_health = cluster_health(&self.member, &dead_machines.borrow());
                let (mut nodes, mut ports, mut health) = (self.nodes.lock(), self.ports.lock(), self.health.lock());
                if *nodes != fresh || *ports != fresh_ports || *health != fresh_health {
                    (*nodes, *ports, *health) = (fresh, fresh_ports, fresh_health);
                    self.changes.send_modify(|count| *count += 1);
                }
            }
            tokio::select! {
                changed = view.changed() => if changed.is_err() { return },
                changed = peer_states.changed() => if changed.is_err() { return },
                Ok(()) = verdicts.changed() => {}
                Ok(()) = dead_machines.changed() => {}
                () = tokio::time::sleep(GRACE_CHECK), if any_in_grace => {}
                () = stop.cancelled() => return,
            }
        }
    }
}

impl Members for MemberNodes {
    fn watch(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn nodes(&self) -> Vec<MemberInfo> {
        self.nodes.lock().clone()
    }

    fn used_ports(&self) -> Vec<UsedPort> {
        self.ports.lock().clone()
    }

    fn format_level(&self) -> u32 {
        self.member.membership_view().state().level()
    }

    fn control_members_support(&self, level: u32) -> Option<bool> {
        let view = self.member.membership_view();
        let mut support = Some(true);
        if view.state().level() >= level {
            return support;
        }
        let peer_states = self.member.watch_peer_states().borrow().clone();
        for id in view.members() {
            if id == self.member.id() || view.chain().class(&id) != Some(revoada_core::Class::Control) {
                continue;
            }
            match peer_states.get(&id) {
                Some(peer) if peer.heartbeat.levels.contains(level) => {}
                Some(peer) if peer.liveness.is_alive() && peer.heartbeat.levels != Default::default() => {
                    return Some(false);
                }
                _ => support = None,
            }
        }
        support
    }

    fn has_legacy_defaults(&self) -> bool {
        let view = self.member.membership_view();
        let first = view.state().blocks().iter().find_map(|block| block.application());
        !crate::settings::is_from_creation(first)
    }

    fn health(&self) -> ClusterHealth {
        self.health.lock().clone()
    }
}

fn cluster_health(member: &Member, dead_machines: &BTreeSet<MemberId>) -> ClusterHealth {
    let mut health = ClusterHealth {
        verdicts: member.health(),
        ..ClusterHealth::default()
    };
    for (id, peer_state) in member.watch_peer_states().borrow().iter() {
        if matches!(peer_state.liveness, Liveness::Dead { .. } | Liveness::Unknown) {
            health.silent.insert(*id);
            health.dead_machines.extend(dead_machines.get(id));
        }
    }
    health
}

/// Returns the ports in use on the members that run pods.
fn used_ports(member: &Member) -> Vec<UsedPort> {
    let (view, peer_states) = (member.membership_view(), member.watch_peer_states().borrow().clone());
    let mut used = Vec::new();
    for (id, admitted) in view.chain().admitted() {
        let Some(peer_state) = peer_states.get(id) else {
            continue;
        };
        let extra = NodeAnnouncement::of(&peer_state.announcement);
        if extra.agent.is_none() {
            continue;
        }
        // A member of the class node may keep Services off its own addresses only.
        let own = if view.state().is_trusted(id) {
            PortUser::Member
        } else {
            PortUser::Host
        };
        let member_ports = super::ports::member_ports(&peer_state.announcement, &extra);
        let report = extra.ports.unwrap_or_default();
        for (ports, user) in [
            (member_ports, own),
            (report.host, PortUser::Host),
            (report.gateway, PortUser::Gateway),
        ] {
            for (numbers, protocol) in [(ports.tcp, "TCP"), (ports.udp, "UDP")] {
                used.extend(numbers.into_iter().map(|port| UsedPort {
                    node: admitted.name.clone(),
                    port,
                    protocol,
                    user,
                }));
            }
        }
    }
    used
}

fn is_dead(member: &Member, id: &MemberId) -> bool {
    let peer_states = member.watch_peer_states().borrow().clone();
    peer_states
        .get(id)
        .is_some_and(|peer_state| matches!(peer_state.liveness, Liveness::Dead { .. }))
}

/// Returns the Node data of all members. A member that gossip reports as dead keeps a Ready Node until it has been
/// silent for `grace`.
fn gather(member: &Member, grace: Duration) -> Vec<MemberInfo> {
    let view = member.membership_view();
    let peer_states = member.watch_peer_states().borrow().clone();
    let (now_ms, unix_ms) = (member.now_ms(), member.clock().unix_ms());
    view.chain()
        .admitted()
        .iter()
        .map(|(id, admitted)| {
            let peer_state = peer_states.get(id);
            let liveness = peer_state.map_or(Liveness::Unknown, |peer_state| peer_state.liveness);
            let since_ms = match liveness {
                Liveness::Alive { since_ms } | Liveness::Suspect { since_ms } | Liveness::Dead { since_ms } => {
                    Some(since_ms)
                }
                Liveness::Unknown => None,
            };
            // Round to seconds, so that jitter between the two clock readings is not seen as a change.
            let since = since_ms.map_or(0, |at_ms| {
                unix_ms.saturating_sub(now_ms.saturating_sub(at_ms)) / 1000 * 1000
            });
            let is_dead = matches!(liveness, Liveness::Dead { .. });
            let silent = peer_state.map_or(grace, |peer_state| {
                Duration::from_millis(now_ms.saturating_sub(peer_state.heartbeat_ms))
            });
            let is_in_grace = is_dead && silent < grace;
            let mut report = peer_state.and_then(report);
            if let Some(report) = report.as_mut().filter(|_| is_in_grace) {
                // The endpoints of the `kubernetes` Service do not wait for the grace period.
                report.api = None;
            }
            if let Some(report) = report.as_mut().filter(|_| !view.state().is_trusted(id)) {
                // Pods must reach the API only at control members, and a node may set only the labels that
                // NodeRestriction allows.
                report.api = None;
                report
                    .labels
                    .retain(|(key, _)| !engenho_apiserver::is_restricted_node_label(key));
            }
            MemberInfo {
                name: admitted.name.clone(),
                member_id: *id,
                role: view.role(id).unwrap_or(Role::Worker),
                class: view.chain().class(id).unwrap_or(revoada_core::Class::Node),
                is_alive: !is_dead || is_in_grace,
                liveness_since_unix_ms: since,
                pod_cidr: None,
                report,
            }
        })
        .collect()
}

fn report(peer_state: &PeerState) -> Option<NodeReport> {
    let announcement = &peer_state.announcement;
    if announcement.name.is_empty() {
        return None;
    }
    let extra = NodeAnnouncement::of(announcement);
    let of_kubelet = extra.agent.as_ref().and_then(|agent| agent.kubernetes);
    let minor = of_kubelet.or(extra.kubernetes.map(|report| report.running));
    let kubernetes = minor.and_then(served).unwrap_or(Features::UNRECORDED.version());
    Some(NodeReport {
        internal_addresses: extra.ips,
        api: announcement
            .api
            .strip_prefix("https://")
            .and_then(|address| address.parse().ok()),
        hostname: extra.hostname,
        zone: (!announcement.zone.is_empty()).then(|| announcement.zone.clone()),
        labels: extra.labels,
        taints: extra
            .taints
            .into_iter()
            .map(|(key, value, effect)| NodeTaint { key, value, effect })
            .collect(),
        capacity: Capacity {
            cpu_milli: extra.cpu_milli,
            memory_bytes: extra.memory_bytes,
            pods: extra.pods_max.into(),
            ephemeral_bytes: extra.disk_bytes,
        },
        machine: Machine {
            os: "linux".to_owned(),
            arch: extra.architecture,
            kernel: extra.kernel,
            os_image: extra.os_image,
            machine_id: extra.machine_id,
            system_uuid: String::new(),
            boot_id: extra.boot_id,
        },
        versions: NodeVersions {
            kubelet: format!("{}+engenho{}", kubernetes.release(), announcement.version),
            runtime: extra.agent.as_ref().map(|agent| match agent.runtime.as_str() {
                "" => "unknown://".to_owned(),
                version => version.to_owned(),
            }),
        },
        agent: extra.agent.map(|agent| KubeletHealth {
            not_ready: agent.not_ready,
            is_starting: agent.starting,
            memory_pressure: agent.memory_pressure,
            disk_pressure: agent.disk_pressure,
            pid_pressure: agent.pid_pressure,
            port: agent.port,
            images: agent.images,
        }),
    })
}
