//! Arguments that several plugins share: names, zones and regular expressions.

use std::net::IpAddr;

use hickory_server::proto::rr::Name;
use regex::bytes::{Regex, RegexBuilder};

/// Maximum size of a compiled expression, and of its cache, in bytes.
const REGEX_BYTES_MAX: usize = 256 << 10;

/// Parses a name as fully qualified.
pub(crate) fn name(text: &str) -> Result<Name, String> {
    let mut name = Name::from_ascii(text.trim()).map_err(|_| format!("{text:?} is not a DNS name"))?;
    name.set_fqdn(true);
    Ok(name)
}

/// Returns the form that rules match: in lower case, with the final dot.
pub(super) fn normalised(text: &str) -> String {
    format!("{}.", text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase())
}

/// Parses a zone, which is a name or the reverse zones of a CIDR.
fn zone(text: &str) -> Result<Vec<Name>, String> {
    let text = text.strip_prefix("dns://").unwrap_or(text);
    let text = text.strip_suffix(":53").unwrap_or(text);
    let range = text.split_once('/');
    let range = range.and_then(|(ip, bits)| Some((ip.parse::<IpAddr>().ok()?, bits.parse::<u32>().ok()?)));
    let (first, bits, width, label_bits) = match range {
        Some((IpAddr::V4(ip), bits @ 1..=32)) => (u128::from(ip.to_bits()), bits, 32, 8),
        Some((IpAddr::V6(ip), bits @ 1..=128)) => (ip.to_bits(), bits, 128, 4),
        _ if text.contains(':') => return Err(format!("{text} is not plain DNS on port 53")),
        _ => return Ok(vec![name(text)?]),
    };
    let labels = bits.div_ceil(label_bits);
    let reverse = |index: u128| {
        let address = ((first >> (width - bits)) << (width - bits)) + (index << (width - labels * label_bits));
        let address = match width {
            32 => IpAddr::from((address as u32).to_be_bytes()),
            _ => IpAddr::from(address.to_be_bytes()),
        };
        Name::from(address).trim_to(labels as usize + 2)
    };
    Ok((0..1 << (labels * label_bits - bits)).map(reverse).collect())
}

/// A list of zones.
#[derive(Debug, Clone, Default)]
pub(crate) struct Zones(pub Vec<Name>);

impl Zones {
    pub(crate) fn everything() -> Self {
        Self(vec![Name::root()])
    }

    /// Parses the zones in `words`. Without any, returns `default`.
    pub(super) fn parse(words: &[&str], default: &Self) -> Result<Self, String> {
        let texts = words.iter().flat_map(|word| word.split_terminator(','));
        let zones = texts.map(zone).collect::<Result<Vec<_>, _>>()?.concat();
        Ok(if zones.is_empty() { default.clone() } else { Self(zones) })
    }

    /// Returns the longest zone that has `name`.
    pub(crate) fn find(&self, name: &Name) -> Option<&Name> {
        let zones = self.0.iter().filter(|zone| zone.zone_of(name));
        zones.max_by_key(|zone| zone.num_labels())
    }

    pub(crate) fn has(&self, name: &Name) -> bool {
        self.find(name).is_some()
    }
}

/// Compiles an expression with ASCII classes, as Go does.
pub(super) fn regex(text: &str) -> Result<Regex, String> {
    RegexBuilder::new(text)
        .unicode(false)
        .size_limit(REGEX_BYTES_MAX)
        .dfa_size_limit(REGEX_BYTES_MAX)
        .build()
        .map_err(|_| format!("{text} is not a regular expression, or is too large"))
}

/// Returns the error for an option in a plugin's block.
pub(super) fn unsupported(words: &[&str]) -> String {
    format!("`{}` is not supported", words.join(" "))
}
