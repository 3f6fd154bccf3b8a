//! The choice of the claims and backups for `restore --all`.

use anyhow::{Result, anyhow, ensure};
use engenho_client::Selector;
use engenho_volume_api::former_claims;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;

use super::{Condition, Recovery};
use crate::catalog::{self, Backup};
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

/// The backups that have a claim's name, oldest first.
struct History {
    /// Those of the claim, and of the claims whose data it got by a move or an undeletion.
    own: Vec<Backup>,
    /// Those of other claims of this cluster.
    namesakes: Vec<Backup>,
}

impl History {
    fn of(backups: &[Backup], cluster: &str, claim: &ClaimName, uids: &[&str]) -> Self {
        let named = backups.iter().filter(|backup| backup.source.claim == *claim).cloned();
        let (own, mut namesakes): (Vec<Backup>, Vec<Backup>) =
            named.partition(|backup| uids.contains(&backup.source.claim_uid.as_str()));
        namesakes.retain(|backup| backup.source.cluster == cluster);
        Self { own, namesakes }
    }

    fn last_node(&self) -> Option<&str> {
        Some(&self.own.last().or(self.namesakes.last())?.source.node)
    }

    /// Returns a sentence on the backups that are passed over for a claim that has none of its own.
    fn describe_namesakes(&self) -> Option<String> {
        let newest = self.namesakes.last().filter(|_| self.own.is_empty())?;
        Some(format!(
            "only an earlier claim of its name has backups: if that is its data, run `engenho volume restore {}`",
            newest.source.claim
        ))
    }
}

impl LostClaims {
    fn add(&mut self, claim: ClaimName, condition: Result<Condition>, history: &History, cluster: &str) {
        let own = &history.own;
        match (condition, history.describe_namesakes()) {
            (Err(error), _) => self.failed.push((claim, error)),
            (Ok(Condition::Intact(reason)), _) => self.skipped.push((claim, reason)),
            (Ok(Condition::Empty), Some(namesakes)) => {
                self.skipped.push((claim, format!("it is empty, and {namesakes}")));
            }
            (Ok(Condition::Lost), Some(namesakes)) => {
                self.failed.push((claim, anyhow!("its data is lost, and {namesakes}")));
            }
            (Ok(Condition::Empty), None) if own.last().is_none_or(|backup| backup.bytes == 0) => {
                let reason = "it is empty, and has no recent backup with data";
                self.skipped.push((claim, reason.to_owned()));
            }
            (Ok(_), None) => match catalog::choose(own, cluster, &claim, None) {
                Ok(backup) => self.backups.push(backup.clone()),
                Err(error) => self.failed.push((claim, error.context("its data is lost"))),
            },
        }
    }
}

impl Recovery {
    /// Returns the claims that lack their data. They are matched by UID, so a new claim never gets a namesake's data.
    /// With `from_node`, only the claims that this node backed up last count.
    pub async fn lost_claims(&self, backups: &[Backup], cluster: &str, from_node: Option<&str>) -> Result<LostClaims> {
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
            let own_binding = binding
                .as_ref()
                .ok()
                .filter(|binding| binding.require_own_volume().is_ok());
            let volume = own_binding.and_then(|binding| binding.volume.as_deref());
            let mut uids = volume.map(former_claims).unwrap_or_default();
            uids.push(&uid);
            let history = History::of(backups, cluster, &claim, &uids);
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

    #[test]
    fn backups_of_a_former_claim_are_used_and_those_of_a_namesake_are_named() {
        let source = catalog::tests::source();
        let backups = [Backup {
            id: "1".into(),
            time_ms: 1,
            source: source.clone(),
            scheduled: false,
            bytes: 1,
            unknown_format: None,
        }];
        let plan = |uids: &[&str], condition: Condition| {
            let history = History::of(&backups, "c", &source.claim, uids);
            assert_eq!(history.last_node(), Some("n1"));
            let mut lost = LostClaims::default();
            lost.add(source.claim.clone(), Ok(condition), &history, "c");
            lost
        };
        let advice = "run `engenho volume restore shop/data`";
        assert_eq!(plan(&["u", "new"], Condition::Lost).backups, backups);
        assert_eq!(plan(&["u", "new"], Condition::Empty).backups, backups);
        assert!(plan(&["new"], Condition::Lost).failed[0].1.to_string().contains(advice));
        assert!(plan(&["new"], Condition::Empty).skipped[0].1.contains(advice));
    }
}
