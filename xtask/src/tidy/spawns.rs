//! Rule: clippy forbids bare spawns in every product crate that links Tokio.
//!
//! Clippy reads only the nearest `clippy.toml`, in the crate's folder or above it. Such a file hides the root's, so it
//! has to repeat the root's bans.

use std::path::Path;

use super::manifest::linked;
use super::{File, Violation};

/// Name of clippy's configuration file.
pub(super) const CONFIG: &str = "clippy.toml";

/// Crates under `crates` that are not part of the product.
const TEST_SUPPORT: [&str; 2] = ["crates/node/harness", "crates/node/testserver"];

/// Checks the configuration that applies to each product crate.
pub(super) fn check(files: &[File]) -> Vec<Violation> {
    let config_in = |folder: &Path| {
        let path = folder.join(CONFIG);
        files.iter().find(|file| file.path == path)
    };
    let Some(root) = config_in(Path::new("")) else {
        return Vec::new();
    };
    let mut found = Vec::new();
    for manifest in files.iter().filter(|file| file.path.ends_with("Cargo.toml")) {
        let path = &manifest.path;
        let is_product = path.starts_with("crates") && !TEST_SUPPORT.iter().any(|folder| path.starts_with(folder));
        if !is_product || !linked(manifest).contains(&"tokio") {
            continue;
        }
        let config = path.ancestors().skip(1).find_map(config_in).unwrap_or(root);
        let repeated = banned(config);
        for method in banned(root) {
            if method.contains("spawn") && !repeated.contains(&method) {
                found.push(Violation {
                    path: config.path.clone(),
                    line: 1,
                    message: format!(
                        "repeat the root's ban of `{method}`, because {} has tokio",
                        path.display()
                    ),
                });
            }
        }
    }
    found
}

/// Returns the paths that a configuration disallows. Each entry is on a line of its own.
fn banned(config: &File) -> Vec<&str> {
    let lines = config.text.lines();
    lines
        .filter_map(|line| line.trim_start().strip_prefix("{ path = \"")?.split('"').next())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT: &str = "{ path = \"tokio::spawn\" },\n{ path = \"std::thread::spawn\" },\n";
    const PARTIAL: &str = "# { path = \"tokio::spawn\" },\n    { path = \"std::thread::spawn\" },\n";
    const TOKIO: &str = "[dependencies]\ntokio.workspace = true\n";

    /// Checks the crate in `folder`, beside a configuration in `crates/a`.
    fn violations(folder: &str, manifest: &str, config: &str) -> Vec<String> {
        let file = |path: &str, text: &str| File {
            path: path.into(),
            text: text.to_owned(),
        };
        let files = [
            file(CONFIG, ROOT),
            file("crates/a/clippy.toml", config),
            file("xtask/clippy.toml", ""),
            file(&format!("{folder}/Cargo.toml"), manifest),
        ];
        check(&files).iter().map(Violation::to_string).collect()
    }

    #[test]
    fn missing_ban_is_reported() {
        assert_eq!(
            violations("crates/a", TOKIO, PARTIAL),
            ["crates/a/clippy.toml:1: repeat the root's ban of `tokio::spawn`, because crates/a/Cargo.toml has tokio"]
        );
    }

    #[test]
    fn nested_crate_is_checked_against_the_nearest_file() {
        assert_eq!(violations("crates/a/nested", TOKIO, "").len(), 2);
    }

    #[test]
    fn repeated_or_inherited_bans_pass() {
        assert_eq!(violations("crates/a", TOKIO, ROOT), Vec::<String>::new());
        assert_eq!(violations("crates/b", TOKIO, ""), Vec::<String>::new());
    }

    #[test]
    fn tools_and_crates_with_tokio_only_in_tests_are_exempt() {
        assert_eq!(violations("xtask", TOKIO, ""), Vec::<String>::new());
        let for_tests = "[dev-dependencies]\ntokio.workspace = true\n";
        assert_eq!(violations("crates/a", for_tests, ""), Vec::<String>::new());
    }
}
