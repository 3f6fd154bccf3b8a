//! Preflight checks of a host, for `engenho doctor`. The checks leave the host unchanged.

mod firewall;
mod network;
mod pods;
mod saved_ruleset;
mod storage;
mod system;
mod volumes;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use engenho_host::runtime::Runtime;
use ipnet::IpNet;
use serde::Serialize;

/// The settings of the member that the host is checked for.
pub struct CheckOptions {
    /// The data directory, which need not exist yet.
    pub data_dir: PathBuf,
    /// True if a member runs with that data directory. Its ports are then expected to be in use.
    pub is_member_running: bool,
    /// The member name derived from the host name.
    pub default_name: String,
    /// TCP address of the API.
    pub api: SocketAddr,
    /// UDP address of the mesh.
    pub mesh: SocketAddr,
    /// TCP address of the metrics listener, if enabled.
    pub metrics: Option<SocketAddr>,
    /// The container runtime.
    pub runtime: Runtime,
    /// The pod and Service CIDRs.
    pub cluster_ranges: Vec<IpNet>,
    /// Configuration directory of external CNI plugins.
    pub cni: Option<PathBuf>,
    /// True if pod traffic is encrypted with WireGuard.
    pub is_encrypted: bool,
}

/// Severity of a check's result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// The check passed.
    Ok,
    /// An optional feature is unavailable, or a check does not work in this environment.
    Info,
    /// The member can run, with degraded performance or features.
    Warn,
    /// The member cannot run.
    Fail,
}

impl Level {
    /// Returns the level as the report prints it.
    pub fn word(self) -> &'static str {
        match self {
            Level::Ok => "ok",
            Level::Info => "info",
            Level::Warn => "warn",
            Level::Fail => "fail",
        }
    }
}

/// The result of one check.
#[derive(Debug, Clone, Serialize)]
pub struct Check {
    /// Name of the check. It appears in the JSON output, so it must stay stable.
    pub name: &'static str,
    /// Severity.
    pub level: Level,
    /// The finding.
    pub found: String,
    /// The remedy; empty if there is none.
    pub advice: String,
}

impl Check {
    /// Returns a passed check.
    pub fn ok(name: &'static str, found: impl Into<String>) -> Self {
        Self::new(name, Level::Ok, found, "")
    }

    /// Returns a result with a level and a remedy.
    pub fn new(name: &'static str, level: Level, found: impl Into<String>, advice: impl Into<String>) -> Self {
        let (found, advice) = (found.into(), advice.into());
        Self {
            name,
            level,
            found,
            advice,
        }
    }
}

/// Runs all checks. Blocks, and must not be called from an async runtime.
pub fn run(options: &CheckOptions) -> Vec<Check> {
    let mut checks = system::checks(&options.default_name);
    checks.extend(storage::checks(&options.data_dir, options.runtime != Runtime::None));
    checks.extend(network::checks(options));
    checks.extend(saved_ruleset::checks(Path::new("/")));
    let program = std::env::current_exe().unwrap_or_else(|_| "/proc/self/exe".into());
    checks.extend(pods::checks(options, &program));
    checks.extend(volumes::checks(options));
    checks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_checks_run_and_leave_no_files() {
        let dir = tempfile::tempdir().unwrap();
        let mut checks = system::checks("n1");
        checks.extend(storage::checks(&dir.path().join("not/yet/there"), true));
        let options = |runtime: Runtime| CheckOptions {
            data_dir: dir.path().to_owned(),
            is_member_running: false,
            default_name: "n1".to_owned(),
            api: ([0, 0, 0, 0], 6443).into(),
            mesh: ([0, 0, 0, 0], 7443).into(),
            metrics: None,
            runtime,
            cluster_ranges: Vec::new(),
            cni: None,
            is_encrypted: false,
        };
        let program = Path::new("/bin/false");
        checks.extend(pods::checks(&options(Runtime::Embedded), program));
        checks.extend(volumes::checks(&options(Runtime::Embedded)));
        let lacking = pods::checks(&options(Runtime::Cri("/no/such.sock".into())), program);
        assert!(lacking[0].level == Level::Warn && lacking[0].found.contains("/no/such.sock"));
        checks.extend(lacking);
        assert!(checks.len() > 9);
        for check in &checks {
            assert!(!check.found.is_empty() && !check.found.contains('\n'), "{check:?}");
            assert_eq!(check.advice.is_empty(), check.level == Level::Ok, "{check:?}");
        }
        assert_eq!(
            std::fs::read_dir(dir.path()).unwrap().count(),
            0,
            "nothing is left behind"
        );
    }
}
