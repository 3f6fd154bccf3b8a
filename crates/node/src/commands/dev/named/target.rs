//! The global flag `--dev`, which points another command at a named cluster.

use super::super::cluster_dir;
use super::super::discovery::choose_member;
use super::store::Store;
use super::{belongs_to_root, existing, valid_name};
use crate::cli::{Cli, Command, Origin, Scope};
use crate::output::CommandError;

/// Points a command at a running member of the cluster that `--dev` names. Returns false if the flag has no say.
pub(in super::super) fn redirect(cli: &mut Cli, may_redirect: bool) -> Result<bool, CommandError> {
    let flags = &cli.effective;
    let Some(name) = cli.common.dev_cluster() else {
        return Ok(false);
    };
    let is_flag = flags.origin("dev") == Origin::Flag;
    let scope = Scope::of(&cli.command);
    if matches!(cli.command, Command::Dev { command: Some(_), .. }) {
        return Ok(false);
    }
    let source = flags.describe_origin("dev");
    if !may_redirect {
        // The variable serves many commands, but one that changes a member must not fall back to this machine's.
        let is_risky = matches!(scope, Scope::Member | Scope::MemberAndCluster)
            && !matches!(cli.command, Command::Up(_) | Command::Join(_) | Command::Install(_))
            && flags.origin("data-dir") != Origin::Flag;
        return match is_flag || is_risky {
            true => Err(CommandError::usage(
                format!("`{}` cannot use the cluster that {source} names", cli.invoked()),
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
    if !is_flag && flags.origin("data-dir") == Origin::Flag && !cli.common.data_dir.join(name).is_dir() {
        return Ok(false);
    }
    let store = Store::new(&cli.common.data_dir, flags)?;
    let name = valid_name(name, flags)?;
    if let Some(cluster) = belongs_to_root(&store, &name).filter(|cluster| cluster.kubeconfig().exists())
        && scope == Scope::Cluster
    {
        let path = cluster.kubeconfig();
        cli.effective.replace("kubeconfig", vec![path.display().to_string()]);
        (cli.common.kubeconfig, cli.common.context) = (Some(path), None);
        return Ok(true);
    }
    let members = cluster_dir::members(&existing(&store, &name)?.dir);
    let member = choose_member(&members)?.ok_or_else(|| {
        CommandError::failed(
            format!("the cluster {name} is not running"),
            format!("run `engenho dev start {name}`"),
        )
    })?;
    cli.effective.replace("data-dir", vec![member.display().to_string()]);
    (cli.common.data_dir, cli.common.kubeconfig, cli.common.context) = (member, None, None);
    Ok(true)
}
