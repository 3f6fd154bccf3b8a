//! The requests of `engenho config`, from the member's socket and through the API server.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use engenho_admin::Handlers;
use engenho_member::api::member_name;
use engenho_member::keys::replicas;
use foundation::failure::{Failure, FailureKind};
use foundation::ordered::Order;
use futures_util::future::join_all;
use revoada::calls::{CallTable, Callers, Deferred, Json};
use revoada::mesh_call;
use revoada_core::{Class, MemberId, format};
use serde::{Deserialize, Serialize};

use super::follower::Settings;
use super::record::{Author, Edits, Record, Stamp};
use super::replica::{AdminCall, FollowCall};
use super::upgrade::GetUsage;
use super::wire::{GetSettings, MemberView, Reply, Report, Request, State, Stored, View, Written};
use super::{failed, failure, keys};

/// Returns a member's [`Report`]. The request has the current revision, unless it is only a probe.
#[derive(Serialize, Deserialize)]
pub(super) struct GetReport(pub Option<u64>);

mesh_call!(GetReport as Json => Report as Json, "settings-report", Callers::Control);

/// Returns the values of a record that would fail on a member, with the reasons.
#[derive(Serialize, Deserialize)]
struct CheckRecord(Record);

mesh_call!(CheckRecord as Json => BTreeMap<String, String> as Json, "settings-check", Callers::Control);

const REPORT_DEADLINE: Duration = Duration::from_secs(2);
const CHECK_DEADLINE: Duration = Duration::from_secs(3);

/// Marks the stored repository as failed on the nodes that do not get it. They do not know of it, and report `applied`.
fn mark_withheld_repository(record: &Record, members: &mut [MemberView]) {
    let secrets = record.secrets_blocking_repository().join(" and ");
    if secrets.is_empty() {
        return;
    }
    let nodes = members.iter_mut().filter(|member| member.class == Class::Node);
    for effective in nodes.filter_map(|node| node.report.as_mut()?.settings.get_mut(keys::REPOSITORY)) {
        effective.state = State::Failed;
        effective.reason = Some(format!(
            "a node gets it only after `engenho config set` or `adopt` of {secrets}"
        ));
    }
}

impl Settings {
    /// Adds the handlers of the settings' mesh calls.
    pub fn register_calls(table: &mut CallTable, settings: &Deferred<Self>) {
        super::backup::register_calls(table, settings);
        table.add_deferred(settings, |settings, _, request: GetReport| async move {
            Ok(settings.own_report(request.0.unwrap_or_default()))
        });
        table.add_deferred(settings, |settings, _, request: CheckRecord| async move {
            Ok(settings.newly_failing(request.0).await)
        });
        table.add_deferred(settings, |settings, _, _: GetUsage| async move {
            Ok(settings.usage().await)
        });
        table.add_deferred(settings, |settings, incoming, request: FollowCall| async move {
            Ok(settings.replicas.serve_follower(incoming.peer, request).await)
        });
        table.add_deferred(settings, |settings, incoming, request: AdminCall| async move {
            Ok(settings.replicas.serve_admin(incoming.peer, request).await)
        });
    }

    /// Returns the values that would fail on this member, except those that it already runs without.
    async fn newly_failing(&self, record: Record) -> BTreeMap<String, String> {
        let record = Arc::new(record);
        let mut failing = self.check_restart(&record).await.unwrap_or_default();
        let started = &self.started;
        failing
            .retain(|key, _| !started.failed.contains_key(key) || started.in_use.stored.get(key) != record.value(key));
        failing
    }

    /// Refuses edits that conflict with the own settings of this member or of a replica that answers.
    async fn check_on_replicas(&self, mut record: Record, edits: &Edits) -> Result<(), Failure> {
        record.edit(edits, Author::Command, self.member.id(), Stamp::default());
        let part = |id| record.for_member(id, Class::Control);
        let asking = replicas(&self.member).into_iter().map(|id| {
            let request = CheckRecord(part(id));
            async move {
                let answer = self.member.request(id, &request, CHECK_DEADLINE).await;
                Some((id, answer.ok()?))
            }
        });
        let asking = Vec::from_iter(asking);
        let mut answers = vec![(self.member.id(), self.newly_failing(part(self.member.id())).await)];
        answers.extend(join_all(asking).await.into_iter().flatten());
        for (id, failing) in answers {
            if let Some((key, error)) = failing.first_key_value() {
                let message = format!("{key} would fail on {}: {error}", member_name(&self.member, &id));
                return Err(failure(FailureKind::Usage, message));
            }
        }
        Ok(())
    }

    /// Validates and stores an administrator's edits. No member's state can prevent a removal.
    async fn write(&self, edits: Edits, dry_run: bool) -> Result<Written, Failure> {
        let user = engenho_admin::caller();
        // Without a quorum, this fails sooner than a write, and has certainly changed nothing.
        let (record, _) = self.read().await?;
        if edits.values().any(Option::is_some) {
            self.replicas.write(edits.clone(), &user, true).await?;
            self.check_on_replicas(record.clone(), &edits).await?;
            Box::pin(self.check_destination(&record, &edits, dry_run)).await?;
        }
        let written = self.replicas.write(edits, &user, dry_run).await;
        written.map_err(|error| match error.kind {
            FailureKind::Failed if !dry_run => failed(format!(
                "failed to confirm the change: {}; see `engenho config get` for whether it is stored",
                error.message
            )),
            _ => error,
        })
    }

    fn own_report(&self, revision: u64) -> Report {
        let mut report = self.report.lock().clone();
        if report.revision < Some(revision) {
            self.refetch.notify_one();
        }
        // A worker learns only by gossip that the replicas serve again after their restart.
        let router = self.router.get().and_then(Weak::upgrade);
        if router.is_some_and(|router| !router.is_open()) {
            for effective in report.settings.values_mut().filter(|it| it.state == State::Applied) {
                effective.state = State::Pending;
                effective.reason = Some("the member waits for an API server".to_owned());
            }
        }
        report
    }

    fn require_control(&self) -> Result<(), Failure> {
        let checked = self.member.require_control();
        checked.map_err(|error| failure(FailureKind::Refused, error.to_string()))
    }

    async fn read(&self) -> Result<(Record, Option<MemberId>), Failure> {
        self.require_control()?;
        match format::has_base(self.member.level()) {
            true => self.replicas.read().await,
            false => Ok((Record::default(), None)),
        }
    }

    /// Returns the changes of the settings, oldest first.
    pub async fn changes(&self) -> Result<Vec<crate::record::Change>, Failure> {
        Ok(self.read().await?.0.history)
    }

    async fn member_view(&self, id: MemberId, revision: u64, restarting: Option<MemberId>) -> MemberView {
        let is_alive = {
            let peers = self.member.watch_peer_states().borrow().clone();
            peers.get(&id).is_some_and(|peer| peer.liveness.is_alive())
        };
        let report = if id == self.member.id() {
            Ok(self.own_report(revision))
        } else {
            let answer = self
                .member
                .request(id, &GetReport(Some(revision)), REPORT_DEADLINE)
                .await;
            answer.map_err(|error| error.to_string())
        };
        let down = report.is_err() && !is_alive && restarting != Some(id);
        MemberView {
            name: member_name(&self.member, &id),
            class: self.member.membership_view().chain().class(&id).unwrap_or_default(),
            error: report.as_ref().err().map(|error| match restarting == Some(id) {
                true => "the member is restarting".to_owned(),
                false if down => "the member is down, and gets the settings when it returns".to_owned(),
                false => error.clone(),
            }),
            report: report.ok(),
            down,
        }
    }

    async fn view(&self, _: GetSettings) -> Result<View, Failure> {
        let (record, restarting, unconfirmed) = match self.read().await {
            Ok((record, restarting)) => (record, restarting, None),
            Err(error) => {
                let own = self.received.borrow().record.as_deref().cloned();
                (own.unwrap_or_default(), None, Some(error.message))
            }
        };
        let members_now = self.member.membership_view().members();
        let ids = match self.require_control() {
            Ok(()) => members_now.clone(),
            Err(_) => vec![self.member.id()],
        };
        let asking = ids
            .into_iter()
            .map(|id| self.member_view(id, record.revision, restarting));
        let mut members = join_all(asking).await;
        members.order_by(|one, other| one.name.cmp(&other.name));
        mark_withheld_repository(&record, &mut members);
        let stored = record.entries.iter().filter_map(|(key, entry)| {
            let stored = Stored {
                value: entry.value.as_ref()?.describe(key),
                follows: entry
                    .seeded_by
                    .filter(|id| !record.complete && members_now.contains(id))
                    .map(|id| member_name(&self.member, &id)),
                changed: entry.changed.clone(),
            };
            Some((key.clone(), stored))
        });
        let settings = stored.collect();
        Ok(View {
            revision: record.revision,
            unconfirmed,
            settings,
            members,
            complete: record.complete,
            exceptions: record.exceptions.into_keys().collect(),
            history: record.history,
        })
    }

    /// Returns this member's own values of `names`, or of all keys.
    async fn adopted(&self, names: &[String]) -> Result<Edits, Failure> {
        let usage = |message: String| failure(FailureKind::Usage, message);
        let mut own = self.flags_now().await?;
        for name in names {
            keys::require(name)?;
            if !own.contains_key(name) {
                return Err(usage(format!(
                    "this member does not set {name}: use `engenho config set`"
                )));
            }
        }
        own.retain(|name, _| names.is_empty() || names.contains(name));
        if own.is_empty() {
            let message = "this member sets none of the cluster's settings: run the command on one that does";
            return Err(usage(message.to_owned()));
        }
        let edit = |(name, value): (String, Result<_, Failure>)| match value {
            Ok(value) => Ok((name, Some(value))),
            Err(error) => Err(usage(format!("failed to read this member's {name}: {}", error.message))),
        };
        own.into_iter().map(edit).collect()
    }

    /// Returns the reason that `install` must not restart this member yet. Only a voter has to wait.
    async fn take_voter_turn(&self) -> Result<Option<String>, Failure> {
        if !self.member.membership_view().config().votes(&self.member.id()) {
            return Ok(None);
        }
        self.replicas.require_level()?;
        self.replicas.take_turn().await
    }

    async fn raw(&self, key: &str) -> Result<String, Failure> {
        keys::require(key)?;
        if keys::is_secret(key) {
            let message = format!("{key} is a secret, which cannot be read back: use your own copy");
            return Err(failure(FailureKind::Refused, message));
        }
        let (record, _) = self.read().await?;
        let value = record.value(key);
        let value =
            value.ok_or_else(|| failed(format!("the cluster does not store {key}: see `engenho config get`")))?;
        let file = value.file.as_ref();
        Ok(file.map_or_else(|| value.values.join(","), |file| file.text.clone()))
    }

    async fn request(&self, request: Request) -> Result<Reply, Failure> {
        // A witness takes turns too.
        if !matches!(request, Request::TakeTurn) {
            self.require_control()?;
        }
        let (edits, dry_run) = match request {
            Request::TakeTurn => return self.take_voter_turn().await.map(Reply::Text),
            Request::Raw { key } => return Ok(Reply::Text(Some(self.raw(&key).await?))),
            Request::Edit { edits, dry_run } => (edits, dry_run),
            Request::Adopt { keys, dry_run } => (self.adopted(&keys).await?, dry_run),
        };
        self.write(edits, dry_run).await.map(Reply::Written)
    }

    /// Returns the handlers of the admin API's calls about settings.
    pub fn handlers() -> Handlers<Self> {
        let mut handlers = Handlers::<Self>::default();
        handlers.add(Self::view);
        handlers.add(Self::request);
        handlers
    }
}
