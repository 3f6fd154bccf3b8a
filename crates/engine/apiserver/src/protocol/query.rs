//! Query string parser that follows Go's `url.ParseQuery`: a malformed pair is dropped and the others are kept.

use percent_encoding::percent_decode_str;

/// Decoded pairs in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Query(Vec<(String, String)>);

impl Query {
    /// Parses the part of a URL after the question mark.
    pub fn parse(text: &str) -> Self {
        let pairs = text
            .split('&')
            .filter(|p| !p.is_empty() && !p.contains(';'))
            .filter_map(|pair| {
                let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
                Some((decode(key)?, decode(value)?))
            });
        Self(pairs.collect())
    }

    /// Returns the first value of `key`, or an empty string.
    pub fn get(&self, key: &str) -> &str {
        self.find(key).unwrap_or_default()
    }

    /// Returns the first value of `key`.
    pub fn find(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|(k, _)| k == key).map(|(_, v)| v.as_str())
    }

    /// Returns all values of `key`.
    pub fn all<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> + 'a {
        self.0.iter().filter(move |(k, _)| k == key).map(|(_, v)| v.as_str())
    }

    /// Parses a boolean parameter: `0`, `false` in any case and an empty value (except for `watch`) are false, and
    /// anything else is true. Returns `None` if it is absent.
    pub fn bool(&self, key: &str) -> Option<bool> {
        self.find(key)
            .map(|v| !(v.is_empty() && key != "watch" || v == "0" || v.eq_ignore_ascii_case("false")))
    }
}

fn decode(text: &str) -> Option<String> {
    let bytes = text.as_bytes();
    let mut at = 0;
    while let Some(found) = bytes[at..].iter().position(|b| *b == b'%') {
        let digits = bytes.get(at + found + 1..at + found + 3)?;
        if !digits.iter().all(u8::is_ascii_hexdigit) {
            return None;
        }
        at += found + 3;
    }
    let spaced = text.replace('+', " ");
    Some(percent_decode_str(&spaced).decode_utf8_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_pairs_are_dropped() {
        let q = Query::parse("a=1;b=2&labelSelector=%zz&limit=1&limit=2&x=a%20b+c&empty");
        assert_eq!(q.get("a"), "");
        assert_eq!(q.find("labelSelector"), None);
        assert_eq!(q.get("limit"), "1");
        assert_eq!(q.get("x"), "a b c");
        assert_eq!(q.find("empty"), Some(""));
    }
}
