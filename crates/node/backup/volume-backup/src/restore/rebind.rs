//! Replacement of a claim's PersistentVolume. It takes several requests, so the old one is first saved in a journal.

use std::path::PathBuf;

use anyhow::Result;
use engenho_mounts::local_path::{recreate_volume, saved_volume};
use engenho_volume_api::handle_of;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;

use super::{Binding, Recovery};
use crate::api;

impl Recovery {
    fn journal(&self, binding: &Binding) -> Result<PathBuf> {
        let uid = binding.claim.uid().unwrap_or_default();
        Ok(self.store.restore_directory()?.join(format!("replaced-{uid}.json")))
    }

    /// Creates or replaces the claim's PersistentVolume.
    pub(super) async fn bind(&self, binding: &Binding, new: Box<PersistentVolume>) -> Result<()> {
        let Some(old) = &binding.volume else {
            let volumes = self.client.all::<PersistentVolume>();
            return api::call("create the PersistentVolume", volumes.create(&new))
                .await
                .map(drop);
        };
        Ok(Box::pin(recreate_volume(&self.client, old, &new, self.journal(binding)?)).await?)
    }

    /// Gives a binding the PersistentVolume that an interrupted [`Self::bind`] has changed or deleted.
    pub(super) async fn resume(&self, binding: &mut Binding) -> Result<()> {
        let live = binding.volume.as_deref();
        if binding.volume_name().is_some()
            && live.is_none_or(|live| handle_of(live).is_some())
            && let Some(saved) = saved_volume(self.journal(binding)?, live).await?
        {
            binding.volume = Some(saved);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::path::Path;
    use std::sync::Arc;

    use engenho_mounts::local_path::{Inventory, Restorer};
    use engenho_restic::{Location, Repository};
    use kube::client::Body;
    use parking_lot::Mutex;
    use serde_json::{Value, from_value, json};

    use super::*;

    const FIXTURE: &str = include_str!("../../fixtures/replaced-1.json");

    /// An API server with at most one PersistentVolume. It fails requests for other kinds.
    struct Server {
        volume: Option<Box<PersistentVolume>>,
        may_create: bool,
    }

    fn recovery(home: &Path) -> (Recovery, Arc<Mutex<Server>>) {
        let volume = from_value(FIXTURE.parse::<Value>().unwrap()["persistentVolume"].take()).unwrap();
        let server = Arc::new(Mutex::new(Server {
            volume,
            may_create: false,
        }));
        let shared = Arc::clone(&server);
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let mut server = shared.lock();
            let failure = |code: u16, reason| (code, json!({"status": "Failure", "code": code, "reason": reason}));
            let (code, body) = match (request.method().as_str(), request.uri().path().rsplit('/').next()) {
                (_, Some("v")) if server.volume.is_none() => failure(404, "NotFound"),
                ("DELETE", Some("v")) => (200, json!(server.volume.take())),
                (_, Some("v")) => (200, json!(server.volume)),
                ("GET", Some("persistentvolumes")) => (200, json!({"metadata": {}, "items": server.volume.as_slice()})),
                ("POST", _) if server.may_create => (201, json!({})),
                _ => failure(500, "InternalError"),
            };
            let response = http::Response::builder()
                .status(code)
                .body(Body::from(body.to_string().into_bytes()));
            std::future::ready(Ok::<_, Infallible>(response.unwrap()))
        });
        let client = engenho_client::Client::from(kube::Client::new(service, "default"));
        let inventory = Inventory::new(home, home);
        let repository = Repository::open_or_create(Location::Directory(home.join("repository")), "secret");
        let recovery = Recovery {
            restorer: Restorer::on_node(inventory.clone(), client.clone(), "n1"),
            client,
            node: "n1".into(),
            inventory,
            store: engenho_replica_store::Store::new(engenho_volume_agent::Directories::new(home).store),
            repository: Arc::new(repository.unwrap()),
        };
        (recovery, server)
    }

    #[tokio::test]
    async fn interrupted_replacement_resumes_with_the_old_settings() {
        let home = tempfile::tempdir().unwrap();
        let (recovery, server) = recovery(home.path());
        let binding = async || {
            let claim = from_value(json!({"metadata": {"uid": "u"}, "spec": {"volumeName": "v"}})).unwrap();
            recovery.binding(&"shop/data".parse().unwrap(), claim).await.unwrap()
        };
        let first = binding().await;
        recovery.bind(&first, Box::default()).await.unwrap_err();
        assert_eq!(server.lock().volume, None);
        let journal = std::fs::read_to_string(recovery.journal(&first).unwrap()).unwrap();
        assert_eq!(journal.parse::<Value>().unwrap(), FIXTURE.parse::<Value>().unwrap());
        assert_eq!(binding().await.volume, first.volume);

        let mut other = first.volume.clone().unwrap();
        other.metadata.uid = Some("restored-elsewhere".into());
        server.lock().volume = Some(other.clone());
        assert_eq!(binding().await.volume, Some(other));

        *server.lock() = Server {
            volume: None,
            may_create: true,
        };
        recovery.bind(&binding().await, Box::default()).await.unwrap();
        assert!(!recovery.journal(&first).unwrap().exists());
    }

    #[tokio::test]
    async fn volume_with_another_persistent_volume_is_not_deleted() {
        let home = tempfile::tempdir().unwrap();
        let (recovery, _) = recovery(home.path());
        recovery.delete_volume("old").await.unwrap();
        recovery
            .delete_volume("unused")
            .await
            .expect_err("a request for the Volume is sent");
    }
}
