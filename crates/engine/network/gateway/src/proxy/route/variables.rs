//! The values of nginx's variables for one request.

use std::borrow::Cow;

use engenho_gateway_config::{Piece, Template};
use http::header::LOCATION;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::{Subject, modify_headers, select};
use crate::proxy::headers;
use crate::proxy::reply::{Refusal, Reply};
use crate::tables::matching::Path;

/// The bytes that are escaped in a component of a URL.
pub(crate) const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The text that all templates may produce for one request, and the charge for finding the value of a piece.
const EXPANDED_BYTES_MAX: usize = 512 * 1024;
const PIECE_BYTES: usize = 512;

pub(crate) struct Variables<'a> {
    pub subject: &'a Subject<'a>,
    request_id: u128,
    groups: Option<Vec<&'a [u8]>>,
    spent_bytes: usize,
}

/// Returns the failure of a request for which a setting has no valid value.
pub(crate) fn invalid() -> Refusal {
    Refusal::new(
        StatusCode::INTERNAL_SERVER_ERROR,
        "a setting of the route is invalid or too long for this request",
    )
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<Cow<'a, str>> {
    headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()))
}

impl<'a> Variables<'a> {
    pub(crate) fn new(subject: &'a Subject<'a>) -> Self {
        Self {
            subject,
            request_id: fastrand::u128(..),
            groups: None,
            spent_bytes: 0,
        }
    }

    pub(crate) fn expand(&mut self, template: &Template, head: &Parts) -> Result<String, Refusal> {
        let (subject, mut text) = (self.subject, String::new());
        let query = subject.target.query().unwrap_or_default();
        for piece in template.pieces() {
            let value: Cow<'_, str> = match piece {
                Piece::Text(literal) => literal.into(),
                Piece::Scheme => subject.origin.scheme().into(),
                Piece::Host => select::host_name(subject.authority),
                Piece::Authority => subject.authority.as_str().into(),
                Piece::Port => subject.origin.port.to_string().into(),
                Piece::Target => subject.target.as_str().into(),
                Piece::EscapedTarget => utf8_percent_encode(subject.target.as_str(), RESERVED).into(),
                Piece::Path => subject.path.into(),
                Piece::Query => query.into(),
                Piece::QueryMark => Cow::Borrowed(if query.is_empty() { "" } else { "?" }),
                Piece::Method => head.method.as_str().into(),
                Piece::Client => subject.origin.ip.to_string().into(),
                Piece::RequestId => {
                    header(&head.headers, "x-request-id").unwrap_or_else(|| format!("{:032x}", self.request_id).into())
                }
                Piece::Header(name) => header(&head.headers, &name.replace('_', "-")).unwrap_or_default(),
                Piece::Cookie(name) => headers::cookie(&head.headers, name).unwrap_or_default().into(),
                Piece::Parameter(name) => {
                    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
                    pairs
                        .find(|(key, _)| key.eq_ignore_ascii_case(name))
                        .unwrap_or_default()
                        .1
                        .into()
                }
                Piece::Group(number) => String::from_utf8_lossy(self.group(number)),
                _ => return Err(invalid()),
            };
            self.spent_bytes += PIECE_BYTES + value.len();
            if self.spent_bytes > EXPANDED_BYTES_MAX {
                return Err(invalid());
            }
            text.push_str(&value);
        }
        Ok(text)
    }

    fn group(&mut self, number: usize) -> &'a [u8] {
        let subject = self.subject;
        let groups = self.groups.get_or_insert_with(|| match subject.matched {
            Path::Regex(regex, _) => regex.groups(subject.path.as_bytes()),
            _ => Vec::new(),
        });
        groups.get(number).copied().unwrap_or_default()
    }

    fn value(&mut self, template: &Template, head: &Parts) -> Result<HeaderValue, Refusal> {
        HeaderValue::try_from(self.expand(template, head)?).map_err(|_| invalid())
    }

    /// Sets a header in `headers` to its value for the request `head`.
    pub(crate) fn set(
        &mut self,
        headers: &mut HeaderMap,
        name: &str,
        value: &Template,
        head: &Parts,
    ) -> Result<(), Refusal> {
        let name = HeaderName::try_from(name).map_err(|_| invalid())?;
        modify_headers::replace(headers, &name, Some(self.value(value, head)?));
        Ok(())
    }

    pub(crate) fn redirect(&mut self, status: u16, location: &Template, head: &Parts) -> Result<Reply, Refusal> {
        let status = StatusCode::from_u16(status).map_err(|_| invalid())?;
        Ok(Reply::new(status, "").with_header(LOCATION, self.value(location, head)?))
    }
}
