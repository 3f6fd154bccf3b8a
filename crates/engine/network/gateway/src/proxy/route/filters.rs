//! Runs the filters of a rule or a backend reference, in their configured order.

use engenho_gateway_config::Mirror;
use http::header::HOST;
use http::request::Parts;
use http::{HeaderMap, StatusCode};

use super::{Subject, access, cors, modify_headers, redirect, rewrite};
use crate::proxy::reply::{Refusal, Reply};
use crate::tables::filter::{Changes, Filter};
use crate::tables::matching::is_sampled;

/// The deferred effects of a request's filters.
#[derive(Default)]
pub(crate) struct Effects<'a> {
    pub mirrors: Vec<&'a Mirror>,
    pub body_bytes_max: Option<u64>,
    response_changes: Vec<&'a Changes>,
    cors: Option<HeaderMap>,
}

impl<'a> Effects<'a> {
    /// Runs filters on a request. Returns the reply of the first filter that answers it.
    pub(crate) fn run(
        &mut self,
        filters: &'a [Filter],
        head: &mut Parts,
        subject: &Subject<'_>,
    ) -> Result<Option<Reply>, Refusal> {
        // These also apply to a response that an earlier filter makes.
        for filter in filters {
            match filter {
                Filter::ResponseHeaders(changes) => self.response_changes.push(changes),
                Filter::Cors(policy) => self.cors = Some(cors::headers(policy, head, subject.is_ingress)),
                _ => {}
            }
        }
        for filter in filters {
            match filter {
                Filter::RequestHeaders(changes) => modify_headers::apply_to_request(changes, &mut head.headers),
                Filter::RewriteHost(host) => drop(head.headers.insert(HOST, host.clone())),
                Filter::RewritePath(how) => rewrite::set_path(head, &rewrite::rewritten(how, subject)?)?,
                Filter::Redirect(to) => return redirect::reply(to, head, subject).map(Some),
                Filter::RequireTls if !subject.origin.is_https => {
                    return redirect::to_https(head, subject).map(Some);
                }
                Filter::Mirror(mirror) if is_sampled(mirror.fraction) => self.mirrors.push(mirror),
                Filter::Cors(_) if cors::is_preflight(head) => return Ok(Some(Reply::new(StatusCode::NO_CONTENT, ""))),
                Filter::Sources(ranges, is_allow_list) => {
                    access::check_source(subject.origin.ip, ranges, *is_allow_list)?
                }
                Filter::BodyLimit(bytes) => self.body_bytes_max = Some(*bytes),
                Filter::Respond(status) => return Err(Refusal::new(*status, "the route's configuration is invalid")),
                // No wildcard, so that a new filter cannot be skipped by mistake.
                Filter::ResponseHeaders(_) | Filter::RequireTls | Filter::Mirror(_) | Filter::Cors(_) => {}
            }
        }
        Ok(None)
    }

    pub(crate) fn change_response(self, headers: &mut HeaderMap) {
        if let Some(own) = self.cors {
            cors::replace_headers(headers, own);
        }
        for changes in self.response_changes {
            modify_headers::apply(changes, headers);
        }
    }
}
