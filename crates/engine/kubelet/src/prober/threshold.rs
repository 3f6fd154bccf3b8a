//! Applies a probe's `successThreshold` and `failureThreshold`.

use k8s_openapi::api::core::v1::Probe;

use super::{Kind, ProbeResult};

/// Counts consecutive identical results.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ThresholdCounter {
    last: Option<ProbeResult>,
    run: i32,
}

/// The effect of one result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// The threshold is not reached yet.
    Again,
    /// Report the result and keep probing.
    Report(ProbeResult),
    /// Report the result and stop probing this container instance.
    Last(ProbeResult),
}

impl ThresholdCounter {
    /// Counts one result.
    pub(crate) fn take(&mut self, kind: Kind, probe: &Probe, result: ProbeResult) -> Next {
        if self.last == Some(result) {
            self.run = self.run.saturating_add(1);
        } else {
            self.last = Some(result);
            self.run = 1;
        }
        let threshold = match result {
            ProbeResult::Success => probe.success_threshold.unwrap_or(1),
            ProbeResult::Failure => probe.failure_threshold.unwrap_or(3),
        };
        if self.run < threshold {
            return Next::Again;
        }
        let is_last = kind == Kind::Startup || (kind == Kind::Liveness && result == ProbeResult::Failure);
        if is_last {
            Next::Last(result)
        } else {
            Next::Report(result)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_count_consecutive_results() {
        use ProbeResult::{Failure, Success};
        let probe = Probe {
            failure_threshold: Some(2),
            success_threshold: Some(2),
            ..Probe::default()
        };
        let table: [(Kind, &[(ProbeResult, Next)]); 3] = [
            (
                Kind::Readiness,
                &[
                    (Success, Next::Again),
                    (Failure, Next::Again),
                    (Success, Next::Again),
                    (Success, Next::Report(Success)),
                    (Success, Next::Report(Success)),
                    (Failure, Next::Again),
                    (Failure, Next::Report(Failure)),
                ],
            ),
            (
                Kind::Liveness,
                &[(Failure, Next::Again), (Failure, Next::Last(Failure))],
            ),
            (Kind::Startup, &[(Success, Next::Again), (Success, Next::Last(Success))]),
        ];
        for (kind, results) in table {
            let mut threshold = ThresholdCounter::default();
            for (number, (result, next)) in results.iter().enumerate() {
                assert_eq!(threshold.take(kind, &probe, *result), *next, "{kind:?} {number}");
            }
        }
    }
}
