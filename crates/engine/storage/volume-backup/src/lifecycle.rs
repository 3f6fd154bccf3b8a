//! The commands' side of deleted claims and reverts. The leader does the work, so a command only asks, waits and checks
//! the result, and may be interrupted.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use engenho_client::KubeContext;
use engenho_client::{Api, Client, DeleteOptions, Patch, Selector, only_uid};
pub use engenho_volume_api::DeletedClaim;
use engenho_volume_api::{Undeletion, Volume, VolumeRevert, handle_of};
use foundation::failure::refused;
use foundation::ordered::Order;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use serde_json::json;
use tokio::time::Instant;

use crate::claim::is_subdomain;
use crate::{ClaimName, api, hooks};

const POLL: Duration = Duration::from_millis(250);
/// Time for the leader to bring data back or to erase it. It covers the termination of pods.
const DEADLINE: Duration = Duration::from_secs(180);
/// Time for the nodes to report on data that has just been kept.
const REPORT_DEADLINE: Duration = Duration::from_secs(5);
/// Time for a revert, which copies the volume.
const REVERT_DEADLINE: Duration = Duration::from_secs(24 * 3600);

/// A client for the deleted claims and the reverts of a cluster.
pub struct Claims(Client);

/// A bound claim that an undeletion would replace.
pub struct Occupant {
    /// Its UID.
    pub uid: String,
    /// The names of the pods that keep it from being deleted.
    pub pods: Vec<String>,
}

/// Lists the DeletedClaims, the oldest first.
pub(crate) async fn list(client: &Client) -> Result<Vec<DeletedClaim>> {
    let claims = client.custom::<DeletedClaim>("");
    let mut all = api::call("list the deleted claims", claims.list(&Selector::all())).await?;
    all.order_by(|a, b| a.spec.deleted_ms.cmp(&b.spec.deleted_ms));
    Ok(all)
}

/// Finds kept data by its name or by its claim.
pub fn find<'a>(all: &'a [DeletedClaim], wanted: &str) -> Result<&'a DeletedClaim> {
    let is_wanted = |one: &&DeletedClaim| one.name() == wanted || one.title() == wanted && !one.is_erasing();
    match Vec::from_iter(all.iter().filter(is_wanted))[..] {
        [one] => Ok(one),
        [] => bail!("no data of {wanted} is kept: see `engenho volume deleted`, and `engenho volume list` for orphans"),
        _ => bail!("several deleted claims had the name {wanted}: pass a volume's name from `engenho volume deleted`"),
    }
}

/// Passes on each new message of a wait, and ends it at a deadline.
struct Waiter<'a> {
    until: Instant,
    last: String,
    progress: &'a dyn Fn(&str),
}

impl<'a> Waiter<'a> {
    fn new(timeout: Duration, progress: &'a dyn Fn(&str)) -> Self {
        Self {
            until: Instant::now() + timeout,
            last: String::new(),
            progress,
        }
    }

    async fn pause(&mut self, message: &str, advice: &str) -> Result<()> {
        if !message.is_empty() && message != self.last {
            message.clone_into(&mut self.last);
            (self.progress)(message);
        }
        ensure!(
            Instant::now() < self.until,
            "it has not ended in time, and continues: {advice}"
        );
        tokio::time::sleep(POLL).await;
        Ok(())
    }
}

impl Claims {
    /// Connects to the cluster of a kubeconfig.
    pub async fn new(kubeconfig: &KubeContext) -> Result<Self> {
        Ok(Self(Client::from(kube::Client::try_from(kubeconfig.load().await?)?)))
    }

    fn api(&self) -> Api<DeletedClaim> {
        self.0.custom("")
    }

    /// Lists the kept data, the oldest first.
    pub async fn deleted(&self) -> Result<Vec<DeletedClaim>> {
        list(&self.0).await
    }

    /// Returns the kept data of a Volume, unless it is being erased. It waits briefly for the first reports of the nodes.
    pub async fn kept(&self, name: &str) -> Result<Option<DeletedClaim>> {
        let until = Instant::now() + REPORT_DEADLINE;
        loop {
            let found = api::call("read the deleted claim", self.api().get_opt(name)).await?;
            let Some(found) = found.filter(|found| !found.is_erasing()) else {
                return Ok(None);
            };
            if found.status.nodes.len() >= found.spec.nodes.len().max(1) || Instant::now() >= until {
                return Ok(Some(found));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn current(&self, deleted: &DeletedClaim) -> Result<Option<DeletedClaim>> {
        let found = api::call("read the deleted claim", self.api().get_opt(deleted.name())).await?;
        Ok(found.filter(|found| found.metadata.uid == deleted.metadata.uid))
    }

    async fn claim(&self, claim: &ClaimName) -> Result<Option<PersistentVolumeClaim>> {
        api::call(
            "read the claim",
            self.0.namespaced(&claim.namespace).get_opt(&claim.name),
        )
        .await
    }

    /// Returns the claim of this name if it has another volume than that of `deleted`.
    pub async fn occupant(&self, deleted: &DeletedClaim, claim: &ClaimName) -> Result<Option<Occupant>> {
        let is_other = |found: &PersistentVolumeClaim| {
            let volume = found.spec.as_ref().and_then(|spec| spec.volume_name.as_deref());
            volume.is_some_and(|volume| !volume.is_empty() && volume != deleted.restored_name())
        };
        let Some(found) = self.claim(claim).await?.filter(is_other) else {
            return Ok(None);
        };
        let pods = self.0.namespaced::<Pod>(&claim.namespace);
        let mut pods = api::call("list the claim's pods", pods.list(&Selector::all())).await?;
        pods.retain(|pod| hooks::uses(pod, &claim.name) && pod.spec.iter().any(|spec| spec.node_name.is_some()));
        Ok(Some(Occupant {
            uid: found.uid().unwrap_or_default(),
            pods: Vec::from_iter(pods.iter().map(ResourceExt::name_any)),
        }))
    }

    /// Gives kept data to `claim`, in place of the `occupant` and its pods. Returns the name of the PersistentVolume.
    pub async fn undelete(
        &self,
        deleted: &DeletedClaim,
        claim: &ClaimName,
        occupant: Option<&Occupant>,
        progress: &dyn Fn(&str),
    ) -> Result<String> {
        let mut request = Undeletion::default();
        request.namespace.clone_from(&claim.namespace);
        request.name.clone_from(&claim.name);
        request.replaces = occupant.map(|occupant| occupant.uid.clone());
        request.delete_pods = occupant.is_some_and(|occupant| !occupant.pods.is_empty());
        let mut restore = json!(request);
        // A merge patch must also remove the value of an earlier request.
        restore["replaces"] = json!(request.replaces);
        restore["namespaceUid"] = json!(request.namespace_uid);
        let patch = json!({"metadata": {"uid": deleted.metadata.uid}, "spec": {"restore": restore}});
        api::call(
            "ask for the data",
            self.api().patch(deleted.name(), Patch::Merge(&patch)),
        )
        .await?;
        let mut waiter = Waiter::new(DEADLINE, progress);
        while let Some(now) = self.current(deleted).await? {
            let message = &now.status.message;
            ensure!(!now.is_erasing(), "the data is being erased: {message}");
            if now.spec.restore.is_none() {
                return Err(refused(format!(
                    "refusing to bring {} back: {message}",
                    deleted.title()
                )));
            }
            let message = if now.status.state == DeletedClaim::RESTORING {
                message.as_str()
            } else {
                ""
            };
            waiter.pause(message, "see `engenho volume deleted`").await?;
        }
        let volume = deleted.restored_name();
        let found = self.claim(claim).await?.unwrap_or_default();
        ensure!(
            found.spec.and_then(|spec| spec.volume_name).as_ref() == Some(&volume)
                && found.status.and_then(|status| status.phase).as_deref() == Some("Bound"),
            "the data was given up before {claim} had it: see `kubectl get events --field-selector \
             involvedObject.kind=DeletedClaim`"
        );
        Ok(volume)
    }

    /// Erases kept data, and waits until its nodes have confirmed that. Returns the number of its snapshots that stay.
    pub async fn erase(&self, deleted: &DeletedClaim, progress: &dyn Fn(&str)) -> Result<usize> {
        let options = only_uid(deleted.metadata.uid.clone());
        api::call("ask for the erasure", self.api().delete(deleted.name(), &options)).await?;
        let mut waiter = Waiter::new(DEADLINE, progress);
        while self.current(deleted).await?.is_some() {
            waiter.pause("", "see `engenho volume deleted`").await?;
        }
        let (is_left, snapshots) = match deleted.spec.path {
            Some(_) => {
                let volumes = self.0.all::<PersistentVolume>();
                let found = api::call("read the volume", volumes.get_opt(deleted.name())).await?;
                (found.is_some(), 0)
            }
            None => self
                .volume(deleted.name())
                .await?
                .map_or((false, 0), |volume| (!volume.is_deleted(), volume.spec.snapshots.len())),
        };
        ensure!(!is_left, "the data was not erased, because a claim got it meanwhile");
        Ok(snapshots)
    }

    async fn volume(&self, name: &str) -> Result<Option<Volume>> {
        api::call("read the Volume", self.0.custom::<Volume>("").get_opt(name)).await
    }

    /// Returns whether a Volume is known to exist, and not to be deleted.
    pub async fn is_retained(&self, name: &str) -> bool {
        let volume = self.volume(name).await.ok().flatten();
        volume.is_some_and(|volume| volume.metadata.deletion_timestamp.is_none() && !volume.is_kept())
    }

    /// Returns the name of a claim's Volume. `None` also if the user may not read PersistentVolumes.
    pub async fn volume_name(&self, claim: &ClaimName) -> Option<String> {
        let name = self
            .claim(claim)
            .await
            .ok()??
            .spec?
            .volume_name
            .filter(|name| is_subdomain(name))?;
        let volumes = self.0.all::<PersistentVolume>();
        let volume = api::call("read the volume", volumes.get(&name)).await.ok()?;
        handle_of(&volume).map(str::to_owned)
    }

    /// Reverts a claim to a VolumeSnapshot. It waits for an equal request that is under way, in place of a new one.
    pub async fn revert(&self, claim: &ClaimName, snapshot: &str, progress: &dyn Fn(&str)) -> Result<()> {
        let reverts = self.0.custom::<VolumeRevert>(&claim.namespace);
        let mut running = api::call("list the reverts", reverts.list(&Selector::all())).await?;
        running.retain(|one| !one.has_ended() && one.spec.claim_name == claim.name);
        let request = match running.pop() {
            Some(other) if other.spec.snapshot_name != snapshot => {
                return Err(refused(format!(
                    "{claim} is being reverted to {}: wait, or delete the VolumeRevert {}",
                    other.spec.snapshot_name,
                    other.name()
                )));
            }
            Some(same) => same,
            None => {
                let mut request = VolumeRevert::default();
                request.metadata.generate_name = Some("revert-".to_owned());
                request.spec.claim_name.clone_from(&claim.name);
                snapshot.clone_into(&mut request.spec.snapshot_name);
                api::call("ask for the revert", reverts.create(&request)).await?
            }
        };
        let mut waiter = Waiter::new(REVERT_DEADLINE, progress);
        let ended = loop {
            let now = api::call("follow the revert, which continues", reverts.get_opt(request.name())).await?;
            let now = now.context("the VolumeRevert was deleted: see the claim's Events")?;
            if now.has_ended() {
                break now.status;
            }
            waiter
                .pause(&now.status.message, "see `kubectl get volumereverts -o wide`")
                .await?;
        };
        // The claim's Event has the result, so a request that stays does no harm.
        let _ = api::call(
            "delete the revert",
            reverts.delete(request.name(), &DeleteOptions::default()),
        )
        .await;
        if ended.phase != VolumeRevert::SUCCEEDED {
            return Err(refused(format!("refusing to revert {claim}: {}", ended.message)));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claim_must_name_exactly_one_entry_that_can_be_brought_back() {
        let all = [("a", "Erasing"), ("b", "Kept"), ("c", "Kept")].map(|(name, state)| {
            let spec = json!({"claim": {"namespace": "shop", "name": "db"}});
            serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec, "status": {"state": state}}))
                .unwrap()
        });
        assert_eq!(find(&all[..2], "shop/db").unwrap().name(), "b");
        assert_eq!(find(&all, "a").unwrap().name(), "a");
        assert!(find(&all, "shop/db").unwrap_err().to_string().starts_with("several"));
        assert!(find(&all, "db").is_err());
    }
}
