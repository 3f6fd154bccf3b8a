//! `/healthz`: the kubelet's health checks.

use http::{Response, StatusCode};

use super::response::{Body, text};
use crate::handle::KubeletHandle;

/// Names of the checks. `ping` and `log` always pass.
pub(super) const CHECKS: [&str; 3] = ["ping", "log", "syncloop"];

/// Runs all checks, or only the one named by `part`.
pub(super) fn handle(kubelet: &KubeletHandle, part: &str, query: &str) -> Response<Body> {
    let problem = |check: &str| {
        let is_own = check == "syncloop";
        if is_own { kubelet.health().err() } else { None }
    };
    if !part.is_empty() {
        return match CHECKS.iter().find(|check| **check == part) {
            None => text(StatusCode::NOT_FOUND, "404: Page Not Found"),
            Some(check) => match problem(check) {
                None => text(StatusCode::OK, "ok"),
                Some(problem) => text(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    format!("internal server error: {problem}\n"),
                ),
            },
        };
    }
    let checked: Vec<(&str, Option<String>)> = CHECKS.iter().map(|check| (*check, problem(check))).collect();
    let mut lines = String::new();
    for (check, problem) in &checked {
        let line = match problem {
            None => format!("[+]{check} ok\n"),
            Some(problem) => format!("[-]{check} failed: {problem}\n"),
        };
        lines.push_str(&line);
    }
    if checked.iter().any(|(_, problem)| problem.is_some()) {
        return text(StatusCode::INTERNAL_SERVER_ERROR, lines + "healthz check failed\n");
    }
    let is_verbose = form_urlencoded::parse(query.as_bytes()).any(|(name, _)| name == "verbose");
    if is_verbose {
        return text(StatusCode::OK, lines + "healthz check passed\n");
    }
    text(StatusCode::OK, "ok")
}
