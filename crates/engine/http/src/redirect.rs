//! Redirects, and the origins that may receive credentials. Pure.
//!
//! A client with credentials follows redirects itself, or not at all. An HTTP library would hide which host sent a
//! challenge, and would repeat a request body that holds a refresh token to any host.

use http::header::LOCATION;
use http::{HeaderMap, StatusCode};
use reqwest::Url;

use crate::Error;

/// Maximum number of redirects of one request, as in containerd.
pub const REDIRECTS_MAX: usize = 10;

/// Returns the target of a response to a request for `from`, or `None` if it is no redirect.
pub fn target(from: &Url, status: StatusCode, headers: &HeaderMap) -> Option<Result<Url, Error>> {
    let location = headers.get(LOCATION)?;
    if !matches!(status.as_u16(), 301..=303 | 307 | 308) {
        return None;
    }
    let url = str::from_utf8(location.as_bytes())
        .ok()
        .and_then(|text| from.join(text).ok());
    let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
    Some(url.ok_or(Error::RedirectTarget))
}

/// Returns whether `url` may receive the credentials of `owner`: it has the same scheme, host and port, or is that
/// host's upgrade from HTTP to HTTPS.
pub fn is_same_party(owner: &Url, url: &Url) -> bool {
    let is_upgrade = (owner.scheme(), url.scheme()) == ("http", "https") && owner.port() == url.port();
    owner.origin() == url.origin() || is_upgrade && owner.host() == url.host()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_stay_with_scheme_host_and_port() {
        for (owner, url, expected) in [
            ("https://r.example/v2/", "https://R.example:443/other", true),
            ("http://r.example/v2/", "https://r.example/v2/", true),
            ("https://r.example/v2/", "http://r.example/v2/", false),
            ("https://r.example:5000/", "http://r.example:5000/", false),
            ("https://r.example/v2/", "https://r.example:8443/v2/", false),
            ("http://r.example:5000/", "https://r.example/", false),
            ("https://r.example/v2/", "https://cdn.r.example/v2/", false),
            ("https://r.example/v2/", "https://r.example@other.example/", false),
        ] {
            let (owner, url) = (owner.parse().unwrap(), url.parse().unwrap());
            assert_eq!(is_same_party(&owner, &url), expected, "{owner} {url}");
        }
    }

    #[test]
    fn only_http_locations_of_redirects_are_followed() {
        let follow = |status: u16, location: &'static str| {
            let headers = HeaderMap::from_iter([(LOCATION, location.parse().unwrap())]);
            let from = "https://r.example/v2/a".parse().unwrap();
            target(&from, status.try_into().unwrap(), &headers).map(|url| url.ok().map(String::from))
        };
        assert_eq!(follow(307, "b"), Some(Some("https://r.example/v2/b".to_owned())));
        assert_eq!(follow(302, "file:///a"), Some(None));
        assert_eq!(follow(200, "b"), None);
    }
}
