//! Logging setup: text or JSON on standard error, a reloadable filter, and a ring buffer for support bundles.

use std::collections::VecDeque;
use std::io::{IsTerminal, Write};
use std::sync::OnceLock;

use clap::{Args, ValueEnum};
use engenho_otlp::{Exporter, SPAN_TARGET};
use parking_lot::Mutex;
use tracing::Subscriber;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, reload};

use crate::output::{CommandError, escape, escape_line};

/// Bytes of the log that are kept for support bundles.
const RECENT_BYTES_MAX: usize = 512 << 10;

/// openraft logs at ERROR when a leader change interrupts a membership change. The leader loop gets the same error,
/// logs it and retries.
const REPORTED_BY_CALLER: &str = "openraft::raft::api::management=off";

static RECENT: Mutex<VecDeque<u8>> = Mutex::new(VecDeque::new());
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

type BoxedLayer<S> = Box<dyn Layer<S> + Send + Sync>;

/// The section of `--help`.
pub const LOGGING: &str = "Logs and metrics";

/// Log format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// One JSON object per line
    Json,
    /// Human-readable text
    Text,
}

/// Logging flags.
#[derive(Debug, Clone, Args)]
pub struct LogFlags {
    /// Format of the log on standard error
    #[arg(long, value_name = "FORMAT", value_enum, default_value = "text", help_heading = LOGGING)]
    pub log: LogFormat,

    /// Log level (error, warn, info, debug, trace), or a filter such as `info,revoada=debug` (revoada is the Raft and
    /// membership layer); also read from ENGENHO_LOG
    #[arg(long, value_name = "FILTER", default_value = "info", help_heading = LOGGING)]
    pub log_level: String,
}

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

/// Replaces the log filter. If logging has not started, only validates the text.
pub fn set_level(text: &str) -> Result<(), CommandError> {
    let filter = filter(text)?;
    if let Some(handle) = FILTER.get() {
        // Reloading fails only after the subscriber is dropped.
        let _ = handle.reload(filter);
    }
    Ok(())
}

/// Starts logging to standard error, as text or JSON, and sends spans to `exporter` regardless of the log level.
pub fn start(flags: &LogFlags, exporter: Option<&Exporter>) -> Result<(), CommandError> {
    let (filter, handle) = reload::Layer::<EnvFilter, Registry>::new(filter(&flags.log_level)?);
    let _ = FILTER.set(handle);
    let registry = tracing_subscriber::registry();
    let started = match exporter {
        // A global filter is cheaper than one for each layer.
        None => registry.with(filter).with(format_layer(flags.log)).try_init(),
        // With its own filter the log does not see exported spans, so they add nothing to its lines.
        Some(exporter) => {
            let log: BoxedLayer<Registry> = Box::new(format_layer::<Registry>(flags.log).with_filter(filter));
            registry.with(vec![log, exporter.layer()]).try_init()
        }
    };
    started.map_err(|error| {
        CommandError::failed(
            format!("failed to initialize logging: {error}"),
            "this is a bug: please report it",
        )
    })
}

fn format_layer<S: Subscriber + for<'a> LookupSpan<'a>>(format: LogFormat) -> BoxedLayer<S> {
    let layer = tracing_subscriber::fmt::layer::<S>();
    match format {
        LogFormat::Json => Box::new(layer.json().flatten_event(true).with_writer(|| EscapedJson)),
        LogFormat::Text => Box::new(
            layer
                .with_ansi(std::io::stderr().is_terminal())
                .fmt_fields(EscapedFields)
                .with_writer(|| Tee),
        ),
    }
}

/// Builds the filter. A bare level applies to engenho's own crates, and libraries log from `warn` up. Any other text
/// uses the syntax of `tracing_subscriber::EnvFilter`.
fn filter(text: &str) -> Result<EnvFilter, CommandError> {
    let directives = match text.parse::<LevelFilter>() {
        Ok(LevelFilter::OFF) => "off".to_owned(),
        Ok(LevelFilter::ERROR) => format!("error,{REPORTED_BY_CALLER}"),
        // Targets match by prefix, so `engenho` covers every `engenho_*` crate.
        Ok(level) => format!(
            "warn,openraft=error,iroh=error,noq=error,netwatch=error,engenho={level},revoada={level},\
             foundation={level},jiff=error,{SPAN_TARGET}=off,{REPORTED_BY_CALLER}"
        ),
        Err(_) => text.to_owned(),
    };
    EnvFilter::try_new(&directives).map_err(|error| {
        CommandError::usage(
            format!("invalid log filter {text:?}: {error}"),
            "set --log-level to a level (error, warn, info, debug, trace) or a filter such as `info,revoada=debug`",
        )
    })
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    #[test]
    fn control_characters_in_fields_are_escaped() {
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

    /// Returns whether the filter `text` enables a target at a level.
    fn enables(text: &str, target: &str, level: Level) -> bool {
        let targets: Targets = filter(text).unwrap().to_string().parse().unwrap();
        targets.would_enable(target, &level)
    }

    #[test]
    fn bare_level_covers_all_own_crates_and_no_exported_span() {
        for target in [
            "engenho_kubelet::pods",
            "engenho_controller_runtime",
            "engenho_pods",
            "engenho_backup::schedule",
            "engenho_otlp",
            "revoada_mesh",
            "foundation::task::failure",
        ] {
            assert!(enables("info", target, Level::INFO), "{target}");
        }
        assert!(!enables("info", "hyper", Level::INFO));
        for level in ["info", "trace"] {
            assert!(!enables(level, SPAN_TARGET, Level::DEBUG), "{level}");
        }
    }

    #[test]
    fn levels_and_filters_are_parsed() {
        assert_eq!(filter("debug").unwrap().max_level_hint(), Some(LevelFilter::DEBUG));
        assert_eq!(filter("off").unwrap().max_level_hint(), Some(LevelFilter::OFF));
        assert_eq!(
            filter("info,revoada=trace").unwrap().max_level_hint(),
            Some(LevelFilter::TRACE)
        );
        assert_eq!(filter("revoada=loud").unwrap_err().exit_code(), 2);
    }
}
