//! The queries that fail because a directive for them cannot be applied.

use hickory_server::proto::rr::{Name, RecordType};

use super::syntax::Directive;
use super::words::{Zones, name};

/// Plugins whose arguments are their zones.
const ZONED: &str = "acl auto dnssec etcd k8s_external k8s_gateway kubernetes secondary";
/// The options of `kubernetes` that hide records.
const HIDING: [&str; 4] = ["namespaces", "namespace_labels", "labels", "noendpoints"];

/// A set of queries that get SERVFAIL.
#[derive(Debug, Clone)]
pub(super) struct Closure {
    zones: Zones,
    /// Empty for all types.
    kinds: Vec<RecordType>,
    /// True if it includes the cluster's own records below a wider zone, such as the root.
    is_total: bool,
}

impl Closure {
    /// Returns the queries for these zones. The cluster's records are among them only if a zone is within its domain.
    pub(crate) fn of_zones(zones: Zones) -> Self {
        Self {
            zones,
            kinds: Vec::new(),
            is_total: false,
        }
    }

    /// Returns the queries whose answers a directive could change, in a block for the zones `block`.
    pub(crate) fn of_directive(directive: &Directive, block: &Zones, domain: &Name) -> Self {
        let words = directive.words();
        let zones_from = |index: usize| {
            let named = Zones::parse(words.get(index..).unwrap_or_default(), block);
            named.unwrap_or_else(|_| block.clone())
        };
        let mut closure = Self::of_zones(match words[0] {
            "template" => zones_from(3),
            "file" | "hosts" => zones_from(2),
            plugin if ZONED.split(' ').any(|known| known == plugin) => zones_from(1),
            _ => block.clone(),
        });
        match words.as_slice() {
            ["acl", ..] => (closure.kinds, closure.is_total) = (acl_kinds(directive).unwrap_or_default(), true),
            ["template", _, text, ..] => closure.kinds.extend(kind(text).filter(|kind| *kind != RecordType::ANY)),
            ["kubernetes", ..] => {
                // Cluster DNS serves its domain and the reverse zones, but maybe with records that an option hides.
                let zones = &mut closure.zones.0;
                zones.retain(|zone| !zone.is_root() && zone != domain && !is_reverse(zone));
                for option in directive.options() {
                    match option.words().as_slice() {
                        ["pods", "verified" | "disabled"] => zones.extend(name(&format!("pod.{}", domain.to_ascii()))),
                        [option, ..] if HIDING.contains(option) => zones.push(domain.clone()),
                        _ => {}
                    }
                }
            }
            _ => {}
        }
        closure
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.zones.0.is_empty()
    }

    /// Returns whether it has a query. `is_own` tells whether the records of the cluster `domain` answer it.
    pub(crate) fn has(&self, name: &Name, kind: RecordType, domain: &Name, is_own: impl Fn() -> bool) -> bool {
        (self.kinds.is_empty() || self.kinds.contains(&kind))
            && self
                .zones
                .find(name)
                .is_some_and(|zone| self.is_total || domain.zone_of(zone) || !is_own())
    }
}

pub(super) fn is_reverse(zone: &Name) -> bool {
    let text = zone.to_ascii();
    text.ends_with("in-addr.arpa.") || text.ends_with("ip6.arpa.")
}

fn kind(text: &str) -> Option<RecordType> {
    text.to_ascii_uppercase().parse().ok()
}

/// Returns the types that the rules of an `acl` restrict, or `None` if that can be any.
fn acl_kinds(directive: &Directive) -> Option<Vec<RecordType>> {
    let mut kinds = Vec::new();
    for rule in directive.options().iter().filter(|rule| rule.words[0] != "allow") {
        let (mut is_type, before) = (false, kinds.len());
        for word in rule.words() {
            match word {
                "type" | "net" => is_type = word == "type",
                _ if is_type => kinds.push(kind(word).filter(|_| word != "*")?),
                _ => {}
            }
        }
        if kinds.len() == before {
            return None;
        }
    }
    Some(kinds)
}
