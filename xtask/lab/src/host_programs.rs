//! Pods that run this machine's fio and PostgreSQL, so that no registry is needed.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use engenho_harness::{images, volumes};
use serde_json::{Value, json};
use xtask::binary::existing;

const NOBODY: u32 = 65534;

/// The locations of the programs.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct HostPrograms {
    /// fio binary that pods run
    #[arg(long, value_name = "FILE", default_value = "/usr/bin/fio")]
    fio: PathBuf,
    /// Directory with the programs of PostgreSQL 14 or newer [default: the newest in /usr/lib/postgresql]
    #[arg(long, value_name = "DIR")]
    postgres: Option<PathBuf>,
}

/// Programs that were found, by their absolute paths.
#[derive(Debug, Clone)]
pub(crate) struct Programs {
    pub fio: PathBuf,
    pub postgres: PathBuf,
}

impl HostPrograms {
    /// Checks that the programs exist.
    pub(crate) fn find(&self) -> anyhow::Result<Programs> {
        let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let installed = versions
            .map(|version| version.path().join("bin"))
            .filter(|bin| bin.join("pg_amcheck").exists());
        let postgres = self
            .postgres
            .clone()
            .or(installed.max())
            .context("PostgreSQL not found; install it, or use --postgres")?;
        for program in ["initdb", "postgres", "pg_ctl", "psql", "pgbench", "pg_amcheck"] {
            ensure!(
                postgres.join(program).is_file(),
                "{} lacks {program}; check --postgres",
                postgres.display()
            );
        }
        Ok(Programs {
            fio: existing(&self.fio).context("fio not found; install it, or use --fio")?,
            postgres: existing(&postgres)?,
        })
    }
}

impl Programs {
    /// Returns a pod spec with a container for each name and shell script. The scripts have `$FIO`, and PostgreSQL in
    /// `PATH`. They run as nobody, because PostgreSQL refuses root.
    pub(crate) fn pod_spec(&self, scripts: &[(&str, &str)]) -> Value {
        let environment = json!([
            {"name": "PATH", "value": format!("{}:/bin", self.postgres.display())},
            {"name": "FIO", "value": self.fio},
            {"name": "PGHOST", "value": "/tmp"},
            {"name": "PGDATABASE", "value": "postgres"},
        ]);
        let containers = scripts.iter().map(|(name, script)| {
            json!({"name": name, "image": images::SERVER, "command": ["/bin/sh", "-ec", script], "env": environment, "workingDir": "/tmp"})
        });
        let mut spec = json!({"containers": containers.collect::<Value>(), "terminationGracePeriodSeconds": 2,
            "securityContext": {"runAsUser": NOBODY, "runAsGroup": NOBODY, "fsGroup": NOBODY, "fsGroupChangePolicy": "OnRootMismatch"}});
        let mut shared = ["/usr", "/lib", "/lib64"].map(Path::new).to_vec();
        for prefix in [self.postgres.parent(), self.fio.ancestors().nth(2)]
            .into_iter()
            .flatten()
        {
            if prefix.parent().is_some() && !shared.iter().any(|other| prefix.starts_with(other)) {
                shared.push(prefix);
            }
        }
        for (index, path) in shared.iter().filter(|path| path.exists()).enumerate() {
            let volume = json!({"name": format!("host-{index}"), "hostPath": {"path": path}});
            volumes::mount(&mut spec, volume, &path.to_string_lossy(), true);
        }
        spec
    }
}

/// Returns the number that follows `label` in a program's output.
pub(crate) fn number_after(output: &str, label: &str) -> Option<f64> {
    output.split_once(label)?.1.split_whitespace().next()?.parse().ok()
}
