//! The claims that lack their data, and the choice of their backups for `restore --all`.

use anyhow::{Result, anyhow, ensure};
use engenho_client::Selector;
use engenho_mounts::local_path::Placement;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;

use super::{Binding, Condition, Kind, LocalNode, Recovery};
use crate::catalog::Backup;
use crate::lineage::Catalog;
use crate::{ClaimName, api};

/// The work of `restore --all`.
#[derive(Default)]
pub struct LostClaims {
    /// The backup of each claim to restore.
    pub backups: Vec<Backup>,
    /// The claims that need no restore here, each with the reason.
    pub skipped: Vec<(ClaimName, String)>,
    /// The claims that may lack their data, and cannot be restored.
    pub failed: Vec<(ClaimName, anyhow::Error)>,
}

/// The presence of a claim's data, as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Presence {
    /// It has none, and this node can restore it.
    Missing,
    /// It has data, or its volume is not of a built-in provisioner.
    Present,
    /// Its directory belongs to this other node, which alone can tell.
    Elsewhere(String),
    /// The claim no longer exists, or is being deleted.
    Deleted,
}

/// The backups that have a claim's name.
struct History {
    /// The UIDs of the claim, and of those that had its data.
    line: Vec<String>,
    /// The backups of that line, and those of other claims of this cluster.
    catalog: Catalog,
}

impl History {
    fn of(catalog: &Catalog, cluster: &str, claim: &ClaimName, line: Vec<String>) -> Self {
        let catalog = catalog.filter(|Backup { source, .. }| {
            source.claim == *claim && (source.is_of(&line) || source.cluster == cluster)
        });
        Self { line, catalog }
    }

    fn newest_own(&self) -> Option<&Backup> {
        self.catalog
            .backups
            .iter()
            .rfind(|backup| backup.source.is_of(&self.line))
    }

    fn last_node(&self) -> Option<&str> {
        Some(&self.catalog.backups.last()?.source.node)
    }

    /// Returns a sentence on the backups that are passed over for a claim that has none of its own.
    fn describe_namesakes(&self) -> Option<String> {
        let newest = self.catalog.backups.last().filter(|_| self.newest_own().is_none())?;
        Some(format!(
            "only another claim of its name has backups: if that is its data, run `engenho volume restore {}`",
            newest.source.claim
        ))
    }

    /// Returns whether the claim's newest backup may have data.
    fn may_have_data(&self) -> bool {
        match self.catalog.backups.last() {
            _ if !self.catalog.unlabelled.is_empty() => true,
            Some(newest) => newest.bytes > 0 || !newest.source.is_of(&self.line),
            None => false,
        }
    }
}

impl LostClaims {
    fn add(&mut self, claim: ClaimName, condition: Result<Condition>, history: &History, cluster: &str) {
        match (condition, history.describe_namesakes()) {
            (Err(error), _) => self.failed.push((claim, error)),
            (Ok(Condition::Intact(reason)), _) => self.skipped.push((claim, reason)),
            (Ok(Condition::Empty), Some(namesakes)) => {
                self.skipped.push((claim, format!("it is empty, and {namesakes}")));
            }
            (Ok(Condition::Lost), Some(namesakes)) => {
                self.failed.push((claim, anyhow!("its data is lost, and {namesakes}")));
            }
            (Ok(Condition::Empty), None) if !history.may_have_data() => {
                let reason = "it is empty, and has no recent backup with data";
                self.skipped.push((claim, reason.to_owned()));
            }
            (Ok(_), None) => match history.catalog.choose(cluster, &claim, &history.line, None) {
                Ok(backup) => self.backups.push(backup.clone()),
                Err(error) => self.failed.push((claim, error.context("its data is lost"))),
            },
        }
    }
}

impl LocalNode {
    /// Returns whether the claim with this name and UID has data. Fails if that cannot be told now.
    pub async fn presence(&self, claim: &ClaimName, uid: &str) -> Result<Presence> {
        let is_same = |object: &PersistentVolumeClaim| {
            object.metadata.uid.as_deref() == Some(uid) && object.metadata.deletion_timestamp.is_none()
        };
        let Some(object) = self.claim(claim).await?.filter(|object| is_same(object)) else {
            return Ok(Presence::Deleted);
        };
        let binding = Box::pin(self.binding(claim, object)).await?;
        match binding.kind() {
            Kind::Directory => {
                let target = Box::pin(self.restorer.locate(&claim.namespace, &claim.name)).await?;
                if let Placement::Elsewhere(node) = target.placement {
                    return Ok(Presence::Elsewhere(node));
                }
            }
            // A claim may look intact after an interrupted restore, whose leftovers no import would then remove.
            Kind::Image => drop(Box::pin(self.lock_imports(None)).await?),
            Kind::Foreign if binding.volume.is_none() => return Err(super::foreign(&binding)),
            Kind::Foreign => {}
        }
        Ok(match Box::pin(self.condition(&binding)).await? {
            Condition::Intact(_) => Presence::Present,
            Condition::Empty | Condition::Lost => Presence::Missing,
        })
    }
}

impl Recovery {
    /// Returns the claims that lack their data. They are matched by UID, so a new claim never gets a namesake's data.
    /// With `from_node`, only the claims that this node backed up last count.
    pub async fn lost_claims(&self, catalog: &Catalog, cluster: &str, from_node: Option<&str>) -> Result<LostClaims> {
        let backups = &catalog.backups;
        ensure!(
            from_node.is_none_or(|node| backups.iter().any(|backup| backup.source.node == node)),
            "the repository has no backup from that node: run `engenho volume backups` to list them"
        );
        // A claim may look intact after an interrupted restore, whose leftovers no import would then remove.
        if let Err(error) = Box::pin(self.local.lock_imports(None)).await {
            (self.warn)(&format!("failed to clean up after an earlier restore: {error:#}"));
        }
        let claims = self.local.client.all::<PersistentVolumeClaim>();
        let claims = api::call("list the claims", claims.list(&Selector::all())).await?;
        let mut lost = LostClaims::default();
        for object in claims.into_iter().map(Box::new) {
            let claim = ClaimName {
                namespace: object.namespace().unwrap_or_default(),
                name: object.name_any(),
            };
            let uid = object.uid().unwrap_or_default();
            let binding = Box::pin(self.local.binding(&claim, object)).await;
            let line = binding.as_ref().map_or_else(|_| vec![uid], Binding::line);
            let history = History::of(catalog, cluster, &claim, line);
            if from_node.is_some() && from_node != history.last_node() {
                continue;
            }
            let condition = match binding {
                Ok(binding) => Box::pin(self.local.condition(&binding)).await,
                Err(error) => Err(error),
            };
            lost.add(claim, condition, &history, cluster);
        }
        Ok(lost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::backup;

    fn plan(backups: &[Backup], uids: &[&str], condition: Condition) -> LostClaims {
        let catalog = Catalog {
            backups: backups.to_vec(),
            ..Catalog::default()
        };
        let claim = backup().source.claim;
        let history = History::of(
            &catalog,
            "c",
            &claim,
            uids.iter().map(|uid| (*uid).to_owned()).collect(),
        );
        assert_eq!(history.last_node(), Some("n1"));
        let mut lost = LostClaims::default();
        lost.add(claim, Ok(condition), &history, "c");
        lost
    }

    #[test]
    fn backups_of_a_former_claim_are_used_and_those_of_a_namesake_are_named() {
        let all = [backup()];
        let advice = "run `engenho volume restore shop/data`";
        assert_eq!(plan(&all, &["u", "new"], Condition::Lost).backups, all);
        assert_eq!(plan(&all, &["u", "new"], Condition::Empty).backups, all);
        assert!(
            plan(&all, &["new"], Condition::Lost).failed[0]
                .1
                .to_string()
                .contains(advice)
        );
        assert!(plan(&all, &["new"], Condition::Empty).skipped[0].1.contains(advice));
    }

    #[test]
    fn empty_claim_is_not_skipped_while_an_unreadable_backup_may_be_its_own() {
        let catalog = Catalog {
            unlabelled: vec!["unreadable".into()],
            ..Catalog::default()
        };
        let claim = backup().source.claim;
        let history = History::of(&catalog, "c", &claim, vec!["u".into()]);
        let mut lost = LostClaims::default();
        lost.add(claim, Ok(Condition::Empty), &history, "c");
        assert!(lost.skipped.is_empty() && lost.failed.len() == 1);
    }

    #[test]
    fn rewound_claim_never_gets_its_own_backup_in_place_of_a_later_one() {
        let mut all = [backup(), backup()];
        all[1].id = "later".into();
        all[1].source.claim_uid = "successor".into();
        assert_eq!(plan(&all, &["u"], Condition::Lost).backups, all[1..]);
        all[1].source.line = "successor".into();
        let lost = plan(&all, &["u"], Condition::Lost);
        assert!(lost.backups.is_empty() && format!("{:#}", lost.failed[0].1).contains("newer backup later"));
    }
}
