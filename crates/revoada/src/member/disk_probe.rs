//! The loop that probes the disk of the data directory, on every member.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_core::health::DiskEvidence;
use revoada_log::DiskProbe;
use tokio::time::Instant;

use super::{Member, Shared};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Interval between the probes that write a block. With its journal, ext4 writes 20 kB for one.
const WRITE_INTERVAL: Duration = Duration::from_secs(600);

/// Maximum duration of the probe before an exit, and the time in which gossip spreads its error.
const FINAL_PROBE_DEADLINE: Duration = Duration::from_secs(2);
const FINAL_GOSSIP: Duration = Duration::from_secs(3);

/// The probe and its latest result.
#[derive(Default)]
pub(super) struct ProbeState(Mutex<State>);

#[derive(Default)]
struct State {
    probe: Option<Arc<dyn DiskProbe>>,
    finished: u64,
    is_running: bool,
    error: Option<String>,
    /// The error of the probe before an exit.
    final_error: Option<String>,
}

impl ProbeState {
    /// Returns the disk's evidence. `log_write` is the WAL's unfinished write.
    pub(crate) fn evidence(&self, log_write: Option<u64>) -> DiskEvidence {
        let state = self.0.lock();
        let mut evidence = DiskEvidence {
            log_write,
            probe_write: state.is_running.then_some(state.finished),
            error: state.final_error.clone().or_else(|| state.error.clone()),
            is_final: state.final_error.is_some(),
            ..DiskEvidence::default()
        };
        if let Some(probe) = state.probe.as_ref().filter(|_| state.is_running || log_write.is_some()) {
            evidence.device_writes = probe.device_writes();
        }
        evidence
    }
}

impl Member {
    /// Probes the disk of a member that has halted. If it fails, waits until the others know that, so that they do not
    /// take the exit for a restart.
    pub async fn report_disk_before_exit(&self) {
        let owner = Arc::clone(&self.shared);
        let probing = crate::blocking::run_unwinding(move || probe(&owner, true));
        if let Ok(Some(Err(error))) = tokio::time::timeout(FINAL_PROBE_DEADLINE, probing).await
            && !revoada_log::is_out_of_space(&error)
            && error.kind() != io::ErrorKind::WouldBlock
        {
            self.shared.health.disk.0.lock().final_error = Some(error.to_string());
            tokio::time::sleep(FINAL_GOSSIP).await;
        }
    }
}

/// Probes the disk until the member stops. At most one probe is in flight, so a hung disk blocks one thread.
pub(super) async fn run(shared: Arc<Shared>) {
    let state = &shared.health.disk.0;
    let mut written: Option<Instant> = None;
    loop {
        // A disk that is under suspicion must take a real write to be trusted again.
        let is_suspect = shared.verdicts().of(&shared.me).iter().any(|it| it.cause().is_disk());
        let writes = is_suspect || written.is_none_or(|at| at.elapsed() >= WRITE_INTERVAL);
        state.lock().is_running = true;
        let owner = Arc::clone(&shared);
        let probing = crate::blocking::run_unwinding(move || probe(&owner, writes));
        let Some(Some(result)) = shared.stop.run_until_cancelled(probing).await else {
            return;
        };
        // A full disk has an alarm and a Node condition of its own.
        match result.err().filter(|error| !revoada_log::is_out_of_space(error)) {
            Some(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            error => {
                written = written.filter(|_| !writes).or_else(|| Some(Instant::now()));
                written = written.filter(|_| error.is_none());
                let mut state = state.lock();
                (state.finished, state.is_running) = (state.finished + 1, false);
                state.error = error.map(|error| error.to_string());
            }
        }
        if shared
            .stop
            .run_until_cancelled(shared.rounds.every(CHECK_INTERVAL))
            .await
            .is_none()
        {
            return;
        }
    }
}

fn probe(shared: &Shared, writes: bool) -> io::Result<()> {
    let state = &shared.health.disk.0;
    let known = state.lock().probe.clone();
    let probe = match known {
        Some(probe) => probe,
        None => match shared.options.disk.open_probe(&shared.options.dir)? {
            Some(probe) => Arc::clone(state.lock().probe.insert(probe)),
            None => return Ok(()),
        },
    };
    if writes { probe.write() } else { probe.check() }
}
