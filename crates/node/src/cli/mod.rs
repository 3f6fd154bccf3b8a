//! The command line: commands, flags, and where a flag's value comes from.
//!
//! A value is looked for on the command line, then in the environment (`ENGENHO_` and the flag's name), then in the
//! settings file, then in the defaults.

mod access;
mod data_flags;
mod effective;
mod host;
mod keys;
mod lifecycle;
mod node_flags;
mod otlp_flags;
mod parse;
mod settings;
pub mod values;

use std::path::PathBuf;

pub use access::{ClassArgs, CredentialCommand, KubeconfigArgs, NewClass, TicketArgs};
use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
pub use data_flags::registries;
pub use effective::{Effective, Key, Origin, member_keys};
pub use host::{ConfigCommand, DevArgs, DoctorArgs, Init, InstallArgs, ResetArgs, SupportBundleArgs, UninstallArgs};
pub use keys::{KeyKind, KeysCommand, RotateArgs};
pub use lifecycle::{SnapshotCommand, SnapshotFileArgs, UpgradeArgs, UpgradeCommand};
pub use node_flags::{Component, FakeFlags, LogFlags, LogFormat, NodeFlags, hostname_label};
pub use otlp_flags::{OtlpFlags, SAMPLE_RATIO_KEY};
pub use parse::{CONFIG_FILE, Stop, command, parse};
use values::Wanted;

/// Makes any set of machines a Kubernetes cluster.
#[derive(Debug, Parser)]
#[command(
    name = "engenho",
    version,
    about = "Makes any set of machines a Kubernetes cluster",
    disable_help_subcommand = true,
    after_help = "Examples:\n  \
        engenho install                     run a member as a service of this machine\n  \
        engenho up                          start the first member here\n  \
        engenho ticket                      print what another machine needs to join\n  \
        engenho join engenho1...            on that machine\n  \
        engenho status                      who is there, in which role\n  \
        engenho dev                         a throw-away cluster of three local processes\n\n\
        Exit codes: 0 done, 1 failed, 2 wrong usage, 3 no quorum, 4 refused.\n\
        Every flag can be set as ENGENHO_FLAG_NAME in the environment or as `flag-name = ...` in a TOML file (--config)."
)]
pub struct Cli {
    #[command(flatten)]
    pub common: Common,
    #[command(subcommand)]
    pub command: Command,
    /// The values of the command's flags, and their origins.
    #[arg(skip)]
    pub effective: Effective,
}

/// Flags of every command.
#[derive(Debug, Clone, Args)]
pub struct Common {
    /// Directory with this member's key, log and state
    #[arg(long, global = true, value_name = "DIR", default_value_os_t = default_data_dir())]
    pub data_dir: PathBuf,

    /// TOML file that sets flags [default: /etc/engenho/config.toml, for root and without --data-dir]
    #[arg(long, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

/// Form of what is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// For people
    #[value(alias = "text")]
    Table,
    /// For people with wide terminals
    Wide,
    /// For programs
    Json,
}

/// `-o`.
#[derive(Debug, Clone, Args)]
pub struct OutputFlag {
    /// Form of the output
    #[arg(short, long, value_enum, value_name = "FORM", default_value = "table")]
    pub output: Output,
}

/// All commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start this member; found a cluster if it is in none
    #[command(after_help = "Examples:\n  \
        engenho up\n  \
        engenho up --advertise 203.0.113.7 --zone rack-1\n  \
        engenho up --data-dir /tmp/a --api 127.0.0.1:16443 --mesh 127.0.0.1:17443 --metrics off\n\n\
        Runs in the foreground; SIGTERM stops it cleanly. DATA_DIR/admin.kubeconfig is for kubectl.")]
    Up(UpArgs),
    /// Start this member in a ticket's cluster
    #[command(after_help = "Examples:\n  \
        engenho join engenho1...\n  \
        engenho join engenho1... --zone rack-2\n  \
        engenho join engenho1... --witness        the third vote of a two-machine cluster\n  \
        ssh first engenho ticket | engenho join -")]
    Join(JoinArgs),
    /// Install and start a member as a service of this machine
    #[command(after_help = "Examples:\n  \
        engenho install\n  \
        engenho install --tls-san k8s.example.org\n  \
        ssh first engenho ticket | engenho install -\n\n\
        Flags are saved in /etc/engenho/config.toml. Run it again to change them; pods keep running.")]
    Install(InstallArgs),
    /// Stop the service, end its pods, and remove what `install` made
    #[command(after_help = "Examples:\n  \
        engenho uninstall                keeps the data directory, so that `install` brings the member back\n  \
        engenho uninstall --data --yes\n\n\
        To take the member out of a cluster that goes on, run `engenho leave` first.")]
    Uninstall(UninstallArgs),
    /// Show, check or describe the configuration
    #[command(after_help = "Examples:\n  engenho config show\n  engenho config check /etc/engenho/config.toml")]
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Collect logs, status and network settings for a bug report
    #[command(after_help = "Examples:\n  engenho support-bundle --out bundle.tar.gz\n\n\
        It holds no key, token or Secret. It does hold names and addresses.")]
    SupportBundle(SupportBundleArgs),
    /// Write man pages
    #[command(hide = true, after_help = "Examples:\n  engenho man /usr/local/share/man/man1")]
    Man {
        /// An existing directory
        dir: PathBuf,
    },
    /// Print a ticket with which another machine joins
    #[command(after_help = "Examples:\n  \
        engenho ticket\n  \
        engenho ticket --expires 1h --uses 5\n  \
        engenho ticket --node\n  \
        engenho ticket --witness")]
    Ticket(TicketArgs),
    /// Members, roles, leader, transitions, health
    #[command(after_help = "Examples:\n  \
        engenho status\n  \
        engenho status --watch\n  \
        engenho status -o json | jq -r .leader")]
    Status(StatusArgs),
    /// Why a pod is where it is, or nowhere: what the scheduler makes of each node
    #[command(after_help = "Examples:\n  \
        engenho explain pod web-0\n  \
        engenho explain pod shop/web-0 -o json\n\n\
        A pod that has a node is looked at as if it had none yet.")]
    Explain {
        #[command(subcommand)]
        command: ExplainCommand,
    },
    /// Images of containers on this machine
    #[command(after_help = "Examples:\n  \
        engenho image import app.tar\n  \
        engenho image pull docker.io/library/nginx:1.29\n  \
        engenho image list")]
    Image {
        #[command(subcommand)]
        command: ImageCommand,
    },
    /// Which build of engenho each member runs, and a copy of one
    #[command(after_help = "Examples:\n  engenho binary list")]
    Binary {
        #[command(subcommand)]
        command: BinaryCommand,
    },
    /// How many voters and standbys the cluster should have
    #[command(after_help = "Examples:\n  \
        engenho formation get\n  \
        engenho formation set --voters 3 --standbys 2 --spread zone")]
    Formation {
        #[command(subcommand)]
        command: FormationCommand,
    },
    /// Prefer a member as a voter
    #[command(after_help = "Examples:\n  engenho promote n4\n\n`engenho release n4` lifts it.")]
    Promote(MemberArgs),
    /// Put a member one role down: voter to standby, standby to worker
    #[command(after_help = "Examples:\n  engenho demote n2\n\n`engenho release n2` lifts it.")]
    Demote(MemberArgs),
    /// Take every replica role off a member, before maintenance
    #[command(after_help = "Examples:\n  engenho drain n2\n\n`engenho release n2` lifts it.")]
    Drain(MemberArgs),
    /// Lift what promote, demote or drain asked of a member
    #[command(after_help = "Examples:\n  engenho release n2")]
    Release(MemberArgs),
    /// Change a member's class
    #[command(after_help = "Examples:\n  engenho class n2 control\n  engenho drain n3 && engenho class n3 node")]
    Class(ClassArgs),
    /// Show the state of the cluster's keys, or finish their rotation
    #[command(after_help = "Examples:\n  engenho keys status\n  engenho keys finish")]
    Keys {
        #[command(subcommand)]
        command: KeysCommand,
    },
    /// Replace the CA, the service account key or the encryption key while the cluster runs
    #[command(
        after_help = "Examples:\n  engenho rotate all\n  engenho rotate ca --grace 2d\n  engenho expel n3 && engenho rotate all --now"
    )]
    Rotate(RotateArgs),
    /// Take this member out of the cluster and stop it
    #[command(after_help = "Examples:\n  engenho leave\n\nTo return it needs a new ticket and a new data directory.")]
    Leave(LeaveArgs),
    /// Refuse a member's key for good
    #[command(after_help = "Examples:\n  engenho expel n3 --reason 'disk stolen'")]
    Expel(ExpelArgs),
    /// The record of every change of membership and role
    #[command(after_help = "Examples:\n  \
        engenho chain log\n  \
        engenho chain show 7\n  \
        engenho chain export --out chain.json\n  \
        engenho chain verify --bundle chain.json --cluster 3f2a...")]
    Chain {
        #[command(subcommand)]
        command: ChainCommand,
    },
    /// The record of API requests
    #[command(after_help = "Examples:\n  \
        engenho audit verify /var/lib/engenho/audit/*.log")]
    Audit {
        #[command(subcommand)]
        command: AuditCommand,
    },
    /// Make a kubeconfig
    #[command(after_help = "Examples:\n  \
        engenho kubeconfig --merge\n  \
        engenho kubeconfig --out admin.kubeconfig --server https://api.example.org:6443\n  \
        engenho kubeconfig --user ana --group developers --out ana.kubeconfig")]
    Kubeconfig(KubeconfigArgs),
    /// Go on from this survivor after a majority of voters was lost for good
    #[command(after_help = "Examples:\n  \
        engenho recover\n  \
        engenho recover --yes\n\n\
        Members that cannot be reached now are fenced for good: they need new data directories to return.\n\
        Make sure that they are down and not only cut off: voters that still have a quorum refuse the recovery.")]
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
    /// Restart all members into a new binary, one at a time
    #[command(after_help = "Examples:\n  \
        engenho upgrade ./engenho-new\n  \
        engenho upgrade ./engenho-amd64 ./engenho-arm64 --yes\n  \
        engenho upgrade status\n\n\
        The upgrade continues if this command is interrupted.")]
    Upgrade(UpgradeArgs),
    /// What this machine lacks, before anything is started
    #[command(after_help = "Examples:\n  \
        engenho doctor\n  \
        engenho doctor --runtime cri:/run/containerd/containerd.sock\n  \
        engenho doctor --api 0.0.0.0:16443 --data-dir /srv/engenho -o json\n\n\
        Exits with 1 if something would keep a member from running.")]
    Doctor(DoctorArgs),
    /// Take everything off this machine that its pods left: containers, network, packet filter rules, mounts
    #[command(after_help = "Examples:\n  \
        engenho reset                 pods, their network and images; the member can be started again\n  \
        engenho reset --data --yes    also its key and its log, without a question\n\n\
        The member has to be stopped. Volumes of pods that are directories of this machine stay.")]
    Reset(ResetArgs),
    /// Run a throw-away cluster on this machine; as root it runs pods
    #[command(after_help = "Examples:\n  \
        engenho dev\n  \
        engenho dev --nodes 5 --base-port 26443\n  \
        engenho dev --dir ./cluster --keep\n\n\
        Ctrl-C stops all members and removes their pods, network and data.")]
    Dev(DevArgs),
    /// Print completions for a shell
    #[command(
        after_help = "Examples:\n  engenho completion bash > /etc/bash_completion.d/engenho\n  source <(engenho completion zsh)"
    )]
    Completion(CompletionArgs),
    /// Print the version
    #[command(after_help = "Examples:\n  engenho version -o json")]
    Version(VersionArgs),
}

/// `explain`.
#[derive(Debug, Subcommand)]
pub enum ExplainCommand {
    /// Which plugin rejects each node for a pod, or how it scores
    #[command(after_help = "Examples:\n  \
        engenho explain pod web-0\n  \
        engenho explain pod shop/web-0 -o wide")]
    Pod(ExplainPodArgs),
}

/// `explain pod`.
#[derive(Debug, Args)]
pub struct ExplainPodArgs {
    /// The pod; without a namespace it is in `default`
    #[arg(value_name = "NAMESPACE/NAME")]
    pub pod: String,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `binary`.
#[derive(Debug, Subcommand)]
pub enum BinaryCommand {
    /// Version, platform and BLAKE3 hash of what each member runs
    #[command(
        alias = "ls",
        after_help = "Examples:\n  engenho binary list\n  engenho binary list -o json"
    )]
    List(OutputFlag),
    /// Copy the binary of another member into the data directory and print its path; it is neither installed nor run
    #[command(
        after_help = "Examples:\n  engenho binary fetch 99d93d1924dd9c388d2ea629404bae4c1a36ef1b7da47dd2560a6c38c6694ed4"
    )]
    Fetch {
        /// Its whole BLAKE3 hash, as `binary list` or b3sum print it
        hash: revoada_core::Hash32,
        #[command(flatten)]
        output: OutputFlag,
    },
}

/// `image`.
#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// Take in the images of an archive of `docker save`, or of an OCI layout
    #[command(after_help = "Examples:\n  \
        engenho image import app.tar\n  \
        engenho image import ./oci-layout tools.tar.zst")]
    Import(ImageImportArgs),
    /// Get an image from other members or its registry
    #[command(after_help = "Examples:\n  engenho image pull docker.io/library/nginx:1.29")]
    Pull(ImageNameArgs),
    /// Images that are here
    #[command(
        alias = "ls",
        after_help = "Examples:\n  engenho image list\n  engenho image list -o json"
    )]
    List(OutputFlag),
    /// Remove an image
    #[command(after_help = "Examples:\n  engenho image rm docker.io/library/nginx:1.29")]
    Rm(ImageNameArgs),
    /// Which members have the parts of an image, and where this one got its images from
    #[command(after_help = "Examples:\n  engenho image peers nginx:1.29\n  engenho image peers nginx:1.29 -o json")]
    Peers(ImagePeersArgs),
}

/// `image peers`.
#[derive(Debug, Args)]
pub struct ImagePeersArgs {
    /// Name of an image that some member has
    #[arg(value_name = "REF")]
    pub name: String,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `image import`.
#[derive(Debug, Args)]
pub struct ImageImportArgs {
    /// Archives or directories
    #[arg(value_name = "FILE|DIR", required = true)]
    pub paths: Vec<PathBuf>,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `image pull` and `image rm`.
#[derive(Debug, Args)]
pub struct ImageNameArgs {
    /// Names of images; ids will do where they are here already
    #[arg(value_name = "REF", required = true)]
    pub names: Vec<String>,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `audit`.
#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// Name the first line that was changed or removed
    #[command(after_help = "Examples:\n  \
        engenho audit verify /var/lib/engenho/audit/*.log\n  \
        engenho audit verify -o json copy/audit-000000000001.log\n\n\
        Needs no running member. Exits with 1 if a line is not as it was written. Lines that are missing at the end\n\
        show only by the head that is printed: keep it elsewhere.")]
    Verify(AuditVerifyArgs),
}

/// `audit verify`.
#[derive(Debug, Args)]
pub struct AuditVerifyArgs {
    /// Files out of DATA_DIR/audit, all of them or some that follow each other
    #[arg(value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `up`.
#[derive(Debug, Args)]
pub struct UpArgs {
    /// Join the cluster of the ticket in this file, and never found one; the file is not needed once that is done
    #[arg(long, value_name = "FILE")]
    pub ticket_file: Option<PathBuf>,
    /// With --ticket-file, join as a witness
    #[arg(long)]
    pub witness: bool,
    #[command(flatten)]
    pub node: NodeFlags,
}

/// `join`.
#[derive(Debug, Args)]
pub struct JoinArgs {
    /// What `engenho ticket` printed; `-` reads it from standard input
    #[arg(value_name = "TICKET", env = "ENGENHO_TICKET", hide_env_values = true)]
    pub ticket: String,
    /// Only vote: serve no API and run no pods
    #[arg(long)]
    pub witness: bool,
    #[command(flatten)]
    pub node: NodeFlags,
}

/// `status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Go on and show changes until interrupted
    #[arg(short, long)]
    pub watch: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `formation`.
#[derive(Debug, Subcommand)]
pub enum FormationCommand {
    /// Print it
    #[command(after_help = "Examples:\n  engenho formation get -o json")]
    Get(OutputFlag),
    /// Change it; what is not given stays
    #[command(after_help = "Examples:\n  \
        engenho formation set --voters 3 --standbys 2\n  \
        engenho formation set --voters auto --standbys auto")]
    Set(FormationSetArgs),
}

/// `formation set`.
#[derive(Debug, Args)]
pub struct FormationSetArgs {
    /// Wanted voters: 1, 3, 5, 7, or `auto` for a number that fits the members there are
    #[arg(long, value_name = "N", value_parser = values::voters)]
    pub voters: Option<Wanted>,
    /// Wanted standbys: 0 to 7, or `auto`
    #[arg(long, value_name = "N", value_parser = values::standbys)]
    pub standbys: Option<Wanted>,
    /// Spread replicas over failure domains
    #[arg(long, value_enum)]
    pub spread: Option<SpreadValue>,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `--spread`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum SpreadValue {
    /// As evenly over zones as the members allow
    Zone,
    /// Zones are ignored
    None,
}

/// A member and nothing else.
#[derive(Debug, Args)]
pub struct MemberArgs {
    /// Its name, its id or the beginning of its id
    #[arg(value_name = "MEMBER")]
    pub member: String,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `leave`.
#[derive(Debug, Args)]
pub struct LeaveArgs {
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `expel`.
#[derive(Debug, Args)]
pub struct ExpelArgs {
    /// Its name, its id or the beginning of its id
    #[arg(value_name = "MEMBER")]
    pub member: String,
    /// Why, for the chain
    #[arg(long, value_name = "TEXT", default_value = "expelled by an operator")]
    pub reason: String,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `chain`.
#[derive(Debug, Subcommand)]
pub enum ChainCommand {
    /// One line a block
    #[command(after_help = "Examples:\n  engenho chain log\n  engenho chain log --bundle chain.json")]
    Log(ChainLogArgs),
    /// All of one block, with its signatures
    #[command(after_help = "Examples:\n  engenho chain show 3\n  engenho chain show 3 -o json")]
    Show(ChainShowArgs),
    /// Check every link, rule, seal and the checkpoint
    #[command(after_help = "Examples:\n  \
        engenho chain verify\n  \
        engenho chain verify --bundle chain.json --cluster 3f2a...\n\n\
        With --bundle it needs neither a running member nor a data directory. Without --cluster the answer says only\n\
        that the chain is consistent with itself.")]
    Verify(ChainVerifyArgs),
    /// Write the chain to a file that others can verify
    #[command(
        after_help = "Examples:\n  engenho chain export --out chain.json\n  engenho chain export --out - | gzip > chain.json.gz"
    )]
    Export(ChainExportArgs),
}

/// Where the chain is read from.
#[derive(Debug, Args)]
pub struct BundleFlag {
    /// Read an exported file instead of asking the running member
    #[arg(long, value_name = "FILE")]
    pub bundle: Option<PathBuf>,
}

/// `chain log`.
#[derive(Debug, Args)]
pub struct ChainLogArgs {
    #[command(flatten)]
    pub bundle: BundleFlag,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `chain show`.
#[derive(Debug, Args)]
pub struct ChainShowArgs {
    /// Index of the block; 0 is genesis
    #[arg(value_name = "N")]
    pub index: u64,
    #[command(flatten)]
    pub bundle: BundleFlag,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `chain verify`.
#[derive(Debug, Args)]
pub struct ChainVerifyArgs {
    #[command(flatten)]
    pub bundle: BundleFlag,
    /// The cluster that it must be the chain of
    #[arg(long, value_name = "ID")]
    pub cluster: Option<revoada_core::ClusterId>,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `chain export`.
#[derive(Debug, Args)]
pub struct ChainExportArgs {
    /// The file; `-` is standard output
    #[arg(long, value_name = "FILE", required = true)]
    pub out: PathBuf,
}

/// `recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Do not ask
    #[arg(short, long)]
    pub yes: bool,
    /// Go on even though another reachable member holds more of the log
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `completion`.
#[derive(Debug, Args)]
pub struct CompletionArgs {
    /// The shell
    #[arg(value_name = "SHELL", value_parser = ["bash", "zsh", "fish"])]
    pub shell: String,
}

impl CompletionArgs {
    /// The shell as the generator knows it.
    pub fn shell(&self) -> Shell {
        match self.shell.as_str() {
            "zsh" => Shell::Zsh,
            "fish" => Shell::Fish,
            _ => Shell::Bash,
        }
    }
}

/// `version`.
#[derive(Debug, Args)]
pub struct VersionArgs {
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `/var/lib/engenho` for root, else `$XDG_DATA_HOME/engenho`, else `~/.local/share/engenho`.
fn default_data_dir() -> PathBuf {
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
        _ => PathBuf::from("/var/lib/engenho"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_directory_depends_on_the_user() {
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
