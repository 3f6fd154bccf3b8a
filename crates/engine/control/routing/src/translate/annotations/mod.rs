//! The annotations of ingress-nginx. `catalog.rs` lists them all.
//!
//! One that is not supported is reported and ignored. It refuses the Ingress instead if serving without it could expose
//! something. The same holds for an invalid value.

mod access;
mod canary;
pub(crate) mod catalog;
mod login;
mod next_upstream;
mod proxy;
mod url;

use std::collections::BTreeMap;

use engenho_gateway_config::{Filter, Match, Rule};

pub(crate) use self::login::Login;
use self::url::{Url, is_host_name};
use super::backends::BackendId;
use super::budget::weight;
use super::guards;
use super::reader::{Constants, Reader, items, present};
use super::references::References;
use super::report::Problem;
use super::rules::check_path;
use super::tls::TlsOptions;

pub(crate) const PREFIX: &str = crate::guards::NGINX;
/// Aliases of one host. The data plane indexes all paths of the host for each.
const ALIASES_MAX: usize = 8;

/// The meaning of an Ingress's annotations.
#[derive(Default)]
pub(crate) struct Settings {
    /// The filters, timeouts and protocol of every rule.
    pub rule: Rule,
    /// The backends that `rule` refers to.
    pub backends: Vec<BackendId>,
    pub tls: TlsOptions,
    pub uses_regex: bool,
    pub rewrite_target: Option<String>,
    pub aliases: Vec<String>,
    pub redirects_www: bool,
    pub is_passthrough: bool,
    /// Redirects from HTTP to HTTPS: for hosts with a certificate, and for all hosts.
    pub redirects_tls_hosts: bool,
    pub redirects_all_hosts: bool,
    pub app_root: Option<String>,
    /// For a canary, the conditions under which it gets a request. Their paths are not set.
    pub canary: Option<Vec<Match>>,
    pub ignored: Vec<Problem>,
    pub refusals: Vec<Problem>,
    /// True if the refusal is that of a limit.
    pub is_too_large: bool,
}

impl Settings {
    /// Returns whether only some client addresses are served.
    pub(crate) fn has_ranges(&self) -> bool {
        self.rule
            .filters
            .iter()
            .any(|filter| matches!(filter, Filter::Allow(_) | Filter::Deny(_)))
    }

    /// Returns whether some clients are kept out.
    pub(crate) fn is_guarded(&self) -> bool {
        self.has_ranges() || self.rule.guards.is_some()
    }

    /// Returns whether every request gets a redirect.
    pub(crate) fn redirects(&self) -> bool {
        self.rule
            .options
            .as_ref()
            .is_some_and(|options| options.redirect.is_some())
            || self
                .rule
                .filters
                .iter()
                .any(|filter| matches!(filter, Filter::Redirect(_)))
    }

    /// Returns whether `rewrite-target` applies to a path, which it does not if they are equal.
    pub(crate) fn rewrites(&self, path: &str) -> bool {
        self.rewrite_target.as_ref().is_some_and(|target| target != path)
    }

    /// Returns the charge for each copy of [`Settings::rule`].
    pub(crate) fn rule_bytes(&self) -> usize {
        if self.refusals.is_empty() {
            weight(&self.rule)
                + size_of::<Rule>()
                + self.rule.options.as_deref().map_or(0, size_of_val)
                + self.rule.guards.as_deref().map_or(0, size_of_val)
        } else {
            0
        }
    }
}

fn is_set(annotations: &BTreeMap<String, String>, name: &str) -> bool {
    let value = annotations.get(&format!("{PREFIX}{name}"));
    value.is_some_and(|value| {
        ["true", "t", "1"]
            .iter()
            .any(|yes| value.trim().eq_ignore_ascii_case(yes))
    })
}

pub(crate) fn is_canary(annotations: &BTreeMap<String, String>) -> bool {
    is_set(annotations, "canary")
}

/// Returns the settings of an Ingress that exceeds a limit.
pub(crate) fn refused(annotations: &BTreeMap<String, String>, problem: &Problem) -> Settings {
    Settings {
        uses_regex: is_set(annotations, "use-regex") || annotations.contains_key(&format!("{PREFIX}rewrite-target")),
        refusals: vec![problem.clone()],
        is_too_large: true,
        ..Settings::default()
    }
}

/// Returns whether clients must have a certificate, even if the Ingress is refused.
pub(crate) fn requires_certificate(annotations: &BTreeMap<String, String>) -> bool {
    let own = present(annotations, PREFIX);
    let mode = own.get("auth-tls-verify-client").copied();
    own.contains_key("auth-tls-secret") && !matches!(mode, Some("off" | "optional" | "optional_no_ca"))
}

pub(crate) fn read(
    annotations: &BTreeMap<String, String>,
    constants: &Constants,
    references: &References<'_>,
) -> Settings {
    let globals = &references.context.globals;
    // An annotation has no effect without its row in the catalog.
    let (supported, mut unread): (BTreeMap<_, _>, BTreeMap<_, _>) = present(annotations, PREFIX)
        .into_iter()
        .partition(|(name, _)| catalog::is_supported(name));
    let mut reader = Reader::new(supported, "InvalidAnnotation", PREFIX);
    reader.refusals.extend(globals.refusal.clone());
    // A chart that lacks a value must not publish the site without its login or allowlist.
    let has_allowlist = access::ALLOWLISTS.iter().any(|name| reader.has(name));
    let allowlists = access::ALLOWLISTS.into_iter().filter(|_| !has_allowlist);
    for name in ["auth-url", "auth-type", "auth-tls-secret"]
        .into_iter()
        .chain(allowlists)
    {
        if !reader.has(name) && annotations.contains_key(&format!("{PREFIX}{name}")) {
            reader.refuse(name, "it is empty: set or remove it");
        }
    }
    for (name, value) in &globals.defaults {
        if !(has_allowlist && access::ALLOWLISTS.contains(name)) {
            reader.left.entry(*name).or_insert(value.as_str());
        }
    }
    let mut settings = Settings {
        uses_regex: reader.flag("use-regex").unwrap_or(false),
        is_passthrough: reader.flag("ssl-passthrough").unwrap_or(false),
        redirects_tls_hosts: reader.flag("ssl-redirect").unwrap_or(true),
        redirects_all_hosts: reader.flag("force-ssl-redirect").unwrap_or(false),
        redirects_www: reader
            .tolerant(|reader| reader.flag("from-to-www-redirect"))
            .unwrap_or(false),
        aliases: reader
            .tolerant(|reader| reader.read("server-alias", aliases))
            .unwrap_or_default(),
        app_root: reader.read("app-root", check_path),
        canary: canary::read(&mut reader, references.meter),
        tls: proxy::tls(&mut reader, references),
        ..Settings::default()
    };
    access::read(&mut reader, references, constants, &mut settings);
    proxy::read(&mut reader, references, constants, &mut settings);
    (settings.ignored, settings.refusals) = (reader.ignored, reader.refusals);
    unread.extend(reader.left);
    judge_unread(annotations, unread, &mut settings);
    settings
}

/// Returns a warning for each annotation of an Ingress that has no effect, and an error for each that makes the gateway
/// refuse the Ingress. The values of supported annotations are not checked, because they can refer to other objects.
pub fn check_annotations(annotations: &BTreeMap<String, String>) -> Vec<Result<String, String>> {
    let mut unread = present(annotations, PREFIX);
    unread.retain(|name, _| !catalog::is_supported(name));
    let mut settings = Settings::default();
    judge_unread(annotations, unread, &mut settings);
    let ignored = settings.ignored.into_iter().map(|problem| Ok(problem.message));
    let refused = settings.refusals.into_iter().map(|problem| Err(problem.message));
    ignored.chain(refused).collect()
}

/// Adds the problems with ingress-nginx's `unread` annotations, and with those of other controllers.
fn judge_unread(annotations: &BTreeMap<String, String>, unread: BTreeMap<&str, &str>, settings: &mut Settings) {
    for (name, value) in unread {
        match catalog::judge(name, value) {
            Ok(warning) => settings.ignored.extend(warning),
            Err(refusal) => settings.refusals.push(refusal),
        }
    }
    let foreign = BTreeMap::from_iter(guards::refusals(annotations));
    let is_ignored = |key: &&String| {
        guards::is_of_controller(key) && !key.starts_with(PREFIX) && !foreign.contains_key(key.as_str())
    };
    let ignored = |key| {
        Problem::new(
            "UnsupportedAnnotation",
            format!("{key} is not supported and has no effect"),
        )
    };
    settings
        .ignored
        .extend(annotations.keys().filter(is_ignored).map(ignored));
    settings.refusals.extend(foreign.into_values());
}

fn aliases(text: &str) -> Result<Vec<String>, String> {
    let names = items(text).flat_map(str::split_whitespace).take(ALIASES_MAX + 1);
    let names = Vec::from_iter(names.map(str::to_ascii_lowercase));
    if let Some(name) = names
        .iter()
        .find(|name| !is_host_name(name.strip_prefix("*.").unwrap_or(name)))
    {
        return Err(format!("{name:?} is not a host name"));
    }
    match names.len() > ALIASES_MAX {
        true => Err(format!(
            "it has more than {ALIASES_MAX} names: add rules for them instead"
        )),
        false => Ok(names),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_annotations_reports_only_unsupported_ones() {
        let check = |key: &str| {
            let verdicts = check_annotations(&BTreeMap::from([(key.to_owned(), "x".to_owned())]));
            Vec::from_iter(verdicts.iter().map(Result::is_ok))
        };
        assert!(check("nginx.ingress.kubernetes.io/auth-url").is_empty());
        assert!(check("cert-manager.io/issuer").is_empty());
        assert_eq!(check("nginx.ingress.kubernetes.io/limit-rate"), [true]);
        assert_eq!(check("nginx.ingress.kubernetes.io/server-snippet"), [false]);
        assert_eq!(check("traefik.ingress.kubernetes.io/router.middlewares"), [false]);
    }
}
