//! The target cluster's imported volumes, as one member sees them.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use engenho_client::{Client, Kind, Payload};
use engenho_mounts::local_path::{Inventory, MOVED_TO};
use futures_util::future::BoxFuture;
use http::Method;
use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::{Value, json};

use crate::api::CoreReader;
use crate::placement::path_of;
use crate::record::{ANNOTATION, Record, State, claim, name};

const PATCH_TIMEOUT: Duration = Duration::from_secs(70);

/// The member on which a command runs.
pub struct Member {
    /// An administrator's client of the target.
    pub client: Client,
    /// A reader of the target.
    pub reader: Box<dyn CoreReader>,
    /// The name of this machine's Node, if it has one.
    pub node: Option<String>,
    /// This machine's local-path volumes.
    pub inventory: Inventory,
    /// Asks the target whether the import has finished.
    pub has_finished: Box<dyn Fn() -> BoxFuture<'static, Result<bool>> + Send + Sync>,
}

/// An imported PersistentVolume.
#[derive(Clone)]
pub(crate) struct Imported {
    pub object: Value,
    pub record: Record,
}

impl Imported {
    /// Returns `None` also for a PV that was made from an imported one, with another path.
    pub(crate) fn of(object: &Value) -> Result<Option<Self>> {
        let record = Record::of(object)?.filter(|record| path_of(object) == Some(record.directory()));
        // The restore of a backup takes a volume to another node, and leaves an outdated directory behind.
        let restored_on = object["metadata"]["annotations"][MOVED_TO].as_str();
        Ok(record.map(|record| Self {
            object: object.clone(),
            record: Record {
                node: restored_on.map_or(record.node, str::to_owned),
                ..record
            },
        }))
    }

    pub(crate) fn name(&self) -> &str {
        name(&self.object)
    }

    /// Returns the name that users know.
    pub(crate) fn title(&self) -> String {
        claim(&self.object).unwrap_or_else(|| self.name().to_owned())
    }

    pub(crate) fn typed(&self) -> Result<Box<PersistentVolume>> {
        Ok(Box::new(PersistentVolume::from_exact_json(&serde_json::to_vec(
            &self.object,
        )?)?))
    }
}

impl Member {
    pub(crate) async fn imported(&self) -> Result<Vec<Imported>> {
        let mut found = Vec::new();
        self.reader
            .each("persistentvolumes", &mut |object| {
                found.extend(Imported::of(object).transpose())
            })
            .await?;
        found.into_iter().collect()
    }

    pub(crate) fn holds(&self, volume: &Imported) -> bool {
        self.node.as_ref() == Some(&volume.record.node)
    }

    /// Applies a merge patch to an object of the target, if it exists.
    pub async fn patch(&self, path: &str, patch: &Value) -> Result<()> {
        let sent = self
            .client
            .request(Method::PATCH, path, Some(Payload::Merge(patch.to_string())));
        let failed = || format!("failed to update {path} in the engenho cluster");
        match tokio::time::timeout(PATCH_TIMEOUT, sent).await.with_context(failed)? {
            Err(error) if error.is_not_found() => Ok(()),
            result => result.map(drop).with_context(failed),
        }
    }

    /// Stores a volume's record with a new state, unless the volume has been placed elsewhere since it was read.
    pub(crate) async fn save(&self, volume: &mut Imported, state: State) -> Result<()> {
        let path = format!("persistentvolumes/{}", volume.name());
        let live = self.reader.object(&path).await?;
        ensure!(
            Imported::of(&live)?.is_some_and(|live| live.record.has_placement_of(&volume.record)),
            "another command has changed the volume's placement: repeat this command"
        );
        let checked_at = Some(format!("{:.3}", jiff::Timestamp::now()));
        let record = Record {
            state,
            checked_at,
            ..volume.record.clone()
        };
        let patch = json!({"metadata": {
            "uid": volume.object["metadata"]["uid"],
            "resourceVersion": live["metadata"]["resourceVersion"],
            "annotations": {ANNOTATION: record.encode()},
        }});
        self.patch(&format!("/api/v1/{path}"), &patch).await?;
        volume.object["metadata"]["annotations"][ANNOTATION] = record.encode().into();
        volume.record = record;
        Ok(())
    }
}
