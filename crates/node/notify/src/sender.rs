//! The loop of a control member that has the settings. It sends only while it is the cluster's sender.

use std::collections::BTreeSet;
use std::time::Duration;

use engenho_host::announce::{NodeAnnouncement, NotifierReport};
use foundation::Backoff;
use foundation::finding::Finding;
use futures_util::future::join_all;
use revoada_core::{Class, MemberId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::collector::{CALL_DEADLINE, Collector, WARM_UP_MS, dead_members, is_dead};
use crate::ledger::Ledger;
use crate::message;
use crate::plan::{self, Candidate, Damper, Now, Observation};
use crate::receiver::{Kind, Receiver, SecretUrl, Targets};
use crate::service::{Exchange, Notifier};

/// Interval of the checks that follow from the store or the clock. Other changes wake the loop.
const IDLE: Duration = Duration::from_secs(10);
/// The same while a notification is about to be due, and the time for gossip to spread an announcement.
const BUSY: Duration = Duration::from_secs(2);
/// Shortest time between two passes, which also keeps to the rate limits of chat services.
const PAUSE: Duration = Duration::from_secs(1);
const RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(20));
/// Time for the survival model to produce a first result for a new sender.
const FIRST_RESULT: Duration = Duration::from_secs(6);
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
    collector: Collector,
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
            collector: Collector::default(),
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
            let candidates = self.candidates();
            let is_sender = plan::sender(&candidates) == Some(setup.member.id());
            if is_sender {
                Box::pin(self.pass(targets, &candidates)).await;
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

    fn candidates(&self) -> Vec<Candidate> {
        let member = &self.notifier.setup.member;
        let view = member.membership_view();
        let replicas = view.replicas();
        let states = member.watch_peer_states().borrow().clone();
        let mut reports = vec![(member.id(), self.report)];
        for (id, state) in states.iter() {
            if *id != member.id() && !is_dead(state.liveness) {
                let extra = NodeAnnouncement::of(&state.announcement);
                reports.extend(extra.notifier.map(|report| (*id, report)));
            }
        }
        reports.retain(|(id, _)| view.chain().class(id) == Some(Class::Control));
        let candidates = reports.into_iter().map(|(id, report)| Candidate {
            id,
            is_replica: replicas.contains(&id),
            report,
        });
        candidates.collect()
    }

    fn stand_by(&mut self) {
        self.damper = Damper::default();
        self.since = None;
        self.collector = Collector::default();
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

    async fn pass(&mut self, targets: &Targets, candidates: &[Candidate]) {
        let seen = self.observe().await;
        if let Some(receiver) = &targets.notify {
            let others = BTreeSet::from_iter(candidates.iter().map(|it| it.id));
            self.notify(receiver, &seen, &others).await;
        }
        let is_due = self.beaten.is_none_or(|at| at.elapsed() >= HEARTBEAT);
        if let Some(url) = targets.heartbeat.as_ref().filter(|_| is_due && seen.is_well()) {
            self.beat(url).await;
        }
    }

    async fn observe(&mut self) -> Observation {
        let setup = &self.notifier.setup;
        let member = &setup.member;
        let Some(collected) = self.collector.collect(setup).await else {
            return Observation::default();
        };
        let mut seen = Observation::of(collected.findings);
        seen.silent = collected.silent;
        let view = member.membership_view();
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
