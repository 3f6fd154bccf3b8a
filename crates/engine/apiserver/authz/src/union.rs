//! The union authorizer, which combines the decisions of an authorizer chain.

use crate::attributes::{Decision, Verdict};
use crate::review::RuleReview;

/// Combines decisions in chain order, as upstream's union authorizer does.
#[derive(Debug, Default)]
pub struct Union {
    reasons: Vec<String>,
    errors: Vec<String>,
}

impl Union {
    /// Adds the next authorizer's decision. An allow or deny is final and is returned without the earlier reasons and
    /// errors.
    pub fn add(&mut self, decision: Decision) -> Option<Decision> {
        if decision.verdict != Verdict::NoOpinion {
            return Some(decision);
        }
        if !decision.reason.is_empty() {
            self.reasons.push(decision.reason);
        }
        self.errors.extend(decision.error);
        None
    }

    /// Returns the combined result when no authorizer had an opinion.
    pub fn finish(self) -> Decision {
        let decision = Decision::no_opinion(self.reasons.join("\n"));
        match aggregate_errors(&self.errors) {
            Some(error) => decision.with_error(error),
            None => decision,
        }
    }
}

/// Combines the rules that authorizers list.
#[derive(Debug, Default)]
pub struct RulesUnion {
    review: RuleReview,
    errors: Vec<String>,
}

impl RulesUnion {
    /// Adds the next authorizer's rules and resolution errors.
    pub fn add(&mut self, review: RuleReview, errors: impl IntoIterator<Item = String>) {
        self.review.resource_rules.extend(review.resource_rules);
        self.review.non_resource_rules.extend(review.non_resource_rules);
        self.review.incomplete |= review.incomplete;
        self.errors.extend(errors);
    }

    /// Records an authorizer that cannot list its rules.
    pub fn unknown(&mut self, why: &str) {
        self.review.incomplete = true;
        self.errors.push(why.to_owned());
    }

    /// Returns the combined rules.
    pub fn finish(mut self) -> RuleReview {
        self.review.evaluation_error = aggregate_errors(&self.errors);
        self.review
    }
}

/// Formats errors as upstream's aggregate error does: without duplicates, and a single error without brackets.
pub fn aggregate_errors(errors: &[String]) -> Option<String> {
    let mut texts: Vec<&str> = Vec::new();
    for error in errors {
        if !texts.contains(&error.as_str()) {
            texts.push(error);
        }
    }
    match texts.as_slice() {
        [] => None,
        [one] => Some((*one).to_owned()),
        _ => Some(format!("[{}]", texts.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_allow_or_deny_is_final() {
        let mut union = Union::default();
        assert_eq!(union.add(Decision::no_opinion("first").with_error("broken")), None);
        assert_eq!(union.add(Decision::deny("no")), Some(Decision::deny("no")));
        assert_eq!(union.add(Decision::no_opinion("")), None);
        assert_eq!(union.add(Decision::no_opinion("last").with_error("broken")), None);
        assert_eq!(union.finish(), Decision::no_opinion("first\nlast").with_error("broken"));
        assert_eq!(Union::default().finish(), Decision::no_opinion(""));
    }

    #[test]
    fn rules_and_errors_are_joined() {
        let mut union = RulesUnion::default();
        union.add(RuleReview::default(), ["a".to_owned(), "b".to_owned()]);
        union.unknown("c");
        union.unknown("a");
        let review = union.finish();
        assert!(review.incomplete);
        assert_eq!(review.evaluation_error.as_deref(), Some("[a, b, c]"));
    }
}
