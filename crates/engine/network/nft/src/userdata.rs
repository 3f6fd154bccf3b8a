//! Comments in the user data of nftables objects, in `nft`'s TLV format: type, length and NUL-terminated text.

/// TLV types of a comment. Sets use a different one from other objects.
pub const COMMENT: u8 = 0;
pub const SET_COMMENT: u8 = 7;

/// Maximum length of a comment, in bytes, without the NUL.
pub const COMMENT_BYTES_MAX: usize = 127;

/// Encodes a comment, truncating it if necessary.
pub fn comment(kind: u8, text: &str) -> Vec<u8> {
    let text = &text[..text.floor_char_boundary(COMMENT_BYTES_MAX)];
    let mut out = Vec::with_capacity(text.len() + 6);
    out.push(kind);
    out.push(text.len() as u8 + 1);
    out.extend_from_slice(text.as_bytes());
    out.push(0);
    out
}

/// Finds the comment in an object's user data.
pub fn read_comment(kind: u8, mut data: &[u8]) -> Option<&str> {
    while let [found, length, rest @ ..] = data {
        let value = rest.get(..usize::from(*length))?;
        if *found == kind {
            return std::str::from_utf8(value.split(|&byte| byte == 0).next()?).ok();
        }
        data = &rest[value.len()..];
    }
    None
}
