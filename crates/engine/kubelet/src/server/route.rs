//! Routing table of the kubelet API. No I/O.

use http::{Method, StatusCode};
use percent_encoding::percent_decode_str;

use super::Target;
use super::response::RequestError;

/// A metrics endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// `/metrics`: the kubelet's own metrics.
    Kubelet,
    /// `/metrics/resource`: CPU and memory usage, for autoscalers.
    Resource,
    /// `/metrics/cadvisor`: detailed container metrics.
    Cadvisor,
    /// `/metrics/probes`: probe results.
    Probes,
    /// `/metrics/slis`: health check results.
    Slis,
}

/// The handler and parameters of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Route {
    /// One health check by name, or all if the name is empty.
    Health(String),
    Pods,
    RunningPods,
    Summary,
    Metrics(Kind),
    Config,
    Flagz,
    Statusz,
    ContainerLogs(Target),
    /// The kept logs of a namespace. Upstream has no such path.
    LastLogs(String),
    Run(Target),
    Exec(Target),
    Attach(Target),
    /// The target's container name is empty.
    PortForward(Target),
    /// A decoded path below `/var/log`.
    NodeLogs(String),
}

impl Route {
    /// Parses a request path.
    ///
    /// # Errors
    /// The path is unknown (404) or not UTF-8 (400), or the method is not allowed (405).
    pub(crate) fn read(method: &Method, path: &str) -> Result<Self, RequestError> {
        let (read, written) = (*method == Method::GET, *method == Method::POST);
        if let Some(file) = path.strip_prefix("/logs")
            && (file.is_empty() || file.starts_with('/'))
        {
            return only(read, Self::NodeLogs(decode(file)?));
        }
        let parts: Vec<String> = path
            .trim_matches('/')
            .split('/')
            .map(decode)
            .collect::<Result<_, _>>()?;
        let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
        match parts.as_slice() {
            ["healthz"] => Ok(Self::Health(String::new())),
            ["healthz", part] => Ok(Self::Health((*part).to_owned())),
            ["pods"] => only(read, Self::Pods),
            ["runningpods"] => only(read, Self::RunningPods),
            ["stats", "summary"] => only(read || written, Self::Summary),
            ["metrics"] => only(read, Self::Metrics(Kind::Kubelet)),
            ["metrics", "resource"] => only(read, Self::Metrics(Kind::Resource)),
            ["metrics", "cadvisor"] => only(read, Self::Metrics(Kind::Cadvisor)),
            ["metrics", "probes"] => only(read, Self::Metrics(Kind::Probes)),
            ["metrics", "slis"] => only(read, Self::Metrics(Kind::Slis)),
            ["configz"] => only(read, Self::Config),
            ["flagz"] => Ok(Self::Flagz),
            ["statusz"] => Ok(Self::Statusz),
            ["containerLogs", namespace, pod, container] => {
                only(read, Self::ContainerLogs(target(namespace, pod, None, container)))
            }
            ["lastLogs", namespace] => only(read, Self::LastLogs((*namespace).to_owned())),
            ["portForward", namespace, pod] => {
                only(read || written, Self::PortForward(target(namespace, pod, None, "")))
            }
            ["portForward", namespace, pod, uid] => only(
                read || written,
                Self::PortForward(target(namespace, pod, Some(uid), "")),
            ),
            [what, namespace, pod, container] => process(what, read, written, target(namespace, pod, None, container)),
            [what, namespace, pod, uid, container] => {
                process(what, read, written, target(namespace, pod, Some(uid), container))
            }
            _ => Err(nothing()),
        }
    }
}

fn process(what: &str, read: bool, written: bool, target: Target) -> Result<Route, RequestError> {
    match what {
        "run" => only(written, Route::Run(target)),
        "exec" => only(read || written, Route::Exec(target)),
        "attach" => only(read || written, Route::Attach(target)),
        _ => Err(nothing()),
    }
}

fn target(namespace: &str, pod: &str, uid: Option<&str>, container: &str) -> Target {
    Target {
        namespace: namespace.to_owned(),
        pod: pod.to_owned(),
        uid: uid.map(str::to_owned),
        container: container.to_owned(),
    }
}

fn only(is_allowed: bool, route: Route) -> Result<Route, RequestError> {
    let refused = || RequestError::Plain(StatusCode::METHOD_NOT_ALLOWED, "405: Method Not Allowed".to_owned());
    is_allowed.then_some(route).ok_or_else(refused)
}

/// Returns the 404 for an unknown path.
pub(super) fn nothing() -> RequestError {
    RequestError::not_found("404: Page Not Found")
}

fn decode(part: &str) -> Result<String, RequestError> {
    let decoded = percent_decode_str(part).decode_utf8();
    decoded
        .map(|text| text.into_owned())
        .map_err(|_| RequestError::bad_request("request path is not valid UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(method: Method, path: &str) -> Result<Route, u16> {
        Route::read(&method, path).map_err(|problem| problem.into_response().status().as_u16())
    }

    #[test]
    fn upstream_paths_are_routed() {
        let get = |path| route(Method::GET, path);
        let container = target("ns", "p", None, "c d");
        assert_eq!(
            get("/containerLogs/ns/p/c%20d"),
            Ok(Route::ContainerLogs(container.clone()))
        );
        assert_eq!(get("/exec/ns/p/c%20d"), Ok(Route::Exec(container)));
        let with_uid = target("ns", "p", Some("u"), "c");
        assert_eq!(route(Method::POST, "/run/ns/p/u/c"), Ok(Route::Run(with_uid)));
        let of_pod = target("ns", "p", Some("u"), "");
        assert_eq!(get("/portForward/ns/p/u"), Ok(Route::PortForward(of_pod)));
        assert_eq!(get("/runningpods/"), Ok(Route::RunningPods));
        assert_eq!(get("/healthz/ping"), Ok(Route::Health("ping".to_owned())));
        assert_eq!(get("/logs/a/b%2Fc"), Ok(Route::NodeLogs("/a/b/c".to_owned())));
    }

    #[test]
    fn unknown_paths_and_methods_are_rejected() {
        for path in [
            "/",
            "/logsx",
            "/exec/ns/p",
            "/checkpoint/ns/p/c",
            "/debug/pprof",
            "/a/b/c/d/e",
        ] {
            assert_eq!(route(Method::GET, path), Err(404), "{path}");
        }
        assert_eq!(route(Method::GET, "/run/ns/p/c"), Err(405));
        assert_eq!(route(Method::DELETE, "/pods"), Err(405));
        assert_eq!(route(Method::GET, "/pods/%ff"), Err(400));
    }
}
