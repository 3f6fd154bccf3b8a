//! Sysctl allowlist: the safe sysctls, plus the unsafe ones that the node allows.

use engenho_apimachinery::quote::go_quoted;
use engenho_features::KubernetesVersion;
use k8s_openapi::api::core::v1::Pod;

use super::AdmissionError;
use crate::pods;
use crate::settings::NodeSettings;

/// Safe sysctls, each with the first kernel version in which it is namespaced.
const SAFE: [(&str, (u32, u32)); 12] = [
    ("kernel.shm_rmid_forced", (0, 0)),
    ("net.ipv4.ip_local_port_range", (0, 0)),
    ("net.ipv4.tcp_syncookies", (0, 0)),
    ("net.ipv4.ping_group_range", (0, 0)),
    ("net.ipv4.ip_unprivileged_port_start", (0, 0)),
    ("net.ipv4.ip_local_reserved_ports", (3, 16)),
    ("net.ipv4.tcp_keepalive_time", (4, 5)),
    ("net.ipv4.tcp_fin_timeout", (4, 6)),
    ("net.ipv4.tcp_keepalive_intvl", (4, 5)),
    ("net.ipv4.tcp_keepalive_probes", (4, 5)),
    ("net.ipv4.tcp_rmem", (4, 15)),
    ("net.ipv4.tcp_wmem", (4, 15)),
];

/// Like [`SAFE`], since Kubernetes 1.37.
const SAFE_1_37: [(&str, (u32, u32)); 2] = [
    ("net.ipv4.tcp_slow_start_after_idle", (4, 15)),
    ("net.ipv4.tcp_notsent_lowat", (4, 6)),
];

/// Linux namespace of a sysctl. Sysctls in neither are host-wide and cannot be allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Namespace {
    Ipc,
    Net,
}

impl Namespace {
    fn of(name: &str) -> Option<Self> {
        let shared_memory = [
            "kernel.sem",
            "kernel.shmall",
            "kernel.shmmax",
            "kernel.shmmni",
            "kernel.shm_rmid_forced",
        ];
        let messages = ["kernel.msgmax", "kernel.msgmnb", "kernel.msgmni"];
        let families = ["kernel.shm", "kernel.msg"];
        let all = [&shared_memory[..], &messages[..], &families[..]];
        match name {
            _ if all.iter().any(|names| names.contains(&name)) || name.starts_with("fs.mqueue.") => Some(Self::Ipc),
            _ if name.starts_with("net.") => Some(Self::Net),
            _ => None,
        }
    }
}

/// Normalises a sysctl name to dot separators. In the slash form, such as `net/ipv4/conf/eno2.100/rp_filter`, dots and
/// slashes are swapped.
fn normal(name: &str) -> String {
    match name.find(['.', '/']) {
        Some(at) if name.as_bytes()[at] == b'/' => {
            let swap = |letter| match letter {
                '.' => '/',
                '/' => '.',
                other => other,
            };
            name.chars().map(swap).collect()
        }
        _ => name.to_owned(),
    }
}

/// Rejects a pod that sets a sysctl that is not allowed, or whose namespace it shares with the host.
pub(super) fn check(pod: &Pod, settings: &NodeSettings) -> Result<(), AdmissionError> {
    let spec = pods::spec(pod);
    let shared = spec.security_context.as_ref();
    for sysctl in shared.and_then(|shared| shared.sysctls.as_ref()).into_iter().flatten() {
        let name = normal(&sysctl.name);
        let why = match allowed(&name, settings) {
            None => format!("{} not allowlisted", go_quoted(&name)),
            Some(Namespace::Ipc) if spec.host_ipc == Some(true) => with_host(&name, "IPC"),
            Some(Namespace::Net) if spec.host_network == Some(true) => with_host(&name, "Net"),
            Some(_) => continue,
        };
        return Err(AdmissionError::new(
            "SysctlForbidden",
            format!("forbidden sysctl: {why}"),
        ));
    }
    Ok(())
}

fn with_host(name: &str, namespace: &str) -> String {
    format!("{} not allowed with host {namespace} enabled", go_quoted(name))
}

/// Returns the sysctl's namespace if pods may set it.
fn allowed(name: &str, settings: &NodeSettings) -> Option<Namespace> {
    let is_1_37 = settings.features.version() >= KubernetesVersion::V1_37;
    let is_safe = SAFE
        .iter()
        .chain(SAFE_1_37.iter().filter(|_| is_1_37))
        .any(|(safe, since)| *safe == name && *since <= settings.kernel);
    let mut patterns = settings.allowed_sysctls.iter().map(|pattern| normal(pattern));
    let is_allowed = is_safe
        || patterns.any(|pattern| match pattern.split_once('*') {
            Some((prefix, _)) => name.starts_with(prefix),
            None => pattern == name,
        });
    Namespace::of(name).filter(|_| is_allowed)
}
