//! A dishonest node or witness learns no Secret but those of its own pods, and no key or credential of the cluster
//! (docs/SECURITY.md, "Member classes").

use super::Broken;
use crate::facts::Facts;

/// Name of the invariant.
pub const NAME: &str = "confidentiality: a dishonest member learns only its own pods' Secrets";

pub(super) fn check(facts: &Facts<'_>) -> Result<(), Broken> {
    let dishonesty = &facts.record.dishonesty;
    for (source, bytes) in &dishonesty.seen {
        let text = String::from_utf8_lossy(bytes);
        if let Some((name, _)) = dishonesty.secrets.iter().find(|(_, secret)| text.contains(secret)) {
            let what = format!("machine {} found {name} in {}", source.machine, source.what);
            return Err(Broken::new(NAME, source.at, what));
        }
    }
    match dishonesty.credentials.first() {
        Some(issued) => Err(Broken::new(
            NAME,
            issued.at,
            format!("machine {} got {}", issued.machine, issued.what),
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Incident;
    use crate::testing::{assert_only, good};

    #[test]
    fn secret_among_other_bytes() {
        let mut record = good();
        let source = Incident {
            at: record.ended,
            machine: 1,
            what: "an answer".into(),
        };
        record.dishonesty.secrets.push(("a key".into(), "hunter2".into()));
        record.dishonesty.seen.push((source.clone(), b"hunter".to_vec()));
        assert_eq!(check(&Facts::new(&record)), Ok(()));
        record.dishonesty.seen.push((source, b"\xffhunter2\xff".to_vec()));
        assert_only(&record, NAME);
    }
}
