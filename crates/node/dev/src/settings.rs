//! Settings of a development cluster. The members get them as flags, and check them as any member does.

use std::collections::{BTreeMap, BTreeSet};

use engenho_cli::effective::{ConfigKey, EffectiveConfig, Origin};
use engenho_cli::global::variable;
use engenho_cli::logging::LogFormat;
use engenho_cli::output::CommandError;
use engenho_host::runtime::Runtime;
use serde::{Deserialize, Serialize};

use crate::cluster_dir::MEMBERS_MAX;
use crate::flags::{DevArgs, unusable};

/// The settings that all members share. A named cluster stores them.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Settings {
    /// The greatest number of a member.
    pub nodes: u16,
    /// The lower numbers that have no member.
    #[serde(default)]
    vacant: BTreeSet<u8>,
    pub base_port: u16,
    /// The values of the members' flags, by name. A switch has none.
    flags: BTreeMap<String, Vec<String>>,
}

impl Settings {
    /// Collects the settings from the command line, the environment and the configuration file.
    pub fn new(
        args: &DevArgs,
        given: &EffectiveConfig,
        keys: &[ConfigKey],
        is_named: bool,
    ) -> Result<Self, CommandError> {
        let unusable = Vec::from_iter(unusable(given));
        // A foreground cluster only warns about a variable or a key, which may be meant for this machine's member.
        let is_refused = |origin: Origin| origin == Origin::Flag || is_named;
        if let Some(setting) = unusable.iter().find(|setting| is_refused(setting.origin)) {
            let name = match (setting.origin, &given.file) {
                (Origin::Environment, _) => variable(setting.key),
                (Origin::File, Some(file)) => format!("`{}` in {}", setting.key, file.display()),
                _ => format!("--{}", setting.key),
            };
            let message = format!("{name} does not apply to a development cluster");
            return Err(CommandError::usage(message, setting.advice));
        }
        let mut flags = own_flags(args)?;
        for key in keys {
            let (name, mut values) = (key.name.as_str(), given.values(&key.name).to_vec());
            if given.origin(name) == Origin::Default
                || values.is_empty()
                || key.is_switch && values != ["true"]
                || matches!(name, "data-dir" | "no-discovery" | "runtime")
                || unusable.iter().any(|setting| setting.key == name)
            {
                continue;
            }
            let is_path = |value: &str| {
                key.is_path || matches!(name, "backup" | "volume-backup-repository") && !value.contains([':', '~'])
            };
            for value in values.iter_mut().filter(|value| is_path(value.as_str())) {
                *value = absolute(name, value)?;
            }
            flags.insert(name.to_owned(), if key.is_switch { Vec::new() } else { values });
        }
        Ok(Self {
            nodes: args.nodes,
            vacant: BTreeSet::new(),
            base_port: args.base_port,
            flags,
        })
    }

    /// Returns the numbers of the members.
    pub(crate) fn members(&self) -> BTreeSet<u8> {
        let all = (1..=MEMBERS_MAX).take(self.nodes.into());
        all.filter(|number| !self.vacant.contains(number)).collect()
    }

    pub(crate) fn set_members(&mut self, members: &BTreeSet<u8>) {
        let last = members.last().copied().unwrap_or(0);
        self.nodes = last.into();
        self.vacant = (1..last).filter(|number| !members.contains(number)).collect();
    }

    pub fn values(&self, key: &str) -> &[String] {
        self.flags.get(key).map_or(&[], Vec::as_slice)
    }

    pub fn has(&self, key: &str, value: &str) -> bool {
        self.values(key).iter().any(|own| own == value)
    }

    pub(crate) fn fake_nodes(&self) -> usize {
        let count = self.values("fake-nodes").first();
        count.and_then(|count| count.parse().ok()).unwrap_or(0)
    }

    /// Returns whether the Nodes become Ready only once the user has installed a CNI plugin.
    pub(crate) fn awaits_cni(&self) -> bool {
        !self.values("cni").is_empty() && !self.has("cni", "chained")
    }

    /// Returns the members' flags, except those that depend on the member or on its network.
    pub fn arguments(&self) -> Vec<String> {
        let mut arguments = Vec::new();
        for (key, values) in &self.flags {
            match key.as_str() {
                "runtime" | "kubelet-config" | "lb-pool" => {}
                _ if values.is_empty() => arguments.push(format!("--{key}")),
                _ => arguments.extend(values.iter().map(|value| format!("--{key}={value}"))),
            }
        }
        arguments
    }
}

/// Returns the member flags that are fields of `args`.
fn own_flags(args: &DevArgs) -> Result<BTreeMap<String, Vec<String>>, CommandError> {
    let runtime = match args.runtime {
        None => None,
        Some(Runtime::None) => Some("none".to_owned()),
        Some(Runtime::Embedded) => Some("embedded".to_owned()),
        Some(_) => {
            return Err(CommandError::usage(
                "members cannot share a CRI runtime",
                "use --runtime embedded or none",
            ));
        }
    };
    let log = match args.log.log {
        LogFormat::Json => "json",
        LogFormat::Text => "text",
    };
    let fake = |value: u32| Vec::from_iter((args.fake.fake_nodes > 0).then(|| value.to_string()));
    let version = args.kubernetes_version.map(|version| version.to_string());
    let all = [
        ("runtime", Vec::from_iter(runtime)),
        ("log", vec![log.to_owned()]),
        ("log-level", vec![args.log.log_level.clone()]),
        ("disable", args.disable.iter().map(ToString::to_string).collect()),
        ("lb-pool", args.lb_pool.clone()),
        ("kubernetes-version", Vec::from_iter(version)),
        ("fake-nodes", fake(args.fake.fake_nodes)),
        ("fake-ready-after-ms", fake(args.fake.fake_ready_after_ms)),
    ];
    let set = all.into_iter().filter(|(_, values)| !values.is_empty());
    Ok(set.map(|(key, values)| (key.to_owned(), values)).collect())
}

/// Makes a path absolute, because a cluster may be started again from another directory.
fn absolute(key: &str, path: &str) -> Result<String, CommandError> {
    let whole = std::path::absolute(path).map(|path| path.to_string_lossy().into_owned());
    whole
        .ok()
        .filter(|path| !path.contains(char::REPLACEMENT_CHARACTER))
        .ok_or_else(|| {
            CommandError::usage(
                format!("invalid path {path:?} for --{key}"),
                "pass an absolute path that is valid UTF-8",
            )
        })
}
