//! The log of a running member.

use std::collections::VecDeque;
use std::io::{IsTerminal, Write};
use std::sync::OnceLock;

use parking_lot::Mutex;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, reload};

use crate::cli::{LogFlags, LogFormat};
use crate::output::{CommandError, escape, escape_line};

/// Bytes of the log that are kept for support bundles.
const RECENT_BYTES_MAX: usize = 512 << 10;

static RECENT: Mutex<VecDeque<u8>> = Mutex::new(VecDeque::new());
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// Writes to standard error and to [`RECENT`].
struct Tee;

impl Write for Tee {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        {
            let mut recent = RECENT.lock();
            let excess = (recent.len() + bytes.len())
                .saturating_sub(RECENT_BYTES_MAX)
                .min(recent.len());
            recent.drain(..excess);
            recent.extend(bytes);
        }
        // A closed terminal must not end the member.
        let _ = std::io::stderr().write_all(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Escapes JSON lines on their way to [`Tee`]. The formatter writes each line at once.
struct EscapedJson;

impl Write for EscapedJson {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        Tee.write_all(escape(&String::from_utf8_lossy(bytes)).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Formats the message and fields of a text line, escaped. The line's own colours stay.
struct EscapedFields;

impl<'a> FormatFields<'a> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'a>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape_line(&text))
    }
}

/// Returns the end of this process's log.
pub fn recent() -> String {
    String::from_utf8_lossy(RECENT.lock().make_contiguous()).into_owned()
}

/// Replaces the log filter. Without a running log it only checks the text.
pub fn set_level(text: &str) -> Result<(), CommandError> {
    let filter = filter(text)?;
    if let Some(handle) = FILTER.get() {
        // It fails only once the subscriber is gone.
        let _ = handle.reload(filter);
    }
    Ok(())
}

/// Starts logging to standard error, as text or JSON.
pub fn start(flags: &LogFlags) -> Result<(), CommandError> {
    let (filter, handle) = reload::Layer::new(filter(&flags.log_level)?);
    let _ = FILTER.set(handle);
    let registry = tracing_subscriber::registry().with(filter);
    let format = tracing_subscriber::fmt::layer();
    let started = match flags.log {
        LogFormat::Json => registry
            .with(format.json().flatten_event(true).with_writer(|| EscapedJson))
            .try_init(),
        LogFormat::Text => registry
            .with(
                format
                    .with_ansi(std::io::stderr().is_terminal())
                    .fmt_fields(EscapedFields)
                    .with_writer(|| Tee),
            )
            .try_init(),
    };
    started.map_err(|error| {
        CommandError::failed(
            format!("the log cannot be started: {error}"),
            "this is a bug: please report it",
        )
    })
}

/// A bare level is for our own messages; what libraries say is shown from warnings on. Anything else is a filter as
/// `tracing_subscriber::EnvFilter` has it.
fn filter(text: &str) -> Result<EnvFilter, CommandError> {
    let directives = match text.parse::<LevelFilter>() {
        Ok(LevelFilter::OFF) => "off".to_owned(),
        Ok(LevelFilter::ERROR) => "error".to_owned(),
        Ok(level) => format!(
            "warn,openraft=error,kube_runtime=error,iroh=error,noq=error,netwatch=error,engenho={level},revoada={level}"
        ),
        Err(_) => text.to_owned(),
    };
    EnvFilter::try_new(&directives).map_err(|error| {
        CommandError::usage(
            format!("{text:?} is no log filter: {error}"),
            "give a level (error, warn, info, debug, trace) or a filter as `info,revoada=debug`",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_cannot_forge_lines_or_drive_the_terminal() {
        let layer = || tracing_subscriber::fmt::layer().with_ansi(false);
        let log = || tracing::warn!(hostile = %"x\u{1b}[2J\nforged\u{202e}", "escaping");
        let text = layer().fmt_fields(EscapedFields).with_writer(|| Tee);
        tracing::subscriber::with_default(tracing_subscriber::registry().with(text), log);
        assert!(
            recent().contains("escaping hostile=x\\u001b[2J\\nforged\\u202e\n"),
            "{:?}",
            recent()
        );
        let json = layer().json().with_writer(|| EscapedJson);
        tracing::subscriber::with_default(tracing_subscriber::registry().with(json), log);
        assert!(
            recent().contains(r#""hostile":"x\u001b[2J\nforged\u202e""#),
            "{:?}",
            recent()
        );
    }

    #[test]
    fn levels_and_filters() {
        assert_eq!(filter("debug").unwrap().max_level_hint(), Some(LevelFilter::DEBUG));
        assert_eq!(filter("off").unwrap().max_level_hint(), Some(LevelFilter::OFF));
        assert_eq!(
            filter("info,revoada=trace").unwrap().max_level_hint(),
            Some(LevelFilter::TRACE)
        );
        assert_eq!(filter("revoada=loud").unwrap_err().exit_code(), 2);
    }
}
