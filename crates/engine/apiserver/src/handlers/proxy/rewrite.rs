//! URL rewriting for proxied responses, so that redirects and HTML links go through the proxy.

use std::io::{Read, Write as _};

use flate2::Compression;
use flate2::read::{DeflateDecoder, MultiGzDecoder};
use flate2::write::{DeflateEncoder, GzEncoder};
use html5gum::emitters::default::DefaultEmitter;
use html5gum::{Token, Tokenizer};

use crate::outbound::webhook_client::clean;

/// Content encoding of a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// Uncompressed.
    Identity,
    /// `gzip`
    Gzip,
    /// `deflate`, without a zlib header.
    Deflate,
}

impl Encoding {
    /// Parses a `Content-Encoding` header; `None` if the encoding is unsupported.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        match name {
            "" => Some(Self::Identity),
            "gzip" => Some(Self::Gzip),
            "deflate" => Some(Self::Deflate),
            _ => None,
        }
    }
}

/// The reason why a page keeps its links.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RewriteError {
    #[error("it exceeds {bytes_max} bytes")]
    TooLarge { bytes_max: usize },
    #[error("its Content-Encoding is neither gzip nor deflate")]
    UnknownEncoding,
    #[error("it cannot be decoded: {0}")]
    Undecodable(#[from] std::io::Error),
}

/// Rewrites the URLs in one response.
#[derive(Debug, Clone)]
pub(crate) struct Rewriter {
    /// Path of the proxy subresource, which precedes the backend path.
    pub prefix: String,
    /// Host and port of the backend.
    pub backend: String,
    /// Host and port that the client requested.
    pub client_host: String,
}

impl Rewriter {
    /// Rewrites one URL. Returns `None` for relative URLs and those of other hosts, which stay unchanged.
    pub(crate) fn address(&self, address: &str) -> Option<String> {
        let end = address.find(['?', '#']).unwrap_or(address.len());
        let (before, query) = address.split_at(end);
        let (scheme, rest) = match before.split_once("//") {
            Some((scheme, rest)) if matches!(scheme, "" | "http:" | "https:") => (scheme, Some(rest)),
            _ => ("", None),
        };
        let (host, path) = match rest {
            Some(rest) => rest.split_at(rest.find('/')?),
            None => ("", before),
        };
        let here = host.is_empty() || host == self.backend || host == self.client_host;
        if !here || !path.starts_with('/') {
            return None;
        }
        let origin = if !host.is_empty() && host == self.client_host {
            format!("{scheme}//{host}")
        } else {
            String::new()
        };
        if path.starts_with(&self.prefix) {
            return Some(format!("{origin}{path}{query}"));
        }
        let mut led = clean(&format!("{}{path}", self.prefix));
        if path.ends_with('/') && !led.ends_with('/') {
            led.push('/');
        }
        Some(format!("{origin}{led}{query}"))
    }

    /// Rewrites the links of an HTML page; `None` if nothing changes.
    fn links(&self, page: &[u8]) -> Option<Vec<u8>> {
        let mut emitter = DefaultEmitter::<usize>::new_with_span();
        emitter.naively_switch_states(true);
        let mut out = Vec::new();
        let mut copied = 0;
        for token in Tokenizer::new_with_emitter(page, emitter) {
            let Ok(Token::StartTag(tag)) = token else { continue };
            let names = attributes(&tag.name);
            let mut found: Vec<_> = tag
                .attributes
                .iter()
                .filter(|(name, _)| names.iter().any(|known| *known == name.as_slice()))
                .collect();
            found.sort_by_key(|(_, value)| value.span.start);
            for (name, value) in found {
                let address = std::str::from_utf8(&value.value)
                    .ok()
                    .and_then(|value| self.address(value));
                let (start, end) = (value.span.start, value.span.end);
                let (Some(address), Some(raw)) = (address, page.get(start..end).filter(|_| start >= copied)) else {
                    continue;
                };
                let Some(length) = attribute_length(raw) else { continue };
                out.extend_from_slice(&page[copied..start]);
                out.extend_from_slice(name);
                out.extend_from_slice(format!("=\"{}\"", escape(&address)).as_bytes());
                copied = start + length;
            }
        }
        (copied > 0).then(|| {
            out.extend_from_slice(&page[copied..]);
            out
        })
    }

    /// Decompresses, rewrites and recompresses a page; `None` if it is unchanged.
    pub(crate) fn page(
        &self,
        bytes: &[u8],
        encoding: Encoding,
        bytes_max: usize,
    ) -> Result<Option<Vec<u8>>, RewriteError> {
        let rewrite = |reader: &mut dyn Read| {
            let mut page = Vec::new();
            reader.take(bytes_max as u64 + 1).read_to_end(&mut page)?;
            if page.len() > bytes_max {
                return Err(RewriteError::TooLarge { bytes_max });
            }
            Ok(self.links(&page))
        };
        let rewritten = match encoding {
            Encoding::Identity => self.links(bytes).map(Ok),
            Encoding::Gzip => rewrite(&mut MultiGzDecoder::new(bytes))?.map(|page| {
                let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
                encoder.write_all(&page)?;
                encoder.finish()
            }),
            Encoding::Deflate => rewrite(&mut DeflateDecoder::new(bytes))?.map(|page| {
                let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
                encoder.write_all(&page)?;
                encoder.finish()
            }),
        };
        Ok(rewritten.transpose()?)
    }
}

/// Returns the length of the attribute `name = "value"` at the start of `raw`.
fn attribute_length(raw: &[u8]) -> Option<usize> {
    let equals = raw.iter().position(|byte| *byte == b'=')?;
    let blank = |byte: &u8| byte.is_ascii_whitespace();
    let begin = equals + 1 + raw[equals + 1..].iter().position(|byte| !blank(byte))?;
    let length = match raw[begin] {
        quote @ (b'"' | b'\'') => 2 + raw[begin + 1..].iter().position(|byte| *byte == quote)?,
        _ => {
            let rest = &raw[begin..];
            rest.iter()
                .position(|byte| blank(byte) || *byte == b'>')
                .unwrap_or(rest.len())
        }
    };
    Some(begin + length)
}

fn escape(value: &str) -> String {
    value.replace('&', "&amp;").replace('"', "&#34;")
}

/// Returns the attributes of an HTML element that hold URLs.
fn attributes(element: &[u8]) -> &'static [&'static [u8]] {
    match element {
        b"a" | b"area" | b"base" | b"link" => &[b"href"],
        b"applet" => &[b"codebase"],
        b"audio" | b"embed" | b"script" => &[b"src"],
        b"blockquote" | b"del" | b"ins" | b"q" => &[b"cite"],
        b"body" => &[b"background"],
        b"button" => &[b"formaction"],
        b"command" => &[b"icon"],
        b"form" => &[b"action"],
        b"frame" | b"iframe" => &[b"longdesc", b"src"],
        b"head" => &[b"profile"],
        b"html" => &[b"manifest"],
        b"img" => &[b"longdesc", b"src", b"usemap"],
        b"input" => &[b"src", b"usemap", b"formaction"],
        b"object" => &[b"classid", b"codebase", b"data", b"usemap"],
        b"source" => &[b"src"],
        b"video" => &[b"poster", b"src"],
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn rewriter() -> Rewriter {
        Rewriter {
            prefix: "/p/proxy".into(),
            backend: "10.0.0.1:80".into(),
            client_host: "localhost:8001".into(),
        }
    }

    #[test]
    fn backend_urls_are_rewritten_to_the_proxy() {
        let cases = [
            ("/a?b=/c#d", Some("/p/proxy/a?b=/c#d")),
            ("/", Some("/p/proxy/")),
            ("/a/", Some("/p/proxy/a/")),
            ("http://10.0.0.1:80/a", Some("/p/proxy/a")),
            ("https://localhost:8001/a", Some("https://localhost:8001/p/proxy/a")),
            ("//localhost:8001/a", Some("//localhost:8001/p/proxy/a")),
            ("/p/proxy/a", Some("/p/proxy/a")),
            ("a/b", None),
            ("?a=//b/c", None),
            ("#a", None),
            ("http://example.com/a", None),
            ("http://10.0.0.1:80", None),
            ("mailto:a@b", None),
            ("data:x//y", None),
        ];
        for (address, wanted) in cases {
            assert_eq!(rewriter().address(address).as_deref(), wanted, "{address}");
        }
    }

    #[test]
    fn only_links_in_html_are_rewritten() {
        let page = "<!doctype html>\r\n<A  HREF = \"/x?a=1&amp;b=2\"\r\n id=é>/x</a><img src=/y.png alt='/z'>\
            <script>var a = '<a href=\"/no\">';</script><a href='b'>é</a><form action='/f\"'>";
        let wanted = "<!doctype html>\r\n<A  href=\"/p/proxy/x?a=1&amp;b=2\"\r\n id=é>/x</a>\
            <img src=\"/p/proxy/y.png\" alt='/z'>\
            <script>var a = '<a href=\"/no\">';</script><a href='b'>é</a><form action=\"/p/proxy/f&#34;\">";
        let changed = rewriter()
            .page(page.as_bytes(), Encoding::Identity, 0)
            .unwrap()
            .expect("a page");
        assert_eq!(String::from_utf8_lossy(&changed), wanted);
        assert_eq!(rewriter().page(b"<a href='b'>", Encoding::Identity, 0).unwrap(), None);
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(page.as_bytes()).expect("bytes");
        let packed = encoder.finish().expect("bytes");
        let changed = rewriter().page(&packed, Encoding::Gzip, 4096).unwrap().expect("a page");
        let mut text = String::new();
        MultiGzDecoder::new(&changed[..])
            .read_to_string(&mut text)
            .expect("text");
        assert_eq!(text, wanted);
        assert!(
            matches!(
                rewriter().page(&packed, Encoding::Gzip, 100),
                Err(RewriteError::TooLarge { .. })
            ),
            "the page exceeds the limit"
        );
        assert!(
            matches!(
                rewriter().page(page.as_bytes(), Encoding::Deflate, 4096),
                Err(RewriteError::Undecodable(_))
            ),
            "the page is not deflate-encoded"
        );
    }

    proptest! {
        #[test]
        fn arbitrary_html_does_not_panic(page in "(<(a|img|form) |(href|src|action)=?|['\"/> é&]|\\PC){0,24}") {
            rewriter().page(page.as_bytes(), Encoding::Identity, 0).unwrap();
        }
    }
}
