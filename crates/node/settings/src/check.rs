//! The refusal of flags that differ from the cluster's settings, for `install`, `join` and `config check`.

use std::path::Path;

use anyhow::{Context, Result};
use engenho_cli::effective::{EffectiveConfig, Origin};
use engenho_cli::output::CommandError;
use engenho_host::identity;
use foundation::failure::FailureKind;

use super::cache::{Cache, has_copy};
use super::record::Record;
use super::{local, plan};

/// Refuses the flags that differ from a member's part of the record. Reads the files that they name.
pub(super) fn refuse_conflicts(part: &Record, flags: &EffectiveConfig) -> Result<(), CommandError> {
    let mut own = local::read_all(flags);
    // The AWS variables of this process need not be those of the member.
    own.retain(|key, _| part.complete && flags.origin(key) != Origin::Default);
    let keys = plan::conflicts(part, &own);
    if keys.is_empty() {
        return Ok(());
    }
    let settings = Vec::from_iter(keys.iter().map(|key| local::as_argument(key, flags)));
    Err(CommandError::new(
        FailureKind::Refused,
        format!("the cluster has another value of {}", keys.join(", ")),
        format!(
            "run `engenho config set {}` on a control member to change it for all members, or remove it from this \
             member's flags, variables and configuration file",
            settings.join(" ")
        ),
    ))
}

async fn load_copy(data_dir: &Path) -> Result<Option<Record>> {
    let Some(identity) = identity::load(data_dir).await? else {
        return Ok(None);
    };
    let cache = Cache::new(data_dir, &identity.key, identity.known.chain().cluster(), None)?;
    Ok(cache.load().await?.map(|(part, _)| part))
}

/// Refuses the flags that differ from the copy of the member in `data_dir`, which need not run. Returns a warning if that
/// copy is unreadable, which must not prevent the member's repair.
pub async fn check_flags(data_dir: &Path, flags: &EffectiveConfig) -> Result<Option<String>, CommandError> {
    if !has_copy(data_dir) {
        return Ok(None);
    }
    let loaded = load_copy(data_dir).await;
    match loaded.context("the flags were not compared with the cluster's settings") {
        Ok(part) => part
            .map_or(Ok(()), |part| refuse_conflicts(&part, flags))
            .map(|()| None),
        Err(error) => Ok(Some(format!("{error:#}"))),
    }
}
