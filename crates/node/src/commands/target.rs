//! The choice between the local member and a cluster in a kubeconfig.

use engenho_admin::Target;
use engenho_cli::kubeconfig::default_context;
use engenho_client::KubeContext;

use super::Scope;
use crate::cli::{Cli, Origin};
use crate::commands::Run;
use crate::output::CommandError;

/// Returns the target of a command. One that acts on this machine refuses a kubeconfig, which suggests otherwise.
pub(crate) fn of(cli: &Cli) -> Result<Target, CommandError> {
    let scope = cli.command.profile().scope;
    let is_flag = |key| cli.effective.origin(key) == Origin::Flag;
    let context = match (cli.common.kubeconfig.clone(), cli.common.context.clone()) {
        _ if matches!(scope, Scope::Host | Scope::Offline) => None,
        _ if is_flag("data-dir") && !is_flag("kubeconfig") && !is_flag("context") => None,
        (Some(path), name) => Some(KubeContext { path, name }),
        (None, None) => None,
        (None, name) => Some(default_context(name)?),
    };
    match (context, scope) {
        (None, _) => Ok(Target::Member(cli.common.data_dir.clone())),
        (_, Scope::Member | Scope::Repository) => Err(CommandError::usage(
            format!(
                "`{}` acts on the machine where it runs, and cannot use a kubeconfig",
                cli.invoked()
            ),
            "run it on that machine, without --kubeconfig and --context",
        )),
        (Some(context), _) => Ok(Target::Cluster(context)),
    }
}
