//! `engenho chain`: display, verification and export of the signed history of membership and roles.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use engenho_admin::chain::{GetAttachments, GetChain, IssueReceipts};
use engenho_admin::{Client, Target};
use engenho_tameshi::Export;
use revoada_core::chain::note::NoteKey;
use revoada_core::chain::{BUNDLE_BYTES_MAX, Bundle, BundleError, ChainState, Event, verify_bundle};
use serde_json::{Value, json};

use super::chain_evidence::Verification;
use super::{Invocation, LOG_HINT, Profile, Run, Scope, block_on, print_json};
use crate::cli::{Output, OutputFlag};
use crate::output::{ChainNames, CommandError, block_view, clean, log_table, print, show_block, show_genesis};

/// Inspect, verify or export the chain, the signed history of membership and role changes
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  \
    engenho chain log\n  \
    engenho chain show 7\n  \
    engenho chain export --out chain.json\n  \
    engenho chain verify --bundle chain.json --cluster 3f2a...")]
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

impl Run for ChainCommand {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).hint(LOG_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(chain(self, &cx.target))
    }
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

/// Runs a subcommand of `chain`.
async fn chain(command: ChainCommand, target: &Target) -> Result<(), CommandError> {
    match command {
        ChainCommand::Log(args) => log(args, target).await,
        ChainCommand::Show(args) => show(args, target).await,
        ChainCommand::Verify(args) => verify(args, target).await,
        ChainCommand::Export(args) => export(args, target).await,
    }
}

async fn read(flag: &BundleFlag, target: &Target) -> Result<Bundle, CommandError> {
    match &flag.bundle {
        Some(path) => Ok(read_file(path)?.bundle),
        None => Ok(Client::open(target).await?.call(&GetChain).await?),
    }
}

/// The attachments are fetched first, because receipts may add a block.
async fn fetch(target: &Target, receipts: Option<String>) -> Result<Export, CommandError> {
    let client = Client::open(target).await?;
    let attachments = match receipts {
        Some(selector) => client.call(&IssueReceipts(selector)).await?,
        None => client.call(&GetAttachments).await?,
    };
    Ok(Export {
        bundle: client.call(&GetChain).await?,
        attachments,
    })
}

fn read_file(path: &Path) -> Result<Export, CommandError> {
    let raw = foundation::input::read(path, BUNDLE_BYTES_MAX as u64).map_err(|error| {
        CommandError::failed(
            format!("failed to read bundle {}: {error}", path.display()),
            "set --bundle to a file written by `engenho chain export`",
        )
    })?;
    Export::from_json(foundation::text::decode_lossy(&raw).as_bytes()).map_err(|error| broken(&error))
}

/// Returns the error for a chain that fails verification, with the first failure and its causes.
fn broken(error: &BundleError) -> CommandError {
    CommandError::failed(
        clean(&why(error)),
        "do not trust this chain, which is corrupt, forged or from another cluster; export it again from a member",
    )
}

fn why(error: &BundleError) -> String {
    let mut text = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(inner) = cause {
        let inner_text = inner.to_string();
        if !text.contains(&inner_text) {
            text = format!("{text}: {inner_text}");
        }
        cause = inner.source();
    }
    text
}

async fn log(args: ChainLogArgs, target: &Target) -> Result<(), CommandError> {
    let bundle = read(&args.bundle, target).await?;
    if args.output.output == Output::Json {
        let names = ChainNames::of(&bundle);
        let blocks: Vec<Value> = bundle
            .blocks
            .iter()
            .map(|block| block_view(&bundle, block, &names))
            .collect();
        return print_json(
            &json!({ "clusterId": bundle.genesis.cluster_id(), "genesis": bundle.genesis, "blocks": blocks }),
        );
    }
    print(&log_table(&bundle))
}

async fn show(args: ChainShowArgs, target: &Target) -> Result<(), CommandError> {
    let bundle = read(&args.bundle, target).await?;
    let json = args.output.output == Output::Json;
    if args.index == 0 {
        return match json {
            true => print_json(&json!({ "index": 0, "hash": bundle.genesis.cluster_id(), "genesis": bundle.genesis })),
            false => print(&show_genesis(&bundle)),
        };
    }
    let Some(block) = bundle.blocks.iter().find(|block| block.index == args.index) else {
        return Err(CommandError::failed(
            format!(
                "block {} does not exist: the chain's height is {}",
                args.index,
                bundle.blocks.len()
            ),
            "run `engenho chain log` to list the blocks",
        ));
    };
    match json {
        true => print_json(&block_view(&bundle, block, &ChainNames::of(&bundle))),
        false => print(&show_block(&bundle, block)),
    }
}

async fn verify(args: ChainVerifyArgs, target: &Target) -> Result<(), CommandError> {
    let export = match &args.bundle.bundle {
        Some(path) => read_file(path),
        None => Ok(fetch(target, None).await?),
    };
    let (text, value, error) = match export {
        Ok(export) => verdict(&export.bundle, args.cluster, |output, chain| {
            output.extend(&export, chain, &args)
        }),
        Err(error) => (String::new(), refusal(None, &error), Some(error)),
    };
    match args.output.output {
        Output::Json => print_json(&value)?,
        _ if error.is_none() => print(&text)?,
        _ => {}
    }
    error.map_or(Ok(()), Err)
}

/// Verifies a bundle, and then runs `further` checks. Returns the text output, the JSON output, and any error.
fn verdict(
    bundle: &Bundle,
    cluster: Option<revoada_core::ClusterId>,
    further: impl FnOnce(&mut Verification, &ChainState) -> Result<(), CommandError>,
) -> (String, Value, Option<CommandError>) {
    match verify_bundle(bundle, cluster) {
        Ok(verified) => {
            let value = json!({
                "ok": true,
                "clusterId": verified.cluster,
                "clusterChecked": cluster.is_some(),
                "blocks": verified.blocks,
                "sealed": verified.sealed,
                "unsealed": verified.unsealed,
                "head": verified.head,
                "epoch": verified.state.epoch(),
                "recoveries": bundle.blocks.iter().filter(|block| matches!(block.event, Event::Recover { .. })).count(),
                "signers": verified.signers,
            });
            let mut output = Verification {
                text: verified.to_string(),
                json: value,
            };
            match further(&mut output, &verified.state) {
                Ok(()) => (output.text, output.json, None),
                Err(error) => (String::new(), refusal(None, &error), Some(error)),
            }
        }
        Err(error) => {
            let command = broken(&error);
            (String::new(), refusal(error.index, &command), Some(command))
        }
    }
}

fn refusal(block: Option<u64>, error: &CommandError) -> Value {
    json!({ "ok": false, "block": block, "error": error.message })
}

async fn export(args: ChainExportArgs, target: &Target) -> Result<(), CommandError> {
    let export = fetch(target, args.receipts).await?;
    let (bundle, json) = (&export.bundle, export.to_json().map_err(|error| broken(&error))?);
    if args.out.as_os_str() == "-" {
        return print(&json);
    }
    let text = json.clone();
    let as_caller = move |path: &std::path::Path| -> anyhow::Result<()> {
        std::fs::create_dir_all(path.with_file_name(""))?;
        Ok(foundation::file::replace(path, &text, foundation::file::PRIVATE)?)
    };
    let written = engenho_cli::sudo::write(engenho_cli::sudo::SudoUser::current(), &args.out, as_caller, |_| {
        Ok(json)
    });
    written.map_err(|error| {
        CommandError::failed(
            format!("failed to write {}: {error}", args.out.display()),
            "set --out to a file in a writable directory",
        )
    })?;
    print(&format!(
        "{} blocks of cluster {} written to {}",
        bundle.blocks.len(),
        bundle.genesis.cluster_id(),
        args.out.display()
    ))
}

#[cfg(test)]
mod tests {
    use revoada_core::ClusterId;

    use super::*;
    use crate::output::example_bundle;

    /// Runs `chain verify --bundle` on a file with this content, without a data directory.
    fn verify_file(content: &str, cluster: Option<ClusterId>) -> Result<(), CommandError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("chain.json");
        std::fs::write(&path, content).unwrap();
        let mut line: Vec<std::ffi::OsString> =
            ["engenho", "chain", "verify", "--data-dir", "/nonexistent", "--bundle"]
                .map(Into::into)
                .into();
        line.push(path.into());
        if let Some(cluster) = cluster {
            line.extend(["--cluster".into(), cluster.to_string().into()]);
        }
        super::super::execute(crate::cli::parse(&line).unwrap())
    }

    #[test]
    fn valid_bundle_verifies_offline() {
        let bundle = example_bundle();
        let json = bundle.to_json().unwrap();
        verify_file(&json, None).unwrap();
        verify_file(&json, Some(bundle.genesis.cluster_id())).unwrap();
        let (text, value, error) = verdict(&bundle, None, |_, _| Ok(()));
        assert_eq!(
            text,
            format!("ok: 4 blocks, 3 sealed, head {}", bundle.blocks[3].hash())
        );
        assert_eq!(
            (error, &value["unsealed"], &value["clusterChecked"]),
            (None, &json!([3]), &json!(false))
        );
    }

    #[test]
    fn tampered_bundle_reports_the_first_bad_block() {
        let good = example_bundle();
        let cluster = good.genesis.cluster_id();
        let refused = |bundle: &Bundle| {
            let error = verify_file(&bundle.to_json().unwrap(), Some(cluster)).unwrap_err();
            assert_eq!(error.exit_code(), 1);
            error.message
        };
        let bent = |change: &dyn Fn(&mut Bundle)| {
            let mut bundle = good.clone();
            change(&mut bundle);
            refused(&bundle)
        };
        let dropped = bent(&|bundle| drop(bundle.blocks.remove(1)));
        assert!(dropped.starts_with("block 2: "), "{dropped}");
        assert!(bent(&|bundle| bundle.blocks.swap(0, 1)).starts_with("block 1: "));
        assert!(bent(&|bundle| bundle.blocks[1].reason = "another".into()).starts_with("block 2: "));
        assert!(bent(&|bundle| bundle.seals[0].signatures[0].signature[5] ^= 1).starts_with("block 1: the seal"));
        assert!(bent(&|bundle| bundle.genesis.created_ms += 1).contains("the genesis is that of cluster"));
        let cut = bent(&|bundle| {
            bundle.blocks.pop();
            bundle.seals.pop();
        });
        assert!(
            cut.contains("the checkpoint covers genesis and 4 blocks, the bundle has 3"),
            "{cut}"
        );
        let (_, value, error) = verdict(&good, Some(ClusterId([9; 32])), |_, _| Ok(()));
        assert_eq!((value["ok"].clone(), error.unwrap().exit_code()), (json!(false), 1));
    }

    #[test]
    fn flipped_bytes_fail_verification() {
        let good = example_bundle();
        let json = good.to_json().unwrap();
        let cluster = good.genesis.cluster_id();
        // Flipping every byte takes seconds in a debug build. Every seventh byte still covers each kind of field.
        for at in (0..json.len() - 1).step_by(7) {
            let mut bytes = json.clone().into_bytes();
            bytes[at] ^= 1;
            let held = Bundle::from_json(&bytes).is_ok_and(|bundle| verify_bundle(&bundle, Some(cluster)).is_ok());
            assert!(!held, "byte {at}");
        }
    }

    #[test]
    fn malformed_or_missing_bundle_is_rejected() {
        for content in ["", "{}", "garbage", "[1,2]"] {
            let error = verify_file(content, None).unwrap_err();
            assert_eq!(error.exit_code(), 1, "{content}");
        }
        let arguments = ["engenho", "chain", "verify", "--bundle", "/nonexistent/x"].map(Into::into);
        let error = super::super::execute(crate::cli::parse(&arguments).unwrap()).unwrap_err();
        assert!(error.message.contains("failed to read bundle /nonexistent/x"));
    }
}
