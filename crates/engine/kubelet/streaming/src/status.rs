//! Exit status of exec and attach, as written to the error stream.

use bytes::Bytes;
use engenho_cri::RuntimeError;
use serde_json::json;

/// Type of session, for error messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Exec,
    Attach,
}

/// Returns the final message of the error stream: a `metav1.Status`, or plain text for protocols before v4. Those get
/// no message on success.
pub(crate) fn exit_message(kind: Kind, end: &Result<i32, RuntimeError>, is_status: bool) -> Option<Bytes> {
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
    fn exit_is_encoded_as_a_status_object() {
        let status = |end| {
            let words = exit_message(Kind::Exec, &end, true).unwrap();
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
    fn legacy_protocols_report_only_failures() {
        assert_eq!(exit_message(Kind::Attach, &Ok(0), false), None);
        let gone = Err(RuntimeError::NotFound("gone".to_owned()));
        let message = exit_message(Kind::Attach, &gone, false).unwrap();
        assert_eq!(message, "Internal error occurred: error attaching to container: gone");
    }
}
