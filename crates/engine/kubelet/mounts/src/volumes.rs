//! The interface to the agent.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::blocking::blocking;
use crate::csi::watch_plugins;
use crate::error::{SetUpError, VolumeFailure};
use crate::inner::Inner;
use crate::layout::{Layout, is_component};
use crate::options::VolumesOptions;
use crate::plugins::PluginHandler;
use crate::pod::PodState;
use crate::pod_volumes::{HostVolume, PodVolumes, VolumeStats};
use crate::sub_path::{self, SubPath};
use crate::tree::remove_tree;
use crate::{VolumeError, follow, pods, stats, undo};

/// Mode of the root directory and what is right below it, as upstream makes them.
const DIR_MODE: u32 = 0o750;
/// Volumes that nobody uses are looked for at least so often.
const SWEEP_EVERY: std::time::Duration = std::time::Duration::from_secs(300);

/// The volumes of the pods of this machine. Clones are handles to the same.
#[derive(Clone)]
pub struct Volumes {
    inner: Arc<Inner>,
}

impl Volumes {
    /// Makes the directories that volumes are in. Volumes of pods from before are left as they are.
    ///
    /// # Errors
    /// The directories can't be made.
    pub fn new(mut options: VolumesOptions) -> Result<Self, VolumeError> {
        let make = |path: PathBuf| {
            let made = DirBuilder::new().recursive(true).mode(DIR_MODE).create(&path);
            made.map_err(VolumeError::io("create", &path)).map(|()| path)
        };
        let dir = make(std::mem::take(&mut options.dir))?;
        // What is mounted is known by its path without links.
        let dir = dir.canonicalize().map_err(VolumeError::io("find", &dir))?;
        let layout = Layout::new(dir);
        make(layout.pods())?;
        make(layout.registry())?;
        Ok(Self {
            inner: Inner::new(options, layout),
        })
    }

    /// Replaces every projected service account token that the key with this id has not signed.
    pub fn set_token_key(&self, key_id: &str) {
        let wanted = Some(key_id.to_owned());
        let current = &self.inner.origins.tokens.signing_key;
        current.send_if_modified(|current| std::mem::replace(current, wanted.clone()) != wanted);
    }

    /// Registers storage drivers, and has volumes unstaged that nobody uses. Returns when `stop` is cancelled and nothing
    /// is under way any more; volumes stay as they are.
    pub async fn run(&self, stop: CancellationToken) {
        self.run_with_plugins(&[], stop).await;
    }

    /// Like [`Volumes::run`], and passes plugins that are not CSI drivers to the handler of their type.
    pub async fn run_with_plugins(&self, handlers: &[&dyn PluginHandler], stop: CancellationToken) {
        let inner = &self.inner;
        let registry = inner.layout.registry();
        let drivers = async {
            let (client, node) = (inner.client.clone(), &inner.csi.node_name);
            watch_plugins(&registry, &inner.csi.drivers, handlers, client, node, &stop).await;
        };
        let sweeps = async {
            let mut every = tokio::time::interval(SWEEP_EVERY);
            loop {
                tokio::select! {
                    () = stop.cancelled() => return,
                    _ = every.tick() => inner.csi.sweep().await,
                }
            }
        };
        tokio::join!(drivers, sweeps);
        inner.stop.cancel();
        inner.tasks.close();
        inner.tasks.wait().await;
    }

    /// Makes all volumes ready that the containers of a pod use. What is ready stays so: it is cheap to ask again, and
    /// to be done whenever the pod changed, since files may tell of its labels, and ephemeral containers use further
    /// volumes. Sources of files and tokens are followed from then on without any call.
    ///
    /// This is one attempt, of a few minutes at most; the caller tries again. It may be dropped at any time.
    ///
    /// # Errors
    /// Some volumes are not ready.
    pub async fn set_up(&self, pod: &Pod) -> Result<Arc<PodVolumes>, SetUpError> {
        let failed = |error: &str| SetUpError {
            failures: vec![VolumeFailure::unprocessed("", error)],
        };
        let uid = pods::uid(pod).to_owned();
        if !is_component(&uid) {
            return Err(failed(&format!(
                "uid {uid:?} of the pod cannot be the name of a directory"
            )));
        }
        let slot = self.inner.pod(&uid);
        if let Ok(state) = slot.state.try_lock()
            && let Some(ready) = state.current(pod)
        {
            return Ok(ready);
        }
        // In a task of its own: what the kernel is asked for is carried through, whoever waits.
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
            if made.is_ok() && follow::is_needed(&state) {
                let ended = slot.frozen.child_token();
                let following = follow::follow(inner.this.clone(), slot.clone(), ended.clone());
                inner.tasks.spawn(following);
                state.follower = Some(ended.drop_guard());
            }
            made
        };
        match self.inner.tasks.spawn(work).await {
            Ok(made) => made,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(failed(&VolumeError::Stopped.to_string())),
        }
    }

    /// The path on this machine of a part of a volume, for a mount with `subPath` or `subPathExpr`. To be asked for anew
    /// before each start of a container.
    ///
    /// # Errors
    /// The path leads out of the volume, or can't be made.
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

    /// Undoes the volumes of a pod whose containers have ended, also of one that an agent before this one set up. Once all
    /// is undone it does nothing.
    ///
    /// # Errors
    /// Something is left, such as a volume whose driver isn't there. No data is lost; try again.
    pub async fn tear_down(&self, pod_uid: &str) -> Result<(), VolumeError> {
        if !is_component(pod_uid) {
            return Err(VolumeError::Invalid(format!("{pod_uid:?} cannot be the uid of a pod")));
        }
        let (inner, uid) = (self.inner.clone(), pod_uid.to_owned());
        let work = async move {
            let slot = inner.pod(&uid);
            // Whoever works on the pod's volumes makes haste.
            slot.over.cancel();
            let mut state = slot.state.lock().await;
            *state = PodState::default();
            slot.ready.lock().clear();
            let undone = undo::undo(&inner, &uid).await;
            if undone.is_ok() {
                inner.forget_pod(&uid);
            }
            undone
        };
        match self.inner.tasks.spawn(work).await {
            Ok(undone) => undone,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(VolumeError::Stopped),
        }
    }

    /// Removes what else is in the directory of a pod, such as its hosts file.
    ///
    /// # Errors
    /// Something is mounted there, a volume for example: then nothing is removed.
    pub async fn remove_pod_dir(&self, pod_uid: &str) -> Result<(), VolumeError> {
        if !is_component(pod_uid) {
            return Err(VolumeError::Invalid(format!("{pod_uid:?} cannot be the uid of a pod")));
        }
        let dir = self.inner.layout.pod(pod_uid).dir;
        blocking(move || remove_tree(&dir)).await
    }

    /// The directory of a pod, for files of the agent's own. Volumes are in folders below it.
    pub fn pod_dir(&self, pod_uid: &str) -> PathBuf {
        self.inner.layout.pod(pod_uid).dir
    }

    /// Uids of the pods that have a directory here. Those that the agent does not know have to be torn down.
    ///
    /// # Errors
    /// The directory can't be read.
    pub async fn pods_on_disk(&self) -> Result<Vec<String>, VolumeError> {
        let pods = self.inner.layout.pods();
        blocking(move || stats::pods_on_disk(pods)).await
    }

    /// How full the volumes of a pod are that were set up here. Counting files takes a while: ask once a minute at most.
    /// Where it takes longer than a few seconds the answer is the one before.
    pub async fn stats(&self, pod_uid: &str) -> Vec<VolumeStats> {
        let Some(slot) = self.inner.known_pod(pod_uid) else {
            return Vec::new();
        };
        let ready = slot.ready.lock().clone();
        let measured = join_all(ready.iter().map(|up| stats::of(&self.inner, pod_uid, up))).await;
        measured.into_iter().flatten().collect()
    }

    /// Names for `volumesInUse` in the status of the Node. Write them there whenever they change, and then call
    /// [`Volumes::reported_in_use`]: volumes that are attached are not mounted before.
    pub fn in_use(&self) -> watch::Receiver<Vec<String>> {
        self.inner.csi.in_use.names()
    }

    /// The status of the Node names these volumes now.
    pub fn reported_in_use(&self, names: &[String]) {
        self.inner.csi.in_use.set_reported(names);
    }
}
