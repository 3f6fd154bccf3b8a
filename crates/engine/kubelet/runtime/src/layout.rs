//! Where the runtime keeps its files.
//!
//! Below `dir`, which outlives the machine's restart:
//!
//! ```text
//! sandboxes/ID/record                    the sandbox, see records.rs
//! sandboxes/ID/{hostname,hosts,resolv.conf}
//! containers/ID/record                   the container
//! containers/ID/exit                     how it ended, written by the shim
//! containers/ID/started                  there once it was started
//! containers/ID/{config.json,launch}     what the shim starts it from
//! containers/ID/{upper,work}             what it has written
//! containers/ID/volumes/N                the image's VOLUMEs
//! ```
//!
//! Below `run_dir`, which need not:
//!
//! ```text
//! boot                                   of which start of the machine these files are
//! sandboxes/ID/shim.sock                 the shim
//! sandboxes/ID/{user,net,ipc,uts,pid}    namespaces
//! sandboxes/ID/{shm,pause}               memory that the containers share; the root of the first process
//! sandboxes/ID/state                     of libcontainer
//! sandboxes/ID/exec/N                    processes that are being started
//! containers/ID/{rootfs,images}          mounts
//! ```

use std::path::{Path, PathBuf};

use crate::protocol::Exit;

/// Paths of everything.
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
            kept: self.sandboxes().join(id),
            run: self.run_dir.join("sandboxes").join(id),
        }
    }

    pub(crate) fn container(&self, id: &str) -> ContainerDirs {
        ContainerDirs {
            kept: self.containers().join(id),
            run: self.run_dir.join("containers").join(id),
        }
    }
}

/// Directories of a sandbox.
#[derive(Debug, Clone)]
pub(crate) struct SandboxDirs {
    pub(crate) kept: PathBuf,
    pub(crate) run: PathBuf,
}

impl SandboxDirs {
    pub(crate) fn record(&self) -> PathBuf {
        self.kept.join("record")
    }

    /// `kind` as the runtime specification names it.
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
    pub(crate) kept: PathBuf,
    pub(crate) run: PathBuf,
}

impl ContainerDirs {
    pub(crate) fn record(&self) -> PathBuf {
        self.kept.join("record")
    }

    pub(crate) fn exit(&self) -> PathBuf {
        self.kept.join("exit")
    }

    /// How the container ended, if it did and the shim saw it.
    pub(crate) fn read_exit(&self) -> Option<Exit> {
        serde_json::from_slice(&std::fs::read(self.exit()).ok()?).ok()
    }

    /// A file that is there once the container was started.
    pub(crate) fn started(&self) -> PathBuf {
        self.kept.join("started")
    }

    pub(crate) fn upper(&self) -> PathBuf {
        self.kept.join("upper")
    }

    pub(crate) fn volumes(&self) -> PathBuf {
        self.kept.join("volumes")
    }

    pub(crate) fn work(&self) -> PathBuf {
        self.kept.join("work")
    }

    pub(crate) fn rootfs(&self) -> PathBuf {
        self.run.join("rootfs")
    }

    pub(crate) fn images(&self) -> PathBuf {
        self.run.join("images")
    }
}

/// Whether a name can be the id of a sandbox or container: 64 hexadecimal digits, as other runtimes have them.
pub(crate) fn is_id(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Names of directories that are ids.
pub(crate) fn ids(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| is_id(name)).collect()
}
