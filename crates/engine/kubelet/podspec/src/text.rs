//! Go-style formatting for messages copied from upstream.

/// Formats a list like Go's `%v`: `[a b]`.
pub(crate) fn listed<S: AsRef<str>>(items: &[S]) -> String {
    let items: Vec<&str> = items.iter().map(AsRef::as_ref).collect();
    format!("[{}]", items.join(" "))
}
