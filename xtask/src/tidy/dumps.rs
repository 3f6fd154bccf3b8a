//! Rule: no message of the product shows the `Debug` output of an error or a collection.
//!
//! Types are unknown here, and `{name:?}` is the usual way to quote a string, so the rule goes by names.

use super::source::{self, Code};
use super::{File, Violation};

/// Fields of log lines whose `Debug` output is a word, a duration or a quoted string.
const PLAIN_FIELDS: [&str; 6] = ["grace_period", "kind", "phase", "resource", "stderr", "warning"];
/// Names of values whose `Debug` output is a dump.
const DUMPED: [&str; 10] = [
    "e", "err", "error", "failure", "result", "outcome", "answer", "reply", "response", "status",
];
const LOGS: [&str; 3] = ["info", "warn", "error"];
const MESSAGES: [&str; 7] = ["format", "format_args", "write", "writeln", "anyhow", "bail", "ensure"];
const TEST_SUPPORT: [&str; 6] = ["harness", "testserver", "testing", "testing.rs", "benches", "build.rs"];

/// Checks the product code.
pub(super) fn check(files: &[File]) -> Vec<Violation> {
    let is_test = source::test_code(files);
    let is_product = |file: &&File| {
        file.path.starts_with("crates")
            && file.path.extension().is_some_and(|of| of == "rs")
            && !file
                .path
                .iter()
                .any(|part| TEST_SUPPORT.iter().any(|name| part == *name))
            && !is_test(&file.path)
    };
    let mut found = Vec::new();
    for file in files.iter().filter(is_product) {
        found.extend(dumping_lines(file).into_iter().map(|line| Violation {
            path: file.path.clone(),
            line,
            message: "`Debug` output in a message: use `Display`, and join the items of a list".to_owned(),
        }));
    }
    found
}

fn dumping_lines(file: &File) -> Vec<usize> {
    // The name before each open parenthesis, with its `!` if it is a macro.
    let (mut scanner, mut open, mut found) = (Code::default(), Vec::<String>::new(), Vec::new());
    let is_in = |open: &[String], macros: &[&str]| {
        let innermost = open.iter().rev().find_map(|name| name.strip_suffix('!'));
        innermost.is_some_and(|name| macros.contains(&name))
    };
    let is_shown =
        |open: &[String]| is_in(open, &LOGS) || is_in(open, &MESSAGES) || open.iter().any(|name| name == "error");
    let lines = file.text.lines().take_while(|line| *line != "mod tests {");
    for (line, number) in lines.zip(1..) {
        let code = scanner.without_text(line);
        let (mut is_message, mut has_field) = (is_shown(&open), false);
        for (at, letter) in code.char_indices() {
            let before = &code[..at];
            match letter {
                '(' => {
                    open.push(last_word(before).to_owned());
                    is_message |= is_shown(&open);
                }
                ')' => drop(open.pop()),
                '?' if is_in(&open, &LOGS) && (before.is_empty() || before.ends_with([' ', '('])) => {
                    let value = code[at + 1..].split([',', ')']).next().unwrap_or_default();
                    has_field |= !PLAIN_FIELDS.contains(&before.strip_suffix(" = ").map_or(value, last_word));
                }
                _ => {}
            }
        }
        let has_dump = || line.contains(":#?}") || DUMPED.iter().any(|name| line.contains(&format!("{{{name}:?}}")));
        if has_field || is_message && !line.trim_start().starts_with("//") && has_dump() {
            found.push(number);
        }
    }
    found
}

fn last_word(text: &str) -> &str {
    let mut words = text.rsplit(|letter: char| !letter.is_alphanumeric() && !"_!".contains(letter));
    words.next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dumps_that_users_see_are_reported() {
        for (text, expected) in [
            (r#"tracing::warn!(?error, "failed");"#, &[1][..]),
            (
                "info!(\n    names = ?image.names,\n    \"removed\"\n);\nlet a: &dyn ?Sized;",
                &[2],
            ),
            ("Err(format!(\n    \"failed: {error:?}\"\n))", &[2]),
            (r#"#[error("unexpected {response:?}")]"#, &[1]),
            (r#"tracing::debug!(?error, "failed: {error:?}");"#, &[]),
            (
                r#"info!(?kind, phase = ?state.phase, size = size()?, "found {name:?}");"#,
                &[],
            ),
            (r#"assert!(is_fine, "{result:?}");"#, &[]),
        ] {
            let file = File {
                path: "crates/a/src/lib.rs".into(),
                text: text.to_owned(),
            };
            let lines = Vec::from_iter(check(&[file]).iter().map(|found| found.line));
            assert_eq!(lines, expected, "{text}");
        }
    }
}
