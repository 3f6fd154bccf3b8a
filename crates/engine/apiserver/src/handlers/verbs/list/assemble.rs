//! List responses that are assembled from stored JSON and cached encodings, without a tree of the whole list.

use std::sync::Arc;

use bytes::Bytes;
use engenho_protobuf::ListPart;
use foundation::task;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::Value;

use super::{Page, list_meta, own_meta};
use crate::base::object;
use crate::context::Context;
use crate::flowcontrol::pacing;
use crate::handlers::item::Item;
use crate::handlers::table::{self, RowEncoder};
use crate::protocol::negotiate::{Media, Shape};
use crate::protocol::segments::Segments;
use crate::protocol::status::Status;
use crate::storage::{parse_stored, undecodable};
use crate::strategy::custom;

const METADATA_KIND: &str = "PartialObjectMetadata";
const METADATA_LIST_KIND: &str = "PartialObjectMetadataList";
/// Number of objects that one task encodes, which takes a few milliseconds if none is cached.
const CHUNK_ITEMS: usize = 128;
/// Maximum number of concurrent tasks for one list.
const TASKS_MAX: usize = 4;

type EncodeChunk<T> = dyn Fn(&Context, &[Item]) -> Result<T, Status> + Send + Sync;

/// Returns the body, or `None` if the negotiated form needs the general encoder.
pub(super) async fn list(context: &Context, page: &Arc<Page>) -> Result<Option<Segments>, Status> {
    let (output, is_converted) = (&context.output, custom::is_converted(context));
    Ok(match (output.media, output.shape) {
        _ if output.pretty => None,
        (Media::Json, Shape::Object) => Some(json(context, page).await?),
        _ if is_converted => None,
        (Media::Json, Shape::Table(version)) => Some(rows(context, page, version).await?),
        (Media::Json, Shape::MetadataList(version)) => Some(metadata_json(context, page, version).await?),
        (Media::Protobuf, Shape::Object) => {
            let (api_version, kind) = (context.resource.api_version(), context.list_kind());
            protobuf(context, &api_version, &kind, page, Item::protobuf).await?
        }
        (Media::Protobuf, Shape::MetadataList(version)) => {
            let api_version = format!("meta.k8s.io/{version}");
            let of_items = api_version.clone();
            let message = move |item: &Item, context: &Context| {
                let message = context
                    .server
                    .protobuf()
                    .transcode(&of_items, METADATA_KIND, &item.bytes);
                message.map(Bytes::from)
            };
            protobuf(context, &api_version, METADATA_LIST_KIND, page, message).await?
        }
        _ => None,
    })
}

/// Encodes a page in chunks, on several threads if it is large. Returns the results in order.
async fn chunks<T: Send + 'static>(
    context: &Context,
    page: &Arc<Page>,
    encode: Arc<EncodeChunk<T>>,
) -> Result<Vec<T>, Status> {
    if page.items.len() <= CHUNK_ITEMS {
        return Ok(vec![encode(context, &page.items)?]);
    }
    let (count, shared) = (
        page.items.len(),
        (Arc::new(context.for_stream()), Arc::clone(page), encode),
    );
    let tasks = stream::iter((0..count).step_by(CHUNK_ITEMS)).map(move |start| {
        let (context, page, encode) = shared.clone();
        let chunk = async move { encode(&context, &page.items[start..count.min(start + CHUNK_ITEMS)]) };
        task::isolated("list encoding", pacing::inherit(chunk)).spawn()
    });
    let results = tasks
        .buffered(TASKS_MAX)
        .map(|joined| joined.map_err(Status::internal)?)
        .boxed();
    results.try_collect().await
}

/// Writes items with commas between them.
fn json_items(items: &[Item], write: impl Fn(&Item, &mut Segments) -> Result<(), Status>) -> Result<Segments, Status> {
    let mut body = Segments::default();
    for (at, item) in items.iter().enumerate() {
        if at > 0 {
            body.write(",");
        }
        write(item, &mut body)?;
    }
    Ok(body)
}

/// Writes the `head` of a JSON list, which ends with the name of the array, and then the items.
async fn json_array(
    context: &Context,
    head: String,
    page: &Arc<Page>,
    encode: Arc<EncodeChunk<Segments>>,
) -> Result<Segments, Status> {
    let mut body = Segments::default();
    body.write(head);
    for (at, chunk) in chunks(context, page, encode).await?.into_iter().enumerate() {
        body.write(if at == 0 { ":[" } else { "," });
        body.append(chunk);
    }
    body.write("]}\n");
    Ok(body)
}

fn head(kind: &str, api_version: &str, metadata: &Value) -> String {
    format!(r#"{{"kind":"{kind}","apiVersion":"{api_version}","metadata":{metadata}"#)
}

async fn json(context: &Context, page: &Arc<Page>) -> Result<Segments, Status> {
    let head = head(
        &context.list_kind(),
        &context.resource.api_version(),
        &own_meta(context, page),
    );
    json_array(context, format!(r#"{head},"items""#), page, Arc::new(objects)).await
}

fn objects(context: &Context, items: &[Item]) -> Result<Segments, Status> {
    let (resource, api_version) = (&context.resource, context.resource.api_version());
    // Items of built-in kinds omit their type, which stored objects begin with.
    let type_prefix = format!(r#"{{"kind":"{}","apiVersion":"{api_version}","#, resource.kind);
    let is_converted = custom::is_converted(context);
    json_items(items, |item, body| {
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
}

async fn rows(context: &Context, page: &Arc<Page>, version: &'static str) -> Result<Segments, Status> {
    let encoder = RowEncoder::new(context, version)?;
    let head = head("Table", &format!("meta.k8s.io/{version}"), &list_meta(page));
    let head = format!(r#"{head},"columnDefinitions":{},"rows""#, encoder.definitions());
    let encode = move |context: &Context, items: &[Item]| {
        let encoder = RowEncoder::new(context, version)?;
        json_items(items, |item, body| encoder.write(item, body))
    };
    json_array(context, head, page, Arc::new(encode)).await
}

async fn metadata_json(context: &Context, page: &Arc<Page>, version: &'static str) -> Result<Segments, Status> {
    let head = head(METADATA_LIST_KIND, &format!("meta.k8s.io/{version}"), &list_meta(page));
    let encode = move |_: &Context, items: &[Item]| {
        json_items(items, |item, body| {
            let metadata = object::metadata_range(&item.bytes).map_err(undecodable)?;
            table::write_metadata_only(item.bytes.slice(metadata), version, body);
            Ok(())
        })
    };
    json_array(context, format!(r#"{head},"items""#), page, Arc::new(encode)).await
}

/// Returns `None` if an item has no protobuf encoding.
async fn protobuf(
    context: &Context,
    api_version: &str,
    kind: &str,
    page: &Arc<Page>,
    message: impl Fn(&Item, &Context) -> Option<Bytes> + Send + Sync + 'static,
) -> Result<Option<Segments>, Status> {
    let encode =
        move |context: &Context, items: &[Item]| Ok(Vec::from_iter(items.iter().map(|item| message(item, context))));
    let encoded = chunks(context, page, Arc::new(encode)).await?;
    let Some(messages) = encoded.into_iter().flatten().collect::<Option<Vec<_>>>() else {
        return Ok(None);
    };
    let mut body = Segments::default();
    let codec = context.server.protobuf();
    let framed = codec.frame_list(api_version, kind, &list_meta(page), messages, |part| match part {
        ListPart::Framing(bytes) => body.write(bytes),
        ListPart::Item(message) => body.share(message),
    });
    Ok(framed.ok().map(|()| body))
}
