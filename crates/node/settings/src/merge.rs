//! A member's configuration with the cluster's values, validated by the readers of a start.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, bail};
use clap::Parser;
use engenho_cli::effective::{EffectiveConfig, Origin};
use engenho_cli::output::CommandError;
use rustix::fs::{Access, access};

use super::document::{MemoryFiles, without_memory_paths};
use super::keys;
use super::plan::{InUse, Values};
use super::record::Value;
use crate::config::{Mode, RunConfig};
use crate::flags::UpLine;
use crate::source::check_files;

/// The inputs of a configuration that are no settings.
#[derive(Clone)]
pub(crate) struct Base {
    pub data_dir: PathBuf,
    /// The issuer of service account tokens, which no OIDC provider may have.
    pub issuer: String,
}

/// A valid configuration.
pub(crate) struct Merged {
    pub config: RunConfig,
    pub effective: EffectiveConfig,
    /// The cluster's values that are left out, with the reason.
    pub failed: BTreeMap<String, String>,
}

/// Returns the texts that the flag would have.
pub(crate) fn texts(value: &Value, files: &MemoryFiles) -> Result<Vec<String>> {
    match &value.file {
        Some(file) => Ok(vec![files.path(file)?.display().to_string()]),
        None => Ok(value.values.clone()),
    }
}

fn describe(error: &CommandError) -> anyhow::Error {
    let text = format!("{}; {}", error.message, error.hint);
    anyhow!(without_memory_paths(text.trim_end_matches("; ")))
}

/// Returns the stored values. A node has the repository of volume backups without its passphrase, and uses a relay.
fn with_relay(in_use: &InUse) -> Values {
    let mut values = in_use.stored.clone();
    if in_use.is_complete && values.contains_key(keys::REPOSITORY) {
        values.entry(keys::PASSPHRASE.to_owned()).or_insert_with(|| Value {
            values: vec![engenho_volume_backup::RepositoryConfig::RELAYED.to_owned()],
            ..Value::default()
        });
    }
    values
}

/// Returns a member's flags without those for the cluster's settings.
fn machine_flags(own: &EffectiveConfig) -> EffectiveConfig {
    let mut flags = own.clone();
    keys::storable().for_each(|key| flags.reset(key));
    flags
}

/// Returns the configuration of a member's flags without those for the cluster's settings, if that is valid.
pub fn machine_config(own: &EffectiveConfig, data_dir: &Path) -> Option<RunConfig> {
    let base = Base {
        data_dir: data_dir.to_owned(),
        issuer: engenho_member::keys::ISSUER.to_owned(),
    };
    let built = base.build(&machine_flags(own), &Values::new(), &MemoryFiles::default());
    built.ok().map(|merged| merged.config)
}

impl Base {
    /// Returns the configuration with all of `supplied`, or the reason that it is invalid.
    pub(crate) fn build(&self, own: &EffectiveConfig, supplied: &Values, files: &MemoryFiles) -> Result<Merged> {
        let mut effective = own.clone();
        for (key, value) in supplied {
            effective.replace(key, texts(value, files)?);
        }
        let mut line = vec!["up".to_owned()];
        for key in keys::all() {
            let name = key.name.as_str();
            // A configuration file may have the names without a CA, but a command line may not.
            let is_unused = name == keys::PROXY_NAMES && !supplied.contains_key(name) && !effective.has(keys::PROXY_CA);
            if effective.origin(name) == Origin::Default || is_unused {
                continue;
            }
            line.extend(effective.values(name).iter().filter_map(|value| match key.is_switch {
                true => (value == "true").then(|| format!("--{name}")),
                false => Some(format!("--{name}={value}")),
            }));
        }
        let parsed = UpLine::try_parse_from(line).map_err(|error| {
            let text = error.render().to_string();
            let first = text.split("\n\n").next().unwrap_or_default();
            anyhow!(Vec::from_iter(first.trim_start_matches("error: ").split_whitespace()).join(" "))
        })?;
        let config = parsed.up.node.into_config(Mode::Up, &self.data_dir);
        let config = config.map_err(|error| describe(&error))?;
        check_files(&config, &self.issuer).map_err(|error| describe(&error.into()))?;
        let audit = self.data_dir.join("audit");
        let is_unusable = || audit.exists() && (!audit.is_dir() || access(&audit, Access::WRITE_OK).is_err());
        if (config.live.audit_policy.is_some() || config.is_hardened) && is_unusable() {
            bail!("{} is not a writable directory: move it away", audit.display());
        }
        let failed = BTreeMap::new();
        Ok(Merged {
            config,
            effective,
            failed,
        })
    }

    /// Like [`Self::build`], but leaves out the values that do not work on this member, so that it can start.
    pub(crate) fn merge(&self, own: &EffectiveConfig, in_use: &InUse, files: &MemoryFiles) -> Result<Merged> {
        let mut own = if in_use.is_complete {
            machine_flags(own)
        } else {
            own.clone()
        };
        keys::find(keys::BACKUP).into_iter().for_each(|key| own.reset(key));
        let own = &own;
        let supplied = &with_relay(in_use);
        let error = match self.build(own, supplied, files) {
            Ok(merged) => return Ok(merged),
            Err(error) => error,
        };
        let mut accepted = Values::new();
        let mut best = self.build(own, &accepted, files).map_err(|_| error)?;
        // A value can depend on a later one, such as a repository on its passphrase.
        loop {
            let count = accepted.len();
            let mut failed = BTreeMap::new();
            for (key, value) in supplied {
                if accepted.insert(key.clone(), value.clone()).is_some() {
                    continue;
                }
                match self.build(own, &accepted, files) {
                    Ok(merged) => best = merged,
                    Err(error) => {
                        accepted.remove(key);
                        failed.insert(key.clone(), format!("{error:#}"));
                    }
                }
            }
            if accepted.len() == count {
                return Ok(Merged { failed, ..best });
            }
        }
    }

    /// Checks the values as a member without settings of its own would use them.
    pub(crate) fn validate(&self, values: &Values) -> Result<()> {
        self.build(&EffectiveConfig::default(), values, &MemoryFiles::default())
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::super::record::tests::{file, text};
    use super::*;

    fn flags(line: &str) -> EffectiveConfig {
        let mut command = <UpLine as clap::CommandFactory>::command();
        let matches = command.try_get_matches_from_mut(line.split(' ')).unwrap();
        EffectiveConfig::new(&command, &matches, Path::new(""), Vec::new())
    }

    fn base() -> Base {
        Base {
            data_dir: "/d".into(),
            issuer: "https://issuer.test".to_owned(),
        }
    }

    fn values<const N: usize>(all: [(&str, Value); N]) -> Values {
        all.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
    }

    #[test]
    fn invalid_values_are_refused_by_the_readers_of_a_start() {
        for (key, value, expected) in [
            ("store-quota", text("much"), "expected a size"),
            ("disable", text("all"), "possible values"),
            ("token-auth-file", file("hunter2"), "(cluster setting)"),
            ("audit-policy", file("kind: Pod"), "audit policy"),
            ("volume-backup-repository", text("/mnt"), "requires a passphrase"),
            ("s3-credentials-file", file("hunter2"), "line 1"),
        ] {
            let error = base().validate(&values([(key, value)])).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn value_that_conflicts_with_the_machine_is_left_out() {
        let own = flags("up --data-dir=/d --cni=/c --store-quota=1Gi");
        let supplied = values([
            ("pod-encryption", text("on")),
            ("requestheader-allowed-names", text("proxy")),
            (
                "s3-credentials-file",
                file("AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b"),
            ),
            ("snapshot-s3", text("s3://bucket")),
            ("store-quota", text("2Gi")),
        ]);
        let files = MemoryFiles::default();
        let in_use = InUse {
            stored: supplied,
            ..InUse::default()
        };
        let Merged { config, failed, .. } = base().merge(&own, &in_use, &files).unwrap();
        assert!(failed.keys().eq(["pod-encryption", "requestheader-allowed-names"]));
        assert_eq!(config.store_quota, Some(2 << 30));
        assert!(config.snapshots.s3.is_some() && config.network.cni.is_some());
    }

    #[test]
    fn complete_record_replaces_even_flags_that_are_invalid() {
        let own = flags("up --data-dir=/d --zone=a --profile=hardened --registries=/nonexistent");
        let mut in_use = InUse::default();
        assert!(base().merge(&own, &in_use, &MemoryFiles::default()).is_err());
        in_use.is_complete = true;
        let config = base().merge(&own, &in_use, &MemoryFiles::default()).unwrap().config;
        assert!(!config.is_hardened && config.live.registries.is_none());
        assert_eq!(config.zone, machine_config(&own, Path::new("/d")).unwrap().zone);
    }
}
