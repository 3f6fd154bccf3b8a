//! Byzantine node or witness. Runs the real member to stay in the cluster, and uses the same key to forge requests,
//! responses, gossip and connection handshakes.

mod answers;
mod api;
mod calls;
mod gossip;
mod health;
mod wire;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use foundation::task;
use parking_lot::Mutex;
use revoada::{Member, MemberTrust};
use revoada_core::MemberId;
use revoada_core::chain::sign_recover;
use revoada_core::key::SecretKey;
use revoada_mesh::{LocalHello, Mesh, Standing, Trust};
use sim_check::record::{FORGED, Incident};
use sim_plan::plan::{Action, Plan, Target};
use tokio::time::sleep;

pub(crate) use self::api::create_objects;
pub(crate) use self::health::lie_about_health;
use super::host::Host;
use super::mesh::SimMesh;
use super::recorder::Recorder;
use super::runner::World;

/// Timeout of one forged request.
const DEADLINE: Duration = Duration::from_secs(1);

/// Pause between rounds of requests.
const PAUSE: Duration = Duration::from_secs(2);

/// Claims made in connection handshakes, each with its duration.
const GREETINGS: [(HandshakeClaim, Duration); 3] = [
    (HandshakeClaim::Truthful, Duration::from_secs(5)),
    (HandshakeClaim::Recovered, Duration::from_secs(5)),
    (HandshakeClaim::Expelled, Duration::from_secs(3)),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum HandshakeClaim {
    Truthful,
    /// Claims to have recovered the cluster without the peer.
    Recovered,
    /// Claims that the peer is expelled.
    Expelled,
}

/// Per-machine Byzantine state that survives restarts.
#[derive(Default)]
pub(crate) struct State {
    is_modified: AtomicBool,
    /// True once every kind of request has been sent. On a node, the authorized requests must also have succeeded.
    has_called: AtomicBool,
}

/// The Byzantine behaviour of one process.
pub(crate) struct ByzantineMember {
    host: Arc<Host>,
    recorder: Recorder,
    key: SecretKey,
    trust: Arc<MemberTrust>,
    greeting: Mutex<HandshakeClaim>,
    /// Term of the last leader heartbeat.
    term: AtomicU64,
    /// Number of responses sent, used to cycle through the kinds of forgery.
    answers: AtomicU64,
    /// Index of the forged entry that was returned last.
    forged_index: AtomicU64,
}

/// Returns the machine that the plan makes Byzantine.
pub(crate) fn machine(plan: &Plan) -> Option<u16> {
    plan.steps.iter().find_map(|step| match step.action {
        Action::Corrupt { machine } => Some(machine),
        _ => None,
    })
}

/// Returns the mesh's `Trust` implementation: the Byzantine one if there is one.
pub(crate) fn trust(attacker: Option<&Arc<ByzantineMember>>, honest: &Arc<MemberTrust>) -> Arc<dyn Trust> {
    match attacker {
        Some(attacker) => attacker.clone(),
        None => honest.clone(),
    }
}

/// Returns the member's mesh. On a Byzantine machine, incoming requests are intercepted.
pub(crate) fn mesh(attacker: Option<&Arc<ByzantineMember>>, mesh: &Arc<SimMesh>) -> Arc<dyn Mesh> {
    match attacker {
        Some(attacker) => Arc::new(answers::Intercepted(Arc::clone(attacker), Arc::clone(mesh))),
        None => mesh.clone(),
    }
}

impl World<'_> {
    pub(super) fn corrupt(&mut self, machine: u16, now: u64) -> Option<Vec<u16>> {
        let since = self.recorder.stamp_at(now);
        self.recorder
            .add(|record| record.byzantine.since = Some((since, machine)));
        self.replace_program(machine, true)
    }

    /// Restarts the Byzantine member as an honest one. Fails if it did not exercise the invariants.
    pub(super) fn end_dishonesty(&mut self) -> anyhow::Result<()> {
        let Some(machine) = machine(self.plan) else {
            return Ok(());
        };
        let has_called = self.hosts[usize::from(machine)]
            .dishonest
            .has_called
            .load(Ordering::Relaxed);
        anyhow::ensure!(
            has_called,
            "the dishonest m{machine} did not complete a round of requests"
        );
        anyhow::ensure!(
            self.is_running(machine),
            "the dishonest m{machine} stopped before the faults ended"
        );
        self.replace_program(machine, false);
        Ok(())
    }

    fn replace_program(&mut self, machine: u16, is_modified: bool) -> Option<Vec<u16>> {
        let state = &self.hosts[usize::from(machine)].dishonest;
        state.is_modified.store(is_modified, Ordering::Relaxed);
        let (target, down_ms) = (Target::Machine(machine), 300);
        self.effect(&Action::Restart { target, down_ms }, self.now_ms())
    }
}

impl ByzantineMember {
    /// Returns `None` on an honest machine.
    pub(crate) fn of(
        host: &Arc<Host>,
        recorder: &Recorder,
        key: &SecretKey,
        trust: &Arc<MemberTrust>,
    ) -> Option<Arc<Self>> {
        host.dishonest.is_modified.load(Ordering::Relaxed).then(|| {
            Arc::new(Self {
                host: Arc::clone(host),
                recorder: recorder.clone(),
                key: key.clone(),
                trust: Arc::clone(trust),
                greeting: Mutex::new(HandshakeClaim::Truthful),
                term: AtomicU64::new(1),
                answers: AtomicU64::new(0),
                forged_index: AtomicU64::new(0),
            })
        })
    }

    /// Spawns the tasks that send forged messages until the member stops.
    pub(crate) fn start(self: Arc<Self>, member: &Member, mesh: &Arc<SimMesh>) {
        self.read_disk();
        let spawn = |lying: Pin<Box<dyn Future<Output = ()> + Send>>| {
            let stop = member.stop_token();
            let delayed = async {
                // Wait until the member has received a heartbeat and its peers have seen it.
                sleep(Duration::from_secs(1)).await;
                lying.await;
            };
            member.run(task::isolated("forged messages", async move {
                _ = stop.run_until_cancelled(delayed).await
            }));
        };
        for peer in self.others() {
            spawn(Box::pin(self.clone().call(member.clone(), mesh.clone(), peer)));
        }
        spawn(Box::pin(self.clone().gossip(mesh.clone())));
        spawn(Box::pin(self.change_greetings(mesh.clone())));
    }

    async fn call(self: Arc<Self>, member: Member, mesh: Arc<SimMesh>, peer: MemberId) {
        loop {
            let is_served = self.send_api_requests(&mesh, peer).await || !self.host.plan.node;
            self.send_raft_messages(&mesh, peer).await;
            self.send_peer_calls(&member, &mesh, peer).await;
            self.open_other_streams(&member, &mesh, peer).await;
            self.host.dishonest.has_called.fetch_or(is_served, Ordering::Relaxed);
            sleep(PAUSE).await;
        }
    }

    async fn change_greetings(self: Arc<Self>, mesh: Arc<SimMesh>) {
        for (greeting, time) in GREETINGS.into_iter().cycle() {
            *self.greeting.lock() = greeting;
            mesh.trust_changed();
            sleep(time).await;
        }
    }

    fn me(&self) -> MemberId {
        self.key.member_id()
    }

    fn others(&self) -> Vec<MemberId> {
        self.trust.members().into_iter().filter(|id| *id != self.me()).collect()
    }

    fn incident(&self, message: impl Into<String>) -> Incident {
        Incident {
            at: self.recorder.stamp(),
            machine: self.host.number,
            message: message.into(),
        }
    }

    /// Records bytes that the Byzantine member has seen.
    fn learn(&self, source: &str, bytes: &[u8]) {
        let seen = (self.incident(source), bytes.to_vec());
        self.recorder.add(|record| record.byzantine.seen.push(seen));
    }

    /// Adds one forged message and its outcome to the trace.
    fn trace(&self, peer: MemberId, forgery: &str, outcome: &str) {
        let (at, machine) = (self.recorder.stamp(), self.host.number);
        self.recorder.trace(
            at,
            format_args!("m{machine} lies to {}: {forgery}: {outcome}", peer.short()),
        );
    }

    fn read_disk(&self) {
        let disk = self.host.disk.current();
        for path in disk.files() {
            if let Ok(Some(bytes)) = revoada_log::read_file(&disk, &path, 1 << 30) {
                self.learn(&format!("its file {}", path.display()), &bytes);
            }
        }
    }
}

impl Trust for ByzantineMember {
    fn standing(&self, peer: MemberId) -> Standing {
        match *self.greeting.lock() {
            HandshakeClaim::Expelled => Standing::Expelled,
            HandshakeClaim::Truthful | HandshakeClaim::Recovered => self.trust.standing(peer),
        }
    }

    fn members(&self) -> Vec<MemberId> {
        self.trust.members()
    }

    fn hello(&self) -> LocalHello {
        let mut hello = self.trust.hello();
        hello.epoch += u64::from(*self.greeting.lock() == HandshakeClaim::Recovered);
        hello
    }

    fn evidence(&self) -> Bytes {
        let known = self.trust.membership_view();
        let recovery = sign_recover(&self.key, known.chain(), []);
        wire::versioned(&known.chain().next_block(recovery, FORGED, 1, 1, 0))
    }

    fn on_evidence(&self, _: MemberId, _: u64, _: Bytes) {}

    fn on_unknown(&self, _: MemberId) {}
}
