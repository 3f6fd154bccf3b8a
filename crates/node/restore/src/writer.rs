//! The writes of one step. Each can be repeated, and copes with controllers that write the same object.

use std::cell::RefCell;

use engenho_apimachinery::json::uid;
use engenho_client::Error;
use foundation::Wait;
use http::Method;
use serde_json::{Value, json};

use crate::api::{self, Cluster, POLL, WAIT_MAX};
use crate::kinds::{CRDS, Kind, Rights};
use crate::plan::manifest::{self, is_terminating};
use crate::plan::{Action, Owners, Step};

/// Maximum number of times that a write loses against another writer.
const CONFLICTS_MAX: usize = 10;

pub(crate) struct Writer<'a> {
    pub cluster: &'a Cluster,
    pub namespace: &'a str,
    pub owners: RefCell<Owners>,
    pub progress: &'a dyn Fn(&str),
}

impl Writer<'_> {
    fn path(&self, step: &Step) -> String {
        step.kind.path(self.namespace, &step.name)
    }

    pub(crate) async fn apply(&self, step: &mut Step) -> Result<(), Error> {
        let notes = step.notes.len();
        if step.deletes() {
            self.delete(step).await?;
        }
        if step.writes() {
            self.write(step).await?;
        }
        let verb = match step.action {
            Action::Create => "created",
            Action::Recreate => "recreated",
            Action::Remove => "removed",
            _ => "replaced",
        };
        let notes = String::from_iter(step.notes[notes..].iter().map(|note| format!("; {note}")));
        (self.progress)(&format!("{verb} {}{notes}", step.object));
        Ok(())
    }

    async fn delete(&self, step: &mut Step) -> Result<(), Error> {
        let Some(live) = step.present() else { return Ok(()) };
        let path = self.path(step);
        self.cluster.delete(&path, uid(live)).await?;
        self.owners.borrow_mut().remove(&step.kind, &step.name);
        if step.writes() {
            step.live = self.cluster.get(&path).await?;
        }
        Ok(())
    }

    async fn write(&self, step: &mut Step) -> Result<(), Error> {
        let path = self.path(step);
        let mut conflicts = 0;
        let written = loop {
            if let Some(live) = step.live.as_ref().filter(|live| is_terminating(live)) {
                step.live = self
                    .cluster
                    .wait_until_gone(&path, uid(live), &step.object, self.progress)
                    .await?;
            }
            let (method, to, object) = match &step.live {
                None => {
                    let object = step.creation(&self.owners.borrow());
                    (Method::POST, step.kind.collection(self.namespace), object)
                }
                Some(live) => match step.update(live, &self.owners.borrow()) {
                    Some((object, _)) => (Method::PUT, path.clone(), object),
                    None => break live.clone(),
                },
            };
            match self.cluster.write(method, &to, api::json(&object)).await {
                Ok(written) => break written,
                Err(error) if error.status().is_some_and(|refusal| step.release_taken(refusal)) => {}
                Err(error) if matches!(error.code(), Some(404 | 409)) && conflicts < CONFLICTS_MAX => {
                    conflicts += 1;
                    step.live = self.cluster.get(&path).await?;
                }
                Err(error) => return Err(error),
            }
        };
        self.owners.borrow_mut().insert(&step.kind, &written);
        if !step.managers.is_empty() {
            // The object is restored even if the user may not patch it.
            let patch = json!({"metadata": {"uid": uid(&written), "managedFields": step.managers}});
            let _ = self.cluster.patch(&path, &patch).await;
        }
        if let Some(kind) = Kind::of_crd(&written, Rights::default()).filter(|_| step.kind.name() == CRDS) {
            self.wait_until_served(&kind).await;
        }
        Ok(())
    }

    /// If the kind is not served in time, the writes of its objects report that.
    async fn wait_until_served(&self, kind: &Kind) {
        let path = format!("{}?limit=1", kind.collection(self.namespace));
        let is_served = async || match self.cluster.get(&path).await {
            Ok(None) => Err("not found"),
            _ => Ok(()),
        };
        let _ = Wait::new(kind.name(), WAIT_MAX).every(POLL).until(is_served).await;
    }

    /// Changes the owner references of a step's object, if it exists.
    pub(crate) async fn edit_owners(&self, step: &Step, edit: &dyn Fn(&[Value]) -> Vec<Value>) -> Result<(), Error> {
        let path = self.path(step);
        let mut conflicts = 0;
        while let Some(live) = self.cluster.get(&path).await? {
            let references = edit(manifest::owners(&live));
            if references == manifest::owners(&live) {
                break;
            }
            let version = &live["metadata"]["resourceVersion"];
            let patch = json!({"metadata": {"resourceVersion": version, "ownerReferences": references}});
            match self.cluster.patch(&path, &patch).await {
                Err(error) if matches!(error.code(), Some(404 | 409)) && conflicts < CONFLICTS_MAX => conflicts += 1,
                response => return response.map(drop),
            }
        }
        Ok(())
    }
}
