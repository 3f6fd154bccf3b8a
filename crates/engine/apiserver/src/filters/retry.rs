//! Idempotent retries of forwarded writes. The protocol is described in [`crate::storage::repeat`].

use http::{HeaderValue, Request, Response};

use super::Scope;
use crate::protocol::body::Body;
use crate::protocol::status::Status;
use crate::storage::repeat::{Attempt, Course, UNCLEAR};

/// Finds out what earlier attempts at this request did. It runs first, because no response is true before that is known.
pub(super) async fn begin(scope: &Scope<'_>, request: &mut Request<Body>) -> Result<Course, Status> {
    let Some(attempt) = request.extensions_mut().remove::<Attempt>() else {
        return Ok(Course::Plain);
    };
    let (server, info) = (scope.server, &scope.info);
    // What an aggregated API server did leaves no trace in this store.
    let is_ours = server.aggregates.remote(&server.storage, &info.path)?.is_none();
    let is_write = matches!(&*info.verb, "create" | "update" | "patch" | "delete");
    if info.resource_request && is_write && is_ours {
        let settled = attempt.settle_earlier(&server.storage).await;
        return settled.map_err(|error| Status::outcome_unknown(&error.to_string()));
    }
    Ok(if attempt.is_first() {
        Course::Plain
    } else {
        Course::HalfDone
    })
}

/// The course of a request that may go on.
pub(super) fn check(course: &Result<Course, Status>) -> Result<&Course, Status> {
    match course {
        Ok(Course::HalfDone) => Err(Status::outcome_unknown(
            "the member that it was forwarded to is gone, and it may be half done",
        )),
        Ok(course) => Ok(course),
        Err(status) => Err(status.clone()),
    }
}

/// Sees to it that an answer claims nothing about the write that is not known.
pub(super) fn finish(course: &Result<Course, Status>, response: &mut Response<Body>) {
    let mark = HeaderValue::from_static("1");
    let failed = !response.status().is_success();
    match course {
        Ok(Course::Slots(slots)) if failed && slots.is_in_doubt() => {
            response.headers_mut().insert(UNCLEAR, mark);
        }
        Ok(Course::Applied(applied)) if failed => {
            let text = format!(
                "it was done at revision {}, but the answer to it is lost (now: {})",
                applied.revision,
                response.status()
            );
            *response = Status::outcome_unknown(&text).into_response();
            response.headers_mut().insert(UNCLEAR, mark);
        }
        Err(_) => {
            response.headers_mut().insert(UNCLEAR, mark);
        }
        Ok(_) => {}
    }
}
