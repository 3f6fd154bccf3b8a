//! On-disk layout of the runtime's state.
//!
//! Under `dir`, which persists across reboots:
//!
//! ```text
//! sandboxes/ID/record                    sandbox record, see records.rs
//! sandboxes/ID/{hostname,hosts,resolv.conf}
//! containers/ID/record                   container record
//! containers/ID/exit                     exit status, written by the shim, or by the runtime in its place
//! containers/ID/started                  marker: the container was started
//! containers/ID/{config.json,launch}     links to those files under `run_dir`
//! containers/ID/{upper,work}             overlayfs writable layer
//! containers/ID/volumes/N                the image's VOLUMEs
//! engenho-trial/                         the trial container, while it runs; also in `run_dir` and the image store
//! compiled/                              cache of compiled guest programs
//! ```
//!
//! Under `run_dir`, which need not persist:
//!
//! ```text
//! boot                                   boot ID that these files belong to
//! sandboxes/ID/shim.sock                 shim socket
//! sandboxes/ID/{user,net,ipc,uts,pid}    bind-mounted namespaces
//! sandboxes/ID/{shm,pause}               the pod's /dev/shm; rootfs of the pause process
//! sandboxes/ID/state                     libcontainer state
//! sandboxes/ID/exec/N                    exec processes that are starting
//! containers/ID/{config.json,launch}     OCI bundle and launcher parameters
//! containers/ID/{rootfs,images}          rootfs and image volume mounts
//! ```

use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use foundation::input;

use crate::protocol::Exit;

/// Root directories of the runtime's state.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    pub(crate) dir: PathBuf,
    pub(crate) run_dir: PathBuf,
}

impl Layout {
    pub(crate) fn sandboxes(&self) -> PathBuf {
        self.dir.join("sandboxes")
    }

    pub(crate) fn containers(&self) -> PathBuf {
        self.dir.join("containers")
    }

    pub(crate) fn boot(&self) -> PathBuf {
        self.run_dir.join("boot")
    }

    pub(crate) fn sandbox(&self, id: &str) -> SandboxDirs {
        SandboxDirs {
            persistent: self.sandboxes().join(id),
            run: self.run_dir.join("sandboxes").join(id),
        }
    }

    pub(crate) fn container(&self, id: &str) -> ContainerDirs {
        ContainerDirs {
            persistent: self.containers().join(id),
            run: self.run_dir.join("containers").join(id),
        }
    }
}

/// Directories of a sandbox.
#[derive(Debug, Clone)]
pub(crate) struct SandboxDirs {
    pub(crate) persistent: PathBuf,
    pub(crate) run: PathBuf,
}

impl SandboxDirs {
    pub(crate) fn record(&self) -> PathBuf {
        self.persistent.join("record")
    }

    /// Returns the path of a namespace file. `kind` is the OCI namespace type.
    pub(crate) fn namespace(&self, kind: &str) -> PathBuf {
        self.run.join(match kind {
            "network" => "net",
            other => other,
        })
    }

    pub(crate) fn shm(&self) -> PathBuf {
        self.run.join("shm")
    }

    pub(crate) fn pause(&self) -> PathBuf {
        self.run.join("pause")
    }

    pub(crate) fn state(&self) -> PathBuf {
        self.run.join("state")
    }

    pub(crate) fn exec(&self) -> PathBuf {
        self.run.join("exec")
    }
}

/// Directories of a container.
#[derive(Debug, Clone)]
pub(crate) struct ContainerDirs {
    pub(crate) persistent: PathBuf,
    pub(crate) run: PathBuf,
}

impl ContainerDirs {
    pub(crate) fn record(&self) -> PathBuf {
        self.persistent.join("record")
    }

    pub(crate) fn exit(&self) -> PathBuf {
        self.persistent.join("exit")
    }

    /// Returns the exit status, if the shim recorded one.
    pub(crate) fn read_exit(&self) -> Option<Exit> {
        serde_json::from_slice(&input::read(self.exit(), input::FILE_BYTES_MAX).ok()?).ok()
    }

    /// Returns the path of the marker file that is created when the container starts.
    pub(crate) fn started(&self) -> PathBuf {
        self.persistent.join("started")
    }

    /// Returns the time of the start marker in nanoseconds since the Unix epoch.
    pub(crate) fn started_at(&self) -> Option<i64> {
        let modified = std::fs::metadata(self.started()).ok()?.modified().ok()?;
        i64::try_from(modified.duration_since(UNIX_EPOCH).ok()?.as_nanos()).ok()
    }

    /// Returns the recorded exit status. If there is none, records `assumed`, so that it is the same after a restart.
    pub(crate) fn exit_or_record(&self, assumed: Exit) -> Exit {
        self.read_exit().unwrap_or_else(|| {
            if let Err(error) = crate::records::replace(&self.exit(), crate::protocol::line(&assumed)) {
                tracing::warn!(dir = %self.persistent.display(), %error, "failed to write container exit status");
            }
            assumed
        })
    }

    pub(crate) fn upper(&self) -> PathBuf {
        self.persistent.join("upper")
    }

    pub(crate) fn volumes(&self) -> PathBuf {
        self.persistent.join("volumes")
    }

    pub(crate) fn work(&self) -> PathBuf {
        self.persistent.join("work")
    }

    pub(crate) fn rootfs(&self) -> PathBuf {
        self.run.join("rootfs")
    }

    pub(crate) fn images(&self) -> PathBuf {
        self.run.join("images")
    }
}

/// Returns whether `name` is a sandbox or container ID: 64 hexadecimal digits, as in other runtimes.
pub(crate) fn is_id(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Lists the entries of `dir` whose names are IDs.
pub(crate) fn ids(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| is_id(name)).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn lost_container_keeps_its_times() {
        let dir = tempfile::tempdir().expect("a directory");
        let dirs = ContainerDirs {
            persistent: dir.path().to_owned(),
            run: PathBuf::new(),
        };
        let marker = std::fs::File::create(dirs.started()).expect("a marker");
        marker
            .set_modified(UNIX_EPOCH + Duration::from_secs(5))
            .expect("a time");
        assert_eq!(dirs.started_at(), Some(5_000_000_000));
        for finished_at in [7, 8] {
            let assumed = Exit {
                finished_at,
                ..Exit::default()
            };
            assert_eq!(dirs.exit_or_record(assumed).finished_at, 7);
        }
    }
}
