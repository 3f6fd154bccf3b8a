//! Rules for source files: length, module docs, leftover macros, `unsafe`, unbounded reads and purity.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::{File, Violation};

/// Maximum number of lines in a file, excluding its trailing test module.
const LINES_MAX: usize = 800;

/// Macros that mark unfinished work.
const LEFTOVERS: [&str; 3] = ["todo", "unimplemented", "dbg"];

/// Directories of pure code, whose results depend only on its arguments.
const PURE: [&str; 27] = [
    "crates/engine/caixa/src/plan",
    "crates/engine/kensa/src",
    "crates/engine/tameshi/src",
    "crates/revoada/core/src",
    "crates/engine/apimachinery/src",
    "crates/engine/catalog/src",
    "crates/engine/catalog/features/src",
    "crates/engine/patch/src",
    "crates/engine/apiserver/authz/src",
    "crates/engine/apiserver/admission/src",
    "crates/engine/apiserver/audit/src",
    "crates/engine/apiserver/crd/src",
    "crates/engine/cel/src",
    "crates/engine/apiserver/defaults/src",
    "crates/engine/apiserver/flowcontrol/src",
    "crates/engine/apiserver/podsecurity/src",
    "crates/engine/apiserver/protobuf/src",
    "crates/engine/apiserver/src/resource_metrics",
    "crates/engine/apiserver/strategy/src",
    "crates/engine/apiserver/validation/src",
    "crates/engine/apiserver/warnings/src",
    "crates/engine/yaml/src",
    "crates/engine/control/scheduler/src",
    "crates/engine/storage/replication/src",
    "crates/engine/storage/volume-api/src",
    "crates/node/import/plan/src",
    "crates/node/survival/src",
];

/// Names that pure code must not use. `std::time::Duration` and network addresses are plain values, and are allowed.
const IMPURE: [&str; 12] = [
    "std::fs",
    "TcpListener",
    "TcpStream",
    "ToSocketAddrs",
    "UdpSocket",
    "std::thread",
    "std::process",
    "std::time::Instant",
    "std::time::SystemTime",
    "Instant::now",
    "SystemTime::now",
    "tokio::",
];

/// Functions that read a whole file, whatever its size.
const UNBOUNDED_READS: [&str; 4] = ["fs::read(", "fs::read_to_string(", "from_pem_file(", "pem_file_iter("];

/// Files and directories that may read without a limit.
const UNBOUNDED_READERS: &[&str] = &[
    // Test support.
    "crates/engine/content/src/testing",
    "crates/engine/kubelet/cri/src/testing",
    "crates/engine/kubelet/mounts/src/files/atomic_tests.rs",
    "crates/node/harness",
    "crates/node/testserver",
    // Files in `/proc` and `/sys`.
    "crates/engine/kubelet/mounts/src/reserve.rs",
    "crates/engine/kubelet/runtime/src/cgroup",
    "crates/engine/kubelet/runtime/src/host.rs",
    "crates/engine/kubelet/runtime/src/shim/unreadable_mounts.rs",
    "crates/engine/kubelet/src/cgroups.rs",
    "crates/engine/kubelet/src/server/metrics/cadvisor.rs",
    "crates/engine/kubelet/src/stats",
    "crates/engine/network/cni/src/kernel",
    // Files that only root writes.
    "crates/engine/network/cni/src/managers.rs",
    "crates/engine/storage",
    // A guest's own reads, under its container's memory limit.
    "crates/engine/kubelet/runtime/guests/src/tlisp.rs",
];

/// Returns true for the code of commands, member services and the engine, which reads files that users or pods control.
fn needs_bounded_reads(path: &Path) -> bool {
    let is_in = |folders: &[&str]| folders.iter().any(|folder| path.starts_with(folder));
    is_in(&["crates/engine", "crates/node"]) && !is_in(UNBOUNDED_READERS)
}

/// Checks every source file.
pub(super) fn check(files: &[File]) -> Vec<Violation> {
    let sources = || {
        files
            .iter()
            .filter(|file| file.path.extension().is_some_and(|of| of == "rs"))
    };
    let is_test = test_code(files);
    let mut found = Vec::new();
    for file in sources() {
        check_file(file, is_test(&file.path), &mut found);
    }
    found
}

/// Returns a predicate for the paths of test code, including out-of-line `#[cfg(test)]` modules.
pub(super) fn test_code(files: &[File]) -> impl Fn(&Path) -> bool {
    let modules: BTreeSet<PathBuf> = files.iter().flat_map(test_modules).collect();
    move |path| {
        is_test(path)
            || modules.iter().any(|module| path.starts_with(module))
            || modules.contains(&path.with_extension(""))
    }
}

fn check_file(file: &File, test: bool, found: &mut Vec<Violation>) {
    let mut report = |line: usize, message: String| {
        found.push(Violation {
            path: file.path.clone(),
            line: line + 1,
            message,
        });
    };
    // A `tests.rs` next to its module needs no module doc.
    let beside = file.path.file_name().is_some_and(|name| name == "tests.rs");
    if !beside && !file.text.starts_with("//!") {
        report(
            0,
            "missing module doc: the file must start with a `//!` line".to_owned(),
        );
    }
    let length = product_lines(file);
    if length > LINES_MAX && !test {
        report(
            LINES_MAX,
            format!("{length} lines excluding tests, but the limit is {LINES_MAX}; split the file"),
        );
    }
    let os = file.path.file_name().is_some_and(|name| name == "os.rs");
    let plan = file.path.file_name().is_some_and(|name| name == "plan.rs");
    let pure = plan || PURE.iter().any(|folder| file.path.starts_with(folder));
    let bounded = !test && needs_bounded_reads(&file.path);
    let mut code = Code::default();
    for (number, line) in file.text.lines().enumerate() {
        let names_kernel_file = line.contains("\"/proc/") || line.contains("\"/sys/");
        let line = code.without_text(line);
        if bounded && number < length && !names_kernel_file && UNBOUNDED_READS.iter().any(|name| line.contains(name)) {
            report(number, "read without a size limit: use `foundation::input`".to_owned());
        }
        for leftover in LEFTOVERS {
            if has_word(&line, leftover, "!") {
                report(number, format!("leftover `{leftover}!`"));
            }
        }
        if !os && has_word(&line, "unsafe", "") {
            report(number, "`unsafe` outside of an os.rs file".to_owned());
        }
        if pure && !test && number < length {
            for name in IMPURE.into_iter().filter(|name| line.contains(name)) {
                report(number, format!("`{name}` is not allowed in pure code"));
            }
            if plan && line.contains("std::time") && !line.contains("std::time::Duration") {
                report(number, "`std::time` is not allowed in pure code".to_owned());
            }
        }
    }
}

/// Returns the number of lines before the trailing test module.
pub(super) fn product_lines(file: &File) -> usize {
    let tests_at = file.text.lines().position(|line| line.trim() == "#[cfg(test)]");
    // `#[cfg(test)]` on an item in the middle of a file does not start the test module.
    let tests_at = tests_at.filter(|at| {
        let next = file
            .text
            .lines()
            .skip(at + 1)
            .find(|line| !line.trim_start().starts_with("#["));
        next.is_some_and(|line| line.starts_with("mod ") && line.ends_with('{'))
    });
    tests_at.unwrap_or_else(|| file.text.lines().count())
}

/// Returns true if `path` is test code.
fn is_test(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.components().any(|part| part.as_os_str() == "tests") || name == "tests.rs" || name.ends_with("_tests.rs")
}

/// Returns the out-of-line `#[cfg(test)]` modules that `file` declares, as paths without `.rs`.
fn test_modules(file: &File) -> Vec<PathBuf> {
    let folder = match file.path.file_stem().and_then(|stem| stem.to_str()) {
        Some("lib" | "main" | "mod") | None => file.path.parent().map(Path::to_owned).unwrap_or_default(),
        Some(_) => file.path.with_extension(""),
    };
    let lines: Vec<&str> = file.text.lines().map(str::trim).collect();
    let pairs = lines.windows(2).filter(|pair| pair[0] == "#[cfg(test)]");
    let names = pairs.filter_map(|pair| {
        let name = pair[1].trim_start_matches("pub(crate) ").strip_prefix("mod ")?;
        name.strip_suffix(';')
    });
    names.map(|name| folder.join(name)).collect()
}

/// Returns true if `line` contains `word` as a whole word, followed by `then`.
pub(super) fn has_word(line: &str, word: &str, then: &str) -> bool {
    let in_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    line.match_indices(word).any(|(at, _)| {
        let after = &line[at + word.len()..];
        !line[..at].ends_with(in_word) && after.starts_with(then) && !after.starts_with(in_word)
    })
}

/// Strips comments and string literals from lines, so that rules see only code. Keeps state for literals and block
/// comments that span several lines.
#[derive(Default)]
pub(super) struct Code {
    inside: ScanState,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum ScanState {
    #[default]
    Code,
    Text,
    /// Inside a raw string that ends with a quote and this many hashes.
    Raw(usize),
    Comment,
}

impl Code {
    pub(super) fn without_text(&mut self, line: &str) -> String {
        let mut out = String::with_capacity(line.len());
        let mut rest = line;
        while let Some(letter) = rest.chars().next() {
            let step = match self.inside {
                ScanState::Code => match self.code(rest) {
                    Some(step) => {
                        if self.inside == ScanState::Code && !rest.starts_with('\'') {
                            out.push_str(&rest[..step]);
                        }
                        step
                    }
                    None => return out,
                },
                ScanState::Text if rest.starts_with('\\') => rest.chars().take(2).map(char::len_utf8).sum(),
                ScanState::Text if letter == '"' => self.end(1),
                ScanState::Raw(hashes) if is_end_of_raw(rest, hashes) => self.end(1 + hashes),
                ScanState::Comment if rest.starts_with("*/") => self.end(2),
                _ => letter.len_utf8(),
            };
            rest = &rest[step.min(rest.len())..];
        }
        out
    }

    fn end(&mut self, step: usize) -> usize {
        self.inside = ScanState::Code;
        step
    }

    /// Returns the length of the next code token, or `None` at a line comment.
    fn code(&mut self, rest: &str) -> Option<usize> {
        if rest.starts_with("//") {
            return None;
        }
        if rest.starts_with("/*") {
            self.inside = ScanState::Comment;
            return Some(2);
        }
        if rest.starts_with('"') {
            self.inside = ScanState::Text;
            return Some(1);
        }
        if let Some(hashes) = start_of_raw(rest) {
            self.inside = ScanState::Raw(hashes);
            return Some(2 + hashes);
        }
        if rest.starts_with('\'') {
            // Either a character literal or a lifetime.
            let letters: Vec<char> = rest.chars().take(4).collect();
            return Some(match letters.as_slice() {
                ['\'', '\\', escaped, '\''] => 3 + escaped.len_utf8(),
                ['\'', letter, '\'', ..] => 2 + letter.len_utf8(),
                _ => 1,
            });
        }
        // Consume whole words, so that a trailing `r` is not mistaken for the start of a raw string.
        let word = rest
            .find(|letter: char| !letter.is_alphanumeric() && letter != '_')
            .unwrap_or(rest.len());
        Some(
            word.max(
                rest.chars()
                    .next()
                    .map_or(1, |letter| if word == 0 { letter.len_utf8() } else { word }),
            ),
        )
    }
}

fn start_of_raw(rest: &str) -> Option<usize> {
    let tail = rest.strip_prefix("br").or_else(|| rest.strip_prefix('r'))?;
    let hashes = tail.bytes().take_while(|byte| *byte == b'#').count();
    tail[hashes..].starts_with('"').then_some(hashes)
}

fn is_end_of_raw(rest: &str, hashes: usize) -> bool {
    let Some(tail) = rest.strip_prefix('"') else {
        return false;
    };
    tail.bytes().take_while(|byte| *byte == b'#').count() >= hashes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(path: &str, text: &str) -> Vec<(usize, String)> {
        let file = File {
            path: path.into(),
            text: text.to_owned(),
        };
        check(&[file]).into_iter().map(|of| (of.line, of.message)).collect()
    }

    #[test]
    fn missing_module_doc_and_long_file_are_reported() {
        assert_eq!(messages("crates/a/src/lib.rs", "//! Says.\n"), []);
        assert_eq!(messages("crates/a/src/lib.rs", "fn main() {}\n")[0].0, 1);
        let long = format!("//! Says.\n{}", "fn f() {}\n".repeat(800));
        assert_eq!(messages("crates/a/src/lib.rs", &long)[0].0, 801);
        assert_eq!(messages("crates/a/tests/it/main.rs", &long), []);
        let tested = format!(
            "//! Says.\n{}#[cfg(test)]\nmod tests {{\n{}}}\n",
            "\n".repeat(790),
            "\n".repeat(100)
        );
        assert_eq!(messages("crates/a/src/lib.rs", &tested), []);
    }

    #[test]
    fn unbounded_read_in_a_command_is_reported() {
        let text = "//! Says.\nfs::read(\"/proc/stat\");\nstd::fs::read_to_string(path);\n";
        let found = messages("crates/node/src/a.rs", text);
        assert_eq!((found.len(), found[0].0), (1, 3));
        assert_eq!(messages("crates/engine/kubelet/src/a.rs", text), found);
        assert_eq!(messages("crates/engine/kubelet/src/stats/a.rs", text), []);
        assert_eq!(messages("crates/node/tests/it/a.rs", text), []);
    }

    #[test]
    fn leftovers_are_found_in_code_only() {
        for leftover in LEFTOVERS {
            let text = format!("//! Says.\nfn f() {{ {leftover}!() }}\n");
            assert_eq!(messages("crates/a/src/lib.rs", &text).len(), 1, "{leftover}");
            let text =
                format!("//! Says.\n// {leftover}!()\nconst A: &str = \"{leftover}!\";\nfn my_{leftover}() {{}}\n");
            assert_eq!(messages("crates/a/src/lib.rs", &text), [], "{leftover}");
        }
    }

    #[test]
    fn unsafe_outside_os_files_is_reported() {
        let text = "//! Says.\nfn f() { unsafe { g() } }\n";
        assert_eq!(messages("crates/a/src/lib.rs", text).len(), 1);
        assert_eq!(messages("crates/a/src/os.rs", text), []);
        assert_eq!(
            messages("crates/a/src/lib.rs", "//! Says.\n#![forbid(unsafe_code)]\n"),
            []
        );
        let quoted =
            "//! Says.\nconst A: char = '\"';\nconst B: &str = r#\"unsafe \" unsafe\"#;\n/* unsafe\nunsafe */\n";
        assert_eq!(messages("crates/a/src/lib.rs", quoted), []);
    }

    #[test]
    fn clock_and_disk_in_pure_code_are_reported() {
        let text =
            "//! Says.\nuse std::fs;\nuse std::time::Duration;\n#[cfg(test)]\nmod tests {\n    use std::fs;\n}\n";
        assert_eq!(messages("crates/engine/network/src/dns/plan.rs", text)[0].0, 2);
        assert_eq!(messages("crates/revoada/core/src/planner.rs", text).len(), 1);
        assert_eq!(messages("crates/revoada/log/src/lib.rs", text), []);
        let clock = "//! Says.\nuse std::time::{Duration, Instant};\n";
        assert_eq!(messages("crates/engine/x/src/plan.rs", clock).len(), 1);
    }

    #[test]
    fn cfg_test_modules_are_exempt_from_purity() {
        let files = [
            File {
                path: "crates/engine/catalog/src/lib.rs".into(),
                text: "//! A.\n#[cfg(test)]\nmod data;\n".into(),
            },
            File {
                path: "crates/engine/catalog/src/data.rs".into(),
                text: "//! B.\nuse std::fs;\n".into(),
            },
        ];
        assert_eq!(check(&files), []);
    }
}
