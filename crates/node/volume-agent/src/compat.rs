//! Deprecated items of earlier releases.
#![allow(deprecated)]

use std::path::PathBuf;
use std::sync::Arc;

use engenho_host::warnings::Warnings;

use crate::{AgentSetup, Directories, Host};

/// The agent's dependencies. [`AgentSetup`] describes the fields.
#[deprecated(since = "0.3.0", note = "use `AgentSetup`")]
#[allow(missing_docs)]
pub struct Options {
    pub node: String,
    pub client: kube::Client,
    pub data_path: engenho_datapath::Client,
    pub directories: Directories,
    pub port: u16,
    pub kubelet_dir: PathBuf,
    pub host: Arc<dyn Host>,
    pub warnings: Arc<Warnings>,
}

impl From<Options> for AgentSetup {
    fn from(old: Options) -> Self {
        Self {
            data_path: old.data_path,
            port: old.port,
            warnings: old.warnings,
            ..Self::new(old.client, old.node, old.directories, old.kubelet_dir, old.host)
        }
    }
}
