//! CSI volume setup: wait for the VolumeAttachment, NodeStageVolume, NodePublishVolume and NodeExpandVolume.
//! `vol_data.json` is written before any driver call, so that a crash cannot leak a volume.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engenho_client::Client;
use foundation::sync::KeyedMutex;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::storage::v1::{CSIDriver, CSIDriverSpec, VolumeAttachment};
use serde_json::{Map, Value, json};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::data::VolumeData;
use super::driver::{Driver, NodeCapability};
use super::in_use::InUse;
use super::limits::{AttachLimits, update_period};
use super::node::CsiNodePublisher;
use super::registry::Drivers;
use super::v1::{
    CapacityRange, NodeExpandVolumeRequest, NodeGetVolumeStatsRequest, NodePublishVolumeRequest,
    NodeStageVolumeRequest, VolumeUsage,
};
use super::{capability, names};
use crate::api::with_timeout;
use crate::error::ATTACH_LIMIT;
use crate::fs_group::FsGroup;
use crate::layout::{CSI, Layout};
use crate::mounting::{GROUP_MAY_ENTER, ensure_mount_point, make_dir};
use crate::plan::{CsiVolume, Owners};
use crate::tokens::Tokens;
use crate::watch_manager::WatchManager;
use crate::{VolumeError, VolumeEvent, pods};

/// Time that one attempt waits for a volume to be attached.
const ATTACH_MAX: Duration = Duration::from_secs(60);
const ATTACH_POLL_INTERVAL: Duration = Duration::from_secs(1);
const MOUNT: &str = "mount";

/// Manager of the CSI volumes of all drivers.
pub(crate) struct Csi {
    pub layout: Layout,
    pub client: Client,
    pub node_name: String,
    pub drivers: Drivers,
    pub in_use: InUse,
    pub infos: WatchManager<CSIDriver>,
    pub tokens: Arc<Tokens>,
    /// Serialises staging and unstaging of a volume, by its unique name.
    pub locks: KeyedMutex<String>,
    events: mpsc::Sender<VolumeEvent>,
}

/// Request to set up a CSI volume for a pod.
pub(crate) struct Request<'a> {
    pub pod: &'a Pod,
    pub spec_name: &'a str,
    pub volume: &'a CsiVolume,
    pub owners: Owners,
    /// True if the volume is already published and this is a periodic republish.
    pub is_republish: bool,
    /// Cancels the request.
    pub stop: &'a CancellationToken,
}

/// A failed step, with its name in upstream's Events.
#[derive(Debug)]
pub(crate) struct StepError {
    pub step: &'static str,
    pub error: VolumeError,
}

fn failed(step: &'static str) -> impl Fn(VolumeError) -> StepError {
    move |error| StepError { step, error }
}

impl Csi {
    pub(crate) fn new(
        layout: Layout,
        client: Client,
        node_name: String,
        infos: WatchManager<CSIDriver>,
        tokens: Arc<Tokens>,
        events: mpsc::Sender<VolumeEvent>,
    ) -> Self {
        let staged = super::teardown::staged(&layout);
        let in_use = staged.iter().map(|(_, data)| data.unique_name());
        let in_use = in_use.chain(crate::iscsi::attached(&layout));
        Self {
            layout,
            client,
            node_name,
            drivers: Drivers::default(),
            in_use: InUse::new(in_use),
            infos,
            tokens,
            locks: KeyedMutex::default(),
            events,
        }
    }

    /// Returns a driver's CSIDriver spec, or the defaults if the object does not exist.
    async fn driver_spec(&self, driver: &str) -> Result<CSIDriverSpec, VolumeError> {
        let found = self.infos.hold("", driver).get().await?;
        Ok(found.map(|driver| driver.spec.clone()).unwrap_or_default())
    }

    /// Returns whether the driver sets `requiresRepublish`, typically to receive fresh tokens.
    pub(crate) async fn requires_republish(&self, driver: &str) -> bool {
        self.driver_spec(driver)
            .await
            .is_ok_and(|driver_spec| driver_spec.requires_republish == Some(true))
    }

    /// Stages and publishes a volume for a pod, and returns its host path. Idempotent.
    pub(crate) async fn set_up(&self, request: &Request<'_>) -> Result<PathBuf, StepError> {
        let volume = request.volume;
        let steps = StepNames::of(volume);
        let driver = self.drivers.get(&volume.driver).map_err(failed(steps.set_up))?;
        let driver_spec = self.driver_spec(&volume.driver).await.map_err(failed(steps.set_up))?;
        check_lifecycle(volume, &driver_spec).map_err(failed(steps.set_up))?;
        let needs_attachment = !volume.is_ephemeral && driver_spec.attach_required != Some(false);
        // Keeps the volume in use until staging takes over.
        let _wanted = needs_attachment.then(|| self.in_use.want(&names::unique(&volume.driver, &volume.handle)));
        let context = match needs_attachment {
            true => match self.wait_for_attachment(volume, request.stop).await {
                Ok(context) => context,
                Err(error) => {
                    let is_over_limit = Box::pin(self.exceeds_attach_limit(request, &driver_spec)).await;
                    let step = if is_over_limit { ATTACH_LIMIT } else { steps.wait };
                    return Err(StepError { step, error });
                }
            },
            false => BTreeMap::new(),
        };
        let cancelled = |step| StepError {
            step,
            error: VolumeError::Stopped,
        };
        let staging = tokio::select! {
            () = request.stop.cancelled() => return Err(cancelled(steps.stage)),
            staging = self.stage(request, &driver, &context) => staging.map_err(failed(steps.stage))?,
        };
        tokio::select! {
            () = request.stop.cancelled() => Err(cancelled(steps.set_up)),
            path = self.publish(request, &driver, &driver_spec, &context, staging) => path.map_err(failed(steps.set_up)),
        }
    }

    fn attach_limits(&self) -> AttachLimits<'_> {
        AttachLimits {
            drivers: &self.drivers,
            publisher: CsiNodePublisher {
                client: self.client.clone(),
                node_name: self.node_name.clone(),
            },
        }
    }

    /// Keeps the attach limits in the CSINode current. Never returns.
    pub(crate) async fn update_attach_limits(&self) {
        self.attach_limits().run(&self.infos).await;
    }

    async fn exceeds_attach_limit(&self, request: &Request<'_>, driver_spec: &CSIDriverSpec) -> bool {
        let limits = self.attach_limits();
        let checking = request.stop.run_until_cancelled(limits.is_exceeded_by(request.volume));
        update_period(driver_spec).is_some() && checking.await == Some(true)
    }

    /// Waits until a volume is attached, and returns the publish context from its VolumeAttachment.
    async fn wait_for_attachment(
        &self,
        volume: &CsiVolume,
        stop: &CancellationToken,
    ) -> Result<BTreeMap<String, String>, VolumeError> {
        let name = names::unique(&volume.driver, &volume.handle);
        let attachments = self.client.all::<VolumeAttachment>().or_stale();
        let attachment = names::attachment(&volume.driver, &volume.handle, &self.node_name);
        let attached = async {
            self.in_use.is_reported(&name).await;
            loop {
                if let Some(context) = with_timeout(attachments.get_opt(&attachment))
                    .await?
                    .map(attached)
                    .transpose()?
                    .flatten()
                {
                    return Ok::<_, VolumeError>(context);
                }
                sleep(ATTACH_POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => Err(VolumeError::Stopped),
            attached = timeout(ATTACH_MAX, attached) => attached.unwrap_or_else(|_| {
                let (driver, handle) = (&volume.driver, &volume.handle);
                Err(VolumeError::Timeout(format!(
                    "timed out waiting for external-attacher of {driver} CSI driver to attach volume {handle}"
                )))
            }),
        }
    }

    /// Returns a volume's staging path.
    fn staging_path(&self, volume: &CsiVolume, spec_name: &str) -> PathBuf {
        match volume.is_device {
            true => self.layout.device_staging(spec_name),
            false => self.layout.staging(&volume.driver, &volume.handle),
        }
    }

    /// Writes `vol_data.json` and calls NodeStageVolume. Returns the staging path, or `None` if the volume is not
    /// staged.
    async fn stage(
        &self,
        request: &Request<'_>,
        driver: &Driver,
        context: &BTreeMap<String, String>,
    ) -> Result<Option<PathBuf>, VolumeError> {
        let (volume, spec_name) = (request.volume, request.spec_name);
        let data = VolumeData {
            driver_name: volume.driver.clone(),
            volume_handle: volume.handle.clone(),
            spec_name: spec_name.to_owned(),
            node_name: self.node_name.clone(),
            attachment: match volume.is_ephemeral {
                true => String::new(),
                false => names::attachment(&volume.driver, &volume.handle, &self.node_name),
            },
            volume_lifecycle_mode: VolumeData::lifecycle(volume.is_ephemeral).to_owned(),
        };
        let _held = self.locks.lock(data.unique_name()).await;
        // The scheduler also checks this, but a pod can bypass it, or follow one that was force-deleted.
        if volume.access_modes == ["ReadWriteOncePod"] {
            let users = self.users(&data).await?;
            if !users.is_empty() && !users.iter().any(|uid| uid == pods::uid(request.pod)) {
                let why = "volume uses the ReadWriteOncePod access mode and is already in use by another pod";
                return Err(VolumeError::Invalid(why.into()));
            }
        }
        let pod = self.layout.pod(pods::uid(request.pod));
        let path = self.staging_path(volume, spec_name);
        if volume.is_device {
            data.persist(&self.layout.device_data(spec_name)).await?;
            link(
                &self.target(pods::uid(request.pod), spec_name, true),
                &pod.device(CSI, spec_name),
            )?;
        } else {
            data.persist(&pod.volume(CSI, spec_name)).await?;
        }
        if volume.is_ephemeral {
            return Ok(None);
        }
        // The driver also gets the call for a stale mount, which it may repair.
        ensure_mount_point(&path)?;
        if !volume.is_device {
            let staged = VolumeData {
                driver_name: data.driver_name.clone(),
                volume_handle: data.volume_handle.clone(),
                ..VolumeData::default()
            };
            staged.persist(path.parent().unwrap_or(&path)).await?;
        }
        self.in_use.set_staged(&data.unique_name(), true);
        if !driver.can(NodeCapability::StageUnstageVolume) {
            return Ok(None);
        }
        let capability = self.capability(request, driver);
        let stage = NodeStageVolumeRequest {
            volume_id: volume.handle.clone(),
            publish_context: context.clone(),
            staging_target_path: text(&path)?,
            volume_capability: Some(capability),
            secrets: self.secrets(volume.stage_secret.as_ref(), "NodeStageSecretRef").await?,
            volume_context: volume.attributes.clone(),
        };
        driver.stage(stage).await?;
        Ok(Some(path))
    }

    fn capability(&self, request: &Request<'_>, driver: &Driver) -> super::v1::VolumeCapability {
        let group = request
            .owners
            .group
            .filter(|_| driver.can(NodeCapability::VolumeMountGroup));
        capability::of(request.volume, group, driver.can(NodeCapability::SingleNodeMultiWriter))
    }

    async fn secrets(
        &self,
        reference: Option<&(String, String)>,
        field: &str,
    ) -> Result<BTreeMap<String, String>, VolumeError> {
        crate::secret_references::read(&self.client, reference, field).await
    }

    async fn publish(
        &self,
        request: &Request<'_>,
        driver: &Driver,
        driver_spec: &CSIDriverSpec,
        context: &BTreeMap<String, String>,
        staging: Option<PathBuf>,
    ) -> Result<PathBuf, VolumeError> {
        let volume = request.volume;
        let target = self.target(pods::uid(request.pod), request.spec_name, volume.is_device);
        make_dir(target.parent().unwrap_or(&target), GROUP_MAY_ENTER)?;
        let mut attributes = volume.attributes.clone();
        if driver_spec.pod_info_on_mount == Some(true) {
            attributes.extend(pod_attributes(request.pod, volume.is_ephemeral));
        }
        let tokens = self.token_attributes(request.pod, driver_spec).await?;
        let mut publish = NodePublishVolumeRequest {
            volume_id: volume.handle.clone(),
            publish_context: context.clone(),
            staging_target_path: staging.as_deref().map(text).transpose()?.unwrap_or_default(),
            target_path: text(&target)?,
            volume_capability: Some(self.capability(request, driver)),
            readonly: volume.is_read_only,
            secrets: self
                .secrets(volume.publish_secret.as_ref(), "NodePublishSecretRef")
                .await?,
            volume_context: attributes,
        };
        token_destination(&mut publish, driver_spec).extend(tokens);
        let group = match self.fs_group(request, driver, driver_spec) {
            Some(group) => group.for_mount(&target)?,
            None => None,
        };
        driver.publish(publish).await?;
        if let Some(group) = group {
            Box::pin(group.apply(&target, request.pod, &self.events))
                .await
                .map_err(|error| {
                    VolumeError::Invalid(format!("applyFSGroup failed for vol {}: {error}", volume.handle))
                })?;
        }
        Ok(target)
    }

    /// Returns the pod's `fsGroup`, if the kubelet applies it to this volume.
    fn fs_group(&self, request: &Request<'_>, driver: &Driver, driver_spec: &CSIDriverSpec) -> Option<FsGroup> {
        let (pod, volume) = (request.pod, request.volume);
        let applies = capability::takes_group(volume, driver_spec.fs_group_policy.as_deref())
            && !request.is_republish
            && !driver.can(NodeCapability::VolumeMountGroup);
        let ownership = request.owners.ownership(volume.is_read_only).filter(|_| applies)?;
        // An inline volume can have the name of a PersistentVolume.
        let name = format!(
            "{}{}",
            if volume.is_ephemeral { "inline~" } else { "" },
            request.spec_name
        );
        let dir = self.layout.pod(pods::uid(pod));
        Some(FsGroup::new(&self.layout, pod, &dir, &name, ownership))
    }

    /// Returns a volume's NodePublishVolume target path for a pod.
    pub(crate) fn target(&self, pod_uid: &str, spec_name: &str, is_device: bool) -> PathBuf {
        match is_device {
            true => self.layout.device_publish(spec_name, pod_uid),
            false => self.layout.pod(pod_uid).volume(CSI, spec_name).join(MOUNT),
        }
    }

    /// Returns the service account tokens that the driver requests, as one map entry.
    async fn token_attributes(
        &self,
        pod: &Pod,
        driver_spec: &CSIDriverSpec,
    ) -> Result<Option<(String, String)>, VolumeError> {
        let mut tokens = Map::new();
        for request in driver_spec.token_requests.iter().flatten() {
            let token = self
                .tokens
                .get(pod, &request.audience, request.expiration_seconds)
                .await?;
            let status = json!({"expirationTimestamp": token.expires, "token": token.jwt});
            tokens.insert(request.audience.clone(), status);
        }
        let key = "csi.storage.k8s.io/serviceAccount.tokens";
        Ok((!tokens.is_empty()).then(|| (key.to_owned(), Value::Object(tokens).to_string())))
    }

    /// Calls NodeExpandVolume. Returns `false` if the driver does not support expansion.
    pub(crate) async fn expand(&self, request: &Request<'_>, bytes: i64) -> Result<bool, VolumeError> {
        let volume = request.volume;
        let driver = self.drivers.get(&volume.driver)?;
        if !driver.can(NodeCapability::ExpandVolume) {
            return Ok(false);
        }
        let staging = driver
            .can(NodeCapability::StageUnstageVolume)
            .then(|| self.staging_path(volume, request.spec_name));
        let expand = NodeExpandVolumeRequest {
            volume_id: volume.handle.clone(),
            volume_path: text(&self.target(pods::uid(request.pod), request.spec_name, volume.is_device))?,
            capacity_range: Some(CapacityRange {
                required_bytes: bytes,
                limit_bytes: 0,
            }),
            staging_target_path: staging.as_deref().map(text).transpose()?.unwrap_or_default(),
            volume_capability: Some(self.capability(request, &driver)),
            secrets: self
                .secrets(volume.expand_secret.as_ref(), "NodeExpandSecretRef")
                .await?,
        };
        driver.expand(expand).await?;
        Ok(true)
    }

    /// Calls NodeGetVolumeStats, if the driver supports it.
    pub(crate) async fn usage(
        &self,
        pod_uid: &str,
        spec_name: &str,
        volume: &CsiVolume,
    ) -> Result<Vec<VolumeUsage>, VolumeError> {
        let driver = self.drivers.get(&volume.driver)?;
        if !driver.can(NodeCapability::GetVolumeStats) {
            return Ok(Vec::new());
        }
        let request = NodeGetVolumeStatsRequest {
            volume_id: volume.handle.clone(),
            volume_path: text(&self.target(pod_uid, spec_name, volume.is_device))?,
            staging_target_path: String::new(),
        };
        driver.stats(request).await
    }
}

/// Step names for Event messages.
struct StepNames {
    wait: &'static str,
    stage: &'static str,
    set_up: &'static str,
}

impl StepNames {
    fn of(volume: &CsiVolume) -> Self {
        if volume.is_device {
            return Self {
                wait: "MapVolume.WaitForAttach",
                stage: "MapVolume.SetUpDevice",
                set_up: "MapVolume.MapPodDevice",
            };
        }
        Self {
            wait: "MountVolume.WaitForAttach",
            stage: "MountVolume.MountDevice",
            set_up: "MountVolume.SetUp",
        }
    }
}

/// Returns a VolumeAttachment's publish context, or `None` if it is not attached yet.
fn attached(attachment: VolumeAttachment) -> Result<Option<BTreeMap<String, String>>, VolumeError> {
    if attachment.metadata.deletion_timestamp.is_some() {
        return Err(VolumeError::Api("volume attachment is being deleted".into()));
    }
    let Some(status) = attachment.status else {
        return Ok(None);
    };
    if status.attached {
        return Ok(Some(status.attachment_metadata.unwrap_or_default()));
    }
    match status.attach_error {
        Some(error) => Err(VolumeError::Driver(error.message.unwrap_or_default())),
        None => Ok(None),
    }
}

/// Returns the map that carries service account tokens. Drivers keep `secrets` out of their logs.
fn token_destination<'r>(
    request: &'r mut NodePublishVolumeRequest,
    driver_spec: &CSIDriverSpec,
) -> &'r mut BTreeMap<String, String> {
    match driver_spec.service_account_token_in_secrets {
        Some(true) => &mut request.secrets,
        _ => &mut request.volume_context,
    }
}

fn check_lifecycle(volume: &CsiVolume, driver_spec: &CSIDriverSpec) -> Result<(), VolumeError> {
    let wanted = VolumeData::lifecycle(volume.is_ephemeral);
    let persistent_only = vec![VolumeData::lifecycle(false).to_owned()];
    let modes = driver_spec
        .volume_lifecycle_modes
        .as_ref()
        .filter(|modes| !modes.is_empty())
        .unwrap_or(&persistent_only);
    if modes.iter().any(|mode| mode == wanted) {
        return Ok(());
    }
    let driver = &volume.driver;
    Err(VolumeError::Invalid(format!(
        "volume mode {wanted:?} not supported by driver {driver} (only supports {modes:?})"
    )))
}

fn pod_attributes(pod: &Pod, is_ephemeral: bool) -> [(String, String); 5] {
    let account = pod.spec.as_ref().and_then(|spec| spec.service_account_name.clone());
    [
        ("csi.storage.k8s.io/pod.name", pods::name(pod).to_owned()),
        ("csi.storage.k8s.io/pod.namespace", pods::namespace(pod).to_owned()),
        ("csi.storage.k8s.io/pod.uid", pods::uid(pod).to_owned()),
        ("csi.storage.k8s.io/serviceAccount.name", account.unwrap_or_default()),
        ("csi.storage.k8s.io/ephemeral", is_ephemeral.to_string()),
    ]
    .map(|(key, value)| (key.to_owned(), value))
}

/// Creates a symlink. An existing one is left in place.
fn link(to: &Path, path: &Path) -> Result<(), VolumeError> {
    make_dir(path.parent().unwrap_or(path), GROUP_MAY_ENTER)?;
    match symlink(to, path) {
        Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => Err(VolumeError::io("link", path)(error)),
        _ => Ok(()),
    }
}

pub(super) fn text(path: &Path) -> Result<String, VolumeError> {
    let text = path.to_str().map(str::to_owned);
    text.ok_or_else(|| {
        VolumeError::Invalid(format!(
            "path {} is not valid UTF-8, which CSI requires",
            path.display()
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attachment_status_gives_publish_context_or_error() {
        let attachment = |value: Value| -> VolumeAttachment {
            let spec = json!({"attacher": "d", "nodeName": "n", "source": {}});
            let mut object = json!({"metadata": {}, "spec": spec});
            object
                .as_object_mut()
                .unwrap()
                .extend(value.as_object().unwrap().clone());
            serde_json::from_value(object).unwrap()
        };
        assert!(attached(attachment(json!({}))).unwrap().is_none());
        assert!(
            attached(attachment(json!({"status": {"attached": false}})))
                .unwrap()
                .is_none()
        );
        let done = attachment(json!({"status": {"attached": true, "attachmentMetadata": {"a": "b"}}}));
        assert_eq!(attached(done).unwrap().unwrap()["a"], "b");
        let refused = attachment(json!({"status": {"attached": false, "attachError": {"message": "no"}}}));
        assert_eq!(attached(refused).unwrap_err().to_string(), "no");
    }

    #[test]
    fn tokens_are_secrets_only_if_the_driver_asks() {
        for (in_secrets, expected) in [(None, (0, 1)), (Some(false), (0, 1)), (Some(true), (1, 0))] {
            let spec = CSIDriverSpec {
                service_account_token_in_secrets: in_secrets,
                ..CSIDriverSpec::default()
            };
            let mut request = NodePublishVolumeRequest::default();
            token_destination(&mut request, &spec).insert("tokens".to_owned(), "{}".to_owned());
            assert_eq!((request.secrets.len(), request.volume_context.len()), expected);
        }
    }
}
