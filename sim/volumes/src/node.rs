//! A simulated machine: the driver of the state machines, and the agent that carries records and reports.

use engenho_replication::{Output, Primary, Record, Replica};

use crate::Checked;
use crate::disk::{Image, SimDisk};
use crate::workload::Device;
use crate::world::{Event, NAMES, World, index_of};

/// The data path's memory.
pub(crate) struct Process {
    pub replica: Replica<SimDisk>,
    pub primary: Primary,
    pub links: [Option<usize>; NAMES.len()],
    /// The token of the last device that was attached.
    pub token: u64,
    /// Whether the report may differ from the published one.
    pub changed: bool,
}

#[derive(Default)]
pub(crate) struct Node {
    pub disk: SimDisk,
    /// The record on the node's disk.
    pub record: Record,
    /// An earlier state of the image.
    pub backup: Option<Image>,
    pub boots: u32,
    pub process: Option<Process>,
    /// The device, which outlives the process but not a power cut.
    pub device: Option<Device>,
    pub down_until_ms: u64,
    /// The end of a process that has announced its stop.
    pub stop_at_ms: Option<u64>,
    /// The time until which the node cannot reach the API.
    pub offline_until_ms: u64,
    /// [`World::losses`] before the latest device began to attach, or before its last acknowledged write.
    pub losses_seen: u64,
    pub poll_at_ms: u64,
}

impl World {
    pub(crate) fn kill(&mut self, node: usize, down_ms: u64) {
        trace!(self, "{} is killed for {down_ms} ms", NAMES[node]);
        self.nodes[node].process = None;
        self.nodes[node].down_until_ms = self.now_ms + down_ms;
        self.nodes[node].disk.medium().changes_left = None;
        if self.stormy && self.rng.u8(0..4) == 0 {
            self.nodes[node].disk.medium().reveal_spare_marks(&mut self.rng);
        }
        for connection in 0..self.connections.len() {
            if self.connections[connection].to == node {
                self.sever(connection);
            }
        }
    }

    pub(crate) fn cut_power(&mut self, node: usize, down_ms: u64) {
        trace!(self, "{} loses power", NAMES[node]);
        self.count("power cuts");
        self.kill(node, down_ms);
        let machine = &mut self.nodes[node];
        machine.boots += 1;
        machine.device = None;
        machine.disk.medium().cut_power(&mut self.rng);
    }

    /// Ends the process or the machine if its disk stopped in the middle of the last step.
    pub(crate) fn stop_if_due(&mut self, node: usize) -> bool {
        let due = self.nodes[node].disk.medium().changes_left == Some(0);
        if due {
            let down_ms = self.outage_ms();
            if self.rng.bool() {
                self.kill(node, down_ms)
            } else {
                self.cut_power(node, down_ms)
            }
        }
        due
    }

    fn start(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        let resumed = machine.device.as_ref().map(|device| device.token);
        let mut primary = Primary::new(NAMES[node], self.rng.u64(..), resumed, self.tuning);
        let mut unanswered: Vec<_> = machine.device.iter().flat_map(|device| &device.unanswered).collect();
        self.rng.shuffle(&mut unanswered);
        unanswered
            .into_iter()
            .for_each(|(tag, operation)| primary.submit(u64::from(*tag), operation.io.clone()));
        let replica = Replica::new(
            machine.disk.clone(),
            NAMES[node],
            &machine.boots.to_string(),
            self.rng.u64(..),
            self.tuning,
        );
        machine.process = Some(Process {
            replica,
            primary,
            links: Default::default(),
            token: 0,
            changed: true,
        });
    }

    pub(crate) fn run_agent(&mut self, node: usize) -> Checked {
        if self.nodes[node]
            .stop_at_ms
            .take_if(|at_ms| *at_ms <= self.now_ms)
            .is_some()
        {
            let down_ms = self.outage_ms();
            self.kill(node, down_ms);
        }
        if self.nodes[node].down_until_ms > self.now_ms {
            return Ok(());
        }
        let mut news = self.nodes[node].process.is_none();
        if news {
            self.start(node);
        }
        let machine = &mut self.nodes[node];
        let online = machine.offline_until_ms.max(self.control.no_quorum_until_ms) <= self.now_ms;
        let record = if self.rng.u8(0..4) == 0 {
            &self.control.previous
        } else {
            &self.control.object.record
        };
        let concerned = record.mentions(NAMES[node]) || machine.record.mentions(NAMES[node]);
        if online && concerned && record.supersedes(&machine.record) {
            machine.record = record.clone();
            news = true;
        }
        for (snapshot, _) in machine.disk.medium().snapshots.values_mut() {
            if !snapshot.finished && self.rng.u8(0..8) == 0 {
                snapshot.finished = true;
                news = true;
            }
        }
        let Some(process) = &mut machine.process else {
            return Ok(());
        };
        let has_failed = machine.disk.medium().disabled;
        if news || (self.rng.u8(0..10) == 0 && (has_failed || process.replica.report().problem.is_some())) {
            process.replica.apply(&machine.record);
            process.primary.apply(&machine.record);
            process.changed = true;
        }
        if self.stop_if_due(node) {
            return Ok(());
        }
        if self.nodes[node].record.is_primary(NAMES[node]) {
            for to in self.nodes[node].record.write_set().map(index_of).collect::<Vec<_>>() {
                news |= self.dial(node, to);
            }
        }
        if self.manage_device(node) || news {
            self.poll(node)?;
        }
        if online && self.rng.u8(0..4) > 0 {
            self.publish(node);
        }
        Ok(())
    }

    fn publish(&mut self, node: usize) {
        if let Some(process) = &mut self.nodes[node].process
            && self.control.object.record.mentions(NAMES[node])
            && std::mem::take(&mut process.changed)
        {
            let mut report = process.replica.report();
            report.primary = process.primary.report();
            // The data must be safe without a lease. `sim-model` checks those.
            let fencing = self.control.object.record.fencing.as_ref();
            report.fenced = fencing
                .map(|fencing| fencing.since)
                .filter(|since| *since <= report.revision);
            if self.control.object.reports.get(NAMES[node]) != Some(&report) {
                trace!(self, "{} reports {report:?}", NAMES[node]);
                self.control.edit().reports.insert(NAMES[node].to_owned(), report);
            }
        }
    }

    pub(crate) fn poll_within(&mut self, node: usize, delay_ms: u64) {
        let at_ms = self.now_ms + delay_ms;
        if !(self.now_ms + 1..=at_ms).contains(&self.nodes[node].poll_at_ms) {
            self.nodes[node].poll_at_ms = at_ms;
            self.schedule(at_ms, Event::Poll(node));
        }
    }

    pub(crate) fn poll(&mut self, node: usize) -> Checked {
        let Some(process) = &mut self.nodes[node].process else {
            return Ok(());
        };
        process.changed = true;
        let outputs = process.primary.poll(self.now_ms);
        let (links, delay_ms) = (process.links, process.primary.poll_after_ms());
        self.poll_within(node, delay_ms);
        for output in outputs {
            match output {
                Output::Send { to, request } => {
                    let connection = links[index_of(&to)].expect("requests go only to connected nodes");
                    self.transmit(connection, Event::Request(connection, request));
                }
                Output::Reconnect { node } => {
                    let connection = links[index_of(&node)].expect("only a connection can be silent");
                    self.schedule(self.now_ms, Event::Reset(connection));
                }
                Output::Done { tag, result } => self.complete(node, tag as u32, result)?,
            }
        }
        self.observe_device(node)
    }
}
