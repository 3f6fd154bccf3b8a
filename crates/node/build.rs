//! Passes the commit to the compiler as `ENGENHO_COMMIT`. Packagers who build without git set that variable themselves.

use std::path::Path;
use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

fn main() {
    println!("cargo::rerun-if-env-changed=ENGENHO_COMMIT");
    let given = std::env::var("ENGENHO_COMMIT").ok();
    let commit = given.or_else(|| git(&["rev-parse", "HEAD"]));
    println!(
        "cargo::rustc-env=ENGENHO_COMMIT={}",
        commit.as_deref().unwrap_or("unknown")
    );
    // The reflog grows with every commit and checkout. A path that does not exist would rerun this script in every build.
    if let Some(reflog) = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|path| Path::new(path).exists()) {
        println!("cargo::rerun-if-changed={reflog}");
    }
}
