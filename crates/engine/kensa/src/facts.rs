//! The inputs of a scan. Members send their part as JSON.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::Findings;

/// Everything that was observed.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// Each member's facts by its name, or the reason why they are missing.
    pub members: BTreeMap<String, Result<MemberFacts, String>>,
    /// The status code and message with which the API server answered each probe.
    pub probes: BTreeMap<Probe, (u16, String)>,
    pub findings: Findings,
}

/// A request that the API server must refuse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub enum Probe {
    MissingServiceAccount,
    MissingNamespace,
    ForeignNode,
    ExternalIps,
    Profiling,
}

/// The settings that are in effect on a member, and the state of its files.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct MemberFacts {
    /// The user that runs the member.
    pub uid: u32,
    pub files: Vec<FileFacts>,
    pub metrics: Option<SocketAddr>,
    /// `None` unless the member can hold a replica and serve the API.
    pub api: Option<ApiFacts>,
    /// `None` if it runs no pods.
    pub kubelet: Option<KubeletFacts>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FileFacts {
    pub role: FileRole,
    pub path: String,
    /// Permission bits.
    pub mode: u32,
    pub uid: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileRole {
    Config,
    DataDir,
    Kubeconfig,
    Keys,
    KubeletConfig,
    Service,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ApiFacts {
    /// The paths that allow anonymous requests; `*` for all.
    pub anonymous_paths: Vec<String>,
    pub has_static_tokens: bool,
    pub authorizers: Vec<String>,
    pub audit: Option<AuditFacts>,
    pub extends_tokens: bool,
    /// The TCP address of the etcd API, and whether it requires TLS with client certificates.
    pub etcd: Option<(SocketAddr, bool)>,
    /// The Pod Security level that is enforced in namespaces without a label.
    pub pod_security: String,
    pub exempt_namespaces: Vec<String>,
    /// Users and RuntimeClasses that are exempt from Pod Security in every namespace.
    pub other_exemptions: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AuditFacts {
    /// True if the policy logs a user's read of a Secret.
    pub logs_secret_reads: bool,
    pub files_max: usize,
    pub file_bytes_max: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct KubeletFacts {
    pub pod_pids_max: Option<i64>,
    pub seccomp_default: bool,
    pub enforces_network_policies: bool,
}
