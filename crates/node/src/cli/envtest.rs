//! Arguments of `engenho envtest`.

use std::path::PathBuf;

use clap::Args;

use crate::output::CommandError;

/// Arguments of `envtest`.
#[derive(Debug, Clone, Args)]
pub struct EnvtestArgs {
    /// Kubernetes version, such as 1.34 or 1.34.x, optionally after the word `use` [default: that of a new cluster]
    #[arg(value_name = "VERSION", num_args = 0..=2)]
    words: Vec<String>,

    /// Directory to create the folder in [default: ~/.cache/engenho/envtest]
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
