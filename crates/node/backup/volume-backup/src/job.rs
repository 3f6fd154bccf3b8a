//! The child process that does one step of the schedule, so that its memory is not the member's.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use engenho_restic::{Error, Repository};
use foundation::file;
use foundation::helper::Helper;
use foundation::task::Thread;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;

use crate::config::LOCK_WAIT;
use crate::task::{Outcome, Step};
use crate::transfer::{self, Mandate, Transfer};
use crate::verify::{self, ReadBack};
use crate::{ClaimName, Keep, RepositoryConfig, catalog};

/// The hidden subcommand.
pub const COMMAND: &str = "volume-backup-job";

/// The file in the data directory with the CA certificates of the running task's S3 server.
const CA_BUNDLE: &str = "volume-backup-ca.pem";
const WARNING: &str = "warning: ";

const HELPER: Helper = Helper {
    subcommand: COMMAND,
    process_name: c"engenho-backup",
    reaper_name: "backup reaper",
};

#[derive(Serialize, Deserialize)]
pub(crate) enum Job {
    /// Backs up a claim and applies the retention policy.
    Backup {
        repository: RepositoryConfig,
        data_dir: PathBuf,
        claim: ClaimName,
        keep: Keep,
        may_create: bool,
    },
    /// Prunes the repository, if it has this ID. An empty one matches any.
    Prune(RepositoryConfig, String),
    /// Reads a part of the repository with this ID back. It has no findings if a prune is running.
    Check(RepositoryConfig, String, ReadBack),
    /// Runs the [`Step`] in the first line of standard input, because it has credentials.
    Task,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// True if the job left unused data in the repository.
    pub needs_prune: bool,
    pub warnings: Vec<String>,
    /// The reason why the repository keeps expired backups.
    pub retention: Option<String>,
    /// The failure of a post hook.
    pub error: Option<String>,
    /// The result of a check or a task.
    pub outcome: Outcome,
}

impl Job {
    /// Runs the job in a child, which inherits the S3 credentials in the environment. Dropping the future kills it.
    pub(crate) async fn run_in_child(&self, timeout: Duration) -> Result<Report> {
        let mut command = HELPER.command();
        command.envs(engenho_s3::variables::for_child());
        self.run_command(command.into(), &[], timeout).await
    }

    /// Runs a step of a task in a child, which has only that task's S3 settings.
    pub(crate) async fn run_step(step: &Step, timeout: Duration) -> Result<Outcome> {
        let mut command = HELPER.command();
        for (name, _) in std::env::vars_os() {
            if ["AWS_", "ENGENHO_S3_"]
                .iter()
                .any(|start| name.to_string_lossy().starts_with(start))
            {
                command.env_remove(name);
            }
        }
        // The host's AWS profile may name another server.
        command.env("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true");
        command.envs(&step.access.environment);
        if let Some(pem) = step.access.ca_bundle.clone() {
            let path = step.data_dir.join(CA_BUNDLE);
            command.env("AWS_CA_BUNDLE", &path);
            tokio::task::spawn_blocking(move || file::replace_volatile(&path, pem, file::PRIVATE)).await??;
        }
        let input = crate::protocol::encode(step)?;
        Ok(Box::pin(Self::Task.run_command(command.into(), &input, timeout))
            .await?
            .outcome)
    }

    async fn run_command(
        &self,
        mut command: tokio::process::Command,
        input: &[u8],
        timeout: Duration,
    ) -> Result<Report> {
        command.arg(serde_json::to_string(self)?).kill_on_drop(true);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().context("failed to start the backup process")?;
        // The child exits when this pipe closes.
        let mut stdin = child.stdin.take().context("the backup process has no input")?;
        let exchange = async {
            // A child that does not read has ended, and its output says why.
            let _ = stdin.write_all(input).await;
            child.wait_with_output().await
        };
        let Ok(output) = tokio::time::timeout(timeout, exchange).await else {
            bail!("the backup process timed out: check the repository, or raise --volume-backup-timeout");
        };
        let output = output?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        let (warnings, reason) = split_warnings(&stderr);
        for warning in warnings {
            tracing::warn!(warning, "the backup process printed a warning");
        }
        match reason.trim() {
            _ if output.status.success() => Ok(serde_json::from_slice(&output.stdout)?),
            "" => bail!(
                "the backup process ended with {}: check the machine's free memory",
                output.status
            ),
            reason => bail!("{reason}"),
        }
    }

    fn run(&self, input: &str) -> Result<Report> {
        match self {
            Self::Backup {
                repository,
                data_dir,
                claim,
                keep,
                may_create,
            } => {
                let transfer = Transfer::new(
                    data_dir,
                    repository,
                    Mandate::Schedule {
                        may_create: *may_create,
                    },
                )?;
                let done = transfer.back_up(claim, true)?;
                let expired = catalog::expired(transfer.repository.list()?, &done.backup, *keep);
                let mut retention = None;
                if !expired.is_empty() {
                    match transfer.repository.forget(&expired) {
                        Err(Error::DeletionRefused(reason)) => retention = Some(reason),
                        forgotten => forgotten.context("failed to delete expired backups")?,
                    }
                }
                Ok(Report {
                    needs_prune: !expired.is_empty() && retention.is_none(),
                    warnings: done.warnings,
                    retention,
                    error: done.error,
                    ..Report::default()
                })
            }
            Self::Prune(config, id) => Ok(Report {
                needs_prune: !transfer::prune(&open_known(config, id)?)?,
                ..Report::default()
            }),
            Self::Check(config, id, scope) => {
                let mut report = Report::default();
                let repository = open_known(config, id)?.with_lock_wait(LOCK_WAIT);
                report.outcome.findings = match verify::read_back(&repository, scope) {
                    Err(error) if matches!(error.downcast_ref(), Some(Error::Locked { .. })) => None,
                    findings => Some(findings?),
                };
                Ok(report)
            }
            Self::Task => {
                let step: Step = serde_json::from_str(input).ok().context("failed to decode the task")?;
                Ok(Report {
                    outcome: step.run()?,
                    ..Report::default()
                })
            }
        }
    }
}

fn open_known(config: &RepositoryConfig, id: &str) -> Result<Repository> {
    let repository = config.open()?;
    ensure!(
        id.is_empty() || repository.id() == id,
        "{} has another repository than before: mount its disk",
        config.location
    );
    Ok(repository)
}

/// Splits the child's standard error into its warnings and the reason of its failure.
fn split_warnings(stderr: &str) -> (Vec<&str>, String) {
    let warnings = stderr.lines().filter_map(|line| line.strip_prefix(WARNING));
    let reason = Vec::from_iter(stderr.lines().filter(|line| !line.starts_with(WARNING)));
    (warnings.collect(), reason.join("\n"))
}

/// Runs the job in `arguments`, which follow the subcommand.
pub fn main(arguments: &[OsString]) -> ExitCode {
    let run = || -> Result<()> {
        let job = arguments
            .first()
            .context("only a member starts this command: use `engenho volume backup`")?;
        let job: Job = serde_json::from_slice(job.as_encoded_bytes())?;
        // Pods come first, for memory and for the CPU.
        let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
        let _ = rustix::process::nice(10);
        let mut input = String::new();
        if matches!(job, Job::Task) {
            io::stdin().read_line(&mut input)?;
        }
        Thread::isolated("member watch").spawn(exit_with_member)?;
        Ok(writeln!(io::stdout(), "{}", serde_json::to_string(&job.run(&input)?)?)?)
    };
    HELPER.main(
        || run().map_err(|error| io::Error::other(format!("{error:#}"))),
        |error| error.to_string(),
    )
}

fn exit_with_member() {
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    std::process::exit(1);
}

#[cfg(test)]
mod tests {
    #[test]
    fn warnings_are_no_part_of_a_failure() {
        let split = super::split_warnings("warning: S3 is unavailable\nthe disk is full\n");
        assert_eq!(split, (vec!["S3 is unavailable"], "the disk is full".to_owned()));
    }
}
