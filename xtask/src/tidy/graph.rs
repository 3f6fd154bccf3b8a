//! Rules for the graph of the workspace's crates: its depth, and crates that must not depend on each other.
//!
//! A crate's level is the number of crates in its longest chain of dependencies, itself included. Levels are compiled one
//! after the other, so each adds to the time of a build. Dependencies of tests and build scripts do not count.

use std::collections::BTreeMap;

use super::manifest::{OUTSIDE, linked, package_name};
use super::{File, Violation};

const LEVELS_MAX: usize = 12;

/// Pairs of crates of which the first must not depend on the second, even indirectly.
const APART: [(&str, &str); 2] = [
    ("engenho-controller-runtime", "engenho-apiserver"),
    ("engenho-member", "engenho-kubelet"),
];

/// The names of the crates that each of ours depends on directly.
type Graph<'a> = BTreeMap<&'a str, Vec<&'a str>>;

/// Checks the graph.
pub(super) fn check(files: &[File]) -> Vec<Violation> {
    let crates: BTreeMap<&str, &File> = files
        .iter()
        .filter(|file| file.path.ends_with("Cargo.toml") && !file.path.starts_with(OUTSIDE))
        .filter_map(|file| Some((package_name(file)?.0, file)))
        .collect();
    let mut graph = Graph::new();
    for (&name, &file) in &crates {
        graph.insert(name, linked(file));
    }
    let mut found = Vec::new();
    let mut report = |name: &str, message| {
        found.push(Violation {
            path: crates[name].path.clone(),
            line: 1,
            message,
        });
    };
    for (name, chain) in longest_chains(&graph, |_| true) {
        if chain.len() > LEVELS_MAX {
            let chain = chain.join(" > ");
            report(name, format!("more than {LEVELS_MAX} levels of crates: {chain}"));
        }
    }
    for (upper, lower) in APART {
        if let Some(chain) = longest_chains(&graph, |name| name == lower).get(upper) {
            let chain = chain.join(" > ");
            report(upper, format!("{upper} cannot depend on {lower}: {chain}"));
        }
    }
    found
}

/// Returns each crate's longest chain of dependencies, among those that end in a crate for which `is_end` holds.
fn longest_chains<'a>(graph: &Graph<'a>, is_end: impl Fn(&str) -> bool) -> Graph<'a> {
    let ends = graph.keys().filter(|name| is_end(name));
    let mut chains: Graph<'a> = ends.map(|name| (*name, vec![*name])).collect();
    // Each pass finds the chains of one more level. The bound also ends a cycle.
    for _ in 0..LEVELS_MAX {
        for (name, dependencies) in graph {
            let below = dependencies.iter().filter_map(|of| chains.get(of));
            if let Some(longest) = below.max_by_key(|chain| chain.len()) {
                let chain = [&[*name], longest.as_slice()].concat();
                chains.insert(name, chain);
            }
        }
    }
    chains
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks crates of which each depends on the next, in this section of its manifest.
    fn messages(names: &[&str], section: &str) -> Vec<String> {
        let manifest = |(at, name): (usize, &&str)| {
            let next = names.get(at + 1).unwrap_or(&"serde");
            File {
                path: format!("{name}/Cargo.toml").into(),
                text: format!("[package]\nname = \"{name}\"\n[{section}]\n{next}.workspace = true\n"),
            }
        };
        let files = Vec::from_iter(names.iter().enumerate().map(manifest));
        check(&files).into_iter().map(|of| of.message).collect()
    }

    #[test]
    fn thirteenth_level_is_reported_with_its_chain() {
        let names = Vec::from_iter("a b c d e f g h i j k l m".split(' '));
        assert!(messages(&names[1..], "dependencies").is_empty());
        assert!(messages(&names, "dev-dependencies").is_empty());
        assert_eq!(
            messages(&names, "dependencies"),
            [format!("more than 12 levels of crates: {}", names.join(" > "))]
        );
    }

    #[test]
    fn indirect_dependency_between_crates_that_are_apart_is_reported() {
        let (upper, lower) = APART[0];
        assert_eq!(
            messages(&[upper, "a", lower], "dependencies"),
            [format!("{upper} cannot depend on {lower}: {upper} > a > {lower}")]
        );
        assert!(messages(&[lower, "a", upper], "dependencies").is_empty());
    }
}
