//! The settings with which a member starts: its own, and the cluster's from its cache.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use anyhow::{Context, Result, anyhow};
use engenho_member::keys::KeyStore;
use engenho_member::settings::ClusterSettings;
use revoada::MembershipView;
use revoada_core::MemberId;
use revoada_core::key::SecretKey;

use super::cache::Cache;
use super::document::MemoryFiles;
use super::merge::Base;
use super::plan::{self, OwnValues, Values};
use super::record::Record;
use super::{keys, local};
use crate::cli::{self, EffectiveConfig};
use crate::run::config::{LiveConfig, Mode, RunConfig};
use crate::run::reload::ConfigSource;

/// The state at the start of the process.
pub struct Started {
    /// The flags' values with the cluster's.
    pub effective: EffectiveConfig,
    /// The reloadable settings without the cluster's.
    pub own_live: LiveConfig,
    pub(super) arguments: Vec<OsString>,
    pub(super) own: EffectiveConfig,
    pub(super) own_values: OwnValues,
    /// The cluster's values that won, including those in `failed`.
    pub(super) supplied: Values,
    pub(super) failed: BTreeMap<String, String>,
    pub(super) base: Base,
    pub(super) files: MemoryFiles,
    pub(super) cache: Cache,
    /// The result of [`Cache::load`].
    pub(super) cached: Option<(Record, bool)>,
}

impl Started {
    /// Reads the cache, and puts the cluster's values into `config`.
    pub async fn load(
        config: &mut RunConfig,
        source: &ConfigSource,
        key: &SecretKey,
        known: &MembershipView,
        key_store: &KeyStore,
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
        let supplied = cached
            .as_ref()
            .map(|(record, _)| plan::supplied(record, key.member_id(), &own_values));
        let mut started = Self {
            effective: source.effective.clone(),
            own_live: config.live.clone(),
            arguments: source.arguments.clone(),
            own: source.effective.clone(),
            own_values,
            supplied: supplied.unwrap_or_default(),
            failed: BTreeMap::new(),
            base: Base {
                data_dir: config.data_dir.clone(),
                issuer: ClusterSettings::of(known)?.issuer,
            },
            files: MemoryFiles::default(),
            cache,
            cached,
        };
        if !started.supplied.is_empty() {
            let merged = started.base.merge(&started.own, &started.supplied, &started.files)?;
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

/// Returns the values of `record` that would fail at the next start, or the reason that this would fail as a whole.
pub(super) fn rehearse(
    base: &Base,
    arguments: &[OsString],
    record: &Record,
    me: MemberId,
) -> Result<BTreeMap<String, String>> {
    let mut cli = cli::parse(arguments).map_err(|stop| match stop {
        cli::ParseError::Usage(error) => anyhow!(error.message),
        cli::ParseError::Help(_) => anyhow!("its command line is invalid"),
    })?;
    let flags = cli.command.node_flags().context("it has no flags")?;
    let own = flags.clone().into_config(Mode::Up, &base.data_dir);
    own.map_err(|error| anyhow!(error.message))?;
    let supplied = plan::supplied(record, me, &local::read_all(&cli.effective));
    Ok(base.merge(&cli.effective, &supplied, &MemoryFiles::default())?.failed)
}
