//! CEL URL library. Parsing follows Go's `net/url`.

use std::collections::BTreeMap;

use engenho_apimachinery::quote::go_quoted;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

/// Characters that are percent-encoded in a path.
const PATH: AsciiSet = CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'[')
    .add(b']')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}')
    .add(b'%')
    .add(b'?')
    .add(b'#');

/// A parsed URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Url {
    /// Scheme, in lower case.
    pub scheme: String,
    /// Host and port.
    pub host: String,
    /// Percent-decoded path.
    pub path: String,
    /// Path as given. Preferred for output if it is validly encoded.
    raw_path: String,
    /// Raw query, without the `?`.
    pub query: String,
    /// The original string.
    pub text: String,
}

impl Url {
    /// Parses an absolute URL or an absolute path. Errors have Go's wording.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::check_request_uri(text)?;
        let (rest, fragment) = text.split_once('#').unwrap_or((text, ""));
        let url = Self::read(rest, false)?;
        decode(fragment).map_err(|why| format!("parse {}: {why}", go_quoted(text)))?;
        Ok(Self {
            text: text.to_owned(),
            ..url
        })
    }

    /// Validates a string as Go's `url.ParseRequestURI` does, which defines `isURL` and the format `uri`. Fragments are
    /// not recognised: `#` belongs to the host, path or query before it.
    pub fn check_request_uri(text: &str) -> Result<(), String> {
        Self::read(text, true).map(drop)
    }

    fn read(text: &str, via_request: bool) -> Result<Self, String> {
        let fails = |why: &str| format!("parse {}: {why}", go_quoted(text));
        if text.bytes().any(|byte| byte < 0x20 || byte == 0x7f) {
            return Err(fails("net/url: invalid control character in URL"));
        }
        if text.is_empty() {
            return Err(fails("empty url"));
        }
        let (scheme, rest) = split_scheme(text).map_err(fails)?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        if !rest.starts_with('/') && text != "*" {
            if !scheme.is_empty() {
                return Ok(Self {
                    scheme,
                    host: String::new(),
                    path: String::new(),
                    raw_path: String::new(),
                    query: query.to_owned(),
                    text: text.to_owned(),
                });
            }
            return Err(fails("invalid URI for request"));
        }
        let mut host = String::new();
        let mut path = rest;
        let has_host = !scheme.is_empty() || !(via_request || rest.starts_with("///"));
        if let Some(after) = rest.strip_prefix("//").filter(|_| has_host) {
            let (authority, after) = after.split_at(after.find('/').unwrap_or(after.len()));
            host = read_host(authority).map_err(|why| fails(&why))?;
            path = after;
        }
        let decoded = decode(path).map_err(|why| fails(&why))?;
        Ok(Self {
            scheme,
            host,
            path: decoded,
            raw_path: path.to_owned(),
            query: query.to_owned(),
            text: text.to_owned(),
        })
    }

    /// Returns the host without its port and without brackets.
    pub fn hostname(&self) -> &str {
        if let Some(rest) = self.host.strip_prefix('[') {
            return rest.split_once(']').map_or(rest, |(host, _)| host);
        }
        self.host.rsplit_once(':').map_or(self.host.as_str(), |(host, _)| host)
    }

    /// Returns the port, or an empty string if there is none.
    pub fn port(&self) -> &str {
        let after = match self.host.rsplit_once(']') {
            Some((_, after)) => after,
            None => &self.host,
        };
        after.rsplit_once(':').map_or("", |(_, port)| port)
    }

    /// Returns the percent-encoded path.
    pub fn escaped_path(&self) -> String {
        let plain = utf8_percent_encode(&self.path, &PATH).to_string();
        let is_way_to_write = |path: &str| {
            path.bytes()
                .all(|byte| byte.is_ascii_graphic() && !b"\"<>\\^`{|}".contains(&byte))
        };
        if self.raw_path != plain && is_way_to_write(&self.raw_path) {
            return self.raw_path.clone();
        }
        plain
    }

    /// Returns the query parameters, skipping malformed ones.
    pub fn query_values(&self) -> BTreeMap<String, Vec<String>> {
        let mut values = BTreeMap::<String, Vec<String>>::new();
        for pair in self
            .query
            .split('&')
            .filter(|pair| !pair.is_empty() && !pair.contains(';'))
        {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let decoded = |text: &str| decode(&text.replace('+', " ")).ok();
            if let (Some(name), Some(value)) = (decoded(name), decoded(value)) {
                values.entry(name).or_default().push(value);
            }
        }
        values
    }
}

fn split_scheme(text: &str) -> Result<(String, &str), &'static str> {
    for (at, letter) in text.char_indices() {
        match letter {
            'a'..='z' | 'A'..='Z' => {}
            '0'..='9' | '+' | '-' | '.' if at > 0 => {}
            ':' if at == 0 => return Err("missing protocol scheme"),
            ':' => return Ok((text[..at].to_ascii_lowercase(), &text[at + 1..])),
            _ => break,
        }
    }
    Ok((String::new(), text))
}

fn read_host(authority: &str) -> Result<String, String> {
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let port = match host.strip_prefix('[') {
        Some(rest) => rest.split_once(']').ok_or("missing ']' in host")?.1,
        None => host.rfind(':').map_or("", |at| &host[at..]),
    };
    let valid = port.is_empty()
        || port
            .strip_prefix(':')
            .is_some_and(|port| port.bytes().all(|b| b.is_ascii_digit()));
    if !valid {
        return Err(format!("invalid port {} after host", go_quoted(port)));
    }
    if let Some(odd) = host.chars().find(|letter| " #\\^`{|}".contains(*letter)) {
        return Err(format!(
            "invalid character {} in host name",
            go_quoted(&odd.to_string())
        ));
    }
    let decoded = decode(host)?;
    // In a host, only non-ASCII bytes and the `%` before an IPv6 zone may be escaped.
    let mut escapes = host.match_indices('%').filter_map(|(at, _)| host.get(at..at + 3));
    if let Some(escape) = escapes.find(|escape| *escape < "%80" && *escape != "%25") {
        return Err(format!("invalid URL escape {}", go_quoted(escape)));
    }
    if !user
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-._:~!$&'()*+,;=%@".contains(c))
    {
        return Err("net/url: invalid userinfo".to_owned());
    }
    decode(user)?;
    Ok(decoded)
}

fn decode(text: &str) -> Result<String, String> {
    let bytes = text.as_bytes();
    for (at, _) in text.match_indices('%') {
        let digits = bytes.get(at + 1..at + 3);
        if !digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit)) {
            let end = (at + 3).min(text.len());
            let shown = text.get(at..end).unwrap_or("%");
            return Err(format!("invalid URL escape {}", go_quoted(shown)));
        }
    }
    Ok(percent_decode_str(text).decode_utf8_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_split_into_components() {
        let url = Url::parse("https://user@[::1]:80/a b?k=1&k=2&x+y=%20#f").unwrap();
        assert_eq!((url.scheme.as_str(), url.host.as_str()), ("https", "[::1]:80"));
        assert_eq!((url.hostname(), url.port()), ("::1", "80"));
        assert_eq!(url.escaped_path(), "/a%20b");
        assert_eq!(url.query_values()["k"], ["1", "2"]);
        assert_eq!(url.query_values()["x y"], [" "]);
        let path = Url::parse("/path").unwrap();
        assert_eq!((path.hostname(), path.port(), path.scheme.as_str()), ("", "", ""));
        assert_eq!(Url::parse("https://example.com").unwrap().escaped_path(), "");
        assert_eq!(Url::parse("https://e.com/a%2Fb").unwrap().escaped_path(), "/a%2Fb");
    }

    #[test]
    fn request_uris_have_no_fragment() {
        for text in [
            "*",
            "//a b/c",
            "https://a/?q=100%",
            "https://a/?q#%",
            "https://%c3%a9/",
            "mailto:%",
        ] {
            assert_eq!(Url::check_request_uri(text), Ok(()), "{text}");
        }
        for text in [
            "http://#%blah$#@",
            "https://a#b",
            "https://a/#%",
            "https://%41/",
            "https://a b@c/",
        ] {
            assert!(Url::check_request_uri(text).is_err(), "{text}");
        }
        assert!(Url::parse("https://a/?q#%").is_err());
    }

    #[test]
    fn invalid_urls_are_rejected_with_go_messages() {
        for (text, why) in [
            (
                "../relative-path",
                "parse \"../relative-path\": invalid URI for request",
            ),
            (":x", "parse \":x\": missing protocol scheme"),
            (
                "https://a b.com/",
                "parse \"https://a b.com/\": invalid character \" \" in host name",
            ),
            ("https://a:x/", "parse \"https://a:x/\": invalid port \":x\" after host"),
            ("/%zz", "parse \"/%zz\": invalid URL escape \"%zz\""),
            ("", "parse \"\": empty url"),
        ] {
            assert_eq!(Url::parse(text).unwrap_err(), why);
        }
    }
}
