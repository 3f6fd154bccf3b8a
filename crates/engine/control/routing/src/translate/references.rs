//! The objects and servers that an Ingress refers to, and the rule for those of other namespaces.

use std::collections::BTreeMap;

use engenho_controller_runtime::Key;

use super::Cluster;
use super::backends::{self, BackendId, Port};
use super::budget::Meter;
use super::context::Context;
use super::reader::{header_name, header_value};
use super::report::Problem;
use crate::api::Id;

const SECRET_BYTES_MAX: usize = 512 * 1024;
/// Limits for a ConfigMap of headers.
const HEADERS_MAX: usize = 64;
const HEADER_BYTES_MAX: usize = 32 * 1024;

/// Returns the key for `NAME` or `NAMESPACE/NAME`.
pub(crate) fn key_of(text: &str, namespace: &str) -> Key {
    let (namespace, name) = text.split_once('/').unwrap_or((namespace, text));
    Key::new(namespace, name)
}

/// Returns the headers in a ConfigMap.
pub(crate) fn headers_in(cluster: &dyn Cluster, key: &Key) -> Result<Vec<(String, String)>, String> {
    let found = cluster
        .config_map(key)
        .ok_or_else(|| format!("the ConfigMap {key} does not exist"))?;
    let all = Vec::from_iter(found.data.iter().flatten().take(HEADERS_MAX + 1));
    if all.len() > HEADERS_MAX || all.iter().map(|(_, value)| value.len()).sum::<usize>() > HEADER_BYTES_MAX {
        return Err(format!(
            "the ConfigMap {key} has more than {HEADERS_MAX} headers or {HEADER_BYTES_MAX} bytes"
        ));
    }
    all.into_iter()
        .map(|(name, value)| Ok((header_name(name)?, header_value(value.trim())?)))
        .collect()
}

#[derive(Clone, Copy)]
pub(crate) struct References<'a> {
    /// The Ingress.
    pub from: &'a Id,
    pub cluster: &'a dyn Cluster,
    pub context: &'a Context,
    pub meter: &'a Meter,
    /// True for the references in the administrator's settings.
    pub is_privileged: bool,
}

impl References<'_> {
    fn permit(&self, kind: &'static str, key: &Key) -> Result<(), String> {
        if self.is_privileged || self.context.globals.allows_cross_namespace {
            return Ok(());
        }
        self.context
            .grants
            .check(self.from, kind, key)
            .map_err(|problem| problem.message)
    }

    /// Returns the values of a Secret as text.
    pub(crate) fn secret(&self, name: &str) -> Result<BTreeMap<String, String>, String> {
        let key = key_of(name, &self.from.key.namespace);
        self.permit("Secret", &key)?;
        let found = self
            .cluster
            .secret(&key)
            .ok_or_else(|| format!("the Secret {key} does not exist"))?;
        let (mut values, mut total) = (BTreeMap::new(), 0);
        for (name, value) in found.data.iter().flatten() {
            let bytes = name.len() + value.0.len() + size_of::<(String, String)>();
            total += bytes;
            if total > SECRET_BYTES_MAX || !self.meter.work(bytes) {
                return Err(format!(
                    "the Secret {key} is larger than {} KiB",
                    SECRET_BYTES_MAX / 1024
                ));
            }
            values.insert(name.clone(), foundation::text::decode_lossy(&value.0).into_owned());
        }
        Ok(values)
    }

    /// Returns the headers in a ConfigMap.
    pub(crate) fn headers(&self, name: &str) -> Result<Vec<(String, String)>, String> {
        let key = key_of(name, &self.from.key.namespace);
        self.permit("ConfigMap", &key)?;
        headers_in(self.cluster, &key)
    }

    /// Returns the first port of a Service in the Ingress's namespace.
    pub(crate) fn first_port(&self, name: &str) -> Result<BackendId, String> {
        let key = Key::new(&self.from.key.namespace, name);
        let found = self.cluster.service(&key);
        let port = found.and_then(|found| Some(found.spec.as_ref()?.ports.as_ref()?.first()?.port));
        self.service(key, Port::Number(port.unwrap_or(80)))
            .map_err(|problem| problem.message)
    }

    /// Returns a port of a Service, which may have the type ExternalName.
    pub(crate) fn service(&self, key: Key, port: Port<'_>) -> Result<BackendId, Problem> {
        let id = backends::resolve_any(self.cluster, key, port, "TCP", self.meter)?;
        let Some((host, port)) = id.external.clone() else {
            return Ok(id);
        };
        match self
            .locate(&host, true)
            .map_err(|why| Problem::new("RefNotPermitted", why))?
        {
            Some(target) => backends::resolve(self.cluster, target, Port::Number(port.into()), "TCP", self.meter),
            None => Ok(id),
        }
    }

    /// Returns the server of a URL.
    pub(crate) fn server(&self, host: &str, port: u16) -> Result<BackendId, String> {
        let host = host.trim_matches(['[', ']']).to_ascii_lowercase();
        match self.locate(&host, false)? {
            Some(key) => self
                .service(key, Port::Number(port.into()))
                .map_err(|problem| problem.message),
            None => Ok(BackendId {
                external: Some((host, port)),
                ..BackendId::new(Key::new(&self.from.key.namespace, ""), String::new())
            }),
        }
    }

    /// Returns the Service that a DNS name stands for, or `None` for a server outside the cluster.
    ///
    /// Only an ExternalName may shorten the name of another namespace's Service. Otherwise the namespace `dev` could
    /// take over the logins at `example.dev`.
    fn locate(&self, host: &str, is_external_name: bool) -> Result<Option<Key>, String> {
        let (full, domain) = (host.trim_end_matches('.'), self.cluster.layout().domain.as_str());
        let short = full.strip_suffix(domain).and_then(|rest| rest.strip_suffix('.'));
        let labels = Vec::from_iter(short.unwrap_or(full).split('.'));
        let own = &*self.from.key.namespace;
        let is_short = |namespace: &str, name: &str| {
            let has_endpoints = || {
                let found = self.cluster.service(&Key::new(namespace, name));
                let spec = found.as_ref().and_then(|found| found.spec.as_ref());
                spec.is_some_and(|spec| spec.type_.as_deref() != Some("ExternalName"))
            };
            host == full && !self.is_privileged && (is_external_name || namespace == own) && has_endpoints()
        };
        let key = match labels[..] {
            [name, namespace, "svc"] => Key::new(namespace, name),
            [name, namespace] if is_short(namespace, name) => Key::new(namespace, name),
            [name] if is_short(own, name) => Key::new(own, name),
            _ if self.context.globals.refuses_external && !self.is_privileged => {
                return Err(format!(
                    "{host} is outside the cluster, which the setting disable-svc-external-name forbids: name a Service \
                     as NAME.NAMESPACE.svc, or set it to false in the ConfigMap kube-system/engenho-gateway"
                ));
            }
            _ => return Ok(None),
        };
        // Without a NetworkPolicy, any pod of the Ingress's namespace can reach the Service too.
        match self.permit("Service", &key) {
            Err(why) if self.cluster.has_network_policy(&key.namespace) => {
                Err(format!("{why}, and that namespace has a NetworkPolicy"))
            }
            _ => Ok(Some(key)),
        }
    }
}
