//! The top-level commands.

use std::path::PathBuf;

use clap::Subcommand;

use super::{
    AuditCommand, BinaryCommand, CaixaCommand, ChainCommand, ClassArgs, CompletionArgs, ComplianceCommand,
    ConfigCommand, DevArgs, DevCommand, DoctorArgs, EnvtestArgs, ExpelArgs, ExplainCommand, ExportArgs,
    FormationCommand, ImageCommand, ImportArgs, InstallArgs, JoinArgs, JoinSecretCommand, KeysCommand, KubeconfigArgs,
    LeaveArgs, LogFlags, MemberArgs, NodeFlags, RecoverArgs, ResetArgs, RotateArgs, SnapshotCommand, StatusArgs,
    SupportBundleArgs, TicketArgs, UiArgs, UninstallArgs, UpArgs, UpgradeArgs, VersionArgs, VolumeCommand, dev,
};

/// Top-level commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a member in the foreground, creating a new cluster on first start
    #[command(after_help = "Examples:\n  \
        engenho up\n  \
        engenho up --advertise 203.0.113.7 --zone rack-1\n  \
        engenho up --data-dir /tmp/a --api 127.0.0.1:16443 --mesh 127.0.0.1:17443 --metrics off\n\n\
        If the data directory already belongs to a cluster, the member resumes there. SIGTERM stops it gracefully.\n\
        The administrator's kubeconfig is written to DATA_DIR/admin.kubeconfig.")]
    Up(UpArgs),
    /// Run a member in the foreground, joining an existing cluster with a ticket
    #[command(after_help = "Examples:\n  \
        engenho join engenho1...\n  \
        engenho join engenho1... --zone rack-2\n  \
        engenho join engenho1... --witness         # add a third vote to a two-machine cluster\n  \
        ssh first engenho ticket | engenho join -  # keep the ticket out of the process list")]
    Join(JoinArgs),
    /// Install and start a member as a systemd or OpenRC service
    #[command(after_help = "Examples:\n  \
        engenho install                               # create a cluster\n  \
        engenho install --tls-san k8s.example.org     # add a name to the API server certificate\n  \
        ssh first engenho ticket | engenho install -  # join a cluster\n  \
        engenho install --zone rack-2 --dry-run       # show what would change\n  \
        engenho install - --wait 10m -o json <ticket  # wait for a cluster that is not up yet\n\n\
        Flags are saved in /etc/engenho/config.toml. Run the command again to change them; pods keep running.\n\
        An identical run changes and restarts nothing.")]
    Install(InstallArgs),
    /// Stop the service, remove its pods, and delete the installed files
    #[command(after_help = "Examples:\n  \
        engenho uninstall               # keep the data, so that `engenho install` restores the member\n  \
        engenho uninstall --data --yes  # also delete the data\n\n\
        To remove the member from a cluster that has other members, run `engenho leave` first.")]
    Uninstall(UninstallArgs),
    /// Show or change the cluster's settings, and show or validate this machine's configuration
    #[command(after_help = "Examples:\n  \
        engenho config get\n  \
        engenho config set audit-policy ./audit.yaml\n  \
        engenho config show\n  \
        engenho config check /etc/engenho/config.toml")]
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Collect logs, status and network settings for a bug report
    #[command(after_help = "Examples:\n  \
        engenho support-bundle --out bundle.tar.gz\n\n\
        The archive contains no keys, tokens or Secrets. It does contain hostnames, object names and IP addresses.")]
    SupportBundle(SupportBundleArgs),
    /// Generate man pages
    #[command(hide = true, after_help = "Examples:\n  engenho man /usr/local/share/man/man1")]
    Man {
        /// Existing directory to write the pages to
        dir: PathBuf,
    },
    /// Create, list or revoke tickets, the tokens with which machines join
    #[command(after_help = "Examples:\n  \
        engenho ticket                        # admit one control member within 24 hours\n  \
        engenho ticket --expires 1h --uses 5  # admit five within an hour\n  \
        engenho ticket --node                 # admit a machine that only runs pods\n  \
        engenho ticket --witness              # admit a machine that only votes\n  \
        engenho ticket --dial 203.0.113.7     # admit a public machine to a cluster behind NAT\n\n\
        Pass the ticket to `engenho install` or `engenho join` on the new machine. Keep it secret: without --node or\n\
        --witness, it grants full control of the cluster.")]
    Ticket(TicketArgs),
    /// Show the cluster's members, roles, leader and health
    #[command(after_help = "Examples:\n  \
        engenho status\n  \
        engenho status --watch\n  \
        engenho status --ready    # for a health check\n  \
        engenho status -o json | jq -r .leader")]
    Status(StatusArgs),
    /// Open the web console
    #[command(after_help = "Examples:\n  \
        engenho ui --kubeconfig ana.kubeconfig\n  \
        engenho ui --listen 127.0.0.1:8001 --no-open\n\n\
        The console only reads. Without --kubeconfig, it uses the local member's admin.kubeconfig, or else kubectl's.")]
    Ui(UiArgs),

    /// Check the cluster against the CIS Kubernetes Benchmark and the Pod Security Standards
    #[command(after_help = "Examples:\n  engenho compliance scan")]
    Compliance {
        #[command(subcommand)]
        command: ComplianceCommand,
    },

    /// Convert caixa's descriptions of services and applications
    #[command(after_help = "Examples:\n  engenho caixa convert caixa.lisp")]
    Caixa {
        #[command(subcommand)]
        command: CaixaCommand,
    },

    /// Explain the scheduler's decision for a pod
    #[command(after_help = "Examples:\n  \
        engenho explain pod web-0\n  \
        engenho explain pod shop/web-0 -o json\n\n\
        A pod that is already bound to a node is evaluated as if it were unscheduled.")]
    Explain {
        #[command(subcommand)]
        command: ExplainCommand,
    },
    /// Manage container images on this member
    #[command(after_help = "Examples:\n  \
        engenho image import app.tar\n  \
        engenho image pull docker.io/library/nginx:1.29\n  \
        engenho image list")]
    Image {
        #[command(subcommand)]
        command: ImageCommand,
    },
    /// List, back up, restore, move and repair volumes
    #[command(after_help = "Examples:\n  engenho volume list")]
    Volume {
        #[command(subcommand)]
        command: VolumeCommand,
    },
    /// List or download the engenho binaries that members run
    #[command(after_help = "Examples:\n  engenho binary list")]
    Binary {
        #[command(subcommand)]
        command: BinaryCommand,
    },
    /// Show or set the desired number of voters and standbys
    #[command(after_help = "Examples:\n  \
        engenho formation get\n  \
        engenho formation set --voters 3 --standbys 2 --spread zone")]
    Formation {
        #[command(subcommand)]
        command: FormationCommand,
    },
    /// Make a member a voter when possible, in place of another
    #[command(after_help = "Examples:\n  \
        engenho promote n4\n\n\
        The preference lasts until `engenho release n4`.")]
    Promote(MemberArgs),
    /// Demote a voter to standby, or a standby to worker
    #[command(after_help = "Examples:\n  \
        engenho demote n2\n\n\
        The demotion lasts until `engenho release n2`.")]
    Demote(MemberArgs),
    /// Remove a member's voter or standby role; does not evict pods (`kubectl drain` does)
    #[command(after_help = "Examples:\n  \
        engenho drain n2                      # move the replica to another member\n  \
        kubectl drain n2 --ignore-daemonsets  # evict the pods\n\n\
        The member becomes a worker until `engenho release n2`. This command does not evict pods or cordon the Node.\n\
        Before maintenance, run `kubectl drain` as well.")]
    Drain {
        #[command(flatten)]
        args: MemberArgs,
        /// Drain even if the member has the last good copy of a volume
        #[arg(long)]
        force: bool,
    },
    /// Undo promote, demote or drain, so that the cluster chooses the member's role again
    #[command(after_help = "Examples:\n  engenho release n2")]
    Release(MemberArgs),
    /// Change a member's class to control or node
    #[command(after_help = "Examples:\n  \
        engenho class n2 control                   # allow n2 to hold a replica\n  \
        engenho drain n3 && engenho class n3 node  # restrict n3 to running pods")]
    Class(ClassArgs),
    /// Show or finish a key rotation, or print the snapshot passphrase
    #[command(after_help = "Examples:\n  engenho keys status\n  engenho keys finish")]
    Keys {
        #[command(subcommand)]
        command: KeysCommand,
    },
    /// Rotate the CA, the service account key or the encryption key without downtime
    #[command(after_help = "Examples:\n  \
        engenho rotate all            # rotate all three keys\n  \
        engenho rotate ca --grace 2d  # give clients more time\n  \
        engenho rotate all --now      # respond to stolen keys\n\n\
        `engenho keys status` shows the progress.")]
    Rotate(RotateArgs),
    /// Remove this member from the cluster and stop it
    #[command(after_help = "Examples:\n  \
        engenho leave\n\n\
        To rejoin, run `engenho reset --archive` and use a new ticket.")]
    Leave(LeaveArgs),
    /// Remove a lost or stolen member, and revoke the credentials on its disk
    #[command(after_help = "Examples:\n  \
        engenho expel n3 --reason 'disk stolen'\n  \
        engenho expel n3 --disk-is-safe  # it has failed, or is being reinstalled\n\n\
        This revokes the tickets and join secrets that the machine may have. For a control member it also rotates\n\
        the cluster's keys, which ends every kubeconfig.")]
    Expel(ExpelArgs),
    /// Inspect, verify or export the chain, the signed history of membership and role changes
    #[command(after_help = "Examples:\n  \
        engenho chain log\n  \
        engenho chain show 7\n  \
        engenho chain export --out chain.json\n  \
        engenho chain verify --bundle chain.json --cluster 3f2a...")]
    Chain {
        #[command(subcommand)]
        command: ChainCommand,
    },
    /// Verify API server audit logs
    #[command(after_help = "Examples:\n  \
        engenho audit verify /var/lib/engenho/audit/*.log")]
    Audit {
        #[command(subcommand)]
        command: AuditCommand,
    },
    /// Create, list or revoke kubeconfigs
    #[command(after_help = "Examples:\n  \
        engenho kubeconfig --merge\n  \
        engenho kubeconfig --out admin.kubeconfig --server https://api.example.org:6443\n  \
        engenho kubeconfig --user ana --group developers --out ana.kubeconfig\n\n\
        A kubeconfig expires after the member's --certificate-lifetime (30 days by default).")]
    Kubeconfig(KubeconfigArgs),
    /// Forward local connections to a healthy member, so that kubectl survives the loss of any one
    #[command(after_help = "Examples:\n  \
        engenho kubeconfig --forwarded --out admin.kubeconfig    (on a member)\n  \
        engenho forward --kubeconfig admin.kubeconfig            (where kubectl runs)\n\n\
        Use it on networks where --api-vip cannot work. It needs no root, and runs until it is stopped.")]
    Forward,
    /// Force a new quorum from this member's replica after a permanent loss of quorum
    #[command(after_help = "Examples:\n  \
        engenho recover\n  \
        engenho recover --yes\n\n\
        Members that are unreachable now are fenced permanently, and need `engenho reset --archive` to rejoin.\n\
        Make sure that they are down and not only partitioned: voters that still have a quorum reject the recovery.")]
    Recover(RecoverArgs),
    /// Back up and restore the cluster
    #[command(after_help = "Examples:\n  \
        engenho snapshot save cluster.snapshot --passphrase-file /root/passphrase\n  \
        engenho snapshot list\n  \
        engenho snapshot restore cluster.snapshot --passphrase-file /root/passphrase")]
    Snapshot {
        #[command(subcommand)]
        command: SnapshotCommand,
    },
    /// Copy a k3s, kubeadm, k0s, MicroK8s or Talos cluster into this new cluster
    #[command(after_help = "Examples:\n  \
        engenho import --from k3s.yaml --dry-run  # see what would be copied, and what will not work\n  \
        engenho import --from k3s.yaml            # copy; repeat it to resume, or to copy changes\n  \
        engenho import images                     # copy the images, on each machine that ran the source\n  \
        engenho import finish                     # start the workloads, once the source's have stopped\n  \
        engenho import verify --wait 10m          # compare sites and workloads with the source's\n\n\
        The source is never changed. --kubeconfig and --context select the target.")]
    Import(ImportArgs),
    /// Write the cluster's objects as manifests for any Kubernetes cluster
    #[command(after_help = "Examples:\n  \
        engenho export --out manifests\n\n\
        The files contain all Secrets, unencrypted. They do not contain the data of volumes.")]
    Export(ExportArgs),
    /// Upgrade all members to a new binary, one at a time
    #[command(after_help = "Examples:\n  \
        engenho upgrade ./engenho-new\n  \
        engenho upgrade ./engenho-amd64 ./engenho-arm64 --yes\n  \
        engenho upgrade ./engenho-new --manifest ./release/MANIFEST\n  \
        engenho upgrade kubernetes 1.36 --dry-run\n  \
        engenho upgrade status\n\n\
        The upgrade continues if this command is interrupted.")]
    Upgrade(UpgradeArgs),
    /// Check this host's prerequisites
    #[command(after_help = "Examples:\n  \
        engenho doctor\n  \
        engenho doctor --runtime cri:/run/containerd/containerd.sock\n  \
        engenho doctor --api 0.0.0.0:16443 --data-dir /srv/engenho -o json\n\n\
        The checks change nothing. The exit code is 1 if a problem would prevent a member from running.")]
    Doctor(DoctorArgs),
    /// Remove all pods from this host, with their images, mounts, network and nftables rules
    #[command(after_help = "Examples:\n  \
        engenho reset               # the member can be started again afterwards\n  \
        engenho reset --archive     # prepare the machine to join with a new ticket\n  \
        engenho reset --data --yes  # also delete the member's key and Raft log\n\n\
        Stop the member first. Volumes and mounted file systems are kept, and so are the images if one was imported.")]
    Reset(ResetArgs),
    /// Run a disposable multi-member cluster on this machine, for development
    #[command(after_help = "Examples:\n  \
        engenho dev\n  \
        sudo engenho dev --demo\n  \
        engenho dev --nodes 5 --base-port 26443\n  \
        engenho dev --dir ./cluster\n  \
        sudo engenho dev create ci\n\n\
        Without a subcommand, the cluster runs in the foreground. Ctrl-C stops all members and removes their pods, network\n\
        and temporary data. `create` starts a named cluster in the background. Running pods requires root.")]
    // `mut_arg` lists --disable last, beside the member flags.
    #[command(args_conflicts_with_subcommands = true, mut_arg("disable", |arg| arg), args = dev::member_flags())]
    Dev {
        #[command(flatten)]
        args: DevArgs,
        /// Run a small application and the console, count requests, and kill the leader on the key k or SIGUSR1
        #[arg(long)]
        demo: bool,
        #[command(subcommand)]
        command: Option<DevCommand>,
    },
    /// Print a shell completion script
    #[command(
        after_help = "Examples:\n  engenho completion bash > /etc/bash_completion.d/engenho\n  source <(engenho completion zsh)"
    )]
    Completion(CompletionArgs),
    /// Print the engenho and Kubernetes versions
    #[command(after_help = "Examples:\n  engenho version -o json")]
    Version(VersionArgs),
    /// Generate or add a join secret, with which machines form a cluster unattended
    #[command(after_help = "Examples:\n  \
        engenho join-secret generate --out join-secret\n  \
        engenho install --join-secret-file join-secret --join-peers n1,n2,n3  # on each machine\n\n\
        `engenho ticket list` and `engenho ticket revoke` also list and revoke join secrets.")]
    JoinSecret {
        #[command(subcommand)]
        command: JoinSecretCommand,
    },
    /// Print a folder for KUBEBUILDER_ASSETS, so that an operator's envtest suites run on engenho
    #[command(after_help = "Examples:\n  \
        export KUBEBUILDER_ASSETS=$(engenho envtest)\n  \
        export KUBEBUILDER_ASSETS=$(engenho envtest 1.34.x)\n\n\
        As with envtest, there is no Node and no controller. When the tests run, ENGENHO_ENVTEST_CONTROLLERS=gc adds\n\
        namespace deletion and garbage collection, and ENGENHO_ENVTEST_CONTROLLERS=all adds every controller and\n\
        ENGENHO_ENVTEST_NODES simulated nodes.")]
    Envtest(EnvtestArgs),
}

impl Command {
    /// Returns the flags of the member that the command runs, installs or shows.
    pub(crate) fn node_flags(&self) -> Option<&NodeFlags> {
        match self {
            Self::Up(args) => Some(&args.node),
            Self::Join(args) => Some(&args.node),
            Self::Install(args) => Some(&args.node),
            Self::Config {
                command: ConfigCommand::Show { up, .. },
            } => Some(&up.node),
            _ => None,
        }
    }

    /// Returns the logging flags, if the command has them.
    pub(crate) fn log_flags(&self) -> Option<&LogFlags> {
        match self {
            Self::Dev {
                args, command: None, ..
            }
            | Self::Dev {
                command: Some(DevCommand::Create { args, .. }),
                ..
            } => Some(&args.log),
            _ => self.node_flags().map(|node| &node.log),
        }
    }

    /// Returns whether the command reads the chain from `--bundle`, and so contacts no member.
    pub(crate) fn reads_bundle(&self) -> bool {
        let Self::Chain { command } = self else { return false };
        let flag = match command {
            ChainCommand::Log(args) => &args.bundle,
            ChainCommand::Show(args) => &args.bundle,
            ChainCommand::Verify(args) => &args.bundle,
            ChainCommand::Export(_) => return false,
        };
        flag.bundle.is_some()
    }
}
