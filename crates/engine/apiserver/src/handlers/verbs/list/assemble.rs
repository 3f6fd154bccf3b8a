//! List responses that are assembled from stored JSON and cached encodings, without a tree of the whole list.

use bytes::Bytes;
use engenho_protobuf::ListPart;
use serde_json::Value;
use tokio::task::consume_budget;

use super::{Page, list_meta, own_meta};
use crate::base::object;
use crate::context::Context;
use crate::handlers::item::Item;
use crate::handlers::table::{self, RowEncoder};
use crate::protocol::negotiate::{Media, Shape};
use crate::protocol::segments::Segments;
use crate::protocol::status::Status;
use crate::storage::{parse_stored, undecodable};
use crate::strategy::custom;

const METADATA_KIND: &str = "PartialObjectMetadata";
const METADATA_LIST_KIND: &str = "PartialObjectMetadataList";

/// Returns the body, or `None` if the negotiated form needs the general encoder.
pub(super) async fn list(context: &Context, page: &Page) -> Result<Option<Segments>, Status> {
    let (output, is_converted) = (&context.output, custom::is_converted(context));
    Ok(match (output.media, output.shape) {
        _ if output.pretty => None,
        (Media::Json, Shape::Object) => Some(json(context, page).await?),
        _ if is_converted => None,
        (Media::Json, Shape::Table(version)) => Some(rows(context, page, version).await?),
        (Media::Json, Shape::MetadataList(version)) => Some(metadata_json(page, version).await?),
        (Media::Protobuf, Shape::Object) => {
            let (api_version, kind) = (context.resource.api_version(), context.list_kind());
            protobuf(context, &api_version, &kind, page, |item| item.protobuf(context)).await
        }
        (Media::Protobuf, Shape::MetadataList(version)) => {
            let api_version = format!("meta.k8s.io/{version}");
            let codec = context.server.protobuf();
            let message = |item: &Item| codec.transcode(&api_version, METADATA_KIND, &item.bytes);
            protobuf(context, &api_version, METADATA_LIST_KIND, page, |item| {
                message(item).map(Bytes::from)
            })
            .await
        }
        _ => None,
    })
}

/// Writes the `head` of a JSON list, which ends with the name of the array, and then the items.
async fn json_array(
    head: String,
    page: &Page,
    mut write: impl FnMut(&Item, &mut Segments) -> Result<(), Status>,
) -> Result<Segments, Status> {
    let mut body = Segments::default();
    body.write(head);
    body.write(":[");
    for (at, item) in page.items.iter().enumerate() {
        if at > 0 {
            body.write(",");
        }
        write(item, &mut body)?;
        consume_budget().await;
    }
    body.write("]}\n");
    Ok(body)
}

fn head(kind: &str, api_version: &str, metadata: &Value) -> String {
    format!(r#"{{"kind":"{kind}","apiVersion":"{api_version}","metadata":{metadata}"#)
}

async fn json(context: &Context, page: &Page) -> Result<Segments, Status> {
    let (resource, api_version) = (&context.resource, context.resource.api_version());
    let head = head(&context.list_kind(), &api_version, &own_meta(context, page));
    // Items of built-in kinds omit their type, which stored objects begin with.
    let type_prefix = format!(r#"{{"kind":"{}","apiVersion":"{api_version}","#, resource.kind);
    let is_converted = custom::is_converted(context);
    json_array(format!(r#"{head},"items""#), page, |item, body| {
        if !is_converted && item.bytes.starts_with(type_prefix.as_bytes()) {
            body.write("{");
            body.share(item.bytes.slice(type_prefix.len()..));
            return Ok(());
        }
        match &item.value {
            Some(value) if resource.is_custom() => body.write(value.to_string()),
            Some(value) => body.write(super::without_type(context, value.clone()).to_string()),
            None => {
                let value = custom::from_storage(context, parse_stored(&item.bytes)?);
                body.write(super::without_type(context, value).to_string());
            }
        }
        Ok(())
    })
    .await
}

async fn rows(context: &Context, page: &Page, version: &'static str) -> Result<Segments, Status> {
    let encoder = RowEncoder::new(context, version)?;
    let head = head("Table", &format!("meta.k8s.io/{version}"), &list_meta(page));
    let head = format!(r#"{head},"columnDefinitions":{},"rows""#, encoder.definitions());
    json_array(head, page, |item, body| encoder.write(item, body)).await
}

async fn metadata_json(page: &Page, version: &str) -> Result<Segments, Status> {
    let head = head(METADATA_LIST_KIND, &format!("meta.k8s.io/{version}"), &list_meta(page));
    json_array(format!(r#"{head},"items""#), page, |item, body| {
        let metadata = object::metadata_range(&item.bytes).map_err(undecodable)?;
        table::write_metadata_only(item.bytes.slice(metadata), version, body);
        Ok(())
    })
    .await
}

/// Returns `None` if an item has no protobuf encoding.
async fn protobuf(
    context: &Context,
    api_version: &str,
    kind: &str,
    page: &Page,
    message: impl Fn(&Item) -> Option<Bytes>,
) -> Option<Segments> {
    let mut messages = Vec::with_capacity(page.items.len());
    for item in &page.items {
        messages.push(message(item)?);
        consume_budget().await;
    }
    let mut body = Segments::default();
    let codec = context.server.protobuf();
    let framed = codec.frame_list(api_version, kind, &list_meta(page), messages, |part| match part {
        ListPart::Framing(bytes) => body.write(bytes),
        ListPart::Item(message) => body.share(message),
    });
    framed.ok().map(|()| body)
}
