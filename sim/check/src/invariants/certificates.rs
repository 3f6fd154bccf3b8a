//! Certificate renewal: serving certificates are renewed before they expire, without a restart, whichever members hold
//! the CA key.
//!
//! Certificates are renewed online at two thirds of their lifetime, which avoids the outages reported in k3s#10865 and
//! k3s#8762. A member that reaches no replica cannot renew, so a gap is a violation only in runs with short faults. At
//! the end of every run, each endpoint must serve a valid certificate.

use std::collections::BTreeMap;

use super::Violation;
use crate::history::History;
use crate::record::{Certificate, Timestamp};

/// Name of the invariant.
pub const NAME: &str = "certificates: an endpoint's certificate is renewed before it ends";

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let record = history.record;
    if record.certificates_last && record.certificates.is_empty() {
        return Err(Violation::new(
            NAME,
            record.ended,
            "no machine got a certificate".to_owned(),
        ));
    }
    let mut shown: BTreeMap<u16, Vec<Certificate>> = BTreeMap::new();
    for certificate in &record.certificates {
        shown.entry(certificate.machine).or_default().push(*certificate);
    }
    for (machine, all) in &shown {
        let ends = record
            .power
            .iter()
            .filter(|power| power.machine == *machine && !power.up);
        let ends: Vec<Timestamp> = ends.map(|power| power.at).collect();
        for (n, certificate) in all.iter().enumerate() {
            // A certificate is served until the next one, the end of the process or the end of the run.
            let next = all.get(n + 1).map(|next| next.at);
            let stopped = ends.iter().copied().find(|at| *at > certificate.at);
            let last = next.is_none() && stopped.is_none();
            let until = next.into_iter().chain(stopped).min().unwrap_or(record.ended);
            let matters = record.certificates_last || (last && takes_part(history, *machine));
            if matters && until.at_ms > certificate.until_ms {
                let message = format!(
                    "machine {machine} served a certificate that expired at {} ms until {} ms",
                    certificate.until_ms, until.at_ms
                );
                return Err(Violation::new(NAME, until, message));
            }
        }
    }
    Ok(())
}

/// Returns true if `machine` is a running member of the surviving epoch at the end.
fn takes_part(history: &History<'_>, machine: u16) -> bool {
    let finals = &history.record.finals;
    finals
        .iter()
        .any(|last| last.machine == machine && last.running && last.halted.is_none() && last.epoch == history.surviving)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check_all;
    use crate::testing::valid_record;

    fn certificate(machine: u16, at: Timestamp, life_ms: u64) -> Certificate {
        Certificate {
            at,
            machine,
            until_ms: at.at_ms + life_ms,
        }
    }

    #[test]
    fn certificate_expired_at_end_of_run_is_detected() {
        let mut record = valid_record();
        let begun = record.views[0].at;
        let long = record.ended.at_ms - begun.at_ms + 1;
        record.certificates.push(certificate(0, begun, long));
        assert_eq!(check_all(&record), []);
        record.certificates[0].until_ms = record.ended.at_ms - 1;
        assert_eq!(check_all(&record)[0].invariant, NAME);
        // A timely renewal removes the violation.
        let at = record.certificates[0].at;
        record.certificates.push(certificate(
            0,
            Timestamp {
                order: at.order + 1,
                ..at
            },
            long,
        ));
        assert_eq!(check_all(&record), []);
    }

    #[test]
    fn run_without_any_certificate_fails() {
        let mut record = valid_record();
        record.certificates_last = true;
        assert_eq!(check_all(&record)[0].invariant, NAME);
    }

    #[test]
    fn renewal_gap_is_a_violation_only_with_short_faults() {
        let mut record = valid_record();
        let begun = record.views[0].at;
        let late = Timestamp {
            at_ms: begun.at_ms + 2,
            order: begun.order + 1,
        };
        record.certificates.push(certificate(0, begun, 1));
        record.certificates.push(certificate(0, late, record.ended.at_ms));
        assert_eq!(check_all(&record), []);
        record.certificates_last = true;
        assert_eq!(check_all(&record)[0].invariant, NAME);
    }
}
