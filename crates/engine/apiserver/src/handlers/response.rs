//! Responses in the shape that the client negotiated: object, Table or PartialObjectMetadata.

use http::{Response, StatusCode};
use serde_json::{Value, json};

use super::table;
use crate::context::Context;
use crate::protocol::body::Body;
use crate::protocol::respond;
use crate::protocol::status::Status;

impl Context {
    /// Responds with one object in the negotiated shape.
    pub(super) fn object(&self, code: StatusCode, object: &Value) -> Result<Response<Body>, Status> {
        let shaped = table::shape_object(self, object)?;
        Ok(respond::value(code, shaped.as_ref().unwrap_or(object), &self.output))
    }

    /// Responds with a Scale in the negotiated shape.
    pub(super) fn scale(&self, code: StatusCode, scale: &Value) -> Result<Response<Body>, Status> {
        let shaped = table::shape_scale(self, scale)?;
        Ok(respond::value(code, shaped.as_ref().unwrap_or(scale), &self.output))
    }

    /// Responds with a value as it is, never as a Table. Used for other kinds, such as a Status.
    pub(super) fn plain(&self, code: StatusCode, object: &Value) -> Response<Body> {
        respond::value(code, object, &self.output)
    }

    /// Responds with the 201 Status of a binding or an eviction.
    pub(super) fn created(&self) -> Response<Body> {
        let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
        self.plain(StatusCode::CREATED, &status)
    }
}
