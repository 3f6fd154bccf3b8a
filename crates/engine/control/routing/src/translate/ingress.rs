//! Ingresses. All of them share two listeners, on ports 80 and 443.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use engenho_controller_runtime::Key;
use engenho_gateway_config::hostname::covers;
use engenho_gateway_config::{
    self as config, BackendRef, Entry, Filter, Match, PathMatch, PathRewrite, Redirect, Rule, is_validation_path,
};
use foundation::ordered::Order;
use k8s_openapi::api::networking::v1::{HTTPIngressPath, IngressBackend, IngressSpec};

use super::admission::{Scope, Uses};
use super::annotations::{self, Login, Settings};
use super::backends::{BackendId, Port};
use super::budget::{INDEX_BYTES, Meter, host_bytes, weight};
use super::closure::{blocking, widened_path};
use super::context::{Context, certificate_key};
use super::owners::{Claim, wildcard_of};
use super::paths::{adapt, conditions, is_listed, text_of};
use super::reader::Constants;
use super::references::References;
use super::report::Problem;
use super::sites::HostRoute;
use super::{Certificate, Cluster};
use crate::api::{Id, Kind, Object, Objects};
use crate::names::{CLASS, CONTROLLER, DEFAULT_CLASS};

/// The name of the shared frontends, and the ids of their listeners.
pub(crate) const GATEWAY: &str = "ingress";
pub(crate) const HTTP_LISTENER: &str = "ingress/http";
pub(crate) const HTTPS_LISTENER: &str = "ingress/https";

/// Warnings of one translation. Each becomes an Event.
const WARNINGS_MAX: usize = 16;
/// Charge for a match besides its JSON. It is indexed for three listeners.
const MATCH_BYTES: usize = 96 + 3 * INDEX_BYTES;
/// Charge for an item of `tls`, which may become an ACME order.
const TLS_BYTES: usize = 1_024;

type Ingress = Object<IngressSpec>;

/// An item of `tls`.
pub(crate) struct Tls {
    /// The hosts that it lists, or else the certificate's names.
    pub names: Vec<String>,
    pub has_secret: bool,
    /// `None` if the Secret is unusable.
    pub certificate: Option<(config::Key, Arc<Entry>)>,
}

/// The result for one Ingress.
#[derive(Default)]
pub(crate) struct IngressPlan {
    /// False if it belongs to another controller.
    pub is_ours: bool,
    pub is_canary: bool,
    pub is_too_large: bool,
    /// True if it checks clients' certificates.
    pub checks_certificate: bool,
    /// True if all paths of its hosts must check them.
    pub requires_certificate: bool,
    pub login: Option<Login>,
    /// A host, and its other names.
    pub aliases: Option<(String, Vec<String>)>,
    /// The host names that it uses without naming them in a rule.
    pub implied_hosts: Vec<String>,
    /// By host, which is empty for any host.
    pub routes: BTreeMap<String, HostRoute>,
    pub tls: Vec<Tls>,
    pub uses: Uses,
    pub claims: Vec<Claim>,
    pub warnings: Vec<Problem>,
}

impl AsRef<Uses> for IngressPlan {
    fn as_ref(&self) -> &Uses {
        &self.uses
    }
}

/// An Ingress without a class is ours only if one of our classes is marked as the default.
fn is_ours(ingress: &Ingress, objects: &Objects) -> bool {
    let mut classes = objects
        .ingress_classes
        .values()
        .filter(|class| class.spec.controller.as_deref() == Some(CONTROLLER));
    match class_of(ingress) {
        Some(name) => classes.any(|class| *class.id.key.name == *name),
        None => classes.any(|class| class.annotation(DEFAULT_CLASS) == Some("true")),
    }
}

fn class_of(ingress: &Ingress) -> Option<&str> {
    ingress
        .spec
        .ingress_class_name
        .as_deref()
        .or(ingress.annotation("kubernetes.io/ingress.class"))
}

/// Returns the warning for an Ingress that belongs to no IngressClass.
fn unclaimed(ingress: &Ingress, objects: &Objects) -> Option<Problem> {
    let classes = || objects.ingress_classes.values();
    let message = match class_of(ingress) {
        None if classes().all(|class| class.annotation(DEFAULT_CLASS) != Some("true")) => format!(
            "the Ingress has no class, and no IngressClass is the default, so the built-in gateway does not serve it: \
             set ingressClassName to {CLASS}, or run `kubectl annotate --overwrite ingressclass {CLASS} {DEFAULT_CLASS}=true`"
        ),
        Some(name) if name != CLASS && classes().all(|class| *class.id.key.name != *name) => format!(
            "the IngressClass {name:?} does not exist: set ingressClassName to {CLASS} for the built-in gateway"
        ),
        _ => return None,
    };
    Some(Problem::new("NoIngressClass", message))
}

/// Reads the annotations. The variables of a Service are known if all paths lead to the same one.
fn settings_of(ingress: &Ingress, references: &References<'_>) -> Settings {
    let mut constants = vec![
        ("namespace", ingress.namespace().to_owned()),
        ("ingress_name", ingress.id.key.name.to_string()),
        ("server_name", "${host}".to_owned()),
    ];
    let mut backends = paths(ingress)
        .map(|(_, path)| &path.backend)
        .chain(&ingress.spec.default_backend);
    let only = backends.next().filter(|first| backends.all(|other| other == *first));
    if let Some(service) = only.and_then(|backend| backend.service.as_ref()) {
        let port = service.port.clone().unwrap_or_default();
        let port = port.number.map(|number| number.to_string()).or(port.name);
        constants.extend([
            ("service_name", service.name.clone()),
            ("service_port", port.unwrap_or_default()),
        ]);
    }
    annotations::read(&ingress.annotations, &Constants(constants), references)
}

/// Returns the host of each rule, which is empty for any host.
pub(crate) fn hosts(ingress: &Ingress) -> impl Iterator<Item = &str> {
    ingress
        .spec
        .rules
        .iter()
        .flatten()
        .map(|rule| rule.host.as_deref().unwrap_or_default())
}

pub(crate) fn tls_hosts(ingress: &Ingress) -> impl Iterator<Item = &str> {
    ingress
        .spec
        .tls
        .iter()
        .flatten()
        .flat_map(|tls| tls.hosts.iter().flatten())
        .map(String::as_str)
}

/// Returns each path with its host.
fn paths(ingress: &Ingress) -> impl Iterator<Item = (&str, &HTTPIngressPath)> {
    ingress.spec.rules.iter().flatten().flat_map(|rule| {
        let paths = rule.http.iter().flat_map(|http| &http.paths);
        paths.map(|path| (rule.host.as_deref().unwrap_or_default(), path))
    })
}

type Main<'a> = (&'a Ingress, &'a HTTPIngressPath);

/// The oldest Ingress for each host and path that is no canary. A namespace is indexed when a canary needs it.
pub(crate) struct Mains<'a> {
    objects: &'a Objects,
    by_namespace: RefCell<HashMap<&'a str, HashMap<(&'a str, &'a str), Main<'a>>>>,
}

impl<'a> Mains<'a> {
    pub(crate) fn new(objects: &'a Objects) -> Self {
        Self {
            objects,
            by_namespace: RefCell::default(),
        }
    }

    fn find(&self, namespace: &'a str, host: &'a str, path: &'a HTTPIngressPath) -> Option<Main<'a>> {
        let index = || {
            let from = self.objects.ingresses.range(Id::new(Kind::Ingress, namespace, "")..);
            let own = from
                .map(|(_, other)| &**other)
                .take_while(|other| other.namespace() == namespace);
            let mut mains = Vec::from_iter(
                own.filter(|other| is_ours(other, self.objects) && !annotations::is_canary(&other.annotations)),
            );
            mains.order_by_key(|main| main.age());
            let mut index = HashMap::new();
            for (main, (host, path)) in mains
                .into_iter()
                .flat_map(|main| paths(main).map(move |path| (main, path)))
            {
                index.entry((host, text_of(path))).or_insert((main, path));
            }
            index
        };
        let mut by_namespace = self.by_namespace.borrow_mut();
        by_namespace
            .entry(namespace)
            .or_insert_with(index)
            .get(&(host, text_of(path)))
            .copied()
    }
}

/// The rules for one host.
#[derive(Default)]
struct Rules {
    rules: Vec<Rule>,
    /// See [`HostRoute`].
    followers: Vec<usize>,
    is_unchecked: bool,
    is_www_redirect: bool,
    blocked: Vec<Match>,
}

struct Translation<'a> {
    ingress: &'a Ingress,
    references: References<'a>,
    meter: &'a Meter,
    /// The hosts and wildcards under `tls`.
    secure: BTreeSet<&'a str>,
    hosts: BTreeMap<String, Rules>,
    plan: IngressPlan,
}

/// The result is incomplete if it exceeds `meter`.
pub(crate) fn translate<'a>(
    ingress: &'a Ingress,
    mains: &Mains<'a>,
    context: &Context,
    cluster: &dyn Cluster,
    scope: Scope<'_>,
    meter: &Meter,
) -> IngressPlan {
    if !is_ours(ingress, mains.objects) {
        return IngressPlan {
            warnings: Vec::from_iter(unclaimed(ingress, mains.objects)),
            ..IngressPlan::default()
        };
    }
    let references = References {
        from: &ingress.id,
        cluster,
        context,
        meter,
        is_privileged: false,
    };
    let plan = IngressPlan {
        is_ours: true,
        requires_certificate: annotations::requires_certificate(&ingress.annotations),
        is_too_large: !matches!(scope, Scope::Whole),
        is_canary: annotations::is_canary(&ingress.annotations),
        ..IngressPlan::default()
    };
    let mut settings = match scope {
        Scope::Whole => settings_of(ingress, &references),
        Scope::Blocked(problem) | Scope::Status(problem) => annotations::refused(&ingress.annotations, problem),
    };
    let mut translation = Translation {
        ingress,
        references,
        meter,
        secure: BTreeSet::new(),
        hosts: BTreeMap::new(),
        plan,
    };
    if !translation.plan.is_canary {
        let is_own_host = |name: &str| hosts(ingress).any(|host| host == name);
        translation.plan.login = Login::of(&ingress.annotations, &context.globals.auth, &settings, is_own_host);
    }
    for refusal in &settings.refusals {
        translation.warn(Problem::new(
            refusal.reason,
            format!("{}; the Ingress is not served", refusal.message),
        ));
    }
    if matches!(scope, Scope::Status(_)) || translation.plan.is_canary && !settings.refusals.is_empty() {
        return translation.plan;
    }
    meter.charge(hosts(ingress).chain(tls_hosts(ingress)).map(host_bytes).sum());
    match &settings.canary {
        Some(shares) => translation.canary_rules(shares, ingress, mains),
        None => {
            translation.other_names(&settings);
            translation.certificates();
            translation.rules(&settings);
        }
    }
    let is_passthrough =
        settings.is_passthrough && settings.canary.is_none() && translation.may_pass_through(&settings);
    for problem in std::mem::take(&mut settings.ignored) {
        translation.warn(problem);
    }
    translation.finish(is_passthrough)
}

impl<'a> Translation<'a> {
    fn warn(&mut self, problem: Problem) {
        if self.plan.warnings.len() < WARNINGS_MAX && !self.plan.warnings.contains(&problem) {
            self.plan.warnings.push(problem);
        }
    }

    fn lists(&self, host: &str) -> bool {
        self.secure.contains(host) || wildcard_of(host).is_some_and(|wildcard| self.secure.contains(wildcard.as_str()))
    }

    fn finish(mut self, is_passthrough: bool) -> IngressPlan {
        let (ingress, name) = (self.ingress, self.ingress.id.to_string());
        if !self.meter.charge(weight(&Vec::from_iter(
            self.plan.warnings.iter().map(|warning| &warning.message),
        ))) {
            return self.plan;
        }
        let mut names: BTreeMap<&str, bool> = self
            .secure
            .iter()
            .map(|host| (*host, self.hosts.contains_key("")))
            .collect();
        // A wildcard certificate says nothing about the names that other namespaces serve.
        names.retain(|host, _| !host.starts_with('*'));
        names.extend(hosts(ingress).filter(|host| !host.is_empty()).map(|host| (host, true)));
        names.extend(self.plan.implied_hosts.iter().map(|host| (host.as_str(), true)));
        let claim = |(host, is_served): (&str, bool)| Claim {
            host: host.into(),
            is_served,
            wants_certificate: self.lists(host),
            sponsor: None,
        };
        self.plan.claims = names.into_iter().map(claim).collect();
        for (
            host,
            Rules {
                mut rules,
                followers,
                is_unchecked,
                is_www_redirect,
                blocked,
            },
        ) in self.hosts
        {
            if !self.meter.charge(512 + 2 * name.len()) {
                break;
            }
            rules.extend((!blocked.is_empty()).then(|| blocking(blocked)));
            rules.shrink_to_fit();
            let route = config::Route {
                name: name.clone(),
                created: ingress.created,
                attachments: Vec::new(),
                rules,
            };
            let mut route = HostRoute::new(
                format!("{name}/{host}").into(),
                route,
                is_passthrough && !host.is_empty() && !is_www_redirect,
                followers,
            );
            (route.is_unchecked, route.is_www_redirect) = (is_unchecked, is_www_redirect);
            self.plan.routes.insert(host, route);
        }
        self.plan
    }

    /// Passthrough runs no filters, so it would bypass access control.
    fn may_pass_through(&mut self, settings: &Settings) -> bool {
        if settings.is_guarded() {
            let message = "ssl-passthrough cannot be combined with source ranges, authentication or rate limits, and has no effect";
            self.warn(Problem::new("UnsupportedAnnotation", message));
        }
        !settings.is_guarded() && settings.refusals.is_empty()
    }

    /// Adds the aliases of the first host, and the redirects to each host from its name with or without `www.`.
    fn other_names(&mut self, settings: &Settings) {
        let ingress = self.ingress;
        if let Some(host) = hosts(ingress).find(|host| !host.is_empty() && !settings.aliases.is_empty()) {
            self.meter
                .charge(settings.aliases.len() * paths(ingress).count() * 3 * INDEX_BYTES);
            self.plan.aliases = Some((host.to_owned(), settings.aliases.clone()));
            self.plan.implied_hosts.clone_from(&settings.aliases);
        }
        let own = BTreeSet::from_iter(hosts(ingress).filter(|_| settings.redirects_www));
        for host in own.iter().filter(|host| !host.is_empty() && !host.starts_with('*')) {
            let other = host
                .strip_prefix("www.")
                .map_or_else(|| format!("www.{host}"), str::to_owned);
            let rule = redirect_to(host);
            if !own.contains(other.as_str()) && self.meter.charge(weight(&rule) + size_of::<Rule>() + MATCH_BYTES) {
                let rules = Rules {
                    rules: vec![rule],
                    is_www_redirect: true,
                    ..Rules::default()
                };
                self.hosts.insert(other.clone(), rules);
                self.plan.implied_hosts.push(other);
            }
        }
        self.meter
            .charge(self.plan.implied_hosts.iter().map(|host| host_bytes(host)).sum());
    }

    /// Returns whether there is a default certificate, and `found` is for none of `hosts`.
    fn prefers_default(&self, found: &Certificate, hosts: &[String]) -> bool {
        let fits = |host: &String| found.names.iter().any(|name| covers(name, host) || covers(host, name));
        self.references.context.globals.certificate.is_some()
            && !hosts.is_empty()
            && !found.names.is_empty()
            && hosts
                .iter()
                .all(|host| !fits(host) && self.meter.work(found.name_bytes))
    }

    fn certificates(&mut self) {
        for tls in self.ingress.spec.tls.iter().flatten() {
            if !self.meter.charge(TLS_BYTES) {
                return;
            }
            self.secure.extend(tls.hosts.iter().flatten().map(String::as_str));
            let name = tls.secret_name.as_deref().filter(|name| !name.is_empty());
            let mut item = Tls {
                names: tls.hosts.clone().unwrap_or_default(),
                has_secret: name.is_some(),
                certificate: None,
            };
            if let Some(secret) = name.map(|name| Key::new(self.ingress.namespace(), name)) {
                match self.references.cluster.certificate(&secret) {
                    Ok(found) if self.prefers_default(&found, &item.names) => self.warn(Problem::new(
                        "InvalidCertificate",
                        format!("the Secret {secret} is for other hosts; the default certificate is served"),
                    )),
                    Ok(found) => {
                        if item.names.is_empty() && self.meter.work(found.name_bytes) {
                            item.names.clone_from(&found.names);
                        }
                        let implied = &self.plan.implied_hosts;
                        if self.meter.work(implied.len().saturating_mul(found.name_bytes)) {
                            let is_covered = |host: &&String| found.names.iter().any(|name| covers(name, host));
                            item.names.extend(implied.iter().filter(is_covered).cloned());
                        }
                        let key = certificate_key(&secret);
                        self.plan.uses.certificates.insert(Arc::clone(&key), found.bytes);
                        item.certificate = Some((key, Arc::clone(&found.entry)));
                    }
                    Err(why) => self.warn(Problem::new(
                        "InvalidCertificate",
                        format!("{why}; a self-signed or the default certificate is served"),
                    )),
                }
            }
            self.plan.tls.push(item);
        }
    }

    fn rules(&mut self, settings: &Settings) {
        let ingress = self.ingress;
        let mut fallbacks = BTreeSet::from_iter(hosts(ingress));
        fallbacks.extend(fallbacks.is_empty().then_some(""));
        if ingress.spec.default_backend.is_none() {
            // A host without paths needs no backend to redirect.
            let with_paths = BTreeSet::from_iter(paths(ingress).map(|(host, _)| host));
            fallbacks.retain(|host| settings.redirects() && !host.is_empty() && !with_paths.contains(host));
        }
        // Each rule has a copy of what the annotations say.
        let count = paths(ingress).count() + fallbacks.len();
        self.meter.charge(count.saturating_mul(settings.rule_bytes()));
        for (host, path) in paths(ingress) {
            if self.meter.is_exceeded() {
                return;
            }
            let whole = |path| Match {
                path,
                ..Match::default()
            };
            match conditions(path, settings, &self.references) {
                Ok(matched) => self.add(settings, host, matched, text_of(path), Some(&path.backend)),
                Err(why) => {
                    if settings.is_guarded() || !settings.refusals.is_empty() {
                        self.block(host, vec![whole(widened_path(text_of(path), self.meter))]);
                    }
                    self.warn(Problem::new("InvalidPath", why));
                }
            }
        }
        for host in fallbacks {
            if !self.meter.is_exceeded() {
                self.add(
                    settings,
                    host,
                    vec![Match {
                        is_fallback: true,
                        ..Match::default()
                    }],
                    "/",
                    ingress.spec.default_backend.as_ref(),
                );
            }
        }
        if let Some(rule) = settings.app_root.as_deref().map(app_root)
            && self
                .meter
                .charge(self.hosts.len().saturating_mul(weight(&rule) + MATCH_BYTES))
        {
            self.hosts
                .values_mut()
                .filter(|host| !host.is_www_redirect)
                .for_each(|host| host.rules.push(rule.clone()));
        }
    }

    /// A canary gets a share of the requests of the Ingress in its namespace with the same host and path. That Ingress's
    /// annotations apply.
    fn canary_rules<'m: 'a>(&mut self, shares: &[Match], ingress: &'m Ingress, mains: &Mains<'m>) {
        let before = self.meter.cost().bytes;
        let values = shares
            .iter()
            .flat_map(|condition| condition.headers.iter().chain(&condition.unless));
        for value in values.filter(|value| value.is_regex) {
            if let Err(why) = self.meter.regex(&[], value.value.clone()) {
                self.warn(Problem::new("InvalidAnnotation", why));
            }
        }
        let (condition_bytes, mut known) = (self.meter.cost().bytes - before + weight(&shares), BTreeMap::new());
        for (host, path) in paths(ingress) {
            let Some((main, same)) = mains.find(ingress.namespace(), host, path) else {
                let message = format!(
                    "no other Ingress of the class {CLASS} in this namespace has the path {host}{}",
                    text_of(path)
                );
                self.warn(Problem::new("CanaryWithoutMain", message));
                continue;
            };
            if !known.contains_key(&main.id)
                && self.meter.work(
                    main.annotations
                        .iter()
                        .map(|(key, value)| key.len() + value.len())
                        .sum(),
                )
            {
                let settings = settings_of(main, &self.references);
                known.insert(&main.id, (settings.rule_bytes(), settings));
            }
            let Some((_, settings)) = known
                .get(&main.id)
                .filter(|(bytes, _)| self.meter.work(bytes + condition_bytes))
            else {
                return;
            };
            let matched = |share: &Match| -> Result<Vec<Match>, String> {
                let all = conditions(same, settings, &self.references)?;
                let shared = |own: Match| Match {
                    path: own.path,
                    is_partial: own.is_partial,
                    ..share.clone()
                };
                Ok(all.into_iter().map(shared).collect())
            };
            match shares.iter().map(matched).collect::<Result<Vec<_>, _>>() {
                Ok(matches) => self.add(settings, host, matches.concat(), text_of(path), Some(&path.backend)),
                Err(why) => self.warn(Problem::new("InvalidPath", why)),
            }
        }
    }

    fn block(&mut self, host: &'a str, matches: Vec<Match>) {
        self.meter.charge(weight(&matches) + matches.len() * MATCH_BYTES);
        self.hosts.entry(host.to_owned()).or_default().blocked.extend(matches);
    }

    /// Adds a rule, whose [`Settings::rule_bytes`] are paid. A refused Ingress keeps its paths, so that no wider rule
    /// serves them.
    fn add(
        &mut self,
        settings: &Settings,
        host: &'a str,
        matches: Vec<Match>,
        text: &str,
        backend: Option<&IngressBackend>,
    ) {
        if !settings.refusals.is_empty() {
            return self.block(host, matches);
        }
        let mut rule = Rule {
            matches,
            ..settings.rule.clone()
        };
        let globals = &self.references.context.globals;
        adapt(&mut rule, text, settings, globals);
        // As in nginx, the paths with which cert-manager solves a challenge answer without TLS.
        let is_plain = is_listed(text, &globals.plain_paths);
        let is_redirected = settings.redirects_all_hosts
            || settings.redirects_tls_hosts && (settings.is_passthrough || self.lists(host));
        if is_redirected && !is_plain {
            rule.filters.insert(0, Filter::RequireTls);
        }
        if let Some(backend) = backend
            && rule.options.as_ref().is_none_or(|options| options.redirect.is_none())
        {
            self.set_backend(&mut rule, settings, backend);
        }
        self.plan.uses.backends.extend(settings.backends.iter().cloned());
        let cookie_bytes = if rule.affinity.is_some() { weight(&text) } else { 0 };
        self.meter
            .charge(weight(&(&rule.matches, &rule.backends)) + rule.matches.len() * MATCH_BYTES + cookie_bytes);
        let check = rule
            .guards
            .as_ref()
            .and_then(|guards| guards.client_certificate.as_ref());
        self.plan.checks_certificate |= check.is_some();
        let rules = self.hosts.entry(host.to_owned()).or_default();
        let is_solver = is_validation_path(text) && !text.contains('|');
        rules.is_unchecked |= check.is_none_or(|check| check.is_optional) && !is_solver;
        if settings.redirects_tls_hosts && !is_redirected && !is_plain && !is_solver {
            rules.followers.push(rules.rules.len());
        }
        rules.rules.push(rule);
    }

    fn set_backend(&mut self, rule: &mut Rule, settings: &Settings, backend: &IngressBackend) {
        let key = match self.backend(backend) {
            Ok(mut id) => {
                if rule.unverified_tls {
                    settings.tls.apply(&mut id, &self.references);
                }
                let key = id.key();
                self.plan.uses.backends.insert(id);
                Some(key)
            }
            Err(problem) => {
                self.warn(problem);
                rule.options
                    .as_ref()
                    .and_then(|options| options.fallback_backend.clone())
            }
        };
        match key {
            None => rule.filters.push(Filter::Respond(503)),
            key => {
                rule.backends = vec![BackendRef {
                    key,
                    weight: 1,
                    filters: Vec::new(),
                }]
            }
        }
    }

    fn backend(&self, backend: &IngressBackend) -> Result<BackendId, Problem> {
        let service = backend
            .service
            .as_ref()
            .ok_or_else(|| Problem::new("InvalidKind", "a backend must be a Service"))?;
        let port = service.port.as_ref();
        let number = port
            .and_then(|port| port.number)
            .filter(|number| *number != 0)
            .map(Port::Number);
        let port = number.unwrap_or(Port::Name(
            port.and_then(|port| port.name.as_deref()).unwrap_or_default(),
        ));
        self.references
            .service(Key::new(self.ingress.namespace(), &service.name), port)
    }
}

fn redirect_to(host: &str) -> Rule {
    Rule {
        matches: vec![Match {
            is_fallback: true,
            ..Match::default()
        }],
        filters: vec![Filter::Redirect(Redirect {
            status: 308,
            hostname: Some(host.to_owned()),
            ..Redirect::default()
        })],
        ..Rule::default()
    }
}

fn app_root(root: &str) -> Rule {
    Rule {
        matches: vec![Match {
            path: PathMatch::Exact("/".to_owned()),
            ..Match::default()
        }],
        filters: vec![Filter::Redirect(Redirect {
            status: 302,
            path: Some(PathRewrite::Full(root.to_owned())),
            ..Redirect::default()
        })],
        ..Rule::default()
    }
}
