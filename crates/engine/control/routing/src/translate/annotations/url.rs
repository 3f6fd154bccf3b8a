//! URLs that may have nginx's variables.

use std::net::Ipv6Addr;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Url<'a> {
    /// `None` for that of the request.
    pub scheme: Option<&'a str>,
    /// `None` for that of the request. An IPv6 address has brackets.
    pub host: Option<&'a str>,
    pub port: Option<u16>,
    /// The rest, which may be empty.
    pub target: &'a str,
}

pub(crate) fn is_host_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    text.len() <= 253
        && text
            .split('.')
            .all(|label| !label.is_empty() && label.bytes().all(is_allowed))
}

impl<'a> Url<'a> {
    /// The variables for the host of the request.
    pub(crate) const OWN_HOSTS: [&'static str; 5] =
        ["$host", "${host}", "$http_host", "$best_http_host", "$server_name"];

    pub(crate) fn parse(text: &'a str) -> Result<Self, String> {
        let invalid =
            || format!("{text:?} is not an http:// or https:// URL whose host is a name, an address or $host");
        let (scheme, rest) = match text.split_once("://") {
            Some((scheme @ ("http" | "https"), rest)) => (Some(scheme), rest),
            Some(("$scheme", rest)) => (None, rest),
            _ => return Err(invalid()),
        };
        let starts = ["/", "?", "$request_uri", "$uri", "$1", "$2"];
        let end = starts.into_iter().filter_map(|start| rest.find(start)).min();
        let (authority, target) = rest.split_at(end.unwrap_or(rest.len()));
        let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
            Some((host, port)) => (host, Some(port.parse::<u16>().map_err(|_| invalid())?)),
            None => (authority, None),
        };
        let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let is_literal = is_host_name(host.strip_suffix('.').unwrap_or(host))
            || bracketed.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok());
        if !is_literal && !Self::OWN_HOSTS.contains(&host) {
            return Err(invalid());
        }
        Ok(Self {
            scheme,
            host: is_literal.then_some(host),
            port,
            target,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn url_is_split_into_its_parts(
            host in r"([a-z]{1,5}\.example|192\.0\.2\.1|\[2001:db8::1\]|\$host)",
            port in any::<Option<u16>>(),
            target in r"((/|\?|\$request_uri)\PC{0,12})?",
        ) {
            let suffix = port.map(|port| format!(":{port}")).unwrap_or_default();
            let text = format!("https://{host}{suffix}{target}");
            let expected = Url { scheme: Some("https"), host: (host != "$host").then_some(host.as_str()), port, target: &target };
            prop_assert_eq!(Url::parse(&text), Ok(expected));
            for start in ["https://user@", "https://$http_x.", "ftp://"] {
                let other = text.replacen("https://", start, 1);
                prop_assert!(Url::parse(&other).is_err());
            }
        }
    }
}
