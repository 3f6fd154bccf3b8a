//! Comparison of docs/reference/FINDINGS.md with the codes in the source code.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::Result;
use regex::Regex;
use revoada_core::health::Cause;

use super::repository;

/// Adds `SEVERITY CODE` for each finding that the non-test code under `dir` creates.
fn scan(dir: &Path, pattern: &Regex, found: &mut BTreeSet<String>) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() && name != "tests" {
            scan(&path, pattern, found)?;
        } else if name.ends_with(".rs") && !name.ends_with("tests.rs") {
            let text = fs::read_to_string(&path)?;
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            found.extend(pattern.captures_iter(code).map(|it| format!("{} {}", &it[1], &it[2])));
        }
    }
    Ok(())
}

#[test]
fn manual_lists_every_finding_under_its_severity() -> Result<()> {
    let mut raised = BTreeSet::from_iter(Cause::ALL.iter().map(|cause| format!("alarm {}", cause.name())));
    let pattern = Regex::new(r#"Finding::(alarm|warning|notice)\(\s*"([A-Za-z]+)""#)?;
    scan(&repository().join("crates"), &pattern, &mut raised)?;

    let page = fs::read_to_string(repository().join("docs/reference/FINDINGS.md"))?;
    let mut listed = BTreeSet::new();
    for section in page.split("\n## ").skip(1) {
        let severity = section.split("s\n").next().unwrap_or_default().to_lowercase();
        let cells = section.lines().filter_map(|line| line.split('|').nth(1));
        let codes = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
        listed.extend(codes.map(|code| format!("{severity} {code}")));
    }
    let missing = Vec::from_iter(raised.difference(&listed));
    let stale = Vec::from_iter(listed.difference(&raised));
    assert!(
        missing.is_empty() && stale.is_empty(),
        "docs/reference/FINDINGS.md lacks {missing:?}, and should not have {stale:?}"
    );
    Ok(())
}
