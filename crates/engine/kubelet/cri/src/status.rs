//! What a runtime answers when it refuses: from the codes of gRPC to errors that say what to do.

use std::error::Error;
use std::time::Duration;

use tonic::{Code, Status};

use crate::RuntimeError;

/// Words with which registries and runtimes say that credentials don't suffice.
const UNAUTHORIZED: [&str; 6] = [
    "401 Unauthorized",
    "403 Forbidden",
    "authorization failed",
    "insufficient_scope",
    "authentication required",
    "no basic auth credentials",
];

/// The error of a call to `method` that was allowed to take `limit`.
pub(crate) fn error(socket: &str, method: &str, limit: Option<Duration>, status: &Status) -> RuntimeError {
    let message = plain(status.message());
    match status.code() {
        Code::NotFound => RuntimeError::NotFound(message),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => RuntimeError::Invalid(message),
        Code::DeadlineExceeded => RuntimeError::Timeout(message),
        // This client gives up calls that take too long. Others are cancelled because the connection broke.
        Code::Cancelled if limit.is_some() && message == EXPIRED => timeout(method, limit.unwrap_or_default()),
        Code::Unimplemented => RuntimeError::Unimplemented(format!("the runtime does not know {method}")),
        Code::Unauthenticated | Code::PermissionDenied => RuntimeError::Unauthorized(message),
        Code::Unavailable => RuntimeError::Unavailable(match cause(status) {
            Some(cause) => format!("no runtime answers at {socket}: {cause}"),
            None => message,
        }),
        // containerd while it starts.
        _ if message.ends_with("not initialized yet") => RuntimeError::Unavailable(message),
        _ if UNAUTHORIZED.iter().any(|words| message.contains(words)) => RuntimeError::Unauthorized(message),
        _ => match cause(status) {
            // The connection broke, which is not the runtime's answer.
            Some(cause) => RuntimeError::Unavailable(format!("the runtime at {socket} left during {method}: {cause}")),
            None => RuntimeError::Failed(message),
        },
    }
}

/// What tonic says of a call that took too long.
const EXPIRED: &str = "Timeout expired";

pub(crate) fn timeout(method: &str, limit: Duration) -> RuntimeError {
    RuntimeError::Timeout(format!(
        "the runtime did not answer to {method} within {} s",
        limit.as_secs()
    ))
}

/// The innermost reason why there was no answer; `None` if the runtime itself answered.
fn cause(status: &Status) -> Option<String> {
    let mut innermost = status.source()?;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    Some(innermost.to_string())
}

/// A message without the noise of calls inside of the runtime.
fn plain(message: &str) -> String {
    let mut plain = String::with_capacity(message.len());
    let mut rest = message;
    while let Some((before, after)) = rest.split_once("rpc error: code = ") {
        plain.push_str(before);
        rest = after
            .split_once(" desc = ")
            .map_or(after, |(_, description)| description);
    }
    plain.push_str(rest);
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(code: Code, message: &str) -> RuntimeError {
        error(
            "/run/c.sock",
            "PullImage",
            Some(Duration::from_secs(120)),
            &Status::new(code, message),
        )
    }

    #[test]
    fn codes_become_errors() {
        assert_eq!(
            of(Code::NotFound, "container \"a\": not found"),
            RuntimeError::NotFound("container \"a\": not found".into())
        );
        assert_eq!(of(Code::InvalidArgument, "no"), RuntimeError::Invalid("no".into()));
        assert_eq!(
            of(
                Code::Unimplemented,
                "unknown method PullImage for service runtime.v1.ImageService"
            ),
            RuntimeError::Unimplemented("the runtime does not know PullImage".into())
        );
        assert_eq!(
            of(Code::Cancelled, "Timeout expired"),
            RuntimeError::Timeout("the runtime did not answer to PullImage within 120 s".into())
        );
        assert!(matches!(
            of(Code::Unknown, "server is not initialized yet"),
            RuntimeError::Unavailable(_)
        ));
        assert!(matches!(
            of(
                Code::Unknown,
                "failed to fetch anonymous token: unexpected status: 401 Unauthorized"
            ),
            RuntimeError::Unauthorized(_)
        ));
        assert!(matches!(of(Code::Unknown, "disk full"), RuntimeError::Failed(_)));
    }

    #[test]
    fn messages_lose_the_noise_of_calls() {
        assert_eq!(
            of(
                Code::Unknown,
                "failed to pull image: rpc error: code = Unknown desc = no space left on device"
            ),
            RuntimeError::Failed("failed to pull image: no space left on device".into())
        );
        assert_eq!(
            plain("rpc error: code = Internal desc = a: rpc error: code = NotFound desc = b"),
            "a: b"
        );
        assert_eq!(plain("rpc error: code = odd"), "odd");
    }
}
