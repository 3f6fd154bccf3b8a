//! Parser of `KubeSchedulerConfiguration` (`kubescheduler.config.k8s.io/v1`).

mod args;
mod plugins;
mod reader;

use std::collections::BTreeSet;

use serde_json::Value;

pub use reader::ConfigError;

use crate::framework::{ExtensionPoint, Plugin};
use crate::profile::{DEFAULT_SCHEDULER, Profile, take_device_score};
use reader::{Fields, invalid, list, name, whole};

/// Scheduler configuration.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// One profile per `schedulerName`.
    pub profiles: Vec<Profile>,
    /// `podInitialBackoffSeconds`, in milliseconds.
    pub backoff_first_ms: u64,
    /// `podMaxBackoffSeconds`, in milliseconds.
    pub backoff_max_ms: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            profiles: vec![Profile::default()],
            backoff_first_ms: 1_000,
            backoff_max_ms: 10_000,
        }
    }
}

impl Config {
    /// Parses a configuration.
    ///
    /// # Errors
    /// A field is unknown, has the wrong type, or has an invalid or unsupported value. The error names the field.
    pub fn read(value: &Value) -> Result<Self, ConfigError> {
        let mut fields = Fields::new("", value)?;
        expect(&mut fields, "apiVersion", "kubescheduler.config.k8s.io/v1")?;
        expect(&mut fields, "kind", "KubeSchedulerConfiguration")?;
        // These fields configure the kube-scheduler process, which does not exist here. They are accepted and ignored.
        for unused in [
            "leaderElection",
            "clientConnection",
            "enableProfiling",
            "enableContentionProfiling",
            "delayCacheUntilActive",
        ] {
            fields.take(unused);
        }
        if let Some((path, parallelism)) = fields.take("parallelism") {
            whole(&path, parallelism, 1, i64::from(i32::MAX))?;
        }
        if let Some((path, extenders)) = fields.take("extenders")
            && !list(&path, extenders)?.is_empty()
        {
            return Err(invalid(&path, "scheduler extenders are not supported"));
        }
        let percent = fields.whole("percentageOfNodesToScore", 0, 100)?;
        let first = fields
            .whole("podInitialBackoffSeconds", 1, i64::from(i32::MAX))?
            .unwrap_or(1);
        let most = fields.whole("podMaxBackoffSeconds", 1, i64::from(i32::MAX))?;
        if most.is_some_and(|most| most < first) {
            return Err(invalid(
                "podMaxBackoffSeconds",
                "must be greater than or equal to podInitialBackoffSeconds",
            ));
        }
        let profiles = fields.take("profiles");
        fields.done()?;
        let profiles = match profiles {
            Some((path, value)) => list(&path, value)?
                .iter()
                .enumerate()
                .map(|(at, profile)| read_profile(&format!("{path}[{at}]"), profile, percent))
                .collect::<Result<Vec<_>, _>>()?,
            None => Vec::new(),
        };
        let profiles = if profiles.is_empty() {
            vec![default_profile(percent)]
        } else {
            profiles
        };
        let mut names = BTreeSet::new();
        for (at, profile) in profiles.iter().enumerate() {
            if !names.insert(profile.name.as_str()) {
                return Err(invalid(
                    &format!("profiles[{at}].schedulerName"),
                    "duplicate profile name",
                ));
            }
        }
        let milliseconds = |seconds: i64| seconds.unsigned_abs() * 1_000;
        Ok(Self {
            profiles,
            backoff_first_ms: milliseconds(first),
            backoff_max_ms: milliseconds(most.unwrap_or(first.max(10))),
        })
    }

    /// Returns the profile for a pod's `schedulerName`.
    pub fn profile(&self, name: Option<&str>) -> Option<&Profile> {
        let name = name.filter(|name| !name.is_empty()).unwrap_or(DEFAULT_SCHEDULER);
        self.profiles.iter().find(|profile| profile.name == name)
    }
}

fn default_profile(percent: Option<i64>) -> Profile {
    Profile {
        nodes_percent: nodes_percent(percent),
        ..Profile::default()
    }
}

/// An unset or zero percentage selects the adaptive default.
fn nodes_percent(percent: Option<i64>) -> Option<usize> {
    percent
        .and_then(|percent| usize::try_from(percent).ok())
        .filter(|percent| *percent > 0)
}

fn expect(fields: &mut Fields<'_>, field: &str, only: &str) -> Result<(), ConfigError> {
    match fields.take(field) {
        Some((_, Value::String(text))) if text == only => Ok(()),
        _ => Err(invalid(field, &format!("must be {only}"))),
    }
}

fn read_profile(path: &str, value: &Value, percent: Option<i64>) -> Result<Profile, ConfigError> {
    let mut fields = Fields::new(path, value)?;
    let mut profile = Profile::default();
    if let Some((path, value)) = fields.take("schedulerName") {
        name(&path, value)?.clone_into(&mut profile.name);
    }
    profile.nodes_percent = nodes_percent(fields.whole("percentageOfNodesToScore", 0, 100)?.or(percent));
    if let Some((path, value)) = fields.take("plugins") {
        profile.points = plugins::read(&path, value)?;
        profile.device_score_weight = take_device_score(&mut profile.points);
    }
    if let Some((path, value)) = fields.take("pluginConfig") {
        args::read(&path, value, &mut profile.args)?;
    }
    fields.done()?;
    let at = |point: ExtensionPoint| format!("{path}.plugins.{point}");
    if profile.at(ExtensionPoint::QueueSort) != [(Plugin::PrioritySort, 1)] {
        return Err(invalid(
            &at(ExtensionPoint::QueueSort),
            "exactly one queue sort plugin is required",
        ));
    }
    if profile.at(ExtensionPoint::Bind).is_empty() {
        return Err(invalid(&at(ExtensionPoint::Bind), "at least one bind plugin is needed"));
    }
    Ok(profile)
}

#[cfg(test)]
mod tests;
