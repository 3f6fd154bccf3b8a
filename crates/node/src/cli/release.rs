//! Arguments of `engenho upgrade keys`.

use std::path::PathBuf;

use clap::Subcommand;

use super::OutputFlag;

/// Subcommands of `upgrade keys`.
#[derive(Debug, Clone, Subcommand)]
pub enum ReleaseKeysCommand {
    /// Trust a public key to sign releases; from the first key on, members verify every upgrade
    #[command(after_help = "Examples:\n  engenho upgrade keys add release.pub")]
    Add {
        /// Ed25519 public keys in PEM
        #[arg(value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// List the fingerprints of the release keys
    #[command(alias = "ls", after_help = "Examples:\n  engenho upgrade keys list")]
    List(OutputFlag),
    /// Remove a release key; a running upgrade that it signed stops
    #[command(
        alias = "rm",
        after_help = "Examples:\n  engenho upgrade keys remove sha256:1f3a9c0e"
    )]
    Remove {
        /// Fingerprint of the key, or at least its first 8 digits
        #[arg(value_name = "FINGERPRINT")]
        fingerprint: String,
        /// Do not ask for confirmation before removing the last key
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
}
