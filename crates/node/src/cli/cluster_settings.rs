//! Arguments of `engenho config get`, `set`, `unset` and `adopt`.

use clap::{Args, Subcommand};

use super::OutputFlag;

/// Subcommands of `config` for the settings that the cluster stores.
#[derive(Debug, Clone, Subcommand)]
pub enum SettingsCommand {
    /// Show the cluster's settings, who changed them, and their state on each member
    #[command(after_help = "Examples:\n  \
        engenho config get\n  \
        engenho config get audit-policy\n  \
        engenho config get audit-policy --raw > audit.yaml\n  \
        engenho config get --history")]
    Get {
        /// Setting to show for each member [default: all that are set]
        #[arg(value_name = "KEY")]
        key: Option<String>,
        /// List the latest changes
        #[arg(long)]
        history: bool,
        /// Print only the stored value or file, unless it is a secret
        #[arg(long, requires = "key", conflicts_with = "history")]
        raw: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Store settings in the cluster, and wait until the members have applied them
    #[command(after_help = "Examples:\n  \
        engenho config set authentication-config ./oidc.yaml\n  \
        engenho config set disable gateway,helm\n  \
        engenho config set snapshot-s3=s3://backups/cluster s3-credentials-file=./s3.env\n\n\
        A file is read here and stored with the files that it names. Flags only seed the settings of a new cluster.\n\
        Where a setting needs it, the members restart one at a time. Pods keep running.")]
    Set {
        /// KEY VALUE, or any number of KEY=VALUE
        #[arg(value_name = "SETTING", required = true)]
        settings: Vec<String>,
        #[command(flatten)]
        change: ChangeFlags,
    },
    /// Remove settings from the cluster, so that the members use the defaults
    #[command(after_help = "Examples:\n  engenho config unset authorization-config")]
    Unset {
        /// Settings to remove
        #[arg(value_name = "KEY", required = true)]
        keys: Vec<String>,
        #[command(flatten)]
        change: ChangeFlags,
    },
    /// Set the cluster's settings to the values of this member's flags, variables and configuration file
    #[command(after_help = "Examples:\n  engenho config adopt --dry-run\n  engenho config adopt audit-policy")]
    Adopt {
        /// Settings to store [default: all that this member sets]
        #[arg(value_name = "KEY")]
        keys: Vec<String>,
        #[command(flatten)]
        change: ChangeFlags,
    },
}

/// Flags of the commands that change settings.
#[derive(Debug, Clone, Args)]
pub struct ChangeFlags {
    /// Only validate, and list the settings that would change
    #[arg(long)]
    pub dry_run: bool,
    /// Do not wait for the members to apply the change
    #[arg(long, conflicts_with = "dry_run")]
    pub no_wait: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}
