//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `supports`")]
pub fn knows(api_version: &str, kind: &str) -> bool {
    crate::supports(api_version, kind)
}
