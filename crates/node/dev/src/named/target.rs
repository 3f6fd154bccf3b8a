//! The global flag `--dev`, which points another command at a named cluster.

use engenho_cli::effective::Origin;
use engenho_cli::global::Scope;
use engenho_cli::output::CommandError;

use super::super::cluster_dir;
use super::super::discovery::{Invoked, choose_member};
use super::store::Store;
use super::{belongs_to_root, existing, valid_name};

/// Points a command at a running member of the cluster that `--dev` names. Returns false if the flag has no say.
pub(in super::super) fn redirect(command: &mut Invoked<'_>) -> Result<bool, CommandError> {
    let flags = &*command.flags;
    let Some(name) = command.common.dev_cluster() else {
        return Ok(false);
    };
    let is_flag = flags.origin("dev") == Origin::Flag;
    let scope = command.scope;
    let source = flags.describe_origin("dev");
    if !command.may_redirect {
        // The variable serves many commands, but one that changes a member must not fall back to this machine's.
        let is_risky = matches!(scope, Scope::Member | Scope::MemberAndCluster)
            && !command.starts_member
            && flags.origin("data-dir") != Origin::Flag;
        return match is_flag || is_risky {
            true => Err(CommandError::usage(
                format!(
                    "`engenho {}` cannot use the cluster that {source} names",
                    flags.command()
                ),
                "remove that setting; to act on one member, set --data-dir to its directory",
            )),
            false => Ok(false),
        };
    }
    if let Some(other) = ["kubeconfig", "context", "bundle"]
        .into_iter()
        .find(|key| flags.origin(key) == Origin::Flag)
    {
        return match is_flag {
            true => Err(CommandError::usage(
                format!("--dev conflicts with --{other}"),
                "pass only one of them",
            )),
            false => Ok(false),
        };
    }
    if !is_flag && flags.origin("data-dir") == Origin::Flag && !command.common.data_dir.join(name).is_dir() {
        return Ok(false);
    }
    let store = Store::new(&command.common.data_dir, flags)?;
    let name = valid_name(name, flags)?;
    if let Some(cluster) = belongs_to_root(&store, &name).filter(|cluster| cluster.kubeconfig().exists())
        && scope == Scope::Cluster
    {
        let path = cluster.kubeconfig();
        command.flags.replace("kubeconfig", vec![path.display().to_string()]);
        (command.common.kubeconfig, command.common.context) = (Some(path), None);
        return Ok(true);
    }
    let cluster = existing(&store, &name)?;
    let member = choose_member(&cluster_dir::members(&cluster.dir))?.ok_or_else(|| cluster.not_running())?;
    command.flags.replace("data-dir", vec![member.display().to_string()]);
    (
        command.common.data_dir,
        command.common.kubeconfig,
        command.common.context,
    ) = (member, None, None);
    Ok(true)
}
