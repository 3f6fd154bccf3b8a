//! Plan runner: creates the hosts, bootstraps the cluster, injects the faults, waits for convergence and checks the
//! invariants.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use revoada_core::command::Command;
use revoada_core::{MemberId, Role};
use sim_check::record::{DurableLog, FinalState, Record};
use sim_check::{Violation, check_all};
use sim_plan::plan::Plan;
use turmoil::{Builder, Sim};

use super::client::Clients;
use super::host::{Host, HostCommand, HostStatus, run_process};
use super::mesh::BeaconDirectory;
use super::nat::Router;
use super::recorder::Recorder;
use super::{dishonest, health};

/// Simulated time per step of all hosts.
const TICK: Duration = Duration::from_millis(5);

/// Timeout for bootstrapping the cluster, before any fault is injected.
const BOOTSTRAP_MS: u64 = 120_000;

/// Time for which clients continue after the faults end.
const AFTER_FAULTS_MS: u64 = 4_000;

/// Maximum number of entries by which a replica's status may lag the leader's.
const STATUS_LAG: u64 = 3;

/// Time for which the cluster must stay converged to count as healed.
const CONVERGED_MS: u64 = 2_000;

/// Timeout for the hosts' final reports.
const REPORT_MS: u64 = 12_000;

/// Result of one run.
pub(crate) struct Outcome {
    pub record: Record,
    pub trace: String,
    pub broken: Vec<Violation>,
    /// Number of faults by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Simulated milliseconds from the end of the faults to convergence, or `None` if the cluster never converged.
    pub healed_ms: Option<u64>,
    /// Total simulated time.
    pub simulated_ms: u64,
}

/// An action that the runner performs later.
pub(super) enum Deferred {
    /// Starts a machine once it has stopped.
    Start(u16),
    /// Checks that a returning member was rejected. Fields: machine, member, and the time since which the cluster has
    /// been healthy.
    CheckReturn(u16, Option<MemberId>, u64),
    /// Records the effect of the loss of a relay.
    ObserveRelayLoss,
}

pub(super) struct World<'a> {
    pub(super) sim: Sim<'a>,
    pub(super) plan: &'a Plan,
    pub(super) hosts: Vec<Arc<Host>>,
    pub(super) recorder: Recorder,
    pub(super) clients: Arc<Clients>,
    pub(super) deferred: Vec<(u64, Deferred)>,
    /// Machines waiting for a ticket to join.
    pub(super) joining: Vec<u16>,
    pub(super) ticket_asked_ms: Option<u64>,
    /// Links that are partitioned in one direction.
    pub(super) one_way: Vec<(u16, u16)>,
    pub(super) held: Vec<(u16, u16)>,
    pub(super) loss: Arc<std::sync::atomic::AtomicU64>,
    /// With a layout, the router applies `one_way` and `held`, and finds paths around them.
    pub(super) router: Option<Router>,
    pub(super) health: health::Progress,
}

/// Runs a plan. `root` is an empty directory for member files that are not on the simulated disk.
pub(crate) fn run(plan: &Plan, root: &Path) -> anyhow::Result<Outcome> {
    let recorder = Recorder::default();
    recorder.add(|record| {
        record.seed = plan.seed;
        record.certificates_last = plan.certificates_last;
    });
    let mut builder = Builder::new();
    builder
        .rng_seed(plan.seed)
        .tick_duration(TICK)
        .min_message_latency(Duration::from_millis(u64::from(plan.network.latency_min_ms)))
        .max_message_latency(Duration::from_millis(u64::from(plan.network.latency_max_ms)))
        .simulation_duration(Duration::from_secs(24 * 3600))
        .tcp_capacity(1 << 16)
        .udp_capacity(1 << 12);
    let mut sim = builder.build();
    let beacons = BeaconDirectory::default();
    let loss: Arc<std::sync::atomic::AtomicU64> = Arc::default();
    let hosts: Vec<Arc<Host>> = plan
        .machines
        .iter()
        .zip(0_u16..)
        .map(|(machine, number)| Arc::new(Host::new(number, machine.clone(), root, plan)))
        .collect();
    for host in &hosts {
        let (host, recorder, beacons) = (Arc::clone(host), recorder.clone(), Arc::clone(&beacons));
        let loss = Arc::clone(&loss);
        sim.host(host.name(), move || {
            run_process(
                Arc::clone(&host),
                recorder.clone(),
                Arc::clone(&beacons),
                Arc::clone(&loss),
            )
        });
    }
    let clients = Arc::new(Clients {
        recorder: recorder.clone(),
        hosts: hosts.clone(),
        workload: plan.workload,
        seed: plan.seed,
        quiet: AtomicBool::new(false),
        over: AtomicBool::new(false),
        under_way: AtomicBool::new(plan.workload.rollout == 0 && dishonest::machine(plan).is_none()),
        settled: AtomicBool::new(plan.workload.rollout == 0 && plan.workload.restarts == 0),
        open: Mutex::default(),
    });
    let mut world = World {
        sim,
        plan,
        hosts,
        recorder,
        clients,
        deferred: Vec::new(),
        joining: Vec::new(),
        ticket_asked_ms: None,
        one_way: Vec::new(),
        held: Vec::new(),
        loss,
        router: plan.layout().map(Router::new),
        health: health::Progress::new(plan.health().faults),
    };
    if let Some(steps) = plan.founding() {
        return world.run_founding(&steps);
    }
    world.run_faults()?;
    world.finish()
}

impl World<'_> {
    pub(super) fn now_ms(&self) -> u64 {
        self.sim.elapsed().as_millis() as u64
    }

    pub(super) fn step(&mut self) -> anyhow::Result<()> {
        self.sim
            .step()
            .map_err(|error| anyhow::anyhow!("a simulated host failed: {error}"))?;
        let now = self.now_ms();
        self.route();
        self.sample_health();
        let mut due = Vec::new();
        self.deferred.retain_mut(|(at, deferred)| {
            let is_due = *at <= now;
            if is_due {
                due.push(std::mem::replace(deferred, Deferred::Start(0)));
            }
            !is_due
        });
        for deferred in due {
            match deferred {
                Deferred::Start(machine) => self.start_when_stopped(machine),
                Deferred::CheckReturn(machine, member, since) => self.check_return(machine, member, since),
                Deferred::ObserveRelayLoss => self.observe_relay_loss(),
            }
        }
        if !self.joining.is_empty() {
            self.tickets();
        }
        Ok(())
    }

    pub(super) fn until(&mut self, at_ms: u64) -> anyhow::Result<()> {
        while self.now_ms() < at_ms {
            self.step()?;
        }
        Ok(())
    }

    fn run_faults(&mut self) -> anyhow::Result<()> {
        self.bootstrap()?;
        let clients = Arc::clone(&self.clients);
        let attacker = dishonest::machine(self.plan);
        self.sim.host("clients", move || {
            let clients = Arc::clone(&clients);
            async move {
                if let Some(attacker) = attacker {
                    dishonest::create_objects(&clients, attacker).await;
                }
                clients.run().await
            }
        });
        while !self.clients.under_way.load(Ordering::Relaxed) {
            self.step()?;
            anyhow::ensure!(
                self.now_ms() < 3 * BOOTSTRAP_MS,
                "timed out waiting for the operator workload to start"
            );
        }
        let mut begun = self.now_ms();
        // Apply clock offsets only now, because a machine with a wrong clock cannot join.
        for host in &self.hosts {
            host.skew_ms.store(host.plan.skew_ms, Ordering::Relaxed);
            host.fenced_writes.store(true, Ordering::Relaxed);
        }
        self.note(begun, "cluster-ready", "the cluster is ready".into(), Vec::new());
        for (index, step) in self.plan.steps.iter().enumerate() {
            self.advance(begun, step.at_ms)?;
            let before = self.now_ms();
            self.predict_relay_loss(index);
            self.execute_step(&step.action)?;
            begun += self.now_ms() - before;
        }
        self.advance(begun, self.plan.faults_end_ms)?;
        self.check_lies_arrived()?;
        self.end_dishonesty()?;
        self.start_healing();
        Ok(())
    }

    /// Founds the cluster, joins the initial machines and sets the formation.
    fn bootstrap(&mut self) -> anyhow::Result<()> {
        let deadline = BOOTSTRAP_MS;
        while !self.status(0).api || self.status(0).leads.is_none() {
            self.step()?;
            anyhow::ensure!(
                self.now_ms() < deadline,
                "timed out waiting for the founder to lead: {:?}",
                self.status(0)
            );
        }
        let first: Vec<u16> = self
            .hosts
            .iter()
            .filter(|host| host.number != 0 && host.plan.at_start)
            .map(|host| host.number)
            .collect();
        self.joining.extend(first.clone());
        let joined = |world: &Self| first.iter().all(|machine| world.status(*machine).role.is_some());
        while !joined(self) || !self.is_converged() {
            self.step()?;
            anyhow::ensure!(
                self.now_ms() < deadline,
                "timed out waiting for the initial cluster: {}",
                self.describe()
            );
        }
        if let Some((voters, standbys)) = self.plan.formation {
            self.send_to_any(HostCommand::Formation(voters, standbys));
            self.until(self.now_ms() + 1_500)?;
            while !self.is_converged() {
                self.step()?;
                anyhow::ensure!(
                    self.now_ms() < deadline,
                    "timed out waiting for the initial formation: {}",
                    self.describe()
                );
            }
        }
        Ok(())
    }

    pub(super) fn status(&self, machine: u16) -> HostStatus {
        self.hosts[usize::from(machine)].status.lock().clone()
    }

    pub(super) fn is_running(&self, machine: u16) -> bool {
        *self.hosts[usize::from(machine)].running.lock()
    }

    fn describe(&self) -> String {
        use std::fmt::Write;
        let mut out = String::new();
        for host in &self.hosts {
            let status = host.status.lock();
            // Writing to a string does not fail.
            let _ = write!(
                out,
                "\n  m{} {} {:?} epoch {} leads {:?} applied {:?} converged {} api {} chain {:?} in transition {:?} {}",
                host.number,
                if *host.running.lock() { "up" } else { "down" },
                status.role,
                status.epoch,
                status.leads,
                status.applied,
                status.converged,
                status.api,
                status.chain,
                status.in_transition.map(|id| id.short()),
                status.halted.clone().unwrap_or_default(),
            );
        }
        out
    }

    /// Returns true if all admitted members are running, agree with the leader and have reached the formation.
    pub(super) fn is_converged(&self) -> bool {
        let members: Vec<HostStatus> = self
            .hosts
            .iter()
            .filter(|host| *host.running.lock())
            .map(|host| host.status.lock().clone())
            .filter(|status| status.member.is_some() && !status.ended)
            .collect();
        let Some(leader) = members
            .iter()
            .filter(|status| status.leads.is_some())
            .max_by_key(|status| status.leads)
        else {
            return false;
        };
        let alive: Vec<MemberId> = members.iter().filter_map(|status| status.member).collect();
        let admitted = leader.roles.iter().map(|(id, _)| *id);
        let replicas: Vec<Option<u64>> = members
            .iter()
            .filter(|status| status.role.is_some_and(Role::is_replica))
            .map(|status| status.applied)
            .collect();
        leader.converged
            && leader.chain.0 == leader.chain.1
            && members.iter().all(|status| {
                status.chain.0 == leader.chain.0
                    && status.epoch == leader.epoch
                    && !status.rebuilding
                    && (status.api || status.role == Some(Role::Witness))
            })
            && admitted.into_iter().all(|id| alive.contains(&id))
            // Allow some lag: statuses are sampled periodically, and lease holders write until the end.
            && replicas.iter().all(|applied| applied.map(|index| index + STATUS_LAG) >= leader.applied)
    }

    pub(super) fn note(&self, at_ms: u64, kind: &'static str, message: String, machines: Vec<u16>) {
        self.recorder.fault(at_ms, kind, message, machines);
    }

    fn start_healing(&mut self) {
        let (now, started) = (self.now_ms(), self.end_faults());
        self.note(now, "faults-end", "all faults end".into(), started);
        let faults_end = self.recorder.stamp_at(now);
        self.recorder.add(|record| record.faults_end = faults_end);
    }

    /// Ends all faults and returns the machines that were started.
    pub(super) fn end_faults(&mut self) -> Vec<u16> {
        self.heal();
        self.weather(self.plan.network);
        for host in &self.hosts {
            host.disk.repair();
            host.health.drops_probes.store(false, Ordering::Relaxed);
            host.skew_ms.store(0, Ordering::Relaxed);
        }
        for host in &self.hosts {
            let member = host.status.lock().member;
            if member.is_some_and(|member| self.is_admitted(member)) {
                *host.gone.lock() = false;
            }
        }
        // Restart members that stopped on a disk failure, as a service manager would.
        self.start_all()
    }

    fn finish(mut self) -> anyhow::Result<Outcome> {
        let faults_end = self.now_ms();
        let mut converged_since = None;
        let mut healed = None;
        while self.now_ms() < faults_end + self.plan.heal_ms {
            let now = self.now_ms();
            if now >= faults_end + AFTER_FAULTS_MS {
                self.clients.quiet.store(true, Ordering::Relaxed);
                self.hosts
                    .iter()
                    .for_each(|host| host.fenced_writes.store(false, Ordering::Relaxed));
            }
            // Restart members that stopped because of a past fault, as a service manager would.
            if now.is_multiple_of(1_000) {
                self.start_all();
            }
            let starting = self
                .deferred
                .iter()
                .any(|(_, deferred)| matches!(deferred, Deferred::Start(_)));
            let settled = self.clients.settled.load(Ordering::Relaxed);
            if self.is_converged() && self.joining.is_empty() && !starting && settled {
                let since = *converged_since.get_or_insert(now);
                if self.deferred.is_empty()
                    && now >= since + CONVERGED_MS
                    && now >= faults_end + AFTER_FAULTS_MS + CONVERGED_MS
                {
                    healed = Some(since.saturating_sub(faults_end));
                    break;
                }
            } else {
                converged_since = None;
            }
            self.step()?;
        }
        if healed.is_none() {
            let at = self.recorder.stamp_at(self.now_ms());
            self.recorder
                .trace(at, format_args!("NOT CONVERGED {}", self.describe()));
        }
        self.until(self.now_ms() + 1_000)?;
        self.clients.over.store(true, Ordering::Relaxed);
        let running: Vec<u16> = (0..self.hosts.len() as u16)
            .filter(|machine| self.is_running(*machine) && self.status(*machine).member.is_some())
            .collect();
        for machine in &running {
            self.hosts[usize::from(*machine)].send(HostCommand::Report);
        }
        let deadline = self.now_ms() + REPORT_MS;
        let reported = |world: &Self| {
            running
                .iter()
                .all(|machine| world.hosts[usize::from(*machine)].report.lock().is_some())
        };
        while !reported(&self) && self.now_ms() < deadline {
            self.step()?;
        }
        self.until(self.now_ms() + 1_000)?;
        self.collect(healed)
    }

    fn collect(self, healed_ms: Option<u64>) -> anyhow::Result<Outcome> {
        let simulated_ms = self.now_ms();
        // Operations still in flight at the end may have taken effect.
        let open = std::mem::take(&mut *self.clients.open.lock());
        self.recorder.add(|record| record.ops.extend(open.into_values()));
        for host in &self.hosts {
            let status = host.status.lock().clone();
            let report = host.report.lock().take();
            let last = report.unwrap_or_else(|| FinalState {
                machine: host.number,
                member: status.member,
                running: *host.running.lock() && status.member.is_some(),
                halted: status.halted.clone(),
                applied: None,
                store: None,
                epoch: status.epoch,
                state: None,
                raft: None,
                api: false,
            });
            self.recorder.add(|record| record.finals.push(last));
            self.log_images(host);
        }
        let ended = self.recorder.stamp_at(simulated_ms);
        self.recorder.add(|record| record.ended = ended);
        let Self {
            sim,
            plan,
            recorder,
            router,
            health,
            ..
        } = self;
        // The simulation's tasks hold recorder handles. Leak them, so that their destructors record nothing.
        std::mem::forget(sim);
        let (record, trace) = recorder.finish();
        let mut faults = BTreeMap::new();
        for fault in &record.faults {
            *faults.entry(fault.kind).or_default() += 1;
        }
        let mut broken = check_all(&record);
        broken.extend(router.and_then(|router| sim_check::relays::check(&router.losses).err()));
        let exercises = plan.health().exercises;
        broken.extend(sim_check::health::check_all(&record, &health.samples, &exercises));
        Ok(Outcome {
            record,
            trace,
            broken,
            faults,
            healed_ms,
            simulated_ms,
        })
    }

    /// Records a machine's durable logs as they would be after a power loss now, and marks the applied entries that
    /// carry a fence.
    pub(super) fn log_images(&self, host: &Host) {
        if host.lifecycle.is_separate() {
            return;
        }
        let disk = host.disk.current().after_power_cut(0);
        let mut dirs: Vec<(u64, PathBuf)> = Vec::new();
        for file in disk.files() {
            let dir = file.ancestors().find_map(|dir| {
                let epoch = dir.file_name()?.to_str()?.strip_prefix("epoch-")?.parse().ok()?;
                Some((epoch, dir.to_path_buf()))
            });
            if let Some(dir) = dir
                && !dirs.contains(&dir)
            {
                dirs.push(dir);
            }
        }
        for (epoch, dir) in dirs {
            let at = self.recorder.stamp_at(self.now_ms());
            match revoada::inspect::read_log(disk.arc(), &dir).context("failed to read the durable log") {
                Ok(content) => {
                    let mut entries = BTreeMap::new();
                    let mut fences = Vec::new();
                    for entry in content.entries {
                        entries.insert(entry.index, (entry.term, *blake3::hash(&entry.raw).as_bytes()));
                        if let Some(Ok(Command::App { fence: Some(fence), .. })) =
                            entry.command.as_deref().map(Command::decode)
                        {
                            fences.push((entry.index, entry.term, fence));
                        }
                    }
                    self.recorder.add(|record| {
                        for (index, term, fence) in fences {
                            for applied in record.applied.iter_mut().filter(|applied| {
                                applied.epoch == epoch && applied.index == index && applied.term == term
                            }) {
                                applied.fence = Some(fence);
                            }
                        }
                        record.logs.push(DurableLog {
                            at,
                            machine: host.number,
                            epoch,
                            purged: content.purged,
                            entries,
                        });
                    });
                }
                Err(error) => self
                    .recorder
                    .trace(at, format_args!("m{} log of epoch {epoch}: {error:#}", host.number)),
            }
        }
    }
}
