//! Replacement of a backend's own names in its redirects and cookies: `proxy_redirect` and `proxy_cookie_*` in nginx.

use engenho_gateway_config::{ProxyOptions, Template};
use http::request::Parts;
use http::{HeaderMap, HeaderValue};

use super::variables::Variables;
use crate::limits::HEAD_BYTES_MAX;
use crate::proxy::reply::Refusal;

/// An old text and its replacement.
type Change = Option<(String, String)>;

pub(crate) struct Relocation {
    location: Change,
    domain: Change,
    path: Change,
}

fn with_prefix(change: &Change, text: &str) -> Option<String> {
    let (old, new) = change.as_ref()?;
    Some(format!("{new}{}", text.strip_prefix(old.as_str())?))
}

impl Relocation {
    pub(crate) fn new(options: &ProxyOptions, variables: &mut Variables<'_>, head: &Parts) -> Result<Self, Refusal> {
        let mut expand = |change: &Option<(Template, Template)>| -> Result<Change, Refusal> {
            let Some((old, new)) = change else { return Ok(None) };
            Ok(Some((variables.expand(old, head)?, variables.expand(new, head)?)))
        };
        Ok(Self {
            location: expand(&options.location)?,
            domain: expand(&options.cookie_domain)?,
            path: expand(&options.cookie_path)?,
        })
    }

    pub(crate) fn apply(&self, headers: &mut HeaderMap) {
        let mut written = 0;
        for (name, value) in headers.iter_mut() {
            let change: fn(&Self, &str) -> Option<String> = match name.as_str() {
                _ if written > 2 * HEAD_BYTES_MAX => return,
                "location" => Self::url,
                "refresh" => Self::refresh,
                "set-cookie" if self.domain.is_some() || self.path.is_some() => Self::cookie,
                _ => continue,
            };
            let new = std::str::from_utf8(value.as_bytes())
                .ok()
                .and_then(|text| change(self, text));
            if let Some(Ok(new)) = new.map(HeaderValue::try_from) {
                written += new.len();
                *value = new;
            }
        }
    }

    fn url(&self, text: &str) -> Option<String> {
        with_prefix(&self.location, text)
    }

    fn refresh(&self, text: &str) -> Option<String> {
        let (delay, url) = text.split_at(text.to_ascii_lowercase().find("url=")? + 4);
        Some(format!("{delay}{}", self.url(url)?))
    }

    fn cookie(&self, text: &str) -> Option<String> {
        let mut parts = text.split(';');
        let mut cookie = parts.next()?.to_owned();
        for part in parts {
            if cookie.len() > HEAD_BYTES_MAX {
                return None;
            }
            cookie.push(';');
            cookie.push_str(self.attribute(part).as_deref().unwrap_or(part));
        }
        Some(cookie)
    }

    fn attribute(&self, text: &str) -> Option<String> {
        let (name, value) = text.split_once('=')?;
        let value = value.trim();
        if name.trim().eq_ignore_ascii_case("path") {
            return Some(format!("{name}={}", with_prefix(&self.path, value)?));
        }
        let (old, new) = self
            .domain
            .as_ref()
            .filter(|_| name.trim().eq_ignore_ascii_case("domain"))?;
        let dot = if value.starts_with('.') { "." } else { "" };
        let is_old = value[dot.len()..].eq_ignore_ascii_case(old.trim_start_matches('.'));
        is_old.then(|| format!("{name}={dot}{}", new.trim_start_matches('.')))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_matching_urls_and_attributes_change() {
        let change = |old: &str, new: &str| Some((old.to_owned(), new.to_owned()));
        let relocation = Relocation {
            location: change("http://pod/", "/app/"),
            domain: change("pod", "example.org"),
            path: change("/", "/app/"),
        };
        for (name, sent, expected) in [
            ("location", "http://pod/a?b", "/app/a?b"),
            ("location", "http://other/", "http://other/"),
            ("refresh", "3; URL=http://pod/a", "3; URL=/app/a"),
            (
                "set-cookie",
                "path=/; Path=/a; domain=.POD; Secure",
                "path=/; Path=/app/a; domain=.example.org; Secure",
            ),
            ("set-cookie", "a=b; Domain=tripod", "a=b; Domain=tripod"),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(name, HeaderValue::from_static(sent));
            relocation.apply(&mut headers);
            assert_eq!(headers[name], expected);
        }
    }
}
