//! Confidentiality under a Byzantine node or witness: it obtains no cluster key or credential, and no Secret other than
//! those of its own pods. See the member classes in docs/SECURITY.md.

use super::Violation;
use crate::history::History;

/// Name of the invariant.
pub const NAME: &str = "confidentiality: a dishonest member learns only its own pods' Secrets";

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let byzantine = &history.record.byzantine;
    for (source, bytes) in &byzantine.seen {
        let text = String::from_utf8_lossy(bytes);
        if let Some((name, _)) = byzantine.secrets.iter().find(|(_, secret)| text.contains(secret)) {
            let message = format!("machine {} found {name} in {}", source.machine, source.message);
            return Err(Violation::new(NAME, source.at, message));
        }
    }
    match byzantine.credentials.first() {
        Some(issued) => Err(Violation::new(
            NAME,
            issued.at,
            format!("machine {} got {}", issued.machine, issued.message),
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Incident;
    use crate::testing::{assert_only, valid_record};

    #[test]
    fn secret_embedded_in_binary_data_is_detected() {
        let mut record = valid_record();
        let source = Incident {
            at: record.ended,
            machine: 1,
            message: "an answer".into(),
        };
        record.byzantine.secrets.push(("a key".into(), "hunter2".into()));
        record.byzantine.seen.push((source.clone(), b"hunter".to_vec()));
        assert_eq!(check(&History::new(&record)), Ok(()));
        record.byzantine.seen.push((source, b"\xffhunter2\xff".to_vec()));
        assert_only(&record, NAME);
    }
}
