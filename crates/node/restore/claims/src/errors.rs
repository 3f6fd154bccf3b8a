//! Messages and exit codes for failed API requests.

use engenho_client::Error;
use foundation::failure::{Failure, FailureKind};

/// Returns an error with the exit code that fits a failed request. `action` completes "failed to".
pub fn failure(action: &str, error: &Error) -> anyhow::Error {
    let message = message(error);
    // Admission and quotas answer with 403 too, and only the authorizer's wording tells them apart.
    let advice = match error.code() == Some(403) && message.contains("is forbidden: User ") {
        true => ": ask an administrator for that right, or to run the command",
        false => "",
    };
    Failure {
        kind: failure_kind(error),
        message: format!("failed to {action}: {message}{advice}"),
    }
    .into()
}

/// Returns the kind of failure for a request's HTTP status.
pub fn failure_kind(error: &Error) -> FailureKind {
    match error.code() {
        Some(401 | 403 | 429) => FailureKind::Refused,
        Some(503) => FailureKind::NoQuorum,
        _ => FailureKind::Failed,
    }
}

/// Returns the API server's own message, or else the text of the error.
pub fn message(error: &Error) -> String {
    error
        .status()
        .map_or_else(|| error.to_string(), |status| status.message.clone())
}

#[cfg(test)]
mod tests {
    use engenho_client::Status;

    use super::*;

    #[test]
    fn failure_has_the_servers_message_and_the_kind_of_its_status() {
        let body = br#"{"reason": "Reason", "message": "no: run this"}"#;
        for (code, kind) in [
            (400, FailureKind::Failed),
            (403, FailureKind::Refused),
            (429, FailureKind::Refused),
            (503, FailureKind::NoQuorum),
        ] {
            let error = failure("list", &Status::from_response(code, body).into());
            let found = error.downcast_ref::<Failure>().unwrap();
            assert_eq!(
                (found.kind, found.message.as_str()),
                (kind, "failed to list: no: run this")
            );
        }
    }

    #[test]
    fn denial_by_rbac_names_the_way_out() {
        let body = br#"{"reason": "Forbidden", "message": "pods is forbidden: User \"bob\" cannot list them"}"#;
        let text = failure("list", &Status::from_response(403, body).into()).to_string();
        assert!(text.contains("cannot list them: ask an administrator"), "{text}");
    }
}
