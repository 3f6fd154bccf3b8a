//! `engenho doctor`: preflight checks of this host. They change nothing, except that they delegate a container's cgroups.

use std::path::Path;

use engenho_admin::is_answered;
use engenho_doctor::{Check, CheckOptions, Level};
use serde_json::json;

use super::print_json;
use crate::cli::values::Switch;
use crate::cli::{DoctorArgs, EffectiveConfig, Output, hostname_label};
use crate::output::{CommandError, plural, print, table};
use crate::run::ip_family;

/// Runs all checks and prints the results. Fails if a problem would prevent a member from running.
pub(crate) fn doctor(args: &DoctorArgs, data_dir: &Path, flags: &EffectiveConfig) -> Result<(), CommandError> {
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
