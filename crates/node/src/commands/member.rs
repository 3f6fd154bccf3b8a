//! `engenho up` and `engenho join`: process setup, the Tokio runtime and signal handling around a running member.

use std::ffi::OsString;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use engenho_apiconfig::file::read_text;
use engenho_cli::logging;
use engenho_cli::process::{REMOVED_EXIT_STATUS, listen};
use engenho_cli::ticket::ticket;
use engenho_host::identity;
use engenho_host::systemd::{notify, with_watchdog};
use engenho_settings::config::{Mode, RunConfig};
use engenho_settings::flags::UpArgs;
use engenho_settings::restart::{self, Restart};
use engenho_settings::source::ConfigSource;
use engenho_settings::{has_copy, machine_config};
use foundation::task::{self, Thread};
use tokio::signal::unix::SignalKind;
use tokio_util::sync::CancellationToken;

use super::{Invocation, Profile, Run, Scope};
use crate::cli::{EffectiveConfig, JoinSecretFlags, LogFormat, NodeFlags, ParseError, hostname_label, join_secret};
use crate::output::progress::{JsonProgress, Progress, TextProgress};
use crate::output::{CommandError, print};
use crate::run::{ExitReason, Removed, run};

/// Maximum number of Tokio worker threads. More would only add work stealing.
const WORKERS_MAX: usize = 16;
/// Keep-alive of idle blocking threads. Each holds a stack and a heap, and a burst of pod starts leaves dozens of them.
const BLOCKING_THREAD_KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Maximum time that tasks which ignore cancellation can delay the exit.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

const START_HINT: &str = "fix the cause and start the member again; --log-level debug shows more detail";

impl Run for UpArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Member).hint(START_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        up(self, cx.data_dir(), cx.flags.clone())
    }
}

/// Run a member in the foreground, joining an existing cluster with a ticket
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho join engenho1...\n  \
    engenho join engenho1... --zone rack-2\n  \
    engenho join engenho1... --witness         # add a third vote to a two-machine cluster\n  \
    ssh first engenho ticket | engenho join -  # keep the ticket out of the process list")]
pub struct JoinArgs {
    /// Ticket from `engenho ticket`, or `-` to read it from standard input
    #[arg(value_name = "TICKET", env = "ENGENHO_TICKET", hide_env_values = true)]
    pub ticket: String,
    /// Join as a witness, which votes but serves no API and runs no pods
    #[arg(long)]
    pub witness: bool,
    #[command(flatten)]
    pub node: NodeFlags,
}

impl Run for JoinArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Member).hint(START_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        join(self, cx.data_dir(), cx.flags.clone())
    }
}

/// Runs a member, which creates a cluster if it has no cluster, no ticket file and no join secret.
fn up(args: UpArgs, data_dir: &Path, effective: EffectiveConfig) -> Result<(), CommandError> {
    let mode = match args.ticket_file.filter(|_| !identity::has_been_member(data_dir)) {
        None if args.witness
            && !identity::has_been_member(data_dir)
            && !join_secret::is_requested(&args.join_secret, &effective) =>
        {
            return Err(CommandError::usage(
                "a witness cannot create a cluster",
                "pass --ticket-file, or use `engenho join`",
            ));
        }
        None => Mode::Up,
        Some(file) => {
            let text = read_text(&file).map_err(|error| {
                let message =
                    format!("this member has not joined a cluster, and --ticket-file is unreadable: {error:#}");
                CommandError::usage(
                    message,
                    "run `engenho ticket` on a member and save its output in that file",
                )
            })?;
            let ticket = ticket(text.trim())?;
            let witness = args.witness || ticket.witness;
            Mode::Join { ticket, witness }
        }
    };
    serve(
        args.node,
        args.witness,
        args.join_secret,
        mode,
        data_dir,
        None,
        effective,
    )
}

/// Runs a member of the ticket's cluster.
fn join(args: JoinArgs, data_dir: &Path, effective: EffectiveConfig) -> Result<(), CommandError> {
    let ticket = ticket(&args.ticket)?;
    let witness = args.witness || ticket.witness;
    let piped_ticket = ticket.encode().ok().filter(|_| args.ticket == "-");
    serve(
        args.node,
        args.witness,
        JoinSecretFlags::default(),
        Mode::Join { ticket, witness },
        data_dir,
        piped_ticket,
        effective,
    )
}

/// Sets the umask, the open file limit and the huge page policy. Failures are ignored: they only cost memory or
/// connections.
fn configure_process() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    // Same umask as the upstream kubelet. Non-root pods must be able to read the files written for them.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    // Shells and systemd set a soft limit of 1024 for the sake of select(2).
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    );
    // Transparent huge pages double an idle heap where they are always on, as on Debian. Shims inherit this setting;
    // containers do not.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Runs the member until it exits. `piped_ticket` is set if the ticket came from standard input, which a restart cannot
/// read again.
fn serve(
    node: NodeFlags,
    witness: bool,
    join_secret: JoinSecretFlags,
    mode: Mode,
    data_dir: &Path,
    piped_ticket: Option<String>,
    effective: EffectiveConfig,
) -> Result<(), CommandError> {
    let exporter = node
        .otlp
        .start_exporter(node.name.clone().unwrap_or_else(hostname_label))?;
    logging::start(&node.log, exporter.as_ref())?;
    let format = node.log.log;
    let stop_with_stdin = node.stop_with_stdin;
    let mut invalid_flags = None;
    let config = node.into_config(mode.clone(), data_dir).or_else(|error| {
        // A file that has seeded the cluster's settings may be gone, which must not prevent a restart.
        let config = has_copy(data_dir).then(|| machine_config(&effective, data_dir));
        invalid_flags = Some(error.clone());
        config.flatten().map(|config| RunConfig { mode, ..config }).ok_or(error)
    })?;
    let progress: Arc<dyn Progress> = match format {
        LogFormat::Json => Arc::new(JsonProgress),
        LogFormat::Text => Arc::new(TextProgress::default()),
    };
    configure_process();
    foundation::tick::align();
    crate::container::prepare(data_dir, &config.runtime, config.standard_paths)?;
    let cores = std::thread::available_parallelism().map_or(2, usize::from);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(cores.clamp(2, WORKERS_MAX))
        .thread_keep_alive(BLOCKING_THREAD_KEEP_ALIVE)
        .on_thread_park(crate::allocator::collect_when_due)
        .enable_all()
        .build()
        .map_err(|error| {
            CommandError::failed(
                format!("failed to start a thread: {error}"),
                "check the process limit (`ulimit -u`) and available memory",
            )
        })?;
    let stop = CancellationToken::new();
    if stop_with_stdin {
        follow_stdin(stop.clone())?;
    }
    let (mut is_removed, mut must_restart) = (false, false);
    let ended = runtime.block_on(async {
        task::critical("signal handler", follow_signals(Arc::clone(&progress), stop.clone())?).spawn();
        let source = ConfigSource {
            arguments: std::env::args_os().collect(),
            parse: parse_again,
            effective,
            invalid_flags,
            witness,
            join_secret,
            hangups: listen(SignalKind::hangup())?,
        };
        // Boxed: the future of a whole member is large.
        with_watchdog(Box::pin(run(config, source, progress, stop.clone())))
            .await
            .inspect_err(|error| (is_removed, must_restart) = (error.is::<Removed>(), error.is::<Restart>()))
            .map_err(CommandError::from)
    });
    runtime.shutdown_timeout(match stop.is_cancelled() && crate::container::is_main_process() {
        true => crate::container::LAST_WAIT_MAX,
        false => RUNTIME_SHUTDOWN_TIMEOUT,
    });
    // Flushes spans now, because an upgrade replaces this process without running destructors.
    drop(exporter);
    if stop.is_cancelled() || !(must_restart || matches!(ended, Ok(ExitReason::Upgrade(_)))) {
        crate::container::release_volumes(data_dir);
    }
    if must_restart {
        if stop.is_cancelled() {
            return Ok(());
        }
        return Err(CommandError::failed(
            format!(
                "failed to restart for the cluster's settings: {}",
                restart::exec(piped_ticket)
            ),
            "start the member again",
        ));
    }
    if is_removed || matches!(ended, Ok(ExitReason::Left)) {
        engenho_settings::delete_copy(data_dir);
    }
    // The gateway outlives its member and has private keys. A member that is refused at its start has not stopped it.
    if is_removed && let Err(error) = engenho_traffic::stop_helpers(data_dir) {
        tracing::warn!(%error, "failed to stop the gateway's processes; run `engenho reset`");
    }
    // The usual exit code 4 also covers refusals that pass, such as a wrong clock, after which systemd has to restart.
    if let Err(error) = &ended
        && is_removed
        && let Ok(Ok(status)) = std::env::var(REMOVED_EXIT_STATUS).map(|status| status.parse::<u8>())
    {
        error.report();
        notify(&[sd_notify::NotifyState::Status(&error.message)]);
        std::process::exit(status.into());
    }
    match ended? {
        ExitReason::Stopped => Ok(()),
        ExitReason::Left => print("left the cluster"),
        ExitReason::Upgrade(binary) if stop.is_cancelled() => {
            // The rollout ends at the next start, as after any interrupted restart.
            let _ = std::fs::remove_file(binary);
            Ok(())
        }
        ExitReason::Upgrade(binary) => {
            let error = engenho_upgrade::trial::exec_supervisor(&binary, data_dir, piped_ticket);
            Err(CommandError::failed(
                format!("failed to restart for an upgrade: {error}"),
                "start the member again",
            ))
        }
    }
}

/// Handles signals: the first SIGTERM or SIGINT stops the member gracefully, and a further SIGINT exits immediately.
fn follow_signals(
    progress: Arc<dyn Progress>,
    stop: CancellationToken,
) -> Result<impl Future<Output = ()> + Send + 'static, CommandError> {
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        tracing::info!("received a stop signal; shutting down");
        progress.stopping();
        stop.cancel();
        interrupt.recv().await;
        std::process::exit(130);
    })
}

/// Stops the member when standard input closes, which happens when the parent process dies.
fn follow_stdin(stop: CancellationToken) -> Result<(), CommandError> {
    let watch = move || {
        let mut buffer = [0; 256];
        while std::io::stdin().read(&mut buffer).is_ok_and(|read| read > 0) {}
        stop.cancel();
    };
    let thread = Thread::critical("stdin").spawn(watch);
    thread.map(drop).map_err(|error| {
        CommandError::failed(
            format!("failed to start a thread: {error}"),
            "check the process limit (`ulimit -u`) and available memory",
        )
    })
}

/// Parses the command line of a running member.
fn parse_again(arguments: &[OsString]) -> anyhow::Result<(NodeFlags, EffectiveConfig)> {
    let cli = crate::cli::parse(arguments).map_err(|stop| match stop {
        ParseError::Usage(error) => anyhow!(error),
        ParseError::Help(error) => anyhow!(error),
    })?;
    let flags = cli.command.node_flags().cloned();
    Ok((
        flags.ok_or_else(|| anyhow!("the command is neither `up` nor `join`"))?,
        cli.effective,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_tickets_are_usage_errors_with_a_hint() {
        let refused = |text: &str| ticket(text).unwrap_err();
        let error = refused("hello");
        assert!(error.message.starts_with("this is not a ticket"), "{}", error.message);
        assert_eq!(error.exit_code(), 2);
        let error = refused("engenho1aaaa");
        assert_eq!(error.message, "the ticket is truncated or mistyped");
        assert!(error.hint.starts_with("copy the ticket again"));
        assert!(!refused(&"x".repeat(10_000)).message.contains("xxx"));
    }
}
