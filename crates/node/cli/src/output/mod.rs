//! Output of commands: errors, text, JSON and prompts.

mod error;
mod text;

use std::io::{BufRead, IsTerminal, Write};

use clap::{Args, ValueEnum};
use serde_json::Value;

pub use self::error::CommandError;
pub use self::text::{plural, print, print_screen, shell_quoted, table};
pub use foundation::escape::{clean, escape, escape_line};
pub use foundation::human::{bytes, duration, rfc3339};

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable text
    #[value(alias = "text")]
    Table,
    /// Human-readable text with additional columns
    Wide,
    /// JSON
    Json,
}

/// The `--output` flag.
#[derive(Debug, Clone, Args)]
pub struct OutputFlag {
    /// Output format
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "table")]
    pub output: Output,
}

/// Prints a line on standard error, where it does not disturb JSON output.
pub fn note(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

pub fn print_json(value: &Value) -> Result<(), CommandError> {
    let text = serde_json::to_string_pretty(value).map_err(|error| unencodable(&error))?;
    print(&text)
}

pub fn unencodable(error: &serde_json::Error) -> CommandError {
    CommandError::failed(
        format!("failed to encode the output as JSON: {error}"),
        "run the command without -o json",
    )
}

/// Prompts on the terminal before an irreversible action.
pub fn confirm(what: &str, question: &str, hint: &str) -> Result<(), CommandError> {
    if !std::io::stdin().is_terminal() {
        return Err(CommandError::usage(
            format!("{what} requires confirmation, but standard input is not a terminal"),
            "run the command from a terminal, or pass --yes",
        ));
    }
    let mut err = std::io::stderr();
    let _ = write!(err, "{} Type `yes` to continue: ", escape(question));
    let _ = err.flush();
    let mut answer = String::new();
    let read = std::io::stdin().lock().read_line(&mut answer);
    match read.is_ok() && answer.trim() == "yes" {
        true => Ok(()),
        false => Err(CommandError::failed("not confirmed; nothing was changed", hint)),
    }
}
