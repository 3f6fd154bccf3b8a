//! What others made runs and links the pods of this machine. It is remembered, so that `engenho reset` finds them.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use engenho_engine::network::{Foreign, Install, Options};
use engenho_host::paths::Paths;
use engenho_host::runtime::Runtime;
use serde::{Deserialize, Serialize};

/// The parts that are not engenho's own.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ExternalComponents {
    /// Socket of the container runtime.
    pub runtime: Option<PathBuf>,
    /// Folder with the configuration of CNI plugins.
    pub cni: Option<PathBuf>,
}

impl ExternalComponents {
    /// What the settings of a member name.
    pub fn new(runtime: &Runtime, cni: Option<&Path>) -> Self {
        Self {
            runtime: match runtime {
                Runtime::Cri(socket) => Some(socket.clone()),
                Runtime::Embedded | Runtime::None => None,
            },
            cni: cni.map(Path::to_owned),
        }
    }

    /// What the member used when it last ran pods; `None` if it never did.
    pub fn recall(paths: &Paths) -> Result<Option<Self>> {
        let path = &paths.used;
        match std::fs::read(path) {
            Ok(content) => serde_json::from_slice(&content),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| path.display().to_string()),
        }
        .with_context(|| format!("{} is damaged: write {{}} into it to go on without", path.display()))
    }

    /// Writes it down.
    pub fn remember(&self, paths: &Paths) -> Result<()> {
        let content = serde_json::to_vec(self)?;
        revoada_log::write_file(&revoada_log::OsDisk, &paths.used, &content)
            .with_context(|| format!("writing {}", paths.used.display()))
    }

    /// The network of pods that goes with it.
    pub fn network_options(&self, node: &str, paths: &Paths, program: &Path) -> Options {
        let offers_own = self.runtime.is_some() && self.cni.is_none();
        Options {
            node: node.to_owned(),
            state_dir: paths.network(),
            install: offers_own.then(|| Install::containerd(program.to_owned())),
            foreign: self.cni.clone().map(Foreign::new),
            ..Options::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_remembered() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path());
        assert_eq!(ExternalComponents::recall(&paths).unwrap(), None);
        let used = ExternalComponents::new(&Runtime::Cri("/run/c.sock".into()), Some(Path::new("/etc/cni/net.d")));
        used.remember(&paths).unwrap();
        assert_eq!(ExternalComponents::recall(&paths).unwrap(), Some(used));
        std::fs::write(&paths.used, "{").unwrap();
        assert!(format!("{:#}", ExternalComponents::recall(&paths).unwrap_err()).contains("is damaged"));
    }

    #[test]
    fn one_network_has_the_pods() {
        let paths = Paths::new(Path::new("/data"));
        let options = |runtime: &Runtime, cni| {
            ExternalComponents::new(runtime, cni).network_options("a", &paths, Path::new("/engenho"))
        };
        let (cri, net_d) = (Runtime::Cri("/run/c.sock".into()), Some(Path::new("/etc/cni/net.d")));
        let own = options(&Runtime::Embedded, None);
        assert!(own.install.is_none() && own.foreign.is_none());
        let offered = options(&cri, None);
        assert!(offered.install.is_some() && offered.foreign.is_none());
        let foreign = options(&cri, net_d);
        assert!(foreign.install.is_none() && foreign.foreign.is_some());
    }
}
