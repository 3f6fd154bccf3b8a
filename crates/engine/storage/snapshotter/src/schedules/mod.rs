//! The controller of SnapshotSchedules. It creates and deletes ordinary VolumeSnapshots, so their limits apply.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::json::text;
use engenho_controller_runtime::{
    ControlError, ControllerContext, Delete, EventRecorder, Key, Readiness, Reconciler, Requeue, TypedClient, Watches,
    path_of, times,
};
use engenho_volumes::storage::{annotation, is_terminating, name, uid};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde_json::{Value, json};

use self::plan::State;
pub use self::plan::{ScheduleError, check_schedule};
use crate::api::{Class, Failure, Schedule, Snapshot};
use crate::source;

/// Label of a VolumeSnapshot with the name of its schedule. A snapshot without it is not deleted.
pub(crate) const LABEL: &str = "storage.engenho.io/schedule";
/// Annotation of a VolumeSnapshot with its number in the schedule. It orders the snapshots, whatever the clock did.
const SEQUENCE: &str = "storage.engenho.io/schedule-sequence";
/// Annotation of a VolumeSnapshot with the UID of its claim.
const CLAIM_UID: &str = "storage.engenho.io/claim-uid";
/// Longest interval between two reconciles. It covers a cause of failure that is not watched.
const RESYNC: Duration = Duration::from_secs(60);
/// Time after which a snapshot that is pending without an error counts as failed, in milliseconds.
const PENDING_MS_MAX: u64 = 120_000;

pub(crate) struct Schedules {
    context: ControllerContext,
    client: TypedClient,
    events: EventRecorder,
}

fn schedule_of(snapshot: &Snapshot) -> Option<&str> {
    snapshot.metadata.labels.as_ref()?.get(LABEL).map(String::as_str)
}

fn state(snapshot: &Snapshot) -> State {
    if snapshot.status["readyToUse"] == true {
        State::Ready
    } else if snapshot.status["creationTime"].is_null() {
        State::Pending
    } else {
        State::Lost
    }
}

fn requested_ms(snapshot: &Snapshot) -> u64 {
    snapshot.metadata.creation_timestamp.as_ref().map_or(0, times::unix_ms)
}

/// Returns a snapshot's number, or 0 for one of release 0.4.0.
fn sequence(snapshot: &Snapshot) -> u64 {
    let number = annotation(&snapshot.metadata, SEQUENCE);
    number.and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// Returns the time of a snapshot's data.
fn taken_ms(snapshot: &Snapshot) -> u64 {
    times::parse(text(&snapshot.status["creationTime"])).unwrap_or_else(|| requested_ms(snapshot))
}

/// Returns whether a snapshot has the data of an earlier claim of the same name. The present claim may be empty, so
/// its snapshots do not replace that one.
fn is_of_earlier_claim(snapshot: &Snapshot, claim: &PersistentVolumeClaim) -> bool {
    let created_ms = claim.metadata.creation_timestamp.as_ref().map_or(0, times::unix_ms);
    let is_earlier = match annotation(&snapshot.metadata, CLAIM_UID) {
        Some(own) => own != uid(&claim.metadata),
        None => requested_ms(snapshot) < created_ms,
    };
    is_earlier && state(snapshot) != State::Pending
}

fn failed(reason: &'static str, message: String) -> Readiness {
    Readiness {
        is_ready: false,
        reason,
        message,
    }
}

impl Schedules {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            client: context.privileged_client(Self::NAME),
            events: context.privileged_recorder(Self::NAME),
        }
    }

    /// Returns a schedule's snapshots, the newest first. One with another claim is from before a change of the spec.
    fn snapshots(&self, schedule: &Schedule, claim: &Key) -> Vec<Arc<Snapshot>> {
        let mut all = self.context.cache.in_namespace::<Snapshot>(&claim.namespace);
        if let Some(present) = self.context.cache.get::<PersistentVolumeClaim>(claim) {
            all.retain(|snapshot| !is_of_earlier_claim(snapshot, &present));
        }
        all.retain(|snapshot| {
            schedule_of(snapshot) == Some(name(&schedule.metadata))
                && snapshot.claim_name() == Some(&*claim.name)
                && !is_terminating(&snapshot.metadata)
        });
        all.sort_by_key(|snapshot| std::cmp::Reverse((sequence(snapshot), requested_ms(snapshot))));
        all
    }

    async fn prune(&self, schedule: &Schedule, snapshots: &[Arc<Snapshot>]) -> Result<(), ControlError> {
        let keep = schedule.spec["keep"]
            .as_u64()
            .and_then(|keep| usize::try_from(keep).ok());
        let states = Vec::from_iter(snapshots.iter().map(|snapshot| state(snapshot)));
        for index in plan::surplus(&states, keep.unwrap_or(usize::MAX).max(1)) {
            let unchanged = Delete {
                resource_version: snapshots[index].metadata.resource_version.as_deref(),
                ..Delete::default()
            };
            self.client
                .delete::<Snapshot>(&Key::of(&*snapshots[index]), &unchanged)
                .await?;
        }
        Ok(())
    }

    /// Requests the snapshot if it is due, and updates `status`. Missed times result in one snapshot.
    async fn run(
        &self,
        schedule: &Schedule,
        claim: &Key,
        newest: Option<&Snapshot>,
        status: &mut Value,
    ) -> Result<Option<Readiness>, ControlError> {
        let times = match plan::parse(text(&schedule.spec["schedule"])) {
            Ok(times) => times,
            Err(error) => return Ok(Some(failed("InvalidSchedule", error.to_string()))),
        };
        let mut snapshot = Snapshot {
            spec: json!({"source": {"persistentVolumeClaimName": &*claim.name}}),
            status: json!({}),
            ..Snapshot::default()
        };
        if let Some(class) = schedule.spec["volumeSnapshotClassName"].as_str() {
            snapshot.spec["volumeSnapshotClassName"] = class.into();
        }
        if let Err(Failure(_, message)) = source::resolve(&self.context.cache, &snapshot, claim) {
            return Ok(Some(failed("SourceUnusable", message)));
        }
        let now_ms = self.context.now_unix_ms();
        let created_ms = schedule
            .metadata
            .creation_timestamp
            .as_ref()
            .map_or(now_ms, times::unix_ms);
        let last_ms = times::parse(text(&schedule.status["lastScheduleTime"])).unwrap_or(created_ms);
        let next_after = |ms: u64| {
            let next_s = times.next(i64::try_from(ms / 1000).ok()?)?;
            u64::try_from(next_s).ok()?.checked_mul(1000)
        };
        // A time in the future is from a clock that was wrong.
        let mut next_ms = next_after(last_ms.min(now_ms));
        if last_ms > now_ms {
            status["lastScheduleTime"] = times::text(now_ms).into();
        }
        if let Some(due_ms) = next_ms.filter(|due_ms| *due_ms <= now_ms) {
            let stamp = times::text(due_ms).replace(['-', ':', 'Z'], "").replace('T', "-");
            let own = name(&schedule.metadata);
            let number = newest.map_or(0, sequence).saturating_add(1);
            let usual = format!("{own}-{stamp}");
            let is_taken = self
                .context
                .cache
                .get::<Snapshot>(&Key::new(&claim.namespace, &usual))
                .is_some();
            // One from the future is named after the first time that the jump ahead passed, which is due again now.
            let is_past = |newest: &Snapshot| requested_ms(newest) <= now_ms + PENDING_MS_MAX;
            snapshot.metadata.name = Some(match newest.map(|newest| (name(&newest.metadata), is_past(newest))) {
                // A repeated attempt finds the same snapshot.
                Some((newest, true)) if newest.starts_with(&usual) => newest.to_owned(),
                // The clock was set back, and passes this time again.
                Some(_) if is_taken => format!("{usual}-{number}"),
                _ => usual,
            });
            snapshot.metadata.namespace = Some(claim.namespace.to_string());
            snapshot.metadata.labels = Some([(LABEL.to_owned(), own.to_owned())].into());
            let annotations = snapshot.metadata.annotations.get_or_insert_default();
            annotations.insert(SEQUENCE.to_owned(), number.to_string());
            if let Some(present) = self.context.cache.get::<PersistentVolumeClaim>(claim) {
                annotations.insert(CLAIM_UID.to_owned(), uid(&present.metadata).to_owned());
            }
            match self.client.create(&snapshot).await {
                Err(ControlError::Api {
                    code: 400 | 403 | 404 | 422,
                    message,
                    ..
                }) => {
                    return Ok(Some(failed("SnapshotRefused", message)));
                }
                Err(error) if !error.is_conflict() => return Err(error),
                _ => {}
            }
            status["lastScheduleTime"] = times::text(now_ms).into();
            next_ms = next_after(now_ms);
        }
        status["nextScheduleTime"] = json!(next_ms.map(times::text));
        Ok(None)
    }

    /// Judges a schedule by its newest snapshot. A failure lasts until another one is ready.
    fn readiness(&self, stored: &Value, snapshots: &[Arc<Snapshot>]) -> Readiness {
        let before = Readiness::condition(stored);
        if let Some(newest) = snapshots.first().filter(|newest| state(newest) != State::Ready) {
            // With a short interval, the next attempt comes before the timeout.
            let is_overdue = self.context.now_unix_ms().saturating_sub(requested_ms(newest)) > PENDING_MS_MAX
                || snapshots.get(1).is_some_and(|last| state(last) == State::Pending);
            let error = newest.status["error"]["message"].as_str();
            if let Some(cause) = error.or(is_overdue.then_some("it is not taken yet")) {
                let message = format!("the snapshot {} is not ready: {cause}", name(&newest.metadata));
                return failed("SnapshotFailed", message);
            }
            if before["reason"] == "SnapshotFailed" {
                return failed("SnapshotFailed", text(&before["message"]).to_owned());
            }
        }
        Readiness {
            is_ready: true,
            reason: "Scheduled",
            message: String::new(),
        }
    }

    async fn sync(&self, schedule: &Schedule) -> Result<Requeue, ControlError> {
        let key = Key::of(schedule);
        let claim = Key::new(&key.namespace, text(&schedule.spec["claimName"]));
        let (stored, snapshots) = (json!(schedule), self.snapshots(schedule, &claim));
        let newest_ready = snapshots.iter().find(|snapshot| state(snapshot) == State::Ready);
        let last_success = newest_ready.map(|snapshot| times::text(taken_ms(snapshot)));
        let mut status = json!({"lastSuccessfulTime": last_success, "nextScheduleTime": null});
        let is_suspended = schedule.spec["suspend"] == true;
        let readiness = if is_suspended {
            failed("Suspended", "spec.suspend is set".to_owned())
        } else {
            self.prune(schedule, &snapshots).await?;
            let newest = snapshots.first().map(|newest| &**newest);
            let failure = self.run(schedule, &claim, newest, &mut status).await?;
            failure.unwrap_or_else(|| self.readiness(&stored, &snapshots))
        };
        let next_ms = times::parse(text(&status["nextScheduleTime"]));
        let path = path_of::<Schedule>(&key, "");
        self.client.client().report(&path, &stored, status, &readiness).await?;
        if !readiness.is_ready && !is_suspended && Readiness::condition(&stored)["message"] != readiness.message {
            let message = format!("SnapshotSchedule {}: {}", key.name, readiness.message);
            if let Some(claim) = self.context.cache.get::<PersistentVolumeClaim>(&claim) {
                self.events.warning(&*claim, "SnapshotScheduleFailed", message);
            }
            self.events
                .warning(schedule, "SnapshotScheduleFailed", readiness.message);
        }
        let left = next_ms.map(|ms| Duration::from_millis(ms.saturating_sub(self.context.now_unix_ms())));
        Ok(Requeue::After(left.map_or(RESYNC, |left| left.min(RESYNC))))
    }
}

impl Reconciler for Schedules {
    const NAME: &'static str = "snapshot-schedules";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<Schedule>()
            .clock_jumps()
            .reads::<PersistentVolume>()
            .reads::<Class>()
            .watches::<Snapshot>(|change, _| {
                let schedules = change.states().filter_map(|snapshot| schedule_of(snapshot));
                Vec::from_iter(schedules.map(|name| Key::new(&change.key.namespace, name)))
            })
            .watches::<PersistentVolumeClaim>(|change, cache| {
                let mut schedules = cache.in_namespace::<Schedule>(&change.key.namespace);
                schedules.retain(|schedule| text(&schedule.spec["claimName"]) == &*change.key.name);
                Vec::from_iter(schedules.iter().map(|schedule| Key::of(&**schedule)))
            });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        match self.context.cache.get::<Schedule>(key) {
            Some(schedule) if !is_terminating(&schedule.metadata) => Box::pin(self.sync(&schedule)).await,
            _ => Ok(Requeue::OnChange),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn taken_snapshot_that_is_older_than_the_claim_is_of_an_earlier_one() {
        let at = |hour: u8| json!({"creationTimestamp": format!("2027-01-04T{hour}:00:00Z")});
        let claim: PersistentVolumeClaim = from_value(json!({"metadata": at(11)})).unwrap();
        for (hour, is_ready, expected) in [
            (10, true, true),
            (10, false, false),
            (11, true, false),
            (12, true, false),
        ] {
            let snapshot = Snapshot {
                metadata: from_value(at(hour)).unwrap(),
                status: json!({"readyToUse": is_ready}),
                ..Snapshot::default()
            };
            assert_eq!(is_of_earlier_claim(&snapshot, &claim), expected, "{hour} {is_ready}");
        }
    }
}
