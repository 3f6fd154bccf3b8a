//! Execution of plan actions: target resolution and fault injection.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use revoada_core::{MemberId, Role};
use sim_check::record::PowerEvent;
use sim_plan::plan::{Action, DiskFate, DiskFault, Network, Target};

use super::host::{HostCommand, record_rejoin_attempt};
use super::runner::{Deferred, World};

/// Time within which a returning member must be rejected.
const RETURN_MS: u64 = 8_000;

impl World<'_> {
    // Target resolution.

    pub(super) fn leader(&self) -> Option<u16> {
        let statuses = self.hosts.iter().map(|host| (host.number, host.status.lock().clone()));
        statuses
            .filter(|(number, status)| status.leads.is_some() && self.is_running(*number))
            .max_by_key(|(_, status)| status.leads)
            .map(|(number, _)| number)
    }

    pub(super) fn with_role(&self, wanted: &[Role]) -> Vec<u16> {
        self.hosts
            .iter()
            .filter(|host| *host.running.lock() && host.status.lock().role.is_some_and(|role| wanted.contains(&role)))
            .map(|host| host.number)
            .collect()
    }

    pub(super) fn nth(all: &[u16], n: u16) -> Option<u16> {
        (!all.is_empty()).then(|| all[usize::from(n) % all.len()])
    }

    pub(super) fn resolve(&self, target: Target) -> Option<u16> {
        match target {
            Target::Machine(number) => (usize::from(number) < self.hosts.len()).then_some(number),
            Target::Leader => self.leader(),
            Target::Follower(n) => {
                let leader = self.leader();
                let mut voters = self.with_role(&[Role::Voter, Role::Witness]);
                voters.retain(|number| Some(*number) != leader);
                Self::nth(&voters, n)
            }
            Target::Standby(n) => Self::nth(&self.with_role(&[Role::Standby]), n),
            Target::Worker(n) => Self::nth(&self.with_role(&[Role::Worker]), n),
            Target::InTransition => {
                let leader = self.leader()?;
                let member = self.status(leader).in_transition?;
                self.machine_of(member)
            }
        }
    }

    pub(super) fn machine_of(&self, member: MemberId) -> Option<u16> {
        self.hosts
            .iter()
            .find(|host| host.status.lock().member == Some(member))
            .map(|host| host.number)
    }

    /// Sends a command to the leader, or to any running control member.
    pub(super) fn send_to_any(&self, command: HostCommand) -> Option<u16> {
        let someone = self.administrator(|_| true)?;
        self.hosts[usize::from(someone)].send(command);
        Some(someone)
    }

    /// Returns the leader, or else any running member, that satisfies `fits`. Witnesses and nodes cannot run
    /// administrative commands.
    fn administrator(&self, fits: impl Fn(u16) -> bool) -> Option<u16> {
        let may = |machine: &u16| fits(*machine) && self.hosts[usize::from(*machine)].plan.is_control();
        let running = self
            .hosts
            .iter()
            .filter(|host| *host.running.lock() && host.status.lock().role.is_some());
        self.leader()
            .into_iter()
            .chain(running.map(|host| host.number))
            .find(may)
    }

    // Actions.

    pub(super) fn act(&mut self, action: &Action) {
        let now = self.now_ms();
        let before = self.effect(action, now);
        let (message, machines) = match before {
            Some(machines) => (action.to_string(), machines),
            None => (format!("{action} (no target)"), Vec::new()),
        };
        let kind = if machines.is_empty() && message.ends_with("(no target)") {
            "no-target"
        } else {
            action.kind()
        };
        self.note(now, kind, message, machines);
    }

    /// Applies `action` and returns the affected machines, or `None` if it has no target.
    pub(super) fn effect(&mut self, action: &Action, now: u64) -> Option<Vec<u16>> {
        match action {
            Action::Crash { target, disk } => {
                let machine = self.resolve(*target).filter(|machine| self.is_running(*machine))?;
                self.crash(machine, *disk);
                Some(vec![machine])
            }
            Action::CrashMany { targets, disk } => {
                // Resolve all targets before the first crash.
                let mut machines: Vec<u16> = targets.iter().filter_map(|target| self.resolve(*target)).collect();
                machines.sort_unstable();
                machines.dedup();
                machines.retain(|machine| self.is_running(*machine));
                for machine in &machines {
                    self.crash(*machine, *disk);
                }
                Some(machines)
            }
            Action::Start { target: Some(target) } => {
                let machine = self.resolve(*target)?;
                self.start(machine);
                Some(vec![machine])
            }
            Action::Start { target: None } => Some(self.start_all()),
            Action::Restart { target, down_ms } => {
                let machine = self.resolve(*target).filter(|machine| self.is_running(*machine))?;
                self.hosts[usize::from(machine)].send(HostCommand::Stop);
                self.deferred
                    .push((now + u64::from(*down_ms), Deferred::Start(machine)));
                Some(vec![machine])
            }
            Action::Readdress { target } => {
                let machines: Vec<u16> = match target {
                    Some(target) => vec![self.resolve(*target).filter(|machine| self.is_running(*machine))?],
                    None => (0..self.hosts.len() as u16)
                        .filter(|machine| self.is_running(*machine))
                        .collect(),
                };
                for machine in &machines {
                    let host = &self.hosts[usize::from(*machine)];
                    host.port.fetch_add(1, Ordering::Relaxed);
                    host.send(HostCommand::Stop);
                    self.deferred.push((now + 1_000, Deferred::Start(*machine)));
                }
                Some(machines)
            }
            Action::Partition { groups } => {
                let all = self.hosts.len() as u16;
                let group = |machine: u16| groups.iter().position(|group| group.contains(&machine));
                for a in 0..all {
                    for b in a + 1..all {
                        if group(a).is_none() || group(a) != group(b) {
                            self.hold(a, b);
                        }
                    }
                }
                Some((0..all).collect())
            }
            Action::IsolateLeader => {
                let leader = self.leader()?;
                for other in (0..self.hosts.len() as u16).filter(|other| *other != leader) {
                    self.hold(leader, other);
                }
                // A firewall that rejects packets makes a live leader look crashed.
                self.report_port(leader, self.plan.seed % 2 == 1);
                Some(vec![leader])
            }
            Action::OneWay { from, to } => {
                let (from, to) = (self.resolve(*from)?, self.resolve(*to)?);
                if from == to || self.held.contains(&(from.min(to), from.max(to))) {
                    return None;
                }
                if self.router.is_none() {
                    self.sim.partition_oneway(self.name(from), self.name(to));
                }
                self.one_way.push((from, to));
                Some(vec![from, to])
            }
            Action::Hold { a, b } => {
                let (a, b) = (self.resolve(*a)?, self.resolve(*b)?);
                if a == b {
                    return None;
                }
                self.hold(a, b);
                Some(vec![a, b])
            }
            Action::Heal => {
                self.heal();
                Some(Vec::new())
            }
            Action::Weather { network } => {
                self.weather(*network);
                Some(Vec::new())
            }
            Action::Disk { target, fault } => {
                let machine = self.resolve(*target)?;
                self.hosts[usize::from(machine)].disk.fail(*fault);
                Some(vec![machine])
            }
            Action::DiskHeal => {
                self.hosts.iter().for_each(|host| host.disk.repair());
                Some(Vec::new())
            }
            Action::ClockJump { target, by_ms } => {
                let machine = self.resolve(*target)?;
                self.hosts[usize::from(machine)]
                    .skew_ms
                    .fetch_add(*by_ms, Ordering::Relaxed);
                Some(vec![machine])
            }
            Action::Join { machine } => {
                self.join(*machine)?;
                Some(vec![*machine])
            }
            Action::JoinAll => {
                let machines: Vec<u16> = (0..self.hosts.len() as u16)
                    .filter(|machine| self.join(*machine).is_some())
                    .collect();
                (!machines.is_empty()).then_some(machines)
            }
            Action::Leave { target } => {
                let machine = self.resolve(*target).filter(|machine| self.is_running(*machine))?;
                let host = &self.hosts[usize::from(machine)];
                *host.gone.lock() = true;
                host.send(HostCommand::Leave);
                Some(vec![machine])
            }
            Action::Expel { target } => {
                let machine = self.resolve(*target)?;
                let member = self.status(machine).member?;
                *self.hosts[usize::from(machine)].gone.lock() = true;
                let someone = self.someone_but(machine)?;
                self.hosts[usize::from(machine)].expelled.store(true, Ordering::Relaxed);
                self.hosts[usize::from(someone)].send(HostCommand::Expel(member));
                Some(vec![machine])
            }
            Action::Return { machine } => {
                let member = self.status(*machine).member;
                if self.is_running(*machine) {
                    return None;
                }
                self.bounce(*machine);
                self.deferred.push((now, Deferred::CheckReturn(*machine, member, now)));
                Some(vec![*machine])
            }
            Action::Formation { voters, standbys } => self
                .send_to_any(HostCommand::Formation(*voters, *standbys))
                .map(|asked| vec![asked]),
            Action::Drain { target } => self.hold_role(*target, true),
            Action::Undrain { target } => self.hold_role(*target, false),
            Action::Transfer => {
                let leader = self.leader()?;
                self.hosts[usize::from(leader)].send(HostCommand::Transfer);
                Some(vec![leader])
            }
            Action::Snapshot { target } => {
                let machine = self.resolve(*target).filter(|machine| self.is_running(*machine))?;
                self.hosts[usize::from(machine)].send(HostCommand::Snapshot);
                Some(vec![machine])
            }
            Action::Recover { machine } => {
                self.hosts[usize::from(*machine)].send(HostCommand::Recover);
                Some(vec![*machine])
            }
            Action::SlowDisks { by_ms } => {
                self.hosts
                    .iter()
                    .for_each(|host| host.disk.fail(DiskFault::Slow(*by_ms)));
                Some(Vec::new())
            }
            Action::ExpectWrite { within_ms } => {
                self.recorder
                    .add(|record| record.expected_writes.push((now, now + within_ms)));
                Some(Vec::new())
            }
            Action::Upgrade { machine } => {
                self.hosts[usize::from(*machine)].lifecycle.upgrade();
                let (target, down_ms) = (Target::Machine(*machine), 300);
                self.effect(&Action::Restart { target, down_ms }, now)
            }
            Action::UpgradeKubernetes { target } => {
                let machine = self.resolve(*target).filter(|machine| self.is_running(*machine))?;
                self.hosts[usize::from(machine)].send(HostCommand::UpgradeKubernetes);
                Some(vec![machine])
            }
            Action::Finalize { target } => {
                let machine = self.resolve(*target).filter(|machine| self.is_running(*machine))?;
                self.hosts[usize::from(machine)].send(HostCommand::Finalize);
                Some(vec![machine])
            }
            Action::LoseLog { target, damage } => self.lose_log(*target, *damage),
            Action::Corrupt { machine } => self.corrupt(*machine, now),
            // These actions take simulated time; see `World::execute_step`.
            Action::Settle | Action::RecoverAlone { .. } | Action::Restore { .. } => None,
        }
    }

    pub(super) fn someone_but(&self, not: u16) -> Option<u16> {
        self.administrator(|machine| machine != not)
    }

    pub(super) fn hold_role(&mut self, target: Target, drained: bool) -> Option<Vec<u16>> {
        let machine = self.resolve(target)?;
        let member = self.status(machine).member?;
        self.send_to_any(HostCommand::Hold(member, drained))?;
        Some(vec![machine])
    }

    pub(super) fn name(&self, machine: u16) -> String {
        self.hosts[usize::from(machine)].name()
    }

    pub(super) fn hold(&mut self, a: u16, b: u16) {
        let pair = (a.min(b), a.max(b));
        if self.held.contains(&pair)
            || self
                .one_way
                .iter()
                .any(|(from, to)| (*from.min(to), *from.max(to)) == pair)
        {
            return;
        }
        if self.router.is_none() {
            self.sim.hold(self.name(a), self.name(b));
        }
        self.held.push(pair);
    }

    /// Sets whether datagrams to `machine` are answered with ICMP "port unreachable".
    fn report_port(&self, machine: u16, is_closed: bool) {
        for host in &self.hosts {
            let mut closed_ports = host.closed_ports.lock();
            closed_ports.retain(|other| *other != machine);
            let is_told = self
                .router
                .as_ref()
                .is_none_or(|router| router.layout.can_dial(host.number, machine));
            closed_ports.extend((is_closed && is_told).then_some(machine));
        }
    }

    pub(super) fn heal(&mut self) {
        for machine in (0..self.hosts.len() as u16).filter(|machine| self.is_running(*machine)) {
            self.report_port(machine, false);
        }
        if self.router.is_some() {
            self.held.clear();
            self.one_way.clear();
        }
        for (a, b) in std::mem::take(&mut self.held) {
            self.sim.release(self.name(a), self.name(b));
        }
        for (from, to) in std::mem::take(&mut self.one_way) {
            self.sim.repair_oneway(self.name(from), self.name(to));
            // Streams over this link have lost segments and must be closed.
            for machine in [from, to] {
                let other = if machine == from { to } else { from };
                self.hosts[usize::from(machine)].cut.lock().push(other);
            }
        }
    }

    pub(super) fn weather(&mut self, network: Network) {
        self.sim
            .set_max_message_latency(Duration::from_millis(u64::from(network.latency_max_ms)));
        let rtt_ms = u64::from(self.plan.network.latency_min_ms + network.latency_max_ms);
        self.hosts
            .iter()
            .for_each(|host| host.rtt_ms.store(rtt_ms, Ordering::Relaxed));
        self.loss.store(u64::from(network.loss_permille), Ordering::Relaxed);
    }

    pub(super) fn crash(&mut self, machine: u16, fate: DiskFate) {
        let host = Arc::clone(&self.hosts[usize::from(machine)]);
        let seed = self.plan.seed.wrapping_mul(31).wrapping_add(self.now_ms());
        host.disk.crash(fate, seed);
        self.sim.crash(host.name());
        // After a power loss, no host is left to answer.
        self.report_port(machine, fate == DiskFate::Kept);
        *host.running.lock() = false;
        self.power(machine, false);
        host.commands.lock().clear();
        let mut status = host.status.lock();
        status.leads = None;
        status.applied = None;
        status.api = false;
        status.verdicts = Arc::default();
        drop(status);
        self.log_images(&host);
    }

    pub(super) fn bounce(&mut self, machine: u16) {
        let host = &self.hosts[usize::from(machine)];
        *host.running.lock() = true;
        let name = host.name();
        // Drop the tasks of the previous process before starting the next one.
        self.sim.crash(name.as_str());
        self.sim.bounce(name.as_str());
        self.report_port(machine, false);
        self.power(machine, true);
    }

    pub(super) fn power(&self, machine: u16, up: bool) {
        let at = self.recorder.stamp_at(self.now_ms());
        self.recorder
            .add(|record| record.power.push(PowerEvent { at, machine, up }));
    }

    /// Starts a machine that is down, unless it has left or was expelled.
    pub(super) fn start(&mut self, machine: u16) -> bool {
        let host = &self.hosts[usize::from(machine)];
        let down = !*host.running.lock() && !*host.gone.lock();
        if down {
            host.status.lock().ended = false;
            // Cancel a pending restart, which would otherwise wait for the machine to stop again.
            self.deferred
                .retain(|(_, deferred)| !matches!(deferred, Deferred::Start(due) if *due == machine));
            self.bounce(machine);
        }
        down
    }

    pub(super) fn start_when_stopped(&mut self, machine: u16) {
        if *self.hosts[usize::from(machine)].gone.lock() {
            return;
        }
        if self.is_running(machine) {
            self.deferred.push((self.now_ms() + 200, Deferred::Start(machine)));
        } else {
            self.start(machine);
        }
    }

    pub(super) fn start_all(&mut self) -> Vec<u16> {
        for host in &self.hosts {
            let status = host.status.lock().clone();
            // The member's departure was committed in the meantime, so do not restart it.
            if status.ended && status.member.is_some_and(|member| !self.is_admitted(member)) {
                *host.gone.lock() = true;
            }
        }
        (0..self.hosts.len() as u16)
            .filter(|machine| self.start(*machine))
            .collect()
    }

    pub(super) fn join(&mut self, machine: u16) -> Option<()> {
        let host = self.hosts.get(usize::from(machine))?;
        let status = host.status.lock().clone();
        let fresh = status.member.is_none();
        let gone = *host.gone.lock() && !*host.running.lock();
        let expelled = host.expelled.load(Ordering::Relaxed);
        if (!fresh && !gone) || expelled || self.joining.contains(&machine) {
            return None;
        }
        if gone && status.member.is_some_and(|member| self.is_admitted(member)) {
            // The departure was never committed. The machine is still a member, and others may depend on its disk.
            *host.gone.lock() = false;
            return self.start(machine).then_some(());
        }
        if gone {
            host.renew();
            self.bounce(machine);
        }
        self.joining.push(machine);
        Some(())
    }

    /// Requests a ticket from a member and hands it to all machines waiting to join.
    pub(super) fn tickets(&mut self) {
        let now = self.now_ms();
        let ticket = self.hosts.iter().find_map(|host| host.ticket.lock().take());
        let is_node = |machine: &u16| self.plan.machines[usize::from(*machine)].node;
        let command = match self.joining.iter().all(is_node) {
            true => HostCommand::NodeTicket,
            false => HostCommand::Ticket,
        };
        if let Some((ticket, for_nodes)) = ticket {
            let (served, waiting): (Vec<u16>, _) =
                self.joining.iter().partition(|machine| is_node(machine) == for_nodes);
            self.joining = waiting;
            for machine in served {
                self.hosts[usize::from(machine)].send(HostCommand::Join(Box::new(ticket.clone())));
            }
            self.ticket_asked_ms = None;
        } else if self.ticket_asked_ms.is_none_or(|at| now > at + 3_000) && self.send_to_any(command).is_some() {
            self.ticket_asked_ms = Some(now);
        }
    }

    /// Returns true if `member` is still admitted, for example because its departure was never committed.
    pub(super) fn is_admitted(&self, member: MemberId) -> bool {
        let newest = self
            .hosts
            .iter()
            .map(|host| host.status.lock().clone())
            .filter(|status| status.member.is_some() && status.member != Some(member))
            .max_by_key(|status| (status.epoch, status.chain.0));
        newest.is_some_and(|status| status.roles.iter().any(|(id, _)| *id == member))
    }

    /// Records whether a returning member was rejected, once the cluster has been healthy for a while since `since`.
    /// During a partition or without a leader, there may be no member that can reject it.
    pub(super) fn check_return(&mut self, machine: u16, member: Option<MemberId>, since: u64) {
        let (now, status) = (self.now_ms(), self.status(machine));
        let hindered = !self.held.is_empty()
            || !self.one_way.is_empty()
            || self.leader().is_none()
            || self.has_hung_disk()
            || (self.router.is_some() && !self.is_running(0));
        let since = if hindered { now } else { since };
        if status.halted.is_none() && now < since + RETURN_MS {
            let again = Deferred::CheckReturn(machine, member, since);
            self.deferred.push((now + RETURN_MS / 8, again));
            return;
        }
        if status.member != member {
            // The machine has rejoined under a new key.
            return;
        }
        if !self.is_running(machine) && status.halted.is_none() && !status.ended {
            // The machine is down again, so there is nothing to reject.
            return;
        }
        if member.is_some_and(|member| self.is_admitted(member)) {
            // The member never departed, so it need not be rejected.
            *self.hosts[usize::from(machine)].gone.lock() = false;
            return;
        }
        let peer_rejected = member.is_some_and(|member| {
            ["expelled", "fenced", "left", "unknown"]
                .iter()
                .any(|why| self.recorder.rejection_count(member, why) > 0)
        });
        let refused = status.ended || status.halted.is_some() || peer_rejected;
        if !refused && now < since + 2 * RETURN_MS {
            // Members that were expelled together may ask each other first, for a few seconds each.
            return self
                .deferred
                .push((now + RETURN_MS / 8, Deferred::CheckReturn(machine, member, since)));
        }
        let reason = status
            .halted
            .unwrap_or_else(|| if refused { "rejected" } else { "no member rejected it" }.into());
        record_rejoin_attempt(&self.recorder, self.now_ms(), machine, refused, reason);
    }
}
