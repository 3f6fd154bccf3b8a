//! Runs in which the machines form their cluster from a join secret: the hosts' rendezvous, and the runner's script.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use revoada::member::{Arrival, Rendezvous};
use revoada::{Member, RequestedName};
use revoada_core::env::{Clock, Entropy};
use revoada_core::join_secret::JoinSecret;
use sim_check::Violation;
use sim_check::founding::{self, MemberStart};
use sim_plan::founding::{FoundingStep, LISTED};
use sim_plan::plan::{Action, DiskFate, Plan};
use tokio::sync::mpsc;

use super::env::SimEntropy;
use super::host::{Host, MESH_PORT, VERSION};
use super::mesh::{SimJoinDialer, serve_greetings};
use super::recorder::Recorder;
use super::runner::{Outcome, World};

/// Timeout of a step that waits.
const AWAIT_MS: u64 = 90_000;

/// The part of a machine's state that only these runs have.
pub(crate) struct State {
    secret: JoinSecret,
    has_founded: AtomicBool,
    /// True from the start of the member until the machine's next crash.
    is_member: AtomicBool,
    starts: Mutex<Vec<MemberStart>>,
}

/// Gives every machine the same secret.
struct SharedEntropy;

impl Entropy for SharedEntropy {
    fn fill(&self, out: &mut [u8]) {
        out.fill(7);
    }
}

impl State {
    pub(crate) fn new(plan: &Plan) -> Option<Self> {
        plan.founding().map(|_| Self {
            secret: JoinSecret::generate(&SharedEntropy),
            has_founded: AtomicBool::new(false),
            is_member: AtomicBool::new(false),
            starts: Mutex::default(),
        })
    }

    /// Waits until the machine has joined, or must create the cluster.
    pub(crate) async fn wait(&self, host: &Host, recorder: &Recorder, clock: &dyn Clock) -> anyhow::Result<Arrival> {
        let address = |machine| SocketAddr::new(turmoil::lookup(format!("m{machine}")), MESH_PORT).to_string();
        let name = RequestedName {
            name: host.name(),
            is_explicit: false,
        };
        let (peers, disk) = (Vec::from_iter((0..LISTED).map(address)), host.disk.current().arc());
        let mut rendezvous = Rendezvous::new(self.secret.clone(), peers, host.key(), name, disk, host.member_dir());
        VERSION.clone_into(&mut rendezvous.version);
        let number = host.number;
        let report = |reason: String| recorder.trace(recorder.stamp(), format_args!("m{number} waits: {reason}"));
        let (greetings, incoming) = mpsc::channel(64);
        let arrival = tokio::select! {
            arrival = rendezvous.run(&SimJoinDialer, incoming, clock, &SimEntropy, None, &report) => arrival?,
            error = serve_greetings(host.key().member_id(), MESH_PORT, greetings) => return Err(error.into()),
        };
        if matches!(arrival, Arrival::Found(_)) {
            recorder.trace(recorder.stamp(), format_args!("m{number} creates a cluster"));
            self.has_founded.store(true, Ordering::Relaxed);
        }
        Ok(arrival)
    }

    /// Observes the start of the member, and lets a founder record the secret.
    pub(crate) async fn started(&self, host: &Host, recorder: &Recorder, member: &Member) -> anyhow::Result<()> {
        let (at, machine, cluster) = (recorder.stamp(), host.number, member.cluster());
        self.starts.lock().push(MemberStart { at, machine, cluster });
        member.add_founding_secret(&self.secret).await?;
        self.is_member.store(true, Ordering::Relaxed);
        Ok(())
    }
}

impl World<'_> {
    /// Runs the script, and checks that at most one cluster has formed.
    pub(super) fn run_founding(mut self, steps: &[FoundingStep]) -> anyhow::Result<Outcome> {
        for machine in 0..self.hosts.len() as u16 {
            self.crash(machine, DiskFate::Kept);
        }
        let mut stuck = None;
        for step in steps {
            let at = self.recorder.stamp_at(self.now_ms());
            self.recorder.trace(at, format_args!("{step:?}"));
            if !self.founding_step(step)? {
                stuck = Some(Violation {
                    invariant: founding::LIVENESS,
                    message: format!("timed out at {step:?}"),
                    at: Some(at),
                });
                break;
            }
        }
        let mut starts = Vec::from_iter(self.founding_states().flat_map(|state| state.starts.lock().clone()));
        starts.sort_by_key(|start| start.at);
        let simulated_ms = self.now_ms();
        // As in other runs, the destructors of the simulation's tasks must record nothing.
        std::mem::forget(self.sim);
        let (record, trace) = self.recorder.finish();
        Ok(Outcome {
            record,
            trace,
            broken: Vec::from_iter(founding::check(&starts).err().into_iter().chain(stuck)),
            faults: BTreeMap::new(),
            healed_ms: None,
            simulated_ms,
        })
    }

    fn founding_states(&self) -> impl Iterator<Item = &State> {
        self.hosts.iter().filter_map(|host| host.founding.as_ref())
    }

    fn power_off(&mut self, machine: u16, fate: DiskFate) {
        self.crash(machine, fate);
        if let Some(state) = &self.hosts[usize::from(machine)].founding {
            state.is_member.store(false, Ordering::Relaxed);
        }
    }

    /// Returns false if the step has timed out.
    fn founding_step(&mut self, step: &FoundingStep) -> anyhow::Result<bool> {
        match step {
            FoundingStep::Pause(ms) => self.until(self.now_ms() + ms)?,
            FoundingStep::Boot(machine) => _ = self.start(*machine),
            FoundingStep::Crash(machine, fate) => self.power_off(*machine, *fate),
            FoundingStep::Reinstall(machine) => {
                self.power_off(*machine, DiskFate::Lost);
                self.hosts[usize::from(*machine)].renew();
                self.start(*machine);
            }
            FoundingStep::Partition(groups) => {
                self.heal();
                if !groups.is_empty() {
                    let (groups, now) = (groups.clone(), self.now_ms());
                    self.effect(&Action::Partition { groups }, now);
                }
            }
            FoundingStep::AwaitFounder => {
                let has_founded = |state: &State| state.has_founded.load(Ordering::Relaxed);
                return self.step_until(|world| world.founding_states().any(has_founded));
            }
            FoundingStep::AwaitMembers(machines) => {
                return self.step_until(|world| machines.iter().all(|machine| world.is_member_by_secret(*machine)));
            }
            FoundingStep::AwaitFormation => return self.step_until(|world| world.is_converged()),
        }
        Ok(true)
    }

    fn is_member_by_secret(&self, machine: u16) -> bool {
        let state = self.hosts[usize::from(machine)].founding.as_ref();
        self.is_running(machine) && state.is_some_and(|state| state.is_member.load(Ordering::Relaxed))
    }

    fn step_until(&mut self, is_done: impl Fn(&Self) -> bool) -> anyhow::Result<bool> {
        let deadline = self.now_ms() + AWAIT_MS;
        while !is_done(self) && self.now_ms() < deadline {
            self.step()?;
        }
        Ok(is_done(self))
    }
}
