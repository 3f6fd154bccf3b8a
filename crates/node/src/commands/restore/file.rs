//! `engenho restore file`: one file or folder of a claim's backup, into a directory of this machine.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use engenho_cli::time::Time;
use engenho_client::Client;
use engenho_points::{Destination, Kit};
use engenho_restore_claims::files::{Backups, FilePlan};
use engenho_volume_backup::ClaimName;
use serde_json::json;
use tokio::runtime::Handle;

use super::Options;
use crate::cli::Output;
use crate::commands::volume_backup::kubeconfig;
use crate::commands::{Invocation, block_on, confirm, now_ms, print_json};
use crate::output::{CommandError, bytes, escape_line, note, plural, print};

const PROGRESS_PERIOD: Duration = Duration::from_secs(2);

/// The arguments, for the thread that blocks.
struct Request {
    claim: ClaimName,
    path: String,
    out: PathBuf,
    at_ms: Option<u64>,
    is_dry_run: bool,
    is_confirmed: bool,
    is_json: bool,
}

pub(super) fn run(
    (claim, path): (ClaimName, String),
    out: PathBuf,
    kit: Option<&Path>,
    options: &Options,
    cx: &Invocation,
) -> Result<(), CommandError> {
    let request = Request {
        claim,
        path,
        out,
        at_ms: options.at.as_ref().map(|at| at.unix_ms),
        is_dry_run: options.dry_run,
        is_confirmed: options.yes,
        is_json: options.output.output == Output::Json,
    };
    if let Some(kit) = kit {
        let destination = Destination::open_read_only(Kit::read(kit)?).map_err(Destination::advise_on_kit)?;
        return request.run(&Backups::Direct(
            destination.repository(),
            &destination.kit().cluster_id,
        ));
    }
    block_on(Box::pin(async {
        let config = kubeconfig(&cx.target)?.load().await?;
        let client = Client::from(kube::Client::try_from(config).map_err(anyhow::Error::from)?);
        let backups = Backups::Cluster(client, Handle::current());
        let work = tokio::task::spawn_blocking(move || request.run(&backups));
        work.await.map_err(anyhow::Error::from)?
    }))
}

impl Request {
    fn run(&self, backups: &Backups<'_>) -> Result<(), CommandError> {
        let plan = backups.plan(&self.claim, &self.path, &self.out, self.at_ms, now_ms())?;
        match self.is_json {
            true if self.is_dry_run => return print_json(&json!({"plan": plan, "restored": null})),
            true => note(&describe(&plan)),
            false => print(&describe(&plan))?,
        }
        if self.is_dry_run {
            return Ok(());
        }
        let target = escape_line(&plan.target.display().to_string());
        if plan.moved_to.is_some() && !self.is_confirmed {
            let what = format!("replacing {target}");
            confirm(&what, "Replace it?", "type `yes` to replace it, or pass another --out")?;
        }
        let mut reported = Instant::now();
        let written = backups.restore(&plan, &mut |done| {
            if reported.elapsed() >= PROGRESS_PERIOD {
                note(&format!("{} of {}", bytes(done), bytes(plan.bytes)));
                reported = Instant::now();
            }
        })?;
        if written.skipped > 0 {
            note(&format!(
                "warning: left out {} devices, pipes or sockets",
                written.skipped
            ));
        }
        if self.is_json {
            return print_json(&json!({"plan": plan, "restored": written}));
        }
        let links = match written.links {
            0 => String::new(),
            count => format!(", and {}", plural(count as usize, "symbolic link")),
        };
        let files = plural(written.files as usize, "file");
        print(&format!(
            "restored {target}: {files} with {}{links}",
            bytes(written.bytes)
        ))
    }
}

fn describe(plan: &FilePlan) -> String {
    let source = plan.describe_source(&|ms| Time::from_unix_ms(ms).to_string());
    let mut lines = vec![
        format!(
            "Restore {} of the claim {} ({})",
            plan.path,
            plan.claim,
            bytes(plan.bytes)
        ),
        format!("  from {source}"),
        format!("  to {}", plan.target.display()),
    ];
    let moved = plan.moved_to.iter();
    lines.extend(moved.map(|path| format!("  which exists, and is renamed to {}", path.display())));
    lines.extend(plan.warnings.iter().map(|warning| format!("warning: {warning}")));
    Vec::from_iter(lines.iter().map(|line| escape_line(line))).join("\n")
}
