//! The route that answers an authentication request whose URL is served by the gateway itself.

use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;

use engenho_gateway_config::{Attachment, Mode, Socket, Transport, VALIDATION_LISTENER};
use http::request::Parts;
use http::{HeaderValue, StatusCode};

use crate::proxy::claims;
use crate::proxy::headers::{FORWARDED_FOR, REAL_IP};
use crate::proxy::reply::Refusal;
use crate::proxy::route::backend::{self, Backends, Destination};
use crate::proxy::route::filters::Effects;
use crate::proxy::route::origin::Origin;
use crate::proxy::route::{Subject, select, validate};
use crate::tables::hosts::Candidate;
use crate::tables::matching::Path;
use crate::tables::owners::OwnedHost;
use crate::tables::route::Route;
use crate::tables::{Frontend, Tables};
use crate::usage::Slot;

pub struct LoginServer {
    pub destination: Destination,
    /// True if it may be an application with a wider path, whose page would pass for consent. It must show that it
    /// refuses a client without credentials.
    pub is_doubtful: bool,
    /// The request's place in the route's connection limit.
    pub slot: Option<Slot>,
}

pub fn missing() -> Refusal {
    Refusal::new(
        StatusCode::NOT_FOUND,
        "the URL needs a route to a login server, without authentication or redirects, in the namespace of the \
         Ingress, of the host's owner, or in engenho.io/share-hosts",
    )
}

/// Returns the frontend at the address of a node or a virtual IP.
pub fn frontend_at(tables: &Tables, address: SocketAddr) -> Option<Arc<Frontend>> {
    let (transport, any) = (
        Transport::Tcp,
        SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port())),
    );
    let at = |address| tables.frontends.get(&Socket { transport, address });
    at(address).or_else(|| at(any)).cloned()
}

/// Finds the server among a frontend's routes, and runs the filters of its rule for the client of `outer`.
pub fn find(outer: &Subject<'_>, frontend: &Arc<Frontend>, asked: &mut Parts) -> Result<LoginServer, Refusal> {
    let (authority, target) = validate::head(asked)?;
    let (host, path) = (select::host_name(&authority), validate::path(&target)?);
    let (tables, is_ingress) = (outer.client.worker.shared.tables.load(), frontend.is_ingress);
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
        enter_namespace(found, outer, asked)?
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

fn is_root(found: &Candidate) -> bool {
    found.matched().is_fallback || found.matched().path.rank() <= "/".len()
}

/// Keeps the author of an Ingress from choosing the client that another namespace sees, or avoiding its rate limits.
fn enter_namespace(found: &Candidate, outer: &Subject<'_>, asked: &mut Parts) -> Result<Option<Slot>, Refusal> {
    let client = outer.origin.ip;
    claims::remove_identity(&mut asked.headers);
    if let Ok(address) = HeaderValue::try_from(client.to_string()) {
        asked.headers.insert(FORWARDED_FOR, address.clone());
        asked.headers.insert(REAL_IP, address);
    }
    match &found.rule().guards {
        Some(guards) => super::limit(guards, &found.route.stats.usage, client),
        None => Ok(None),
    }
}
