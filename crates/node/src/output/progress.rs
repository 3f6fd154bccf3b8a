//! Startup progress of a member, reported to the terminal, the log and systemd (sd_notify).

use std::io::{IsTerminal, Write};
use std::time::Duration;

use engenho_host::systemd::notify;
use sd_notify::NotifyState;

/// Receives each startup step, readiness, and the start of shutdown.
pub trait Progress: Send + Sync + 'static {
    /// Reports the current startup step in a few words.
    fn step(&self, text: &str);

    /// Reports that the API is ready at `url`, `elapsed` after the start.
    fn ready(&self, url: &str, elapsed: Duration);

    /// Reports that the member is shutting down.
    fn stopping(&self) {
        notify(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
    }
}

/// Prints steps on standard error if it is a terminal, and logs them otherwise. Prints the ready line on standard
/// output.
#[derive(Debug)]
pub struct TextProgress {
    terminal: bool,
}

impl Default for TextProgress {
    fn default() -> Self {
        Self {
            terminal: std::io::stderr().is_terminal(),
        }
    }
}

impl Progress for TextProgress {
    fn step(&self, text: &str) {
        let text = &*super::clean(text);
        notify(&[NotifyState::Status(text)]);
        match self.terminal {
            true => drop(writeln!(std::io::stderr(), "... {text}")),
            false => tracing::info!(step = text, "starting"),
        }
    }

    fn ready(&self, url: &str, elapsed: Duration) {
        announce(url, elapsed);
    }
}

/// Logs steps for `--log json`. The ready line is still printed on standard output.
#[derive(Debug, Default)]
pub struct JsonProgress;

impl Progress for JsonProgress {
    fn step(&self, text: &str) {
        let text = &*super::clean(text);
        notify(&[NotifyState::Status(text)]);
        tracing::info!(step = text, "starting");
    }

    fn ready(&self, url: &str, elapsed: Duration) {
        tracing::info!(url, elapsed_ms = elapsed.as_millis() as u64, "ready");
        announce(url, elapsed);
    }
}

fn announce(url: &str, elapsed: Duration) {
    let line = ready_line(url, elapsed);
    // The member keeps serving if standard output is closed.
    let _ = writeln!(std::io::stdout(), "{line}").and_then(|()| std::io::stdout().flush());
    notify(&[NotifyState::Ready, NotifyState::Status(&line)]);
}

fn ready_line(url: &str, elapsed: Duration) -> String {
    format!("ready: {url} in {:.1} s", elapsed.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_line_keeps_its_documented_format() {
        let line = ready_line("https://127.0.0.1:6443", Duration::from_millis(849));
        assert_eq!(line, "ready: https://127.0.0.1:6443 in 0.8 s");
    }
}
