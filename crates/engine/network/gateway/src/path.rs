//! Normalisation of paths.
//!
//! Routes match the normalised path, so that `/a/../admin`, `//admin` and `/%61dmin` cannot evade the rules of `/admin`.

use std::borrow::Cow;

/// Decodes escaped unreserved characters, merges slashes and resolves dot segments.
pub(crate) fn normalize(path: &str) -> Cow<'_, str> {
    let is_odd = |pair: &[u8]| matches!(pair, [b'%', _] | [b'/', b'/' | b'.']);
    if !path.as_bytes().windows(2).any(is_odd) {
        return Cow::Borrowed(path);
    }
    let decoded = decode_unreserved(path);
    let mut segments = Vec::new();
    for segment in decoded.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            name => segments.push(name),
        }
    }
    if matches!(decoded.rsplit('/').next(), Some("" | "." | "..")) {
        segments.push("");
    }
    Cow::Owned(format!("/{}", segments.join("/")))
}

/// Returns whether a path has a `.` or `..` segment. Backends disagree on those, so they get the normalised path.
pub(crate) fn has_dot_segments(path: &str) -> bool {
    decode_unreserved(path)
        .split('/')
        .any(|segment| matches!(segment, "." | ".."))
}

/// Returns whether a path has a `..` that only some backends see, such as in `/..%2Fadmin`, `/..\admin` or `/..;/admin`.
/// No route can be chosen safely for it.
pub(crate) fn has_hidden_parent(normalized: &str) -> bool {
    if !normalized.contains("..") {
        return false;
    }
    let separated = normalized.replace("%2F", "/").replace("%5C", "/");
    separated
        .split(['/', '\\'])
        .any(|segment| segment.split(';').next() == Some(".."))
}

/// Returns the path as a backend reads it that decodes `%2F`, takes `\` for `/` or strips `;` parameters, if that
/// differs.
pub(crate) fn lenient_form(normalized: &str) -> Option<String> {
    if !normalized.contains(['%', '\\', ';']) {
        return None;
    }
    let separated = normalized.replace("%2F", "/").replace("%5C", "/");
    let segments = separated
        .split(['/', '\\'])
        .filter_map(|segment| segment.split(';').next());
    let lenient = normalize(&Vec::from_iter(segments).join("/")).into_owned();
    (lenient != normalized).then_some(lenient)
}

fn decode_unreserved(path: &str) -> String {
    let mut parts = path.split('%');
    let mut decoded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let digits = part
            .get(..2)
            .filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
        match digits.and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => decoded.push(byte.into()),
            Some(byte) => decoded.push_str(&format!("%{byte:02X}")),
            // Escaped, so that it cannot form an escape with the characters after it.
            None => decoded.push_str("%25"),
        }
        decoded.push_str(&part[digits.map_or(0, str::len)..]);
    }
    decoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_normalised() {
        for (path, expected) in [
            ("/a/b", "/a/b"),
            ("//a///b/", "/a/b/"),
            ("/a/./b/../c", "/a/c"),
            ("/../..", "/"),
            ("/a/b/..", "/a/"),
            ("/a/%2e%2E/%61dmin", "/admin"),
            ("/a%2fb%20c", "/a%2Fb%20c"),
            ("/.well-known/x", "/.well-known/x"),
            ("/%%32%65", "/%252e"),
            ("/%é", "/%25é"),
        ] {
            assert_eq!(normalize(path), expected, "{path}");
        }
        let hidden = ["/..%2fa", "/a/%2e%2e%5cb", "/..;x/a", "/a..b/..c", "/a%2Fb"];
        assert_eq!(
            hidden.map(|path| has_hidden_parent(&normalize(path))),
            [true, true, true, false, false]
        );
    }
}
