//! Responses in the shape that the client negotiated: object, Table or PartialObjectMetadata.

use http::{Response, StatusCode};
use serde_json::{Value, json};

use super::table;
use crate::context::Context;
use crate::protocol::body::Body;
use crate::protocol::respond;
use crate::protocol::status::Status;

impl Context {
    /// The answer with one object, in the negotiated shape.
    pub(super) fn object(&self, code: StatusCode, object: &Value) -> Result<Response<Body>, Status> {
        let shaped = table::shape_object(self, object)?;
        Ok(respond::value(code, shaped.as_ref().unwrap_or(object), &self.output))
    }

    /// The answer with a Scale, in the negotiated shape.
    pub(super) fn scale(&self, code: StatusCode, scale: &Value) -> Result<Response<Body>, Status> {
        let shaped = table::shape_scale(self, scale)?;
        Ok(respond::value(code, shaped.as_ref().unwrap_or(scale), &self.output))
    }

    /// The answer with an object that is not of this resource (a Status): never a table.
    pub(super) fn plain(&self, code: StatusCode, object: &Value) -> Response<Body> {
        respond::value(code, object, &self.output)
    }

    /// The 201 Status that a binding or an eviction returns.
    pub(super) fn created(&self) -> Response<Body> {
        let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
        self.plain(StatusCode::CREATED, &status)
    }
}
