//! `engenho volume check` and `rehearse`.

use std::path::Path;

use clap::Args;
use engenho_settings::flags::RepositoryFlags;
use engenho_volume_backup::ClaimName;
use engenho_volume_backup::verify::{self, ReadData, parse_subset};
use serde_json::json;

use super::volume_backup::own_member;
use super::volume_backup::{of_schedule, source_repository};
use super::{block_on, print_json};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, bytes, clean, duration, print, rfc3339};

const REPOSITORY_HINT: &str = "check --repository and --passphrase-file";

/// Arguments of `volume check`.
#[derive(Debug, Args)]
#[command(mut_arg("repository", of_schedule), mut_arg("passphrase_file", |arg| arg.required(false)))]
pub struct VolumeCheckArgs {
    /// Also read and verify all data
    #[arg(long)]
    pub read_data: bool,
    /// Also read and verify a part of the data: N/M for the Nth of M parts, or a percentage
    #[arg(long, value_name = "PART", value_parser = parse_subset, conflicts_with = "read_data")]
    pub read_data_subset: Option<ReadData>,
    /// Repair the index, so that the next backups store lost data again
    #[arg(long)]
    pub repair: bool,
    #[command(flatten)]
    pub repository: RepositoryFlags,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `volume rehearse`.
#[derive(Debug, Args)]
#[command(mut_arg("repository", of_schedule), mut_arg("passphrase_file", |arg| arg.required(false)))]
pub struct VolumeRehearseArgs {
    /// Claim whose backup to read
    #[arg(value_name = "NAMESPACE/CLAIM")]
    pub claim: ClaimName,
    /// Backup to read, as printed by `engenho volume backups` [default: the newest]
    #[arg(long, value_name = "ID")]
    pub backup: Option<String>,
    #[command(flatten)]
    pub repository: RepositoryFlags,
    #[command(flatten)]
    pub output: OutputFlag,
}

pub(super) fn check(args: &VolumeCheckArgs, data_dir: &Path) -> Result<(), CommandError> {
    let VolumeCheckArgs {
        read_data,
        read_data_subset,
        repair,
        repository,
        output,
    } = args;
    let read_data = read_data_subset.unwrap_or(if *read_data { ReadData::All } else { ReadData::None });
    let checked = verify::check(data_dir, &source_repository(repository, data_dir)?, read_data, *repair)
        .map_err(|error| CommandError::from(error).or_hint(REPOSITORY_HINT))?;
    if output.output == Output::Json {
        print_json(&json!(checked))?;
    } else {
        checked.lines().iter().try_for_each(|line| print(&clean(line)))?;
    }
    if checked.intact {
        return Ok(());
    }
    let hint = if *repair {
        "run `engenho volume backup` for the claims, check again, and forget the backups that stay damaged"
    } else {
        "put missing files back if you can, and then repeat the command with --repair"
    };
    Err(CommandError::failed("the backup repository is damaged", hint))
}

pub(super) fn rehearse(args: &VolumeRehearseArgs, data_dir: &Path) -> Result<(), CommandError> {
    let VolumeRehearseArgs {
        claim,
        backup,
        repository,
        output,
    } = args;
    let (config, mut cluster) = (source_repository(repository, data_dir)?, String::new());
    // Without a member, the backups of one cluster are still unambiguous.
    let _ = block_on(async {
        cluster = own_member(data_dir).await?.0;
        Ok(())
    });
    let done = verify::rehearse(data_dir, &config, &cluster, claim, backup.as_deref())
        .map_err(|error| CommandError::from(error).or_hint(REPOSITORY_HINT))?;
    if output.output == Output::Json {
        return print_json(&json!(done));
    }
    print(&format!(
        "backup {:.8} of {claim} from {} is intact: read {} in {}; a restore needs {} of disk space",
        done.backup.id,
        rfc3339(done.backup.time_ms),
        bytes(done.bytes),
        duration(done.duration_ms),
        bytes(done.needed_bytes)
    ))
}
