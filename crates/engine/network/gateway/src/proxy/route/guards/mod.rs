//! Enforcement of a rule's guards, in nginx's order: client certificate, limits, address, password, other server.

mod basic;
mod certificate;
mod forward;
mod login_route;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use http::header::{AUTHORIZATION, SET_COOKIE, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response, StatusCode};

pub(crate) use self::certificate::Presented;
use super::backend::Backends;
use super::variables::Variables;
use crate::proxy::body::Download;
use crate::proxy::reply::{Refusal, Reply};
use crate::tables::guards::Guards;
use crate::usage::{Slot, Usage};

/// The results of the guards that outlast their check.
#[derive(Default)]
pub(crate) struct Visit {
    slot: Option<Slot>,
    challenges: Vec<HeaderValue>,
    /// The headers of the authentication server's response.
    answer: HeaderMap,
    always_set_cookie: bool,
}

impl Visit {
    /// Returns `Ok(None)` if the request may pass. It then has the headers that name its user.
    pub(crate) async fn check(
        &mut self,
        guards: &Guards,
        usage: &Arc<Usage>,
        backends: &Backends,
        variables: &mut Variables<'_>,
        head: &mut Parts,
    ) -> Result<Option<Reply>, Refusal> {
        if let Some(check) = &guards.certificate
            && let Some(reply) = certificate::check(check, variables, head)?
        {
            return Ok(Some(reply));
        }
        self.slot = limit(guards, usage, variables.subject.origin.ip)?;
        let denial = self.authenticate(guards, usage, backends, variables, head).await?;
        if guards.basic.is_some() {
            head.headers.remove(AUTHORIZATION);
        }
        if let Some(auth) = &guards.forward {
            self.always_set_cookie = auth.always_set_cookie;
            forward::copy_identity(auth, &self.answer, &mut head.headers);
        }
        let Some(status) = denial else {
            self.challenges.clear();
            return Ok(None);
        };
        match guards.forward.as_ref().and_then(|auth| auth.signin.as_ref()) {
            _ if status == StatusCode::FORBIDDEN => Err(Refusal::new(status, "access is denied")),
            Some(signin) => variables.redirect(302, signin, head).map(Some),
            None => Err(Refusal::new(status, "authentication is required")),
        }
    }

    /// Returns the status with which the client is turned away.
    async fn authenticate(
        &mut self,
        guards: &Guards,
        usage: &Usage,
        backends: &Backends,
        variables: &mut Variables<'_>,
        head: &Parts,
    ) -> Result<Option<StatusCode>, Refusal> {
        let (client, mut denial) = (variables.subject.origin.ip, None);
        if guards.satisfy_any && guards.allow.contains(client) && !guards.deny.contains(client) {
            return Ok(None);
        }
        if let Some(realm) = &guards.basic {
            if !basic::is_valid(realm, usage, variables.subject, &head.headers).await? {
                self.challenges.push(realm.challenge.clone());
                denial = Some(StatusCode::UNAUTHORIZED);
            }
            // One success decides `any`, and one failure decides `all`.
            if denial.is_none() == guards.satisfy_any {
                return Ok(denial);
            }
        }
        let Some(auth) = &guards.forward else {
            return Ok(denial);
        };
        let asking = forward::queue(auth, variables.subject).await?;
        let asked = forward::ask(auth, backends, variables, head).await;
        asking.answered(asked.as_ref().is_ok_and(|(status, _)| status.is_success()));
        let (status, answer) = asked.map_err(forward::failure)?;
        self.answer = answer;
        self.challenges
            .extend(self.answer.get_all(WWW_AUTHENTICATE).iter().cloned());
        match status.as_u16() {
            200..=299 => Ok(None),
            401 | 403 => Ok(denial.or(Some(status))),
            _ => Err(forward::failure(Refusal::new(status, "expected 2xx, 401 or 403"))),
        }
    }

    /// Adds the challenges and the authentication server's cookies to the response.
    pub(crate) fn finish(self, response: &mut Response<Download>) {
        let status = response.status().as_u16();
        if status == 401 {
            for challenge in self.challenges {
                response.headers_mut().append(WWW_AUTHENTICATE, challenge);
            }
        }
        if self.always_set_cookie || matches!(status, 200 | 201 | 204 | 206 | 301..=304 | 307 | 308) {
            for cookie in self.answer.get_all(SET_COOKIE) {
                response.headers_mut().append(SET_COOKIE, cookie.clone());
            }
        }
        response.body_mut().slot = self.slot.map(Box::new);
    }
}

/// Counts a request against the limits for its client.
fn limit(guards: &Guards, usage: &Arc<Usage>, client: IpAddr) -> Result<Option<Slot>, Refusal> {
    let Some((limits, _)) = guards.limits.as_ref().filter(|(_, exempt)| !exempt.contains(client)) else {
        return Ok(None);
    };
    usage.admit(limits, client, Instant::now()).map(Some).ok_or_else(|| {
        let status = limits.status.and_then(|status| StatusCode::from_u16(status).ok());
        Refusal::new(
            status.unwrap_or(StatusCode::SERVICE_UNAVAILABLE),
            "this client has sent too many requests",
        )
    })
}
