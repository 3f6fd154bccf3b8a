//! Texts with nginx's variables.

use serde::{Deserialize, Serialize};

/// A text in which `$name` and `${name}` stand for facts about the request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Template(pub String);

/// A part of a [`Template`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Piece<'a> {
    /// Literal text.
    Text(&'a str),
    /// `http` or `https`.
    Scheme,
    /// The host in lower case, without a port.
    Host,
    /// The host and port as the client sent them.
    Authority,
    /// The port that the client connected to.
    Port,
    /// The path and query as the client sent them.
    Target,
    /// The same, escaped for use in a query.
    EscapedTarget,
    /// The normalised path.
    Path,
    /// The query.
    Query,
    /// `?` if there is a query.
    QueryMark,
    /// The method.
    Method,
    /// The client's address.
    Client,
    /// The request's `X-Request-ID`, or a random one.
    RequestId,
    /// A header, with `_` for `-` in its name.
    Header(&'a str),
    /// A cookie.
    Cookie(&'a str),
    /// A query parameter.
    Parameter(&'a str),
    /// `$1` to `$9`: a group of the regular expression that matched the path.
    Group(usize),
    /// A variable that is not supported.
    Unknown(&'a str),
}

impl<'a> Piece<'a> {
    fn variable(name: &'a str) -> Self {
        match name {
            "scheme" | "pass_access_scheme" => Self::Scheme,
            "host" => Self::Host,
            "http_host" | "best_http_host" => Self::Authority,
            "server_port" | "pass_port" | "pass_server_port" => Self::Port,
            "request_uri" => Self::Target,
            "escaped_request_uri" => Self::EscapedTarget,
            "uri" | "document_uri" => Self::Path,
            "args" | "query_string" => Self::Query,
            "is_args" => Self::QueryMark,
            "request_method" => Self::Method,
            "remote_addr" | "binary_remote_addr" => Self::Client,
            "req_id" | "request_id" => Self::RequestId,
            "proxy_add_x_forwarded_for" => Self::Header("x_forwarded_for"),
            _ => match name.split_once('_') {
                Some(("http", name)) => Self::Header(name),
                Some(("cookie", name)) => Self::Cookie(name),
                Some(("arg", name)) => Self::Parameter(name),
                _ => Self::Unknown(name),
            },
        }
    }
}

impl Template {
    /// Returns the parts in order.
    pub fn pieces(&self) -> impl Iterator<Item = Piece<'_>> {
        let mut parts = self.0.split('$');
        let first = parts.next().map(Piece::Text);
        first.into_iter().chain(parts.flat_map(|part| {
            if let Some(digit @ b'1'..=b'9') = part.as_bytes().first().copied() {
                return [Piece::Group(usize::from(digit - b'0')), Piece::Text(&part[1..])];
            }
            let braced = part.strip_prefix('{').and_then(|rest| rest.split_once('}'));
            let end = part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let (name, text) = braced.unwrap_or(part.split_at(end.unwrap_or(part.len())));
            [Piece::variable(name), Piece::Text(text)]
        }))
    }

    /// Returns the name of the first variable that is not supported.
    pub fn unknown_variable(&self) -> Option<&str> {
        self.pieces().find_map(|piece| match piece {
            Piece::Unknown(name) => Some(name),
            _ => None,
        })
    }
}

impl From<&str> for Template {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl From<String> for Template {
    fn from(text: String) -> Self {
        Self(text)
    }
}
