//! Command errors: a message, a hint with the next step, and the exit code.

use std::io::ErrorKind;

use engenho_admin::ClientError;
use foundation::failure::{Failure, FailureKind};

use super::escape_line;

/// The failure of a command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct CommandError {
    /// Determines the exit code.
    pub kind: FailureKind,
    /// One line that describes the failure.
    pub message: String,
    /// One line with the next step. If it is empty, the binary fills in one that fits the command.
    pub hint: String,
    /// The kind of the I/O error that caused it, if one did.
    pub io_kind: Option<ErrorKind>,
    /// True if the cause is that no member runs with the command's data directory.
    pub lacks_member: bool,
}

/// Words that begin advice in the error messages of other crates.
const ADVICE: [&str; 36] = [
    "add", "ask", "check", "choose", "copy", "correct", "fix", "free", "give", "increase", "install", "is", "keep",
    "let", "look", "make", "mend", "move", "omit", "pass", "put", "raise", "reduce", "remove", "repeat", "restore",
    "retry", "run", "see", "set", "specify", "start", "stop", "try", "use", "wait",
];

/// Verbs that also begin a cause (`upgrade failed`). They count as advice only before one of [`OBJECTS`].
const AMBIGUOUS_ADVICE: [&str; 17] = [
    "create", "delete", "disable", "drain", "enable", "expel", "export", "import", "join", "load", "mount", "rename",
    "replace", "restart", "update", "upgrade", "write",
];
const OBJECTS: [&str; 11] = [
    "a", "again", "all", "an", "engenho", "it", "one", "that", "the", "them", "this",
];

const NO_QUORUM_HINT: &str =
    "start the missing voters; if they are permanently lost, run `engenho recover` on a surviving member";

impl CommandError {
    /// Creates an error, joining each text into one line.
    pub fn new(kind: FailureKind, message: impl Into<String>, hint: impl Into<String>) -> Self {
        let line = |text: String| text.split(['\n', '\r']).map(str::trim).collect::<Vec<_>>().join(" ");
        Self {
            kind,
            message: line(message.into()),
            hint: line(hint.into()),
            io_kind: None,
            lacks_member: false,
        }
    }

    /// Creates a general failure (exit code 1).
    pub fn failed(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(FailureKind::Failed, message, hint)
    }

    /// Creates a usage error (exit code 2).
    pub fn usage(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(FailureKind::Usage, message, hint)
    }

    /// Creates the error for a file that `flag` names and that failed to load. `expected` describes valid content.
    pub fn bad_file(flag: &str, expected: &str, error: anyhow::Error) -> Self {
        let error = Self::from(error).or_hint(format!("fix the file: {flag} expects {expected}"));
        Self {
            message: format!("failed to load {flag}: {}", error.message),
            ..error
        }
    }

    /// Sets the hint, unless the error already has one.
    pub fn or_hint(mut self, hint: impl Into<String>) -> Self {
        if self.hint.is_empty() {
            self.hint = hint.into();
        }
        self
    }

    /// Records the I/O error that caused this one.
    pub fn caused_by(self, cause: &std::io::Error) -> Self {
        let io_kind = Some(cause.kind());
        Self { io_kind, ..self }
    }

    /// Replaces the kind, and with it the exit code.
    pub fn with_kind(self, kind: FailureKind) -> Self {
        Self { kind, ..self }
    }

    /// Returns the process's exit code.
    pub fn exit_code(&self) -> u8 {
        match self.kind {
            FailureKind::Failed => 1,
            FailureKind::Usage => 2,
            FailureKind::NoQuorum => 3,
            FailureKind::Refused => 4,
        }
    }

    /// Writes the two lines to standard error.
    pub fn report(&self) {
        use std::io::Write;
        // There is nowhere to report a failed write to standard error.
        let _ = writeln!(
            std::io::stderr(),
            "error: {}\nhint: {}",
            escape_line(&self.message),
            escape_line(&self.hint)
        );
    }

    /// Creates an error from a text that may end in advice (`...: run this`, `...; use that`), which becomes the hint.
    fn from_text(kind: FailureKind, text: &str, causes: &str) -> Self {
        let default = if kind == FailureKind::NoQuorum {
            NO_QUORUM_HINT
        } else {
            ""
        };
        let (message, hint) = split_advice(text).unwrap_or((text, default));
        Self::new(kind, format!("{message}{causes}"), hint)
    }
}

/// Returns the next step after an I/O error, or an empty string if the kind suggests none.
fn io_hint(error: &std::io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::NotFound => "check that the file or directory exists",
        ErrorKind::PermissionDenied => "check the permissions, or run the command with sudo",
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "free some disk space and try again",
        ErrorKind::ReadOnlyFilesystem => "use a path on a writable file system",
        ErrorKind::IsADirectory => "pass a file, not a directory",
        _ => "",
    }
}

/// Splits `failure: advice` at the first colon or semicolon that an imperative follows.
fn split_advice(text: &str) -> Option<(&str, &str)> {
    let at = text.char_indices().find(|(at, c)| {
        let rest = &text[at + c.len_utf8()..];
        let mut words = rest.trim_start().split([' ', ',']);
        let (first, second) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        let advises = ADVICE.contains(&first)
            || (AMBIGUOUS_ADVICE.contains(&first) && OBJECTS.contains(&second))
            || rest.trim_start().starts_with("`engenho ");
        matches!(c, ':' | ';') && rest.starts_with(' ') && advises
    })?;
    let (message, rest) = text.split_at(at.0);
    Some((message, rest[1..].trim_start()))
}

impl From<Failure> for CommandError {
    fn from(failure: Failure) -> Self {
        Self::from_text(failure.kind, &failure.message, "")
    }
}

impl From<ClientError> for CommandError {
    fn from(error: ClientError) -> Self {
        let message = error.to_string();
        let lacks_member = lacks_member(&error);
        let error = match error {
            ClientError::NoDataDir { .. } => Self::failed(
                message,
                "start a member with `engenho install` or `engenho up`, or set --data-dir to an existing member's directory",
            ),
            ClientError::NotRunning { .. } => Self::failed(
                message,
                "start the member's service or `engenho up`, or set --data-dir to a running member's directory",
            ),
            ClientError::NoPermission { .. } => Self::new(
                FailureKind::Refused,
                message,
                "run the command with sudo, or as the user that runs the member",
            ),
            ClientError::Broken { .. } => {
                Self::failed(message, "try again; if the error persists, see the member's log")
            }
            ClientError::Remote(_) => Self::failed(
                message,
                "check the kubeconfig, for example with `kubectl --kubeconfig FILE get members`",
            ),
            ClientError::Failed(failure) => failure.into(),
        };
        Self { lacks_member, ..error }
    }
}

fn lacks_member(error: &ClientError) -> bool {
    matches!(error, ClientError::NoDataDir { .. } | ClientError::NotRunning { .. })
}

impl From<anyhow::Error> for CommandError {
    fn from(error: anyhow::Error) -> Self {
        if let Some(command) = error.downcast_ref::<CommandError>() {
            return command.clone();
        }
        let kind = error
            .chain()
            .find_map(|cause| cause.downcast_ref::<Failure>())
            .map_or(FailureKind::Failed, |failure| failure.kind);
        let top = error.to_string();
        let mut causes = String::new();
        let mut seen = top.clone();
        for cause in error.chain().skip(1) {
            // Many errors already include their source in their own text.
            let text = cause.to_string();
            if !seen.contains(&text) {
                causes.push_str(": ");
                causes.push_str(&text);
                seen.push_str(&text);
            }
        }
        let io = error.chain().find_map(|cause| cause.downcast_ref::<std::io::Error>());
        let error = Self {
            lacks_member: error
                .chain()
                .any(|cause| cause.downcast_ref::<ClientError>().is_some_and(lacks_member)),
            ..Self::from_text(kind, &top, &causes)
        };
        match io {
            Some(io) => error.or_hint(io_hint(io)).caused_by(io),
            None => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use anyhow::Context;

    use super::*;

    #[test]
    fn advice_becomes_the_hint() {
        let failure = |message: &str| {
            let kind = FailureKind::Refused;
            let error = CommandError::from(Failure {
                kind,
                message: message.to_owned(),
            });
            (error.message, error.hint)
        };
        let pair = |message: &str, hint: &str| (message.to_owned(), hint.to_owned());
        assert_eq!(
            failure("the ticket expired 5 s ago: make a new one with `engenho ticket`"),
            pair("the ticket expired 5 s ago", "make a new one with `engenho ticket`")
        );
        assert_eq!(
            failure("the cluster has a quorum: nothing is lost; use `engenho expel` to remove a dead member"),
            pair(
                "the cluster has a quorum: nothing is lost",
                "use `engenho expel` to remove a dead member"
            )
        );
        assert_eq!(failure("no: é"), pair("no: é", ""));
        assert_eq!(
            failure("no member is called \"x\": `engenho status` lists names and ids"),
            pair("no member is called \"x\"", "`engenho status` lists names and ids")
        );
        assert_eq!(failure("two\nlines").0, "two lines");
        assert_eq!(
            failure("n2 is too old: upgrade it first"),
            pair("n2 is too old", "upgrade it first")
        );
        assert_eq!(failure("n2: upgrade failed"), pair("n2: upgrade failed", ""));
    }

    #[test]
    fn bad_file_names_the_flag_and_gets_a_hint_that_fits_the_cause() {
        let load = |cause: anyhow::Error| CommandError::bad_file("--registries", "YAML", cause.context("/r.yaml"));
        let invalid = load(anyhow::anyhow!("invalid syntax at line 2"));
        assert_eq!(
            invalid.message,
            "failed to load --registries: /r.yaml: invalid syntax at line 2"
        );
        assert_eq!(invalid.hint, "fix the file: --registries expects YAML");
        let missing = load(std::io::Error::from(ErrorKind::NotFound).into());
        assert_eq!(missing.hint, "check that the file or directory exists");
    }

    #[test]
    fn causes_are_appended_to_the_message() {
        let io = std::io::Error::other("no space");
        let error =
            anyhow::Error::new(io).context("the data directory /d cannot be made: choose another with --data-dir");
        let error = CommandError::from(error);
        assert_eq!(error.message, "the data directory /d cannot be made: no space");
        assert_eq!(error.hint, "choose another with --data-dir");
        assert_eq!(error.exit_code(), 1);
    }

    #[test]
    fn exit_code_survives_added_context() {
        for (kind, code) in [
            (FailureKind::Failed, 1),
            (FailureKind::Usage, 2),
            (FailureKind::NoQuorum, 3),
            (FailureKind::Refused, 4),
        ] {
            let failure = Failure {
                kind,
                message: "no".into(),
            };
            let error = Err::<(), _>(failure).context("starting").unwrap_err();
            let error = CommandError::from(error);
            assert_eq!((error.exit_code(), error.message.as_str()), (code, "starting: no"));
        }
    }
}
