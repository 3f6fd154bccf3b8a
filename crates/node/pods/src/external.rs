//! Record of the external container runtime and CNI plugins in use, so that `engenho reset` can clean up through them.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use engenho_cni::{CNI_CHAINED, CniInstall, ExternalCni, Options};
use engenho_host::runtime::Runtime;
use foundation::file;
use foundation::input;
use foundation::paths::Paths;
use serde::{Deserialize, Serialize};

/// The components that are not built into engenho.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ExternalComponents {
    /// Socket of the CRI runtime.
    pub runtime: Option<PathBuf>,
    /// Configuration directory of the CNI plugins, or [`CNI_CHAINED`].
    pub cni: Option<PathBuf>,
}

impl ExternalComponents {
    /// Returns the external components that `--runtime` and `--cni` select.
    pub(crate) fn new(runtime: &Runtime, cni: Option<&Path>) -> Self {
        Self {
            runtime: match runtime {
                Runtime::Cri(socket) => Some(socket.clone()),
                Runtime::Embedded | Runtime::None => None,
            },
            cni: cni.map(Path::to_owned),
        }
    }

    /// Loads the record of the member's last run with pods, or returns `None` if it never ran pods.
    pub(crate) fn load(paths: &Paths) -> Result<Option<Self>> {
        let path = &paths.external_components;
        match input::read(path, input::FILE_BYTES_MAX) {
            Ok(content) => serde_json::from_slice(&content),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("failed to read {}", path.display())),
        }
        .with_context(|| {
            format!(
                "{} is damaged: set its content to {{}} to continue without cleaning up an external runtime or CNI \
                 plugins",
                path.display()
            )
        })
    }

    /// Saves the record.
    pub(crate) fn save(&self, paths: &Paths) -> Result<()> {
        let content = serde_json::to_vec(self)?;
        // The temporary file of earlier releases.
        let _ = std::fs::remove_file(paths.external_components.with_extension("tmp"));
        file::replace(&paths.external_components, content, file::PRIVATE)
            .with_context(|| format!("failed to write {}", paths.external_components.display()))
    }

    /// Returns true if pods reach the built-in network through other CNI plugins.
    pub(crate) fn is_chained(&self) -> bool {
        self.cni.as_deref() == Some(Path::new(CNI_CHAINED))
    }

    /// Returns the pod network options for these components.
    pub(crate) fn network_options(&self, node: &str, paths: &Paths, program: &Path) -> Options {
        let offers_own = self.is_chained() || (self.runtime.is_some() && self.cni.is_none());
        Options {
            node: node.to_owned(),
            state_dir: paths.network(),
            settings_copy: Some(paths.external_components.with_file_name("pod-network.json")),
            install: offers_own.then(|| CniInstall::containerd(program.to_owned())),
            foreign: self.cni.clone().filter(|_| !offers_own).map(ExternalCni::new),
            ..Options::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_is_saved_and_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path());
        assert_eq!(ExternalComponents::load(&paths).unwrap(), None);
        let used = ExternalComponents::new(&Runtime::Cri("/run/c.sock".into()), Some(Path::new("/etc/cni/net.d")));
        used.save(&paths).unwrap();
        assert_eq!(ExternalComponents::load(&paths).unwrap(), Some(used));
        std::fs::write(&paths.external_components, "{").unwrap();
        assert!(format!("{:#}", ExternalComponents::load(&paths).unwrap_err()).contains("is damaged"));
    }

    #[test]
    fn runtime_and_cni_flags_select_exactly_one_network() {
        let paths = Paths::new(Path::new("/data"));
        let options = |runtime: &Runtime, cni| {
            ExternalComponents::new(runtime, cni).network_options("a", &paths, Path::new("/engenho"))
        };
        let (cri, net_d) = (Runtime::Cri("/run/c.sock".into()), Some(Path::new("/etc/cni/net.d")));
        let own = options(&Runtime::Embedded, None);
        assert!(own.install.is_none() && own.foreign.is_none());
        let offered = options(&cri, None);
        assert!(offered.install.is_some() && offered.foreign.is_none());
        assert_eq!(options(&Runtime::Embedded, Some(Path::new(CNI_CHAINED))), offered);
        let foreign = options(&cri, net_d);
        assert!(foreign.install.is_none() && foreign.foreign.is_some());
    }
}
