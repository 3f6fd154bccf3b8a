//! The source of a member's configuration, and the checks and digests of the files that it names.

use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use engenho_apiconfig::authentication::Authentication;
use engenho_apiconfig::{admission, audit, authorization, file};
use engenho_apiserver::outbound::{Https, Outbound};
use engenho_cli::effective::{ConfigKey, EffectiveConfig};
use engenho_cli::join_secret::JoinSecretFlags;
use engenho_cli::output::CommandError;
use tokio::signal::unix::Signal;

use crate::config::RunConfig;
use crate::flags::NodeFlags;

/// Parses a member's command line with the environment and the configuration file as they are now.
pub type Parse = fn(&[OsString]) -> Result<(NodeFlags, EffectiveConfig)>;

/// The inputs from which the configuration is computed again.
pub struct ConfigSource {
    /// The command line.
    pub arguments: Vec<OsString>,
    /// The parser of `arguments`.
    pub parse: Parse,
    /// The settings that the member started with.
    pub effective: EffectiveConfig,
    /// The error of the flags for the cluster's settings, which counts only if the member has to use them.
    pub invalid_flags: Option<CommandError>,
    /// `--witness`.
    pub witness: bool,
    /// The flags of an unattended setup.
    pub join_secret: JoinSecretFlags,
    /// SIGHUP.
    pub hangups: Signal,
}

/// Validates the authentication, authorization, admission and audit files, for a cluster with this service account issuer.
pub fn check_files(config: &RunConfig, issuer: &str) -> Result<()> {
    let (live, outbound) = (&config.live, Arc::new(Https::new()) as Arc<dyn Outbound>);
    Authentication::read(&live.authentication, &outbound, issuer)?;
    authorization::read(live.authorization.as_deref(), &config.name, &outbound)?;
    admission::read(live.admission.as_deref())?;
    live.audit_policy
        .as_deref()
        .map(audit::read_policy)
        .transpose()
        .map(drop)
}

/// Returns a short digest of a non-default value. For a file, the digest covers its content and not its path.
pub fn digest(key: &ConfigKey, values: &[String]) -> Option<String> {
    if values == key.default {
        return None;
    }
    let content = |value: &String| match key.is_path {
        true => file::read_text(Path::new(value))
            .unwrap_or_default()
            .replace('\r', "")
            .trim_end()
            .to_owned(),
        false => value.clone(),
    };
    let mut contents: Vec<String> = values.iter().map(content).collect();
    contents.sort();
    contents.dedup();
    Some(blake3::hash(contents.join("\0").as_bytes()).to_hex()[..8].to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_ignores_the_order_and_repetition_of_values() {
        let keys = crate::flags::member_keys();
        let key = keys.iter().find(|key| key.name == "disable").unwrap();
        let of = |values: &str| digest(key, &Vec::from_iter(values.split(',').map(str::to_owned)));
        assert_eq!(of("helm,dns,helm"), of("dns,helm"));
        assert_ne!(of("helm"), of("dns,helm"));
    }
}
