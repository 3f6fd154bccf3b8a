//! Sysctls under `/proc/sys/net` in the calling thread's network namespace. Original values are saved so that a reset
//! can restore them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::error::Error;
use crate::files::{self, Lock};

/// Root of the network sysctls.
const ROOT: &str = "/proc/sys/net";
/// Maximum size of the file of saved values, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A required sysctl value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sysctl {
    /// Path relative to `/proc/sys/net`.
    pub path: String,
    /// Required value.
    pub value: String,
    /// Consequence if the value cannot be set.
    pub otherwise: &'static str,
}

impl Sysctl {
    /// Requires `path` to have `value`.
    pub(crate) fn new(path: impl Into<String>, value: impl ToString, otherwise: &'static str) -> Self {
        Self {
            path: path.into(),
            value: value.to_string(),
            otherwise,
        }
    }
}

/// Reads a sysctl. Returns `None` if it cannot be read.
pub(crate) fn read(path: &str) -> Option<String> {
    let value = fs::read_to_string(Path::new(ROOT).join(path)).ok()?;
    Some(value.trim().to_owned())
}

/// Writes a sysctl without saving its value.
pub(crate) fn write(path: &str, value: &str) -> std::io::Result<()> {
    fs::write(Path::new(ROOT).join(path), value)
}

/// Returns the names of the interfaces that have IPv6 sysctls, except loopback.
pub(crate) fn ipv6_interfaces() -> Vec<String> {
    let entries = fs::read_dir(Path::new(ROOT).join("ipv6/conf")).into_iter().flatten();
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    names
        .filter(|name| !["all", "default", "lo"].contains(&name.as_str()))
        .collect()
}

/// Returns whether this process can write a sysctl, without changing it.
pub(crate) fn is_writable(path: &str) -> bool {
    fs::OpenOptions::new()
        .write(true)
        .open(Path::new(ROOT).join(path))
        .is_ok()
}

/// Returns whether `br_netfilter` passes bridged packets through the IP hooks. The setting applies to all bridges of
/// the host, and Docker and others depend on it, so we adapt to it.
pub(crate) fn are_bridges_filtered() -> bool {
    let is_on = |family: &str| read(&format!("bridge/bridge-nf-call-{family}")).is_some_and(|value| value == "1");
    is_on("iptables") || is_on("ip6tables")
}

/// The values that sysctls had before engenho changed them (`sysctls.json`).
#[derive(Debug, Clone)]
pub(crate) struct SavedSysctls {
    dir: PathBuf,
}

impl SavedSysctls {
    /// Keeps the saved values in `dir`.
    pub(crate) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    /// Sets sysctls and saves their original values, except for the interfaces in `passing`, which engenho creates and
    /// deletes itself. Returns a problem, with its consequence, for each sysctl that cannot be set.
    pub(crate) fn set(&self, settings: &[Sysctl], passing: &[&str]) -> Result<Vec<String>, Error> {
        let differs = |setting: &&Sysctl| read(&setting.path).is_none_or(|value| value != setting.value);
        let needed: Vec<&Sysctl> = settings.iter().filter(differs).collect();
        if needed.is_empty() {
            return Ok(Vec::new());
        }
        files::private_dir(&self.dir)?;
        let _lock = Lock::take(self.dir.join("sysctls.lock"))?;
        let mut before = self.load()?;
        let known = before.len();
        for setting in &needed {
            let passes = passing
                .iter()
                .any(|name| setting.path.split('/').any(|part| part == *name));
            if let Some(value) = read(&setting.path).filter(|_| !passes) {
                before
                    .entry(setting.path.clone())
                    .or_insert((value, setting.value.clone()));
            }
        }
        // Save before changing: after a crash between the two, restoring is a no-op.
        if before.len() > known {
            self.store(&before)?;
        }
        let failed = |setting: &&Sysctl| {
            let path = Path::new(ROOT).join(&setting.path);
            let error = fs::write(&path, &setting.value).err()?;
            Some(format!(
                "failed to set {} to {}: {error}; {}",
                path.display(),
                setting.value,
                setting.otherwise
            ))
        };
        Ok(needed.iter().filter_map(failed).collect())
    }

    /// Restores the original values, except those changed since by another program and those that `keep` accepts.
    pub(crate) fn restore(&self, keep: impl Fn(&str) -> bool) -> Result<(), Error> {
        for (path, (value, ours)) in self.load()? {
            if !keep(&path) && read(&path).is_some_and(|now| now == ours) {
                let path = Path::new(ROOT).join(path);
                fs::write(&path, value).map_err(Error::file(&path))?;
            }
        }
        files::remove(&self.file())
    }

    /// Restores the `bridge-nf-call` settings, which release 0.1 disabled.
    pub(crate) fn restore_bridges(&self) -> Result<(), Error> {
        let (bridges, rest): (BTreeMap<_, _>, _) = self
            .load()?
            .into_iter()
            .partition(|(path, _)| path.starts_with("bridge/"));
        for (path, (value, _)) in &bridges {
            // The `br_netfilter` module may have been unloaded.
            let _ = write(path, value);
        }
        if bridges.is_empty() { Ok(()) } else { self.store(&rest) }
    }

    fn file(&self) -> PathBuf {
        self.dir.join("sysctls.json")
    }

    fn load(&self) -> Result<BTreeMap<String, (String, String)>, Error> {
        let Some(content) = files::read(&self.file(), FILE_BYTES_MAX)? else {
            return Ok(BTreeMap::new());
        };
        serde_json::from_slice(&content).map_err(|error| Error::Content {
            path: self.file(),
            why: format!("{error}. The file only holds the sysctl values that a reset restores, and can be removed"),
        })
    }

    fn store(&self, before: &BTreeMap<String, (String, String)>) -> Result<(), Error> {
        let content = serde_json::to_vec(before).map_err(|error| Error::Content {
            path: self.file(),
            why: error.to_string(),
        })?;
        files::replace(&self.file(), &content)
    }
}
