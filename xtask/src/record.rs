//! Files of recorded figures, which hold only for the compiler and architecture in their first line.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::process::Command;

use anyhow::{Context, ensure};

/// Figures by name.
pub type Figures = BTreeMap<String, u64>;

/// A record in the repository.
pub struct Record {
    /// The file, relative to the workspace.
    pub path: &'static str,
    /// The command that rewrites it.
    pub command: &'static str,
}

impl Record {
    /// Returns the figures. Fails if they are from another compiler or architecture.
    pub fn read(&self) -> anyhow::Result<Figures> {
        let Self { path, command } = self;
        let text = std::fs::read_to_string(crate::workspace().join(path));
        let text = text.with_context(|| format!("failed to read {path}"))?;
        ensure!(
            text.lines().next() == Some(&header()?),
            "{path} is from another compiler or architecture; run `{command}` before your change"
        );
        parse(&text).with_context(|| format!("failed to parse {path}"))
    }

    /// Replaces the figures.
    pub fn write(&self, figures: &Figures) -> anyhow::Result<()> {
        std::fs::write(crate::workspace().join(self.path), render(&header()?, figures))
            .with_context(|| format!("failed to write {}", self.path))
    }
}

fn header() -> anyhow::Result<String> {
    let mut rustc = Command::new("rustc");
    let output = rustc.arg("--version").current_dir(crate::workspace()).output();
    let output = output.context("failed to run rustc")?;
    ensure!(output.status.success(), "`rustc --version` failed: {}", output.status);
    let version = String::from_utf8(output.stdout)?;
    Ok(format!("# {}, {}", version.trim(), std::env::consts::ARCH))
}

fn render(header: &str, figures: &Figures) -> String {
    let mut text = format!("{header}\n");
    for (name, value) in figures {
        let _ = writeln!(text, "{name} {value}");
    }
    text
}

fn parse(text: &str) -> anyhow::Result<Figures> {
    let rows = text.lines().skip(1).map(|line| {
        let row = line
            .split_once(' ')
            .and_then(|(name, value)| Some((name.to_owned(), value.parse().ok()?)));
        row.with_context(|| format!("the line {line:?} is not a name and a number"))
    });
    rows.collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn damaged_record_is_refused() {
        assert!(parse("# header\n<<<<<<< HEAD\n").is_err());
    }

    proptest! {
        #[test]
        fn record_is_read_as_written(figures in prop::collection::btree_map("[a-z0-9-]+", any::<u64>(), 0..8)) {
            prop_assert_eq!(parse(&render("# header", &figures)).unwrap(), figures);
        }
    }
}
