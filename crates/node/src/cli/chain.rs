//! Arguments of `chain`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use revoada_core::chain::note::NoteKey;

use super::OutputFlag;

/// Subcommands of `chain`.
#[derive(Debug, Subcommand)]
pub enum ChainCommand {
    /// List all entries (blocks) of the membership history
    #[command(after_help = "Examples:\n  engenho chain log\n  engenho chain log --bundle chain.json")]
    Log(ChainLogArgs),
    /// Show one entry (block) of the membership history with its signatures
    #[command(after_help = "Examples:\n  engenho chain show 3\n  engenho chain show 3 -o json")]
    Show(ChainShowArgs),
    /// Verify the chain's hash links, membership rules and signatures
    #[command(after_help = "Examples:\n  \
        engenho chain verify\n  \
        engenho chain verify --bundle chain.json --cluster 3f2a...\n  \
        engenho chain verify --bundle chain.json --at 2026-03-01T14:30:00Z\n\n\
        With --bundle, neither a running member nor a data directory is needed. Without --cluster, the command proves\n\
        only that the chain is internally consistent.")]
    Verify(ChainVerifyArgs),
    /// Export the chain to a bundle file for offline verification
    #[command(
        after_help = "Examples:\n  engenho chain export --out chain.json\n  engenho chain export --out - | gzip > chain.json.gz"
    )]
    Export(ChainExportArgs),
}

/// The `--bundle` flag.
#[derive(Debug, Args)]
pub struct BundleFlag {
    /// Read the chain from this exported bundle instead of the running member
    #[arg(long, value_name = "FILE")]
    pub bundle: Option<PathBuf>,
}

/// Arguments of `chain log`.
#[derive(Debug, Args)]
pub struct ChainLogArgs {
    #[command(flatten)]
    pub bundle: BundleFlag,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `chain show`.
#[derive(Debug, Args)]
pub struct ChainShowArgs {
    /// Block index; 0 is the genesis block
    #[arg(value_name = "N")]
    pub index: u64,
    #[command(flatten)]
    pub bundle: BundleFlag,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `chain verify`.
#[derive(Debug, Args)]
pub struct ChainVerifyArgs {
    #[command(flatten)]
    pub bundle: BundleFlag,
    /// Expected cluster ID
    #[arg(long, value_name = "ID")]
    pub cluster: Option<revoada_core::ClusterId>,

    /// Verifier key (NAME+ID+BASE64) of an outside witness that must have cosigned the chain; repeatable
    #[arg(long, value_name = "KEY", value_parser = engenho_tameshi::cosigning::witness_key)]
    pub cosigner: Vec<NoteKey>,

    /// Number of those witnesses that suffices [default: all]
    #[arg(long, value_name = "N", requires = "cosigner")]
    pub min_cosigners: Option<std::num::NonZeroUsize>,

    /// Also list who held which role at this time (RFC 3339)
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub at: Option<u64>,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `chain export`.
#[derive(Debug, Args)]
pub struct ChainExportArgs {
    /// File to write, or `-` for standard output
    #[arg(long, value_name = "FILE", required = true)]
    pub out: PathBuf,

    /// Attach the proofs of admission for an image digest, NAMESPACE/WORKLOAD, a Receipt's name, or `all`
    #[arg(long, value_name = "SELECTOR")]
    pub receipts: Option<String>,
}

/// Parses a time. The result is the end of its second, because `chain log` prints whole seconds.
fn time(text: &str) -> Result<u64, &'static str> {
    let unix_ms = engenho_apimachinery::time::parse(text).ok_or("expected a time such as 2026-03-01T14:30:00Z")?;
    Ok(unix_ms / 1000 * 1000 + 999)
}
