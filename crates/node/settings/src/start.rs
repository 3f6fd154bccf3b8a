//! The settings with which a member starts: its machine's, and the cluster's from its cache.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use anyhow::{Result, anyhow};
use engenho_cli::effective::EffectiveConfig;
use engenho_cli::output::CommandError;
use engenho_member::keys::KeyStore;
use engenho_member::settings::ClusterSettings;
use revoada::MembershipView;
use revoada_core::format;
use revoada_core::key::SecretKey;

use super::cache::Cache;
use super::document::{Document, MemoryFiles};
use super::merge::Base;
use super::plan::{InUse, OwnValues, Values};
use super::record::Record;
use super::{keys, local};
use crate::config::{LiveConfig, Mode, RunConfig};
use crate::source::{ConfigSource, Parse, check_files};

/// The state at the start of the process.
pub struct Started {
    /// The flags' values with the cluster's.
    pub effective: EffectiveConfig,
    /// The reloadable settings without the cluster's.
    pub own_live: LiveConfig,
    pub(super) arguments: Vec<OsString>,
    pub(super) parse: Parse,
    pub(super) own: EffectiveConfig,
    pub(super) own_values: OwnValues,
    /// Includes the values in `failed`.
    pub(super) in_use: InUse,
    /// The member runs `engenho join`, and has never had the cluster's settings.
    pub(super) is_joining: bool,
    pub(super) failed: BTreeMap<String, String>,
    pub(super) base: Base,
    pub(super) files: MemoryFiles,
    pub(super) cache: Cache,
    /// The result of [`Cache::load`].
    pub(super) cached: Option<(Record, bool)>,
    /// The passphrase of `backup` that the member is going to store in its new cluster.
    pub(super) generated_passphrase: Option<Document>,
}

impl Started {
    /// Reads the cache, and puts the cluster's values into `config`. A member that creates its cluster at
    /// `founding_level` starts with the values that it is going to store.
    pub async fn load(
        config: &mut RunConfig,
        source: &ConfigSource,
        key: &SecretKey,
        known: &MembershipView,
        key_store: &KeyStore,
        founding_level: Option<u32>,
    ) -> Result<Self> {
        let cache = Cache::new(&config.data_dir, key, known.chain().cluster(), key_store.provider())?;
        let cached = cache.load().await.unwrap_or_else(|error| {
            let error = format!("{error:#}");
            tracing::warn!(
                error,
                "failed to read the copy of the cluster's settings; fetching them again"
            );
            None
        });
        let own_values = local::read_all(&source.effective);
        let issuer = ClusterSettings::of(known)?.issuer;
        let is_seeding = cached.is_none() && founding_level.is_some();
        let mut first = Record::default();
        if is_seeding {
            // These errors name the files.
            check_files(config, &issuer)?;
            first = Record::seed(&seeds(&own_values)?, key.member_id());
            first.complete = founding_level.is_some_and(format::has_custody);
            for (name, value) in first.values().iter().filter(|_| !first.complete) {
                if let Some(part) = super::level::newer_part(name, value) {
                    return Err(unstorable(name, &format!("{part} needs format level 7")).into());
                }
            }
        }
        let in_use = InUse::of(cached.as_ref().map_or(&first, |(record, _)| record), &own_values);
        if let Some(error) = source.invalid_flags.clone().filter(|_| !in_use.is_complete) {
            return Err(error.into());
        }
        let has_served = config.data_dir.join("admin.kubeconfig").exists();
        let mut started = Self {
            effective: source.effective.clone(),
            own_live: config.live.clone(),
            arguments: source.arguments.clone(),
            parse: source.parse,
            own: source.effective.clone(),
            own_values,
            in_use,
            is_joining: source.effective.command() == "join" && cached.is_none() && !has_served,
            failed: BTreeMap::new(),
            base: Base {
                data_dir: config.data_dir.clone(),
                issuer,
            },
            files: MemoryFiles::default(),
            cache,
            cached,
            generated_passphrase: first.generated_passphrase,
        };
        let drops_flags = started.in_use.is_complete || started.own_values.contains_key(keys::BACKUP);
        if !started.in_use.stored.is_empty() || drops_flags && !started.own_values.is_empty() {
            let merged = started.base.merge(&started.own, &started.in_use, &started.files)?;
            if let Some((key, error)) = merged.failed.first_key_value().filter(|_| is_seeding) {
                return Err(unstorable(key, error).into());
            }
            // The start has adapted these to the host's IP family.
            *config = RunConfig {
                mode: config.mode.clone(),
                api: config.api,
                mesh: config.mesh,
                pod_cidr: config.pod_cidr.clone(),
                service_cidr: config.service_cidr.clone(),
                ..merged.config
            };
            started.effective = merged.effective;
            started.failed = merged.failed;
        }
        if let Some(file) = started.effective.values(keys::S3_CREDENTIALS).first() {
            engenho_s3::variables::install(Path::new(file));
        }
        Ok(started)
    }
}

fn unstorable(key: &str, reason: &str) -> CommandError {
    CommandError::usage(
        format!("the new cluster cannot store {key}: {reason}"),
        format!("correct --{key}, or remove it"),
    )
}

/// Returns the values of a new cluster.
fn seeds(flags: &OwnValues) -> Result<Values, CommandError> {
    let mut values = Values::new();
    for (name, value) in flags {
        let value = value.clone().map_err(|error| unstorable(name, &error.message))?;
        let checked = value.check(keys::require(name)?);
        checked.map_err(|error| unstorable(name, &format!("{error:#}")))?;
        values.insert(name.clone(), value);
    }
    Ok(values)
}

/// Returns the values of `record` that would fail at the next start, or the reason that this would fail as a whole.
pub(super) fn rehearse(
    base: &Base,
    parse: Parse,
    arguments: &[OsString],
    record: &Record,
) -> Result<BTreeMap<String, String>> {
    let (flags, effective) = parse(arguments)?;
    if !record.complete {
        let own = flags.into_config(Mode::Up, &base.data_dir);
        own.map_err(|error| anyhow!(error.message))?;
    }
    let in_use = InUse::of(record, &local::read_all(&effective));
    Ok(base.merge(&effective, &in_use, &MemoryFiles::default())?.failed)
}
