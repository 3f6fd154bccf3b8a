//! `engenho doctor`: preflight checks of this host. They change nothing, except that they delegate a container's cgroups.

use std::path::{Path, PathBuf};

use clap::Args;
use engenho_admin::is_answered;
use engenho_doctor::{Check, CheckOptions, Level};
use serde_json::json;

use super::{Invocation, Profile, Run, Scope, print_json};
use crate::cli::values::{self, Switch};
use crate::cli::{EffectiveConfig, Output, OutputFlag, hostname_label};
use crate::output::{CommandError, plural, print, table};
use crate::run::ip_family;

/// Check this host's prerequisites
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho doctor\n  \
    engenho doctor --runtime cri:/run/containerd/containerd.sock\n  \
    engenho doctor --api 0.0.0.0:16443 --data-dir /srv/engenho -o json\n\n\
    The checks change nothing. The exit code is 1 if a problem would prevent a member from running.")]
pub struct DoctorArgs {
    /// Kubernetes API listen address to check (TCP)
    #[arg(long, value_name = "ADDR:PORT", value_parser = values::socket_address, default_value = "0.0.0.0:6443")]
    pub api: std::net::SocketAddr,
    /// Listen address for Raft and gossip to check (UDP)
    #[arg(long, value_name = "ADDR:PORT", value_parser = values::socket_address, default_value = "0.0.0.0:7443")]
    pub mesh: std::net::SocketAddr,
    /// Metrics listen address to check, or `off`
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:7445")]
    pub metrics: values::AddressOrOff,
    /// Container runtime to check: `embedded`, `cri:SOCKET` or `none`
    #[arg(long, value_name = "RUNTIME", value_parser = values::runtime, default_value = "embedded")]
    pub runtime: engenho_host::runtime::Runtime,
    /// Pod CIDR to check for conflicts with this host's networks
    #[arg(long, value_name = "CIDR", value_parser = values::pod_cidr, value_delimiter = ',', default_value = "10.244.0.0/16")]
    pub pod_cidr: Vec<ipnet::IpNet>,
    /// Service CIDR to check for conflicts with this host's networks
    #[arg(long, value_name = "CIDR", value_parser = values::service_cidr, value_delimiter = ',', default_value = "10.96.0.0/12")]
    pub service_cidr: Vec<ipnet::IpNet>,
    /// CNI configuration directory to check [default: the built-in pod network]
    #[arg(long, value_name = "DIR|chained", value_parser = values::cni)]
    pub cni: Option<PathBuf>,
    /// Check the prerequisites of WireGuard pod encryption
    #[arg(
        long,
        value_name = "on|off",
        value_enum,
        default_value = "on",
        hide_possible_values = true
    )]
    pub pod_encryption: values::Switch,
    #[command(flatten)]
    pub output: OutputFlag,
}

impl Run for DoctorArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Host)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        doctor(&self, cx.data_dir(), &cx.flags)
    }
}

/// Runs all checks and prints the results. Fails if a problem would prevent a member from running.
fn doctor(args: &DoctorArgs, data_dir: &Path, flags: &EffectiveConfig) -> Result<(), CommandError> {
    let ranges = args.pod_cidr.iter().chain(&args.service_cidr);
    let mut options = CheckOptions {
        data_dir: data_dir.to_owned(),
        is_member_running: is_answered(data_dir),
        default_name: hostname_label(),
        api: args.api,
        mesh: args.mesh,
        metrics: args.metrics.0,
        runtime: args.runtime.clone(),
        cluster_ranges: ranges.copied().collect(),
        cni: args.cni.clone(),
        is_encrypted: args.pod_encryption == Switch::On,
    };
    ip_family::adapt_checks(&mut options, flags);
    let mut checks = crate::container::checks(data_dir, &options.runtime);
    checks.extend(engenho_doctor::run(&options));
    let failed = checks.iter().filter(|check| check.level == Level::Fail).count();
    match args.output.output {
        Output::Json => print_json(&json!({ "ok": failed == 0, "checks": checks }))?,
        _ => print(&report(&checks))?,
    }
    match failed {
        0 => Ok(()),
        failed => Err(CommandError::failed(
            format!(
                "{} would prevent a member from running on this host",
                plural(failed, "problem")
            ),
            "follow the advice in the rows marked `fail`",
        )),
    }
}

fn report(checks: &[Check]) -> String {
    let rows = checks.iter().map(|check| {
        let advice = if check.advice.is_empty() {
            String::new()
        } else {
            format!("; {}", check.advice)
        };
        vec![
            check.level.word().to_owned(),
            check.name.to_owned(),
            format!("{}{advice}", check.found),
        ]
    });
    table(&["LEVEL", "CHECK", "FOUND"], rows.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_has_one_row_per_check_with_its_advice() {
        let checks = [
            Check::ok("memory", "12.0 GiB available"),
            Check::new(
                "api port",
                Level::Fail,
                "TCP 0.0.0.0:6443 is taken",
                "choose another with --api",
            ),
        ];
        assert_eq!(
            report(&checks),
            "LEVEL  CHECK     FOUND\n\
             ok     memory    12.0 GiB available\n\
             fail   api port  TCP 0.0.0.0:6443 is taken; choose another with --api"
        );
    }
}
