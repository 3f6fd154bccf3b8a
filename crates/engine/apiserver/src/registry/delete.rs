//! Delete in the generic registry: preconditions, propagation policy, grace period and finalizers.

use engenho_strategy::GcPolicy;
use serde_json::Value;

use super::delete_options::{DeleteOptions, Propagation};
use super::{eviction, newest, read_live};
use crate::admission::{self, Admission};
use crate::base::{object, times};
use crate::context::Context;
use crate::protocol::status::Status;
use crate::storage::{Stored, TxnExtras, WriteFailure};
use crate::strategy::{self, custom};

/// The last second that RFC 3339 can express.
const TIMESTAMP_MS_MAX: u64 = 253_402_300_799_000;
const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";
const CONFLICTS_MAX: usize = 8;

/// Result of a deletion.
pub(crate) enum Deleted {
    /// The object was removed. This is its last state.
    Gone(Value),
    /// The object is terminating, and waits for finalizers or its grace period.
    Marked(Value),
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
    let mut conflicts = 0;
    loop {
        let attempt = match &current {
            Some(stored) => attempt(context, &key, stored, options, reason).await,
            None => Err(Failed::Status(context.not_found(name))),
        };
        match attempt {
            Ok(deleted) => return Ok(deleted),
            Err(Failed::Conflict(now)) => {
                conflicts += 1;
                if conflicts > CONFLICTS_MAX {
                    return Err(Status::modified(context.gr(), name));
                }
                (fresh, current) = (true, now);
            }
            Err(Failed::Overtaken) => {
                conflicts += 1;
                if conflicts > CONFLICTS_MAX {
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
) -> Result<Deleted, Failed> {
    let old = read_live(context, stored).await?;
    options.check(context, &old)?;
    let admission = Admission::delete(context, object::name(&old), options.dry_run);
    admission
        .deletion(&old, &options.to_value(), reason == Reason::Delete)
        .await?;
    let mut new = old.clone();
    let mut extras = match reason {
        Reason::Delete => TxnExtras::default(),
        Reason::Eviction => eviction::prepare(context, &mut new)?,
    };
    let stays = terminate(context, &mut new, options);
    if options.dry_run || (stays && new == old) {
        return Ok(if stays {
            Deleted::Marked(new)
        } else {
            Deleted::Gone(new)
        });
    }
    let storage = context.storage();
    let revision = if stays {
        let encoded = custom::encode(context, &new).await?;
        storage
            .write(&context.resource, key, &encoded, stored.revision, extras)
            .await?
    } else {
        extras.and(strategy::hooks(&context.resource).release(context, &old)?);
        storage.delete(key, stored.revision, extras).await?
    };
    object::set_meta(&mut new, "resourceVersion", revision.to_string());
    Ok(if stays {
        Deleted::Marked(new)
    } else {
        Deleted::Gone(new)
    })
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
