//! Generator of the pages in docs/reference, and tests that fail when a page is stale.
//!
//! Run `ENGENHO_UPDATE_REFERENCE=1 cargo test -p engenho --test it reference` to rewrite the pages. The output depends
//! only on the source code, never on the host, the user or the environment.

mod commands;
mod configuration;
mod findings;
mod metrics;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

pub(crate) use self::metrics::ensure_documented;

const UPDATE_COMMAND: &str = "ENGENHO_UPDATE_REFERENCE=1 cargo test -p engenho --test it reference";

/// The default of `--data-dir` in words, because its value depends on the user.
const DATA_DIR_DEFAULT: &str = "`/var/lib/engenho` for root, otherwise `$XDG_DATA_HOME/engenho`";

fn repository() -> PathBuf {
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    Path::new(&package).join("../..")
}

/// Compares docs/reference/`name` with the generated blocks, or rewrites it if `ENGENHO_UPDATE_REFERENCE=1`.
fn check_page(name: &str, blocks: &[String]) -> Result<()> {
    let generated = format!(
        "<!-- Generated from the source code; do not edit. Update with: {UPDATE_COMMAND} -->\n\n{}\n",
        blocks.join("\n\n")
    );
    let dir = repository().join("docs/reference");
    let path = dir.join(name);
    if std::env::var_os("ENGENHO_UPDATE_REFERENCE").is_some_and(|value| value == "1") {
        fs::create_dir_all(&dir)?;
        return fs::write(&path, generated).with_context(|| format!("failed to write {}", path.display()));
    }
    let committed = fs::read_to_string(&path)
        .with_context(|| format!("failed to read docs/reference/{name}; generate it with\n    {UPDATE_COMMAND}"))?;
    if committed == generated {
        return Ok(());
    }
    let pairs = committed.lines().zip(generated.lines());
    let equal = pairs.take_while(|(old, new)| old == new).count();
    bail!(
        "docs/reference/{name} is out of date; update it with\n    {UPDATE_COMMAND}\n\
         The first difference is in line {}:\n    page:   {}\n    source: {}",
        equal + 1,
        committed.lines().nth(equal).unwrap_or("(end of file)"),
        generated.lines().nth(equal).unwrap_or("(end of file)")
    )
}

/// Formats a Markdown table.
fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut lines = vec![format!("| {} |", header.join(" | ")), format!("|{}", "---|".repeat(N))];
    for row in rows {
        lines.push(format!("| {} |", row.map(|text| cell(&text)).join(" | ")));
    }
    lines.join("\n")
}

/// Puts a text on one line, and escapes what would end a table cell or start an HTML tag.
fn cell(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut parts: Vec<String> = line.split('`').map(str::to_owned).collect();
    // Every other part is outside a code span.
    for part in parts.iter_mut().step_by(2) {
        *part = part.replace('<', "&lt;");
    }
    parts.join("`").replace('|', "\\|")
}

/// Formats values as a comma-separated list of code spans.
fn code_list(values: &[String]) -> String {
    let spans: Vec<String> = values.iter().map(|value| format!("`{value}`")).collect();
    spans.join(", ")
}

/// Returns a flag's description and its default, which is either clap's value or a `[default: ...]` in the help.
fn split_default(name: &str, help: &str, default: &[String]) -> (String, String) {
    match help.split_once(" [default: ") {
        Some((text, rest)) => (text.to_owned(), rest.trim_end_matches(']').to_owned()),
        None if name == "data-dir" => (help.to_owned(), DATA_DIR_DEFAULT.to_owned()),
        None if default.iter().all(String::is_empty) => (help.to_owned(), String::new()),
        None => (help.to_owned(), code_list(default)),
    }
}

#[test]
fn commands_page_is_up_to_date() -> Result<()> {
    check_page("commands.md", &commands::page())
}

#[test]
fn configuration_page_is_up_to_date() -> Result<()> {
    check_page("configuration.md", &configuration::page())
}

#[test]
fn metrics_page_is_up_to_date() -> Result<()> {
    check_page("metrics.md", &metrics::page()?)
}
