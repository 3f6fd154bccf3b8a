//! Certificate identities: subject alternative names (SANs) of servers, and the user and groups of clients.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

/// Maximum length of a user or group name in a certificate, in bytes.
pub const NAME_BYTES_MAX: usize = 256;
/// Maximum number of groups in a certificate.
pub const GROUPS_MAX: usize = 64;
/// Maximum number of SANs in a serving certificate.
pub const SERVING_NAMES_MAX: usize = 256;

/// Error for a name that is not valid in a certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// Invalid DNS name.
    #[error("{name:?} is not a DNS name; use labels of letters, digits, '-' and '_', joined by dots")]
    Dns {
        /// The rejected input.
        name: String,
    },
    /// A user or group name is empty, is too long, or contains a NUL byte.
    #[error(
        "invalid {what} name {name:?} for a certificate: must be 1 to {NAME_BYTES_MAX} bytes long and contain no NUL"
    )]
    Text {
        /// `user` or `group`.
        what: &'static str,
        /// The rejected input.
        name: String,
    },
    /// Too many groups or SANs.
    #[error("a certificate holds at most {max} {what}; {count} were given")]
    TooMany {
        /// The kind of item.
        what: &'static str,
        /// Number of items given.
        count: usize,
        /// Maximum number of items.
        max: usize,
    },
    /// Invalid Service CIDR.
    #[error("{cidr:?} is not a valid Service CIDR; use a form such as 10.96.0.0/12")]
    Cidr {
        /// The rejected input.
        cidr: String,
    },
}

/// The SANs of a serving certificate: DNS names and IP addresses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServingNames {
    /// Lower-case DNS names.
    dns: BTreeSet<String>,
    ips: BTreeSet<IpAddr>,
}

impl ServingNames {
    /// Creates an empty set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the SANs that every API server needs: `localhost`, the loopback addresses, and the names and addresses
    /// of the `kubernetes` Service in `cluster_domain` (usually `cluster.local`).
    pub fn api_server(cluster_domain: &str, service_addresses: &[IpAddr]) -> Result<Self, NameError> {
        let mut names = Self::new();
        for name in [
            "localhost",
            "kubernetes",
            "kubernetes.default",
            "kubernetes.default.svc",
        ] {
            names.add_dns(name)?;
        }
        names.add_dns(&format!("kubernetes.default.svc.{cluster_domain}"))?;
        names.add_ip(IpAddr::V4(Ipv4Addr::LOCALHOST));
        names.add_ip(IpAddr::V6(Ipv6Addr::LOCALHOST));
        for address in service_addresses {
            names.add_ip(*address);
        }
        Ok(names)
    }

    /// Adds a DNS name; one leading `*` label is allowed.
    pub fn add_dns(&mut self, name: &str) -> Result<(), NameError> {
        let lower = name.trim_end_matches('.').to_ascii_lowercase();
        let label = |l: &str| {
            !l.is_empty()
                && l.len() <= 63
                && l.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
                && !l.starts_with('-')
                && !l.ends_with('-')
        };
        let labels = lower.strip_prefix("*.").unwrap_or(&lower);
        if lower.len() > 253 || !labels.split('.').all(label) {
            return Err(NameError::Dns { name: name.to_owned() });
        }
        self.dns.insert(lower);
        Ok(())
    }

    /// Adds an IP address. The unspecified addresses (`0.0.0.0`, `::`) are ignored.
    pub fn add_ip(&mut self, ip: IpAddr) {
        if !ip.is_unspecified() {
            self.ips.insert(ip.to_canonical());
        }
    }

    /// Adds a host, which is either an IP address or a DNS name.
    pub fn add_host(&mut self, host: &str) -> Result<(), NameError> {
        match host.trim_start_matches('[').trim_end_matches(']').parse() {
            Ok(ip) => {
                self.add_ip(ip);
                Ok(())
            }
            Err(_) => self.add_dns(host),
        }
    }

    /// Returns the DNS names, sorted.
    pub fn dns(&self) -> impl Iterator<Item = &str> {
        self.dns.iter().map(String::as_str)
    }

    /// Returns the IP addresses, sorted.
    pub fn ips(&self) -> impl Iterator<Item = IpAddr> {
        self.ips.iter().copied()
    }

    /// Returns true if the set is empty.
    pub fn is_empty(&self) -> bool {
        self.dns.is_empty() && self.ips.is_empty()
    }

    /// Returns true if this set contains all of `other`.
    pub fn covers(&self, other: &Self) -> bool {
        other.dns.is_subset(&self.dns) && other.ips.is_subset(&self.ips)
    }

    /// Returns the intersection with `other`, and the names that are not in `other`.
    pub(crate) fn split(&self, other: &Self) -> (Self, Self) {
        let both = Self {
            dns: self.dns.intersection(&other.dns).cloned().collect(),
            ips: self.ips.intersection(&other.ips).copied().collect(),
        };
        let rest = Self {
            dns: self.dns.difference(&other.dns).cloned().collect(),
            ips: self.ips.difference(&other.ips).copied().collect(),
        };
        (both, rest)
    }

    pub(crate) fn check(&self) -> Result<(), NameError> {
        let count = self.dns.len() + self.ips.len();
        if count > SERVING_NAMES_MAX {
            return Err(NameError::TooMany {
                what: "names and addresses",
                count,
                max: SERVING_NAMES_MAX,
            });
        }
        Ok(())
    }

    pub(crate) fn to_sans(&self) -> Result<Vec<rcgen::SanType>, rcgen::Error> {
        let mut sans = Vec::with_capacity(self.dns.len() + self.ips.len());
        for name in &self.dns {
            sans.push(rcgen::SanType::DnsName(name.as_str().try_into()?));
        }
        sans.extend(self.ips().map(rcgen::SanType::IpAddress));
        Ok(sans)
    }
}

/// The subject of a client certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientSubject {
    /// User name, stored as the common name (CN).
    pub user: String,
    /// Groups, each stored as an organisation (O).
    pub groups: Vec<String>,
}

impl ClientSubject {
    /// Creates a subject from a user and its groups.
    pub fn new(user: impl Into<String>, groups: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            user: user.into(),
            groups: groups.into_iter().map(Into::into).collect(),
        }
    }

    /// Returns the subject of the cluster administrator, who is in `system:masters`.
    pub fn admin() -> Self {
        Self::new("kubernetes-admin", ["system:masters"])
    }

    /// Returns the API server's subject as a front proxy for aggregated API servers.
    pub fn front_proxy() -> Self {
        Self::new("front-proxy-client", [] as [&str; 0])
    }

    /// Returns the API server's subject as a client of kubelets.
    pub fn kubelet_client() -> Self {
        Self::new("kube-apiserver-kubelet-client", ["system:masters"])
    }

    /// Returns the subject of a node's kubelet.
    pub fn node(name: &str) -> Self {
        Self::new(format!("system:node:{name}"), ["system:nodes"])
    }

    pub(crate) fn check(&self) -> Result<(), NameError> {
        let text = |what, name: &str| {
            if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains('\0') {
                return Err(NameError::Text {
                    what,
                    name: name.chars().take(NAME_BYTES_MAX).collect(),
                });
            }
            Ok(())
        };
        text("user", &self.user)?;
        for group in &self.groups {
            text("group", group)?;
        }
        if self.groups.len() > GROUPS_MAX {
            return Err(NameError::TooMany {
                what: "groups",
                count: self.groups.len(),
                max: GROUPS_MAX,
            });
        }
        Ok(())
    }
}

/// Returns the first address of a Service CIDR, which is the cluster IP of the `kubernetes` Service: 10.96.0.1 for
/// 10.96.0.0/12. Of two comma-separated CIDRs (dual-stack), the first is used.
pub fn first_service_address(cidr: &str) -> Result<IpAddr, NameError> {
    let wrong = || NameError::Cidr { cidr: cidr.to_owned() };
    let first = cidr.split(',').next().unwrap_or_default();
    let (address, prefix) = first.split_once('/').ok_or_else(wrong)?;
    let address: IpAddr = address.parse().map_err(|_| wrong())?;
    let prefix: u8 = prefix.parse().map_err(|_| wrong())?;
    match IpNet::new(address, prefix).map_err(|_| wrong())?.network() {
        // The range must have a second address.
        IpAddr::V4(network) if prefix < 32 => Ok(IpAddr::V4(Ipv4Addr::from_bits(network.to_bits() + 1))),
        IpAddr::V6(network) if prefix < 128 => Ok(IpAddr::V6(Ipv6Addr::from_bits(network.to_bits() + 1))),
        _ => Err(wrong()),
    }
}
