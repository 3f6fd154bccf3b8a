//! The order of the stages for a rule with guards or proxy options. Other rules do not pay for them.

use std::ops::ControlFlow;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use engenho_gateway_config::ProxyOptions;
use http::request::Parts;
use http::{HeaderValue, Response};
use hyper::body::Incoming;

use super::backend::Backends;
use super::filters::Effects;
use super::guards::Visit;
use super::relocate::Relocation;
use super::variables::Variables;
use super::{Outcome, Subject, forward, prepare, subrequest};
use crate::proxy::Client;
use crate::proxy::body::Download;
use crate::proxy::reply::{Refusal, Reply};
use crate::tables::policy::Policy;
use crate::tables::route::Rule;
use crate::usage::Usage;

static NO_OPTIONS: LazyLock<ProxyOptions> = LazyLock::new(ProxyOptions::default);

/// A request after the filters of its rule.
pub(crate) struct Filtered {
    pub head: Parts,
    pub body: Incoming,
    /// The protocol that it asks to switch to.
    pub protocol: Option<HeaderValue>,
    /// The answer of the filters, if they have one.
    pub verdict: Result<Option<Reply>, Refusal>,
}

pub(crate) async fn serve<'a>(
    client: &Arc<Client>,
    rule: &'a Rule,
    usage: &Arc<Usage>,
    policy: Option<&Policy>,
    subject: &Subject<'_>,
    backends: Backends,
    effects: &mut Effects<'a>,
    mut request: Filtered,
    outcome: &mut Outcome,
) -> Result<Response<Download>, Refusal> {
    let options = rule.options.as_deref().unwrap_or(&*NO_OPTIONS);
    let (mut variables, mut visit, head) = (Variables::new(subject), Visit::default(), &mut request.head);
    if matches!(request.verdict, Ok(None)) {
        if let Some((status, location)) = &options.redirect {
            request.verdict = variables.redirect(*status, location, head).map(Some);
        } else if let Some(guards) = &rule.guards {
            request.verdict = Box::pin(visit.check(guards, usage, &backends, &mut variables, head)).await;
        }
    }
    let relocation = Relocation::new(options, &mut variables, head)?;
    let hashed = options
        .hash_by
        .as_ref()
        .map(|key| variables.expand(key, head))
        .transpose()?;
    let mut page = None;
    if let Some(pages) = &options.error_pages
        && let Some(destination) = backends.auxiliary(&pages.backend, false)
    {
        page = Some((
            &pages.codes,
            destination,
            subrequest::for_error_page(pages, &mut variables, head)?,
        ));
    }
    set_headers(options, &mut variables, head)?;
    let prepared = prepare(rule, subject, &backends, effects, request);
    drop(backends);
    let mut response = match prepared {
        Ok(ControlFlow::Continue(mut outbound)) => {
            let (backend, avoided) = (&outbound.destination.backend, &client.worker.shared.avoided);
            outbound.preferred = hashed.and_then(|key| backend.affinity_of(&key, &avoided.ranks()));
            let sent = Box::pin(forward(client, rule, policy, &mut outbound, Some(&relocation), outcome)).await;
            sent.unwrap_or_else(|refusal| outcome.refuse(refusal))
        }
        Ok(ControlFlow::Break(reply)) => outcome.reply(reply),
        Err(refusal) => outcome.refuse(refusal),
    };
    let status = response.status().as_u16();
    if let Some((codes, destination, mut asked)) = page
        && codes.contains(&status)
    {
        asked.headers.insert("x-code", status.into());
        response = subrequest::send(client, destination, asked).await.unwrap_or(response);
    }
    if let Some(ms @ 1..) = options.read_ms {
        response.body_mut().limit_pauses(Duration::from_millis(ms));
    }
    visit.finish(&mut response);
    Ok(response)
}

fn set_headers(options: &ProxyOptions, variables: &mut Variables<'_>, head: &mut Parts) -> Result<(), Refusal> {
    if !options.request_headers.is_empty() {
        let mut headers = head.headers.clone();
        for (name, value) in &options.request_headers {
            variables.set(&mut headers, name, value, head)?;
        }
        head.headers = headers;
    }
    Ok(())
}
