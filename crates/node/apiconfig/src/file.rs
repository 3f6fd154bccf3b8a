//! Size-limited reads of configuration files.

use std::path::Path;

use anyhow::{Context, Result, anyhow};

/// Maximum size of a configuration file, in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// A file that is not too long.
pub fn read_file(path: &Path) -> Result<Vec<u8>> {
    let unreadable = || format!("{} cannot be read", path.display());
    let length = std::fs::metadata(path).with_context(unreadable)?.len();
    if length > FILE_BYTES_MAX {
        return Err(anyhow!("{} is longer than {FILE_BYTES_MAX} bytes", path.display()));
    }
    std::fs::read(path).with_context(unreadable)
}

/// A text that is not too long.
pub fn read_text(path: &Path) -> Result<String> {
    let text = String::from_utf8(read_file(path)?).map_err(|_| anyhow!("{} is not UTF-8 text", path.display()))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Returns whether a YAML text has nothing but comments.
pub fn is_blank(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    lines.all(|line| line.is_empty() || line == "---" || line.starts_with('#'))
}
