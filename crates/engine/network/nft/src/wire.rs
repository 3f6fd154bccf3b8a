//! Netlink constants of nftables and conntrack, and the encoding of messages and attributes.
//!
//! The constants are from `linux/netfilter/{nfnetlink,nf_tables,nfnetlink_conntrack}.h`, part of the kernel's stable
//! ABI. Numbers are big-endian, except in the message header, which is in host byte order.

use netlink_bindings::utils::{finalize_nested_header, push_header, push_nested_header};

/// Sizes of `nlmsghdr` and of the `nfgenmsg` that follows it, in bytes.
pub(crate) const HEADER_BYTES: usize = 16;
pub(crate) const NETFILTER_HEADER_BYTES: usize = 4;

/// Message types: one byte for the subsystem, one for the operation.
pub(crate) mod message {
    pub(crate) const ERROR: u16 = 2;
    pub(crate) const DONE: u16 = 3;
    pub(crate) const BATCH_BEGIN: u16 = 16;
    pub(crate) const BATCH_END: u16 = 17;

    pub(crate) const FLOW_NEW: u16 = 0x100;
    pub(crate) const FLOW_GET: u16 = 0x101;
    pub(crate) const FLOW_DELETE: u16 = 0x102;

    pub(crate) const TABLE_NEW: u16 = 0xa00;
    pub(crate) const TABLE_DELETE: u16 = 0xa02;
    pub(crate) const CHAIN_NEW: u16 = 0xa03;
    pub(crate) const CHAIN_GET: u16 = 0xa04;
    pub(crate) const CHAIN_DELETE: u16 = 0xa05;
    pub(crate) const RULE_NEW: u16 = 0xa06;
    pub(crate) const RULE_GET: u16 = 0xa07;
    pub(crate) const RULE_DELETE: u16 = 0xa08;
    pub(crate) const SET_NEW: u16 = 0xa09;
    pub(crate) const SET_GET: u16 = 0xa0a;
    pub(crate) const SET_DELETE: u16 = 0xa0b;
    pub(crate) const ELEMENT_NEW: u16 = 0xa0c;
    pub(crate) const ELEMENT_GET: u16 = 0xa0d;
    pub(crate) const ELEMENT_DELETE: u16 = 0xa0e;
    pub(crate) const GENERATION_NEW: u16 = 0xa0f;
    pub(crate) const GENERATION_GET: u16 = 0xa10;
}

/// Message flags (`NLM_F_*`).
pub(crate) mod flag {
    pub(crate) const REQUEST: u16 = 0x1;
    pub(crate) const ACK: u16 = 0x4;
    /// In responses: a concurrent change interrupted the dump.
    pub(crate) const DUMP_INTERRUPTED: u16 = 0x10;
    /// In responses: extended ACK attributes follow.
    pub(crate) const ACK_ATTRIBUTES: u16 = 0x200;
    pub(crate) const DUMP: u16 = 0x300;
    pub(crate) const CREATE: u16 = 0x400;
    pub(crate) const APPEND: u16 = 0x800;
}

/// Extended ACK attributes (`NLMSGERR_ATTR_*`).
pub(crate) mod refusal {
    pub(crate) const MESSAGE: u16 = 1;
    pub(crate) const OFFSET: u16 = 2;
}

/// `NFNL_BATCH_GENID`.
pub(crate) const BATCH_GENERATION: u16 = 1;
/// `NFTA_GEN_ID`.
pub(crate) const GENERATION_ID: u16 = 1;
/// `NFTA_LIST_ELEM`.
pub(crate) const LIST_ELEMENT: u16 = 1;

/// `NFTA_TABLE_*`.
pub(crate) mod table {
    pub(crate) const NAME: u16 = 1;
}

/// `NFTA_CHAIN_*`, `NFTA_HOOK_*`.
pub(crate) mod chain {
    pub(crate) const TABLE: u16 = 1;
    pub(crate) const NAME: u16 = 3;
    pub(crate) const HOOK: u16 = 4;
    pub(crate) const KIND: u16 = 7;
    pub(crate) const USERDATA: u16 = 12;
    pub(crate) const HOOK_NUMBER: u16 = 1;
    pub(crate) const HOOK_PRIORITY: u16 = 2;
}

/// `NFTA_RULE_*`.
pub(crate) mod rule {
    pub(crate) const TABLE: u16 = 1;
    pub(crate) const CHAIN: u16 = 2;
    pub(crate) const EXPRESSIONS: u16 = 4;
    pub(crate) const USERDATA: u16 = 7;
}

/// `NFTA_SET_*`, `NFTA_SET_DESC_*`, `NFTA_SET_FIELD_*`.
pub(crate) mod set {
    pub(crate) const TABLE: u16 = 1;
    pub(crate) const NAME: u16 = 2;
    pub(crate) const FLAGS: u16 = 3;
    pub(crate) const KEY_TYPE: u16 = 4;
    pub(crate) const KEY_LENGTH: u16 = 5;
    pub(crate) const DATA_TYPE: u16 = 6;
    pub(crate) const DATA_LENGTH: u16 = 7;
    pub(crate) const DESCRIPTION: u16 = 9;
    pub(crate) const ID: u16 = 10;
    pub(crate) const TIMEOUT: u16 = 11;
    pub(crate) const USERDATA: u16 = 13;
    pub(crate) const DESCRIPTION_SIZE: u16 = 1;
    pub(crate) const DESCRIPTION_FIELDS: u16 = 2;
    pub(crate) const FIELD_LENGTH: u16 = 1;
}

/// `NFTA_SET_ELEM_LIST_*`, `NFTA_SET_ELEM_*`.
pub(crate) mod element {
    pub(crate) const TABLE: u16 = 1;
    pub(crate) const SET: u16 = 2;
    pub(crate) const ELEMENTS: u16 = 3;
    pub(crate) const KEY: u16 = 1;
    pub(crate) const DATA: u16 = 2;
    pub(crate) const FLAGS: u16 = 3;
    pub(crate) const USERDATA: u16 = 6;
    pub(crate) const KEY_END: u16 = 10;
    pub(crate) const INTERVAL_END: u32 = 1;
}

/// `NFTA_DATA_*`, `NFTA_VERDICT_*`.
pub(crate) mod data {
    pub(crate) const VALUE: u16 = 1;
    pub(crate) const VERDICT: u16 = 2;
    pub(crate) const VERDICT_CODE: u16 = 1;
    pub(crate) const VERDICT_CHAIN: u16 = 2;
}

/// `CTA_*`.
pub(crate) mod flow {
    pub(crate) const ORIGINAL: u16 = 1;
    pub(crate) const REPLY: u16 = 2;
    pub(crate) const STATUS: u16 = 3;
    pub(crate) const STATUS_MASK: u16 = 26;
    /// `IPS_SEEN_REPLY`
    pub(crate) const SEEN_REPLY: u32 = 1 << 1;
    pub(crate) const PROTOCOL_INFO: u16 = 4;
    pub(crate) const SOURCE_NAT: u16 = 6;
    pub(crate) const TIMEOUT: u16 = 7;
    pub(crate) const MARK: u16 = 8;
    pub(crate) const DESTINATION_NAT: u16 = 13;
    pub(crate) const NAT_ADDRESS_V4: u16 = 1;
    pub(crate) const NAT_PORTS: u16 = 3;
    pub(crate) const NAT_ADDRESS_V6: u16 = 4;
    pub(crate) const NAT_PORT: u16 = 1;
    pub(crate) const INFO_TCP: u16 = 1;
    pub(crate) const TCP_STATE: u16 = 1;
    /// `TCP_CONNTRACK_ESTABLISHED`
    pub(crate) const TCP_ESTABLISHED: u8 = 3;
    pub(crate) const TCP_FLAGS: [u16; 2] = [4, 5];
    /// `IP_CT_TCP_FLAG_BE_LIBERAL`
    pub(crate) const TCP_LIBERAL: u8 = 0x08;
    pub(crate) const ID: u16 = 12;
    pub(crate) const ZONE: u16 = 18;
    pub(crate) const FILTER: u16 = 25;
    pub(crate) const FILTER_ORIGINAL: u16 = 1;
    /// Filter flag that compares the tuple's protocol.
    pub(crate) const FILTER_PROTOCOL: u32 = 1 << 3;
    pub(crate) const TUPLE_ADDRESSES: u16 = 1;
    pub(crate) const TUPLE_PROTOCOL: u16 = 2;
    pub(crate) const SOURCE_V4: u16 = 1;
    pub(crate) const DESTINATION_V4: u16 = 2;
    pub(crate) const SOURCE_V6: u16 = 3;
    pub(crate) const DESTINATION_V6: u16 = 4;
    pub(crate) const PROTOCOL_NUMBER: u16 = 1;
    pub(crate) const SOURCE_PORT: u16 = 2;
    pub(crate) const DESTINATION_PORT: u16 = 3;
}

/// Appends netlink attributes to a message.
pub(crate) trait Attributes {
    /// Appends an attribute of at most 65,531 bytes.
    fn put(&mut self, kind: u16, value: &[u8]);
    /// Appends a nested attribute whose content `fill` writes.
    fn nest(&mut self, kind: u16, fill: impl FnOnce(&mut Self));

    fn put_u32(&mut self, kind: u16, value: u32) {
        self.put(kind, &value.to_be_bytes());
    }

    fn put_u64(&mut self, kind: u16, value: u64) {
        self.put(kind, &value.to_be_bytes());
    }

    /// Appends a NUL-terminated string.
    fn put_text(&mut self, kind: u16, value: &str);
}

impl Attributes for Vec<u8> {
    fn put(&mut self, kind: u16, value: &[u8]) {
        push_header(self, kind, u16::try_from(value.len()).unwrap_or(u16::MAX - 4));
        self.extend_from_slice(value);
    }

    fn nest(&mut self, kind: u16, fill: impl FnOnce(&mut Self)) {
        let start = push_nested_header(self, kind);
        fill(self);
        finalize_nested_header(self, start);
    }

    fn put_text(&mut self, kind: u16, value: &str) {
        push_header(self, kind, u16::try_from(value.len() + 1).unwrap_or(u16::MAX - 4));
        self.extend_from_slice(value.as_bytes());
        self.push(0);
    }
}

/// Starts a netfilter message. Returns its offset, for [`end`].
pub(crate) fn begin(buffer: &mut Vec<u8>, kind: u16, flags: u16, sequence: u32, family: u8, resource: u16) -> usize {
    netlink_bindings::utils::align(buffer);
    let start = buffer.len();
    buffer.extend_from_slice(&0_u32.to_ne_bytes());
    buffer.extend_from_slice(&kind.to_ne_bytes());
    buffer.extend_from_slice(&(flags | flag::REQUEST).to_ne_bytes());
    buffer.extend_from_slice(&sequence.to_ne_bytes());
    buffer.extend_from_slice(&0_u32.to_ne_bytes());
    buffer.extend_from_slice(&[family, 0]);
    buffer.extend_from_slice(&resource.to_be_bytes());
    start
}

/// Finishes the message at `start` by writing its length.
pub(crate) fn end(buffer: &mut Vec<u8>, start: usize) {
    netlink_bindings::utils::align(buffer);
    let length = u32::try_from(buffer.len() - start).unwrap_or(u32::MAX);
    buffer[start..start + 4].copy_from_slice(&length.to_ne_bytes());
}

/// A parsed message of a response, or of one of our batches.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Received<'a> {
    pub kind: u16,
    pub flags: u16,
    pub sequence: u32,
    /// The bytes after the message header.
    pub payload: &'a [u8],
}

impl<'a> Received<'a> {
    /// Returns the attributes of a netfilter message.
    pub(crate) fn attributes(&self) -> &'a [u8] {
        self.payload.get(NETFILTER_HEADER_BYTES..).unwrap_or_default()
    }
}

/// Iterates over the messages in a buffer, stopping at a truncated one.
pub(crate) fn messages(mut buffer: &[u8]) -> impl Iterator<Item = Received<'_>> {
    std::iter::from_fn(move || {
        let length = number(buffer)? as usize;
        let message = buffer.get(..length).filter(|message| message.len() >= HEADER_BYTES)?;
        buffer = buffer.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(Received {
            kind: u16::from_ne_bytes([message[4], message[5]]),
            flags: u16::from_ne_bytes([message[6], message[7]]),
            sequence: number(&message[8..])?,
            payload: &message[HEADER_BYTES..],
        })
    })
}

/// Reads the first four bytes as a number in host byte order.
pub(crate) fn number(bytes: &[u8]) -> Option<u32> {
    Some(u32::from_ne_bytes(bytes.get(..4)?.try_into().ok()?))
}

/// Reads a big-endian 32-bit attribute.
pub(crate) fn read_u32(attributes: &[u8], kind: u16) -> Option<u32> {
    let value = netlink_bindings::utils::find_attr(attributes, kind)?;
    Some(u32::from_be_bytes(value.get(..4)?.try_into().ok()?))
}

/// Reads a NUL-terminated string attribute.
pub(crate) fn read_text(attributes: &[u8], kind: u16) -> Option<&str> {
    let value = netlink_bindings::utils::find_attr(attributes, kind)?;
    let value = value.split(|&byte| byte == 0).next()?;
    std::str::from_utf8(value).ok()
}

/// Returns the content of a nested attribute.
pub(crate) fn read_nested(attributes: &[u8], kind: u16) -> Option<&[u8]> {
    netlink_bindings::utils::find_attr(attributes, kind)
}
