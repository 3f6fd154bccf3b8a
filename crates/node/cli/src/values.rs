//! Parsers for flag values: addresses, labels, taints, CIDRs and durations.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;

use engenho_host::runtime::Runtime;
use ipnet::IpNet;

/// `on` or `off`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Switch {
    On,
    Off,
}

/// Parses `ADDR:PORT`, where `ADDR` is an IP address.
pub fn socket_address(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| {
        "expected an IP address and port, such as 0.0.0.0:6443 or [::]:6443 (hostnames are not accepted)".to_owned()
    })
}

/// Parses an IP address or a DNS name, without a port.
pub fn host(text: &str) -> Result<String, String> {
    let bare = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
        .unwrap_or(text);
    if let Ok(ip) = bare.parse::<IpAddr>() {
        return match ip.is_unspecified() {
            true => Err(format!(
                "{ip} is the unspecified address, which other machines cannot connect to"
            )),
            false => Ok(ip.to_string()),
        };
    }
    // Reject a malformed IPv4 address, such as 10.0.0.300, which would pass as a DNS name.
    let numeric = text
        .rsplit('.')
        .next()
        .is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit()));
    match !numeric && is_subdomain(&text.to_ascii_lowercase()) {
        true => Ok(text.to_ascii_lowercase()),
        false => Err("expected an IP address or hostname, without a port".to_owned()),
    }
}

/// Parses a Node's InternalIP.
pub fn node_ip(text: &str) -> Result<IpAddr, String> {
    let ip = text
        .trim()
        .parse::<IpAddr>()
        .ok()
        .filter(|ip| !ip.is_unspecified() && !ip.is_multicast());
    ip.ok_or_else(|| "expected an IP address of this machine, without a port or prefix length".to_owned())
}

/// Parses a member name: a lowercase DNS name (RFC 1123) that fits a label's value.
pub fn member_name(text: &str) -> Result<String, String> {
    match revoada_core::chain::is_member_name(text) {
        true => Ok(text.to_owned()),
        false => Err("expected a DNS name: 1 to 63 lowercase letters, digits, and inner hyphens and dots".to_owned()),
    }
}

/// Parses a lowercase DNS label (RFC 1123).
pub fn dns_label(text: &str) -> Result<String, String> {
    match revoada_core::chain::is_dns_label(text) {
        true => Ok(text.to_owned()),
        false => Err("expected a DNS label: 1 to 63 lowercase letters, digits and inner hyphens".to_owned()),
    }
}

/// Converts the first label of a hostname to a member name, replacing characters that a DNS label does not allow.
pub fn member_name_from_hostname(hostname: &str) -> String {
    let first = hostname.split('.').next().unwrap_or_default();
    let label: String = first
        .chars()
        .map(|c| c.to_ascii_lowercase())
        .map(|c| match c.is_ascii_lowercase() || c.is_ascii_digit() {
            true => c,
            false => '-',
        })
        .take(63)
        .collect();
    match label.trim_matches('-') {
        "" => "member".to_owned(),
        label => label.to_owned(),
    }
}

/// Parses a Kubernetes label, `KEY=VALUE`.
pub fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE, such as disk=ssd")?;
    check_label_key(key)?;
    if key.starts_with("node-role.kubernetes.io/") {
        return Err(format!("{key} is reserved: engenho sets it from the member's role"));
    }
    check_label_value(value)?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Parses a taint, `KEY=VALUE:EFFECT` or `KEY:EFFECT`.
pub fn taint(text: &str) -> Result<Taint, String> {
    const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];
    let (rest, effect) = text
        .rsplit_once(':')
        .ok_or("expected KEY=VALUE:EFFECT, such as dedicated=db:NoSchedule")?;
    if !EFFECTS.contains(&effect) {
        return Err(format!(
            "invalid taint effect {effect:?}: expected one of {}",
            EFFECTS.join(", ")
        ));
    }
    let (key, value) = rest.split_once('=').unwrap_or((rest, ""));
    check_label_key(key)?;
    check_label_value(value)?;
    Ok(Taint {
        key: key.to_owned(),
        value: value.to_owned(),
        effect: effect.to_owned(),
    })
}

/// Rejoins the items of a list that was split at a comma after a backslash, as in `cn=ops\,dc=example`.
pub fn join_escaped(pieces: &[String]) -> Vec<String> {
    let items = pieces.split_inclusive(|piece| !piece.ends_with('\\'));
    items.map(|item| item.join(",").replace(r"\,", ",")).collect()
}

/// Parses a zone name, which must be a valid label value.
pub fn zone(text: &str) -> Result<String, String> {
    check_label_value(text)?;
    Ok(text.to_owned())
}

fn check_label_key(key: &str) -> Result<(), String> {
    let (prefix, name) = match key.split_once('/') {
        Some((prefix, name)) => (Some(prefix), name),
        None => (None, key),
    };
    if let Some(prefix) = prefix.filter(|prefix| !is_subdomain(prefix)) {
        return Err(format!("key prefix {prefix:?} is not a DNS subdomain"));
    }
    match !name.is_empty() && is_qualified(name) {
        true => Ok(()),
        false => Err(format!(
            "invalid key {name:?}: expected 1 to 63 letters, digits, '-', '_' or '.', starting and ending with a letter or digit"
        )),
    }
}

fn check_label_value(value: &str) -> Result<(), String> {
    match value.is_empty() || is_qualified(value) {
        true => Ok(()),
        false => Err(format!(
            "invalid label value {value:?}: expected at most 63 letters, digits, '-', '_' or '.', starting and ending with a letter or digit"
        )),
    }
}

fn is_qualified(text: &str) -> bool {
    let outer = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
    let bytes = text.as_bytes();
    bytes.len() <= 63
        && outer(bytes.first())
        && outer(bytes.last())
        && bytes
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(byte))
}

pub fn is_subdomain(text: &str) -> bool {
    text.len() <= 253 && text.split('.').all(revoada_core::chain::is_dns_label)
}

/// Returns whether two CIDRs have an address in common.
pub fn overlaps(one: &IpNet, other: &IpNet) -> bool {
    one.contains(other) || other.contains(one)
}

/// Parses a CIDR without host bits. Unlike `IpNet::from_str`, this rejects leading zeros, which other tools read as octal.
fn cidr(text: &str) -> Result<IpNet, String> {
    let invalid = || "expected a CIDR, such as 10.244.0.0/16".to_owned();
    let (address, prefix) = text.split_once('/').ok_or_else(invalid)?;
    if prefix.starts_with(['+', '0']) && prefix != "0" {
        return Err(invalid());
    }
    let address: IpAddr = address.parse().map_err(|_| invalid())?;
    let prefix: u8 = prefix.parse().map_err(|_| invalid())?;
    let net = IpNet::new(address, prefix).map_err(|_| invalid())?;
    match net == net.trunc() {
        true => Ok(net),
        false => Err(format!("{text} has host bits set: did you mean {}?", net.trunc())),
    }
}

/// Parses a pod CIDR, which must be divisible into one subnet per node.
pub fn pod_cidr(text: &str) -> Result<IpNet, String> {
    let cidr = cidr(text)?;
    let range = if cidr.addr().is_ipv4() { 8..=28 } else { 32..=120 };
    match range.contains(&cidr.prefix_len()) {
        true => Ok(cidr),
        false => Err(format!(
            "expected a prefix length from {} to {}",
            range.start(),
            range.end()
        )),
    }
}

/// Parses a Service CIDR with upstream's bounds: 8 to 2^20 addresses.
pub fn service_cidr(text: &str) -> Result<IpNet, String> {
    let cidr = cidr(text)?;
    let range = if cidr.addr().is_ipv4() { 12..=29 } else { 108..=125 };
    match range.contains(&cidr.prefix_len()) {
        true => Ok(cidr),
        false => Err(format!(
            "expected a prefix length from {} to {}",
            range.start(),
            range.end()
        )),
    }
}

/// Parses a value of `--runtime`.
pub fn runtime(text: &str) -> Result<Runtime, String> {
    let socket = text
        .strip_prefix("cri:")
        .map(|socket| socket.strip_prefix("unix://").unwrap_or(socket));
    match (text, socket) {
        ("none", _) => Ok(Runtime::None),
        ("embedded", _) => Ok(Runtime::Embedded),
        (_, Some(socket)) if socket.starts_with('/') => Ok(Runtime::Cri(socket.into())),
        (_, Some(_)) => {
            Err("expected an absolute socket path, such as `cri:/run/containerd/containerd.sock`".to_owned())
        }
        _ => Err("expected `embedded`, `cri:SOCKET` or `none`".to_owned()),
    }
}

/// Parses an absolute path, which does not depend on the member's working directory.
pub fn absolute_path(text: &str) -> Result<PathBuf, String> {
    let path = PathBuf::from(text);
    match path.is_absolute() {
        true => Ok(path),
        false => Err("expected an absolute path".to_owned()),
    }
}

/// Parses the value of `--cni`.
pub fn cni(text: &str) -> Result<PathBuf, String> {
    match text {
        engenho_cni::CNI_CHAINED => Ok(text.into()),
        _ => absolute_path(text).map_err(|why| format!("{why} or `chained`")),
    }
}

/// A listen address, or `None` for `off`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AddressOrOff(pub Option<SocketAddr>);

impl FromStr for AddressOrOff {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "off" => Ok(Self(None)),
            text => socket_address(text)
                .map(|address| Self(Some(address)))
                .map_err(|problem| format!("{problem}, or `off`")),
        }
    }
}

/// A duration in whole seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seconds(pub u64);

/// Maximum duration: ten years.
const SECONDS_MAX: u64 = 10 * 365 * 86_400;

impl FromStr for Seconds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let refuse = || "expected a duration such as 90s, 30m, 24h, 30d or 1h30m".to_owned();
        let mut rest = text;
        let mut total: u64 = 0;
        while !rest.is_empty() {
            let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
            let number: u64 = rest[..digits].parse().map_err(|_| refuse())?;
            rest = &rest[digits..];
            let unit = rest.chars().next().ok_or_else(refuse)?;
            let seconds = match unit {
                's' => 1,
                'm' => 60,
                'h' => 3_600,
                'd' => 86_400,
                'w' => 7 * 86_400,
                _ => return Err(refuse()),
            };
            rest = &rest[1..];
            total = number
                .checked_mul(seconds)
                .and_then(|part| total.checked_add(part))
                .filter(|total| *total <= SECONDS_MAX)
                .ok_or("expected a duration of at most ten years")?;
        }
        match total {
            0 => Err(refuse()),
            total => Ok(Self(total)),
        }
    }
}

/// Parses a range of ports in kube-apiserver's forms: `FIRST-LAST`, `FIRST+OFFSET` or one port.
pub fn port_range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let number = |text: &str| text.parse::<u16>().ok();
    let bounds = || match (text.split_once('-'), text.split_once('+')) {
        (Some((first, last)), _) => Some(number(first)?..=number(last)?),
        (_, Some((first, offset))) => Some(number(first)?..=number(first)?.checked_add(number(offset)?)?),
        _ => Some(number(text)?..=number(text)?),
    };
    let range = bounds().filter(|range| *range.start() > 0 && !range.is_empty());
    range.ok_or_else(|| "expected a range such as 30000-32767".to_owned())
}

/// Parses a certificate lifetime, which must be long enough for a renewal at two thirds of it.
pub fn certificate_lifetime(text: &str) -> Result<Seconds, String> {
    match text.parse()? {
        Seconds(0..3) => Err("expected a lifetime of at least 3s".to_owned()),
        seconds => Ok(seconds),
    }
}

/// A desired number of voters or standbys, or `None` for `auto`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaCount(pub Option<u8>);

/// Parses `auto`, 1, 3, 5 or 7.
pub fn voters(text: &str) -> Result<ReplicaCount, String> {
    match text {
        "auto" => Ok(ReplicaCount(None)),
        "1" | "3" | "5" | "7" => Ok(ReplicaCount(text.parse().ok())),
        _ => Err(
            "expected 1, 3, 5, 7 or `auto` (an even number enlarges the quorum without tolerating more failures)"
                .to_owned(),
        ),
    }
}

/// Parses `auto` or 0 to 7.
pub fn standbys(text: &str) -> Result<ReplicaCount, String> {
    match text.parse::<u8>() {
        Ok(number @ 0..=7) => Ok(ReplicaCount(Some(number))),
        _ if text == "auto" => Ok(ReplicaCount(None)),
        _ => Err("expected 0 to 7, or `auto`".to_owned()),
    }
}

/// A taint of the Node, `key=value:effect`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Taint {
    /// Key.
    pub key: String,
    /// Value, may be empty.
    pub value: String,
    /// `NoSchedule`, `PreferNoSchedule` or `NoExecute`.
    pub effect: String,
}

/// Returns the hostname, converted to a valid member name.
pub fn hostname_label() -> String {
    let name = hostname::get().unwrap_or_default();
    member_name_from_hostname(&name.to_string_lossy())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_hosts_are_validated() {
        assert_eq!(socket_address("[::1]:1").unwrap().to_string(), "[::1]:1");
        for wrong in ["", "localhost:1", "1.2.3.4", "1.2.3.4:99999", ":6443"] {
            assert!(socket_address(wrong).is_err(), "{wrong}");
        }
        assert_eq!(host("[fd00::1]").unwrap(), "fd00::1");
        assert_eq!(host("Node-1.Example.org").unwrap(), "node-1.example.org");
        for wrong in ["", "1.2.3.4:7443", "0.0.0.0", "a b", "10.0.0.300", "-a", "a..b"] {
            assert!(host(wrong).is_err(), "{wrong}");
        }
        assert_eq!("off".parse(), Ok(AddressOrOff(None)));
        assert!("on".parse::<AddressOrOff>().is_err());
    }

    #[test]
    fn hostnames_become_valid_member_names() {
        for (hostname, name) in [
            ("web-1", "web-1"),
            ("Web_1.example.org", "web-1"),
            ("_x_", "x"),
            ("", "member"),
            ("...", "member"),
            ("é", "member"),
            (&"a".repeat(70), &"a".repeat(63)),
        ] {
            assert_eq!(member_name_from_hostname(hostname), name, "{hostname}");
            assert!(member_name(&member_name_from_hostname(hostname)).is_ok());
        }
    }

    #[test]
    fn labels_and_taints_are_validated() {
        assert_eq!(
            label("example.org/disk=ssd").unwrap(),
            ("example.org/disk".into(), "ssd".into())
        );
        assert_eq!(label("a=").unwrap(), ("a".into(), String::new()));
        for wrong in [
            "a",
            "=b",
            "a=b c",
            "a/b/c=d",
            "A_/b=c",
            "-a=b",
            "a=b-",
            "node-role.kubernetes.io/x=y",
        ] {
            assert!(label(wrong).is_err(), "{wrong}");
        }
        let want = |value: &str| Taint {
            key: "a".into(),
            value: value.into(),
            effect: "NoSchedule".into(),
        };
        assert_eq!(taint("a=b:NoSchedule"), Ok(want("b")));
        assert_eq!(taint("a:NoSchedule"), Ok(want("")));
        for wrong in ["a", "a=b", "a=b:Never", ":NoSchedule", "a=b=c:NoExecute"] {
            assert!(taint(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn cidrs_are_validated_and_overlaps_detected() {
        assert_eq!(cidr("10.96.0.0/12").unwrap().to_string(), "10.96.0.0/12");
        assert!(cidr("10.96.0.1/12").unwrap_err().contains("did you mean 10.96.0.0/12?"));
        for wrong in [
            "",
            "10.0.0.0",
            "10.0.0.0/33",
            "10.0.0.0/-1",
            "10.0.0.0/016",
            "10.0.0.0/08",
            "010.0.0.0/8",
            "x/8",
            "10.0.0.0/8/8",
        ] {
            assert!(cidr(wrong).is_err(), "{wrong}");
        }
        let overlap = |a: &str, b: &str| overlaps(&cidr(a).unwrap(), &cidr(b).unwrap());
        assert!(overlap("10.0.0.0/8", "10.96.0.0/12") && overlap("10.96.0.0/12", "10.0.0.0/8"));
        assert!(!overlap("10.244.0.0/16", "10.96.0.0/12") && !overlap("::/0", "0.0.0.0/0"));
        assert!(overlap("0.0.0.0/0", "1.0.0.0/8") && overlap("fd00::/8", "fd00:1::/32"));
        assert!(service_cidr("10.0.0.0/8").is_err() && service_cidr("10.0.0.0/16").is_ok());
        assert!(pod_cidr("10.0.0.0/30").is_err() && pod_cidr("fd00::/48").is_ok());
    }

    #[test]
    fn durations_are_parsed_and_bounded() {
        for (text, seconds) in [
            ("90s", 90),
            ("30m", 1_800),
            ("24h", 86_400),
            ("30d", 2_592_000),
            ("1h30m", 5_400),
        ] {
            assert_eq!(text.parse(), Ok(Seconds(seconds)));
        }
        for wrong in [
            "",
            "0s",
            "24",
            "h",
            "1.5h",
            "-1s",
            "1é",
            "99999999999999999999s",
            "600w",
            "1 h",
        ] {
            assert!(wrong.parse::<Seconds>().is_err(), "{wrong}");
        }
        assert!(certificate_lifetime("2s").is_err() && certificate_lifetime("3s").is_ok());
    }

    #[test]
    fn runtimes_and_replica_counts_are_validated() {
        assert_eq!(runtime("embedded"), Ok(Runtime::Embedded));
        for socket in ["cri:/run/x.sock", "cri:unix:///run/x.sock"] {
            assert_eq!(runtime(socket), Ok(Runtime::Cri("/run/x.sock".into())));
        }
        for wrong in ["docker", "cri:", "cri:tcp://1.2.3.4:5"] {
            assert!(runtime(wrong).unwrap_err().contains("expected"), "{wrong}");
        }
        assert_eq!(
            voters("2").map(|_| ()),
            Err(
                "expected 1, 3, 5, 7 or `auto` (an even number enlarges the quorum without tolerating more failures)"
                    .into()
            )
        );
        assert_eq!(
            (voters("auto"), standbys("0")),
            (Ok(ReplicaCount(None)), Ok(ReplicaCount(Some(0))))
        );
    }
}
