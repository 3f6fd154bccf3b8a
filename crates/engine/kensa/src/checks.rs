//! The automated checks. Each returns observations, and passes if there are some and all are good.

use engenho_podsecurity::Level;
use serde::Deserialize;

use crate::facts::{ApiFacts, AuditFacts, Facts, FileFacts, FileRole, KubeletFacts, MemberFacts, Probe};
use crate::objects::{SYSTEM, Topic};

/// Whether something is as it should be, and what was seen.
pub(crate) type Observation = (bool, String);

#[derive(Debug, Clone, Deserialize)]
pub(crate) enum Check {
    /// Only the owner has access.
    Private(FileRole),
    /// Only the owner can write.
    WriteProtected(FileRole),
    Owner(FileRole),
    Refused(Probe),
    Anonymous,
    NoStaticTokens,
    HasAuthorizer(String),
    LacksAuthorizer(String),
    AuditLog,
    AuditFiles,
    AuditFileSize,
    AuditsSecrets,
    TokenLifetime,
    LocalMetrics,
    EtcdTls,
    PidLimit,
    SeccompDefault,
    NetworkPolicies,
    EnforcesBaseline,
    EnforcesRestricted,
    NoPods(Topic),
}

impl Check {
    /// Returns the observations. If there are none, the error says why the check does not apply.
    pub(crate) fn run(&self, facts: &Facts) -> Result<Vec<Observation>, &'static str> {
        let mode = |file: &FileFacts, forbidden: u32| {
            (
                file.mode & forbidden == 0,
                format!("{} has mode {:04o}", file.path, file.mode),
            )
        };
        let authorizers = |api: &ApiFacts| format!("the authorizers are {}", api.authorizers.join(", "));
        match self {
            Self::Private(role) => facts.files(*role, |file, _| mode(file, 0o077)),
            Self::WriteProtected(role) => facts.files(*role, |file, _| mode(file, 0o022)),
            Self::Owner(role) => facts.files(*role, |file, uid| {
                (
                    [0, uid].contains(&file.uid),
                    format!("{} belongs to uid {}", file.path, file.uid),
                )
            }),
            Self::Refused(probe) => Ok(vec![refused(*probe, facts.probes.get(probe))]),
            Self::Anonymous => facts.apis(|api| {
                let is_health = |path: &String| matches!(path.as_str(), "/healthz" | "/livez" | "/readyz");
                (
                    api.anonymous_paths.iter().all(is_health),
                    format!(
                        "anonymous requests are accepted on [{}]",
                        api.anonymous_paths.join(", ")
                    ),
                )
            }),
            Self::NoStaticTokens => {
                facts.apis(|api| either(!api.has_static_tokens, "no token file is set", "a token file is set"))
            }
            Self::HasAuthorizer(name) => facts.apis(|api| (api.authorizers.contains(name), authorizers(api))),
            Self::LacksAuthorizer(name) => facts.apis(|api| (!api.authorizers.contains(name), authorizers(api))),
            Self::AuditLog => facts.audits(|_| (true, "the audit log is open".to_owned())),
            Self::AuditFiles => {
                facts.audits(|audit| (audit.files_max > 10, format!("{} files are kept", audit.files_max)))
            }
            Self::AuditFileSize => facts.audits(|audit| {
                (
                    audit.file_bytes_max >= 100 << 20,
                    format!("a file holds {} MiB", audit.file_bytes_max >> 20),
                )
            }),
            Self::AuditsSecrets => facts.audits(|audit| {
                either(
                    audit.logs_secret_reads,
                    "the policy logs reads of Secrets",
                    "the policy does not log reads of Secrets",
                )
            }),
            Self::TokenLifetime => facts.apis(|api| {
                either(
                    !api.extends_tokens,
                    "tokens expire as requested",
                    "projected tokens are extended to a year",
                )
            }),
            Self::LocalMetrics => facts.each("no member serves metrics", |member| {
                Vec::from_iter(
                    member
                        .metrics
                        .map(|address| (address.ip().is_loopback(), format!("metrics are served on {address}"))),
                )
            }),
            Self::EtcdTls => facts.each("no member serves the etcd API over TCP", |member| {
                let observe = |(address, has_tls)| {
                    (
                        has_tls,
                        format!(
                            "{address} is served {} mutual TLS",
                            if has_tls { "with" } else { "without" }
                        ),
                    )
                };
                Vec::from_iter(member.api.as_ref().and_then(|api| api.etcd).map(observe))
            }),
            Self::PidLimit => facts.kubelets(|kubelet| {
                (
                    kubelet.pod_pids_max.is_some(),
                    format!("podPidsLimit is {}", kubelet.pod_pids_max.unwrap_or(-1)),
                )
            }),
            Self::SeccompDefault => facts.kubelets(|kubelet| {
                (
                    kubelet.seccomp_default,
                    format!("seccompDefault is {}", kubelet.seccomp_default),
                )
            }),
            Self::NetworkPolicies => facts.kubelets(|kubelet| {
                either(
                    kubelet.enforces_network_policies,
                    "the built-in enforcement is on",
                    "the built-in enforcement is off",
                )
            }),
            Self::EnforcesBaseline => facts.apis(|api| enforces(api, facts, Level::Baseline)),
            Self::EnforcesRestricted => facts.apis(|api| enforces(api, facts, Level::Restricted)),
            Self::NoPods(topic) => Ok(match facts.findings.topics.get(topic) {
                Some(pods) => pods.iter().map(|pod| (false, pod.clone())).collect(),
                None => vec![(
                    true,
                    format!(
                        "no violation among {} active pods outside {SYSTEM}",
                        facts.findings.pods
                    ),
                )],
            }),
        }
    }
}

fn either(is_good: bool, good: &str, bad: &str) -> Observation {
    (is_good, if is_good { good } else { bad }.to_owned())
}

/// A refusal for another reason, such as a webhook's, does not count.
fn refused(probe: Probe, answer: Option<&(u16, String)>) -> Observation {
    let (request, expected, reason) = match probe {
        Probe::MissingServiceAccount => ("a Pod with a missing ServiceAccount", 403, "service account"),
        Probe::MissingNamespace => ("an object in a missing namespace", 404, "namespaces"),
        Probe::ForeignNode => ("a kubelet's write of another Node", 403, "not allowed to modify node"),
        Probe::ExternalIps => ("a Service with externalIPs", 403, "external IPs"),
        Probe::Profiling => ("a request for /debug/pprof/", 404, ""),
    };
    let (code, message) = answer.cloned().unwrap_or_default();
    (
        code == expected && message.contains(reason),
        format!("{request} got status {code} {message}").trim_end().to_owned(),
    )
}

fn enforces(api: &ApiFacts, facts: &Facts, level: Level) -> Observation {
    let is_weaker = |(name, label): &(&String, &Option<String>)| {
        // Admission treats an invalid label as `restricted`.
        api.exempt_namespaces.contains(name)
            || Level::parse(label.as_ref().unwrap_or(&api.pod_security)).is_some_and(|enforced| enforced < level)
    };
    let namespaces = facts
        .findings
        .namespaces
        .iter()
        .filter(is_weaker)
        .map(|(name, _)| format!("namespace {name}"));
    match (
        Vec::from_iter(namespaces.chain(api.other_exemptions.iter().cloned())),
        level.as_str(),
    ) {
        (gaps, level) if gaps.is_empty() => (true, format!("every namespace but {SYSTEM} enforces at least {level}")),
        (gaps, level) => (false, format!("{level} is not enforced for {}", gaps.join(", "))),
    }
}

impl Facts {
    /// A member that did not answer fails the check, because nothing is known about it.
    fn each(
        &self,
        if_none: &'static str,
        observe: impl Fn(&MemberFacts) -> Vec<Observation>,
    ) -> Result<Vec<Observation>, &'static str> {
        let mut all = Vec::new();
        for (name, member) in &self.members {
            let observed = member
                .as_ref()
                .map_or_else(|error| vec![(false, format!("not checked: {error}"))], &observe);
            all.extend(
                observed
                    .into_iter()
                    .map(|(is_good, seen)| (is_good, format!("{name}: {seen}"))),
            );
        }
        if all.is_empty() { Err(if_none) } else { Ok(all) }
    }

    fn files(
        &self,
        role: FileRole,
        observe: impl Fn(&FileFacts, u32) -> Observation,
    ) -> Result<Vec<Observation>, &'static str> {
        self.each("no member has such a file", |member| {
            member
                .files
                .iter()
                .filter(|file| file.role == role)
                .map(|file| observe(file, member.uid))
                .collect()
        })
    }

    fn apis(&self, observe: impl Fn(&ApiFacts) -> Observation) -> Result<Vec<Observation>, &'static str> {
        self.each("no member serves the API", |member| {
            member.api.iter().map(&observe).collect()
        })
    }

    fn audits(&self, observe: impl Fn(&AuditFacts) -> Observation) -> Result<Vec<Observation>, &'static str> {
        self.apis(|api| {
            api.audit
                .as_ref()
                .map_or_else(|| (false, "there is no audit log".to_owned()), &observe)
        })
    }

    fn kubelets(&self, observe: impl Fn(&KubeletFacts) -> Observation) -> Result<Vec<Observation>, &'static str> {
        self.each("no member runs pods", |member| {
            member.kubelet.iter().map(&observe).collect()
        })
    }
}
