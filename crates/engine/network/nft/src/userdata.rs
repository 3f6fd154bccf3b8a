//! User data of nftables objects, in `nft`'s TLV format: comments, and the `typeof` declarations of maps.

use crate::{Field, MapsTo, Set};

/// TLV types of a comment. Sets use a different one from other objects.
pub(crate) const COMMENT: u8 = 0;
pub(crate) const SET_COMMENT: u8 = 7;

/// Maximum length of a comment, in bytes, without the NUL.
pub(crate) const COMMENT_BYTES_MAX: usize = 127;

/// TLV type of a key's byte order, and its value for the host's.
const KEY_BYTE_ORDER: u8 = 0;
const HOST_ENDIAN: u32 = 1;

/// TLV types of the expressions that declare a map's key and value.
const KEY_TYPEOF: u8 = 3;
const DATA_TYPEOF: u8 = 4;
/// Maximum number of fields that `nft` reads from such an expression.
const TYPEOF_FIELDS_MAX: usize = 4;

/// `nft`'s IDs of expression types.
const PAYLOAD: u32 = 7;
const META: u32 = 9;
const CONCATENATION: u32 = 13;
const NUMGEN: u32 = 23;

/// Encodes the user data of a set: its comment, or else a description of its key. Both might exceed the kernel's 256 bytes.
///
/// The result of `numgen` has no named data type, so `nft -f` accepts it as part of a key only with a `typeof`. The kernel
/// keeps [`Field::Number`] as the type, for versions of `nft` that ignore the declaration.
pub(crate) fn of_set(set: &Set) -> Option<Vec<u8>> {
    match (&set.comment, &set.value) {
        (Some(text), _) => Some(comment(SET_COMMENT, text)),
        (None, Some(MapsTo::Fields(value))) if set.key.contains(&Field::Number) => {
            Some([type_of(KEY_TYPEOF, &set.key)?, type_of(DATA_TYPEOF, value)?].concat())
        }
        _ if matches!(set.key[..], [Field::Interface | Field::Number]) => {
            Some(entry(KEY_BYTE_ORDER, &HOST_ENDIAN.to_ne_bytes()))
        }
        _ => None,
    }
}

/// Encodes a concatenation of expressions with the types of these fields.
fn type_of(kind: u8, fields: &[Field]) -> Option<Vec<u8>> {
    if !(2..=TYPEOF_FIELDS_MAX).contains(&fields.len()) {
        return None;
    }
    let parts = fields.iter().map(|field| {
        let (id, arguments): (u32, &[u32]) = match field {
            Field::V4 => (PAYLOAD, &[12, 12]),     // ip daddr
            Field::V6 => (PAYLOAD, &[13, 9]),      // ip6 daddr
            Field::Port => (PAYLOAD, &[11, 2]),    // th dport
            Field::Protocol => (META, &[16]),      // meta l4proto
            Field::Interface => (META, &[4]),      // iif
            Field::Number => (NUMGEN, &[1, 1, 0]), // numgen random mod 1
        };
        expression(id, arguments.iter().map(|argument| argument.to_ne_bytes().to_vec()))
    });
    Some(entry(kind, &expression(CONCATENATION, parts)))
}

/// Encodes an expression's type and its arguments, whose TLV types count from 0.
fn expression(id: u32, arguments: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let arguments = (0..).zip(arguments).flat_map(|(kind, value)| entry(kind, &value));
    [entry(0, &id.to_ne_bytes()), entry(1, &Vec::from_iter(arguments))].concat()
}

fn entry(kind: u8, value: &[u8]) -> Vec<u8> {
    [&[kind, value.len() as u8], value].concat()
}

/// Encodes a comment, truncating it if necessary.
pub(crate) fn comment(kind: u8, text: &str) -> Vec<u8> {
    let text = &text[..text.floor_char_boundary(COMMENT_BYTES_MAX)];
    let mut out = Vec::with_capacity(text.len() + 6);
    out.push(kind);
    out.push(text.len() as u8 + 1);
    out.extend_from_slice(text.as_bytes());
    out.push(0);
    out
}

/// Finds the comment in an object's user data.
pub(crate) fn read_comment(kind: u8, mut data: &[u8]) -> Option<&str> {
    while let [found, length, rest @ ..] = data {
        let value = rest.get(..usize::from(*length))?;
        if *found == kind {
            return std::str::from_utf8(value.split(|&byte| byte == 0).next()?).ok();
        }
        data = &rest[value.len()..];
    }
    None
}
