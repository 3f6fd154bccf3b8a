//! nftables transactions: a netlink batch of changes to one table, applied atomically.

use std::fmt::Write as _;

use netlink_bindings::utils::IterableChunks;

use crate::expression::{milliseconds, put_value};
use crate::object::{Chain, Element, Extent, MapsTo, Rule, Set, Table, Target};
use crate::userdata::{self, COMMENT, comment, read_comment};
use crate::wire::{self, Attributes, BATCH_GENERATION, LIST_ELEMENT, element, flag, message};

/// Maximum size of the elements in one message, in bytes. A netlink attribute holds less than 64 KiB.
const ELEMENTS_BYTES_MAX: usize = 32 << 10;

/// The kernel's data type for verdict maps (`NFT_DATA_VERDICT`).
pub(crate) const VERDICT_TYPE: u32 = 0xffff_ff00;

/// Bits per field in the type ID of a concatenation, as `nft` decodes it.
const TYPE_BITS: u32 = 6;

/// Ordered changes to one table. An object must be added before it is referenced.
#[derive(Debug, Clone)]
pub struct Batch {
    table: Table,
    buffer: Vec<u8>,
    /// Sequence number of the next message. The batch's begin message is 0.
    next: u32,
    /// Offset of the latest message in `buffer`.
    latest: usize,
    sets: u32,
}

impl Batch {
    /// Creates an empty batch.
    pub fn new(table: &Table) -> Self {
        Self::open(table, None)
    }

    /// Creates a batch that fails with [`Error::Outdated`](crate::Error::Outdated) if the ruleset has changed since
    /// this [generation](crate::Netlink::generation).
    pub fn since(table: &Table, generation: u32) -> Self {
        Self::open(table, Some(generation))
    }

    fn open(table: &Table, generation: Option<u32>) -> Self {
        let mut buffer = Vec::with_capacity(4096);
        let start = wire::begin(&mut buffer, message::BATCH_BEGIN, 0, 0, 0, 10);
        if let Some(generation) = generation {
            buffer.put_u32(BATCH_GENERATION, generation);
        }
        wire::end(&mut buffer, start);
        Self {
            table: table.clone(),
            buffer,
            next: 1,
            latest: 0,
            sets: 0,
        }
    }

    pub(crate) fn table(&self) -> &Table {
        &self.table
    }

    /// Returns whether the batch has no changes.
    pub fn is_empty(&self) -> bool {
        self.next == 1
    }

    /// Returns the encoded size, in bytes.
    pub fn bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Creates the table, unless it exists.
    pub fn add_table(&mut self) {
        self.message(message::TABLE_NEW, flag::CREATE, |out, table| {
            out.put_text(wire::table::NAME, table);
        });
    }

    /// Creates a table that the kernel deletes when the socket that commits this batch closes.
    pub fn add_owned_table(&mut self) {
        // NFTA_TABLE_FLAGS and NFT_TABLE_F_OWNER
        const FLAGS: u16 = 2;
        const OWNER: u32 = 2;
        self.message(message::TABLE_NEW, flag::CREATE, |out, table| {
            out.put_text(wire::table::NAME, table);
            out.put_u32(FLAGS, OWNER);
        });
    }

    /// Deletes the table and its content. The table must exist.
    pub fn delete_table(&mut self) {
        self.message(message::TABLE_DELETE, 0, |out, table| {
            out.put_text(wire::table::NAME, table);
        });
    }

    /// Creates an empty set or map.
    pub fn add_set(&mut self, set: &Set) {
        self.sets += 1;
        let id = self.sets;
        self.message(message::SET_NEW, flag::CREATE, |out, table| {
            out.put_text(wire::set::TABLE, table);
            out.put_text(wire::set::NAME, &set.name);
            put_set(out, set);
            out.put_u32(wire::set::ID, id);
        });
    }

    /// Deletes a set or map. No rule may reference it.
    pub fn delete_set(&mut self, name: &str) {
        self.message(message::SET_DELETE, 0, |out, table| {
            out.put_text(wire::set::TABLE, table);
            out.put_text(wire::set::NAME, name);
        });
    }

    /// Creates a chain without its rules, which may reference chains that are added later.
    pub fn add_chain(&mut self, chain: &Chain) {
        self.message(message::CHAIN_NEW, flag::CREATE, |out, table| {
            out.put_text(wire::chain::TABLE, table);
            out.put_text(wire::chain::NAME, &chain.name);
            if let Some(base) = &chain.base {
                out.nest(wire::chain::HOOK, |out| {
                    out.put_u32(wire::chain::HOOK_NUMBER, base.hook as u32);
                    out.put(wire::chain::HOOK_PRIORITY, &base.priority.to_be_bytes());
                });
                out.put_text(wire::chain::KIND, base.kind.name());
            }
            if let Some(text) = &chain.comment {
                out.put(wire::chain::USERDATA, &comment(COMMENT, text));
            }
        });
    }

    /// Appends rules to a chain.
    pub fn add_rules<'a>(&mut self, chain: &str, rules: impl IntoIterator<Item = &'a Rule>) {
        for rule in rules {
            self.message(message::RULE_NEW, flag::CREATE | flag::APPEND, |out, table| {
                out.put_text(wire::rule::TABLE, table);
                out.put_text(wire::rule::CHAIN, chain);
                out.nest(wire::rule::EXPRESSIONS, |out| rule.encode(out));
                if let Some(text) = &rule.comment {
                    out.put(wire::rule::USERDATA, &comment(COMMENT, text));
                }
            });
        }
    }

    /// Deletes all rules of a chain.
    pub fn flush_chain(&mut self, name: &str) {
        self.message(message::RULE_DELETE, 0, |out, table| {
            out.put_text(wire::rule::TABLE, table);
            out.put_text(wire::rule::CHAIN, name);
        });
    }

    /// Deletes a chain. It must be empty and unreferenced.
    pub fn delete_chain(&mut self, name: &str) {
        self.message(message::CHAIN_DELETE, 0, |out, table| {
            out.put_text(wire::chain::TABLE, table);
            out.put_text(wire::chain::NAME, name);
        });
    }

    /// Adds elements to a set or map. An existing key with a different value is rejected.
    pub fn add_elements<'a>(&mut self, set: &str, elements: impl IntoIterator<Item = &'a Element>) {
        self.elements(message::ELEMENT_NEW, flag::CREATE, set, elements);
    }

    /// Deletes elements from a set or map, by key. They must exist.
    pub fn delete_elements<'a>(&mut self, set: &str, elements: impl IntoIterator<Item = &'a Element>) {
        self.elements(message::ELEMENT_DELETE, 0, set, elements);
    }

    fn elements<'a>(&mut self, kind: u16, flags: u16, set: &str, elements: impl IntoIterator<Item = &'a Element>) {
        let mut elements = elements.into_iter().peekable();
        let new = kind == message::ELEMENT_NEW;
        while elements.peek().is_some() {
            self.message(kind, flags, |out, table| {
                out.put_text(element::TABLE, table);
                out.put_text(element::SET, set);
                out.nest(element::ELEMENTS, |out| {
                    let start = out.len();
                    while out.len() - start < ELEMENTS_BYTES_MAX {
                        let Some(element) = elements.next() else { break };
                        put_element(out, element, new);
                    }
                });
            });
        }
    }

    fn message(&mut self, kind: u16, flags: u16, fill: impl FnOnce(&mut Vec<u8>, &str)) {
        self.latest = wire::begin(&mut self.buffer, kind, flags, self.next, self.table.family as u8, 0);
        fill(&mut self.buffer, &self.table.name);
        wire::end(&mut self.buffer, self.latest);
        self.next += 1;
    }

    /// Finishes the batch. Returns its bytes and the sequence number that the kernel will acknowledge. Older kernels do
    /// not acknowledge the end message, so the ACK is requested on the last change.
    pub(crate) fn close(mut self) -> (Vec<u8>, u32) {
        let flags = self.latest + 6;
        let asked = u16::from_ne_bytes([self.buffer[flags], self.buffer[flags + 1]]) | flag::ACK;
        self.buffer[flags..flags + 2].copy_from_slice(&asked.to_ne_bytes());
        let end = wire::begin(&mut self.buffer, message::BATCH_END, 0, self.next, 0, 10);
        wire::end(&mut self.buffer, end);
        (self.buffer, self.next - 1)
    }
}

pub(crate) fn put_set(out: &mut Vec<u8>, set: &Set) {
    let concatenated = set.key.len() > 1;
    let mut flags = 0;
    flags |= if set.intervals { 0x4 } else { 0 };
    flags |= if set.intervals && concatenated { 0x80 } else { 0 };
    flags |= if set.value.is_some() { 0x8 } else { 0 };
    flags |= if set.written.is_some() { 0x10 | 0x20 } else { 0 };
    out.put_u32(wire::set::FLAGS, flags);
    let (kind, length) = shape(&set.key);
    out.put_u32(wire::set::KEY_TYPE, kind);
    out.put_u32(wire::set::KEY_LENGTH, length);
    match &set.value {
        None => {}
        Some(MapsTo::Verdict) => out.put_u32(wire::set::DATA_TYPE, VERDICT_TYPE),
        Some(MapsTo::Fields(fields)) => {
            let (kind, length) = shape(fields);
            out.put_u32(wire::set::DATA_TYPE, kind);
            out.put_u32(wire::set::DATA_LENGTH, length);
        }
    }
    if set.written.is_some() || (set.intervals && concatenated) {
        out.nest(wire::set::DESCRIPTION, |out| {
            if let Some(written) = set.written {
                out.put_u32(wire::set::DESCRIPTION_SIZE, written.size);
            }
            if set.intervals && concatenated {
                out.nest(wire::set::DESCRIPTION_FIELDS, |out| {
                    for field in &set.key {
                        let length = field.bytes();
                        out.nest(LIST_ELEMENT, |out| out.put_u32(wire::set::FIELD_LENGTH, length));
                    }
                });
            }
        });
    }
    if let Some(timeout) = set.written.and_then(|written| written.timeout) {
        out.put_u64(wire::set::TIMEOUT, milliseconds(timeout));
    }
    if let Some(data) = userdata::of_set(set) {
        out.put(wire::set::USERDATA, &data);
    }
}

/// Returns the type ID and length of a key or value with these fields.
fn shape(fields: &[crate::Field]) -> (u32, u32) {
    if let [field] = fields {
        return (*field as u32, field.bytes());
    }
    let kind = fields.iter().fold(0, |kind, field| kind << TYPE_BITS | *field as u32);
    let length = fields.iter().map(|field| field.bytes().next_multiple_of(4)).sum();
    (kind, length)
}

fn put_element(out: &mut Vec<u8>, element: &Element, new: bool) {
    out.nest(LIST_ELEMENT, |out| {
        put_value(out, element::KEY, &element.key);
        if let Extent::EachTo(last) = &element.extent {
            put_value(out, element::KEY_END, last);
        }
        if !new {
            return;
        }
        match &element.target {
            None => {}
            Some(Target::Verdict(verdict)) => out.nest(element::DATA, |out| verdict.put(out)),
            Some(Target::Bytes(bytes)) => put_value(out, element::DATA, bytes),
        }
        if let Some(text) = &element.comment {
            out.put(element::USERDATA, &comment(COMMENT, text));
        }
    });
    // An interval over a single field is encoded as two elements: its start and its exclusive end.
    if let Extent::To(last) = &element.extent
        && let Some(over) = following(last)
    {
        out.nest(LIST_ELEMENT, |out| {
            put_value(out, element::KEY, &over);
            out.put_u32(element::FLAGS, element::INTERVAL_END);
        });
    }
}

/// Returns the successor of a key, or `None` for the maximum key.
pub(crate) fn following(key: &[u8]) -> Option<Vec<u8>> {
    let at = key.iter().rposition(|&byte| byte != u8::MAX)?;
    let mut next = key.to_vec();
    next[at] += 1;
    next[at + 1..].fill(0);
    Some(next)
}

/// Describes the object of a batch message, for errors: `chain reject`, `element 0x0a600001 of services-4`.
pub(crate) fn describe(batch: &[u8], sequence: u32, offset: Option<u32>) -> String {
    let Some(refused) = wire::messages(batch).find(|message| message.sequence == sequence) else {
        return "the batch".to_owned();
    };
    let attributes = refused.attributes();
    let text = |kind| wire::read_text(attributes, kind).unwrap_or("?");
    match refused.kind {
        message::TABLE_NEW | message::TABLE_DELETE => format!("table {}", text(wire::table::NAME)),
        message::CHAIN_NEW | message::CHAIN_DELETE => format!("chain {}", text(wire::chain::NAME)),
        message::RULE_NEW => {
            let comment = wire::read_nested(attributes, wire::rule::USERDATA);
            let comment = comment.and_then(|data| read_comment(COMMENT, data));
            let comment = comment.map(|comment| format!(" ({comment})")).unwrap_or_default();
            format!("a rule of chain {}{comment}", text(wire::rule::CHAIN))
        }
        message::RULE_DELETE => format!("the rules of chain {}", text(wire::rule::CHAIN)),
        message::SET_NEW | message::SET_DELETE => format!("set {}", text(wire::set::NAME)),
        message::ELEMENT_NEW | message::ELEMENT_DELETE => {
            let set = text(element::SET);
            let key = wire::read_nested(attributes, element::ELEMENTS).and_then(|list| {
                // `offset` points from the start of the message to the rejected attribute.
                let list_start = list.as_ptr() as usize - refused.payload.as_ptr() as usize + wire::HEADER_BYTES;
                element_at(list, (offset? as usize).checked_sub(list_start)?)
            });
            match key {
                Some(key) => format!("element 0x{key} of {set}"),
                None => format!("elements of {set}"),
            }
        }
        _ => "the batch".to_owned(),
    }
}

/// Returns the hexadecimal key of the element at `offset` in an element list.
fn element_at(list: &[u8], offset: usize) -> Option<String> {
    let mut elements = IterableChunks::new(list);
    let element = loop {
        let (_, element) = elements.next()?;
        if offset < elements.pos {
            break element;
        }
    };
    let key = wire::read_nested(wire::read_nested(element, element::KEY)?, wire::data::VALUE)?;
    Some(key.iter().fold(String::new(), |mut text, byte| {
        // Writing to a `String` cannot fail.
        let _ = write!(text, "{byte:02x}");
        text
    }))
}
