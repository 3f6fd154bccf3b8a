//! The last logs of failed and deleted pods, which the node keeps for a day within a budget.
//!
//! Each pod has one file, which is named after its UID. The first line is a [`KeptPod`] as JSON, and the rest is the log.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use foundation::ordered::Order;
use foundation::versioned::Format;
use foundation::{file, input};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use super::tail;

const FORMAT: Format = Format { version: 1 };
const KEPT_MS: u64 = 24 * 3_600_000;
/// Maximum size of the log of one run of a container.
const RUN_BYTES_MAX: usize = 256 * 1024;
/// Maximum size of a pod's log. Its runs have equal shares.
const POD_BYTES_MAX: usize = 512 * 1024;
const NODE_BYTES_MAX: u64 = 64 * input::MIB;
/// The least that a file counts for, which bounds the number of files.
const CHARGE_BYTES_MIN: u64 = 16 * input::KIB;
const HEADER_BYTES_MAX: u64 = 4 * input::KIB;

/// One run of a container.
pub(crate) struct Run {
    pub container: String,
    pub restart_count: u32,
    pub exit_code: i32,
    pub reason: String,
    pub log: PathBuf,
}

/// Returns the end of the logs of a pod's runs, of which a container's newest comes first. An earlier run is included
/// only if it failed. Several runs get a heading each. Blocks.
pub(crate) fn collect(runs: &[Run]) -> String {
    let is_newest = |index: usize| {
        runs[..index]
            .iter()
            .all(|newer| newer.container != runs[index].container)
    };
    let wanted = (0..runs.len()).filter(|index| is_newest(*index) || runs[*index].exit_code != 0);
    let wanted = Vec::from_iter(wanted.rev().map(|index| &runs[index]));
    let share = RUN_BYTES_MAX.min(POD_BYTES_MAX / wanted.len().max(1));
    let mut log = String::new();
    for run in &wanted {
        // The CRI prefixes take about as much as the text of short lines.
        let text = tail::decode(&tail::read_across_rotation(&run.log, 2 * share), usize::MAX, share);
        if wanted.len() > 1 && !text.is_empty() {
            let gap = if log.is_empty() { "" } else { "\n" };
            log += &format!(
                "{gap}==> container {}, restart {}: exit code {} ({:.64}) <==\n",
                run.container, run.restart_count, run.exit_code, run.reason
            );
        }
        log += &text;
    }
    log
}

/// A pod whose last log is kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct KeptPod {
    pub namespace: String,
    /// Tells the namespace from a later one of its name. Without it, the log belongs to none of them.
    pub namespace_uid: Option<String>,
    pub name: String,
    pub uid: String,
    pub kept_ms: u64,
}

impl KeptPod {
    fn is_expired(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.kept_ms) >= KEPT_MS
    }
}

/// The kept pods with the size of their files, oldest first.
type Index = Vec<(KeptPod, u64)>;

/// The store of last logs. All methods block.
pub(crate) struct LastLogs {
    dir: PathBuf,
    /// `None` until the first use.
    index: Mutex<Option<Index>>,
}

impl LastLogs {
    pub(crate) fn new(dir: PathBuf) -> Self {
        let index = Mutex::default();
        Self { dir, index }
    }

    /// Stores a pod's log in the place of its earlier one, and removes others to stay within the budget.
    pub(crate) fn keep(&self, mut pod: KeptPod, log: &str) -> io::Result<()> {
        let mut index = self.index();
        let earlier = index.iter().find(|(kept, _)| kept.uid == pod.uid);
        pod.namespace_uid = pod.namespace_uid.or_else(|| earlier?.0.namespace_uid.clone());
        let content = [&FORMAT.encode(&pod)?, b"\n".as_slice(), log.as_bytes()].concat();
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        file::replace_volatile(&self.path(&pod), &content, file::PRIVATE)?;
        index.retain(|(kept, _)| kept.uid != pod.uid);
        index.push((pod, content.len() as u64));
        while let Some(position) = surplus(&index) {
            remove(&self.path(&index.remove(position).0));
        }
        Ok(())
    }

    /// Returns the kept pods of a namespace, newest first. Without a UID, those of all namespaces that had the name.
    pub(crate) fn list(&self, namespace: &str, namespace_uid: Option<&str>, now_ms: u64) -> Vec<KeptPod> {
        let is_wanted = |pod: &&KeptPod| {
            let is_own = namespace_uid.is_none() || pod.namespace_uid.as_deref() == namespace_uid;
            pod.namespace == namespace && is_own && !pod.is_expired(now_ms)
        };
        Vec::from_iter(self.index().iter().rev().map(|(pod, _)| pod).filter(is_wanted).cloned())
    }

    pub(crate) fn read(&self, pod: &KeptPod) -> io::Result<String> {
        let content = input::read(self.path(pod), NODE_BYTES_MAX)?;
        let log = content.splitn(2, |byte| *byte == b'\n').nth(1).unwrap_or_default();
        Ok(String::from_utf8_lossy(log).into_owned())
    }

    /// Removes the logs whose day is over.
    pub(crate) fn expire(&self, now_ms: u64) {
        for (pod, _) in self.index().extract_if(.., |(pod, _)| pod.is_expired(now_ms)) {
            remove(&self.path(&pod));
        }
    }

    pub(crate) fn clear(&self) {
        for (pod, _) in self.index().drain(..) {
            remove(&self.path(&pod));
        }
    }

    /// The UID of a static pod is any text from its manifest.
    fn path(&self, pod: &KeptPod) -> PathBuf {
        let name: String = form_urlencoded::byte_serialize(pod.uid.as_bytes()).collect();
        self.dir.join(name + ".log")
    }

    /// Locks the index. The first call reads it, and removes files that a crash has left incomplete.
    fn index(&self) -> MappedMutexGuard<'_, Index> {
        let load = || {
            let mut index = Index::new();
            for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
                match read_header(&entry.path()) {
                    Some(kept) if self.path(&kept.0) == entry.path() => index.push(kept),
                    _ => remove(&entry.path()),
                }
            }
            index.order_by_key(|(pod, _)| pod.kept_ms);
            index
        };
        MutexGuard::map(self.index.lock(), |index| index.get_or_insert_with(load))
    }
}

fn read_header(path: &Path) -> Option<(KeptPod, u64)> {
    let file = File::open(path).ok()?;
    let bytes = file.metadata().ok()?.len();
    let mut line = Vec::new();
    let mut reader = BufReader::new(file.take(HEADER_BYTES_MAX));
    reader.read_until(b'\n', &mut line).ok()?;
    Some((FORMAT.decode(path, &line).ok()?, bytes))
}

fn remove(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        tracing::debug!(path = %path.display(), %error, "failed to remove a last log");
    }
}

/// Returns the log to remove if the budget is exceeded: the oldest of the namespace that takes the most.
fn surplus(index: &Index) -> Option<usize> {
    let mut charges = BTreeMap::<&str, u64>::new();
    for (pod, bytes) in index {
        *charges.entry(&pod.namespace).or_default() += CHARGE_BYTES_MIN.max(*bytes);
    }
    let largest = *charges.values().max()?;
    let oldest = index.iter().position(|(pod, _)| charges[&*pod.namespace] == largest);
    oldest.filter(|_| charges.values().sum::<u64>() > NODE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(namespace: &str, name: &str, kept_ms: u64) -> KeptPod {
        KeptPod {
            namespace: namespace.to_owned(),
            namespace_uid: Some("first".to_owned()),
            name: name.to_owned(),
            uid: format!("../{namespace}-{name}"),
            kept_ms,
        }
    }

    fn files(dir: &Path) -> usize {
        fs::read_dir(dir).unwrap().count()
    }

    #[test]
    fn log_of_version_1_is_read_by_its_own_namespace_for_a_day() {
        let dir = tempfile::tempdir().unwrap();
        let header = r#"{"version":1,"namespace":"a","namespaceUid":"first","name":"web","uid":"u","keptMs":5}"#;
        FORMAT.assert_fixture::<KeptPod>(header);
        fs::write(dir.path().join("u.log"), format!("{header}\none\ntwo\n")).unwrap();
        fs::write(dir.path().join("torn.log"), &header[..20]).unwrap();
        let logs = LastLogs::new(dir.path().to_owned());
        let found = logs.list("a", Some("first"), KEPT_MS);
        assert_eq!(logs.read(&found[0]).unwrap(), "one\ntwo\n");
        assert_eq!(logs.list("a", None, 5), found);
        assert_eq!(logs.list("a", Some("heir"), 5), []);
        assert_eq!(logs.list("b", None, 5), []);
        assert_eq!(logs.list("a", None, KEPT_MS + 5), []);
        logs.expire(KEPT_MS);
        assert_eq!(files(dir.path()), 1);
        logs.expire(KEPT_MS + 5);
        assert_eq!(files(dir.path()), 0);
    }

    #[test]
    fn log_without_a_namespace_uid_belongs_to_no_namespace() {
        let dir = tempfile::tempdir().unwrap();
        let logs = LastLogs::new(dir.path().join("new"));
        let unowned = |name| KeptPod {
            namespace_uid: None,
            ..pod("a", name, 2)
        };
        logs.keep(pod("a", "failed", 1), "x").unwrap();
        logs.keep(unowned("failed"), "y").unwrap();
        logs.keep(unowned("orphan"), "z").unwrap();
        assert_eq!(logs.list("a", Some("first"), 2), [pod("a", "failed", 2)]);
        assert_eq!(logs.list("a", None, 2).len(), 2);
        logs.clear();
        assert_eq!(files(&dir.path().join("new")), 0);
    }

    #[test]
    fn busy_namespace_displaces_only_its_own_logs() {
        let dir = tempfile::tempdir().unwrap();
        let logs = LastLogs::new(dir.path().to_owned());
        logs.keep(pod("quiet", "web", 0), "x").unwrap();
        let large = "x".repeat(POD_BYTES_MAX);
        for number in 1..=140 {
            logs.keep(pod("busy", &number.to_string(), number), &large).unwrap();
        }
        let logs = LastLogs::new(dir.path().to_owned());
        assert_eq!(logs.list("quiet", None, 0).len(), 1);
        let busy = logs.list("busy", None, 0);
        assert_eq!((busy.len(), &*busy[0].name, files(dir.path())), (127, "140", 128));
    }

    #[test]
    fn newest_and_failed_runs_are_collected_within_their_share() {
        let dir = tempfile::tempdir().unwrap();
        let run = |container: &str, restart_count, exit_code, text: &str| {
            let log = dir.path().join(format!("{container}{restart_count}.log"));
            fs::write(
                &log,
                format!("T stdout F {text}\n").repeat(1 + 9999 * usize::from(text.len() > 50)),
            )
            .unwrap();
            Run {
                container: container.to_owned(),
                restart_count,
                exit_code,
                reason: "Why".to_owned(),
                log,
            }
        };
        fs::write(dir.path().join("a2.log.20250102-030405"), "T stdout F rotated\n").unwrap();
        assert_eq!(
            collect(&[run("a", 2, 0, "new"), run("a", 1, 0, "old")]),
            "rotated\nnew\n"
        );
        assert_eq!(
            collect(&[run("b", 1, 0, "new"), run("b", 0, 3, "crash")]),
            "==> container b, restart 0: exit code 3 (Why) <==\ncrash\n\n\
             ==> container b, restart 1: exit code 0 (Why) <==\nnew\n"
        );
        let loud = ["c", "d", "e"].map(|name| run(name, 0, 1, &"x".repeat(99)));
        assert_eq!(collect(&loud[..1]).len(), RUN_BYTES_MAX);
        assert_eq!(collect(&loud).len() / 1024, POD_BYTES_MAX / 1024);
    }
}
