//! The stages of an HTTP request. Each concern has its own module, and this file only puts them in order.
//!
//! | Order | Stages | Function |
//! |---|---|---|
//! | Before a route is known | `validate`, `reentry`, `acme`, `select` | [`serve`] |
//! | The route's filters, in their configured order | `access`, `cors`, `redirect`, `rewrite`, `modify_headers` | [`serve`] |
//! | Only with guards or proxy options | `guards`, `variables`, `relocate`, `subrequest` | [`extended::serve`] |
//! | After the filters | `backend`, the body limit, `mirror` | [`prepare`] |
//! | Around the call of the backend | `upgrade`, `policy`, `affinity` | [`forward`] |
//!
//! A stage passes the request on, answers it with a [`Reply`], or fails it with a [`Refusal`]. Once a route is known,
//! its response filters apply to all three.

mod access;
mod acme;
mod affinity;
mod backend;
mod cors;
mod extended;
mod filters;
mod guards;
mod mirror;
mod modify_headers;
mod origin;
mod outcome;
mod policy;
mod redirect;
mod reentry;
mod relocate;
mod rewrite;
pub(crate) mod select;
mod subrequest;
mod upgrade;
pub(crate) mod validate;
mod variables;

use std::ops::ControlFlow;
use std::sync::Arc;

use http::request::Parts;
use http::uri::{Authority, PathAndQuery};
use http::{Request, Response, StatusCode};
use http_body::Body;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;

use self::backend::{Backends, Destination};
use self::extended::Filtered;
use self::filters::Effects;
pub(crate) use self::guards::Presented;
use self::origin::Origin;
pub(crate) use self::outcome::Outcome;
use self::relocate::Relocation;
use super::body::{Download, Upload};
use super::reply::{Refusal, Reply};
use super::upstream::Call;
use super::{Client, headers};
use crate::tables::external::Fault;
use crate::tables::matching::Path;
use crate::tables::policy::Policy;
use crate::tables::route::{Route, Rule};

/// The facts about a request that filters read.
pub(crate) struct Subject<'a> {
    client: &'a Client,
    origin: Origin,
    is_ingress: bool,
    route: &'a Route,
    authority: &'a Authority,
    /// The path and query as the client sent them.
    target: &'a PathAndQuery,
    /// The normalised path, and the condition that it satisfied.
    path: &'a str,
    matched: &'a Path,
}

/// A request that is ready for its backend.
struct Outbound {
    request: Request<Upload>,
    destination: Destination,
    /// Set if the request asks the backend to switch protocols.
    upgrade: Option<OnUpgrade>,
    /// The affinity id of the endpoint to try first, on a rule without an affinity cookie.
    preferred: Option<String>,
    is_https: bool,
}

/// Takes a request through all stages. Fails only if it is refused before a route is known.
pub(super) async fn serve(
    client: &Arc<Client>,
    mut head: Parts,
    body: Incoming,
    outcome: &mut Outcome,
) -> Result<Response<Download>, Refusal> {
    let (authority, target) = validate::head(&head)?;
    let path = validate::path(&target)?;
    // The tables are released before the backend is called, so that slow requests do not keep old versions in memory.
    let (candidate, policy, backends, origin, vouched) = {
        let tables = client.worker.shared.tables.load();
        let frontend = select::frontend(&tables, client)?;
        let (origin, vouched) = Origin::of(client, &frontend.edge, &head.headers);
        outcome.client.set_ip(origin.ip);
        reentry::check(&tables.perimeter, client, origin.is_vouched, &head.headers)?;
        if let Some(reply) = acme::answer(&tables, frontend, &path) {
            return Ok(outcome.reply(reply));
        }
        let host = select::host_name(&authority);
        let candidate = select::find(&tables, frontend, client, &host, &head, &path)?.clone();
        let policy = tables.policies.get(&*candidate.route.name).cloned();
        let backends = Backends {
            frontend: Arc::clone(frontend),
            by_key: Arc::clone(&tables.backends),
        };
        (candidate, policy, backends, origin, vouched)
    };
    outcome.route = Some(Arc::clone(&candidate.route));
    let (rule, mut effects) = (candidate.rule(), Effects::default());
    let subject = Subject {
        client,
        origin,
        is_ingress: backends.frontend.is_ingress,
        route: &candidate.route,
        authority: &authority,
        target: &target,
        path: &path,
        matched: &candidate.matched().path,
    };
    let protocol = headers::upgrade(&head).filter(|_| body.is_end_stream());
    headers::forward(&mut head, &authority, client, origin.is_vouched);
    if subject.is_ingress {
        headers::add_for_ingress(&mut head.headers, origin.scheme());
    }
    for (name, value) in vouched {
        head.headers.insert(name, value);
    }
    let verdict =
        rewrite::to_origin_form(&mut head, &subject).and_then(|()| effects.run(&rule.filters, &mut head, &subject));
    let request = Filtered {
        head,
        body,
        protocol,
        verdict,
    };
    let policy = policy.as_deref();
    let result = if rule.guards.is_some() || rule.options.is_some() {
        let usage = &candidate.route.stats.usage;
        Box::pin(extended::serve(
            client,
            rule,
            usage,
            policy,
            &subject,
            backends,
            &mut effects,
            request,
            outcome,
        ))
        .await
    } else {
        let mut prepared = prepare(rule, &subject, &backends, &mut effects, request);
        drop(backends);
        match prepared {
            Ok(ControlFlow::Continue(ref mut outbound)) => forward(client, rule, policy, outbound, None, outcome).await,
            Ok(ControlFlow::Break(reply)) => Ok(outcome.reply(reply)),
            Err(refusal) => Err(refusal),
        }
    };
    let mut response = result.unwrap_or_else(|refusal| outcome.refuse(refusal));
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        effects.change_response(response.headers_mut());
    }
    Ok(response)
}

/// Turns the client's request into that for a backend, unless a filter answers it.
fn prepare<'a>(
    rule: &'a Rule,
    subject: &Subject<'_>,
    backends: &Backends,
    effects: &mut Effects<'a>,
    request: Filtered,
) -> Result<ControlFlow<Reply, Outbound>, Refusal> {
    let Filtered {
        mut head,
        body,
        protocol,
        verdict,
    } = request;
    if let Some(reply) = verdict? {
        return Ok(ControlFlow::Break(reply));
    }
    let picked = backend::pick(rule)?;
    if let Some(reply) = effects.run(&picked.filters, &mut head, subject)? {
        return Ok(ControlFlow::Break(reply));
    }
    let destination = backends.resolve(rule, picked)?;
    let mut request = Request::from_parts(head, limit_body(body, effects.body_bytes_max)?);
    for copy_to in effects.mirrors.iter().filter_map(|to| backends.get(rule, &to.backend)) {
        mirror::send(subject.client, copy_to, &mut request);
    }
    let protocol = protocol.filter(|_| !destination.dialer.http2);
    let upgrade = protocol.map(|protocol| upgrade::offer(&mut request, protocol));
    Ok(ControlFlow::Continue(Outbound {
        request,
        destination,
        upgrade,
        preferred: None,
        is_https: subject.origin.is_https,
    }))
}

/// Refuses a body whose declared length is too large. Any other fails when it reaches the limit.
fn limit_body(body: Incoming, bytes_max: Option<u64>) -> Result<Upload, Refusal> {
    match bytes_max.is_some_and(|bytes_max| body.size_hint().lower() > bytes_max) {
        true => Err(Refusal::too_large()),
        false => Ok(Upload::new(body, bytes_max)),
    }
}

/// Calls the backend.
async fn forward(
    client: &Arc<Client>,
    rule: &Rule,
    policy: Option<&Policy>,
    outbound: &mut Outbound,
    relocation: Option<&Relocation>,
    outcome: &mut Outcome,
) -> Result<Response<Download>, Refusal> {
    let admission = policy.map(policy::admit).transpose()?;
    let sticky = rule.affinity.as_deref();
    let mut call = Call {
        pool: &client.worker.pool,
        backend: &outbound.destination.backend,
        dialer: outbound.destination.dialer.clone(),
        timeouts: rule.timeouts,
        retry: rule.retry.as_deref(),
        next_upstream: rule
            .options
            .as_ref()
            .map_or(&super::repeats::DEFAULT, |options| &options.next_upstream),
        preferred: match sticky {
            Some(sticky) => affinity::preferred(sticky, outbound.request.headers()),
            None => outbound.preferred.take(),
        },
        endpoint: None,
    };
    if let Some(admission) = &admission {
        admission.configure(&mut call, outbound.request.method());
    }
    let sent = call.send(&mut outbound.request).await;
    outcome.endpoint = call.endpoint;
    if let Some(admission) = admission {
        admission.record(&sent);
    }
    let mut response = sent?;
    if let Some(external) = &outbound.destination.backend.external {
        external.set_fault(reentry::returned_to(&external.perimeter, response.headers()).map(|_| Fault::Returned));
    }
    if let Some(relocation) = relocation {
        relocation.apply(response.headers_mut());
    }
    if let Some(sticky) = sticky {
        affinity::remember(
            sticky,
            rule.options.as_deref(),
            outbound.is_https,
            &call,
            response.headers_mut(),
        );
    }
    upgrade::complete(client, outbound.upgrade.take(), &mut response)?;
    Ok(response)
}
