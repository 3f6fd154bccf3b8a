//! The host names and the server that the login of an Ingress depends on.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::url::Url;
use super::{PREFIX, Settings};
use crate::translate::reader::present;

/// Basic or forward authentication.
pub(crate) struct Login {
    /// The hosts of `auth-url` and `auth-signin`, except for a Service and the Ingress's own hosts.
    pub names: Vec<String>,
    /// The namespace of the Service in `auth-url`.
    pub server: Option<Arc<str>>,
    /// True if `auth-url` has a host of the Ingress itself.
    pub is_on_own_host: bool,
    /// True if it comes from the cluster-wide settings.
    pub is_global: bool,
}

fn host_of(url: &str) -> Option<&str> {
    Url::parse(url).ok()?.host
}

impl Login {
    /// Returns the login, also of an Ingress that is refused, so that a mistake does not release its names. `global` has
    /// the annotations of the cluster-wide login.
    pub(crate) fn of(
        annotations: &BTreeMap<String, String>,
        global: &BTreeMap<String, String>,
        settings: &Settings,
        is_own_host: impl Fn(&str) -> bool,
    ) -> Option<Self> {
        let own = present(annotations, PREFIX);
        let auth = settings.rule.guards.as_ref().and_then(|guards| guards.forward.as_ref());
        let is_global = !own.contains_key("auth-url")
            && global.contains_key("auth-url")
            && (auth.is_some() || !settings.refusals.is_empty());
        let texts = if is_global { present(global, "") } else { own };
        if !texts.contains_key("auth-url") && !texts.contains_key("auth-type") {
            return None;
        }
        let key = auth.and_then(|auth| auth.backend.as_ref());
        let service = settings
            .backends
            .iter()
            .find(|id| id.external.is_none() && key == Some(&id.key()));
        let hosts = match auth {
            Some(auth) => [
                key.map(|_| auth.host.0.as_str()),
                auth.signin.as_ref().and_then(|url| host_of(&url.0)),
            ],
            None => ["auth-url", "auth-signin"].map(|name| host_of(texts.get(name)?)),
        };
        let [asked, signin] =
            hosts.map(|host| Some(host?.trim_end_matches('.').to_ascii_lowercase()).filter(|host| !is_own_host(host)));
        Some(Self {
            is_on_own_host: auth.is_some() && asked.is_none(),
            names: asked.filter(|_| service.is_none()).into_iter().chain(signin).collect(),
            server: service.map(|id| Arc::clone(&id.service.namespace)),
            is_global,
        })
    }
}
