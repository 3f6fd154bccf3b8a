//! A dishonest node or witness. It runs the real member, so that it stays in the cluster, and lies beside it with the same key:
//! in its own calls, in its answers, in gossip and in the greeting of connections.

mod answers;
mod api;
mod calls;
mod gossip;
mod wire;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use revoada::{Member, MemberTrust};
use revoada_core::MemberId;
use revoada_core::chain::sign_recover;
use revoada_core::key::SecretKey;
use revoada_mesh::{LocalHello, Mesh, Standing, Trust};
use sim_check::record::{FORGED, Incident};
use sim_plan::plan::{Action, Plan, Target};
use tokio::time::sleep;

pub use self::api::create_objects;
use super::host::Cell;
use super::mesh::SimMesh;
use super::recorder::Recorder;
use super::runner::World;

/// Deadline of one false call.
const DEADLINE: Duration = Duration::from_secs(1);

/// Pause between rounds of calls.
const PAUSE: Duration = Duration::from_secs(2);

/// What the liar says when a connection is greeted, and for how long.
const GREETINGS: [(Greeting, Duration); 3] = [
    (Greeting::Truthful, Duration::from_secs(5)),
    (Greeting::Recovered, Duration::from_secs(5)),
    (Greeting::Expelled, Duration::from_secs(3)),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Greeting {
    Truthful,
    /// "I have recovered the cluster without you."
    Recovered,
    /// "You are expelled."
    Expelled,
}

/// A machine's part in this, outside of its process.
#[derive(Default)]
pub struct State {
    is_modified: AtomicBool,
    /// It has sent every kind of call. On a node, those that it is entitled to have succeeded.
    has_called: AtomicBool,
}

/// The lying part of one process.
pub struct Liar {
    cell: Arc<Cell>,
    recorder: Recorder,
    key: SecretKey,
    trust: Arc<MemberTrust>,
    greeting: Mutex<Greeting>,
    /// The term in the latest heartbeat of a leader.
    term: AtomicU64,
    /// Counts the answers, so that each kind of lie gets its turn.
    answers: AtomicU64,
    /// Index of the entry that it has just handed over.
    forged_index: AtomicU64,
}

/// Returns the machine that the plan corrupts.
pub fn machine(plan: &Plan) -> Option<u16> {
    plan.steps.iter().find_map(|step| match step.action {
        Action::Corrupt { machine } => Some(machine),
        _ => None,
    })
}

/// Returns what the mesh asks about its peers.
pub fn trust(liar: Option<&Arc<Liar>>, honest: &Arc<MemberTrust>) -> Arc<dyn Trust> {
    match liar {
        Some(liar) => liar.clone(),
        None => honest.clone(),
    }
}

/// Returns the mesh for the member. A liar answers the calls on it itself.
pub fn mesh(liar: Option<&Arc<Liar>>, mesh: &Arc<SimMesh>) -> Arc<dyn Mesh> {
    match liar {
        Some(liar) => Arc::new(answers::Intercepted(Arc::clone(liar), Arc::clone(mesh))),
        None => mesh.clone(),
    }
}

impl World<'_> {
    pub(super) fn corrupt(&mut self, machine: u16, now: u64) -> Option<Vec<u16>> {
        let since = self.recorder.stamp_at(now);
        self.recorder
            .add(|record| record.dishonesty.since = Some((since, machine)));
        self.replace_program(machine, true)
    }

    /// Restarts the dishonest member as an honest one. Fails if it has not put the invariants to the test.
    pub(super) fn end_dishonesty(&mut self) -> anyhow::Result<()> {
        let Some(machine) = machine(self.plan) else {
            return Ok(());
        };
        let has_called = self.cells[usize::from(machine)]
            .dishonest
            .has_called
            .load(Ordering::Relaxed);
        anyhow::ensure!(has_called, "the dishonest m{machine} never got through its calls");
        anyhow::ensure!(
            self.is_running(machine),
            "the dishonest m{machine} stopped before the faults ended"
        );
        self.replace_program(machine, false);
        Ok(())
    }

    fn replace_program(&mut self, machine: u16, is_modified: bool) -> Option<Vec<u16>> {
        let state = &self.cells[usize::from(machine)].dishonest;
        state.is_modified.store(is_modified, Ordering::Relaxed);
        let (target, down_ms) = (Target::Machine(machine), 300);
        self.effect(&Action::Restart { target, down_ms }, self.now_ms())
    }
}

impl Liar {
    /// Returns `None` on an honest machine.
    pub fn of(cell: &Arc<Cell>, recorder: &Recorder, key: &SecretKey, trust: &Arc<MemberTrust>) -> Option<Arc<Self>> {
        cell.dishonest.is_modified.load(Ordering::Relaxed).then(|| {
            Arc::new(Self {
                cell: Arc::clone(cell),
                recorder: recorder.clone(),
                key: key.clone(),
                trust: Arc::clone(trust),
                greeting: Mutex::new(Greeting::Truthful),
                term: AtomicU64::new(1),
                answers: AtomicU64::new(0),
                forged_index: AtomicU64::new(0),
            })
        })
    }

    /// Lies until the member stops.
    pub fn start(self: Arc<Self>, member: &Member, mesh: &Arc<SimMesh>) {
        self.read_disk();
        let spawn = |lying: Pin<Box<dyn Future<Output = ()> + Send>>| {
            let stop = member.stop_token();
            let delayed = async {
                // Until it has heard a leader, and the others have heard it.
                sleep(Duration::from_secs(1)).await;
                lying.await;
            };
            member.spawn(async move { _ = stop.run_until_cancelled(delayed).await });
        };
        for peer in self.others() {
            spawn(Box::pin(self.clone().call(member.clone(), mesh.clone(), peer)));
        }
        spawn(Box::pin(self.clone().gossip(mesh.clone())));
        spawn(Box::pin(self.change_greetings(mesh.clone())));
    }

    async fn call(self: Arc<Self>, member: Member, mesh: Arc<SimMesh>, peer: MemberId) {
        loop {
            let is_served = self.send_api_requests(&mesh, peer).await || !self.cell.plan.node;
            self.send_raft_messages(&mesh, peer).await;
            self.send_peer_calls(&member, &mesh, peer).await;
            self.open_other_streams(&member, &mesh, peer).await;
            self.cell.dishonest.has_called.fetch_or(is_served, Ordering::Relaxed);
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

    fn incident(&self, what: impl Into<String>) -> Incident {
        Incident {
            at: self.recorder.stamp(),
            machine: self.cell.number,
            what: what.into(),
        }
    }

    /// Records bytes that the liar has seen.
    fn learn(&self, source: &str, bytes: &[u8]) {
        let seen = (self.incident(source), bytes.to_vec());
        self.recorder.add(|record| record.dishonesty.seen.push(seen));
    }

    /// Adds one lie and its outcome to the trace.
    fn trace(&self, peer: MemberId, lie: &str, outcome: &str) {
        let (at, machine) = (self.recorder.stamp(), self.cell.number);
        self.recorder.trace(
            at,
            format_args!("m{machine} lies to {}: {lie}: {outcome}", peer.short()),
        );
    }

    fn read_disk(&self) {
        let disk = self.cell.disk.current();
        for path in disk.files() {
            if let Ok(Some(bytes)) = revoada_log::read_file(&disk, &path, 1 << 30) {
                self.learn(&format!("its file {}", path.display()), &bytes);
            }
        }
    }
}

impl Trust for Liar {
    fn standing(&self, peer: MemberId) -> Standing {
        match *self.greeting.lock() {
            Greeting::Expelled => Standing::Expelled,
            Greeting::Truthful | Greeting::Recovered => self.trust.standing(peer),
        }
    }

    fn members(&self) -> Vec<MemberId> {
        self.trust.members()
    }

    fn hello(&self) -> LocalHello {
        let mut hello = self.trust.hello();
        hello.epoch += u64::from(*self.greeting.lock() == Greeting::Recovered);
        hello
    }

    fn evidence(&self) -> Bytes {
        let known = self.trust.known();
        let recovery = sign_recover(&self.key, known.chain(), []);
        wire::versioned(&known.chain().next_block(recovery, FORGED, 1, 1, 0))
    }

    fn on_evidence(&self, _: MemberId, _: u64, _: Bytes) {}

    fn on_unknown(&self, _: MemberId) {}
}
