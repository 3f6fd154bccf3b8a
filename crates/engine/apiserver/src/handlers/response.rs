//! Responses in the shape that the client negotiated: object, Table or PartialObjectMetadata.

use http::{Response, StatusCode};
use serde_json::{Value, json};

use super::item::Item;
use super::table;
use crate::context::Context;
use crate::protocol::body::Body;
use crate::protocol::negotiate::{Media, Shape};
use crate::protocol::respond;
use crate::protocol::status::Status;
use crate::registry::Written;
use crate::strategy::custom;

impl Context {
    /// Responds with one object in the negotiated shape.
    pub(super) fn object(&self, code: StatusCode, object: &Value) -> Result<Response<Body>, Status> {
        let shaped = table::shape_object(self, object)?;
        Ok(respond::value(
            code,
            shaped.as_ref().unwrap_or(object),
            &self.output,
            self.server.protobuf(),
        ))
    }

    /// Responds with the result of a create or an update.
    pub(super) fn written(&self, code: StatusCode, written: Written) -> Result<Response<Body>, Status> {
        if let Written::Stored(json) = &written {
            let item = Item {
                // Like every encoded JSON response, it ends with a newline.
                bytes: [json, &b"\n"[..]].concat().into(),
                value: None,
                version: None,
            };
            if let Some(response) = self.as_stored(code, &item) {
                return Ok(response);
            }
        }
        if let Written::Decoded(object, managed) = &written
            && (self.output.media, self.output.shape, self.output.pretty) == (Media::Json, Shape::Object, false)
        {
            let mut json = crate::base::object::encode_sorted(object, managed);
            json.push(b'\n');
            return Ok(respond::bytes(code, Media::Json.content_type(), json));
        }
        self.object(code, &written.into_value()?)
    }

    /// Responds with a stored object without decoding it, if the negotiated form allows that.
    pub(super) fn as_stored(&self, code: StatusCode, item: &Item) -> Option<Response<Body>> {
        let (output, resource) = (&self.output, &self.resource);
        let body = match output.media {
            _ if output.shape != Shape::Object || custom::is_converted(self) => return None,
            Media::Json if !output.pretty => item.bytes.clone(),
            Media::Protobuf => {
                engenho_protobuf::frame_object(&resource.api_version(), &resource.kind, &item.protobuf(self)?).into()
            }
            _ => return None,
        };
        Some(respond::bytes(code, output.media.content_type(), body))
    }

    /// Responds with a Scale in the negotiated shape.
    pub(super) fn scale(&self, code: StatusCode, scale: &Value) -> Result<Response<Body>, Status> {
        let shaped = table::shape_scale(self, scale)?;
        Ok(respond::value(
            code,
            shaped.as_ref().unwrap_or(scale),
            &self.output,
            self.server.protobuf(),
        ))
    }

    /// Responds with a value as it is, never as a Table. Used for other kinds, such as a Status.
    pub(super) fn plain(&self, code: StatusCode, object: &Value) -> Response<Body> {
        respond::value(code, object, &self.output, self.server.protobuf())
    }

    /// Responds with the 201 Status of a binding or an eviction.
    pub(super) fn created(&self) -> Response<Body> {
        let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
        self.plain(StatusCode::CREATED, &status)
    }
}
