//! The leader's task that records each finding that needs a person as a Warning Event.

mod plan;

use std::time::Duration;

use engenho_client::{Client, Patch};
use foundation::finding::Finding;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use self::plan::Tracker;
use crate::collector::{Collector, dead_members, digests};
use crate::ledger::key;
use crate::service::{NotifierSetup, OWN_CHECKS};

/// Interval of the checks that follow from the store or the clock. Other changes start a pass at once.
const IDLE: Duration = Duration::from_secs(30);
const WRITE_DEADLINE: Duration = Duration::from_secs(3);

/// Records Events whenever this member is the leader. Never returns.
pub(crate) async fn run(setup: &NotifierSetup) {
    let mut leadership = setup.member.watch_leadership();
    loop {
        let term = *leadership.borrow_and_update();
        tokio::select! {
            () = lead(setup), if term.is_some() => {}
            Ok(()) = leadership.changed() => {}
            else => std::future::pending().await,
        }
    }
}

async fn lead(setup: &NotifierSetup) {
    let member = &setup.member;
    let mut states = member.watch_peer_states();
    let mut collector = Collector::default();
    let mut tracker = Tracker::default();
    let mut known_alarms = Vec::new();
    let mut known_peers = None;
    let mut passed = Instant::now();
    let mut tick = Box::pin(member.tick(OWN_CHECKS));
    loop {
        let is_tick = tokio::select! {
            () = &mut tick => true,
            Ok(()) = states.changed() => false,
        };
        // These are read at each change in gossip, because a diverged replica reports its hash only until its rebuild.
        let alarms = member.findings();
        let keys = Vec::from_iter(alarms.iter().map(key));
        let mut is_due = keys != known_alarms;
        known_alarms = keys;
        if is_tick {
            tick = Box::pin(member.tick(OWN_CHECKS));
            let dead = dead_members(&states.borrow());
            let peers = Some((dead, digests(member)));
            is_due |= peers != known_peers || tracker.is_pending() || passed.elapsed() >= IDLE;
            known_peers = peers;
        }
        if is_due {
            passed = Instant::now();
            Box::pin(pass(setup, &mut collector, &mut tracker, alarms)).await;
        }
    }
}

async fn pass(setup: &NotifierSetup, collector: &mut Collector, tracker: &mut Tracker, alarms: Vec<Finding>) {
    let Some(mut collected) = collector.collect(setup).await else {
        return;
    };
    collected.findings.extend(alarms.into_iter().map(|alarm| (alarm, None)));
    for finding in tracker.due(&collected.findings, setup.member.now_ms()) {
        let event = plan::event(&finding, &setup.name, setup.member.clock().unix_ms());
        match timeout(WRITE_DEADLINE, write(&setup.api, event)).await {
            Ok(Ok(())) => {}
            // An Event that is refused must not hold up the others.
            Ok(Err(error)) if matches!(error.code(), Some(400 | 403 | 422)) => {
                tracing::warn!(%error, code = &*finding.code, "failed to record a finding as an Event");
            }
            Ok(Err(error)) => return tracing::debug!(%error, "failed to record a finding as an Event; retrying"),
            Err(_) => return tracing::debug!("timed out recording a finding as an Event; retrying"),
        }
        tracker.recorded(&finding);
    }
}

/// Creates the Event, or counts a further occurrence in the one that an earlier leader or occurrence has left.
async fn write(api: &Client, mut event: Value) -> engenho_client::Result<()> {
    let text = |field: &str| event["metadata"][field].as_str().unwrap_or_default().to_owned();
    let events = api.dynamic(&format!("/api/v1/namespaces/{}/events", text("namespace")));
    let name = text("name");
    let Some(stored) = events.get_opt(&name).await? else {
        return events.create(&event).await.map(drop);
    };
    event["count"] = json!(stored["count"].as_i64().unwrap_or(0).saturating_add(1));
    event["firstTimestamp"] = stored["firstTimestamp"].clone();
    events.patch(&name, Patch::Merge(&event)).await.map(drop)
}
