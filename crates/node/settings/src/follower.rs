//! A member's side of the settings: it receives them, applies them, and holds the API back until it has done so.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use engenho_cli::effective::{ConfigKey, Origin};
use engenho_cli::output::CommandError;
use engenho_member::api::{ApiRouter, Stores};
use engenho_member::keys::KeyStore;
use foundation::failure::Failure;
use foundation::finding::{Finding, Findings};
use futures_util::future::{BoxFuture, join4};
use parking_lot::Mutex;
use revoada::Member;
use revoada_core::{Class, MemberId, format};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::overlay::{Loaded, Overlay, Override};
use super::plan::{self, InUse};
use super::record::{Record, Value};
use super::replica::Replicas;
use super::start::{self, Started};
use super::wire::{Effective, Report, State};
use super::{check, failed, keys, local, merge};

/// Time that a start waits for the current settings, before it trusts its cache.
const FRESH_WAIT: Duration = Duration::from_secs(2);
/// Time after which a member without any settings warns.
const WARN_AFTER: Duration = Duration::from_secs(10);
/// Delay between attempts to fetch, while the start waits and afterwards.
const START_PAUSE: Duration = Duration::from_millis(50);
const PAUSE: Duration = Duration::from_millis(500);
/// Time for which a check that the member would start again stays valid.
const CHECK_VALIDITY: Duration = Duration::from_secs(5);

/// The settings that a member has.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Received {
    pub record: Option<Arc<Record>>,
    /// False for the cache of an earlier process.
    pub is_fresh: bool,
    /// The reason that the cache does not have `record`.
    cache_error: Option<String>,
}

/// The state of keys that are not applied, with the reason.
type Problems = BTreeMap<String, (State, String)>;

/// The cluster's values that would fail after a restart, or the reason that the member would not start at all.
type Check = Result<BTreeMap<String, String>, Failure>;

/// The cluster's settings on one member.
pub struct Settings {
    pub started: Started,
    /// The values for the configuration reload.
    pub overlay: watch::Sender<Overlay>,
    /// The results of the configuration reload.
    pub loaded: watch::Sender<Loaded>,
    /// Cancelled once the member may serve.
    pub may_serve: CancellationToken,
    /// Cancelled by the member once it is ready.
    pub is_ready: CancellationToken,
    /// The router of the member's API requests, once it has one.
    pub router: OnceLock<Weak<ApiRouter>>,
    /// Cancelled when the member must restart, or must end with `refusal`.
    pub must_restart: CancellationToken,
    /// The error of an `engenho join` whose flags differ from the cluster's settings.
    pub refusal: OnceLock<CommandError>,
    /// The own values in use whose files have changed since the start.
    pub(super) edited: watch::Sender<BTreeSet<String>>,
    pub(super) member: Member,
    pub(super) replicas: Replicas,
    pub(super) findings: Arc<Findings>,
    pub(super) received: watch::Sender<Received>,
    pub(super) report: Mutex<Report>,
    /// Ends a poll, whose replica may be cut off.
    pub(super) refetch: Notify,
}

impl Settings {
    pub fn new(
        started: Started,
        member: &Member,
        stores: &Arc<Stores>,
        key_store: &Arc<KeyStore>,
        findings: &Arc<Findings>,
    ) -> Arc<Self> {
        let cached = started.cached.as_ref().map(|(record, _)| record);
        let mut overlay = Overlay {
            is_complete: started.in_use.is_complete,
            ..Overlay::default()
        };
        for (key, value) in &started.in_use.stored {
            if !started.failed.contains_key(key) {
                let is_forced = overlay.is_complete || cached.is_some_and(|record| record.decides(key));
                let values = started.effective.values(key).to_vec();
                overlay
                    .values
                    .insert(key.clone(), as_override(values, value, is_forced));
            }
        }
        let loaded = Loaded {
            overlay: overlay.clone(),
            own: started.own.clone(),
            errors: BTreeMap::new(),
        };
        let received = Received {
            record: cached.cloned().map(Arc::new),
            ..Received::default()
        };
        Arc::new(Self {
            replicas: Replicas {
                member: member.clone(),
                stores: Arc::clone(stores),
                key_store: Arc::clone(key_store),
                base: started.base.clone(),
            },
            started,
            overlay: watch::Sender::new(overlay),
            loaded: watch::Sender::new(loaded),
            may_serve: CancellationToken::new(),
            is_ready: CancellationToken::new(),
            router: OnceLock::new(),
            must_restart: CancellationToken::new(),
            refusal: OnceLock::new(),
            edited: watch::Sender::default(),
            member: member.clone(),
            findings: Arc::clone(findings),
            received: watch::Sender::new(received),
            report: Mutex::default(),
            refetch: Notify::new(),
        })
    }

    /// Returns whether the member's flag for this key has no effect.
    pub fn is_overridden(&self, key: &str) -> bool {
        let received = self.received.borrow();
        let is_decided = received.record.as_ref().map(|record| record.decides(key));
        keys::find(key).is_some() && is_decided.unwrap_or(self.started.in_use.is_complete)
    }

    /// Follows the cluster's settings. Never returns.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let applier = Applier {
                settings: Arc::clone(&self),
                since: Instant::now(),
                check: None,
                may_have_turn: true,
                class: None,
            };
            join4(
                self.receive(),
                applier.run(),
                self.compare_flags(),
                self.complete_record(),
            )
            .await;
        })
    }

    async fn receive(&self) {
        let mut views = self.member.watch_membership_view();
        let is_stored = || format::has_base(self.member.level());
        if self.started.cached.is_none() && !is_stored() {
            self.received.send_replace(Received {
                record: Some(Arc::default()),
                is_fresh: true,
                cache_error: None,
            });
            while !is_stored() && views.changed().await.is_ok() {}
        }
        let mut saved = self.started.cached.clone().filter(|(_, is_protected)| *is_protected);
        let mut current: Option<Record> = None;
        let mut is_joining = self.started.is_joining && !self.received.borrow().is_fresh;
        loop {
            let fetched = tokio::select! {
                fetched = self.replicas.fetch(current.as_ref()) => fetched,
                () = self.refetch.notified(), if current.is_some() => self.replicas.fetch(None).await,
            };
            match fetched {
                Ok(record) => current = record.or(current),
                Err(error) => {
                    tracing::debug!(%error, "failed to fetch the cluster's settings");
                    let is_early = current.is_none() && !self.may_serve.is_cancelled();
                    tokio::time::sleep(if is_early { START_PAUSE } else { PAUSE }).await;
                    continue;
                }
            }
            let Some(record) = &current else { continue };
            // Without a copy, the same command is refused again.
            if std::mem::take(&mut is_joining)
                && let Err(refusal) = check::refuse_conflicts(record, &self.started.own)
            {
                let _ = self.refusal.set(refusal);
                return self.must_restart.cancel();
            }
            let mut cache_error = None;
            if saved.as_ref().is_none_or(|(saved, _)| saved != record) {
                let result = self.started.cache.save(record).await;
                cache_error = result.err().map(|error| format!("{error:#}"));
                saved = cache_error.is_none().then(|| (record.clone(), true));
            }
            let next = Received {
                record: Some(Arc::new(record.clone())),
                is_fresh: true,
                cache_error,
            };
            if *self.received.borrow() != next {
                self.received.send_replace(next);
            }
        }
    }

    /// Returns the values for the reload. The keys in `kept` stay as they are until a restart.
    fn overlay_of(&self, record: &Record, kept: &BTreeSet<String>, problems: &mut Problems) -> Overlay {
        let mut overlay = self.overlay.borrow().clone();
        overlay.is_complete = record.complete;
        for name in keys::storable().filter(|key| key.is_live()).map(|key| &key.name) {
            match record.value(name) {
                _ if kept.contains(name) => {}
                None => drop(overlay.values.remove(name)),
                Some(value) => match merge::texts(value, &self.started.files) {
                    Ok(values) => {
                        let next = as_override(values, value, record.decides(name));
                        overlay.values.insert(name.clone(), next);
                    }
                    Err(error) => drop(problems.insert(name.clone(), (State::Failed, format!("{error:#}")))),
                },
            }
        }
        overlay
    }

    /// Returns this member's value of a key, and its state.
    fn effective(&self, key: &ConfigKey, record: &Record, loaded: &Loaded, problems: &Problems) -> Effective {
        let name = key.name.as_str();
        let own = self.own_config(key, &loaded.own);
        let has_own = match key.is_live() {
            true => own.origin(name) != Origin::Default,
            false => self.started.own_values.contains_key(name),
        };
        let has_own = has_own && !record.decides(name);
        let stored = record.value(name).filter(|_| !has_own);
        let (value, source) = match stored {
            Some(value) => (value.describe(name), "cluster".to_owned()),
            None if has_own => (
                keys::shown(name, own.values(name)).join(","),
                local::describe_origin(name, own),
            ),
            None => (key.default.join(","), "default".to_owned()),
        };
        // The version is loaded with the webhook's file.
        let file = match name {
            "authentication-token-webhook-version" => "authentication-token-webhook-config-file",
            _ => name,
        };
        let is_switched = matches!(name, "audit-policy" | "authorization-config")
            && (stored.is_some() || has_own) == self.started.effective.values(name).is_empty();
        let pending = |reason: &str| (State::Pending, Some(reason.to_owned()));
        let (state, reason) = match (problems.get(name), loaded.errors.get(file)) {
            (Some((state, reason)), _) => (*state, Some(reason.clone())),
            _ if loaded.overlay.values.get(name) != self.overlay.borrow().values.get(name) => {
                pending("it is being loaded")
            }
            (_, Some(error)) => (State::Failed, Some(error.clone())),
            _ if is_switched => pending("restart the member to apply its own change"),
            _ if !self.is_ready.is_cancelled() => pending("the member is starting"),
            _ => (State::Applied, None),
        };
        Effective {
            value,
            source,
            state,
            reason,
        }
    }

    fn publish(&self, record: &Record, problems: &Problems, cache_error: Option<&String>) {
        let loaded = self.loaded.borrow().clone();
        let class = self.member.class().unwrap_or_default();
        let used = keys::storable().filter(|key| record.is_needed(&key.name, class));
        let mut settings: BTreeMap<String, Effective> = used
            .map(|key| (key.name.clone(), self.effective(key, record, &loaded, problems)))
            .collect();
        let mut findings = Vec::new();
        for (key, (state, reason)) in problems {
            let message = format!("the cluster's setting of {key} is not applied: {reason}");
            findings.push(Finding::warning(
                "SettingNotApplied",
                message,
                "see `engenho config get`",
            ));
            settings.entry(key.clone()).or_insert_with(|| Effective {
                state: *state,
                reason: Some(reason.clone()),
                ..Effective::default()
            });
        }
        if let Some(error) = cache_error {
            let message = format!("this member cannot start without a quorum: {error}");
            findings.push(Finding::warning("SettingsNotSaved", message, "check its disk"));
        }
        if !self.may_serve.is_cancelled() && !problems.is_empty() {
            let message = "this member serves no API and starts no pods until it can apply the cluster's settings";
            let remedy = "undo the setting, or fix the cause and restart the member";
            findings.push(Finding::warning("SettingNotApplied", message, remedy));
        }
        *self.report.lock() = Report {
            revision: Some(record.revision),
            settings,
        };
        if !self.must_restart.is_cancelled() {
            self.findings.set("cluster settings", findings);
        }
    }

    /// Validates the configuration that a restart would find.
    pub(super) async fn check_restart(&self, record: &Arc<Record>) -> Check {
        let base = self.started.base.clone();
        let arguments = self.started.arguments.clone();
        let parse = self.started.parse;
        let record = Arc::clone(record);
        let checking = tokio::task::spawn_blocking(move || start::rehearse(&base, parse, &arguments, &record));
        let checked = checking.await.unwrap_or_else(|error| Err(error.into()));
        checked.map_err(|error| failed(format!("the member would not start again: {error:#}")))
    }

    /// Hands the leadership to a voter that serves, because only that one runs the controllers.
    async fn yield_leadership(&self) {
        let view = self.member.membership_view();
        let peers = self.member.watch_peer_states().borrow().clone();
        let serves = |id: &&MemberId| {
            let peer = peers.get(*id).filter(|_| **id != self.member.id());
            peer.is_some_and(|peer| peer.liveness.is_alive() && peer.heartbeat.api_ready)
        };
        if let Some(voter) = view.config().voters.iter().find(serves)
            && let Err(error) = self.member.hand_over_leadership_to(Some(*voter), PAUSE).await
        {
            tracing::debug!(%error, "failed to transfer leadership to a member that serves the API");
        }
    }

    /// Frees the files of earlier values, once the reload has replaced them all.
    fn free_files(&self, record: &Record) {
        let loaded = self.loaded.borrow();
        if loaded.errors.is_empty() && loaded.overlay == *self.overlay.borrow() {
            let current = record.entries.values().filter_map(|entry| entry.value.as_ref());
            let values = current.chain(self.started.in_use.stored.values());
            self.started
                .files
                .retain(values.filter_map(|value| value.file.as_ref()));
        }
    }
}

fn as_override(values: Vec<String>, value: &Value, is_forced: bool) -> Override {
    Override {
        values,
        digest: value.digest.clone(),
        is_forced,
    }
}

/// The loop that brings the member in line with the received settings.
struct Applier {
    settings: Arc<Settings>,
    since: Instant,
    check: Option<(Arc<Record>, Instant, Check)>,
    /// True until the turn that an earlier process may have taken is ended.
    may_have_turn: bool,
    /// The class whose settings the member has applied.
    class: Option<Class>,
}

impl Applier {
    async fn run(mut self) {
        let settings = Arc::clone(&self.settings);
        let mut received = settings.received.subscribe();
        let mut loaded = settings.loaded.subscribe();
        let mut edited = settings.edited.subscribe();
        let mut views = settings.member.watch_membership_view();
        while !settings.must_restart.is_cancelled() {
            let now = received.borrow_and_update().clone();
            loaded.mark_unchanged();
            let was_ready = settings.is_ready.is_cancelled();
            let is_settled = self.step(now).await;
            tokio::select! {
                _ = received.changed() => {}
                _ = loaded.changed() => {}
                _ = edited.changed() => {}
                Ok(()) = views.changed() => {}
                () = settings.is_ready.cancelled(), if !was_ready => {}
                () = tokio::time::sleep(PAUSE), if !is_settled => {}
            }
        }
    }

    /// Returns false if it must be repeated although nothing changes.
    async fn step(&mut self, received: Received) -> bool {
        let settings = Arc::clone(&self.settings);
        let started = &settings.started;
        let class = settings.member.class();
        let is_serving = settings.may_serve.is_cancelled();
        let is_empty = received.record.as_ref().is_some_and(|record| record.revision == 0);
        let fits = is_empty || received.record.as_ref().is_some_and(|record| record.class == class);
        if received.is_fresh && !fits {
            settings.refetch.notify_one();
        }
        let is_usable = is_serving || fits && (received.is_fresh || self.since.elapsed() >= FRESH_WAIT);
        let Some(record) = received.record.as_ref().filter(|_| is_usable) else {
            if self.since.elapsed() >= WARN_AFTER {
                let message = "this member has not got the cluster's settings, so it serves no API and starts no pods";
                let remedy = "start a quorum of voters, or check the connection to them";
                let finding = Finding::warning("SettingsMissing", message, remedy);
                settings.findings.set("cluster settings", [finding]);
            }
            return false;
        };
        let wanted = InUse::of(record, &started.own_values);
        let edited = settings.edited.borrow().clone();
        let differing = plan::differing(&started.in_use, &wanted, |key| !is_serving || edited.contains(key));
        // A node that became a control member already authenticates requests itself, without the settings for that.
        let is_promoted = self.class.is_some_and(|before| before != Class::Control)
            && record.class == Some(Class::Control)
            && differing.iter().any(|key| keys::guards_access(key));
        self.class = record.class.filter(|_| record.revision > 0);
        let is_urgent = !is_serving || is_promoted;
        // Before the member serves, a restart is the one way that applies every value without a gap.
        let mut kept = differing.clone();
        kept.retain(|key| is_urgent || plan::needs_restart(key, &started.in_use, &wanted));

        let mut problems = Problems::new();
        for (key, error) in started.failed.iter().filter(|(key, _)| !differing.contains(*key)) {
            problems.insert(key.clone(), (State::Failed, error.clone()));
        }
        for key in record.entries.keys().filter(|key| keys::find(key).is_none()) {
            let reason = "this member's release does not know it".to_owned();
            problems.insert(key.clone(), (State::Failed, reason));
        }
        let overlay = settings.overlay_of(record, &kept, &mut problems);
        if *settings.overlay.borrow() != overlay {
            settings.overlay.send_replace(overlay);
        }
        if !kept.is_empty() {
            let cache_error = received.cache_error.as_ref();
            problems.extend(self.restart(record, &kept, cache_error, is_urgent).await);
        } else if problems.is_empty() {
            settings.free_files(record);
        }
        if !settings.must_restart.is_cancelled() && !problems.keys().any(|key| keys::guards_access(key)) {
            settings.may_serve.cancel();
        }
        settings.publish(record, &problems, received.cache_error.as_ref());
        if !settings.may_serve.is_cancelled() {
            settings.yield_leadership().await;
            return false;
        }

        let has_turns = settings.replicas.require_level().is_ok();
        let ends_turn = self.may_have_turn && has_turns && settings.is_ready.is_cancelled();
        if ends_turn && !settings.must_restart.is_cancelled() {
            self.may_have_turn = settings.replicas.end_turn().await.is_err();
        }
        kept.is_empty() && !(ends_turn && self.may_have_turn)
    }

    /// Restarts the member for the keys if it can, and returns their state. An urgent restart takes no turn.
    async fn restart(
        &mut self,
        record: &Arc<Record>,
        keys: &BTreeSet<String>,
        cache_error: Option<&String>,
        is_urgent: bool,
    ) -> Problems {
        let settings = Arc::clone(&self.settings);
        let all = |state: State, reason: &str| {
            Problems::from_iter(keys.iter().map(|key| (key.clone(), (state, reason.to_owned()))))
        };
        if let Some(error) = cache_error {
            return all(State::Failed, error);
        }
        let failing = match self.check(record).await {
            Ok(failing) => failing,
            Err(error) => return all(State::Failed, &error.message),
        };
        if !is_urgent {
            let is_useless = keys.iter().all(|key| failing.contains_key(key));
            if is_useless || failing.keys().any(|key| keys::guards_access(key)) {
                let mut problems = all(State::Failed, "another setting of the cluster fails on this member");
                problems.extend(failing.into_iter().map(|(key, error)| (key, (State::Failed, error))));
                return problems;
            }
            // A turn can be granted although its answer is lost.
            self.may_have_turn = true;
            match settings.replicas.take_turn().await {
                Ok(None) => {}
                Ok(Some(reason)) => return all(State::Pending, &format!("the member waits to restart: {reason}")),
                Err(error) => return all(State::Pending, &format!("the member waits to restart: {error}")),
            }
        }
        let names = Vec::from_iter(keys.iter().cloned()).join(", ");
        tracing::info!(keys = names, "restarting to apply the cluster's settings");
        settings.must_restart.cancel();
        all(State::Pending, "the member is restarting")
    }

    async fn check(&mut self, record: &Arc<Record>) -> Check {
        if let Some((checked, at, result)) = &self.check
            && checked == record
            && at.elapsed() < CHECK_VALIDITY
        {
            return result.clone();
        }
        let result = self.settings.check_restart(record).await;
        self.check = Some((Arc::clone(record), Instant::now(), result.clone()));
        result
    }
}
