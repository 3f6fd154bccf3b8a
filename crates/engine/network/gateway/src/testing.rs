//! The data plane's parsers and route matching without sockets, for property tests and fuzz targets.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use engenho_gateway_config::Delta;

use crate::path;
use crate::proxy::route::{select, validate};
use crate::tables::{Compiler, Tables};

/// A compiled configuration.
pub struct Router(Tables);

impl Router {
    /// Compiles a configuration.
    pub fn new(delta: Delta) -> Self {
        Self(Compiler::default().apply(delta))
    }

    /// Returns the name of the route that a listener selects for a GET, or the status with which it refuses it.
    pub fn route(&self, listener: &str, is_ingress: bool, host: &str, target: &str) -> Result<String, u16> {
        let request = http::Request::get(target).header("host", host).body(());
        let (head, ()) = request.map_err(|_| 400_u16)?.into_parts();
        let (authority, target) = validate::head(&head).map_err(|refusal| refusal.status().as_u16())?;
        let path = validate::path(&target).map_err(|refusal| refusal.status().as_u16())?;
        let host = select::host_name(&authority);
        let found = select::of_listener(&self.0, listener, is_ingress, &host, &head, &path);
        let found = found.map_err(|refusal| refusal.status().as_u16())?;
        Ok(found.ok_or(404_u16)?.route.name.to_string())
    }
}

/// Returns the form of a path that routes match.
pub fn normalize(path: &str) -> String {
    path::normalize(path).into_owned()
}

/// Returns the server name of a whole ClientHello, which is empty without SNI.
pub fn server_name(mut bytes: &[u8]) -> Option<String> {
    let reading = pin!(crate::connection::read_hello(&mut bytes));
    match reading.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Ok((_, name))) => Some(name),
        _ => None,
    }
}
