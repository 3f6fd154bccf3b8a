//! The scope of each command, which decides the global flags that it uses.

/// The object that a command acts on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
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

impl Scope {
    /// Returns the scope of a command such as `chain show`. A test checks that every command has one.
    pub(crate) fn of(command: &str) -> Option<Self> {
        let (first, second) = command.split_once(' ').unwrap_or((command, ""));
        Some(match (first, second) {
            ("status" | "ui" | "promote" | "demote" | "drain" | "release" | "class" | "rotate" | "expel", "")
            | ("export", "")
            | ("ticket" | "kubeconfig", "" | "list" | "revoke")
            | ("binary", "list")
            | ("chain", "log" | "show" | "verify" | "export")
            | ("compliance", "scan")
            | ("config", "get" | "set" | "unset")
            | ("explain", "pod")
            | ("formation", "get" | "set")
            | ("image", "peers")
            | ("join-secret", "add")
            | ("keys", "status" | "finish")
            | ("upgrade", "status" | "abort" | "finalize" | "kubernetes" | "keys" | "keys list")
            | ("volume", "deleted" | "undelete" | "erase" | "revert")
            | ("volume", "status" | "scrub" | "evacuate" | "recover") => Self::Cluster,
            ("up" | "join" | "install" | "uninstall" | "reset" | "leave" | "recover" | "support-bundle", "")
            | ("upgrade", "" | "keys add" | "keys remove")
            | ("binary", "fetch")
            | ("config", "adopt")
            | ("image", "import" | "pull" | "list" | "rm")
            | ("keys", "passphrase")
            | ("snapshot", "save" | "list" | "inspect" | "restore")
            | ("volume", "list" | "delete" | "backup" | "check" | "rehearse" | "usage") => Self::Member,
            ("import", "" | "volumes" | "images" | "finish" | "verify" | "gateway" | "uninstall-source")
            | ("volume", "restore" | "adopt" | "move") => Self::MemberAndCluster,
            ("dev", _) | ("doctor", "") | ("config", "show" | "check") => Self::Host,
            ("forward", "") => Self::Kubeconfig,
            ("volume", "backups" | "forget") => Self::Repository,
            ("completion" | "envtest" | "man" | "version", "")
            | ("audit", "verify")
            | ("caixa", "convert")
            | ("join-secret", "generate")
            | ("config", "schema") => Self::Offline,
            _ => return None,
        })
    }
}
