//! The route that answers an authentication request whose URL is served by the gateway itself.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use engenho_gateway_config::{Attachment, Mode, Socket, Transport, VALIDATION_LISTENER};
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode};

use crate::proxy::claims;
use crate::proxy::headers::{FORWARDED_FOR, REAL_IP};
use crate::proxy::reply::Refusal;
use crate::proxy::route::backend::{self, Backends, Destination};
use crate::proxy::route::filters::Effects;
use crate::proxy::route::origin::Origin;
use crate::proxy::route::{Subject, access, select, validate};
use crate::tables::filter::Filter;
use crate::tables::hosts::Candidate;
use crate::tables::matching::Path;
use crate::tables::owners::OwnedHost;
use crate::tables::route::Route;
use crate::tables::{Frontend, Tables};
use crate::usage::Slot;

pub(crate) struct LoginServer {
    pub destination: Destination,
    /// True if it may be an application with a wider path, whose page would pass for consent. It must show that it
    /// refuses a client without credentials.
    pub is_doubtful: bool,
    /// The request's place in the route's connection limit.
    pub slot: Option<Slot>,
}

pub(crate) fn missing() -> Refusal {
    Refusal::new(
        StatusCode::NOT_FOUND,
        "the URL needs a route to a login server, without authentication or redirects, in the namespace of the \
         Ingress, of the host's owner, or in engenho.io/share-hosts",
    )
}

/// Returns the frontend at the address of a node or a virtual IP.
pub(crate) fn frontend_at(tables: &Tables, address: SocketAddr) -> Option<Arc<Frontend>> {
    let transport = Transport::Tcp;
    let any = SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port()));
    let at = |address| tables.frontends.get(&Socket { transport, address });
    at(address).or_else(|| at(any)).cloned()
}

/// Finds the server among a frontend's routes, and runs the filters of its rule for the client of `outer`.
pub(crate) fn find(
    outer: &Subject<'_>,
    method: &Method,
    frontend: &Arc<Frontend>,
    asked: &mut Parts,
) -> Result<LoginServer, Refusal> {
    let (authority, target) = validate::head(asked)?;
    let host = select::host_name(&authority);
    let path = validate::path(&target)?;
    let tables = outer.client.worker.shared.tables.load();
    let is_ingress = frontend.is_ingress;
    let listener = frontend.listener(&host).ok_or_else(missing)?;
    let is_passthrough = match listener.mode {
        Mode::Http | Mode::Https if !frontend.requires_certificate => false,
        Mode::Passthrough if is_ingress => true,
        _ => return Err(missing()),
    };
    let is_own = |route: &Route| route.namespace() == outer.route.namespace();
    let (found, is_shadowed) = choose(
        |is_eligible| select::among(&tables, &listener.id, is_ingress, &host, asked, &path, is_eligible),
        is_own,
        |route| has_owners_rights(&tables, is_ingress, &host, route),
    )?;
    // If the server's route is missing, the guarded application would answer in its place.
    if authenticates(found) {
        return Err(missing());
    }
    let slot = if is_own(&found.route) {
        None
    } else {
        enter_namespace(found, outer, method, asked)?
    };
    let subject = Subject {
        client: outer.client,
        is_ingress,
        origin: Origin {
            is_https: true,
            ..outer.origin
        },
        route: &found.route,
        authority: &authority,
        target: &target,
        path: &path,
        matched: &found.matched().path,
    };
    let rule = found.rule();
    let picked = backend::pick(rule)?;
    // Some applications serve the path in `X-Original-URL`, and the author of an Ingress chooses its paths.
    let is_beside = |route: &Route| route.namespace() == found.route.namespace();
    if !is_own(&found.route)
        && let Some(claimed) = select::among(&tables, &listener.id, is_ingress, &host, asked, outer.path, is_beside)?
        && picked.key.as_ref().is_some_and(|key| claimed.rule().has_backend(key))
        && keeps_out(claimed, outer.origin.ip)
    {
        return Err(Refusal::new(
            StatusCode::FORBIDDEN,
            "the server's namespace restricts this path of the same backend; name its Service in auth-url",
        ));
    }
    for filters in [&rule.filters, &picked.filters] {
        if Effects::default().run(filters, asked, &subject)?.is_some() {
            return Err(missing());
        }
    }
    let backends = Backends {
        frontend: Arc::clone(frontend),
        by_key: Arc::clone(&tables.backends),
    };
    // Not the rule's fallback backend, whose page could pass for consent.
    let destination = picked.key.as_ref().and_then(|key| match is_passthrough {
        true => backends.auxiliary(key, true),
        false => backends.get(rule, key),
    });
    let has_own_host = host != select::host_name(outer.authority) && names(&found.route, &host);
    Ok(LoginServer {
        destination: destination.ok_or_else(missing)?,
        is_doubtful: is_shadowed || is_root(found) && !has_own_host,
        slot,
    })
}

/// Returns the match that may answer, and whether clients get another namespace's instead.
///
/// A path that the Ingress's own namespace has for the server comes first, then the routes of the host's owners.
fn choose<'a>(
    best: impl Fn(&dyn Fn(&Route) -> bool) -> Result<Option<&'a Candidate>, Refusal>,
    is_own: impl Fn(&Route) -> bool,
    is_of_owner: impl Fn(&Route) -> bool,
) -> Result<(&'a Candidate, bool), Refusal> {
    let public = best(&|_| true)?.ok_or_else(missing)?;
    if is_own(&public.route) {
        return Ok((public, false));
    }
    if let Some(own) = best(&is_own)?
        && !(is_root(own) || authenticates(own) || matches!(own.matched().path, Path::Regex(..)))
    {
        return Ok((own, true));
    }
    if is_of_owner(&public.route) {
        return Ok((public, false));
    }
    let trusted = best(&|route| is_own(route) || is_of_owner(route))?;
    Ok((trusted.ok_or_else(missing)?, true))
}

fn has_owners_rights(tables: &Tables, is_ingress: bool, host: &str, route: &Route) -> bool {
    // Every namespace's rules without a host are attached there too.
    let is_of_owner = |at: &Attachment| *at.listener == *VALIDATION_LISTENER && !at.hostnames.is_empty();
    match is_ingress {
        true => route.attachments.iter().any(is_of_owner) || route.namespace() == "kube-system",
        false => OwnedHost::find(tables, host).is_some_and(|owned| owned.allows(route)),
    }
}

/// Returns whether a route has the host itself, rather than a wildcard or no host.
fn names(route: &Route, host: &str) -> bool {
    route
        .attachments
        .iter()
        .flat_map(|at| &at.hostnames)
        .any(|name| name == host)
}

fn authenticates(found: &Candidate) -> bool {
    found
        .rule()
        .guards
        .as_ref()
        .is_some_and(|guards| guards.authenticates())
}

/// Returns whether a rule requires a login, or refuses the client's address.
fn keeps_out(found: &Candidate, client: IpAddr) -> bool {
    let refuses = |filter: &Filter| match filter {
        Filter::Sources(ranges, is_allow_list) => access::check_source(client, ranges, *is_allow_list).is_err(),
        _ => false,
    };
    authenticates(found) || found.rule().filters.iter().any(refuses)
}

fn is_root(found: &Candidate) -> bool {
    found.matched().is_fallback || found.matched().path.rank() <= "/".len()
}

/// Returns the value that a claim about the target has for the client's request.
fn true_claim(outer: &Subject<'_>, method: &Method, name: &str, claimed: &HeaderValue) -> Option<HeaderValue> {
    match name {
        "x-original-url" | "x-forwarded-url" => {
            // Behind a proxy that ends TLS, a snippet supplies the scheme.
            let is_https = claimed.as_bytes().starts_with(b"https://");
            let scheme = if is_https { "https" } else { outer.origin.scheme() };
            format!("{scheme}://{}{}", outer.authority, outer.target).parse().ok()
        }
        "x-original-uri" | "x-forwarded-uri" => outer.target.as_str().parse().ok(),
        "x-original-host" | "x-forwarded-host" => outer.authority.as_str().parse().ok(),
        "x-original-method" | "x-forwarded-method" => method.as_str().parse().ok(),
        // The page to return to after a login, which any client can also put into the query.
        "x-auth-request-redirect" => Some(claimed.clone()),
        _ => None,
    }
}

/// Keeps the author of an Ingress from choosing the client or the request that another namespace sees, and from avoiding
/// its rate limits.
fn enter_namespace(
    found: &Candidate,
    outer: &Subject<'_>,
    method: &Method,
    asked: &mut Parts,
) -> Result<Option<Slot>, Refusal> {
    let client = outer.origin.ip;
    claims::remove_identity(&mut asked.headers);
    claims::correct_target(&mut asked.headers, |name, claimed| {
        true_claim(outer, method, name, claimed)
    });
    if let Ok(address) = HeaderValue::try_from(client.to_string()) {
        asked.headers.insert(FORWARDED_FOR, address.clone());
        asked.headers.insert(REAL_IP, address);
    }
    match &found.rule().guards {
        Some(guards) => super::limit(guards, &found.route.stats.usage, client),
        None => Ok(None),
    }
}
