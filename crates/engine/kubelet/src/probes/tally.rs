//! Applies a probe's `successThreshold` and `failureThreshold`.

use k8s_openapi::api::core::v1::Probe;

use super::{Kind, Verdict};

/// Counts consecutive identical results.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Tally {
    last: Option<Verdict>,
    run: i32,
}

/// The effect of one result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// The threshold is not reached yet.
    Again,
    /// Report the result and keep probing.
    Tell(Verdict),
    /// Report the result and stop probing this container instance.
    Last(Verdict),
}

impl Tally {
    /// Counts one result.
    pub fn take(&mut self, kind: Kind, probe: &Probe, result: Verdict) -> Next {
        if self.last == Some(result) {
            self.run = self.run.saturating_add(1);
        } else {
            self.last = Some(result);
            self.run = 1;
        }
        let threshold = match result {
            Verdict::Success => probe.success_threshold.unwrap_or(1),
            Verdict::Failure => probe.failure_threshold.unwrap_or(3),
        };
        if self.run < threshold {
            return Next::Again;
        }
        let is_last = kind == Kind::Startup || (kind == Kind::Liveness && result == Verdict::Failure);
        if is_last {
            Next::Last(result)
        } else {
            Next::Tell(result)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_count_consecutive_results() {
        use Verdict::{Failure, Success};
        let probe = Probe {
            failure_threshold: Some(2),
            success_threshold: Some(2),
            ..Probe::default()
        };
        let table: [(Kind, &[(Verdict, Next)]); 3] = [
            (
                Kind::Readiness,
                &[
                    (Success, Next::Again),
                    (Failure, Next::Again),
                    (Success, Next::Again),
                    (Success, Next::Tell(Success)),
                    (Success, Next::Tell(Success)),
                    (Failure, Next::Again),
                    (Failure, Next::Tell(Failure)),
                ],
            ),
            (
                Kind::Liveness,
                &[(Failure, Next::Again), (Failure, Next::Last(Failure))],
            ),
            (Kind::Startup, &[(Success, Next::Again), (Success, Next::Last(Success))]),
        ];
        for (kind, results) in table {
            let mut tally = Tally::default();
            for (number, (result, next)) in results.iter().enumerate() {
                assert_eq!(tally.take(kind, &probe, *result), *next, "{kind:?} {number}");
            }
        }
    }
}
