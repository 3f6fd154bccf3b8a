//! Comparison of a suite's results on engenho with those on a reference.

use std::fmt;

use anyhow::ensure;

use super::report::Spec;

/// The names in a comparison's messages.
#[derive(Clone, Copy, Default)]
pub(crate) struct Names<'a> {
    pub suite: &'a str,
    pub ours: &'a str,
    pub reference: &'a str,
}

/// The differences between two runs.
#[derive(Default)]
pub(crate) struct Comparison<'a> {
    names: Names<'a>,
    both: usize,
    only_ours: usize,
    excepted: usize,
    reference_failures: usize,
    notes: Vec<String>,
    failures: Vec<String>,
}

fn has_passed(spec: &Spec) -> bool {
    spec.state == "passed"
}

fn has_failed(spec: &Spec) -> bool {
    !matches!(spec.state.as_str(), "passed" | "skipped" | "pending")
}

impl<'a> Comparison<'a> {
    /// A test that engenho skipped or did not reach counts as failed if it passed on the reference.
    pub(crate) fn new(names: Names<'a>, engenho: &[Spec], reference: &[Spec], exceptions: &[(&str, &str)]) -> Self {
        let mut result = Self {
            names,
            ..Self::default()
        };
        let ours = engenho.iter().map(|spec| (names.ours, spec));
        for (side, spec) in ours.chain(reference.iter().map(|spec| (names.reference, spec))) {
            // These end a run early, and hide the results of the remaining tests.
            let is_cut_short = matches!(spec.state.as_str(), "timedout" | "interrupted" | "aborted");
            if is_cut_short || (!spec.is_test() && has_failed(spec)) {
                result
                    .failures
                    .push(format!("incomplete run on {side}: {}", spec.describe()));
            }
        }
        for theirs in reference.iter().filter(|spec| spec.is_test()) {
            let name = theirs.name();
            // If several tests have this name, the worst result counts.
            let named = engenho.iter().filter(|spec| spec.name() == name);
            let Some(ours) = named.min_by_key(|spec| has_passed(spec)) else {
                result.failures.push(format!("not run: {name}"));
                continue;
            };
            let exception = exceptions.iter().find(|(test, _)| *test == name);
            result.reference_failures += usize::from(has_failed(theirs));
            match (has_passed(ours), has_passed(theirs), exception) {
                (true, true, _) => result.both += 1,
                (true, false, _) => result.only_ours += 1,
                (false, true, Some((_, reason))) => {
                    result.excepted += 1;
                    result.notes.push(format!("exception: {name}\n    {reason}"));
                }
                (false, true, None) => result.failures.push(ours.describe()),
                // An older reference skips the tests of newer features.
                (false, false, None) if has_failed(ours) && !has_failed(theirs) => {
                    result.failures.push(ours.describe());
                }
                (false, false, _) if has_failed(ours) => {
                    result.notes.push(format!(
                        "failed, and {} on {}: {}",
                        theirs.state,
                        names.reference,
                        ours.describe()
                    ));
                }
                (false, false, _) => {}
            }
            if has_passed(ours) && exception.is_some() {
                result.notes.push(format!("passed despite its exception: {name}"));
            }
        }
        result
    }

    /// Fails on an unlisted difference, or if too few tests passed on the reference.
    pub(crate) fn verdict(&self) -> anyhow::Result<()> {
        ensure!(self.failures.is_empty(), "{} tests failed", self.failures.len());
        ensure!(
            self.both + self.excepted > self.reference_failures,
            "too few tests passed on {} for a comparison; check the selection of tests and its log",
            self.names.reference
        );
        Ok(())
    }
}

impl fmt::Display for Comparison<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.notes.iter().try_for_each(|it| writeln!(f, "{it}"))?;
        self.failures.iter().try_for_each(|it| writeln!(f, "FAILED: {it}"))?;
        writeln!(
            f,
            "{}: {} passed on both, {} only on {}, {} exceptions, {} failed",
            self.names.suite,
            self.both,
            self.only_ours,
            self.names.ours,
            self.excepted,
            self.failures.len()
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns a run whose tests are named by their position.
    fn run(states: &str) -> Vec<Spec> {
        let spec = |(at, state): (usize, &str)| {
            let spec = json!({"LeafNodeType": "It", "LeafNodeText": at.to_string(), "State": state});
            serde_json::from_value::<Spec>(spec).unwrap()
        };
        states.split(' ').enumerate().map(spec).collect()
    }

    fn holds(engenho: &str, reference: &str, exceptions: &[(&str, &str)]) -> bool {
        Comparison::new(Names::default(), &run(engenho), &run(reference), exceptions)
            .verdict()
            .is_ok()
    }

    #[test]
    fn pass_only_on_reference_needs_an_exception() {
        for engenho in ["passed failed", "passed skipped", "passed"] {
            assert!(!holds(engenho, "passed passed", &[("0", "reason")]), "{engenho}");
        }
        assert!(holds("passed failed", "passed passed", &[("1", "reason")]));
        assert!(holds("passed passed failed", "passed passed failed", &[]));
    }

    #[test]
    fn skip_on_reference_excuses_no_failure() {
        assert!(!holds("passed failed", "passed skipped", &[]));
        assert!(holds("passed failed", "passed skipped", &[("1", "reason")]));
        assert!(holds("passed skipped", "passed skipped", &[]));
    }

    #[test]
    fn broken_reference_fails_the_comparison() {
        for reference in [
            "passed failed failed",
            "skipped skipped skipped",
            "passed passed timedout",
        ] {
            assert!(!holds("passed passed passed", reference, &[]), "{reference}");
        }
    }
}
