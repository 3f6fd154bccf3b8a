//! `up` and `join`: the member itself, from signals to exit code.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use engenho_apiconfig::file::read_text;
use engenho_host::identity;
use engenho_host::systemd::with_watchdog;
use revoada_core::ticket::{TICKET_TEXT_BYTES_MAX, Ticket, TicketError};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::cli::{Effective, JoinArgs, LogFormat, NodeFlags, UpArgs, hostname_label};
use crate::logging;
use crate::output::progress::{JsonProgress, Progress, TextProgress};
use crate::output::{CommandError, print};
use crate::run::config::Mode;
use crate::run::reload::Source;
use crate::run::{Ended, run};

/// The most worker threads: more would only move the work about.
const WORKERS_MAX: usize = 16;
/// How long threads for blocking work wait for more. Each keeps a stack and a heap, and many pods at once leave dozens.
const SPARE_THREADS: Duration = Duration::from_secs(2);
/// How long tasks that ignored their end may hold up the exit.
const LINGER: Duration = Duration::from_secs(1);

/// Runs a member that may found a cluster.
pub fn up(args: UpArgs, data_dir: &Path, effective: Effective) -> Result<(), CommandError> {
    let mode = match args.ticket_file.filter(|_| !identity::has_been_member(data_dir)) {
        None if args.witness && !identity::has_been_member(data_dir) => {
            return Err(CommandError::usage(
                "a witness cannot found a cluster",
                "give --ticket-file, or use `engenho join`",
            ));
        }
        None => Mode::Up,
        Some(file) => {
            let text = read_text(&file).map_err(|error| {
                let message = format!("this member is in no cluster, and its ticket is missing: {error:#}");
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
    serve(args.node, mode, data_dir, None, effective)
}

/// Runs a member of the ticket's cluster.
pub fn join(args: JoinArgs, data_dir: &Path, effective: Effective) -> Result<(), CommandError> {
    let ticket = ticket(&args.ticket)?;
    let witness = args.witness || ticket.witness;
    let piped_ticket = ticket.encode().ok().filter(|_| args.ticket == "-");
    serve(
        args.node,
        Mode::Join { ticket, witness },
        data_dir,
        piped_ticket,
        effective,
    )
}

/// Parses a ticket; `-` reads it from standard input.
pub(super) fn ticket(given: &str) -> Result<Ticket, CommandError> {
    let mut text = given.to_owned();
    if given == "-" {
        text.clear();
        // Some more than a ticket, so that too long a text is seen to be too long.
        let limit = TICKET_TEXT_BYTES_MAX as u64 + 64;
        std::io::stdin()
            .take(limit)
            .read_to_string(&mut text)
            .map_err(|error| {
                CommandError::usage(
                    format!("no ticket can be read from standard input: {error}"),
                    "pipe `engenho ticket` into it",
                )
            })?;
    }
    text.parse().map_err(|error: TicketError| {
        let hint = match &error {
            TicketError::UnsupportedVersion { .. } => "run the same version of engenho here as the cluster does",
            TicketError::Damaged => "copy the ticket again, whole, or make a new one with `engenho ticket`",
            _ => "run `engenho ticket` on a member and give what it prints",
        };
        // The error's own advice would say the same twice.
        let text = error.to_string();
        let what = text.split(": ").next().unwrap_or_default().to_owned();
        let message = match error {
            TicketError::Damaged | TicketError::UnsupportedVersion { .. } => what,
            _ => text,
        };
        CommandError::usage(message, hint)
    })
}

/// What is refused here costs memory or connections, and keeps nothing from working.
fn fit_process() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    // As the kubelet does. Pods that are not root have to read the files that we write for them.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    // Shells and systemd give 1024, for programs that use select(2).
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    );
    // Where they are always on, as on Debian, they double an idle heap. Shims inherit this, containers do not.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// `piped_ticket` is the ticket if it came from standard input, where a restart would not find it again.
fn serve(
    node: NodeFlags,
    mode: Mode,
    data_dir: &Path,
    piped_ticket: Option<String>,
    effective: Effective,
) -> Result<(), CommandError> {
    let exporter = node
        .otlp
        .start_exporter(node.name.clone().unwrap_or_else(hostname_label))?;
    logging::start(&node.log, exporter.as_ref())?;
    let format = node.log.log;
    let stop_with_stdin = node.stop_with_stdin;
    let config = node.into_config(mode, data_dir)?;
    let progress: Arc<dyn Progress> = match format {
        LogFormat::Json => Arc::new(JsonProgress),
        LogFormat::Text => Arc::new(TextProgress::default()),
    };
    fit_process();
    let cores = std::thread::available_parallelism().map_or(2, usize::from);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(cores.clamp(2, WORKERS_MAX))
        .thread_keep_alive(SPARE_THREADS)
        .enable_all()
        .build()
        .map_err(|error| {
            CommandError::failed(
                format!("no threads can be started: {error}"),
                "check `ulimit -u` and free memory",
            )
        })?;
    let stop = CancellationToken::new();
    if stop_with_stdin {
        follow_stdin(stop.clone())?;
    }
    let ended = runtime.block_on(async {
        tokio::spawn(follow_signals(Arc::clone(&progress), stop.clone())?);
        let source = Source {
            arguments: std::env::args_os().collect(),
            effective,
            hangups: listen(SignalKind::hangup())?,
        };
        // Boxed: the future of a whole member is large.
        with_watchdog(Box::pin(run(config, source, progress, stop.clone())))
            .await
            .map_err(CommandError::from)
    });
    runtime.shutdown_timeout(LINGER);
    // Flushes spans now, because an upgrade replaces this process without running destructors.
    drop(exporter);
    match ended? {
        Ended::Stopped => Ok(()),
        Ended::Left => print("left the cluster"),
        Ended::Upgrade(binary) if stop.is_cancelled() => {
            // The rollout ends at the next start, as after any interrupted restart.
            let _ = std::fs::remove_file(binary);
            Ok(())
        }
        Ended::Upgrade(binary) => {
            let error = engenho_upgrade::trial::exec_supervisor(&binary, data_dir, piped_ticket);
            Err(CommandError::failed(
                format!("failed to restart for an upgrade: {error}"),
                "start the member again",
            ))
        }
    }
}

pub(super) fn listen(kind: SignalKind) -> Result<tokio::signal::unix::Signal, CommandError> {
    signal(kind).map_err(|error| {
        CommandError::failed(
            format!("signals cannot be received: {error}"),
            "check `ulimit -n` and free memory",
        )
    })
}

/// The first SIGTERM or SIGINT stops the member cleanly, a second SIGINT at once.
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
        tracing::info!("stopping");
        progress.stopping();
        stop.cancel();
        interrupt.recv().await;
        std::process::exit(130);
    })
}

/// Stops when the other end of standard input is closed, as it is when the process that holds it dies.
fn follow_stdin(stop: CancellationToken) -> Result<(), CommandError> {
    let watch = move || {
        let mut buffer = [0; 256];
        while std::io::stdin().read(&mut buffer).is_ok_and(|read| read > 0) {}
        stop.cancel();
    };
    let thread = std::thread::Builder::new().name("stdin".into()).spawn(watch);
    thread.map(drop).map_err(|error| {
        CommandError::failed(
            format!("no threads can be started: {error}"),
            "check `ulimit -u` and free memory",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_tickets_are_explained() {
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
