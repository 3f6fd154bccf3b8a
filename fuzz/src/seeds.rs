//! Setup of a fuzz run: the seed corpus and the panic hook.

use std::path::{Path, PathBuf};

/// Crates whose panics the product expects and catches.
const EXPECTED: [&str; 3] = ["/libyaml-safer-", "/cel-", "/antlr"];

/// Returns the corpus directory from the fuzzer's command line.
fn corpus() -> Option<PathBuf> {
    let folder = std::env::args().skip(1).find(|argument| !argument.starts_with('-'))?;
    Some(PathBuf::from(folder)).filter(|folder| folder.is_dir())
}

fn is_empty(folder: &Path) -> bool {
    folder.read_dir().is_ok_and(|mut files| files.next().is_none())
}

/// Writes `seeds` to the corpus directory if it is empty.
pub fn seed_corpus(seeds: impl IntoIterator<Item = Vec<u8>>) {
    let Some(folder) = corpus().filter(|folder| is_empty(folder)) else {
        return;
    };
    for (index, seed) in seeds.into_iter().enumerate() {
        let path = folder.join(format!("seed-{index:03}"));
        if let Err(error) = std::fs::write(&path, seed) {
            eprintln!("{}: {error}", path.display());
        }
    }
}

/// Installs a panic hook that ignores the parser panics that the product catches. Any other panic aborts the run.
pub fn ignore_parser_panics() {
    let abort = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let expected = panic
            .location()
            .is_some_and(|at| EXPECTED.iter().any(|name| at.file().contains(name)));
        if !expected {
            abort(panic);
        }
    }));
}
