//! Validation of IP addresses and CIDRs.
//!
//! CIDRs are not parsed by `ipnet`: upstream's legacy fields accept any number of leading zeros, and it does not.

use std::net::IpAddr;

use engenho_features::{Feature, Features};
use ipnet::IpNet;

const NOT_AN_ADDRESS: &str = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
const NOT_A_NETWORK: &str = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";

/// Parses an IP address and allows leading zeros in IPv4 octets, as legacy fields do (upstream `ParseIPSloppy`).
pub fn parse_legacy_ip(text: &str) -> Option<IpAddr> {
    text.parse().ok().or_else(|| without_leading_zeros(text)?.parse().ok())
}

fn without_leading_zeros(text: &str) -> Option<String> {
    let parts: Vec<String> = text
        .split('.')
        .map(|part| part.parse::<u8>().map(|n| n.to_string()))
        .collect::<Result<_, _>>()
        .ok()?;
    let digits = text.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    (parts.len() == 4 && digits).then(|| parts.join("."))
}

/// Returns true for an IPv6 address. As in Go, an IPv4-mapped address counts as IPv4.
pub fn is_ipv6(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V6(six) if six.to_ipv4_mapped().is_none())
}

/// Validates an IP address in a legacy field (upstream `IsValidIPForLegacyField`).
pub fn legacy_ip(text: &str) -> Vec<String> {
    match parse_legacy_ip(text) {
        Some(_) => Vec::new(),
        None => vec![NOT_AN_ADDRESS.to_owned()],
    }
}

/// Validates an IP address that must be in canonical form (upstream `IsValidIP`).
pub fn ip(text: &str) -> Vec<String> {
    require_canonical(text, canonical_ip(text))
}

fn require_canonical(text: &str, canonical: Result<String, &str>) -> Vec<String> {
    match canonical {
        Ok(canonical) if canonical == text => Vec::new(),
        Ok(canonical) => vec![format!("must be in canonical form (\"{canonical}\")")],
        Err(fault) => vec![fault.to_owned()],
    }
}

/// Returns the canonical form of an IP address that all parsers read alike.
fn canonical_ip(text: &str) -> Result<String, &'static str> {
    let Some(address) = parse_legacy_ip(text) else {
        return Err(NOT_AN_ADDRESS);
    };
    let Ok(strict) = text.parse::<IpAddr>() else {
        return Err("must not have leading 0s");
    };
    if matches!(strict, IpAddr::V6(six) if six.to_ipv4_mapped().is_some()) {
        return Err("must not be an IPv4-mapped IPv6 address");
    }
    Ok(address.to_string())
}

/// Parses a CIDR with optional leading zeros. Returns the unmasked address and the prefix length.
pub fn parse_legacy_cidr(text: &str) -> Option<(IpAddr, u8)> {
    let (address, length) = text.split_once('/')?;
    let address = parse_legacy_ip(address)?;
    let bits = if address.is_ipv4() { 32 } else { 128 };
    if length.is_empty() || !length.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let length: u8 = length.parse().ok()?;
    (length <= bits).then_some((address, length))
}

/// Returns the network address: `address` with all bits after the prefix cleared.
pub fn masked(address: IpAddr, length: u8) -> IpAddr {
    IpNet::new(address, length).map_or(address, |net| net.network())
}

/// Validates a CIDR in a legacy field (upstream `IsValidCIDRForLegacyField`).
pub fn legacy_cidr(text: &str) -> Vec<String> {
    match parse_legacy_cidr(text) {
        Some(_) => Vec::new(),
        None => vec![NOT_A_NETWORK.to_owned()],
    }
}

/// Validates a CIDR that must be in canonical form (upstream `IsValidCIDR`).
pub fn cidr(text: &str) -> Vec<String> {
    require_canonical(text, canonical_cidr(text))
}

/// Returns the canonical form of a CIDR that all parsers read alike.
fn canonical_cidr(text: &str) -> Result<String, &'static str> {
    let Some((address, length)) = parse_legacy_cidr(text) else {
        return Err(NOT_A_NETWORK);
    };
    let (written, digits) = text.split_once('/').unwrap_or((text, ""));
    if written.parse::<IpAddr>().is_err() || (digits.len() > 1 && digits.starts_with('0')) {
        return Err("must not have leading 0s in IP or prefix length");
    }
    if matches!(address, IpAddr::V6(six) if six.to_ipv4_mapped().is_some()) {
        return Err("must not have an IPv4-mapped IPv6 address");
    }
    if masked(address, length) != address {
        return Err("must not have bits set beyond the prefix length");
    }
    Ok(format!("{address}/{length}"))
}

/// Validates an IP address that all parsers must read alike, although it need not be canonical.
pub(crate) fn strict_ip(text: &str) -> Vec<String> {
    Vec::from_iter(canonical_ip(text).err().map(str::to_owned))
}

fn strict_cidr(text: &str) -> Vec<String> {
    Vec::from_iter(canonical_cidr(text).err().map(str::to_owned))
}

/// Returns the check for an IP address in a legacy field. A stored value is exempt from strict validation.
pub(crate) fn ip_check(is_stored: bool, features: Features) -> fn(&str) -> Vec<String> {
    if !is_stored && features.enabled(Feature::StrictIPCIDRValidation) {
        strict_ip
    } else {
        legacy_ip
    }
}

/// Returns the check for a CIDR in a legacy field. A stored value is exempt from strict validation.
pub(crate) fn cidr_check(is_stored: bool, features: Features) -> fn(&str) -> Vec<String> {
    if !is_stored && features.enabled(Feature::StrictIPCIDRValidation) {
        strict_cidr
    } else {
        legacy_cidr
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strict_checks_reject_forms_that_legacy_checks_allow() {
        assert!(legacy_ip("010.1.2.3").is_empty() && ip("fd00::1").is_empty() && cidr("10.0.0.0/8").is_empty());
        assert_eq!(ip("010.1.2.3"), ["must not have leading 0s"]);
        assert_eq!(ip("FD00::1"), ["must be in canonical form (\"fd00::1\")"]);
        assert_eq!(ip("1.2.3"), [NOT_AN_ADDRESS]);
        assert_eq!(cidr("10.0.0.1/8"), ["must not have bits set beyond the prefix length"]);
        assert_eq!(cidr("10.0.0.0/33"), [NOT_A_NETWORK]);
        assert!(legacy_cidr("10.0.0.1/8").is_empty());
        assert_eq!(masked("10.1.2.3".parse().unwrap(), 0).to_string(), "0.0.0.0");
    }
}
