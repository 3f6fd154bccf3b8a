//! The one epoch of a cluster that may write to a repository.
//!
//! A restored cluster has the ID, the settings and the claims of its original, which may still run. Each member that
//! writes therefore leaves a [`Record`] in the repository, and the epoch of the highest term holds it.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, bail};
use engenho_restic::Repository;
use serde::{Deserialize, Serialize};

use crate::catalog::Backup;
use crate::protocol;

/// Identifies a virtual machine, unlike the copy of its disk.
const MACHINE_UUID: &str = "/sys/class/dmi/id/product_uuid";

/// The identity of an epoch. Its number is not enough, because each restore of a snapshot starts the same next one.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Epoch {
    /// It starts at 1.
    pub number: u64,
    /// Hash of the block that began the epoch; empty in the first.
    pub recovery: String,
}

/// A member that is about to write to a repository.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Writer {
    /// The cluster ID.
    pub cluster: String,
    /// The cluster's epoch.
    pub epoch: Epoch,
    /// The member's name.
    pub node: String,
    /// See [`site`].
    pub site: String,
    /// IDs of the last backups that it has made.
    pub made: Vec<String>,
    /// The space that one namespace may take in a repository.
    pub namespace_bytes_max: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    cluster: String,
    /// It rises when another epoch takes the repository over.
    term: u64,
    epoch: Epoch,
    node: String,
    site: String,
}

/// A cluster's backups in a repository without its records, which an older release has made.
#[derive(Clone, Copy)]
enum Past {
    None,
    /// The writer has made one of them.
    Own,
    Foreign,
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Write,
    /// Write after leaving a record of this term.
    Enter(u64),
    /// With the nodes that hold the repository.
    Refuse(BTreeSet<String>),
}

/// Returns an identity of this machine's data directory that no copy of it has. Blocks.
pub fn site(data_dir: &Path) -> Result<String> {
    let uuid = foundation::input::read(Path::new(MACHINE_UUID), 4096).unwrap_or_default();
    Ok(format!(
        "{} {} {}",
        rustix::system::uname().nodename().to_string_lossy(),
        String::from_utf8_lossy(&uuid).trim(),
        protocol::generation(&data_dir.join("."))?
    ))
}

/// Returns the record that decides. Within a term, the original wins over its restores.
fn holder(records: &[Record]) -> Option<&Record> {
    records
        .iter()
        .max_by_key(|record| (record.term, Reverse(&record.epoch)))
}

impl Writer {
    /// `records` are those of the writer's cluster.
    fn decide(&self, records: &[Record], past: impl FnOnce() -> Result<Past>) -> Result<Decision> {
        let Some(holder) = holder(records) else {
            if self.epoch.number <= 1 {
                return Ok(Decision::Enter(0));
            }
            return Ok(match past()? {
                Past::None => Decision::Enter(0),
                Past::Own => Decision::Enter(1),
                Past::Foreign => Decision::Refuse(BTreeSet::new()),
            });
        };
        let mut members = records
            .iter()
            .filter(|record| record.term == holder.term && record.epoch == holder.epoch);
        Ok(if holder.epoch == self.epoch {
            match members.any(|record| record.site == self.site) {
                true => Decision::Write,
                false => Decision::Enter(holder.term),
            }
        } else if holder.term == 0 && self.epoch.number < holder.epoch.number {
            // A restored copy came to the repository before its original did.
            Decision::Enter(0)
        } else if members.clone().all(|record| record.site == self.site) {
            // The holder's only writer has itself moved to this epoch.
            Decision::Enter(holder.term + 1)
        } else {
            Decision::Refuse(members.map(|record| record.node.clone()).collect())
        })
    }

    fn records(&self, repository: &Repository) -> Result<Vec<Record>> {
        let mut records: Vec<Record> = repository.holders()?;
        records.retain(|record| record.cluster == self.cluster);
        Ok(records)
    }

    fn past(&self, repository: &Repository) -> Result<Past> {
        let mut backups = Vec::from_iter(repository.list_reporting(drop)?.iter().filter_map(Backup::of));
        backups.retain(|backup| backup.source.cluster == self.cluster);
        Ok(if backups.is_empty() {
            Past::None
        } else if backups.iter().any(|backup| self.made.contains(&backup.id)) {
            Past::Own
        } else {
            Past::Foreign
        })
    }

    /// Fails if another epoch holds the repository. Returns the term of the record that this member lacks. Blocks.
    pub(crate) fn check(&self, repository: &Repository) -> Result<Option<u64>> {
        match self.decide(&self.records(repository)?, || self.past(repository))? {
            Decision::Write => Ok(None),
            Decision::Enter(term) => Ok(Some(term)),
            Decision::Refuse(nodes) => {
                let nodes = Vec::from_iter(nodes.into_iter().take(3)).join(", ");
                let place = if nodes.is_empty() {
                    nodes
                } else {
                    format!(" on {nodes}")
                };
                bail!(
                    "the backup repository is held by another epoch of this cluster, which may still run{place}: \
                     run `engenho volume backup --all --take-over` with this repository if those machines are gone \
                     or have joined this epoch (for the setting backup: `engenho backup now --take-over`), or else use \
                     another repository"
                )
            }
        }
    }

    /// Fails if another epoch holds the repository, and else makes sure that this one does. Blocks.
    pub fn hold(&self, repository: &Repository) -> Result<()> {
        self.check(repository)?
            .map_or(Ok(()), |term| self.enter(repository, term))
    }

    /// Makes this epoch the holder, in place of any other. Blocks.
    pub fn take_over(&self, repository: &Repository) -> Result<()> {
        match holder(&self.records(repository)?) {
            Some(holder) if holder.epoch == self.epoch && holder.term > 0 => Ok(()),
            holder => self.enter(repository, holder.map_or(0, |holder| holder.term) + 1),
        }
    }

    fn enter(&self, repository: &Repository, term: u64) -> Result<()> {
        Ok(repository.add_holder(&Record {
            cluster: self.cluster.clone(),
            term,
            epoch: self.epoch.clone(),
            node: self.node.clone(),
            site: self.site.clone(),
        })?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config_in;
    use crate::identity::Expected;

    fn writer(number: u64, recovery: &str, site: &str) -> Writer {
        Writer {
            cluster: "c".into(),
            epoch: Epoch {
                number,
                recovery: recovery.into(),
            },
            node: site.into(),
            site: site.into(),
            ..Writer::default()
        }
    }

    #[test]
    fn one_epoch_writes_until_another_takes_over() {
        let home = tempfile::tempdir().unwrap();
        let config = config_in(&home, "secret");
        let repository = config.open_for_backups(&Expected::default(), true).unwrap();
        let holds = |writer: &Writer| writer.hold(&repository).is_ok();
        let live = writer(1, "", "a");
        let drill = writer(2, "x", "spare");
        assert!(holds(&drill), "nobody has used the repository");
        assert!(holds(&live) && holds(&writer(1, "", "b")));
        let refusal = drill.hold(&repository).unwrap_err().to_string();
        assert!(
            refusal.contains("on a, b") && refusal.contains("--take-over"),
            "{refusal}"
        );
        assert!(!holds(&writer(2, "y", "a")), "b may still run in the first epoch");
        assert!(holds(&Writer {
            cluster: "other".into(),
            ..drill.clone()
        }));

        drill.take_over(&repository).unwrap();
        assert!(holds(&drill) && !holds(&live) && !holds(&writer(2, "y", "c")));
        assert!(holds(&writer(3, "z", "spare")), "the only writer was restored in place");
        assert!(holds(&writer(3, "z", "joined")) && !holds(&drill));
    }

    #[test]
    fn backups_of_an_older_release_hold_a_repository_against_a_restored_cluster() {
        for (number, past, expected) in [
            (1, Past::Foreign, Decision::Enter(0)),
            (2, Past::Own, Decision::Enter(1)),
            (2, Past::Foreign, Decision::Refuse(BTreeSet::new())),
        ] {
            assert_eq!(writer(number, "", "a").decide(&[], || Ok(past)).unwrap(), expected);
        }
    }

    #[test]
    fn stored_record_is_read_in_full() {
        let stored: serde_json::Value = serde_json::from_str(include_str!("../fixtures/holder-1.json")).unwrap();
        assert_eq!(serde_json::json!(Record::deserialize(&stored).unwrap()), stored);
    }
}
