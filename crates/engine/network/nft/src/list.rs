//! Listing of an nftables table's chains, sets and elements, for comparison with the desired state.

use netlink_bindings::utils::{IterableChunks, find_attr};

use crate::expression::{Name, Verdict};
use crate::object::{Chain, Element, Extent, Table, Target};
use crate::userdata::{COMMENT, SET_COMMENT, read_comment};
use crate::wire::{self, Attributes, element, flag, message};
use crate::{Error, Netlink, Set};

/// A chain in the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedChain {
    pub name: Name,
    pub comment: Option<String>,
    /// Number of rules.
    pub rules: usize,
}

impl ListedChain {
    /// Returns whether this chain was created from `chain`, which must be [stamped](Chain::stamped).
    pub fn is_like(&self, chain: &Chain) -> bool {
        self.name == chain.name && self.comment == chain.comment && self.rules == chain.rules.len()
    }
}

/// A set or map in the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedSet {
    pub name: Name,
    pub comment: Option<String>,
    shape: [Option<u32>; 5],
}

impl ListedSet {
    /// Returns whether this set was created from `set`, ignoring elements, comment and limits.
    pub fn is_like(&self, set: &Set) -> bool {
        let mut made = Vec::new();
        crate::batch::put_set(&mut made, set);
        self.name == set.name && self.shape == shape(&made)
    }
}

/// Returns a set's flags, types and lengths.
fn shape(attributes: &[u8]) -> [Option<u32>; 5] {
    use wire::set::{DATA_LENGTH, DATA_TYPE, FLAGS, KEY_LENGTH, KEY_TYPE};
    let mut shape = [FLAGS, KEY_TYPE, KEY_LENGTH, DATA_TYPE, DATA_LENGTH].map(|kind| wire::read_u32(attributes, kind));
    // The kernel omits the flags attribute if it is zero.
    shape[0] = shape[0].filter(|flags| *flags != 0);
    // The kernel reports a data length for verdict maps, although none was specified.
    if shape[3].is_some_and(|kind| kind == crate::batch::VERDICT_TYPE) {
        shape[4] = None;
    }
    shape
}

impl Netlink {
    /// Lists the chains of a table. Empty if the table does not exist.
    pub fn chains(&mut self, table: &Table) -> Result<Vec<ListedChain>, Error> {
        let request = request(table, message::CHAIN_GET, |_| {});
        let mut chains = self.list("list nftables chains", &request, |found, answer| {
            let attributes = answer.attributes();
            // The kernel dumps the chains of all tables.
            if wire::read_text(attributes, wire::chain::TABLE) != Some(&table.name) {
                return;
            }
            if let Some(name) = wire::read_text(attributes, wire::chain::NAME) {
                found.push(ListedChain {
                    name: name.into(),
                    comment: comment(attributes, wire::chain::USERDATA, COMMENT),
                    rules: 0,
                });
            }
        })?;
        if chains.is_empty() {
            return Ok(chains);
        }
        chains.sort_by(|one, other| one.name.cmp(&other.name));
        for name in self.rules(table)? {
            if let Ok(at) = chains.binary_search_by(|chain| chain.name.as_ref().cmp(&name)) {
                chains[at].rules += 1;
            }
        }
        Ok(chains)
    }

    /// Returns the chain name of each rule in a table.
    fn rules(&mut self, table: &Table) -> Result<Vec<String>, Error> {
        let request = request(table, message::RULE_GET, |out| {
            out.put_text(wire::rule::TABLE, &table.name);
        });
        let rules = self.list("list nftables rules", &request, |found, answer| {
            found.extend(wire::read_text(answer.attributes(), wire::rule::CHAIN).map(str::to_owned));
        });
        or_none(rules)
    }

    /// Lists the sets and maps of a table, without their elements. Empty if the table does not exist.
    pub fn sets(&mut self, table: &Table) -> Result<Vec<ListedSet>, Error> {
        let request = request(table, message::SET_GET, |out| {
            out.put_text(wire::set::TABLE, &table.name);
        });
        let sets = self.list("list nftables sets", &request, |found, answer| {
            let attributes = answer.attributes();
            if let Some(name) = wire::read_text(attributes, wire::set::NAME) {
                found.push(ListedSet {
                    name: name.into(),
                    comment: comment(attributes, wire::set::USERDATA, SET_COMMENT),
                    shape: shape(attributes),
                });
            }
        });
        or_none(sets)
    }

    /// Lists the elements of a set or map. Empty if it does not exist.
    pub fn elements(&mut self, table: &Table, set: &str) -> Result<Vec<Element>, Error> {
        let request = request(table, message::ELEMENT_GET, |out| {
            out.put_text(element::TABLE, &table.name);
            out.put_text(element::SET, set);
        });
        let listed = self.list("list nftables set elements", &request, |found, answer| {
            let list = find_attr(answer.attributes(), element::ELEMENTS).unwrap_or_default();
            found.extend(IterableChunks::new(list).filter_map(|(_, element)| read_element(element)));
        });
        let listed = or_none(listed)?;
        Ok(join_ranges(listed))
    }
}

fn request(table: &Table, kind: u16, fill: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut request = Vec::new();
    let start = wire::begin(&mut request, kind, flag::DUMP, 1, table.family as u8, 0);
    fill(&mut request);
    wire::end(&mut request, start);
    request
}

/// Turns `ENOENT` into an empty list.
fn or_none<T>(listed: Result<Vec<T>, Error>) -> Result<Vec<T>, Error> {
    match listed {
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        listed => listed,
    }
}

fn comment(attributes: &[u8], userdata: u16, kind: u8) -> Option<String> {
    read_comment(kind, find_attr(attributes, userdata)?).map(str::to_owned)
}

/// Parses an element, and whether it is the end marker of an interval.
fn read_element(attributes: &[u8]) -> Option<(Element, bool)> {
    let value = |kind| find_attr(find_attr(attributes, kind)?, wire::data::VALUE);
    let mut found = Element::new(value(element::KEY)?);
    if let Some(last) = value(element::KEY_END) {
        found.extent = Extent::EachTo(last.into());
    }
    if let Some(data) = find_attr(attributes, element::DATA) {
        let verdict = find_attr(data, wire::data::VERDICT).and_then(Verdict::read);
        let bytes = || find_attr(data, wire::data::VALUE).map(|bytes| Target::Bytes(bytes.into()));
        found.target = verdict.map(Target::Verdict).or_else(bytes);
    }
    found.comment = comment(attributes, element::USERDATA, COMMENT).map(Into::into);
    let flags = wire::read_u32(attributes, element::FLAGS).unwrap_or_default();
    Some((found, flags & element::INTERVAL_END != 0))
}

/// Merges the start and end markers of single-field intervals into one element each.
fn join_ranges(mut listed: Vec<(Element, bool)>) -> Vec<Element> {
    if listed.iter().all(|(_, over)| !over) {
        return listed.into_iter().map(|(element, _)| element).collect();
    }
    // For adjacent intervals, the end marker sorts before the next start.
    listed.sort_by(|(one, one_over), (other, other_over)| (&one.key, !one_over).cmp(&(&other.key, !other_over)));
    let mut joined: Vec<Element> = Vec::with_capacity(listed.len() / 2 + 1);
    for (element, over) in listed {
        if !over {
            let highest = vec![u8::MAX; element.key.len()];
            joined.push(Element {
                extent: Extent::To(highest.into()),
                ..element
            });
        } else if let Some(open) = joined.last_mut() {
            open.extent = Extent::To(preceding(&element.key).into());
        }
    }
    joined
}

/// Returns the predecessor of a key, which must not be the minimum key.
pub(crate) fn preceding(key: &[u8]) -> Vec<u8> {
    let mut before = key.to_vec();
    for byte in before.iter_mut().rev() {
        *byte = byte.wrapping_sub(1);
        if *byte != u8::MAX {
            break;
        }
    }
    before
}
