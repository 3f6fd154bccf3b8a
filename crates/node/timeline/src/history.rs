//! Requests to the history's handler in the same API server.

use engenho_apiserver::extension::{Loopback, RequestInfo};
use engenho_apiserver::{Identity, Status, body};
use http::Request;
use serde::de::DeserializeOwned;

const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Reads one of the history's URLs with the rights of `user`.
pub(crate) async fn get<T: DeserializeOwned>(server: &Loopback, user: &Identity, url: &str) -> Result<T, Status> {
    let request = Request::get(url).body(body::empty());
    let request = request.map_err(|error| Status::bad_request(error.to_string()))?;
    let info = RequestInfo::decode(request.method(), request.uri());
    let mut handlers = server.options().extensions.handlers.iter();
    let handler = handlers.find(|handler| handler.handles(&info));
    let handler = handler.ok_or_else(Status::no_such_resource)?;
    let response = handler.serve(server, &info, user, request).await?;
    let json = body::read(response.into_body(), RESPONSE_BYTES_MAX).await;
    serde_json::from_slice(&json.map_err(Status::internal)?).map_err(Status::internal)
}
