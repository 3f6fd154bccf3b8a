//! Storage object in use protection: upstream's pvc-, pv- and vac-protection controllers in one.

mod plan;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{Client, ControlDeps, ControlError, Controller, Requeue, segment};
use engenho_store::KeyRange;
use serde_json::Value;

const ACCOUNTS: [&str; 3] = [
    "pvc-protection-controller",
    "pv-protection-controller",
    "volumeattributesclass-protection-controller",
];

/// Removes the protection finalizer from terminating storage objects that are no longer in use.
pub(crate) struct Protection {
    /// Clients for PVCs, PVs and VolumeAttributesClasses, each with the permissions of upstream's controller.
    clients: [Client; 3],
    /// Pods are numerous, so they are watched only while a PVC is terminating.
    watches_pods: bool,
}

impl Protection {
    pub fn new(deps: &ControlDeps) -> Self {
        Self {
            clients: ACCOUNTS.map(|account| Client::account(deps.api.clone(), deps.term, Self::NAME, account)),
            watches_pods: false,
        }
    }
}

fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

fn path_of(collection: &str, object: &Value) -> String {
    let meta = |field: &str| segment(object["metadata"][field].as_str().unwrap_or_default()).to_string();
    match collection {
        storage_key::PERSISTENT_VOLUME_CLAIMS => format!(
            "/api/v1/namespaces/{}/persistentvolumeclaims/{}",
            meta("namespace"),
            meta("name")
        ),
        storage_key::PERSISTENT_VOLUMES => format!("/api/v1/persistentvolumes/{}", meta("name")),
        _ => format!("/apis/storage.k8s.io/v1/volumeattributesclasses/{}", meta("name")),
    }
}

impl Controller for Protection {
    const NAME: &'static str = "storage-protection-controller";

    fn ranges(&self) -> Vec<KeyRange> {
        [
            storage_key::PERSISTENT_VOLUME_CLAIMS,
            storage_key::PERSISTENT_VOLUMES,
            storage_key::VOLUME_ATTRIBUTES_CLASSES,
        ]
        .into_iter()
        .chain(self.watches_pods.then_some(storage_key::PODS))
        .map(KeyRange::prefix)
        .collect()
    }

    async fn reconcile(&mut self) -> Result<Requeue, ControlError> {
        let [reader, ..] = &self.clients;
        let [claims, volumes, classes] = [
            reader.stored(storage_key::PERSISTENT_VOLUME_CLAIMS)?,
            reader.stored(storage_key::PERSISTENT_VOLUMES)?,
            reader.stored(storage_key::VOLUME_ATTRIBUTES_CLASSES)?,
        ];
        self.watches_pods = claims.iter().any(is_terminating);
        let pods = if self.watches_pods {
            reader.stored(storage_key::PODS)?
        } else {
            Vec::new()
        };
        let free = [
            (storage_key::PERSISTENT_VOLUME_CLAIMS, plan::claims(&claims, &pods)),
            (storage_key::PERSISTENT_VOLUMES, plan::volumes(&volumes)),
            (
                storage_key::VOLUME_ATTRIBUTES_CLASSES,
                plan::classes(&classes, &volumes, &claims),
            ),
        ];
        let (of, mut errors) = (free.iter().map(|(_, objects)| objects.len()).sum(), Vec::new());
        for ((collection, objects), client) in free.into_iter().zip(&self.clients) {
            for object in objects {
                let path = path_of(collection, &object);
                match client.replace(&path, &object).await {
                    Ok(_) => tracing::debug!(path, "removed protection finalizer from unused object"),
                    // A concurrent write won. The watch triggers another reconcile.
                    Err(error) if error.is_not_found() || error.is_conflict() => {}
                    Err(error) => errors.push(error),
                }
            }
        }
        match ControlError::partial("terminating storage objects", of, errors) {
            Some(error) => Err(error),
            None => Ok(Requeue::OnChange),
        }
    }
}
