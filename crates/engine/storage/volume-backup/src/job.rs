//! The child process that does one step of the schedule, so that its memory is not the member's.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use engenho_restic::{Error, Repository};
use foundation::helper::Helper;
use foundation::task::Thread;
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, memfd_create};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::catalog::Backup;
use crate::config::LOCK_WAIT;
use crate::holder::Writer;
use crate::task::{Access, Outcome, Step};
use crate::transfer::{self, Mandate, Transfer};
use crate::verify::{self, ReadBack};
use crate::{ClaimName, Keep, RepositoryConfig, retention};

/// The hidden subcommand.
pub const COMMAND: &str = "volume-backup-job";

const WARNING: &str = "warning: ";
/// Time for a child to end after its result. It cannot while one of its threads hangs in the kernel.
const EXIT_DEADLINE: Duration = Duration::from_secs(5);

const HELPER: Helper = Helper {
    subcommand: COMMAND,
    process_name: c"engenho-backup",
    reaper_name: "backup reaper",
};

/// A job of the member's schedule has the [`Writer`] in the first line of its standard input.
#[derive(Serialize, Deserialize)]
pub(crate) enum Job {
    /// Backs up a claim, and applies the retention policy if there is one.
    Backup {
        repository: RepositoryConfig,
        data_dir: PathBuf,
        claim: ClaimName,
        keep: Option<Keep>,
        may_create: bool,
    },
    /// Prunes the repository, if it has this ID. An empty one matches any.
    Prune(RepositoryConfig, String),
    /// Reads a part of the repository with this ID back. It has no findings if a prune is running.
    Check(RepositoryConfig, String, ReadBack),
    /// Runs the [`Step`] in the first line of standard input, because it has credentials.
    Task,
    /// Serves a session of the relay. It has no [`Conclusion`].
    Relay,
    /// Reads backups for a query of `engenho restore`. It has no [`Conclusion`].
    Read,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// True if the job left unused data in the repository.
    pub needs_prune: bool,
    pub warnings: Vec<String>,
    /// True if the first warning is about damage to the repository.
    #[serde(default)]
    pub has_found_damage: bool,
    /// The reason why the repository keeps expired backups.
    pub retention: Option<String>,
    /// The failure of a post hook or of the retention.
    pub error: Option<String>,
    /// The result of a backup, a check or a task.
    pub outcome: Outcome,
}

/// The only line of a child's standard output.
#[derive(Serialize, Deserialize)]
enum Conclusion<T> {
    Done(T),
    Failed(String),
}

/// The refusal to start a child while an earlier one hangs on the same repository.
#[derive(Debug, thiserror::Error)]
#[error("the backup repository {0} still hangs, and an earlier backup process with it: check its disk or server")]
struct StillHung(String);

/// Runs jobs in child processes. Dropping a future kills its child.
#[derive(Default)]
pub struct Runner {
    /// The children that have not ended since they were killed, by the location of their repository.
    hung: Mutex<BTreeMap<String, Child>>,
}

/// The command of a child that has yet to start.
pub(crate) struct Launch {
    pub command: Command,
    /// The location of its repository.
    pub location: String,
    /// The CA certificates of a task's S3 server, which the child reads through `/proc`.
    _ca_bundle: Option<File>,
}

impl Launch {
    /// The child inherits the S3 credentials in the environment.
    pub(crate) fn for_schedule(job: &Job, repository: &RepositoryConfig) -> Result<Self> {
        let mut command = job.command()?;
        command.envs(engenho_s3::variables::for_child());
        let location = repository.location.clone();
        Ok(Self {
            command,
            location,
            _ca_bundle: None,
        })
    }

    /// The child has only a task's S3 settings.
    pub(crate) fn for_task(job: &Job, access: &Access) -> Result<Self> {
        let mut command = job.command()?;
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
        command.envs(&access.environment);
        let mut ca_bundle = None;
        if let Some(pem) = &access.ca_bundle {
            let mut file = File::from(memfd_create("ca-bundle", MemfdFlags::CLOEXEC)?);
            file.write_all(pem.as_bytes())?;
            command.env(
                "AWS_CA_BUNDLE",
                format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()),
            );
            ca_bundle = Some(file);
        }
        let location = access.location.clone();
        Ok(Self {
            command,
            location,
            _ca_bundle: ca_bundle,
        })
    }
}

impl Runner {
    /// Runs a job of the member's schedule.
    pub(crate) async fn run(
        &self,
        job: &Job,
        writer: &Writer,
        repository: &RepositoryConfig,
        limit: Duration,
    ) -> Result<Report> {
        let launch = Launch::for_schedule(job, repository)?;
        let input = crate::protocol::encode(writer)?;
        Box::pin(self.run_command(launch, &input, limit)).await
    }

    /// Runs a step of a task.
    pub(crate) async fn run_step(&self, step: &Step, limit: Duration) -> Result<Outcome> {
        let launch = match &step.destination {
            Some(config) => Launch::for_schedule(&Job::Task, config)?,
            None => Launch::for_task(&Job::Task, &step.access)?,
        };
        let input = crate::protocol::encode(step)?;
        match Box::pin(self.run_command::<Report>(launch, &input, limit)).await {
            Err(error) if error.is::<StillHung>() => Ok(Outcome::unavailable(error.to_string())),
            report => Ok(report?.outcome),
        }
    }

    /// Runs another crate's child, whose `main` is [`serve`], on the repository at `location`.
    pub async fn run_helper<T: DeserializeOwned>(
        &self,
        helper: &Helper,
        location: &str,
        input: &impl Serialize,
        limit: Duration,
    ) -> Result<T> {
        let launch = Launch {
            command: helper.command().into(),
            location: location.to_owned(),
            _ca_bundle: None,
        };
        let mut line = serde_json::to_vec(input)?;
        line.push(b'\n');
        Box::pin(self.run_command(launch, &line, limit)).await
    }

    /// Starts a child with pipes for its input and output. Dropping it kills it.
    pub(crate) fn spawn(&self, launch: &mut Launch) -> Result<Child> {
        self.require_none_hung(&launch.location)?;
        let command = launch.command.kill_on_drop(true);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        child.context("failed to start the backup process")
    }

    /// Kills a child, and remembers it if it does not end.
    pub(crate) async fn kill(&self, mut child: Child, location: &str) {
        if timeout(EXIT_DEADLINE, child.kill()).await.is_err() {
            self.hung.lock().insert(location.to_owned(), child);
        }
    }

    /// Fails if an earlier child hangs on a repository, so that such children do not accumulate.
    fn require_none_hung(&self, location: &str) -> Result<(), StillHung> {
        let mut hung = self.hung.lock();
        hung.retain(|_, child| matches!(child.try_wait(), Ok(None)));
        if hung.contains_key(location) {
            return Err(StillHung(location.to_owned()));
        }
        Ok(())
    }

    async fn run_command<T: DeserializeOwned>(&self, mut launch: Launch, input: &[u8], limit: Duration) -> Result<T> {
        launch.command.stderr(Stdio::piped());
        let mut child = self.spawn(&mut launch)?;
        // The child exits when this pipe closes.
        let mut stdin = child.stdin.take().context("the backup process has no input")?;
        let stdout = child.stdout.take().context("the backup process has no output")?;
        let mut stderr = child.stderr.take().context("the backup process has no output")?;
        let mut line = String::new();
        let mut errors = Vec::new();
        let mut status = None;
        let mut stdout = BufReader::new(stdout);
        let exchange = async {
            // A child that does not read has ended, and its output says why.
            let _ = stdin.write_all(input).await;
            let _ = stdout.read_line(&mut line).await;
        };
        let in_time = {
            let mut ending = std::pin::pin!(async {
                let _ = stderr.read_to_end(&mut errors).await;
                status = child.wait().await.ok();
            });
            let mut exchange = std::pin::pin!(timeout(limit, exchange));
            tokio::select! {
                () = &mut ending => exchange.await.is_ok(),
                exchanged = &mut exchange => {
                    let _ = timeout(EXIT_DEADLINE, ending).await;
                    exchanged.is_ok()
                }
            }
        };
        if status.is_none() {
            self.kill(child, &launch.location).await;
        }
        let errors = String::from_utf8_lossy(&errors);
        let (warnings, reason) = split_warnings(&errors);
        for warning in warnings {
            tracing::warn!(warning, "the backup process printed a warning");
        }
        ensure!(
            in_time,
            "the backup process timed out: check the repository, or raise --volume-backup-timeout"
        );
        match serde_json::from_str(&line) {
            Ok(Conclusion::Done(report)) => Ok(report),
            Ok(Conclusion::Failed(reason)) => bail!("{reason}"),
            Err(_) if !reason.trim().is_empty() => bail!("{}", reason.trim()),
            Err(_) => bail!(
                "the backup process ended with {}: check the machine's free memory",
                status.map_or_else(|| "no result".to_owned(), |status| status.to_string())
            ),
        }
    }
}

impl Job {
    fn command(&self) -> Result<Command> {
        let mut command = HELPER.command();
        command.arg(serde_json::to_string(self)?);
        Ok(command.into())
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
                let may_create = *may_create;
                let transfer = if repository.is_relayed() {
                    Transfer::relayed(data_dir, repository, claim, may_create)?
                } else {
                    Transfer::new(data_dir, repository, Mandate::Schedule { may_create })?
                };
                let done = transfer.back_up(claim, true)?;
                let mut report = Report {
                    warnings: done.warnings,
                    has_found_damage: done.has_found_damage,
                    error: done.error,
                    ..Report::default()
                };
                if let Some(keep) = keep
                    && let Err(error) = expire(&transfer, &done.backup, *keep, &mut report)
                {
                    report.error = Some(format!("{error:#}"));
                }
                report.outcome.backup = Some(done.backup);
                Ok(report)
            }
            Self::Prune(config, id) => Ok(Report {
                needs_prune: !transfer::prune(&open_known(config, id, input)?)?,
                ..Report::default()
            }),
            Self::Check(config, id, scope) => {
                let mut report = Report::default();
                let repository = open_known(config, id, input)?.with_lock_wait(LOCK_WAIT);
                report.outcome.findings = match verify::read_back(&repository, scope) {
                    Err(error) if matches!(error.downcast_ref(), Some(Error::Locked { .. })) => None,
                    findings => Some(findings?),
                };
                Ok(report)
            }
            Self::Relay => crate::relay::child::serve(input).map(|()| Report::default()),
            Self::Read => crate::restore::reader::serve(input).map(|()| Report::default()),
            Self::Task => {
                let step: Step = serde_json::from_str(input).ok().context("failed to decode the task")?;
                Ok(Report {
                    outcome: step.run(),
                    ..Report::default()
                })
            }
        }
    }
}

/// Deletes the scheduled backups that `latest` makes obsolete.
fn expire(transfer: &Transfer<'_>, latest: &Backup, keep: Keep, report: &mut Report) -> Result<()> {
    let expired = retention::expired(transfer, latest, keep, None)?;
    if !expired.is_empty() {
        match transfer.repository.forget(&expired) {
            Err(Error::DeletionRefused(reason)) => report.retention = Some(reason),
            forgotten => forgotten.context("failed to delete expired backups")?,
        }
        report.needs_prune = report.retention.is_none();
    }
    Ok(())
}

/// Opens the repository with this ID for the [`Writer`] in `input`.
fn open_known(config: &RepositoryConfig, id: &str, input: &str) -> Result<Repository> {
    let repository = config.open_with_deadlines(RepositoryConfig::open)?;
    ensure!(
        id.is_empty() || repository.id() == id,
        "{} has another repository than before: mount its disk",
        config.location
    );
    serde_json::from_str::<Writer>(input)?.hold(&repository)?;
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
    run_main(&HELPER, || {
        let job = arguments
            .first()
            .context("only a member starts this command: use `engenho volume backup`")?;
        let job: Job = serde_json::from_slice(job.as_encoded_bytes())?;
        let input = start()?;
        if matches!(job, Job::Read) {
            Thread::isolated("member watch").spawn(exit_with_member)?;
            return job.run(&input).map(drop);
        }
        lower_priority();
        if matches!(job, Job::Relay) {
            return job.run(&input).map(drop);
        }
        conclude(|| job.run(&input))
    })
}

/// Runs the child of [`Runner::run_helper`]. `work` gets the input as JSON.
pub fn serve<T: Serialize>(helper: &Helper, work: impl FnOnce(&str) -> Result<T>) -> ExitCode {
    run_main(helper, || {
        let input = start()?;
        conclude(|| work(&input))
    })
}

fn run_main(helper: &Helper, run: impl FnOnce() -> Result<()>) -> ExitCode {
    helper.main(
        || run().map_err(|error| io::Error::other(format!("{error:#}"))),
        |error| error.to_string(),
    )
}

/// Gives pods and the member the CPU first. That is for bulk work, and not for a query that a command waits for.
pub fn lower_priority() {
    let _ = rustix::process::nice(10);
}

/// Makes this process the OOM killer's first choice, and returns the first line of its input.
fn start() -> Result<String> {
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let mut input = String::new();
    io::stdin().read_line(&mut input)?;
    Ok(input)
}

/// Prints the [`Conclusion`] of `work`, unless the member ends first.
fn conclude<T: Serialize>(work: impl FnOnce() -> Result<T>) -> Result<()> {
    Thread::isolated("member watch").spawn(exit_with_member)?;
    let conclusion = match work() {
        Ok(report) => Conclusion::Done(report),
        Err(error) => Conclusion::Failed(format!("{error:#}")),
    };
    Ok(writeln!(io::stdout(), "{}", serde_json::to_string(&conclusion)?)?)
}

fn exit_with_member() {
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    std::process::exit(1);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    async fn failure(runner: &Runner, script: &str, location: &str) -> anyhow::Error {
        let launch = Launch {
            command: shell(script),
            location: location.to_owned(),
            _ca_bundle: None,
        };
        let result = runner.run_command::<Report>(launch, &[], Duration::MAX).await;
        result.err().unwrap()
    }

    #[tokio::test]
    async fn no_child_starts_on_a_repository_while_an_earlier_one_hangs_there() {
        let runner = Runner::default();
        let hung = shell("read line").stdin(Stdio::piped()).spawn().unwrap();
        runner.hung.lock().insert("/a".to_owned(), hung);
        let script = r#"echo '{"Failed": "full"}'"#;
        assert!(failure(&runner, script, "/a").await.is::<StillHung>());
        assert_eq!(failure(&runner, script, "/b").await.to_string(), "full");

        let mut ended = runner.hung.lock().remove("/a").unwrap();
        ended.kill().await.unwrap();
        runner.hung.lock().insert("/a".to_owned(), ended);
        assert_eq!(failure(&runner, "echo no >&2; exit 1", "/a").await.to_string(), "no");
    }

    #[test]
    fn warnings_are_no_part_of_a_failure() {
        let split = split_warnings("warning: S3 is unavailable\nthe disk is full\n");
        assert_eq!(split, (vec!["S3 is unavailable"], "the disk is full".to_owned()));
    }
}
