//! The data of a volume through a failover: the product's planner, primaries and replicas, message by message.
//!
//! `a` and `b` have the copies, and the pod starts on `a`. It may move at any moment, also off a healthy node, and its
//! replacement waits for no lease: the data must not depend on a clock.

use std::collections::BTreeMap;

use engenho_replication::{Record, Report, Wish};
use stateright::{Model, Property};

use super::machine::{History, Machine};
use super::shared::Shared;
use super::{NAMES, NO_LOST_WRITE, ONE_WRITER, PROGRESS, SUITE, cluster, enable, index_of, plan_fully};

/// The planner's longest delay before a resync.
const BACKOFF_MS: u64 = 300_000;
const HEALING_ROUNDS_MAX: usize = 6;
const STEPS_MAX: usize = 500;

/// The number of times that each kind of event may still happen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
pub(crate) struct Budget {
    pub writes: u8,
    pub moves: u8,
    /// Partitions of two nodes, power cuts, reboots, crashes of a data path, and at most one rollback.
    pub faults: u8,
    /// Ends of a partition or a power cut. The check of progress ends all others.
    pub repairs: u8,
    pub checkpoints: u8,
}

/// The volume at the start.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Start {
    Healthy,
    /// The copy on `b` has missed a write, and is about to be resynced.
    Stale,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Action {
    /// The next request from one node to another is executed and answered.
    Deliver(usize, usize),
    /// A node receives the current record.
    Sync(usize),
    /// The planner runs on new reports from the primary, or from all.
    Plan(Option<usize>),
    Write(usize),
    Move(usize),
    Checkpoint(usize),
    Cut(usize, usize),
    /// `Cut`, after the next request was executed.
    LoseAnswer(usize, usize),
    Mend(usize, usize),
    Crash(usize),
    PowerOff(usize),
    Reboot(usize),
    /// `Reboot`, with the disk of the start.
    RollBack(usize),
    PowerOn(usize),
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub(crate) struct State {
    machines: Vec<Shared<Machine>>,
    record: Shared<Record>,
    reports: Shared<BTreeMap<String, Report>>,
    attached: usize,
    now_ms: u64,
    is_off: [bool; NAMES.len()],
    is_cut: [[bool; NAMES.len()]; NAMES.len()],
    /// The number of connections that each node has accepted.
    accepted: [u64; NAMES.len()],
    rolled_back: Option<usize>,
    history: History,
    budget: Budget,
}

pub(crate) struct Data {
    start: State,
    bug: Option<&'static str>,
}

impl Data {
    /// Creates the model for 2 or 3 nodes.
    pub(crate) fn new(nodes: usize, volume: Start, budget: Budget, bug: Option<&'static str>) -> Self {
        enable(None);
        let mut start = State {
            machines: (0..nodes).map(|index| Shared::new(Machine::new(index))).collect(),
            record: Shared::new(Record::default()),
            reports: Shared::new(BTreeMap::new()),
            attached: 0,
            now_ms: 0,
            is_off: Default::default(),
            is_cut: Default::default(),
            accepted: Default::default(),
            rolled_back: None,
            history: History::default(),
            budget,
        };
        assert!(start.heal(), "failed to create the volume");
        // Two checkpoints clear the marks of the first write.
        (0..2).for_each(|_| start.pass_time());
        if volume == Start::Stale {
            for action in [Action::Cut(0, 1), Action::Write(0)] {
                start.take(action, None);
                start.settle();
            }
            start.take(Action::Mend(0, 1), None);
        }
        Self { start, bug }
    }
}

impl State {
    fn running(&self) -> impl Iterator<Item = usize> + Clone {
        (0..self.machines.len()).filter(|node| !self.is_off[*node])
    }

    fn pairs(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        let nodes = self.machines.len();
        (0..nodes).flat_map(move |from| (0..nodes).filter(move |to| *to != from).map(move |to| (from, to)))
    }

    /// Returns whether a request can arrive. A replica that does not know of the primary yet would only delay it.
    fn can_deliver(&self, from: usize, to: usize) -> bool {
        let sender = &self.machines[from];
        let known = &self.machines[to].record;
        let is_waiting = sender.links[to].as_ref().is_some_and(|(_, queue)| !queue.is_empty());
        is_waiting && (known.revision >= sender.record.epoch || known.is_primary(NAMES[from]))
    }

    /// Returns the records and requests that are on their way.
    fn arrivals(&self) -> impl Iterator<Item = Action> {
        let is_behind = |node: &usize| {
            let known = &self.machines[*node].record;
            self.record.supersedes(known) && (self.record.mentions(NAMES[*node]) || known.mentions(NAMES[*node]))
        };
        let requests = self.pairs().filter(|(from, to)| self.can_deliver(*from, *to));
        let records = self.running().filter(is_behind).map(Action::Sync);
        records.chain(requests.map(|(from, to)| Action::Deliver(from, to)))
    }

    fn run(&mut self, node: usize) {
        self.machines[node].run(&mut self.history);
    }

    /// Opens and closes connections, as the records, the power and the partitions allow.
    fn connect(&mut self) {
        for (from, to) in self.pairs() {
            let record = &self.machines[from].record;
            let is_wanted = record.is_primary(NAMES[from]) && record.write_set().any(|node| node == NAMES[to]);
            let is_linked = is_wanted && !self.is_off[from] && !self.is_off[to] && !self.is_cut[from][to];
            if !is_linked {
                self.disconnect(from, to);
            } else if self.machines[from].links[to].is_none() {
                self.accepted[to] += 1;
                self.machines[from].links[to] = Some((self.accepted[to], Default::default()));
                self.machines[from].primary.connected(NAMES[to]);
                self.run(from);
            }
        }
    }

    fn disconnect(&mut self, from: usize, to: usize) {
        if self.machines[from].links[to].is_some() {
            self.machines[from].links[to] = None;
            self.machines[from].primary.disconnected(NAMES[to]);
            self.run(from);
        }
    }

    /// Starts a node's new process, which has none of the old connections.
    fn reappear(&mut self, node: usize) {
        (0..self.machines.len()).for_each(|from| self.disconnect(from, node));
        self.run(node);
    }

    fn deliver(&mut self, from: usize, to: usize, is_answered: bool) {
        let (connection, queue) = self.machines[from].links[to].as_mut().expect("a link");
        let connection = *connection;
        let request = queue.pop_front().expect("a request");
        let response = self.machines[to].replica.handle(NAMES[from], connection, request);
        if is_answered {
            self.machines[from].primary.receive(NAMES[to], response);
            self.run(from);
        }
    }

    /// Returns whether the record has changed.
    fn plan(&mut self, reporter: Option<usize>) -> bool {
        let reporters = self.running().filter(|node| reporter.is_none_or(|only| only == *node));
        for node in Vec::from_iter(reporters.filter(|node| self.record.mentions(NAMES[*node]))) {
            let report = self.machines[node].report();
            if self.reports.get(NAMES[node]) != Some(&report) {
                self.reports.insert(NAMES[node].to_owned(), report);
            }
        }
        self.decide()
    }

    fn decide(&mut self) -> bool {
        let wish = Wish {
            size_bytes: 1,
            replicas: 2,
            attached: Some(NAMES[self.attached].to_owned()),
            ..Wish::default()
        };
        let cluster = cluster(self.now_ms, |node| !self.is_off[node]);
        let Some(mut record) = plan_fully(&self.record, &self.reports, &wish, &cluster) else {
            return false;
        };
        record.attached |= record.fencing.take().is_some();
        let previous = std::mem::replace(&mut self.record, Shared::new(record));
        // A delay of these records would only multiply the states.
        if self.record.epoch == previous.epoch && self.record.replicas == previous.replicas {
            for node in Vec::from_iter(self.running().filter(|node| self.machines[*node].record == previous)) {
                self.take(Action::Sync(node), None);
            }
        }
        true
    }

    fn set_cut(&mut self, one: usize, other: usize, is_cut: bool) {
        self.is_cut[one][other] = is_cut;
        self.is_cut[other][one] = is_cut;
    }

    /// Returns false if the action has no effect.
    fn take(&mut self, action: Action, start: Option<&Self>) -> bool {
        match action {
            Action::Deliver(from, to) => self.deliver(from, to, true),
            Action::Sync(node) => {
                self.machines[node].apply(self.record.clone());
                self.run(node);
            }
            Action::Plan(reporter) => return self.plan(reporter),
            Action::Write(node) => {
                self.machines[node].write(&mut self.history);
                self.run(node);
            }
            Action::Move(node) => {
                self.attached = node;
                self.decide();
            }
            Action::Checkpoint(node) => {
                self.machines[node].pass_time();
                self.run(node);
            }
            Action::Cut(one, other) => self.set_cut(one, other, true),
            Action::LoseAnswer(from, to) => {
                self.deliver(from, to, false);
                self.set_cut(from, to, true);
            }
            Action::Mend(one, other) => {
                self.set_cut(one, other, false);
                self.now_ms += BACKOFF_MS;
            }
            Action::Crash(node) => {
                self.machines[node].restart();
                self.reappear(node);
            }
            Action::PowerOff(node) => {
                self.is_off[node] = true;
                self.machines[node].reboot();
            }
            Action::Reboot(node) => {
                self.machines[node].reboot();
                self.reappear(node);
            }
            Action::RollBack(node) => {
                self.rolled_back = Some(node);
                self.machines[node].roll_back(&start.expect("the first state").machines[node], &self.record);
                self.reappear(node);
            }
            Action::PowerOn(node) => {
                self.is_off[node] = false;
                self.now_ms += BACKOFF_MS;
                self.run(node);
            }
        }
        self.connect();
        true
    }

    /// Lets everything arrive, and plans, until nothing changes.
    fn settle(&mut self) {
        for _ in 0..STEPS_MAX {
            let action = self.arrivals().next().unwrap_or(Action::Plan(None));
            if !self.take(action, None) {
                return;
            }
        }
    }

    fn pass_time(&mut self) {
        self.now_ms += BACKOFF_MS;
        for node in 0..self.machines.len() {
            self.take(Action::Checkpoint(node), None);
        }
        self.settle();
    }

    /// Ends all faults. Returns whether both copies get in sync, and the pod then completes a write.
    fn heal(&mut self) -> bool {
        self.is_cut = Default::default();
        for node in 0..self.machines.len() {
            if self.is_off[node] {
                self.take(Action::PowerOn(node), None);
            }
        }
        self.connect();
        self.settle();
        for _ in 0..HEALING_ROUNDS_MAX {
            if self.record.in_sync().count() == 2 && self.machines[self.attached].can_write() {
                self.take(Action::Write(self.attached), None);
                self.settle();
                return self.history.acknowledged == self.history.written && !self.history.has_stale_read;
            }
            self.pass_time();
        }
        false
    }

    /// Every state leads to one in which nothing is on its way, so only those are healed.
    fn can_heal(&self) -> bool {
        self.arrivals().next().is_some() || self.clone().heal()
    }

    fn keeps_writes(&self) -> bool {
        let mut copies = self.record.in_sync().map(index_of);
        let has_all = |node: usize| self.machines[node].replica.disk().durable >= self.history.acknowledged;
        !self.history.has_stale_read && copies.all(|node| has_all(node) || self.rolled_back == Some(node))
    }

    fn faults(&self, actions: &mut Vec<Action>) {
        for (from, to) in self
            .pairs()
            .filter(|(from, to)| self.machines[*from].links[*to].is_some())
        {
            actions.push(Action::Cut(from, to));
            actions.extend(self.can_deliver(from, to).then_some(Action::LoseAnswer(from, to)));
        }
        for node in self.running().filter(|node| self.record.mentions(NAMES[*node])) {
            actions.extend([Action::Crash(node), Action::PowerOff(node), Action::Reboot(node)]);
            // Nothing can reveal the rollback of the only copy.
            let is_redundant = node < 2 && self.record.in_sync().count() == 2;
            actions.extend((is_redundant && self.rolled_back.is_none()).then_some(Action::RollBack(node)));
        }
    }
}

impl Model for Data {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.start.clone()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(state.arrivals());
        actions.push(Action::Plan(None));
        let budget = state.budget;
        for (node, machine) in state.machines.iter().enumerate() {
            actions.extend((budget.moves > 0 && node != state.attached).then_some(Action::Move(node)));
            if state.is_off[node] {
                actions.extend((budget.repairs > 0).then_some(Action::PowerOn(node)));
                continue;
            }
            actions.extend(state.record.is_primary(NAMES[node]).then_some(Action::Plan(Some(node))));
            if machine.can_write() {
                actions.extend((budget.writes > 0).then_some(Action::Write(node)));
                actions.extend((budget.checkpoints > 0).then_some(Action::Checkpoint(node)));
            }
        }
        let cut = state
            .pairs()
            .filter(|(one, other)| one < other && state.is_cut[*one][*other]);
        if budget.repairs > 0 {
            actions.extend(cut.map(|(one, other)| Action::Mend(one, other)));
        }
        if budget.faults > 0 {
            state.faults(actions);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        enable(self.bug);
        let mut next = state.clone();
        match action {
            Action::Write(_) => next.budget.writes -= 1,
            Action::Move(_) => next.budget.moves -= 1,
            Action::Checkpoint(_) => next.budget.checkpoints -= 1,
            Action::Cut(..)
            | Action::LoseAnswer(..)
            | Action::Crash(_)
            | Action::PowerOff(_)
            | Action::Reboot(_)
            | Action::RollBack(_) => {
                next.budget.faults -= 1;
            }
            Action::Mend(..) | Action::PowerOn(_) => next.budget.repairs -= 1,
            Action::Deliver(..) | Action::Sync(_) | Action::Plan(_) => {}
        }
        next.take(action, Some(&self.start)).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(ONE_WRITER, |_, state: &State| !state.history.has_two_writers),
            Property::always(NO_LOST_WRITE, |_, state: &State| state.keeps_writes()),
            Property::always(PROGRESS, |model: &Self, state: &State| {
                enable(model.bug);
                state.can_heal()
            }),
            Property::sometimes("a later device writes", |model: &Self, state: &State| {
                let before = &model.start.history;
                state.history.devices > before.devices && state.history.acknowledged > before.acknowledged
            }),
        ];
        SUITE.narrow(&mut properties, self.bug);
        properties
    }
}
