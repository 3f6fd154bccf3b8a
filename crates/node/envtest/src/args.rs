//! The arguments of `engenho envtest`.

use std::path::PathBuf;

use clap::Args;
use engenho_cli::output::CommandError;

/// Print a folder for KUBEBUILDER_ASSETS, so that an operator's envtest suites run on engenho
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:\n  \
    export KUBEBUILDER_ASSETS=$(engenho envtest)\n  \
    export KUBEBUILDER_ASSETS=$(engenho envtest 1.34.x)\n\n\
    As with envtest, there is no Node and no controller. When the tests run, ENGENHO_ENVTEST_CONTROLLERS=gc adds\n\
    namespace deletion and garbage collection, and ENGENHO_ENVTEST_CONTROLLERS=all adds every controller and\n\
    ENGENHO_ENVTEST_NODES simulated nodes.")]
pub struct EnvtestArgs {
    /// Kubernetes version, such as 1.34 or 1.34.x, optionally after the word `use` [default: that of a new cluster]
    #[arg(value_name = "VERSION", num_args = 0..=2)]
    words: Vec<String>,

    /// Directory in which to create k8s/VERSION-linux-ARCH, as setup-envtest does [default: a folder in
    /// ~/.cache/engenho/envtest]
    #[arg(long, value_name = "DIR", alias = "dir")]
    pub bin_dir: Option<PathBuf>,

    /// setup-envtest's flag, which the Makefiles of operators pass.
    #[arg(short = 'p', long = "print", hide = true, value_parser = ["path", "env"])]
    pub print: Option<String>,
}

impl EnvtestArgs {
    /// Returns the version that the arguments name, if any.
    pub(crate) fn wanted_version(&self) -> Result<Option<&str>, CommandError> {
        let is_use = self.words.first().is_some_and(|word| word == "use");
        match &self.words[usize::from(is_use)..] {
            [] => Ok(None),
            [version] => Ok(Some(version)),
            [_, other, ..] => Err(CommandError::usage(
                format!("unexpected argument {other:?}"),
                "pass one version, such as 1.34",
            )),
        }
    }
}
