//! Delete in the generic registry: preconditions, propagation policy, grace period and finalizers.
//!
//! Deleting a pod takes up to three writes, as upstream, so that watchers see each state: an eviction's condition, the
//! deletion timestamp with the grace period, and the removal. The first write commits the request. The others need no
//! admission, apply only to that pod's uid, and may be repeated by a retry of the request ([`resume`]).

use std::sync::Arc;
use std::time::Duration;

use engenho_strategy::GcPolicy;
use http::StatusCode;
use serde_json::Value;

use super::delete_options::{DeleteOptions, Propagation};
use super::{OVERTAKEN_MAX, confirm_current, eviction, newest, read_live};
use crate::admission::{self, Admission};
use crate::base::{object, times};
use crate::context::Context;
use crate::protocol::status::Status;
use crate::storage::{Stored, TxnExtras, WriteFailure};
use crate::strategy::{self, custom};

/// The last second that RFC 3339 can express.
const TIMESTAMP_MS_MAX: u64 = 253_402_300_799_000;
/// Time for which a standalone server keeps each intermediate state. Upstream's lasts for a write to etcd, and a
/// member's for a Raft commit, in which a controller can find the terminating pod in its informer's cache. A standalone
/// server's writes never wait, so both events would arrive together.
const STANDALONE_STEP: Duration = Duration::from_millis(10);
const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

/// Result of a deletion.
pub(crate) enum Deleted {
    /// The object was removed. This is its last state.
    Gone(Value),
    /// The object is terminating, and waits for finalizers or its grace period.
    Marked(Value),
}

impl Deleted {
    pub(crate) fn into_object(self) -> Value {
        let (Self::Gone(object) | Self::Marked(object)) = self;
        object
    }
}

/// The cause of a deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// A DELETE request.
    Delete,
    /// An Eviction that admission has accepted. It must not violate the pod's PodDisruptionBudget.
    Eviction,
}

/// Deletes one object in the request's namespace.
pub(crate) async fn delete(
    context: &Context,
    name: &str,
    options: &DeleteOptions,
    reason: Reason,
) -> Result<Deleted, Status> {
    let key = context.key(name);
    let mut fresh = admission::may_call_webhooks(context)?;
    let mut current = if fresh {
        newest(context, &key).await?
    } else {
        context.storage().get(&key)?
    };
    let mut overtaken = 0;
    loop {
        let attempt = match &current {
            Some(stored) => attempt(context, &key, stored, options, reason).await,
            None => Err(Failed::Status(context.not_found(name))),
        };
        match attempt {
            Ok(Step::Done(deleted)) => return Ok(deleted),
            Ok(Step::Written(object, revision)) => return Box::pin(resume(context, object, revision, options)).await,
            Err(Failed::Conflict(now)) => (fresh, current) = (true, now),
            Err(Failed::Overtaken) => {
                overtaken += 1;
                if overtaken > OVERTAKEN_MAX {
                    return Err(Status::unavailable(
                        "too many conflicting changes to related objects; try again",
                    ));
                }
                (fresh, current) = (true, newest(context, &key).await?);
            }
            Err(Failed::Status(status)) if !fresh && (400..500).contains(&status.code) => {
                fresh = true;
                let now = newest(context, &key).await?;
                if now == current {
                    return Err(status);
                }
                current = now;
            }
            Err(Failed::Status(status)) => return Err(status),
        }
    }
}

/// Makes the remaining writes of a deletion whose first write stored `object` at `revision`.
pub(crate) async fn resume(
    context: &Context,
    mut object: Value,
    mut revision: u64,
    options: &DeleteOptions,
) -> Result<Deleted, Status> {
    let context = &Context {
        storage_override: Some(Arc::new(context.storage().after_commit())),
        ..context.for_stream()
    };
    let key = context.key(object::name(&object));
    loop {
        if context.server.deps.options.is_standalone {
            tokio::time::sleep(STANDALONE_STEP).await;
        }
        let extras = TxnExtras::default();
        match advance(context, &key, (&object, revision), object.clone(), options, extras).await {
            Ok(Step::Done(deleted)) => return Ok(deleted),
            Ok(Step::Written(written, at)) => (object, revision) = (written, at),
            Err(Failed::Conflict(None)) => return Ok(Deleted::Gone(object)),
            Err(Failed::Conflict(Some(stored))) => {
                let live = read_live(context, &stored).await?;
                if object::uid(&live) != object::uid(&object) {
                    return Ok(Deleted::Gone(object));
                }
                (object, revision) = (live, stored.revision);
            }
            Err(Failed::Overtaken) => return Err(Status::modified(context.gr(), object::name(&object))),
            Err(Failed::Status(status)) => return Err(status),
        }
    }
}

/// Returns whether an object is terminating, and waits for neither a grace period nor a finalizer.
pub(crate) fn is_due(context: &Context, object: &Value) -> bool {
    is_past_grace(object)
        && object::finalizers(object).next().is_none()
        && !context.strategy("").blocks_deletion(object)
}

fn is_past_grace(object: &Value) -> bool {
    object::is_terminating(object) && object["metadata"]["deletionGracePeriodSeconds"].as_i64().unwrap_or(0) == 0
}

/// The result of one write of a deletion.
enum Step {
    Done(Deleted),
    /// The object was stored at this revision, and another write has to follow.
    Written(Value, u64),
}

enum Failed {
    Conflict(Option<Stored>),
    /// A precondition on another object failed.
    Overtaken,
    Status(Status),
}

impl From<Status> for Failed {
    fn from(status: Status) -> Self {
        Self::Status(status)
    }
}

impl From<WriteFailure> for Failed {
    fn from(failure: WriteFailure) -> Self {
        match failure {
            WriteFailure::Conflict(now) => Self::Conflict(now),
            WriteFailure::Guarded => Self::Overtaken,
            WriteFailure::Status(status) => Self::Status(status),
        }
    }
}

async fn attempt(
    context: &Context,
    key: &str,
    stored: &Stored,
    options: &DeleteOptions,
    reason: Reason,
) -> Result<Step, Failed> {
    let old = read_live(context, stored).await?;
    options.check(context, &old)?;
    let admission = Admission::delete(context, object::name(&old), options.dry_run);
    let admitted = admission
        .deletion(&old, &options.to_value(), reason == Reason::Delete)
        .await?;
    let mut new = old.clone();
    let extras = match reason {
        Reason::Delete => admitted,
        Reason::Eviction => eviction::prepare(context, &mut new)?,
    };
    if reason == Reason::Eviction
        && !options.dry_run
        && new != old
        && let Some(revision) = announce(context, key, &mut new, stored.revision, &extras).await?
    {
        return Ok(Step::Written(new, revision));
    }
    advance(context, key, (&old, stored.revision), new, options, extras).await
}

/// Makes the next write that leads from `old`, which is stored at `revision`, to a terminating or removed `new`.
async fn advance(
    context: &Context,
    key: &str,
    (old, revision): (&Value, u64),
    mut new: Value,
    options: &DeleteOptions,
    mut extras: TxnExtras,
) -> Result<Step, Failed> {
    let stays = terminate(context, &mut new, options);
    let done = |object| {
        Step::Done(if stays {
            Deleted::Marked(object)
        } else {
            Deleted::Gone(object)
        })
    };
    if options.dry_run || (stays && new == *old) {
        confirm_current(context, key, revision).await?;
        return Ok(done(new));
    }
    if stays {
        write(context, key, &mut new, revision, extras).await?;
        return Ok(done(new));
    }
    // The kubelet learns from this write that the pod's containers have no grace period left.
    if context.strategy("").is_graceful()
        && !is_past_grace(old)
        && !context.storage().is_replaying()
        && let Some(revision) = announce(context, key, &mut new, revision, &extras).await?
    {
        return Ok(Step::Written(new, revision));
    }
    extras.and(strategy::hooks(&context.resource).release(context, old)?);
    let revision = context.storage().delete(key, revision, extras).await?;
    object::set_meta(&mut new, "resourceVersion", revision.to_string());
    Ok(done(new))
}

/// Stores an intermediate state for watchers. Returns `None` if it exceeds the size limit, which must not keep the
/// object from being removed.
async fn announce(
    context: &Context,
    key: &str,
    object: &mut Value,
    expected: u64,
    extras: &TxnExtras,
) -> Result<Option<u64>, Failed> {
    match write(context, key, object, expected, extras.clone()).await {
        Err(Failed::Status(status)) if status.code == StatusCode::PAYLOAD_TOO_LARGE.as_u16() => Ok(None),
        written => written.map(Some),
    }
}

/// Stores an object and sets its new resourceVersion, which it also returns.
async fn write(
    context: &Context,
    key: &str,
    object: &mut Value,
    expected: u64,
    extras: TxnExtras,
) -> Result<u64, Failed> {
    let encoded = if custom::is_converted(context) {
        custom::encode(context, &custom::stored(context, object.clone()).await?, &[])
    } else {
        custom::encode(context, object, &[])
    };
    let storage = context.storage();
    let revision = storage
        .write(&context.resource, key, &encoded, expected, extras)
        .await?;
    object::set_meta(object, "resourceVersion", revision.to_string());
    Ok(revision)
}

/// Sets the finalizers and deletion metadata (upstream's `BeforeDelete`). Returns whether the object stays in the store.
fn terminate(context: &Context, object: &mut Value, options: &DeleteOptions) -> bool {
    let strategy = context.strategy("");
    let now_ms = context.server.deps.clock.unix_ms();
    let requested_s = options.grace_s.map(|seconds| if seconds < 0 { 1 } else { seconds });
    let was_terminating = object::is_terminating(object);
    let mut grace_s = 0;
    if was_terminating {
        if strategy.blocks_deletion(object) {
            return true;
        }
        let running_s = object["metadata"]["deletionGracePeriodSeconds"].as_i64().unwrap_or(0);
        if running_s > 0 {
            // A grace period that is running can only be shortened.
            let Some(shorter_s) = requested_s.filter(|seconds| *seconds < running_s) else {
                return true;
            };
            grace_s = shorten_grace_period(object, running_s, shorter_s, now_ms);
        }
    }
    let finalizers = finalizers(object, options.propagation, strategy.default_gc_policy());
    if was_terminating || strategy::hooks(&context.resource).propagates_first_deletion() {
        set_finalizers(object, &finalizers);
    }
    if !was_terminating {
        if strategy.begin_deletion(object, &times::seconds(now_ms)) {
            return true;
        }
        grace_s = strategy.grace_period(object, requested_s);
        if strategy.is_graceful() || !finalizers.is_empty() {
            set_deadline(object, now_ms.saturating_add(millis(grace_s)), grace_s);
            let generation = object::generation(object);
            if generation > 0 {
                object::set_meta(object, "generation", generation.saturating_add(1));
            }
        }
    }
    grace_s > 0 || !finalizers.is_empty()
}

/// Moves `deletionTimestamp` as if the first deletion had requested `shorter_s`. Returns the new grace period.
fn shorten_grace_period(object: &mut Value, running_s: i64, shorter_s: i64, now_ms: u64) -> i64 {
    let deadline_ms = times::parse(object::meta(object, "deletionTimestamp")).unwrap_or(now_ms);
    let deadline_ms = deadline_ms.saturating_sub(millis(running_s - shorter_s));
    // A deadline in the past must not turn a graceful deletion into a forced one.
    let grace_s = if deadline_ms < now_ms {
        shorter_s.min(1)
    } else {
        shorter_s
    };
    set_deadline(object, deadline_ms.max(now_ms), grace_s);
    grace_s
}

fn set_deadline(object: &mut Value, deadline_ms: u64, grace_s: i64) {
    object::set_meta(
        object,
        "deletionTimestamp",
        times::seconds(deadline_ms.min(TIMESTAMP_MS_MAX)),
    );
    object::set_meta(object, "deletionGracePeriodSeconds", grace_s);
}

fn millis(seconds: i64) -> u64 {
    u64::try_from(seconds).unwrap_or(0).saturating_mul(1000)
}

/// Returns the object's finalizers, with `orphan` and `foregroundDeletion` set according to the propagation policy.
fn finalizers(old: &Value, propagation: Option<Propagation>, policy: GcPolicy) -> Vec<String> {
    let has = |name: &str| object::finalizers(old).any(|f| f == name);
    let wanted = match propagation {
        _ if matches!(policy, GcPolicy::Unsupported) => None,
        Some(Propagation::Orphan) => Some(ORPHAN),
        Some(Propagation::Foreground) => Some(FOREGROUND),
        Some(Propagation::Background) => None,
        None if has(ORPHAN) => Some(ORPHAN),
        None if has(FOREGROUND) => Some(FOREGROUND),
        None if matches!(policy, GcPolicy::OrphanDependents) => Some(ORPHAN),
        None => None,
    };
    let own = object::finalizers(old).filter(|f| *f != ORPHAN && *f != FOREGROUND || Some(*f) == wanted);
    let mut out: Vec<String> = own.map(str::to_owned).collect();
    if let Some(wanted) = wanted.filter(|w| !has(w)) {
        out.push(wanted.to_owned());
    }
    out
}

fn set_finalizers(object: &mut Value, finalizers: &[String]) {
    if finalizers.is_empty() {
        object::remove_meta(object, "finalizers");
    } else {
        object::set_meta(object, "finalizers", finalizers.to_vec());
    }
}
