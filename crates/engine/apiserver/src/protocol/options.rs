//! Parsing and validation of CreateOptions, UpdateOptions, PatchOptions and ListOptions from the query string.

use std::time::Duration;

use engenho_apimachinery::duration;
use http::{HeaderMap, header};
use serde_json::Value;

use crate::protocol::query::Query;
use crate::protocol::status::{FieldError, Status};

/// The `fieldValidation` parameter: handling of unknown and duplicate fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FieldValidation {
    /// Drop the fields silently.
    Ignore,
    /// Drop the fields and warn the client.
    Warn,
    /// Reject the request.
    Strict,
}

/// Options of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WriteOptions {
    /// True for a dry run, which stores nothing.
    pub dry_run: bool,
    /// Field manager of the write.
    pub manager: String,
    /// True if the client set `fieldManager`.
    pub manager_given: bool,
    /// `fieldValidation`.
    pub validation: FieldValidation,
    /// `force`: a server-side apply takes over conflicting fields.
    pub force: Option<bool>,
}

const MANAGER_BYTES_MAX: usize = 128;

/// Returns the 422 for invalid options.
pub(crate) fn invalid_options(kind: &str, errors: &[FieldError]) -> Status {
    Status::invalid("meta.k8s.io", kind, "", errors)
}

impl WriteOptions {
    /// Parses and validates the options. `kind` is `CreateOptions`, `UpdateOptions` or `PatchOptions`; `apply` is true
    /// for a server-side apply.
    pub(crate) fn read(query: &Query, headers: &HeaderMap, kind: &str, apply: bool) -> Result<Self, Status> {
        let mut errors = Vec::new();
        let force = query.bool("force");
        let manager = query.get("fieldManager").to_owned();
        if kind == "PatchOptions" {
            if apply && manager.is_empty() {
                errors.push(FieldError::required("fieldManager", "is required for apply patch"));
            } else if !apply && force.is_some() {
                errors.push(FieldError::forbidden(
                    "force",
                    "may not be specified for non-apply patch",
                ));
            }
        }
        if manager.len() > MANAGER_BYTES_MAX {
            errors.push(FieldError::too_long("fieldManager", MANAGER_BYTES_MAX));
        }
        if manager.chars().any(|c| c.is_control()) {
            let detail = "should only contain printable characters";
            errors.push(FieldError::invalid("fieldManager", manager.as_str(), detail));
        }
        let dry_run = dry_run(query.all("dryRun"), &mut errors);
        let validation = match query.get("fieldValidation") {
            "" | "Warn" => FieldValidation::Warn,
            "Ignore" => FieldValidation::Ignore,
            "Strict" => FieldValidation::Strict,
            other => {
                let supported = ["", "Ignore", "Strict", "Warn"];
                errors.push(FieldError::not_supported("fieldValidation", other, &supported));
                FieldValidation::Warn
            }
        };
        if !errors.is_empty() {
            return Err(invalid_options(kind, &errors));
        }
        let manager_given = !manager.is_empty();
        let manager = if manager_given {
            manager
        } else {
            manager_from_user_agent(headers)
        };
        Ok(Self {
            dry_run,
            manager,
            manager_given,
            validation,
            force,
        })
    }
}

/// Validates the values of `dryRun`, which must be `All`, and returns whether there are any.
pub(crate) fn dry_run<'a>(values: impl Iterator<Item = &'a str>, errors: &mut Vec<FieldError>) -> bool {
    let values: Vec<&str> = values.collect();
    if values.iter().any(|v| *v != "All") {
        errors.push(FieldError::not_supported(
            "dryRun",
            Value::from(values.clone()),
            &["All"],
        ));
    }
    !values.is_empty()
}

/// Returns the default field manager: the `User-Agent` up to its first slash.
fn manager_from_user_agent(headers: &HeaderMap) -> String {
    let agent = headers
        .get(header::USER_AGENT)
        .and_then(|v| v.to_str().ok())
        .unwrap_or_default();
    let name = agent.split('/').next().unwrap_or_default();
    if name.is_empty() {
        "unknown".into()
    } else {
        name.chars().take(MANAGER_BYTES_MAX).collect()
    }
}

/// Parses an integer parameter, with upstream's error message.
pub(crate) fn integer(query: &Query, key: &str) -> Result<Option<i64>, Status> {
    match query.find(key) {
        None | Some("") => Ok(None),
        Some(text) => text
            .parse()
            .map(Some)
            .map_err(|_| Status::bad_request(format!("strconv.ParseInt: parsing {text:?}: invalid syntax"))),
    }
}

/// The `resourceVersionMatch` parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RevisionMatch {
    /// Not set.
    Unset,
    /// Exactly the given resourceVersion.
    Exact,
    /// The given resourceVersion or a newer one.
    NotOlderThan,
}

/// Options of a list or watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListOptions {
    /// `resourceVersion`.
    pub revision: Option<u64>,
    /// `resourceVersionMatch`.
    pub revision_match: RevisionMatch,
    /// Maximum number of items; 0 for no limit.
    pub limit: usize,
    /// `continue`: the token of the previous page.
    pub continue_token: String,
    /// `timeoutSeconds` of a watch.
    pub timeout: Option<Duration>,
    /// `allowWatchBookmarks`.
    pub bookmarks: bool,
    /// `sendInitialEvents`.
    pub send_initial_events: Option<bool>,
}

impl ListOptions {
    /// Parses and validates the options.
    pub(crate) fn read(query: &Query, watch: bool) -> Result<Self, Status> {
        let limit = integer(query, "limit")?.unwrap_or(0);
        let timeout = integer(query, "timeoutSeconds")?;
        let send_initial_events = query.bool("sendInitialEvents");
        let (version, matching, token) = (
            query.get("resourceVersion"),
            query.get("resourceVersionMatch"),
            query.get("continue"),
        );
        let errors = if watch {
            watch_errors(matching, token, send_initial_events)
        } else {
            list_errors(version, matching, token, send_initial_events)
        };
        if !errors.is_empty() {
            return Err(invalid_options("ListOptions", &errors));
        }
        let revision = match version {
            "" => None,
            text => Some(parse_revision(text)?),
        };
        Ok(Self {
            revision,
            revision_match: match matching {
                "Exact" => RevisionMatch::Exact,
                "NotOlderThan" => RevisionMatch::NotOlderThan,
                _ => RevisionMatch::Unset,
            },
            limit: usize::try_from(limit).unwrap_or(0),
            continue_token: token.to_owned(),
            timeout: timeout
                .and_then(|s| u64::try_from(s).ok())
                .filter(|s| *s > 0)
                .map(Duration::from_secs),
            bookmarks: query.bool("allowWatchBookmarks").unwrap_or(false),
            send_initial_events,
        })
    }
}

/// Parses a resourceVersion.
pub(crate) fn parse_revision(text: &str) -> Result<u64, Status> {
    text.parse().map_err(|_| {
        Status::bad_request(format!(
            "invalid resource version: resourceVersion: Invalid value: {text:?}: strconv.ParseUint: parsing {text:?}: invalid syntax"
        ))
    })
}

const MATCH: &str = "resourceVersionMatch";

fn list_errors(version: &str, matching: &str, token: &str, initial: Option<bool>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if initial.is_some() {
        errors.push(FieldError::forbidden(
            "sendInitialEvents",
            "sendInitialEvents is forbidden for list",
        ));
    }
    if matching.is_empty() {
        return errors;
    }
    if version.is_empty() {
        errors.push(FieldError::forbidden(
            MATCH,
            "resourceVersionMatch is forbidden unless resourceVersion is provided",
        ));
    }
    if !token.is_empty() {
        errors.push(FieldError::forbidden(
            MATCH,
            "resourceVersionMatch is forbidden when continue is provided",
        ));
    }
    if !matches!(matching, "Exact" | "NotOlderThan") {
        errors.push(FieldError::not_supported(
            MATCH,
            matching,
            &["Exact", "NotOlderThan", ""],
        ));
    }
    if matching == "Exact" && version == "0" {
        let detail = "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"";
        errors.push(FieldError::forbidden(MATCH, detail));
    }
    errors
}

fn watch_errors(matching: &str, token: &str, initial: Option<bool>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if initial.is_some() && matching != "NotOlderThan" {
        let detail = "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan";
        errors.push(FieldError::forbidden(MATCH, detail));
    }
    if matching.is_empty() {
        return errors;
    }
    if initial.is_none() {
        let detail = "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided";
        errors.push(FieldError::forbidden(MATCH, detail));
    }
    if matching != "NotOlderThan" {
        errors.push(FieldError::not_supported(MATCH, matching, &["NotOlderThan"]));
    }
    if !token.is_empty() {
        errors.push(FieldError::forbidden(
            MATCH,
            "resourceVersionMatch is forbidden when continue is provided",
        ));
    }
    errors
}

/// Parses the `timeout` parameter, such as `30s`. Returns `None` if it is absent, zero or negative.
pub(crate) fn request_timeout(query: &Query) -> Result<Option<Duration>, Status> {
    let text = query.get("timeout");
    if text.is_empty() {
        return Ok(None);
    }
    duration::parse(text)
        .map(|ns| {
            u64::try_from(ns / 1_000_000)
                .ok()
                .filter(|ms| *ms > 0)
                .map(Duration::from_millis)
        })
        .ok_or_else(|| {
            Status::bad_request(format!(
                "invalid timeout specified in the request URL - time: invalid duration {text:?}"
            ))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_list_options_are_rejected() {
        let code = |q: &str, watch| ListOptions::read(&Query::parse(q), watch).map_err(|s| s.code);
        assert_eq!(code("limit=1.5", false), Err(400));
        assert_eq!(code("resourceVersion=x", false), Err(400));
        assert_eq!(code("continue=a&resourceVersionMatch=Exact", false), Err(422));
        assert_eq!(code("sendInitialEvents=true", true), Err(422));
        assert!(
            code(
                "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&resourceVersion=0",
                true
            )
            .is_ok()
        );
        assert_eq!(
            code("limit=-1&timeoutSeconds=-5", false).map(|o| (o.limit, o.timeout)),
            Ok((0, None))
        );
    }
}
