//! How a process ended, as clients are told.

use bytes::Bytes;
use engenho_cri::RuntimeError;
use serde_json::json;

/// What the process was, for messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Exec,
    Attach,
}

/// The last words in the stream of errors: a `Status` of the Kubernetes API, or for old clients the message of a failure.
/// Nothing if there is nothing to say.
pub(crate) fn last_words(kind: Kind, end: &Result<i32, RuntimeError>, is_status: bool) -> Option<Bytes> {
    let (message, status) = match end {
        Ok(0) => (None, json!({"metadata": {}, "status": "Success"})),
        Ok(code) => {
            let message = format!("command terminated with non-zero exit code: exit code {code}");
            let status = json!({
                "metadata": {},
                "status": "Failure",
                "message": message,
                "reason": "NonZeroExitCode",
                "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
            });
            (Some(message), status)
        }
        Err(error) => {
            let cause = match kind {
                Kind::Exec => format!("error executing command in container: {error}"),
                Kind::Attach => format!("error attaching to container: {error}"),
            };
            let message = format!("Internal error occurred: {cause}");
            let status = json!({
                "metadata": {},
                "status": "Failure",
                "message": message,
                "reason": "InternalError",
                "details": {"causes": [{"message": cause}]},
                "code": 500,
            });
            (Some(message), status)
        }
    };
    if is_status {
        return Some(status.to_string().into());
    }
    message.map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn ends_are_told_in_the_words_of_the_api() {
        let status = |end| {
            let words = last_words(Kind::Exec, &end, true).unwrap();
            serde_json::from_slice::<Value>(&words).unwrap()
        };
        assert_eq!(status(Ok(0))["status"], "Success");
        let failed = status(Ok(7));
        assert_eq!(failed["reason"], "NonZeroExitCode");
        let cause = json!({"reason": "ExitCode", "message": "7"});
        assert_eq!(failed["details"]["causes"][0], cause);
        let broken = status(Err(RuntimeError::Failed("no such file".to_owned())));
        assert_eq!(
            broken["message"],
            "Internal error occurred: error executing command in container: no such file"
        );
    }

    #[test]
    fn old_clients_hear_only_of_failures() {
        assert_eq!(last_words(Kind::Attach, &Ok(0), false), None);
        let gone = Err(RuntimeError::NotFound("gone".to_owned()));
        let message = last_words(Kind::Attach, &gone, false).unwrap();
        assert_eq!(message, "Internal error occurred: error attaching to container: gone");
    }
}
