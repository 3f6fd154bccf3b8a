//! Hysteresis of one finding.

use super::Finding;

/// A fault that returns within this time of its recovery doubles the time of the next recovery.
const RELAPSE_WINDOW_MS: u64 = 600_000;
const RECOVERY_MS_MAX: u64 = 300_000;

/// Raises a finding once its fault has lasted, and clears it once the fault has been absent for long enough.
#[derive(Debug, Clone)]
pub(super) struct Latch {
    raise_ms: u64,
    recovery_ms: u64,
    finding: Option<Finding>,
    /// Time for which the fault has been present, and absent. One of them is zero.
    present_ms: u64,
    absent_ms: u64,
    /// Number of times that the finding was raised in quick succession.
    strikes: u32,
}

impl Latch {
    pub(crate) const fn new(raise_ms: u64, recovery_ms: u64) -> Self {
        Self {
            raise_ms,
            recovery_ms,
            finding: None,
            present_ms: 0,
            absent_ms: 0,
            strikes: 0,
        }
    }

    pub(crate) fn finding(&self) -> Option<&Finding> {
        self.finding.as_ref()
    }

    /// Records that `fault` was the state of the last `elapsed_ms`.
    pub(crate) fn observe(&mut self, fault: Option<Finding>, elapsed_ms: u64) {
        let Some(fault) = fault else {
            (self.present_ms, self.absent_ms) = (0, self.absent_ms.saturating_add(elapsed_ms));
            let doublings = self.strikes.saturating_sub(1).min(16);
            if self.absent_ms >= (self.recovery_ms << doublings).min(RECOVERY_MS_MAX) {
                self.finding = None;
            }
            if self.absent_ms >= RELAPSE_WINDOW_MS {
                self.strikes = 0;
            }
            if let Some(finding) = &mut self.finding {
                finding.is_recovering = true;
            }
            return;
        };
        self.present_ms = self.present_ms.saturating_add(elapsed_ms);
        if self.finding.is_some() || self.present_ms >= self.raise_ms {
            self.strikes = self.strikes.saturating_add(u32::from(self.finding.is_none()));
            (self.finding, self.absent_ms) = (Some(fault), 0);
        }
    }
}
