//! CEL compilation and evaluation errors.

use std::sync::Arc;

use crate::patterns::PatternError;
use crate::types::Type;

/// A syntax or type error, with its position in the expression.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Issue {
    /// Line number from 1, or 0 if the issue concerns the whole expression.
    pub line: usize,
    /// Column in characters, from 0.
    pub column: usize,
    /// Description of the error.
    pub message: String,
}

/// Maximum length of a source line that is quoted with an issue.
const LINE_SHOWN_BYTES_MAX: usize = 16_384;

impl Issue {
    /// Formats the issue as cel-go does, with the source line and a caret under the position.
    pub fn display(&self, source: &str) -> String {
        if self.line == 0 {
            return format!("ERROR: <input>:-1:0: {}", self.message);
        }
        let mut text = format!("ERROR: <input>:{}:{}: {}", self.line, self.column + 1, self.message);
        let Some(line) = source.split('\n').nth(self.line - 1) else {
            return text;
        };
        if line.len() > LINE_SHOWN_BYTES_MAX {
            return text;
        }
        let line = line.replace('\t', " ");
        text.push_str("\n | ");
        text.push_str(&line);
        text.push_str("\n | ");
        let mut letters = line.chars();
        for letter in letters.by_ref().take(self.column) {
            text.push(if letter.len_utf8() > 1 { '\u{ff0e}' } else { '.' });
        }
        text.push(match letters.next() {
            Some(letter) if letter.len_utf8() > 1 => '\u{ff3e}',
            _ => '^',
        });
        text
    }
}

/// Compilation error. `Display` uses the wording of admission policies; [`CompileError::issues`] returns the part that
/// all callers share.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum CompileError {
    /// The expression has syntax or type errors.
    #[error("compilation failed: {text}")]
    Invalid {
        /// The formatted issues, each with its source line.
        text: String,
        /// The issues, ordered by position.
        issues: Vec<Issue>,
    },
    /// The result type is not one of the expected types.
    #[error("must evaluate to {} but got {}", wanted_text(wanted), found.declared())]
    ResultType {
        /// Expected types.
        wanted: Vec<Type>,
        /// Actual result type.
        found: Type,
    },
    /// A constant pattern is invalid.
    #[error("program instantiation failed: {0}")]
    Pattern(PatternError),
}

fn wanted_text(wanted: &[Type]) -> String {
    match wanted {
        [one] => one.declared(),
        several => {
            let names: Vec<String> = several.iter().map(Type::declared).collect();
            format!("one of [{}]", names.join(" "))
        }
    }
}

impl CompileError {
    pub(crate) fn of_issues(mut issues: Vec<Issue>, source: &str) -> Self {
        const SHOWN_MAX: usize = 100;
        issues.sort_by_key(|issue| (issue.line, issue.column));
        let more = issues.len().saturating_sub(SHOWN_MAX);
        issues.truncate(SHOWN_MAX);
        let mut lines: Vec<String> = issues.iter().map(|issue| issue.display(source)).collect();
        if more > 0 {
            lines.push(format!("{more} more errors were truncated"));
        }
        Self::Invalid {
            text: lines.join("\n"),
            issues,
        }
    }

    /// Returns the formatted issues without the `compilation failed` prefix, or `None` unless the error is
    /// [`CompileError::Invalid`].
    pub fn issues(&self) -> Option<&str> {
        match self {
            Self::Invalid { text, .. } => Some(text),
            Self::ResultType { .. } | Self::Pattern(_) => None,
        }
    }
}

/// Evaluation error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EvalError {
    /// A runtime error, such as `no such key: x`.
    #[error("{0}")]
    Failed(Arc<str>),
    /// No overload of a function or an operator takes the arguments. With the rest of the message.
    #[error("no such overload{0}")]
    NoOverload(Arc<str>),
    /// The expression exceeded the per-expression cost limit.
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
    /// The cost budget that the expressions of a request share is exhausted.
    #[error("validation failed due to running out of cost budget, no further validation rules will be run")]
    BudgetExhausted,
}

impl EvalError {
    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Self::Failed(Arc::from(message.into()))
    }

    pub(crate) fn no_overload() -> Self {
        Self::NoOverload(Arc::from(""))
    }

    /// Like [`Self::no_overload`], and names the call.
    pub(crate) fn no_overload_of(call: impl std::fmt::Display) -> Self {
        Self::NoOverload(Arc::from(format!(": {call}")))
    }

    /// Returns whether a logical operator may discard the error, as `false && x` does for any `x`.
    pub(crate) fn can_be_absorbed(&self) -> bool {
        matches!(self, Self::Failed(_) | Self::NoOverload(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caret_points_at_issue_column() {
        let issue = Issue {
            line: 2,
            column: 3,
            message: "bad".into(),
        };
        assert_eq!(
            issue.display("a &&\n'é'\tb"),
            "ERROR: <input>:2:4: bad\n | 'é' b\n | .\u{ff0e}.^"
        );
    }
}
