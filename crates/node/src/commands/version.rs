//! `engenho version`.

use clap::Args;
use serde_json::json;

use super::{Invocation, Profile, Run, Scope, print_json};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, print};

/// Print the engenho and Kubernetes versions
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  engenho version -o json")]
pub struct VersionArgs {
    #[command(flatten)]
    pub output: OutputFlag,
}

impl Run for VersionArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Offline)
    }

    fn run(self, _: &Invocation) -> Result<(), CommandError> {
        version(&self)
    }
}

fn version(args: &VersionArgs) -> Result<(), CommandError> {
    let release = engenho_upgrade::Release::own(crate::run::COMMIT);
    match args.output.output {
        Output::Json => {
            let mut version = json!(release);
            version["runtimeHandlers"] = engenho_runtime::guest::handlers().collect();
            let served = engenho_features::KubernetesVersion::SERVED.iter();
            version["kubernetesVersions"] = served.map(ToString::to_string).collect();
            print_json(&version)
        }
        _ => print(&format!(
            "engenho {} (Kubernetes {}), commit {:.7}, format {}, serves Kubernetes {}",
            release.version,
            release.kubernetes,
            release.commit,
            release.format_levels,
            engenho_member::settings::served_versions()
        )),
    }
}
