//! Static pods: polls the manifest directory. These pods run without the API server.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use engenho_features::Features;
use engenho_podspec::is_static;
use foundation::ordered::Gather;
use foundation::sync::run_blocking;
use foundation::{cached_stat, tick};
use k8s_openapi::api::core::v1::Pod;
use rustix::io::Errno;

use super::manifest;
use crate::mirror_pods::MirrorPods;
use crate::pods::PodWorkers;
use crate::source_sync::Progress;

/// Poll interval of the directory.
const PERIOD: Duration = Duration::from_secs(5);
/// Maximum size of a manifest, in bytes.
const MANIFEST_BYTES_MAX: u64 = 3 << 20;
/// Maximum number of manifests.
const MANIFESTS_MAX: usize = 1024;

/// Modification time and size of a file, so that only changed files are read.
type Stamp = (SystemTime, u64);

/// The source of static pods.
#[derive(Clone)]
pub(crate) struct FileSource {
    /// The manifest directory; `None` disables static pods.
    pub dir: Option<PathBuf>,
    pub node_name: String,
    pub features: Features,
    pub workers: Arc<PodWorkers>,
    pub mirror_pods: Arc<MirrorPods>,
    pub progress: Arc<Progress>,
}

impl FileSource {
    /// Passes the static pods to the pod workers until the future is dropped.
    pub(crate) async fn run(self) {
        let mut known: BTreeMap<PathBuf, (Stamp, Option<Arc<Pod>>)> = BTreeMap::new();
        let Some(dir) = &self.dir else {
            self.progress.send_modify(|synced| synced.files = true);
            return;
        };
        loop {
            let (path, node, features) = (dir.clone(), self.node_name.clone(), self.features);
            let before = std::mem::take(&mut known);
            let read = match cached_stat::lookup(dir) {
                Err(Errno::NOENT) => Some(Ok(BTreeMap::new())),
                _ => run_blocking(move || read_all(&path, &node, features, before)).await,
            };
            match read {
                Some(Ok(all)) => {
                    known = all;
                    self.apply(&known).await;
                    self.progress.send_modify(|synced| synced.files = true);
                }
                Some(Err(error)) => {
                    tracing::warn!(dir = %dir.display(), %error, "failed to read the static pod directory")
                }
                // The process is exiting.
                None => return,
            }
            tick::next(PERIOD).await;
        }
    }

    async fn apply(&self, known: &BTreeMap<PathBuf, (Stamp, Option<Arc<Pod>>)>) {
        let found = known.values().filter_map(|(_, pod)| pod.clone());
        let found: BTreeMap<String, Arc<Pod>> =
            found.filter_map(|pod| Some((pod.metadata.uid.clone()?, pod))).collect();
        let uids: BTreeSet<String> = found.keys().cloned().into_set();
        let desired = self.workers.desired_pods();
        self.workers.retain(&uids, is_static);
        for (uid, pod) in &found {
            // As upstream, the pod of a changed manifest starts only after the earlier one has stopped.
            if !desired.contains_key(uid) && !self.workers.has_predecessor(pod) {
                self.workers.apply(pod.clone()).await;
            }
        }
        self.mirror_pods.set_static_pods(found);
    }
}

fn read_all(
    dir: &Path,
    node: &str,
    features: Features,
    mut before: BTreeMap<PathBuf, (Stamp, Option<Arc<Pod>>)>,
) -> io::Result<BTreeMap<PathBuf, (Stamp, Option<Arc<Pod>>)>> {
    let entries = match std::fs::read_dir(dir) {
        // The directory may be created later.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        other => other?,
    };
    let mut all = BTreeMap::new();
    for entry in entries.flatten().take(MANIFESTS_MAX) {
        let path = entry.path();
        let is_hidden = entry.file_name().to_string_lossy().starts_with('.');
        let Ok(metadata) = std::fs::metadata(&path) else {
            continue;
        };
        if is_hidden || !metadata.is_file() {
            continue;
        }
        let stamp = (metadata.modified()?, metadata.len());
        let known = before.remove(&path).filter(|(known, _)| *known == stamp);
        let pod = match known {
            Some((_, pod)) => pod,
            None if metadata.len() > MANIFEST_BYTES_MAX => {
                tracing::warn!(path = %path.display(), "static pod manifest is too large; ignoring it");
                None
            }
            None => match foundation::input::read(&path, MANIFEST_BYTES_MAX)
                .map(|bytes| manifest::read(&bytes, node, features))
            {
                Ok(Ok(pod)) => Some(Arc::new(pod)),
                Ok(Err(problem)) => {
                    tracing::warn!(path = %path.display(), %problem, "invalid static pod manifest; ignoring it");
                    None
                }
                Err(error) => {
                    tracing::warn!(path = %path.display(), %error, "failed to read static pod manifest");
                    None
                }
            },
        };
        all.insert(path, (stamp, pod));
    }
    Ok(all)
}
