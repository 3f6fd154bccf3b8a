//! The loop of a control member that has the settings. It sends only while it is the cluster's sender.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_host::announce::{NodeAnnouncement, NotifierReport};
use foundation::Backoff;
use foundation::finding::{Finding, Severity};
use futures_util::future::join_all;
use revoada::PeerStates;
use revoada_core::view::Liveness;
use revoada_core::{Class, MemberId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::ledger::Ledger;
use crate::message;
use crate::plan::{self, Candidate, Damper, Now, Observation};
use crate::receiver::{Kind, Receiver, SecretUrl, Targets};
use crate::service::{Exchange, ListOwn, Notifier, OWN_MAX};

/// Interval of the checks that follow from the store or the clock. Other changes wake the loop.
const IDLE: Duration = Duration::from_secs(10);
/// The same while a notification is about to be due, and the time for gossip to spread an announcement.
const BUSY: Duration = Duration::from_secs(2);
/// Shortest time between two passes, which also keeps to the rate limits of chat services.
const PAUSE: Duration = Duration::from_secs(1);
const CALL_DEADLINE: Duration = Duration::from_secs(2);
const RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(20));
/// Time after a member's start in which its findings may still be missing.
const WARM_UP_MS: u64 = 15_000;
/// Time for the survival model to produce a first result for a new sender.
const FIRST_RESULT: Duration = Duration::from_secs(6);
/// Number of findings that a member of another class than control may report.
const NODE_FINDINGS_MAX: usize = 8;
/// Interval of the heartbeat. It is just below a multiple of [`IDLE`].
const HEARTBEAT: Duration = Duration::from_secs(29);
/// Interval at which Alertmanager gets the firing alerts again, because it forgets them when it restarts.
const REFRESH: Duration = Duration::from_secs(3600);
/// Time for which a failure is shown by a member that is no longer the sender.
const FAILURE_SHOWN: Duration = Duration::from_secs(120);

const TEST_REMEDY: &str = "correct the setting or its server, and run `engenho notify test`";

pub(crate) struct Sender<'a> {
    notifier: &'a Notifier,
    report: NotifierReport,
    damper: Damper,
    /// The time since which this member is the sender.
    since: Option<Instant>,
    /// The own findings of other members, with the digest that they announced.
    of_peers: BTreeMap<MemberId, (String, Vec<Finding>)>,
    /// The candidates at the last exchange of ledgers that all answered.
    exchanged_with: BTreeSet<MemberId>,
    /// The time of the last failed notification, and of the next attempt.
    failed: Option<(Instant, Instant)>,
    /// Changes when any member has sent something since that failure.
    progress: watch::Receiver<Ledger>,
    refreshed: Instant,
    beaten: Option<Instant>,
    /// The time since which the heartbeat fails.
    beat_failing: Option<Instant>,
}

/// The live members, as gossip shows them.
struct Peers {
    candidates: Vec<Candidate>,
    /// The digests of those that have findings of their own.
    digests: BTreeMap<MemberId, String>,
}

fn is_dead(liveness: Liveness) -> bool {
    matches!(liveness, Liveness::Dead { .. } | Liveness::Unknown)
}

fn dead_members(peers: &PeerStates) -> Vec<MemberId> {
    let dead = peers.iter().filter(|(_, peer)| is_dead(peer.liveness));
    dead.map(|(id, _)| *id).collect()
}

impl<'a> Sender<'a> {
    /// Follows the settings. Never returns.
    pub(crate) async fn run(notifier: &'a Notifier) {
        let setup = &notifier.setup;
        let mut changes = notifier.targets.subscribe();
        setup.member.wait_for_failure_detector().await;
        loop {
            let targets = changes.borrow_and_update().clone();
            if targets == Targets::default() {
                let _ = changes.changed().await;
                continue;
            }
            let mut sender = Self::new(notifier);
            tokio::select! {
                () = sender.serve(&targets) => {}
                _ = changes.changed() => {}
            }
            setup.announcer.update(|_, extra| extra.notifier = None);
            setup.findings.clear("notify");
            setup.findings.clear("heartbeat");
        }
    }

    fn new(notifier: &'a Notifier) -> Self {
        Self {
            notifier,
            report: NotifierReport {
                since_ms: notifier.setup.member.clock().unix_ms(),
                failures: 0,
            },
            damper: Damper::default(),
            since: None,
            of_peers: BTreeMap::new(),
            exchanged_with: BTreeSet::new(),
            failed: None,
            progress: notifier.ledger.subscribe(),
            refreshed: Instant::now(),
            beaten: None,
            beat_failing: None,
        }
    }

    fn announce(&self) {
        let report = Some(self.report);
        self.notifier.setup.announcer.update(|_, extra| extra.notifier = report);
    }

    fn now(&self) -> Now {
        let member = &self.notifier.setup.member;
        Now {
            uptime_ms: member.now_ms(),
            unix_ms: member.clock().unix_ms(),
        }
    }

    /// Never returns.
    async fn serve(&mut self, targets: &Targets) {
        let setup = &self.notifier.setup;
        let mut states = setup.member.watch_peer_states();
        let mut health = setup.member.watch_health();
        self.announce();
        sleep(BUSY).await;
        loop {
            let dead = dead_members(&states.borrow());
            health.mark_unchanged();
            let peers = self.peers();
            let is_sender = plan::sender(&peers.candidates) == Some(setup.member.id());
            if is_sender {
                Box::pin(self.pass(targets, &peers)).await;
            } else {
                self.stand_by();
            }
            sleep(PAUSE).await;
            let is_new = self.since.is_some_and(|since| since.elapsed() < FIRST_RESULT + BUSY);
            let is_busy = is_new || self.damper.is_busy(self.now());
            tokio::select! {
                () = setup.member.tick(if is_busy { BUSY } else { IDLE }) => {}
                () = setup.findings.changed(), if is_sender => {}
                Ok(()) = health.changed(), if is_sender => {}
                true = async { states.wait_for(|now| dead_members(now) != dead).await.is_ok() } => {}
            }
        }
    }

    fn peers(&self) -> Peers {
        let member = &self.notifier.setup.member;
        let view = member.membership_view();
        let replicas = view.replicas();
        let states = member.watch_peer_states().borrow().clone();
        let mut reports = vec![(member.id(), self.report)];
        let mut digests = BTreeMap::new();
        for (id, state) in states.iter() {
            if *id != member.id() && !is_dead(state.liveness) {
                let extra = NodeAnnouncement::of(&state.announcement);
                reports.extend(extra.notifier.map(|report| (*id, report)));
                digests.extend(extra.findings.map(|digest| (*id, digest)));
            }
        }
        reports.retain(|(id, _)| view.chain().class(id) == Some(Class::Control));
        let candidates = reports.into_iter().map(|(id, report)| Candidate {
            id,
            is_replica: replicas.contains(&id),
            report,
        });
        Peers {
            candidates: candidates.collect(),
            digests,
        }
    }

    fn stand_by(&mut self) {
        self.damper = Damper::default();
        self.since = None;
        self.of_peers.clear();
        self.exchanged_with.clear();
        self.beat_failing = None;
        self.notifier.setup.findings.clear("heartbeat");
        self.expire_failure();
    }

    fn expire_failure(&mut self) {
        let has_recovered = self.progress.has_changed().unwrap_or(false);
        if self
            .failed
            .take_if(|(at, _)| has_recovered || at.elapsed() > FAILURE_SHOWN)
            .is_some()
        {
            self.notifier.setup.findings.clear("notify");
        }
    }

    async fn pass(&mut self, targets: &Targets, peers: &Peers) {
        let seen = self.observe(peers).await;
        if let Some(receiver) = &targets.notify {
            let others = BTreeSet::from_iter(peers.candidates.iter().map(|it| it.id));
            self.notify(receiver, &seen, &others).await;
        }
        let is_due = self.beaten.is_none_or(|at| at.elapsed() >= HEARTBEAT);
        if let Some(url) = targets.heartbeat.as_ref().filter(|_| is_due && seen.is_well()) {
            self.beat(url).await;
        }
    }

    async fn observe(&mut self, peers: &Peers) -> Observation {
        let setup = &self.notifier.setup;
        let member = &setup.member;
        self.of_peers.retain(|id, _| peers.digests.contains_key(id));
        let stale = peers.digests.iter();
        let stale = stale.filter(|(id, digest)| self.of_peers.get(*id).is_none_or(|(known, _)| known != *digest));
        let stale = Vec::from_iter(stale.map(|(id, digest)| (*id, digest.clone())));
        let calls = Vec::from_iter(stale.iter().map(|(id, _)| member.request(*id, &ListOwn, CALL_DEADLINE)));
        let answers = join_all(calls).await;

        let view = member.membership_view();
        let name = |id: &MemberId| view.chain().member(id).map(|admitted| admitted.name.clone());
        let states = member.watch_peer_states().borrow().clone();
        let is_back =
            |liveness| matches!(liveness, Liveness::Alive { since_ms } if member.now_ms() >= since_ms + WARM_UP_MS);
        let silent = states
            .iter()
            .filter(|(id, state)| **id != member.id() && !is_back(state.liveness));
        let mut silent = Vec::from_iter(silent.map(|(id, _)| *id));
        for ((id, digest), answer) in stale.into_iter().zip(answers) {
            let Ok(mut own) = answer else {
                silent.push(id);
                continue;
            };
            own.truncate(OWN_MAX);
            // A node is less trusted, and speaks only for itself.
            if view.chain().class(&id) != Some(Class::Control) {
                let name = name(&id).unwrap_or_default();
                let limit = |finding: Finding| Finding {
                    severity: finding.severity.min(Severity::Warning),
                    ..finding.about_member(&name)
                };
                own = Vec::from_iter(own.into_iter().take(NODE_FINDINGS_MAX).map(limit));
            }
            self.of_peers.insert(id, (digest, own));
        }
        // The checks decode stored objects.
        let registry = Arc::clone(&setup.findings);
        let Ok(all) = tokio::task::spawn_blocking(move || registry.all()).await else {
            return Observation::default();
        };
        let mut findings = Vec::from_iter(all.into_iter().map(|finding| (finding, None)));
        let own = setup.findings.own().into_iter().filter(plan::is_sent);
        findings.extend(own.map(|finding| (finding, Some(setup.name.clone()))));
        for (id, (_, own)) in &self.of_peers {
            findings.extend(own.iter().map(|finding| (finding.clone(), name(id))));
        }
        let mut seen = Observation::of(findings);
        seen.silent = silent.iter().filter_map(name).collect();
        let has_results = self.since.get_or_insert_with(Instant::now).elapsed() >= FIRST_RESULT;
        let is_warm = has_results && member.now_ms() >= WARM_UP_MS;
        let has_store = view.replicas().contains(&member.id()) && member.raft_state().is_some();
        seen.is_complete = is_warm && has_store && member.status().quorum;
        seen
    }

    async fn notify(&mut self, receiver: &Receiver, seen: &Observation, candidates: &BTreeSet<MemberId>) {
        let notifier = self.notifier;
        self.expire_failure();
        let now = self.now();
        let mut due = self.damper.due(&notifier.ledger.borrow(), seen, now);
        if self.failed.is_some_and(|(_, retry)| Instant::now() < retry) {
            return;
        }
        // An earlier sender may have sent these.
        if !due.is_empty() || self.exchanged_with != *candidates {
            self.exchange(candidates).await;
            due = self.damper.due(&notifier.ledger.borrow(), seen, now);
        }
        let is_refresh = receiver.kind == Kind::Alertmanager && self.refreshed.elapsed() >= REFRESH && due.is_empty();
        if is_refresh {
            self.refreshed = Instant::now();
            due.extend(notifier.ledger.borrow().firing().map(|(_, entry)| entry.clone()));
        }
        let batch = message::batch(receiver.kind, &due);
        if batch.is_empty() {
            return;
        }
        let failures = match notifier.deliver(receiver, batch).await {
            Ok(()) => {
                tracing::info!(findings = batch.len(), "sent a notification");
                notifier.ledger.send_if_modified(|ledger| ledger.add(batch.to_vec()));
                notifier.setup.findings.clear("notify");
                self.failed = None;
                self.exchange(candidates).await;
                0
            }
            Err(error) => {
                let finding = Finding::warning(
                    "NotifyFailed",
                    format!("failed to send a notification ({error})"),
                    TEST_REMEDY,
                );
                notifier.setup.findings.set("notify", [finding]);
                self.progress.mark_unchanged();
                self.failed = Some((Instant::now(), Instant::now() + RETRY.delay(self.report.failures)));
                self.report.failures.saturating_add(1)
            }
        };
        if std::mem::replace(&mut self.report.failures, failures) != failures {
            self.announce();
        }
    }

    /// Merges the ledger with those of the other candidates.
    async fn exchange(&mut self, candidates: &BTreeSet<MemberId>) {
        let notifier = self.notifier;
        let member = &notifier.setup.member;
        let request = Exchange(notifier.ledger.borrow().clone());
        let others = candidates.iter().filter(|id| **id != member.id());
        let calls = Vec::from_iter(others.map(|id| member.request(*id, &request, CALL_DEADLINE)));
        self.exchanged_with.clone_from(candidates);
        for answer in join_all(calls).await {
            let is_settled = answer.is_ok_and(|other| !notifier.ledger.send_if_modified(|ledger| ledger.merge(other)));
            if !is_settled {
                self.exchanged_with.clear();
            }
        }
    }

    async fn beat(&mut self, url: &SecretUrl) {
        let findings = &self.notifier.setup.findings;
        let started = Instant::now();
        match self.notifier.beat(url).await {
            Ok(()) => {
                self.beaten = Some(started);
                self.beat_failing = None;
                findings.clear("heartbeat");
            }
            // A first failure is tried again at the next pass, and is no finding yet.
            Err(error) if self.beat_failing.get_or_insert(started).elapsed() >= IDLE => {
                self.beaten = Some(started);
                let message = format!("failed to call the heartbeat URL ({error})");
                findings.set("heartbeat", [Finding::warning("HeartbeatFailed", message, TEST_REMEDY)]);
            }
            Err(_) => {}
        }
    }
}
