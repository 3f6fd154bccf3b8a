//! Health faults, the simulated probes of the pod network, and the samples for the health invariants.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::ensure;
use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_core::health::{FaultyPath, PathFault, PathLayer};
use sim_check::health::{DiskState, MachineSample, SAMPLE_MS, Sample};
use sim_plan::health::HealthFault;

use super::host::{Host, HostStatus};
use super::runner::World;

/// The state that a host shares with the runner.
#[derive(Default)]
pub(crate) struct State {
    pub drops_probes: AtomicBool,
    pub lies: AtomicBool,
    /// The results of this host's probes.
    pub paths: Mutex<BTreeMap<MemberId, Option<FaultyPath>>>,
}

/// The runner's state.
pub(super) struct Progress {
    pending: VecDeque<(u64, HealthFault)>,
    /// The machines whose disks were hung, in that order.
    hung: VecDeque<u16>,
    pub(super) samples: Vec<Sample>,
}

impl Progress {
    pub(super) fn new(faults: Vec<(u64, HealthFault)>) -> Self {
        Self {
            pending: faults.into(),
            hung: VecDeque::new(),
            samples: Vec::new(),
        }
    }
}

impl World<'_> {
    /// Advances to `at_ms` after `begun_ms`, and injects the health faults that are due before then.
    pub(super) fn advance(&mut self, begun_ms: u64, at_ms: u64) -> anyhow::Result<()> {
        while let Some((due_ms, fault)) = self.health.pending.pop_front_if(|(due_ms, _)| *due_ms < at_ms) {
            self.until(begun_ms + due_ms)?;
            match self.inject(fault) {
                Some(machine) => self.note(
                    self.now_ms(),
                    fault.kind(),
                    format!("{fault}: m{machine}"),
                    vec![machine],
                ),
                None => self.note(self.now_ms(), "no-target", format!("{fault} (no target)"), Vec::new()),
            }
        }
        self.until(begun_ms + at_ms)
    }

    /// Returns the affected machine.
    fn inject(&mut self, fault: HealthFault) -> Option<u16> {
        let hosts = self.hosts.clone();
        let host = |machine: &u16| &hosts[usize::from(*machine)];
        (self.health.hung).retain(|machine| host(machine).disk.state() == DiskState::Hung);
        match fault {
            HealthFault::HangDisk(target) => self.resolve(target).inspect(|machine| {
                host(machine).disk.set_hung(true);
                self.health.hung.push_back(*machine);
            }),
            HealthFault::RepairOneDisk => (self.health.hung.pop_front()).inspect(|it| host(it).disk.set_hung(false)),
            HealthFault::DropProbes(target) => {
                (self.resolve(target)).inspect(|it| host(it).health.drops_probes.store(true, Ordering::Relaxed))
            }
            HealthFault::LieAboutHealth(machine) => {
                host(&machine).health.lies.store(true, Ordering::Relaxed);
                Some(machine)
            }
        }
    }

    pub(super) fn has_hung_disk(&self) -> bool {
        self.hosts.iter().any(|host| host.disk.state() == DiskState::Hung)
    }

    /// Fails if a node's false report has not reached the founder, because the run would then prove nothing.
    pub(super) fn check_lies_arrived(&self) -> anyhow::Result<()> {
        let verdicts = self.status(0).verdicts;
        for host in self.hosts.iter().filter(|it| it.health.lies.load(Ordering::Relaxed)) {
            let member = host.status.lock().member;
            let has_arrived = member.is_some_and(|id| verdicts.is_unwritable(&id));
            ensure!(has_arrived, "the false health report of {} did not arrive", host.name());
        }
        Ok(())
    }

    /// Returns whether two clocks are so far apart that the mesh refuses new connections between their machines.
    fn has_refused_clocks(&self) -> bool {
        let skews = self.hosts.iter().map(|host| host.skew_ms.load(Ordering::Relaxed));
        let ends = skews.clone().min().zip(skews.max());
        ends.is_some_and(|(least, most)| least.abs_diff(most) > revoada_mesh::CLOCK_SKEW_MS_MAX)
    }

    /// Probes the pod network and takes a sample, if that is due.
    pub(super) fn sample_health(&mut self) {
        if !self.now_ms().is_multiple_of(SAMPLE_MS) {
            return;
        }
        let statuses = Vec::from_iter(self.hosts.iter().map(|host| host.status.lock().clone()));
        self.probe_paths(&statuses);
        let newest = statuses.iter().max_by_key(|it| (it.epoch, it.chain.0, it.applied));
        let newest = newest.cloned().unwrap_or_default();
        let (network, mut sample) = (self.plan.network, Sample::default());
        sample.at = self.recorder.stamp_at(self.now_ms());
        sample.is_partitioned =
            !self.held.is_empty() || !self.one_way.is_empty() || self.router.is_some() || self.has_refused_clocks();
        sample.is_slow = self.hosts.iter().any(|host| host.disk.is_slow())
            || self.loss.load(Ordering::Relaxed) > u64::from(network.loss_permille)
            || self.hosts[0].rtt_ms.load(Ordering::Relaxed)
                > u64::from(network.latency_min_ms + network.latency_max_ms);
        let machines = self.hosts.iter().zip(statuses);
        sample.machines = machines
            .map(|(host, status)| sample_of(host, status, &newest))
            .collect();
        self.health.samples.push(sample);
    }

    /// A path is down if either end drops probes.
    fn probe_paths(&self, statuses: &[HostStatus]) {
        let drops = |host: &Host| host.health.drops_probes.load(Ordering::Relaxed);
        let down = FaultyPath::new(PathFault::Down, PathLayer::Vxlan);
        for host in &self.hosts {
            let peers = self.hosts.iter().zip(statuses);
            let peers =
                peers.filter(|(peer, _)| peer.number != host.number && !peer.plan.witness && !host.plan.witness);
            *host.health.paths.lock() = peers
                .filter_map(|(peer, status)| Some((status.member?, (drops(host) || drops(peer)).then_some(down))))
                .collect();
        }
    }
}

fn sample_of(host: &Host, status: HostStatus, newest: &HostStatus) -> MachineSample {
    let mut sample = MachineSample {
        is_running: *host.running.lock(),
        is_control: host.plan.is_control(),
        disk: host.disk.state(),
        drops_probes: host.health.drops_probes.load(Ordering::Relaxed),
        lies: host.health.lies.load(Ordering::Relaxed),
        ..MachineSample::default()
    };
    if let Some(member) = status.member {
        sample.role = newest.roles.iter().find(|(id, _)| *id == member).map(|(_, role)| *role);
        sample.is_held = newest.held.contains(&member);
        sample.is_in_transition = newest.in_transition == Some(member);
    }
    sample.is_rebuilding = status.rebuilding;
    sample.leads = status.leads.is_some();
    sample.applied = status.applied;
    sample.serves_locally = status.serves_locally;
    sample.verdicts = status.verdicts;
    sample
}
