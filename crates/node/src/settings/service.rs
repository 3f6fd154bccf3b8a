//! The requests of `engenho config`, from the member's socket and through the API server.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use engenho_admin::remote::PREFIX;
use engenho_admin::settings::{PATH, REQUEST_BYTES_MAX, SettingsApi, answer};
use engenho_apiserver::extension::{Handler, Loopback, RequestInfo};
use engenho_apiserver::{Body, Identity, Status, body};
use engenho_host::failure::{Failure, FailureKind};
use engenho_member::api::member_name;
use engenho_member::keys::replicas;
use foundation::ordered::Order;
use futures_util::future::{BoxFuture, join_all};
use http::{Response, StatusCode, header};
use revoada_core::{Class, MemberId, format};
use serde::Serialize;

use super::follower::Settings;
use super::record::{Author, Edits, Record, Stamp};
use super::wire::{MemberView, Report, Request, State, Stored, View, Written};
use super::{METHOD_IN_USE, failed, failure, keys};

/// Mesh RPC that returns a member's [`Report`]. Its payload is the current revision.
pub(crate) const METHOD_REPORT: &str = "settings-report";

/// Mesh RPC that returns the values of a [`Record`] that would fail on a member, with the reasons.
pub(crate) const METHOD_CHECK: &str = "settings-check";

const REPORT_DEADLINE: Duration = Duration::from_secs(2);
const CHECK_DEADLINE: Duration = Duration::from_secs(3);

fn encode(value: &impl Serialize) -> Result<Bytes, Failure> {
    serde_json::to_vec(value).map(Bytes::from).map_err(failed)
}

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
    /// Handles the mesh RPCs of the settings.
    pub(crate) fn answer<'a>(
        &'a self,
        peer: MemberId,
        method: &'a str,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<Vec<u8>, String>> {
        Box::pin(async move {
            let answer = match method {
                METHOD_REPORT => {
                    serde_json::to_vec(&self.own_report(serde_json::from_slice(payload).unwrap_or_default()))
                }
                METHOD_CHECK => {
                    let record = serde_json::from_slice(payload).map_err(|_| "malformed request")?;
                    serde_json::to_vec(&self.newly_failing(record).await)
                }
                METHOD_IN_USE => serde_json::to_vec(&self.usage().await),
                _ => return self.replicas.answer(peer, method, payload).await,
            };
            answer.map_err(|error| error.to_string())
        })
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
            let payload = encode(&part(id));
            async move {
                let answer = self.member.call(id, METHOD_CHECK, payload.ok()?, CHECK_DEADLINE).await;
                Some((id, serde_json::from_slice(&answer.ok()?).ok()?))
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
            self.check_on_replicas(record, &edits).await?;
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
        match self.member.membership_view().state().level() < format::STORAGE {
            true => Ok((Record::default(), None)),
            false => self.replicas.read().await,
        }
    }

    async fn member_view(&self, id: MemberId, revision: u64, restarting: Option<MemberId>) -> MemberView {
        let is_alive = {
            let peers = self.member.watch_peer_states().borrow().clone();
            peers.get(&id).is_some_and(|peer| peer.liveness.is_alive())
        };
        let report = if id == self.member.id() {
            Ok(self.own_report(revision))
        } else {
            let payload = Bytes::from(revision.to_string());
            let answer = self.member.call(id, METHOD_REPORT, payload, REPORT_DEADLINE).await;
            let answer = answer.map_err(|error| error.to_string());
            answer.and_then(|answer| serde_json::from_slice(&answer).map_err(|_| "its answer is malformed".to_owned()))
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

    async fn whole_view(&self) -> View {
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
        View {
            revision: record.revision,
            unconfirmed,
            settings,
            members,
            complete: record.complete,
            exceptions: record.exceptions.into_keys().collect(),
            history: record.history,
        }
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
}

impl SettingsApi for Settings {
    fn view(&self) -> BoxFuture<'_, Result<Bytes, Failure>> {
        Box::pin(async move { encode(&self.whole_view().await) })
    }

    fn request<'a>(&'a self, body: &'a [u8], is_local: bool) -> BoxFuture<'a, Result<Bytes, Failure>> {
        Box::pin(async move {
            let usage = |message: &str| failure(FailureKind::Usage, message);
            let request = serde_json::from_slice(body);
            // A witness takes turns too.
            if !matches!(request, Ok(Request::TakeTurn)) {
                self.require_control()?;
            }
            let request = request
                .map_err(|_| usage("failed to decode the request: use the same version of engenho as the member"))?;
            let (edits, dry_run) = match request {
                Request::TakeTurn if is_local => return encode(&self.take_voter_turn().await?),
                Request::TakeTurn => return Err(usage("only a member's own socket takes its turn to restart")),
                Request::Raw { key } => return encode(&self.raw(&key).await?),
                Request::Edit { edits, dry_run } => (edits, dry_run),
                Request::Adopt { keys, dry_run } if is_local => (self.adopted(&keys).await?, dry_run),
                Request::Adopt { .. } => return Err(usage("only a member's own socket adopts: run the command there")),
            };
            encode(&self.write(edits, dry_run).await?)
        })
    }
}

/// The API server's handler of the settings' route.
pub(crate) struct RemoteSettings(pub Arc<Settings>);

#[async_trait::async_trait]
impl Handler for RemoteSettings {
    fn handles(&self, info: &RequestInfo) -> bool {
        info.path.strip_prefix(PREFIX) == Some(PATH)
    }

    async fn serve(
        &self,
        server: &Loopback,
        _: &RequestInfo,
        user: &Identity,
        request: http::Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let (head, sent) = request.into_parts();
        // The settings decide who is an administrator, so access to the URL alone must not suffice.
        let (status, json) = if server.is_administrator(user).await {
            let sent = body::read(sent, REQUEST_BYTES_MAX).await;
            let sent = sent.map_err(|error| Status::bad_request(error.to_string()))?;
            answer(&*self.0, &user.user, &head.method, &sent).await
        } else {
            let message = format!(
                "{:?} may not read or change the cluster's settings: ask for the ClusterRole cluster-admin",
                user.user
            );
            let refusal = encode(&failure(FailureKind::Refused, message));
            (StatusCode::FORBIDDEN, refusal.map_err(Status::internal)?)
        };
        let response = Response::builder()
            .status(status)
            .header(header::CONTENT_TYPE, "application/json");
        response.body(body::full(json)).map_err(Status::internal)
    }
}
