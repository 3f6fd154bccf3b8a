//! The facts about a request that are recorded when its response begins.

use std::net::SocketAddr;
use std::sync::Arc;

use http::Response;

use crate::proxy::body::Download;
use crate::proxy::reply::{Refusal, Reply};
use crate::tables::route::Route;

pub(crate) struct Outcome {
    pub client: SocketAddr,
    pub route: Option<Arc<Route>>,
    pub endpoint: Option<SocketAddr>,
    /// The reason that the gateway failed the request.
    pub error: Option<String>,
    is_grpc: bool,
}

impl Outcome {
    pub(crate) fn new(client: SocketAddr, is_grpc: bool) -> Self {
        Self {
            client,
            route: None,
            endpoint: None,
            error: None,
            is_grpc,
        }
    }

    /// Returns the response of a stage that has answered the request.
    pub(crate) fn reply(&mut self, reply: Reply) -> Response<Download> {
        self.error = reply.error().map(str::to_owned);
        reply.into_response(self.is_grpc)
    }

    /// Returns the response of a stage that has refused the request.
    pub(crate) fn refuse(&mut self, refusal: Refusal) -> Response<Download> {
        let response = self.reply(refusal.reply);
        if refusal.cause.is_some() {
            self.error = refusal.cause;
        }
        response
    }
}
