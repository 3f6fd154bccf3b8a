//! An admission plugin that sees the state before every write, and stops the controllers at a chosen one.

use async_trait::async_trait;
use engenho_apimachinery::storage_key;
use engenho_apiserver::Status;
use engenho_apiserver::extension::{Admitter, Loopback, Write};
use engenho_apiserver::storage::TxnExtras;
use engenho_volume_api::GROUP;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::watch;

/// The fault at a write of the controllers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The leader ends before the write. The next one starts without its memory.
    Crash,
    /// The write is delayed while everything else goes on, so that it rests on stale reads.
    Stale,
}

/// The data of an operation, by the names of its Volumes or directories.
#[derive(Default)]
pub(crate) struct Data {
    pub old: String,
    /// A prefix, since a revert chooses the rest.
    pub new: String,
    /// Whether the old data may be deleted once the new is bound.
    pub is_old_given_up: bool,
}

#[derive(Default)]
pub(crate) struct State {
    /// `None` while the operation is being set up.
    pub data: Option<Data>,
    /// The fault, and the number of writes before it.
    pub fault: Option<(Fault, usize)>,
    pub writes: usize,
    /// The write at which the fault has struck.
    pub struck: Option<String>,
    pub is_new_bound: bool,
    /// A class whose claims are refused, as by a quota.
    pub refused_class: Option<&'static str>,
    pub violation: Option<String>,
}

#[derive(Default)]
pub(crate) struct Tap {
    pub state: Mutex<State>,
    /// Set when the fault is over.
    pub is_over: watch::Sender<bool>,
}

/// Returns the name of a PersistentVolume's Volume or directory.
pub(crate) fn data_of(volume: &Value) -> &str {
    let spec = &volume["spec"];
    let directory = spec["local"]["path"].as_str().and_then(|path| path.rsplit('/').next());
    spec["csi"]["volumeHandle"].as_str().or(directory).unwrap_or_default()
}

fn stored(server: &Loopback, group: &str, plural: &str) -> Vec<Value> {
    let prefix = storage_key::object(group, plural, None, "");
    server.list(&prefix).unwrap().map(Result::unwrap).collect()
}

/// Returns the data that is being deleted, or that a node or a controller is now entitled to delete at once.
fn doomed(server: &Loopback, volumes: &[Value], keeps_claims: bool) -> Vec<String> {
    let released = volumes.iter().filter(|volume| {
        volume["status"]["phase"] == "Released"
            && volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
            && !keeps_claims
    });
    let mut objects = stored(server, GROUP, "volumes");
    objects.extend(stored(server, GROUP, "deletedclaims"));
    objects.retain(|object| {
        let is_volume_deleted = object["kind"] == "Volume" && !object["metadata"]["deletionTimestamp"].is_null();
        is_volume_deleted || object["status"]["state"] == "Erasing"
    });
    let deleted = objects.iter().filter_map(|object| object["metadata"]["name"].as_str());
    released.map(data_of).chain(deleted).map(str::to_owned).collect()
}

impl State {
    /// Checks the invariants of every state.
    fn check(&mut self, server: &Loopback) {
        let Some(data) = &self.data else { return };
        let volumes = stored(server, "", "persistentvolumes");
        for claim in stored(server, "", "persistentvolumeclaims") {
            let is_own = |volume: &&Value| {
                volume["spec"]["claimRef"]["uid"] == claim["metadata"]["uid"]
                    && volume["metadata"]["name"] == claim["spec"]["volumeName"]
                    && volume["status"]["phase"] == "Bound"
            };
            match volumes.iter().find(is_own).map(data_of) {
                Some(bound) if bound.starts_with(&data.new) => self.is_new_bound = true,
                Some(bound) if bound != data.old => {
                    self.violation
                        .get_or_insert(format!("the claim has the empty volume {bound}"));
                }
                _ => {}
            }
        }
        for name in doomed(server, &volumes, !data.is_old_given_up) {
            if name == data.old && !(self.is_new_bound && data.is_old_given_up) {
                self.violation
                    .get_or_insert("the old data is deleted too early".to_owned());
            } else if name.starts_with(&data.new) && self.is_new_bound {
                self.violation
                    .get_or_insert("the new data is deleted after it was bound".to_owned());
            }
        }
    }
}

/// Returns whether a write belongs to the nodes, to the user or to the upkeep of replicas.
fn is_background(write: &Write<'_>, object: &Value) -> bool {
    let Some(old) = write.old.filter(|old| *old != object) else {
        return write.user().user == "admin";
    };
    let is_upkeep = object["kind"] == "Volume"
        && old["metadata"]["annotations"] == object["metadata"]["annotations"]
        && old["spec"]["attachedNode"] == object["spec"]["attachedNode"];
    write.user().user == "admin" || is_upkeep || old["status"]["nodes"] != object["status"]["nodes"]
}

impl Tap {
    async fn intercept(&self, write: &Write<'_>, object: &Value) -> Result<TxnExtras, Status> {
        let fault = {
            let mut state = self.state.lock();
            state.check(&write.server());
            let is_new_claim = write.old.is_none() && &*write.resource().plural == "persistentvolumeclaims";
            if is_new_claim
                && state
                    .refused_class
                    .is_some_and(|class| object["spec"]["storageClassName"] == class)
            {
                return Err(write.forbidden(object, "exceeded quota"));
            }
            if state.data.is_none() || is_background(write, object) {
                return Ok(TxnExtras::default());
            }
            let number = state.writes;
            state.writes += 1;
            if state.fault.is_some_and(|(_, at)| at == number) {
                state.struck = Some(format!("{} {}", write.resource().plural, object["metadata"]["name"]));
            }
            let is_hit = |(fault, at): &(Fault, usize)| number == *at || (number > *at && *fault == Fault::Crash);
            state.fault.filter(is_hit).filter(|_| !*self.is_over.borrow())
        };
        if let Some((fault, _)) = fault {
            self.is_over.subscribe().wait_for(|is_over| *is_over).await.unwrap();
            if fault == Fault::Crash {
                return Err(Status::internal("the leader has ended"));
            }
        }
        Ok(TxnExtras::default())
    }
}

#[async_trait]
impl Admitter for Tap {
    fn handles(&self, group: &str, plural: &str, _: &str) -> bool {
        group == GROUP || plural.starts_with("persistentvolume")
    }

    fn uses_managed_fields(&self) -> bool {
        false
    }

    async fn validate(&self, write: &Write<'_>, object: &Value) -> Result<TxnExtras, Status> {
        self.intercept(write, object).await
    }

    async fn validate_deletion(&self, write: &Write<'_>, object: &Value) -> Result<TxnExtras, Status> {
        self.intercept(write, object).await
    }
}
