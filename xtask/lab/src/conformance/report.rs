//! Ginkgo's JSON report, and the summary of a run.

use std::collections::BTreeSet;
use std::fmt;

use anyhow::ensure;
use serde::Deserialize;

/// Maximum length of a failure message in the summary, in characters.
const MESSAGE_CHARS_MAX: usize = 400;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SuiteReport {
    spec_reports: Option<Vec<Spec>>,
}

/// The result of a test, or of the suite's setup or teardown.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Spec {
    container_hierarchy_texts: Option<Vec<String>>,
    leaf_node_type: String,
    leaf_node_text: String,
    pub state: String,
    failure: Option<Failure>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Failure {
    message: String,
    forwarded_panic: String,
}

/// Parses a report.
pub(crate) fn parse(json: &[u8]) -> serde_json::Result<Vec<Spec>> {
    let suites: Vec<SuiteReport> = serde_json::from_slice(json)?;
    let specs = suites.into_iter().filter_map(|suite| suite.spec_reports);
    Ok(specs.flatten().collect())
}

impl Spec {
    /// Returns the result of a test that Ginkgo did not run.
    pub(crate) fn test(name: &str, state: &str) -> Self {
        Self {
            container_hierarchy_texts: None,
            leaf_node_type: "It".to_owned(),
            leaf_node_text: name.to_owned(),
            state: state.to_owned(),
            failure: None,
        }
    }

    /// Returns true for a test, and false for setup or teardown.
    pub(crate) fn is_test(&self) -> bool {
        self.leaf_node_type == "It"
    }

    /// Returns the full name, as ginkgo matches it.
    pub(crate) fn name(&self) -> String {
        let texts = self.container_hierarchy_texts.iter().flatten();
        let texts = texts.chain([&self.leaf_node_text]).filter(|text| !text.is_empty());
        texts.map(String::as_str).collect::<Vec<_>>().join(" ")
    }

    pub(crate) fn describe(&self) -> String {
        let name = match self.is_test() {
            true => self.name(),
            false => self.leaf_node_type.clone(),
        };
        let texts = self.failure.iter().flat_map(|it| [&it.message, &it.forwarded_panic]);
        let message = texts.flat_map(|text| text.split_whitespace()).collect::<Vec<_>>();
        let message: String = message.join(" ").chars().take(MESSAGE_CHARS_MAX).collect();
        format!("{name}\n    {message}")
    }
}

/// The results of all selected tests.
#[derive(Debug, Default)]
pub(crate) struct Report {
    not_run: BTreeSet<String>,
    passed: usize,
    skipped: Vec<String>,
    failed: Vec<String>,
}

impl Report {
    /// Returns a report in which none of `tests` has run yet.
    pub(crate) fn expecting(tests: &[String]) -> Self {
        Self {
            not_run: tests.iter().cloned().collect(),
            ..Self::default()
        }
    }

    /// Adds the results of one run of ginkgo.
    pub(crate) fn add(&mut self, specs: Vec<Spec>) {
        for spec in specs {
            match (spec.state.as_str(), &spec.failure) {
                // Not selected, or not reached in time. A test that skips itself gives a reason.
                ("skipped" | "pending", None) => continue,
                ("skipped", Some(_)) => self.skipped.push(spec.describe()),
                ("passed", _) => self.passed += usize::from(spec.is_test()),
                _ => self.failed.push(spec.describe()),
            }
            self.not_run.remove(&spec.name());
        }
    }

    /// Adds a failure that belongs to no test.
    pub(crate) fn add_fault(&mut self, fault: String) {
        self.failed.push(fault);
    }

    /// Fails unless every test ran and passed, or skipped itself where that is allowed.
    pub(crate) fn verdict(&self, allow_skips: bool) -> anyhow::Result<()> {
        ensure!(self.failed.is_empty(), "{} tests failed", self.failed.len());
        ensure!(self.not_run.is_empty(), "{} tests did not run", self.not_run.len());
        ensure!(
            allow_skips || self.skipped.is_empty(),
            "{} tests skipped themselves",
            self.skipped.len()
        );
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.skipped.iter().try_for_each(|it| writeln!(f, "skipped: {it}"))?;
        self.not_run.iter().try_for_each(|it| writeln!(f, "not run: {it}"))?;
        self.failed.iter().try_for_each(|it| writeln!(f, "FAILED: {it}"))?;
        writeln!(
            f,
            "e2e: {} passed, {} failed, {} skipped",
            self.passed,
            self.failed.len() + self.not_run.len(),
            self.skipped.len()
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn test(name: &str, state: &str, message: Option<&str>) -> Value {
        json!({"ContainerHierarchyTexts": ["Pods"], "LeafNodeType": "It", "LeafNodeText": name, "State": state,
            "Failure": message.map(|message| json!({"Message": message}))})
    }

    fn report(specs: &[Value]) -> Report {
        let mut report = Report::expecting(&["Pods start".to_owned()]);
        report.add(parse(json!([{"SpecReports": specs}]).to_string().as_bytes()).unwrap());
        report
    }

    #[test]
    fn unselected_tests_are_not_counted() {
        let report = report(&[test("start", "passed", None), test("stop", "skipped", None)]);
        assert_eq!(report.to_string(), "e2e: 1 passed, 0 failed, 0 skipped\n");
        report.verdict(false).unwrap();
    }

    #[test]
    fn failed_and_unreached_tests_fail_the_run() {
        let failed = report(&[test("start", "timedout", Some("too\n  slow"))]);
        assert!(failed.to_string().starts_with("FAILED: Pods start\n    too slow\n"));
        assert!(failed.verdict(true).is_err());
        assert!(report(&[test("start", "skipped", None)]).verdict(true).is_err());
    }

    #[test]
    fn failed_teardown_fails_the_run() {
        let teardown = json!({"LeafNodeType": "SynchronizedAfterSuite", "LeafNodeText": "", "State": "failed"});
        assert!(
            report(&[test("start", "passed", None), teardown])
                .verdict(true)
                .is_err()
        );
    }

    #[test]
    fn self_skipped_test_fails_only_a_strict_suite() {
        let report = report(&[test("start", "skipped", Some("needs SSH"))]);
        report.verdict(true).unwrap();
        assert!(report.verdict(false).is_err());
    }
}
