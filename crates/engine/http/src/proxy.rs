//! HTTP proxies, and the hosts that bypass them.

use std::net::IpAddr;
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use reqwest::{ClientBuilder, NoProxy, Proxy, Url};
use tokio::net::TcpStream;
use tower::util::MapErrLayer;
use tower::{BoxError, ServiceExt};

use crate::error::root_cause;
use crate::{Error, ProxyFailure};

/// In the order of precedence.
const VARIABLES: [&str; 3] = ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"];
/// Timeout for opening a tunnel. It leaves time for a direct connection within the 4 s of a request to Vault.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(2);

/// Stands in for an unusable proxy. reqwest is built without SOCKS, so it fails before it resolves or connects.
const DEAD_END: &str = "socks5://proxy.invalid";

/// The proxy that a setting names.
pub(crate) struct Route {
    setting: &'static str,
    /// The host and port. `None` if the URL is invalid or a SOCKS URL.
    address: Option<String>,
}

impl Route {
    /// Returns `None` for a value that reqwest's own reading of the environment ignores, such as an unknown scheme.
    fn new(setting: &'static str, url: &str) -> Option<Self> {
        let address = address(url);
        (address.is_some() || intercepts(url, "", &Uri::from_static("http://server.invalid")))
            .then_some(Self { setting, address })
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        self.address
            .as_ref()
            .map(drop)
            .ok_or(Error::UnusableProxy(self.setting))
    }

    pub(crate) fn error(&self, failure: ProxyFailure) -> Error {
        let setting = self.setting;
        match self.address.clone() {
            Some(address) => Error::Proxy {
                setting,
                address,
                failure,
            },
            None => Error::UnusableProxy(setting),
        }
    }

    /// Names the proxy in a failure to connect. Inside an open tunnel, a TLS failure is the server's.
    pub(crate) fn blame(&self, error: reqwest::Error, is_tunnel: bool) -> Error {
        let mut causes = std::iter::successors(std::error::Error::source(&error), |cause| cause.source());
        if !error.is_connect() {
            error.into()
        } else if error.is_timeout() {
            self.error(ProxyFailure::TimedOut)
        } else if !is_tunnel || causes.any(|cause| cause.to_string().starts_with("tunnel error")) {
            self.error(ProxyFailure::of(&error))
        } else {
            error.into()
        }
    }
}

/// Returns the host and port of a valid HTTP proxy URL, whose scheme is optional.
fn address(url: &str) -> Option<String> {
    let scheme = if url.contains("://") { "" } else { "http://" };
    let url = Url::parse(&format!("{scheme}{url}")).ok()?;
    // After an unescaped `/`, `?` or `#` in a password, the start of the password reads as the port.
    let mut rest = [Some(url.path()), url.query(), url.fragment()].into_iter().flatten();
    let is_valid = matches!(url.scheme(), "http" | "https") && !rest.any(|part| part.contains('@'));
    is_valid.then_some(format!("{}:{}", url.host_str()?, url.port_or_known_default()?))
}

fn intercepts(proxy: &str, bypass: &str, to: &Uri) -> bool {
    Matcher::builder().all(proxy).no(bypass).build().intercept(to).is_some()
}

/// The proxies of a client. The default is none.
#[derive(Clone, Default)]
pub struct Proxies {
    /// The variables that are set, with their values.
    urls: Vec<(&'static str, String)>,
    /// The hosts that are reached directly, in reqwest's syntax.
    bypass: String,
}

/// Omits the URLs, because they may contain passwords.
impl std::fmt::Debug for Proxies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Proxies").finish_non_exhaustive()
    }
}

impl Proxies {
    /// Reads `HTTP_PROXY`, `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`, in upper or lower case.
    pub fn from_env() -> Self {
        Self::from_variables(&|name| std::env::var(name).ok())
    }

    pub(crate) fn from_variables(environment: &dyn Fn(&str) -> Option<String>) -> Self {
        let variable = |name: &str| {
            let values = [environment(name), environment(&name.to_lowercase())];
            values.into_iter().flatten().find(|value| !value.is_empty())
        };
        let urls = VARIABLES.into_iter().filter_map(|name| Some((name, variable(name)?)));
        Self {
            urls: urls.collect(),
            bypass: bypass_list(&variable("NO_PROXY").unwrap_or_default()),
        }
    }

    /// Sends every request through one proxy, such as the `proxy-url` of a kubeconfig.
    pub fn only(url: String) -> Result<Self, Error> {
        let proxies = Self {
            urls: vec![("proxy-url", url)],
            bypass: String::new(),
        };
        proxies.check().map(|()| proxies)
    }

    /// Fails if a proxy's URL cannot be parsed, whether or not a request would use it.
    pub fn check(&self) -> Result<(), Error> {
        let mut urls = self.urls.iter();
        urls.try_for_each(|(name, url)| Proxy::all(url).map(drop).map_err(|_| Error::ProxyUrl(name)))
    }

    /// Returns the proxy that a client uses for a URL.
    pub(crate) fn route(&self, to: &Url) -> Option<Route> {
        let other = if to.scheme() == "https" {
            "HTTP_PROXY"
        } else {
            "HTTPS_PROXY"
        };
        let mut urls = self.urls.iter().filter(|(name, _)| *name != other);
        let route = urls.find_map(|(name, url)| Route::new(name, url))?;
        let origin = to.origin().ascii_serialization().parse().ok()?;
        intercepts(DEAD_END, &self.bypass, &origin).then_some(route)
    }

    pub(crate) fn apply(&self, builder: ClientBuilder) -> reqwest::Result<ClientBuilder> {
        let mut builder = builder.no_proxy();
        let mut unusable = None;
        for (name, url) in &self.urls {
            let url = match Route::new(name, url) {
                Some(route) if route.address.is_some() => url,
                Some(_) => {
                    unusable = unusable.or(Some(*name));
                    DEAD_END
                }
                None => {
                    tracing::warn!(error = %Error::ProxyUrl(name), "failed to use a proxy; connecting without it");
                    continue;
                }
            };
            let proxy = match *name {
                "HTTP_PROXY" => Proxy::http(url),
                "HTTPS_PROXY" => Proxy::https(url),
                _ => Proxy::all(url),
            };
            builder = builder.proxy(proxy?.no_proxy(NoProxy::from_string(&self.bypass)));
        }
        // Names the setting for the requests that do not pass through `Client::send`.
        if let Some(name) = unusable {
            builder = builder.connector_layer(MapErrLayer::new(move |error: BoxError| -> BoxError {
                if root_cause(error.as_ref()).starts_with("unsupported scheme") {
                    return Box::new(Error::UnusableProxy(name));
                }
                error
            }));
        }
        Ok(builder)
    }

    /// Opens a tunnel to the server of an `https` URL with CONNECT. Returns `None` if no `http://` proxy applies to it,
    /// or if the server has a private address.
    pub async fn tunnel(&self, to: &Uri) -> Result<Option<TcpStream>, Error> {
        let Some(proxy) = self.tunnel_proxy(to) else {
            return Ok(None);
        };
        let host = to.host().unwrap_or_default().trim_matches(['[', ']']);
        // Behind a proxy, public names often do not resolve.
        let mut addresses = tokio::net::lookup_host((host, 0)).await.into_iter().flatten();
        if addresses.any(|address| is_private(address.ip())) {
            return Ok(None);
        }
        let route = self.tunnel_setting().and_then(|(name, url)| Route::new(name, url));
        let stream = connect(&proxy, to).await.map_err(|error| match (error, route) {
            (Error::Tunnel(cause), Some(route)) => route.error(ProxyFailure::of(cause.as_ref())),
            (Error::TimedOut, Some(route)) => route.error(ProxyFailure::TimedOut),
            (error, _) => error,
        });
        stream.map(Some)
    }

    fn tunnel_setting(&self) -> Option<&(&'static str, String)> {
        self.urls.iter().find(|(name, _)| *name != "HTTP_PROXY")
    }

    pub(crate) fn tunnel_proxy(&self, to: &Uri) -> Option<Intercept> {
        let (_, url) = self.tunnel_setting()?;
        let proxy = Matcher::builder().https(url).no(&self.bypass).build().intercept(to)?;
        (proxy.uri().scheme_str() == Some("http")).then_some(proxy)
    }
}

pub(crate) async fn connect(proxy: &Intercept, to: &Uri) -> Result<TcpStream, Error> {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    let mut tunnel = Tunnel::new(proxy.uri().clone(), connector);
    if let Some(credentials) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    match tokio::time::timeout(TUNNEL_TIMEOUT, tunnel.oneshot(to.clone())).await {
        Ok(Ok(stream)) => Ok(stream.into_inner()),
        Ok(Err(error)) => Err(Error::Tunnel(Box::new(error))),
        Err(_) => Err(Error::TimedOut),
    }
}

/// Returns whether an address belongs to this host, a LAN or a VPN, which includes 100.64.0.0/10.
fn is_private(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_local = match address {
        IpAddr::V4(v4) => v4.is_private() || v4.is_link_local() || matches!(v4.octets(), [100, 64..128, ..]),
        IpAddr::V6(v6) => v6.is_unique_local() || v6.is_unicast_link_local(),
    };
    is_local || address.is_loopback() || address.is_unspecified()
}

/// Translates Go's `NO_PROXY` syntax into reqwest's, which supports neither ports nor `*.`. Go never proxies loopback.
fn bypass_list(no_proxy: &str) -> String {
    fn host(entry: &str) -> &str {
        let entry = entry.trim();
        let entry = entry.strip_prefix("*.").unwrap_or(entry);
        match entry.strip_prefix('[') {
            Some(rest) => rest.split(']').next().unwrap_or(rest),
            None if entry.matches(':').count() == 1 => entry.split(':').next().unwrap_or(entry),
            None => entry,
        }
    }
    let mut all: Vec<&str> = no_proxy.split(',').map(host).filter(|host| !host.is_empty()).collect();
    if all.contains(&"*") {
        all.extend(["0.0.0.0/0", "::/0"]);
    }
    all.extend(["localhost", "127.0.0.0/8", "::1"]);
    all.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_every_form_of_no_proxy_bypass_the_proxy() {
        assert_eq!(
            bypass_list("registry:5000, *.corp.example,[fd00::1]:443,fd00::/8,,10.0.0.0/8"),
            "registry,corp.example,fd00::1,fd00::/8,10.0.0.0/8,localhost,127.0.0.0/8,::1"
        );
    }

    #[test]
    fn lan_and_vpn_addresses_are_private() {
        let is = |text: &str| is_private(text.parse().unwrap());
        assert!(
            ["192.168.1.5", "100.100.1.1", "::ffff:10.0.0.1", "fd00::1", "::1"]
                .into_iter()
                .all(is)
        );
        assert!(!["192.0.2.1", "100.128.0.1", "2001:db8::1"].into_iter().any(is));
    }

    #[test]
    fn invalid_proxy_is_named_without_its_password() {
        let proxies = Proxies::from_variables(&|name| (name == "https_proxy").then(|| "http://a:secret@[".to_owned()));
        let error = proxies.check().unwrap_err().to_string();
        assert_eq!(
            error,
            "HTTPS_PROXY is not the URL of an HTTP proxy; use http:// or https://, not SOCKS, and percent-encode \
             special characters in the password"
        );
    }
}
