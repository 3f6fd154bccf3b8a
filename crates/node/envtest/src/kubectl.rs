//! The `kubectl` of the assets folder, which runs the user's own.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use engenho_cli::output::CommandError;
use rustix::fs::Access;

use super::assets::is_script;

/// The hidden subcommand. Its first argument is the kubectl that `engenho envtest` found, or empty.
pub(crate) const COMMAND: &str = "envtest-kubectl";

/// Returns the first kubectl in `PATH`. Assets folders, which users also put there, are skipped.
pub(super) fn find() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let mut candidates = std::env::split_paths(&path).map(|dir| dir.join("kubectl"));
    candidates.find(|candidate| is_kubectl(candidate))
}

fn is_kubectl(path: &Path) -> bool {
    path.is_absolute() && path.is_file() && rustix::fs::access(path, Access::EXEC_OK).is_ok() && !is_script(path)
}

/// Replaces this process with kubectl.
pub(crate) fn main(arguments: &[OsString]) -> ExitCode {
    const HINT: &str = "install kubectl in PATH, or set TEST_ASSET_KUBECTL to its path";
    let recorded = arguments.first().map(PathBuf::from).filter(|path| is_kubectl(path));
    let message = match recorded.or_else(find) {
        Some(path) => {
            let error = Command::new(&path).args(arguments.iter().skip(1)).exec();
            format!("failed to run {}: {error}", path.display())
        }
        None => "this test runs kubectl, which is not in PATH and is not part of engenho".to_owned(),
    };
    super::finish(Err(CommandError::failed(message, HINT)), "kubectl")
}
