//! The regular check of the repository in the member's configuration. Members that share one leave it to the first.

use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;

use super::Service;
use super::duty::Peer;
use crate::job::Job;
use crate::notice::Check;
use crate::verify::ReadBack;
use crate::{Schedule, Verification, api, now_ms, protocol};

/// Number of checks that together read all data.
const PARTS: u32 = 7;
/// The question whether a check is due is asked this often in a period.
const POLLS: u32 = 24;
const POLL_MIN: Duration = Duration::from_secs(2);
const POLL_MAX: Duration = Duration::from_secs(3600);

impl Service {
    pub(super) async fn run_checks(&self) {
        let (Some(schedule), Some(period)) = (&self.backups.config.schedule, self.backups.config.check_interval) else {
            return;
        };
        loop {
            sleep((period / POLLS).clamp(POLL_MIN, POLL_MAX)).await;
            if let Ok(peers) = Box::pin(self.peers()).await
                && let Some(done) = due(&self.node.name, &peers, period.as_millis() as u64, now_ms())
                && let Err(error) = Box::pin(self.check(schedule, &peers, done)).await
            {
                let error = Some(api::shorten(&format!("{error:#}")));
                self.update(|state| state.check.get_or_insert_default().error = error)
                    .await;
            }
        }
    }

    /// Checks the part after `done`, and rehearses some of the last backups.
    async fn check(&self, schedule: &Schedule, peers: &[Peer], done: u32) -> Result<()> {
        let sharing = sharing(&self.node.name, peers);
        let records = sharing.iter().flat_map(|peer| peer.records.iter().cloned());
        let records = engenho_volume_api::backups::latest_by_claim(records.filter(|it| it.last.is_some()).collect());
        let newest = Vec::from_iter(records.into_iter().filter_map(|it| Some((it.claim, it.last?.id))));
        let verified_ms = |claim: &str| {
            let all = peers.iter().flat_map(|peer| &peer.notice.verified);
            all.filter(|it| it.claim == claim).map(|it| it.time_ms).max()
        };
        let candidates = newest
            .iter()
            .map(|(claim, id)| (verified_ms(claim).unwrap_or(0), id.clone()));
        // Damage that another command has found can be anywhere.
        let (id, is_suspect) = self.with_state(|state| (state.identity_of(&schedule.repository).id, state.is_suspect));
        let scope = ReadBack::after(done, if is_suspect { 1 } else { PARTS }, candidates.collect());
        let job = Job::Check(schedule.repository.clone(), id, scope);
        let report = self.run_job(schedule, &job).await?;
        let Some(found) = report.outcome.findings else {
            return Ok(());
        };
        let proof = |(claim, backup): (String, String)| {
            let time_ms = now_ms();
            (self.node.cluster.clone(), Verification { claim, backup, time_ms })
        };
        let verified = newest.into_iter().filter(|(_, id)| found.verified.contains(id));
        let findings = protocol::Findings {
            location: schedule.repository.address(),
            is_intact: Some(found.damage.is_none()),
            verified: verified.map(proof).collect(),
            damaged: found.damaged,
            ..protocol::Findings::default()
        };
        self.update(|state| {
            state.add_findings(&self.node.cluster, true, findings);
            // A complete repair leaves only damage that the next check finds without reading data.
            state.is_suspect = is_suspect && found.part == 0;
            state.damage = found.damage;
            state.check = Some(Check {
                time_ms: now_ms(),
                part: if is_suspect { done } else { found.part },
                error: None,
            });
        })
        .await;
        Ok(())
    }
}

/// Returns the members that have used the same repository as `own`, which is one of them unless there are none.
fn sharing<'a>(own: &str, peers: &'a [Peer]) -> Vec<&'a Peer> {
    let id_of = |peer: &'a Peer| Some(peer.notice.repository.as_ref()?.id.as_str()).filter(|id| !id.is_empty());
    let id = peers.iter().find(|peer| peer.name == own).and_then(id_of);
    peers.iter().filter(|peer| id.is_some() && id_of(peer) == id).collect()
}

/// Returns the part that was read last, if `own` is to check its repository now.
fn due(own: &str, peers: &[Peer], period_ms: u64, now_ms: u64) -> Option<u32> {
    let sharing = sharing(own, peers);
    let notice = &sharing.iter().find(|peer| peer.name == own)?.notice;
    let checks = sharing.iter().filter_map(|peer| peer.notice.check.as_ref());
    let latest = checks
        .filter(|check| (1..=now_ms).contains(&check.time_ms))
        .max_by_key(|check| check.time_ms);
    let last_ms = latest.map_or(notice.repository.as_ref()?.since_ms, |check| check.time_ms);
    let waited_ms = now_ms.abs_diff(last_ms);
    let has_failed = |peer: &Peer| peer.notice.check.as_ref().is_some_and(|check| check.error.is_some());
    let able = sharing
        .iter()
        .filter(|peer| peer.is_ready && peer.notice.check.is_some() && !has_failed(peer));
    let is_first = able.map(|peer| peer.name.as_str()).min() == Some(own);
    // Only a member's own check takes back its alarm.
    let own_check = notice.check.clone().unwrap_or_default();
    let has_alarm =
        own_check.error.is_some() || notice.damage.is_some() && now_ms.abs_diff(own_check.time_ms) >= period_ms;
    (has_alarm || is_first && waited_ms >= period_ms || waited_ms >= 2 * period_ms)
        .then(|| latest.map_or(0, |check| check.part))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Identity;

    #[test]
    fn first_able_member_checks_and_another_goes_on_from_its_part() {
        let peer = |name: &str, id: &str| {
            let mut peer = Peer {
                name: name.to_owned(),
                is_ready: true,
                ..Peer::default()
            };
            peer.notice.check = Some(Check::default());
            peer.notice.repository = Some(Identity {
                id: id.to_owned(),
                ..Identity::default()
            });
            peer
        };
        let mut peers = [peer("a", "x"), peer("b", "x"), peer("c", "y"), peer("d", "")];
        let all = |peers: &[Peer], now_ms| ["a", "b", "c", "d"].map(|name| due(name, peers, 100, now_ms));
        assert_eq!(all(&peers, 99), [None; 4]);
        assert_eq!(all(&peers, 100), [Some(0), None, Some(0), None]);
        peers[0].notice.check = Some(Check {
            time_ms: 100,
            part: 3,
            error: None,
        });
        assert_eq!(all(&peers, 199)[..2], [None, None]);
        peers[0].is_ready = false;
        assert_eq!(all(&peers, 200)[1], Some(3));
    }
}
