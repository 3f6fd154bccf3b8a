//! Size-limited reads of configuration files.

use std::path::Path;

use anyhow::{Context, Result, anyhow};

/// Maximum size of a configuration file, in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Reads a file of at most 1 MiB.
pub fn read_file(path: &Path) -> Result<Vec<u8>> {
    foundation::input::read(path, FILE_BYTES_MAX).with_context(|| format!("failed to read {}", path.display()))
}

/// Reads a text file of at most 1 MiB.
pub fn read_text(path: &Path) -> Result<String> {
    foundation::input::read_to_string(path, FILE_BYTES_MAX)
        .with_context(|| format!("failed to read {}", path.display()))
}

/// Returns true if a YAML text has only comments, blank lines and document separators.
pub fn is_blank(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    lines.all(|line| line.is_empty() || line == "---" || line.starts_with('#'))
}

/// Returns the error for a configuration file that is unreadable or invalid. The message includes the causes of
/// `error`, and ends with the remedy, which the CLI prints as the hint.
pub(crate) fn load_error(what: &str, path: &Path, flag: &str, error: &anyhow::Error) -> anyhow::Error {
    let mut reason = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        // Many errors already include their source in their own message.
        if !reason.contains(&cause) {
            reason = format!("{reason}: {cause}");
        }
    }
    anyhow!(
        "failed to load the {what} {}: {reason}; check the file given with {flag}",
        path.display()
    )
}
