//! Rule: the top-level modules of a layered crate have no import cycle.
//!
//! Imports are found textually: every path that starts at `crate::`, or reaches the crate root through `super::`. Such
//! a path must name a module, because a re-export from the crate root would hide the dependency.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

use super::source::Code;
use super::{File, Violation};

/// Source folders of the crates that the rule applies to.
const LAYERED: [&str; 4] = [
    "crates/engine/apiserver/src",
    "crates/engine/control/routing/src",
    "crates/engine/kubelet/src",
    "crates/engine/network/gateway/src",
];

/// For each module, the modules it imports, each with the file and line of the first such import.
type Graph<'a> = BTreeMap<&'a str, BTreeMap<&'a str, (&'a Path, usize)>>;

/// Checks every layered crate.
pub(super) fn check(files: &[File]) -> Vec<Violation> {
    LAYERED
        .iter()
        .flat_map(|root| check_crate(Path::new(root), files))
        .collect()
}

fn check_crate(root: &Path, files: &[File]) -> Vec<Violation> {
    let sources: Vec<_> = files
        .iter()
        .filter_map(|file| Some((file, locate(root, &file.path)?)))
        .collect();
    let modules: BTreeSet<&str> = sources.iter().map(|(_, (module, _))| *module).collect();
    let mut found = Vec::new();
    let mut graph = Graph::new();
    for &(file, (module, depth)) in &sources {
        for (line, name) in root_imports(&file.text, depth) {
            match modules.get(name.as_str()).copied() {
                Some(target) if target == module => {}
                Some(target) => {
                    graph
                        .entry(module)
                        .or_default()
                        .entry(target)
                        .or_insert((file.path.as_path(), line));
                }
                None => found.push(Violation {
                    path: file.path.clone(),
                    line,
                    message: format!(
                        "`crate::{name}` is not a top-level module; import from the module that defines it"
                    ),
                }),
            }
        }
    }
    for (module, imports) in &graph {
        for (target, (path, line)) in imports {
            if let Some(back) = shortest_path(&graph, target, module) {
                found.push(Violation {
                    path: path.to_path_buf(),
                    line: *line,
                    message: format!("import cycle: {module} -> {}", back.join(" -> ")),
                });
            }
        }
    }
    found
}

/// Returns the top-level module of a source file and the file's module depth. Returns `None` for the crate root.
fn locate<'a>(root: &Path, path: &'a Path) -> Option<(&'a str, usize)> {
    let relative = path.strip_prefix(root).ok()?.to_str()?.strip_suffix(".rs")?;
    let relative = relative.strip_suffix("/mod").unwrap_or(relative);
    let module = relative.split('/').next()?;
    (relative != "lib").then(|| (module, relative.split('/').count()))
}

/// Returns the first segment of every path from the crate root, with its line.
fn root_imports(text: &str, mut depth: usize) -> Vec<(usize, String)> {
    let tokens = tokens(text);
    let token = |at: usize| tokens.get(at).map_or("", |(_, token)| token.as_str());
    let mut found = Vec::new();
    // Brace levels at which an inline module began.
    let (mut level, mut inline) = (0_usize, Vec::new());
    for at in 0..tokens.len() {
        match token(at) {
            "{" => {
                if at >= 2 && token(at - 2) == "mod" {
                    inline.push(level);
                    depth += 1;
                }
                level += 1;
            }
            "}" => {
                level = level.saturating_sub(1);
                if inline.last() == Some(&level) {
                    inline.pop();
                    depth -= 1;
                }
            }
            "crate" if token(at + 1) == "::" => found.extend(first_segments(&tokens[at + 2..])),
            "super" if at == 0 || token(at - 1) != "::" => {
                let leaves_module =
                    (0..depth).all(|up| token(at + 2 * up) == "super" && token(at + 2 * up + 1) == "::");
                if leaves_module {
                    found.extend(first_segments(&tokens[at + 2 * depth..]));
                }
            }
            _ => {}
        }
    }
    found
}

/// Returns the name that `tokens` begin with, or the first name of each entry if they begin with a `{a::b, c}` group.
fn first_segments(tokens: &[(usize, String)]) -> Vec<(usize, String)> {
    if tokens.first().is_none_or(|(_, token)| token != "{") {
        return tokens.first().cloned().into_iter().collect();
    }
    let (mut level, mut names) = (0, Vec::new());
    for pair in tokens.windows(2) {
        match pair[0].1.as_str() {
            "{" => level += 1,
            "}" if level == 1 => break,
            "}" => level -= 1,
            _ => {}
        }
        if level == 1 && matches!(pair[0].1.as_str(), "{" | ",") && pair[1].1 != "}" {
            names.push(pair[1].clone());
        }
    }
    names
}

/// Splits code into words, `::` and single punctuation marks, each with its line. Comments and literals are skipped.
fn tokens(text: &str) -> Vec<(usize, String)> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let (mut code, mut tokens) = (Code::default(), Vec::new());
    for (number, line) in text.lines().enumerate() {
        let line = code.without_text(line);
        let mut rest = line.trim_start();
        while let Some(first) = rest.chars().next() {
            let length = match first {
                _ if is_word(first) => rest.find(|c| !is_word(c)).unwrap_or(rest.len()),
                _ if rest.starts_with("::") => 2,
                _ => first.len_utf8(),
            };
            tokens.push((number + 1, rest[..length].to_owned()));
            rest = rest[length..].trim_start();
        }
    }
    tokens
}

/// Returns the modules on a shortest import path, both ends included.
fn shortest_path<'a>(graph: &Graph<'a>, from: &'a str, to: &str) -> Option<Vec<&'a str>> {
    let mut seen = BTreeSet::from([from]);
    let mut queue = VecDeque::from([vec![from]]);
    while let Some(path) = queue.pop_front() {
        let last = *path.last()?;
        if last == to {
            return Some(path);
        }
        for next in graph.get(last).into_iter().flat_map(BTreeMap::keys) {
            if seen.insert(*next) {
                queue.push_back([&path[..], &[*next]].concat());
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(sources: &[(&str, &str)]) -> Vec<String> {
        let file = |(path, text): &(&str, &str)| File {
            path: Path::new("src").join(path),
            text: (*text).to_owned(),
        };
        let files: Vec<File> = sources.iter().map(file).collect();
        check_crate(Path::new("src"), &files)
            .iter()
            .map(Violation::to_string)
            .collect()
    }

    #[test]
    fn one_way_imports_pass() {
        let found = violations(&[
            ("lib.rs", "mod a;\npub use crate::a::A;"),
            ("a/mod.rs", "use crate::{b::{B, C}, c};\nuse crate::a::inner::X;"),
            ("a/inner.rs", "use super::X;"),
            ("b.rs", "use crate::c::C;\nmod tests {\n    use super::*;\n}"),
            (
                "c.rs",
                "/// See [`crate::a`].\npub(crate) const C: &str = \"crate::b\";",
            ),
        ]);
        assert_eq!(found, Vec::<String>::new());
    }

    #[test]
    fn each_import_of_a_cycle_is_reported() {
        let found = violations(&[
            ("a.rs", "use crate::{\n    d::{X, c},\n    b,\n};"),
            ("b/deep/mod.rs", "fn f() { crate::c::g() }"),
            ("c/inner.rs", "\nuse super::super::a::A;"),
            ("d.rs", ""),
        ]);
        assert_eq!(
            found,
            [
                "src/a.rs:3: import cycle: a -> b -> c -> a",
                "src/b/deep/mod.rs:1: import cycle: b -> c -> a -> b",
                "src/c/inner.rs:2: import cycle: c -> a -> b -> c",
            ]
        );
    }

    #[test]
    fn re_exports_of_the_crate_root_are_rejected() {
        for text in ["use crate::Status;", "use super::Status;", "use crate::*;"] {
            let found = violations(&[("a.rs", text)]);
            assert!(
                found.len() == 1 && found[0].contains("is not a top-level module"),
                "{text}: {found:?}"
            );
        }
    }
}
