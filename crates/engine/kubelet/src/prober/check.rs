//! One execution of a probe: httpGet, tcpSocket, exec or gRPC.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use engenho_cri::{Runtime, RuntimeError};
use engenho_features::KubernetesVersion;
use k8s_openapi::api::core::v1::{Container, HTTPHeader, Probe};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use tokio::net::TcpStream;

use super::{grpc, http};

/// Maximum output kept from an exec probe, in bytes.
const OUTPUT_BYTES_MAX: usize = 10 * 1024;

/// The container that a probe or lifecycle hook runs against.
#[derive(Clone)]
pub(crate) struct Target {
    /// The container runtime.
    pub runtime: Arc<dyn Runtime>,
    /// Container ID.
    pub id: String,
    /// The container spec, for resolving named ports.
    pub container: Arc<Container>,
    /// The pod IP, or the node IP.
    pub address: Option<IpAddr>,
    /// The Kubernetes version in the `User-Agent` header.
    pub version: KubernetesVersion,
}

/// The outcome of one execution.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The probe succeeded.
    Success,
    /// The probe succeeded, with a warning Event.
    Warning(String),
    /// The probe failed.
    Failure(String),
    /// The probe could not be executed, so the container's health is unknown.
    Error(String),
}

/// Executes a probe once, within its timeout.
pub(super) async fn check(target: &Target, probe: &Probe) -> Outcome {
    let seconds = u64::try_from(probe.timeout_seconds.unwrap_or(1)).unwrap_or(1).max(1);
    let timeout = Duration::from_secs(seconds);
    if let Some(exec) = &probe.exec {
        return command(target, exec.command.clone().unwrap_or_default(), timeout).await;
    }
    if let Some(get) = &probe.http_get {
        let headers = get.http_headers.as_deref().unwrap_or_default();
        let probe_url = match probe_url(
            target,
            get.host.as_deref(),
            &get.port,
            get.scheme.as_deref(),
            get.path.as_deref(),
        ) {
            Ok(probe_url) => probe_url,
            Err(problem) => return Outcome::Error(problem),
        };
        return http_get(&probe_url, headers, timeout).await;
    }
    if let Some(socket) = &probe.tcp_socket {
        return match host(target, socket.host.as_deref())
            .and_then(|host| Ok((host, find_port(&target.container, &socket.port)?)))
        {
            Ok((host, port)) => connect(&host, port, timeout).await,
            Err(problem) => Outcome::Error(problem),
        };
    }
    if let Some(grpc) = &probe.grpc {
        return match (target.address, u16::try_from(grpc.port)) {
            (Some(address), Ok(port)) => {
                grpc::check(address, port, grpc.service.as_deref().unwrap_or_default(), timeout).await
            }
            _ => Outcome::Error("pod has no IP address yet".to_owned()),
        };
    }
    Outcome::Error("missing probe handler".to_owned())
}

async fn command(target: &Target, command: Vec<String>, timeout: Duration) -> Outcome {
    let shown = command.join(" ");
    let running = target
        .runtime
        .exec_sync_limited(&target.id, command, timeout, OUTPUT_BYTES_MAX);
    match running.await {
        Ok(response) if response.exit_code == 0 => Outcome::Success,
        Ok(response) => {
            let output = response.stdout.iter().chain(&response.stderr);
            let output: Vec<u8> = output.take(OUTPUT_BYTES_MAX).copied().collect();
            Outcome::Failure(String::from_utf8_lossy(&output).into_owned())
        }
        Err(RuntimeError::Timeout(_)) => {
            let seconds = timeout.as_secs();
            Outcome::Failure(format!("command timed out: \"{shown}\" timed out after {seconds}s"))
        }
        Err(error) => Outcome::Error(error.to_string()),
    }
}

async fn http_get(probe_url: &http::ProbeUrl, headers: &[HTTPHeader], timeout: Duration) -> Outcome {
    match http::fetch(probe_url, headers, timeout).await {
        Ok(answer) if (200..300).contains(&answer.status) => Outcome::Success,
        Ok(answer) if (300..400).contains(&answer.status) => {
            Outcome::Warning(format!("Probe terminated redirects, Response body: {}", answer.body))
        }
        Ok(answer) => Outcome::Failure(format!("HTTP probe failed with statuscode: {}", answer.status)),
        Err(problem) => Outcome::Failure(problem),
    }
}

async fn connect(host: &str, port: u16, timeout: Duration) -> Outcome {
    let shown = http::authority(host, port);
    match tokio::time::timeout(timeout, TcpStream::connect((host, port))).await {
        Ok(Ok(_)) => Outcome::Success,
        Ok(Err(error)) => Outcome::Failure(format!("dial tcp {shown}: connect: {}", http::go_error(&error))),
        Err(_) => Outcome::Failure(format!("dial tcp {shown}: i/o timeout")),
    }
}

fn host(target: &Target, named: Option<&str>) -> Result<String, String> {
    match named.filter(|host| !host.is_empty()) {
        Some(host) => Ok(host.to_owned()),
        None => match target.address {
            Some(address) => Ok(address.to_string()),
            None => Err("pod has no IP address yet".to_owned()),
        },
    }
}

/// Resolves a port number or a named container port.
fn find_port(container: &Container, port: &IntOrString) -> Result<u16, String> {
    let number = match port {
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => {
            let ports = container.ports.as_deref().unwrap_or_default();
            let named = ports.iter().find(|port| port.name.as_ref() == Some(name));
            match named.map(|port| port.container_port).or_else(|| name.parse().ok()) {
                Some(number) => number,
                None => return Err(format!("port {name} not found")),
            }
        }
    };
    match u16::try_from(number) {
        Ok(number) if number > 0 => Ok(number),
        _ => Err(format!("invalid port number: {number}")),
    }
}

/// Builds the URL of an `httpGet` probe or lifecycle hook.
pub(crate) fn probe_url(
    target: &Target,
    named_host: Option<&str>,
    named_port: &IntOrString,
    scheme: Option<&str>,
    path: Option<&str>,
) -> Result<http::ProbeUrl, String> {
    let path = path.unwrap_or("/");
    let slash = if path.starts_with('/') { "" } else { "/" };
    Ok(http::ProbeUrl {
        version: target.version,
        is_https: scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case("https")),
        host: host(target, named_host)?,
        port: find_port(&target.container, named_port)?,
        path: format!("{slash}{path}"),
    })
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ContainerPort;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn tcp_probe_succeeds_or_reports_the_dial_error() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let timeout = Duration::from_secs(5);
        assert_eq!(connect("127.0.0.1", port, timeout).await, Outcome::Success);
        // Bound but not listening, so that no other test can take the port.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let port = closed.local_addr().unwrap().port();
        let refused = format!("dial tcp 127.0.0.1:{port}: connect: connection refused");
        assert_eq!(connect("127.0.0.1", port, timeout).await, Outcome::Failure(refused));
    }

    #[test]
    fn ports_resolve_by_number_or_name() {
        let named = ContainerPort {
            name: Some("web".to_owned()),
            container_port: 8080,
            ..ContainerPort::default()
        };
        let container = Container {
            ports: Some(vec![named]),
            ..Container::default()
        };
        let find = |port: IntOrString| find_port(&container, &port);
        assert_eq!(find(IntOrString::Int(80)), Ok(80));
        assert_eq!(find(IntOrString::String("web".to_owned())), Ok(8080));
        assert_eq!(find(IntOrString::String("81".to_owned())), Ok(81));
        let missing = find(IntOrString::String("no".to_owned()));
        assert_eq!(missing, Err("port no not found".to_owned()));
        assert_eq!(find(IntOrString::Int(0)), Err("invalid port number: 0".to_owned()));
    }
}
