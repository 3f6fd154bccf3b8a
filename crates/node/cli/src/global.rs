//! The global flags, and the defaults and variables that all commands share.

use std::path::PathBuf;

use clap::Args;

/// The configuration file that `install` writes.
pub const CONFIG_FILE: &str = "/etc/engenho/config.toml";

/// Default data directory of a member that runs as root.
pub const SYSTEM_DATA_DIR: &str = "/var/lib/engenho";

/// Global flags.
#[derive(Debug, Clone, Args)]
pub struct Common {
    /// Data directory, which holds this member's key, Raft log and store
    #[arg(long, global = true, value_name = "DIR", default_value_os_t = default_data_dir())]
    pub data_dir: PathBuf,

    /// Configuration file in TOML [default: /etc/engenho/config.toml, if run as root without --data-dir]
    #[arg(long, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Send the command to the cluster in this kubeconfig, under RBAC, instead of to the local member
    #[arg(long, global = true, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,

    /// Context in --kubeconfig, or else in $KUBECONFIG or ~/.kube/config
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,

    /// Send the command to this cluster of `engenho dev create`
    #[arg(
        id = "dev_cluster",
        long = "dev",
        global = true,
        value_name = "NAME",
        display_order = 50
    )]
    pub dev: Option<String>,
}

impl Common {
    /// Returns the cluster that `--dev` names. An empty variable names none.
    pub fn dev_cluster(&self) -> Option<&str> {
        self.dev.as_deref().filter(|name| !name.is_empty())
    }
}

/// Returns `/var/lib/engenho` for root, else `$XDG_DATA_HOME/engenho`, else `~/.local/share/engenho`.
pub fn default_data_dir() -> PathBuf {
    let absolute = |name: &str| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
    };
    data_dir_for(
        rustix::process::geteuid().is_root(),
        absolute("XDG_DATA_HOME"),
        absolute("HOME"),
    )
}

fn data_dir_for(root: bool, xdg_data_home: Option<PathBuf>, home: Option<PathBuf>) -> PathBuf {
    let own = xdg_data_home.or_else(|| home.map(|home| home.join(".local/share")));
    match own {
        Some(base) if !root => base.join("engenho"),
        _ => PathBuf::from(SYSTEM_DATA_DIR),
    }
}

/// Returns the name of the environment variable for a long flag.
pub fn variable(long: &str) -> String {
    format!("ENGENHO_{}", long.replace('-', "_").to_uppercase())
}

/// The object that a command acts on. It decides the global flags that the command uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// A cluster, through either `--data-dir` or `--kubeconfig`.
    Cluster,
    /// The member in `--data-dir`. A kubeconfig is refused.
    Member,
    /// The member in `--data-dir` together with the cluster in `--kubeconfig`.
    MemberAndCluster,
    /// This host and its `--data-dir`, without a request to any member.
    Host,
    /// Only the cluster in `--kubeconfig`.
    Kubeconfig,
    /// A backup repository. A kubeconfig is refused, and no member is needed.
    Repository,
    /// Only its arguments.
    Offline,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_data_dir_depends_on_the_user() {
        let path = |text: &str| Some(PathBuf::from(text));
        assert_eq!(
            data_dir_for(true, path("/x"), path("/root")),
            PathBuf::from("/var/lib/engenho")
        );
        assert_eq!(data_dir_for(false, path("/x"), path("/h")), PathBuf::from("/x/engenho"));
        assert_eq!(
            data_dir_for(false, None, path("/h")),
            PathBuf::from("/h/.local/share/engenho")
        );
        assert_eq!(data_dir_for(false, None, None), PathBuf::from("/var/lib/engenho"));
    }
}
