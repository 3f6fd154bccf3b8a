//! `Volumes`: the volume manager's interface to the kubelet.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;

use foundation::task;
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::blocking::blocking;
use crate::csi::watch_plugins;
use crate::error::{SetUpError, VolumeFailure};
use crate::fstab::{self, Needs};
use crate::inner::Inner;
use crate::kept_empty_dirs::{self, KeptEmptyDirs};
use crate::layout::{EMPTY_DIR, Layout, is_component};
use crate::local_path::{ClaimDirectory, space};
use crate::options::VolumesSetup;
use crate::plan::Kind;
use crate::plugins::PluginHandler;
use crate::pod::PodState;
use crate::pod_volumes::{HostVolume, PodVolumes, VolumeStats};
use crate::sub_path::{self, SubPath};
use crate::tree::remove_tree;
use crate::{VolumeError, pods, refresh, stats, teardown};

/// Mode of the kubelet root and its direct children, as upstream creates them.
const DIR_MODE: u32 = 0o750;
/// Interval between sweeps for staged CSI and iSCSI volumes that no pod uses, and for kept emptyDirs whose day is over.
const SWEEP_EVERY: std::time::Duration = std::time::Duration::from_secs(300);

/// The node's volume manager. Clones share the same state.
#[derive(Clone)]
pub struct Volumes {
    inner: Arc<Inner>,
}

impl Volumes {
    /// Creates the volume directories. Volumes of existing pods are left untouched.
    ///
    /// # Errors
    /// The directories cannot be created.
    pub fn new(mut options: VolumesSetup) -> Result<Self, VolumeError> {
        let make = |path: PathBuf| {
            let made = DirBuilder::new().recursive(true).mode(DIR_MODE).create(&path);
            made.map_err(VolumeError::io("create", &path)).map(|()| path)
        };
        let dir = make(std::mem::take(&mut options.dir))?;
        // mountinfo lists canonical paths.
        let dir = dir.canonicalize().map_err(VolumeError::io("access", &dir))?;
        let layout = Layout::new(dir);
        make(layout.pods())?;
        make(layout.registry())?;
        Ok(Self {
            inner: Inner::new(options, layout),
        })
    }

    /// Refreshes every projected service account token that was not signed with the key `key_id`.
    pub fn set_token_key(&self, key_id: &str) {
        let wanted = Some(key_id.to_owned());
        let current = &self.inner.origins.tokens.signing_key;
        current.send_if_modified(|current| std::mem::replace(current, wanted.clone()) != wanted);
    }

    /// Counts the `podCertificate` sources by signer and state.
    pub fn certificate_states(&self) -> BTreeMap<(String, &'static str), usize> {
        self.inner.origins.certificates.states()
    }

    /// Registers CSI drivers and unstages unused volumes. Returns once `stop` is cancelled and all operations have
    /// finished; volumes stay mounted.
    ///
    /// Plugins that are not CSI drivers go to the handler of their type.
    pub async fn run(&self, handlers: &[&dyn PluginHandler], stop: CancellationToken) {
        let inner = &self.inner;
        let registry = inner.layout.registry();
        let drivers = async {
            let (client, node) = (inner.client.clone(), &inner.csi.node_name);
            watch_plugins(&registry, &inner.csi.drivers, handlers, client, node, &stop).await;
        };
        let sweeps = async {
            let mut every = tokio::time::interval(SWEEP_EVERY);
            let mut last = tokio::time::Instant::now();
            loop {
                tokio::select! {
                    () = stop.cancelled() => return,
                    _ = every.tick() => inner.csi.sweep().await,
                }
                stop.run_until_cancelled(Box::pin(crate::iscsi::sweep(inner))).await;
                let elapsed = last.elapsed();
                last += elapsed;
                let layout = inner.layout.clone();
                let expire = move || {
                    kept_empty_dirs::expire(&layout, elapsed);
                    Ok(())
                };
                // It logs its own failures.
                let _ = blocking(expire).await;
            }
        };
        tokio::join!(drivers, sweeps);
        inner.stop.cancel();
        inner.tasks.close();
        inner.tasks.wait().await;
    }

    /// Updates the CSINode's attach limits for drivers that set `nodeAllocatableUpdatePeriodSeconds`. Runs until the
    /// future is dropped.
    pub async fn update_attach_limits(self) {
        self.inner.csi.update_attach_limits().await;
    }

    /// Sets up all volumes that a pod's containers use. Ready volumes are skipped, so repeated calls are cheap. Call it
    /// whenever the pod changes: downward API files may expose its labels, and ephemeral containers may use more
    /// volumes. After the first success, file sources and tokens are refreshed in the background.
    ///
    /// This is one attempt, which takes at most a few minutes; the caller retries. Cancel-safe.
    ///
    /// # Errors
    /// Some volumes are not ready.
    pub async fn set_up(&self, pod: &Pod) -> Result<Arc<PodVolumes>, SetUpError> {
        let failed = |error: &str| SetUpError {
            failures: vec![VolumeFailure::unprocessed("", error)],
        };
        let uid = pods::uid(pod).to_owned();
        if !is_component(&uid) {
            return Err(failed(&format!("pod UID {uid:?} is not a valid directory name")));
        }
        let slot = self.inner.pod(&uid);
        if let Ok(state) = slot.state.try_lock()
            && let Some(ready) = state.current(pod)
        {
            return Ok(ready);
        }
        // Run in a separate task, so that mount operations complete even if the caller's future is dropped.
        let stop = slot.over.child_token();
        let _until_dropped = stop.clone().drop_guard();
        let (inner, pod) = (self.inner.clone(), Arc::new(pod.clone()));
        let work = async move {
            let mut state = slot.state.lock().await;
            if let Some(ready) = state.current(&pod) {
                return Ok(ready);
            }
            if stop.is_cancelled() {
                return Err(failed(&VolumeError::Stopped.to_string()));
            }
            let made = state.set_up(&inner, &pod, &stop).await;
            *slot.ready.lock() = state.up.values().cloned().collect();
            if made.is_ok() && refresh::is_needed(&state) {
                let ended = slot.frozen.child_token();
                let following = refresh::run(inner.this.clone(), slot.clone(), ended.clone());
                task::isolated("pod volume refresh", following).spawn_tracked(&inner.tasks);
                state.follower = Some(ended.drop_guard());
            }
            made
        };
        match task::isolated("pod volume setup", work)
            .spawn_tracked(&self.inner.tasks)
            .await
        {
            Ok(made) => made,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(failed(&VolumeError::Stopped.to_string())),
        }
    }

    /// Checks that the directories of a pod's local-path volumes still exist, and that its `hostPath` shares are
    /// mounted. Call it before every container start, because a runtime creates a missing host path.
    ///
    /// # Errors
    /// A directory is missing.
    pub async fn check_data(&self, pod_uid: &str) -> Result<(), VolumeError> {
        let ready = self.inner.known_pod(pod_uid).map(|slot| slot.ready.lock().clone());
        for up in ready.into_iter().flatten() {
            if let Kind::HostPath { path, .. } = &up.planned.kind {
                let path = self.inner.layout.host_path(path);
                blocking(move || fstab::require_mounted(&path, Needs::Own)).await?;
            }
            if let Kind::LocalPath(volume) = &up.planned.kind {
                let (volume, name) = (volume.clone(), up.planned.spec_name.clone());
                let dir = self.inner.layout.pod(pod_uid);
                blocking(move || volume.check(&name).and_then(|()| volume.publish(&name, &dir))).await?;
            }
        }
        Ok(())
    }

    /// Prepares a `subPath` or `subPathExpr` mount and returns its host path. Call it before every container start.
    ///
    /// # Errors
    /// The path escapes the volume or cannot be created.
    pub async fn sub_path(
        &self,
        pod_uid: &str,
        volume: &HostVolume,
        mount: SubPath<'_>,
    ) -> Result<PathBuf, VolumeError> {
        let (pod, volume) = (self.inner.layout.pod(pod_uid), volume.clone());
        let (container, path) = (mount.container.to_owned(), mount.path.to_owned());
        let mount_index = mount.mount_index;
        blocking(move || {
            let mount = SubPath {
                container: &container,
                mount_index,
                path: &path,
            };
            sub_path::prepare(&pod, &volume, mount)
        })
        .await
    }

    /// Stops refreshing the files of a pod that no longer exists in the API. Its containers keep the last contents while they
    /// terminate; the sources are often deleted right after the pod, and the node may no longer read them.
    pub fn stop_refreshing(&self, pod_uid: &str) {
        if let Some(slot) = self.inner.known_pod(pod_uid) {
            slot.frozen.cancel();
        }
    }

    /// Tears down the volumes of a pod whose containers have exited, including volumes set up before a kubelet restart.
    /// Idempotent.
    ///
    /// # Errors
    /// A volume remains, for example because its CSI driver is not registered. No data is lost; retry later.
    pub async fn tear_down(&self, pod_uid: &str) -> Result<(), VolumeError> {
        if !is_component(pod_uid) {
            return Err(VolumeError::Invalid(format!("invalid pod UID {pod_uid:?}")));
        }
        let (inner, uid) = (self.inner.clone(), pod_uid.to_owned());
        let work = async move {
            let slot = inner.pod(&uid);
            // Abort any setup that holds the lock.
            slot.over.cancel();
            let mut state = slot.state.lock().await;
            *state = PodState::default();
            slot.ready.lock().clear();
            let undone = teardown::tear_down(&inner, &uid).await;
            if undone.is_ok() {
                inner.forget_pod(&uid);
            }
            undone
        };
        match task::isolated("pod volume teardown", work)
            .spawn_tracked(&self.inner.tasks)
            .await
        {
            Ok(undone) => undone,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(VolumeError::Stopped),
        }
    }

    /// Moves a stopped pod's disk-backed emptyDirs out of the reach of [`Volumes::tear_down`], and keeps them for a day.
    /// Returns their new directory, or `None` if they have no files.
    ///
    /// # Errors
    /// They cannot be moved, and are still in place.
    pub async fn keep_empty_dirs(&self, pod: Arc<Pod>) -> Result<Option<PathBuf>, VolumeError> {
        let layout = self.inner.layout.clone();
        blocking(move || kept_empty_dirs::keep(&layout, &pod)).await
    }

    /// Lists the kept emptyDirs. Blocks.
    pub fn kept_empty_dirs(&self) -> Vec<KeptEmptyDirs> {
        kept_empty_dirs::list(&self.inner.layout)
    }

    /// Returns the directories that a pod can fill below its own: those of its emptyDirs and termination messages.
    pub fn writable_dirs(&self, pod_uid: &str) -> [PathBuf; 2] {
        let pod = self.inner.layout.pod(pod_uid);
        [pod.volumes().join(EMPTY_DIR), pod.dir.join("containers")]
    }

    /// Lists the directories of the local-path volumes on this node's own disks. Blocks.
    ///
    /// # Errors
    /// The mount table cannot be read.
    pub fn claim_directories(&self) -> Result<Vec<ClaimDirectory>, VolumeError> {
        space::directories(&self.inner.local_paths)
    }

    /// Records whether the pods of a local-path volume may not write. It outlasts a restart. Blocks.
    ///
    /// # Errors
    /// The mark cannot be written or removed.
    pub fn set_full(&self, volume: &str, is_full: bool) -> Result<(), VolumeError> {
        space::set_full(&self.inner.local_paths, volume, is_full)
    }

    /// Returns the last value of [`Volumes::set_full`]. Blocks.
    pub fn is_full(&self, volume: &str) -> bool {
        self.inner.local_paths.full_file(volume).exists()
    }

    /// Returns the UIDs of the pods to which a CSI volume is published. It does not access the volume.
    ///
    /// # Errors
    /// The pods' directories or the mount table cannot be read.
    pub async fn pods_with(&self, driver: &str, handle: &str) -> Result<Vec<String>, VolumeError> {
        let (inner, driver, handle) = (self.inner.clone(), driver.to_owned(), handle.to_owned());
        blocking(move || teardown::pods_with(&inner, &driver, &handle)).await
    }

    /// Returns whether a pod has a volume of a CSI driver set up. It does no I/O.
    pub fn pod_uses_driver(&self, pod_uid: &str, driver: &str) -> bool {
        let is_selected = |kind: &Kind| matches!(kind, Kind::Csi(volume) if volume.driver == driver);
        let slot = self.inner.known_pod(pod_uid);
        slot.is_some_and(|slot| slot.ready.lock().iter().any(|up| is_selected(&up.planned.kind)))
    }

    /// Returns whether any pod has a volume of a CSI driver. It does not access the volumes.
    ///
    /// # Errors
    /// The pods' directories cannot be read.
    pub async fn uses_driver(&self, driver: &'static str) -> Result<bool, VolumeError> {
        let inner = self.inner.clone();
        blocking(move || teardown::uses_driver(&inner.layout, driver)).await
    }

    /// Tears down a stopped pod's subPath mounts and its volumes of one CSI driver. The next [`Volumes::set_up`] mounts
    /// them anew. Idempotent and cancel-safe.
    ///
    /// # Errors
    /// A volume remains.
    pub async fn release_driver(&self, pod_uid: &str, driver: &str) -> Result<(), VolumeError> {
        if !is_component(pod_uid) {
            return Err(VolumeError::Invalid(format!("invalid pod UID {pod_uid:?}")));
        }
        let slot = self.inner.pod(pod_uid);
        let mut state = slot.state.lock().await;
        state.forget_driver(driver);
        *slot.ready.lock() = state.up.values().cloned().collect();
        Box::pin(teardown::release_driver(&self.inner, pod_uid, driver)).await
    }

    /// Removes the rest of a pod's directory, such as its hosts file.
    ///
    /// # Errors
    /// The directory still contains a mount. Nothing is removed in that case.
    pub async fn remove_pod_dir(&self, pod_uid: &str) -> Result<(), VolumeError> {
        if !is_component(pod_uid) {
            return Err(VolumeError::Invalid(format!("invalid pod UID {pod_uid:?}")));
        }
        let dir = self.inner.layout.pod(pod_uid).dir;
        blocking(move || remove_tree(&dir)).await
    }

    /// Returns a pod's directory, for the kubelet's own files. Volumes are in its subdirectories.
    pub fn pod_dir(&self, pod_uid: &str) -> PathBuf {
        self.inner.layout.pod(pod_uid).dir
    }

    /// Returns the UIDs of the pods that have a directory. The kubelet must tear down the orphaned ones.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub async fn pods_on_disk(&self) -> Result<Vec<String>, VolumeError> {
        let pods = self.inner.layout.pods();
        blocking(move || stats::pods_on_disk(pods)).await
    }

    /// Returns the usage of a pod's ready volumes. Directory scans are slow, so call it at most once a minute. A volume
    /// that takes more than a few seconds reports its previous measurement.
    pub async fn stats(&self, pod_uid: &str) -> Vec<VolumeStats> {
        let Some(slot) = self.inner.known_pod(pod_uid) else {
            return Vec::new();
        };
        let ready = slot.ready.lock().clone();
        let measured = join_all(ready.iter().map(|up| stats::of(&self.inner, pod_uid, up))).await;
        measured.into_iter().flatten().collect()
    }

    /// Returns the names for the Node's `status.volumesInUse`. Write them on every change and then call
    /// [`Volumes::reported_in_use`]: attachable volumes are not mounted until then.
    pub fn in_use(&self) -> watch::Receiver<Vec<String>> {
        self.inner.csi.in_use.names()
    }

    /// Records that the Node's `status.volumesInUse` now lists these volumes.
    pub fn reported_in_use(&self, names: &[String]) {
        self.inner.csi.in_use.set_reported(names);
    }
}
