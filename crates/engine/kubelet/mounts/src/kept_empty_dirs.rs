//! The emptyDirs of pods that were deleted while their node was failing. They are kept for a day.
//!
//! The age is the time for which the kubelet has run since. No wall clock is read, so none can shorten it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use foundation::disposal::{self, Consent, Copies, Custody, Verdict};
use foundation::ordered::Order;
use foundation::versioned::Format;
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

use crate::layout::{EMPTY_DIR, Layout, is_component};
use crate::tree::remove_tree;
use crate::{VolumeError, mountinfo, mounting, pods};

const FORMAT: Format = Format { version: 1 };
/// The file with the [`Age`], beside the volumes. A volume's name cannot start with a dot.
const AGE: &str = ".age.json";
/// Only root enters, because the volumes are open to all.
const MODE: u32 = 0o700;
/// The part of a pod's name that fits into a file name, beside its namespace and UID.
const NAME_CHARS_MAX: usize = 128;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Age {
    kept_seconds: u64,
}

/// The kept emptyDirs of one pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptEmptyDirs {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The directory with one subdirectory for each volume.
    pub path: PathBuf,
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths = Vec::from_iter(entries.map(|entry| entry.path()));
    paths.order();
    paths
}

/// Moves a stopped pod's emptyDirs aside, unless those on disk are empty. Returns their new directory.
pub(crate) fn keep(layout: &Layout, pod: &Pod) -> Result<Option<PathBuf>, VolumeError> {
    let uid = pods::uid(pod);
    let name = format!("{}_{:.NAME_CHARS_MAX$}_{uid}", pods::namespace(pod), pods::name(pod));
    if !is_component(uid) || !is_component(&name) {
        return Ok(None);
    }
    let source = layout.pod(uid).volumes().join(EMPTY_DIR);
    for mount in mountinfo::below(&mountinfo::read()?, &source) {
        mounting::unmount_path(&mount.point)?;
    }
    let has_files = |volume: &PathBuf| fs::read_dir(volume).is_ok_and(|mut files| files.next().is_some());
    if !entries(&source).iter().any(has_files) {
        return Ok(None);
    }
    let parent = layout.kept_empty_dirs();
    mounting::make_dir(&parent, MODE)?;
    let mut target = parent.join(&name);
    // A restored cluster can run the same pod again.
    for number in 2.. {
        if !target.exists() {
            break;
        }
        target = parent.join(format!("{name}.{number}"));
    }
    foundation::file::rename(&source, &target).map_err(VolumeError::io("move", &source))?;
    Ok(Some(target))
}

pub(crate) fn list(layout: &Layout) -> Vec<KeptEmptyDirs> {
    let parse = |path: PathBuf| {
        let (namespace, rest) = path.file_name()?.to_str()?.split_once('_')?;
        Some(KeptEmptyDirs {
            namespace: namespace.to_owned(),
            pod: rest.split_once('_')?.0.to_owned(),
            path: path.clone(),
        })
    };
    Vec::from_iter(entries(&layout.kept_empty_dirs()).into_iter().filter_map(parse))
}

/// Adds `elapsed` to the age of all kept directories, and removes those whose day is over.
pub(crate) fn expire(layout: &Layout, elapsed: Duration) {
    for kept in list(layout) {
        if let Err(error) = expire_one(&kept.path, elapsed) {
            tracing::warn!(path = %kept.path.display(), %error, "failed to expire kept emptyDirs");
        }
    }
}

fn expire_one(path: &Path, elapsed: Duration) -> Result<(), VolumeError> {
    let file = path.join(AGE);
    // The directory of a missing or damaged file may have been kept only now.
    let known: Option<Age> = FORMAT.read(&file).ok().flatten();
    let kept_seconds = known.map_or(0, |age| age.kept_seconds.saturating_add(elapsed.as_secs()));
    let custody = Custody::Kept(Duration::from_secs(kept_seconds));
    if disposal::decide(Copies::Last, custody, Consent::Implied) == Verdict::Destroy {
        tracing::info!(path = %path.display(), "removing emptyDirs that were kept for a day");
        return remove_tree(path);
    }
    Ok(FORMAT.write(&file, &Age { kept_seconds })?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn files_are_kept_until_the_kubelet_has_run_for_a_day() {
        let home = tempfile::tempdir().unwrap();
        let layout = Layout::new(home.path().to_owned());
        let pod = serde_json::json!({"metadata": {"namespace": "film", "name": "render", "uid": "u1"}});
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let volume = layout.pod("u1").volume(EMPTY_DIR, "work");
        fs::create_dir_all(&volume).unwrap();
        assert_eq!(keep(&layout, &pod).unwrap(), None, "nothing to keep");
        fs::write(volume.join("frame"), "done").unwrap();
        let path = keep(&layout, &pod).unwrap().unwrap();
        assert_eq!(keep(&layout, &pod).unwrap(), None, "already kept");
        let expected = KeptEmptyDirs {
            namespace: "film".into(),
            pod: "render".into(),
            path: path.clone(),
        };
        assert_eq!(list(&layout), [expected]);

        // The first interval began before the directory was kept.
        expire(&layout, 48 * HOUR);
        expire(&layout, 23 * HOUR);
        assert!(path.join("work/frame").exists());
        expire(&layout, HOUR);
        assert!(list(&layout).is_empty());
    }

    #[test]
    fn stored_age_is_read_and_a_damaged_one_starts_again() {
        for (stored, is_kept) in [(r#"{"version":1,"keptSeconds":86000}"#, false), ("{\"kept", true)] {
            let home = tempfile::tempdir().unwrap();
            let path = home.path().join("kept");
            fs::create_dir(&path).unwrap();
            fs::write(path.join(AGE), stored).unwrap();
            expire_one(&path, HOUR).unwrap();
            assert_eq!(path.exists(), is_kept, "{stored}");
        }
    }
}
