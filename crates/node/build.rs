//! Passes the commit to the compiler as `ENGENHO_COMMIT`. Packagers who build without git set that variable themselves.
//!
//! Also selects the linker options that make a release smaller. `ENGENHO_LINKER_OPTIONS` gives them, separated by
//! spaces. `cargo xtask dist` sets it, so that a package does not depend on a probe of the host.

use std::path::Path;
use std::process::Command;

/// Folding of identical functions, which GNU ld lacks, and packed relocations, which need glibc 2.36. The loader reads
/// all relocations, so their size also counts as memory.
const LINKER_OPTIONS: [&str; 2] = ["-Wl,--icf=all", "-Wl,-z,pack-relative-relocs"];

/// Returns whether an empty program links with `option`, and then runs. Returns `None` unless this is a native release
/// build.
fn links_and_runs(option: &str) -> Option<bool> {
    let variable = |name| std::env::var(name).ok();
    if variable("PROFILE")? != "release" || variable("HOST")? != variable("TARGET")? {
        return None;
    }
    let program = Path::new(&variable("OUT_DIR")?).join("probe");
    let source = program.with_extension("rs");
    std::fs::write(&source, "fn main() {}").ok()?;
    let mut rustc = Command::new(variable("RUSTC")?);
    rustc.args(variable("CARGO_ENCODED_RUSTFLAGS")?.split_terminator('\x1f'));
    rustc.args(variable("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    rustc
        .arg(format!("-Clink-arg={option}"))
        .arg(source)
        .arg("-o")
        .arg(&program);
    Some(rustc.output().ok()?.status.success() && Command::new(program).output().ok()?.status.success())
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

fn main() {
    println!("cargo::rerun-if-env-changed=ENGENHO_LINKER_OPTIONS");
    let options = std::env::var("ENGENHO_LINKER_OPTIONS").unwrap_or_else(|_| {
        let usable = LINKER_OPTIONS
            .into_iter()
            .filter(|option| links_and_runs(option) == Some(true));
        usable.collect::<Vec<_>>().join(" ")
    });
    for option in options.split_whitespace() {
        println!("cargo::rustc-link-arg-bins={option}");
    }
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
