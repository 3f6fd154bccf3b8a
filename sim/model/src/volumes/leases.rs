//! The pods of a volume through a failover: the product's lease rule and planner, in discrete time.
//!
//! The pod runs on `a`, and may move to `b` at any moment. No message has to arrive, which covers every partial
//! partition, and a member that is dead or hung while its data path goes on.

use std::collections::BTreeMap;

use engenho_replication::{
    Fault, Grants, LEASE_WAIT_MS, Lease, LeaseState, Phase, Placement, PrimaryReport, Record, ReplicaReport,
    ReplicaState, Report, Wish,
};
use stateright::{Model, Property};

use super::shared::Shared;
use super::{NAMES, ONE_POD, PROGRESS, cluster, enable, plan_fully};

const HOLDER: usize = 0;
const SUCCESSOR: usize = 1;
/// The interval at which the holder reviews its lease.
const REVIEW_MS: u64 = 1_000;
/// The time from the expiry of a lease to the end of its pod.
const KILL_MS: u64 = 2_000;

/// The copies at the start.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Copies {
    Two,
    /// The third one may be dropped.
    Three,
    /// The second one is about to be resynced.
    Joining,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Action {
    Tick,
    /// The holder asks a copy for the lease.
    Ask(usize),
    /// The holder renews the lease through the quorum.
    Renew,
    /// A node receives the current record.
    Sync(usize),
    /// A node reports that the lease has ended.
    Confirm(usize),
    Move,
    StartPod(usize),
    /// The holder's kubelet ends the deleted pod.
    EndPod,
    /// A node's data path is replaced.
    Restart(usize),
    Elect,
    /// The planner drops the third copy, or promotes the second.
    ChangeCopies,
}

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
enum Pod {
    None,
    Running,
    Dying { until_ms: u64 },
}

#[derive(Clone, Hash)]
struct Node {
    record: Shared<Record>,
    grants: Grants,
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub(crate) struct State {
    now_ms: u64,
    nodes: Vec<Shared<Node>>,
    lease: Shared<Lease>,
    pods: [Pod; 2],
    record: Shared<Record>,
    fenced: [Option<u64>; NAMES.len()],
    renewal: Option<u64>,
    leader: Shared<Grants>,
    is_moved: bool,
    restarts_left: u8,
}

pub(crate) struct Leases {
    pub copies: Copies,
    pub tick_ms: u64,
    pub ticks: u64,
    /// The number of elections and restarts of a data path.
    pub restarts: u8,
    pub bug: Option<&'static str>,
}

fn record(revision: u64, states: &[ReplicaState]) -> Shared<Record> {
    let placement = |state: &ReplicaState| Placement {
        state: *state,
        since: revision,
        ..Placement::default()
    };
    let names = NAMES.iter().map(|name| name.to_string());
    let facts = cluster(0, |_| true).nodes.into_iter().take(states.len());
    Shared::new(Record {
        revision,
        epoch: revision,
        phase: Phase::Active,
        primary: Some(NAMES[HOLDER].to_owned()),
        attached: true,
        guarded: true,
        replicas: names.zip(states.iter().map(placement)).collect(),
        nodes: facts.map(|(name, facts)| (name, facts.peer)).collect(),
        ..Record::default()
    })
}

impl State {
    fn review(&mut self) -> LeaseState {
        let state = self
            .lease
            .review(&self.nodes[HOLDER].record, NAMES[HOLDER], self.now_ms);
        self.pods[HOLDER] = match self.pods[HOLDER] {
            Pod::Running if state == LeaseState::Expired => Pod::Dying {
                until_ms: self.now_ms + KILL_MS,
            },
            Pod::Dying { until_ms } if until_ms <= self.now_ms => Pod::None,
            pod => pod,
        };
        state
    }

    fn pass(&mut self, time_ms: u64) {
        for _ in 0..time_ms / REVIEW_MS {
            self.now_ms += REVIEW_MS;
            self.review();
        }
        if self.record.fencing.is_some() {
            self.plan(None);
        }
    }

    /// Runs the leader at once, which gives the holder the least time.
    fn plan(&mut self, news: Option<(usize, Report)>) {
        let report = |fenced| Report {
            fenced,
            ..Report::default()
        };
        let names = NAMES.iter().map(|name| name.to_string());
        let mut reports = BTreeMap::from_iter(names.zip(self.fenced.map(report)));
        reports.extend(news.map(|(node, report)| (NAMES[node].to_owned(), report)));
        let wish = Wish {
            replicas: self.nodes.len(),
            attached: Some(NAMES[if self.is_moved { SUCCESSOR } else { HOLDER }].to_owned()),
            renewal_left_ms: self.leader.observe(self.renewal, self.now_ms),
            ..Wish::default()
        };
        if let Some(record) = plan_fully(&self.record, &reports, &wish, &cluster(0, |_| true)) {
            self.record = Shared::new(record);
        }
    }

    fn is_current(&self, node: usize) -> bool {
        self.nodes[node].record.revision == self.record.revision
    }

    /// Returns the report that ends the resync, or that gives up the third copy, if the holder can bring that about.
    fn change_of_copies(&self) -> Option<(usize, Report)> {
        if self.is_moved || !self.is_current(HOLDER) {
            return None;
        }
        let mut report = Report {
            revision: self.record.revision,
            ..Report::default()
        };
        if self.record.state_of(NAMES[2]) == Some(ReplicaState::InSync) {
            report.primary = Some(PrimaryReport {
                epoch: self.record.epoch,
                answering: [NAMES[HOLDER].to_owned()].into(),
                faults: [(NAMES[2].to_owned(), Fault::Unreachable)].into(),
                ..PrimaryReport::default()
            });
            return Some((HOLDER, report));
        }
        let target = &self.record.replicas[NAMES[SUCCESSOR]];
        report.replica = Some(ReplicaReport {
            complete: true,
            joined: target.since,
            ..ReplicaReport::default()
        });
        (target.state == ReplicaState::Syncing && self.is_current(SUCCESSOR)).then_some((SUCCESSOR, report))
    }

    /// Returns `None` if the action is not possible.
    fn take(&mut self, action: Action, tick_ms: u64) -> Option<()> {
        let require = |holds: bool| holds.then_some(());
        let now_ms = self.now_ms;
        match action {
            Action::Tick => self.pass(tick_ms),
            Action::Ask(copy) => {
                require(Lease::grantors(&self.nodes[HOLDER].record, NAMES[HOLDER]).any(|node| node == NAMES[copy]))?;
                let Node { record, grants } = &mut *self.nodes[copy];
                require(grants.grant(record, NAMES[HOLDER], now_ms))?;
                self.lease.note_grant(NAMES[copy], now_ms);
            }
            Action::Renew => {
                require(self.record.is_attached_to(NAMES[HOLDER]) && self.review() != LeaseState::Fresh)?;
                self.renewal = Some(now_ms);
                self.lease.note_renewal(now_ms);
                self.plan(None);
            }
            Action::Sync(node) => {
                require(!self.is_current(node))?;
                let Node { record, grants } = &mut *self.nodes[node];
                grants.leave_record(record, NAMES[node], now_ms);
                *record = self.record.clone();
            }
            Action::Confirm(node) => {
                let has_device = self.pods.get(node).is_some_and(|pod| *pod != Pod::None);
                let Node { record, grants } = &*self.nodes[node];
                let fenced = grants.confirm(record, NAMES[node], has_device, now_ms);
                require(self.record.fencing.is_some() && fenced != self.fenced[node])?;
                self.fenced[node] = fenced;
                self.plan(None);
            }
            Action::Move => {
                require(!self.is_moved)?;
                self.is_moved = true;
                self.plan(None);
            }
            Action::StartPod(node) => {
                require(self.pods[node] == Pod::None && self.nodes[node].record.is_attached_to(NAMES[node]))?;
                require(node == SUCCESSOR || now_ms < self.lease.until_ms())?;
                self.pods[node] = Pod::Running;
            }
            Action::EndPod => {
                require(self.is_moved && self.pods[HOLDER] != Pod::None)?;
                self.pods[HOLDER] = Pod::None;
            }
            Action::Restart(node) => {
                self.restarts_left = self.restarts_left.checked_sub(1)?;
                self.nodes[node].grants = Grants::new(now_ms);
                if node == HOLDER {
                    self.lease = Shared::new(Lease::resume(self.lease.until_ms()));
                }
            }
            Action::Elect => {
                self.restarts_left = self.restarts_left.checked_sub(1)?;
                self.leader = Shared::new(Grants::new(now_ms));
                self.plan(None);
            }
            Action::ChangeCopies => {
                let news = self.change_of_copies()?;
                self.plan(Some(news));
            }
        }
        self.review();
        Some(())
    }

    /// Returns whether the pod gets to run: on the holder without the quorum, and on an in-sync successor without the
    /// holder.
    fn can_heal(&self) -> bool {
        let mut state = self.clone();
        let node = if self.is_moved { SUCCESSOR } else { HOLDER };
        let actions: &[Action] = match (self.is_moved, self.record.state_of(NAMES[SUCCESSOR])) {
            (false, _) => &[Action::Ask(1), Action::Ask(2)],
            (true, Some(ReplicaState::InSync)) => &[Action::Sync(1), Action::Confirm(1), Action::Sync(1)],
            (true, _) => &[Action::Sync(0), Action::Confirm(0), Action::Sync(1)],
        };
        (0..3).any(|_| {
            for action in actions.iter().chain([&Action::StartPod(node)]) {
                state.take(*action, 0);
            }
            let runs = state.pods[node] == Pod::Running;
            if !runs {
                state.pass(LEASE_WAIT_MS);
            }
            runs
        })
    }
}

impl Model for Leases {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        use ReplicaState::{Away, InSync, Syncing};
        enable(self.bug);
        let (known, current) = match self.copies {
            Copies::Two => (record(1, &[InSync; 2]), None),
            Copies::Three => (record(1, &[InSync; 3]), None),
            Copies::Joining => (record(1, &[InSync, Away]), Some(record(2, &[InSync, Syncing]))),
        };
        let node = Shared::new(Node {
            record: known.clone(),
            grants: Grants::new(0),
        });
        let mut state = State {
            now_ms: 0,
            nodes: vec![node; known.replicas.len()],
            lease: Shared::new(Lease::default()),
            pods: [Pod::None; 2],
            record: current.unwrap_or(known),
            fenced: Default::default(),
            renewal: None,
            leader: Shared::new(Grants::new(0)),
            is_moved: false,
            restarts_left: self.restarts,
        };
        state.review();
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend((state.now_ms < self.ticks * self.tick_ms).then_some(Action::Tick));
        actions.extend([
            Action::Renew,
            Action::Move,
            Action::EndPod,
            Action::Elect,
            Action::ChangeCopies,
        ]);
        actions.extend([HOLDER, SUCCESSOR].map(Action::StartPod));
        for node in 0..state.nodes.len() {
            actions.extend([Action::Ask, Action::Sync, Action::Confirm, Action::Restart].map(|action| action(node)));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        enable(self.bug);
        let mut next = state.clone();
        next.take(action, self.tick_ms).map(|()| next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_POD, |_, state: &State| state.pods.contains(&Pod::None)),
            Property::always(PROGRESS, |model: &Self, state: &State| {
                enable(model.bug);
                state.can_heal()
            }),
            Property::sometimes("the pod moves without its node", |_, state: &State| {
                state.pods[SUCCESSOR] == Pod::Running && state.fenced[HOLDER].is_none()
            }),
        ]
    }
}
