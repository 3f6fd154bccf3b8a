//! Settings of the kernel under `/proc/sys/net`, in the network namespace of the calling thread. What they were before is
//! remembered, so that they can be put back.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::error::Error;
use crate::files::{self, Lock};

/// Where the kernel has them.
const ROOT: &str = "/proc/sys/net";
/// Largest file of what was before, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A setting that is needed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Setting {
    /// Its path below `/proc/sys/net`.
    pub path: String,
    /// What it has to be.
    pub value: String,
    /// What does not work otherwise.
    pub otherwise: &'static str,
}

impl Setting {
    /// The setting `path` as it has to be.
    pub fn new(path: impl Into<String>, value: impl ToString, otherwise: &'static str) -> Self {
        Self {
            path: path.into(),
            value: value.to_string(),
            otherwise,
        }
    }
}

/// The value of a setting, if there is such a one.
pub(crate) fn read(path: &str) -> Option<String> {
    let value = fs::read_to_string(Path::new(ROOT).join(path)).ok()?;
    Some(value.trim().to_owned())
}

/// Whether a setting can be changed by this process. Nothing is.
pub(crate) fn is_writable(path: &str) -> bool {
    fs::OpenOptions::new()
        .write(true)
        .open(Path::new(ROOT).join(path))
        .is_ok()
}

/// Returns whether `br_netfilter` passes bridged packets through the IP hooks. It is a setting of all bridges of the host,
/// which Docker and others depend on, so we adapt to it.
pub(crate) fn are_bridges_filtered() -> bool {
    let is_on = |family: &str| read(&format!("bridge/bridge-nf-call-{family}")).is_some_and(|value| value == "1");
    is_on("iptables") || is_on("ip6tables")
}

/// What settings were before this program changed them.
#[derive(Debug, Clone)]
pub(crate) struct Before {
    dir: PathBuf,
}

impl Before {
    /// Remembered in `dir`.
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    /// Makes settings what they have to be. Those of an interface that comes and goes with this program (`passing`) need
    /// not be remembered. Returns what cannot be set, each with what does not work.
    pub fn set(&self, settings: &[Setting], passing: &[&str]) -> Result<Vec<String>, Error> {
        let differs = |setting: &&Setting| read(&setting.path).is_none_or(|value| value != setting.value);
        let needed: Vec<&Setting> = settings.iter().filter(differs).collect();
        if needed.is_empty() {
            return Ok(Vec::new());
        }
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
        // First what was, then the change: who is interrupted between the two puts back what is there.
        if before.len() > known {
            self.store(&before)?;
        }
        let failed = |setting: &&Setting| {
            let path = Path::new(ROOT).join(&setting.path);
            let error = fs::write(&path, &setting.value).err()?;
            Some(format!(
                "{} cannot be set to {}: {error}; {}",
                path.display(),
                setting.value,
                setting.otherwise
            ))
        };
        Ok(needed.iter().filter_map(failed).collect())
    }

    /// Puts back what was before, where nobody has changed it since. `keep` says which stay as they are.
    pub fn restore(&self, keep: impl Fn(&str) -> bool) -> Result<(), Error> {
        for (path, (value, ours)) in self.load()? {
            if !keep(&path) && read(&path).is_some_and(|now| now == ours) {
                let path = Path::new(ROOT).join(path);
                fs::write(&path, value).map_err(Error::file(&path))?;
            }
        }
        files::remove(&self.file())
    }

    /// Puts back the `bridge-nf-call` settings, which release 0.1 switched off.
    pub fn restore_bridges(&self) -> Result<(), Error> {
        let (bridges, rest): (BTreeMap<_, _>, _) = self
            .load()?
            .into_iter()
            .partition(|(path, _)| path.starts_with("bridge/"));
        for (path, (value, _)) in &bridges {
            // The module may be gone.
            let _ = fs::write(Path::new(ROOT).join(path), value);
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
            why: format!("{error}. It only says what to put back at a reset, and can be removed"),
        })
    }

    fn store(&self, before: &BTreeMap<String, (String, String)>) -> Result<(), Error> {
        let content = serde_json::to_vec(before).map_err(|error| Error::Content {
            path: self.file(),
            why: error.to_string(),
        })?;
        files::replace(&self.file(), &content, 0o600)
    }
}
