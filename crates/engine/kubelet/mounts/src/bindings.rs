//! The order in which this node has seen each claim bound to volumes, which keeps pods off older data.
//!
//! A restore of the cluster rewinds the API, but not the disks. A claim that was moved, restored, reverted, undeleted or
//! created again after the snapshot is then bound to its earlier volume. The UIDs of that binding cannot return in any
//! other way, so a node that has seen a later one with other data holds the claim's pods. No clock is involved.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use engenho_client::{Client, Watch, WatchEvent};
use foundation::finding::Finding;
use foundation::ordered::Order;
use foundation::versioned::Format;
use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::PersistentVolume;
use serde::{Deserialize, Serialize};

use crate::VolumeError;
use crate::blocking::blocking;
use crate::local_path::records::Records;
use crate::local_path::{Inventory, claim_of, directory_of, hostnames};
use crate::mounting::{GROUP_MAY_ENTER, make_dir};

/// PV annotation that accepts its data in place of that of a later PV. Its value is the UID of that one.
const SUPERSEDES: &str = "storage.engenho.io/supersedes";
const DRIVER: &str = "volume.engenho.io";
const FORMAT: Format = Format { version: 1 };
/// Number of bindings that are remembered of one claim.
const BINDINGS_MAX: usize = 32;
/// Number of claims that are remembered, beside those that are bound.
const UNBOUND_MAX: usize = 1024;
/// Maximum number of claims that get a warning.
const WARNINGS_MAX: usize = 20;
/// Delay after a failure to read or write the history.
const RETRY: Duration = Duration::from_secs(10);

/// The place of a volume's data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Data {
    /// With the name of the Volume.
    Image(String),
    /// A shared directory has no host.
    Directory {
        name: String,
        path: PathBuf,
        host: Option<String>,
    },
}

impl Data {
    /// Returns the name in `engenho volume list`.
    fn name(&self) -> &str {
        match self {
            Self::Image(name) | Self::Directory { name, .. } => name,
        }
    }
}

/// One binding of a claim to a volume of a built-in provisioner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Binding {
    volume_uid: String,
    claim_uid: String,
    data: Data,
}

impl Binding {
    /// Returns the claim, as `NAMESPACE/NAME`, and the binding.
    fn of(volume: &PersistentVolume) -> Option<(String, Self)> {
        let spec = volume.spec.as_ref()?;
        let data = match spec.csi.as_ref().filter(|csi| csi.driver == DRIVER) {
            Some(csi) => Data::Image(csi.volume_handle.clone()),
            None => Data::Directory {
                name: volume.metadata.name.clone()?,
                path: directory_of(volume)?.to_owned(),
                host: hostnames(volume).first().map(|host| (*host).clone()),
            },
        };
        let binding = Self {
            volume_uid: volume.metadata.uid.clone()?,
            claim_uid: spec.claim_ref.as_ref()?.uid.clone()?,
            data,
        };
        Some((claim_of(volume)?, binding))
    }
}

/// The reason that a claim's pods must not start: it has had newer data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    claim: String,
    /// Name of the PersistentVolume.
    volume: String,
    older: Data,
    newer: Binding,
}

impl Hold {
    /// Returns the key and the value of the PV annotation that ends the hold.
    pub fn release(&self) -> (&'static str, &str) {
        (SUPERSEDES, &self.newer.volume_uid)
    }
}

impl Hold {
    fn finding(&self) -> Finding {
        let Self { claim, volume, .. } = self;
        let newer = self.newer.data.name();
        let (key, value) = self.release();
        // A claim's class is immutable.
        let first = match (&self.older, &self.newer.data) {
            (Data::Image(_), Data::Image(_)) | (Data::Directory { .. }, Data::Directory { .. }) => "stop its pods",
            _ => "stop its pods, delete the claim",
        };
        let message = format!("claim {claim} is held, because it has older data than before the cluster was restored");
        let remedy = format!(
            "{first}, and run `engenho volume adopt {newer} {claim} --yes` on the node where `engenho volume list` shows \
             that orphan, or accept the older data with `kubectl annotate --overwrite pv {volume} {key}={value}`"
        );
        Finding::warning("ClaimHeld", message, remedy).about("claim", claim)
    }
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.finding(), f)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Line {
    /// The value of [`History::changes`] at the last change.
    changed: u64,
    /// The latest comes last.
    bindings: Vec<Binding>,
}

/// The bindings of each claim, by `NAMESPACE/NAME`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct History {
    changes: u64,
    claims: BTreeMap<String, Line>,
}

impl History {
    /// Blocks.
    pub(crate) fn read(records: &Records) -> Result<Self, VolumeError> {
        Ok(FORMAT.read(&records.history_file())?.unwrap_or_default())
    }

    fn write(&self, records: &Records) -> Result<(), VolumeError> {
        make_dir(&records.dir, GROUP_MAY_ENTER)?;
        Ok(FORMAT.write(&records.history_file(), self)?)
    }

    /// Moves the part of a history that can hold a claim. An unreadable one stays. Blocks.
    pub(crate) fn relocate(from: &Records, to: &Records) -> Result<(), VolumeError> {
        let Ok(mut history) = Self::read(from) else {
            return Ok(());
        };
        history.claims.retain(|_, line| line.bindings.len() > 1);
        if !history.claims.is_empty() {
            history.write(to)?;
        }
        Ok(foundation::versioned::remove(&from.history_file())?)
    }

    pub(crate) fn hold_of(&self, volume: &PersistentVolume) -> Option<Hold> {
        let (claim, binding) = Binding::of(volume)?;
        let (latest, earlier) = self.claims.get(&claim)?.bindings.split_last()?;
        let accepted = volume.metadata.annotations.as_ref().and_then(|all| all.get(SUPERSEDES));
        let is_older = earlier.contains(&binding) && binding.data != latest.data;
        (is_older && accepted != Some(&latest.volume_uid)).then(|| Hold {
            claim,
            volume: volume.metadata.name.clone().unwrap_or_default(),
            older: binding.data,
            newer: latest.clone(),
        })
    }

    /// Makes a bound volume the latest of its claim, unless it is held.
    fn observe(&mut self, volume: &PersistentVolume) -> Option<Hold> {
        if let Some(hold) = self.hold_of(volume) {
            return Some(hold);
        }
        let (claim, binding) = Binding::of(volume)?;
        let line = self.claims.entry(claim).or_default();
        if line.bindings.last() != Some(&binding) {
            line.bindings.retain(|known| *known != binding);
            line.bindings.push(binding);
            line.bindings.drain(..line.bindings.len().saturating_sub(BINDINGS_MAX));
            self.changes += 1;
            line.changed = self.changes;
        }
        None
    }

    /// Forgets the claims that are not bound, and have not changed for the longest time.
    fn trim(&mut self, bound: &BTreeSet<&str>) {
        let unbound = self.claims.iter().filter(|(claim, _)| !bound.contains(claim.as_str()));
        let mut ages = Vec::from_iter(unbound.map(|(_, line)| line.changed));
        ages.order();
        if let Some(&oldest_kept) = ages.len().checked_sub(UNBOUND_MAX).and_then(|index| ages.get(index)) {
            self.claims
                .retain(|claim, line| line.changed >= oldest_kept || bound.contains(claim.as_str()));
        }
    }
}

/// The history, and the present state of the bound volumes.
struct Recorder {
    history: History,
    /// The claim and the hold of each, by name.
    bound: BTreeMap<String, (String, Option<Hold>)>,
}

impl Recorder {
    fn apply(&mut self, volume: &PersistentVolume) {
        let name = volume.metadata.name.clone().unwrap_or_default();
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
        match claim_of(volume).filter(|_| phase == Some("Bound")) {
            Some(claim) => self.bound.insert(name, (claim, self.history.observe(volume))),
            None => self.bound.remove(&name),
        };
    }

    fn handle(&mut self, event: WatchEvent<PersistentVolume>) {
        match event {
            WatchEvent::Listed(list) => {
                // The volume of a deleted claim can still be Bound beside that of its successor.
                let mut volumes = Vec::from_iter(list.objects());
                volumes.order_by_key(|volume| volume.metadata.creation_timestamp.as_ref().map(|time| time.0));
                self.bound.clear();
                volumes.iter().for_each(|volume| self.apply(volume));
            }
            WatchEvent::Applied(volume) => self.apply(&volume),
            WatchEvent::Deleted(volume) => drop(self.bound.remove(volume.metadata.name.as_deref().unwrap_or_default())),
            WatchEvent::Failed(_) => {}
        }
    }

    fn findings(&self) -> Vec<Finding> {
        let holds = self.bound.values().filter_map(|(_, hold)| hold.as_ref());
        holds.take(WARNINGS_MAX).map(Hold::finding).collect()
    }
}

fn history_failure(message: String) -> Finding {
    Finding::warning("ClaimHistoryFailed", message, "check the disk of the data directory")
}

/// Records the bindings of all claims until the future is dropped. `client` must be allowed to watch PersistentVolumes.
/// `report` gets the current findings about held claims.
pub fn record_bindings(
    inventory: Inventory,
    client: Client,
    report: Box<dyn Fn(Vec<Finding>) + Send + Sync>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let history = loop {
            let records = inventory.live.clone();
            match blocking(move || History::read(&records)).await {
                Ok(history) => break history,
                Err(error) => report(vec![history_failure(format!("pods with claims cannot start: {error}"))]),
            }
            tokio::time::sleep(RETRY).await;
        };
        let mut saved = history.changes;
        let mut recorder = Recorder {
            history,
            bound: BTreeMap::new(),
        };
        let volumes = client.all::<PersistentVolume>();
        let mut events = volumes.watch(Watch::all().paged().uncached());
        loop {
            if saved == recorder.history.changes {
                recorder.handle(events.next().await);
            } else if let Ok(event) = tokio::time::timeout(RETRY, events.next()).await {
                recorder.handle(event);
            }
            let mut findings = recorder.findings();
            if saved != recorder.history.changes {
                let bound = recorder.bound.values().map(|(claim, _)| claim.as_str());
                recorder.history.trim(&bound.collect());
                let history = recorder.history.clone();
                let records = inventory.live.clone();
                match blocking(move || history.write(&records)).await {
                    Ok(()) => saved = recorder.history.changes,
                    Err(error) => {
                        let message = format!("failed to record the volumes of claims: {error}");
                        findings.push(history_failure(message));
                    }
                }
            }
            report(findings);
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn volume(uid: &str, claim: &str, handle: &str) -> PersistentVolume {
        let claim = json!({"namespace": "shop", "name": claim, "uid": "c"});
        let spec = json!({"claimRef": claim, "csi": {"driver": DRIVER, "volumeHandle": handle}});
        serde_json::from_value(json!({"metadata": {"name": "v", "uid": uid}, "spec": spec})).unwrap()
    }

    #[test]
    fn earlier_binding_is_held_until_it_is_accepted() {
        let mut history = History::default();
        let mut first = volume("1", "data", "monday");
        let second = volume("2", "data", "tuesday");
        assert_eq!((history.observe(&first), history.observe(&second)), (None, None));
        let hold = history.observe(&first).unwrap();
        assert!(hold.to_string().contains("adopt tuesday shop/data"), "{hold}");
        assert_eq!(history.hold_of(&second), None);

        let (key, value) = hold.release();
        first.metadata.annotations = Some([(key.to_owned(), value.to_owned())].into());
        assert_eq!(history.observe(&first), None);
        assert!(history.hold_of(&second).is_some());
        // The annotation accepts one loss, and not those of later restores.
        assert_eq!(history.observe(&volume("3", "data", "tuesday")), None);
        assert!(history.hold_of(&first).is_some());
    }

    #[test]
    fn earlier_binding_to_the_latest_data_is_not_held() {
        let mut history = History::default();
        for (uid, handle) in [("1", "deleted"), ("2", "empty"), ("3", "deleted")] {
            assert_eq!(history.observe(&volume(uid, "data", handle)), None);
        }
        assert_eq!(history.hold_of(&volume("1", "data", "deleted")), None);
        assert!(history.hold_of(&volume("2", "data", "empty")).is_some());
    }

    #[test]
    fn many_short_lived_claims_do_not_displace_a_bound_one() {
        let mut history = History::default();
        history.observe(&volume("1", "data", "a"));
        for index in 0..2 * UNBOUND_MAX {
            history.observe(&volume("2", &index.to_string(), "b"));
        }
        history.trim(&["shop/data"].into());
        assert_eq!(history.claims.len(), UNBOUND_MAX + 1);
        assert!(history.claims.contains_key("shop/data") && !history.claims.contains_key("shop/0"));
    }

    #[test]
    fn history_survives_a_reset() {
        let home = tempfile::tempdir().unwrap();
        let inventory = Inventory::new(&home.path().join("kubelet"), &home.path().join("saved"));
        let mut history = History::default();
        let first = volume("1", "data", "monday");
        history.observe(&first);
        history.observe(&volume("2", "data", "tuesday"));
        history.write(&inventory.live).unwrap();
        inventory.save().unwrap();
        std::fs::remove_dir_all(home.path().join("kubelet")).unwrap();
        inventory.restore().unwrap();
        assert!(inventory.hold_of(&first).unwrap().is_some());
    }

    #[test]
    fn history_of_version_1_is_read_in_full() {
        let fixture = json!({"version": 1, "changes": 2, "claims": {"shop/data": {"changed": 2, "bindings": [
            {"volumeUid": "1", "claimUid": "a", "data": {"directory": {"name": "v", "path": "/v", "host": "n1"}}},
            {"volumeUid": "2", "claimUid": "b", "data": {"image": "w"}},
        ]}}});
        FORMAT.assert_fixture::<History>(&fixture.to_string());
    }
}
