//! Parsing and validation of the `PodLogOptions` query parameters. No I/O.

use http::StatusCode;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::server::response::RequestError;

/// The `stream` parameter: stdout, stderr or both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Output {
    All,
    Stdout,
    Stderr,
}

/// The parameters of a log request, named after `PodLogOptions`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LogOptions {
    pub follow: bool,
    pub previous: bool,
    pub timestamps: bool,
    pub tail_lines: Option<u64>,
    pub since: Option<Timestamp>,
    pub limit_bytes: Option<u64>,
    pub output: Output,
}

impl LogOptions {
    /// Parses a query string. `sinceSeconds` counts back from `now`.
    ///
    /// # Errors
    /// 400 for a malformed parameter, and 422 for an invalid value or combination. The messages are upstream's.
    pub(crate) fn read(query: &str, now: Timestamp) -> Result<Self, RequestError> {
        let unreadable = || RequestError::bad_request("{\"message\": \"Unable to decode query.\"}");
        let invalid = || {
            let message = "{\"message\": \"Invalid request.\"}";
            RequestError::Plain(StatusCode::UNPROCESSABLE_ENTITY, message.to_owned())
        };
        let value = |name: &str| {
            let mut pairs = form_urlencoded::parse(query.as_bytes());
            pairs.find(|(own, _)| own == name).map(|(_, value)| value.into_owned())
        };
        let is_on = |name: &str| value(name).is_some_and(|value| !value.eq_ignore_ascii_case("false") && value != "0");
        let number = |name: &str| match value(name).filter(|value| !value.is_empty()) {
            Some(value) => value.parse::<i64>().map(Some).map_err(|_| unreadable()),
            None => Ok(None),
        };
        // Old clients send `tail`, which may be `all`.
        let tail_lines = match value("tail").filter(|tail| !tail.is_empty()).as_deref() {
            Some("all") => None,
            Some(tail) => Some(tail.parse::<i64>().map_err(|_| unreadable())?),
            None => number("tailLines")?,
        };
        let limit_bytes = number("limitBytes")?;
        let since_seconds = number("sinceSeconds")?;
        let since_time = match value("sinceTime").filter(|time| !time.is_empty()) {
            Some(time) => Some(time.parse::<Timestamp>().map_err(|_| unreadable())?),
            None => None,
        };
        let output = match value("stream").as_deref() {
            None | Some("" | "All") => Output::All,
            Some("Stdout") => Output::Stdout,
            Some("Stderr") => Output::Stderr,
            Some(_) => return Err(invalid()),
        };
        let is_invalid = tail_lines.is_some_and(|lines| lines < 0)
            || limit_bytes.is_some_and(|bytes| bytes < 1)
            || since_seconds.is_some_and(|seconds| seconds < 1)
            || (since_seconds.is_some() && since_time.is_some())
            // Lines are counted before their stream is decoded.
            || (tail_lines.is_some() && output != Output::All);
        if is_invalid {
            return Err(invalid());
        }
        let since_seconds = since_seconds.map(|seconds| {
            let passed = SignedDuration::from_secs(seconds);
            now.checked_sub(passed).unwrap_or(Timestamp::MIN)
        });
        let unsigned = |number: Option<i64>| number.and_then(|number| u64::try_from(number).ok());
        Ok(Self {
            follow: is_on("follow"),
            previous: is_on("previous"),
            timestamps: is_on("timestamps"),
            tail_lines: unsigned(tail_lines),
            since: since_seconds.or(since_time),
            limit_bytes: unsigned(limit_bytes),
            output,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(query: &str) -> Result<LogOptions, u16> {
        let now = "2025-01-01T00:01:00Z".parse().unwrap();
        LogOptions::read(query, now).map_err(|problem| problem.into_response().status().as_u16())
    }

    #[test]
    fn query_parses_into_pod_log_options() {
        let options = read("follow=true&timestamps=1&previous=false&tailLines=5&sinceSeconds=60&limitBytes=7").unwrap();
        let expected = LogOptions {
            follow: true,
            previous: false,
            timestamps: true,
            tail_lines: Some(5),
            since: Some("2025-01-01T00:00:00Z".parse().unwrap()),
            limit_bytes: Some(7),
            output: Output::All,
        };
        assert_eq!(options, expected);
        assert_eq!(read("tail=all&tailLines=5").unwrap().tail_lines, None);
        assert_eq!(read("stream=Stderr").unwrap().output, Output::Stderr);
        let since = read("sinceTime=2024-01-01T00%3A00%3A00%2B01%3A00").unwrap().since;
        assert_eq!(since, Some("2023-12-31T23:00:00Z".parse().unwrap()));
    }

    #[test]
    fn invalid_log_options_are_rejected() {
        for (query, status) in [
            ("tailLines=x", 400),
            ("sinceTime=yesterday", 400),
            ("tailLines=-1", 422),
            ("limitBytes=0", 422),
            ("sinceSeconds=0", 422),
            ("sinceSeconds=1&sinceTime=2024-01-01T00:00:00Z", 422),
            ("stream=Stdout&tailLines=1", 422),
            ("stream=x", 422),
        ] {
            assert_eq!(read(query).err(), Some(status), "{query}");
        }
    }
}
