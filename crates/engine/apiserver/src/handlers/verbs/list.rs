//! The `list` verb: label and field selectors, and pagination at a consistent resourceVersion.

mod assemble;
mod token;

use std::sync::Arc;

use bytes::Bytes;
use engenho_store::{KeyRange, KeyValue, RangeRequest, RangeResponse, StoreError};
use engenho_validation::Validator;
use http::{Response, StatusCode};
use serde_json::{Map, Value, json};

use self::token::Token;
use crate::base::object;
use crate::base::selector::{FieldSelector, LabelSelector, Selector};
use crate::cache::index::Query;
use crate::context::Context;
use crate::handlers::item::Item;
use crate::handlers::table;
use crate::protocol::body::Body;
use crate::protocol::negotiate::Shape;
use crate::protocol::options::{ListOptions, RevisionMatch};
use crate::protocol::respond;
use crate::protocol::status::{FieldError, Status};
use crate::registry::corrupt;
use crate::storage::parse_stored;
use crate::strategy::{self, custom};

/// Minimum number of objects per store read when a request has both a selector and a limit.
const BATCH: usize = 500;

/// Parses the request's label and field selectors.
pub(crate) fn selector(context: &Context) -> Result<Selector, Status> {
    let query = &context.info.query;
    let labels = LabelSelector::parse(query.get("labelSelector"));
    let labels = labels.map_err(|error| invalid_label_selector(context, error.to_string()))?;
    let selectable = context.custom_version().map(|(_, version)| &version.selectable);
    let strategy = context.strategy("");
    let fields = FieldSelector::parse(query.get("fieldSelector"), |label| {
        if selectable.is_some_and(|fields| fields.iter().any(|(name, _)| name == label)) {
            return Ok(label.to_owned());
        }
        strategy.field_label(label).map(str::to_owned)
    });
    let fields = fields.map_err(|error| Status::bad_request(error.to_string()))?;
    Ok(Selector::new(labels, fields))
}

/// Returns the 400 for a label selector, in the wording of the served Kubernetes version.
fn invalid_label_selector(context: &Context, message: String) -> Status {
    let error = FieldError {
        reason: "FieldValueInvalid",
        field: "selector".into(),
        message,
    };
    let reworded = Validator::new(context.features()).reworded(vec![error]).pop();
    Status::bad_request(reworded.map(|error| error.message).unwrap_or_default())
}

/// Returns the storage key prefix of the requested collection.
pub(crate) fn prefix(context: &Context) -> String {
    let (resource, namespace) = (&context.resource, &context.info.namespace);
    if resource.namespaced && !namespace.is_empty() {
        resource.storage_namespace_prefix(namespace)
    } else {
        resource.storage_prefix()
    }
}

/// One page of a list.
#[derive(Clone)]
pub(crate) struct Page {
    /// Objects, in key order.
    pub items: Vec<Item>,
    /// The list's resourceVersion.
    pub revision: u64,
    /// Continue token; empty on the last page.
    pub next: String,
    /// `remainingItemCount`, if known.
    pub remaining: Option<u64>,
}

pub(crate) async fn handle(context: &Context) -> Result<Response<Body>, Status> {
    let options = ListOptions::read(&context.info.query, false)?;
    let selector = selector(context)?;
    if strategy::leases::are_requested(context) {
        // Before the read, so that a watch can resume at the list's revision.
        strategy::leases::observe(context);
    }
    let page = Arc::new(read(context, &options, &selector).await?);
    let output = &context.output;
    if let Some(body) = assemble::list(context, &page).await? {
        return Ok(body.into_response(output.media.content_type()));
    }
    let (own, meta) = (own_meta(context, &page), list_meta(&page));
    let values = Arc::unwrap_or_clone(page)
        .items
        .into_iter()
        .map(|item| item.value(context))
        .collect::<Result<Vec<_>, _>>()?;
    let list = match output.shape {
        Shape::Object => {
            let mut list = header(context);
            list.insert("metadata".into(), own);
            list.insert(
                "items".into(),
                values.into_iter().map(|v| without_type(context, v)).collect(),
            );
            Value::Object(list)
        }
        _ => table::shape_list(context, &values, meta)?,
    };
    Ok(respond::value(StatusCode::OK, &list, output, context.server.protobuf()))
}

/// Returns the key range to read or watch: a single key if the selector names one object.
pub(crate) fn range(context: &Context, selector: &Selector) -> KeyRange {
    match selector.fields.exact("metadata.name") {
        Some(name) if !context.resource.namespaced || !context.info.namespace.is_empty() => {
            KeyRange::key(context.key(name))
        }
        _ => KeyRange::prefix(prefix(context)),
    }
}

/// Returns the objects of `range` that can match, at the latest revision, if an index finds them faster than a scan.
pub(crate) async fn indexed(context: &Context, range: &KeyRange, selector: &Selector) -> Option<RangeResponse> {
    // A conversion webhook may change labels.
    let query = Query::of(selector, !custom::is_converted(context)).filter(|_| !custom::is_read_by_webhook(context))?;
    let (indexes, prefix) = (&context.server.indexes, context.resource.storage_prefix());
    indexes.read(context.storage(), &prefix, range, &query).await
}

/// Reads one page.
pub(crate) async fn read(context: &Context, options: &ListOptions, selector: &Selector) -> Result<Page, Status> {
    let token = if options.continue_token.is_empty() {
        None
    } else {
        Some(Token::decode(&options.continue_token)?)
    };
    if token.is_some() && options.revision.is_some_and(|r| r != 0) {
        return Err(Status::bad_request(
            "specifying resource version is not allowed when using continue",
        ));
    }
    let from_cache = token.is_none() && options.revision == Some(0);
    let limit = if from_cache { 0 } else { options.limit };
    let exact = options.revision_match == RevisionMatch::Exact
        || (options.revision_match == RevisionMatch::Unset && limit > 0 && options.revision.is_some_and(|r| r > 0));
    let fresh = if token.is_some() { Some(0) } else { options.revision };
    #[cfg(feature = "mutations")]
    let fresh = fresh.or(sim_mutation::is("stale-list").then_some(0));
    context.prepare_read(fresh).await?;
    let prefix = prefix(context);
    let mut at = match &token {
        Some(token) => token.revision,
        None if exact => options.revision,
        None => None,
    };
    if token.is_some()
        && let Some(revision) = at
    {
        context.prepare_read(Some(revision)).await?;
    }
    let start = token.as_ref().map_or_else(String::new, |t| t.start.clone());
    let mut range = range(context, selector);
    if !start.is_empty() {
        range.start = range.start.max(format!("{prefix}{start}").into_bytes().into());
    }
    let mut candidates = match at {
        None => indexed(context, &range, selector).await,
        Some(_) => None,
    };
    // A full page needs the scan, which decides whether there is a continue token.
    candidates.take_if(|found| limit > 0 && found.kvs.len() >= limit);
    let everything = selector.is_everything();
    let mut page = Page {
        items: Vec::new(),
        revision: 0,
        next: String::new(),
        remaining: None,
    };
    let (mut fetched, mut tested) = (0, 0);
    loop {
        let left = if limit == 0 { 0 } else { limit - page.items.len() };
        let batch = if limit == 0 || everything {
            left
        } else {
            left.max(BATCH)
        };
        let request = RangeRequest {
            range: range.clone(),
            limit: batch,
            revision: at,
            keys_only: false,
            count_only: false,
        };
        let store = &context.storage().client().store;
        let read = match candidates.take() {
            Some(found) => Ok(found),
            // Only `remainingItemCount` needs the size of the whole range.
            None if everything => store.range(&request),
            None => store.range_page(&request),
        };
        let read = read.map_err(|e| expired(&e, &token, &start))?;
        fetched += read.kvs.len() as u64;
        tested += if everything { 0 } else { read.kvs.len() as u64 };
        page.revision = at.unwrap_or(read.revision);
        at = Some(page.revision);
        let mut cut = None;
        let explain = |status| corrupt::explain_list(context, &read.kvs, status);
        let mut values = converted(context, &read.kvs).await.map_err(explain)?.into_iter();
        for (i, kv) in read.kvs.iter().enumerate() {
            tokio::task::consume_budget().await;
            let item = Item {
                value: values.next(),
                ..Item::of(context, kv).map_err(explain)?
            };
            if let Some(item) = item.select(context, selector).map_err(explain)? {
                page.items.push(item);
            }
            if limit > 0 && page.items.len() == limit && (i + 1 < read.kvs.len() || read.more) {
                cut = Some((i, kv));
                break;
            }
        }
        if let Some((_, last)) = cut {
            if everything {
                page.remaining = Some(read.count.saturating_sub(read.kvs.len() as u64));
            }
            page.next = Token::after(&last.key, &prefix, page.revision).encode();
            break;
        }
        match read.kvs.last() {
            Some(last) if read.more => range.start = after(&last.key),
            _ => break,
        }
    }
    let (resource, returned) = (&context.resource, page.items.len() as u64);
    let metrics = &context.server.metrics;
    metrics.list(&resource.group, &resource.plural, fetched, tested, returned);
    if token.is_none() {
        merge_virtual(context, selector, &mut page.items)?;
    }
    Ok(page)
}

/// Merges virtual objects into a page in key order. They replace stored objects of the same name.
fn merge_virtual(context: &Context, selector: &Selector, items: &mut Vec<Item>) -> Result<(), Status> {
    let virtuals = strategy::hooks(&context.resource).virtual_objects(context);
    if virtuals.is_empty() {
        return Ok(());
    }
    let mut merged: Vec<(String, Item)> = Vec::with_capacity(items.len() + virtuals.len());
    for item in items.drain(..) {
        let value = parse_stored(&item.bytes)?;
        merged.push((format!("{}/{}", object::namespace(&value), object::name(&value)), item));
    }
    for value in virtuals {
        let key = format!("{}/{}", object::namespace(&value), object::name(&value));
        merged.retain(|(have, _)| *have != key);
        if selector.matches(&value) {
            let encoded = object::encode(&value, &context.resource.kind, &context.resource.api_version());
            let bytes = encoded.at(object::resource_version(&value).parse().unwrap_or_default());
            merged.push((
                key,
                Item {
                    bytes,
                    value: Some(value),
                    version: None,
                },
            ));
        }
    }
    merged.sort_by(|a, b| a.0.cmp(&b.0));
    items.extend(merged.into_iter().map(|(_, item)| item));
    Ok(())
}

fn after(key: &[u8]) -> Bytes {
    let mut next = key.to_vec();
    next.push(0);
    next.into()
}

/// Converts the objects with the CRD's conversion webhook. Returns an empty vector if there is none.
async fn converted(context: &Context, kvs: &[KeyValue]) -> Result<Vec<Value>, Status> {
    if !custom::is_read_by_webhook(context) {
        return Ok(Vec::new());
    }
    let storage = context.storage();
    let stored = kvs.iter().map(|kv| parse_stored(&storage.open(kv)?.bytes));
    custom::read_all(context, stored.collect::<Result<_, _>>()?).await
}

fn expired(error: &StoreError, token: &Option<Token>, start: &str) -> Status {
    match error {
        StoreError::Compacted { .. } if token.is_some() => {
            // Offer a token that continues at the latest revision, for clients that accept an inconsistent list.
            let fresh = Token {
                start: start.to_owned(),
                revision: None,
            }
            .encode();
            Status::expired_continue(&fresh)
        }
        StoreError::Compacted { .. } => Status::expired("The resourceVersion for the provided list is too old."),
        StoreError::FutureRevision { revision, current } => Status::too_large_revision(*revision, *current),
        other => Status::internal(other),
    }
}

pub(super) fn header(context: &Context) -> Map<String, Value> {
    let mut list = Map::new();
    list.insert("kind".into(), context.list_kind().into());
    list.insert("apiVersion".into(), context.resource.api_version().into());
    list
}

/// Returns the ListMeta. As upstream, the last page of a custom resource has an empty `continue` field.
pub(super) fn own_meta(context: &Context, page: &Page) -> Value {
    let mut meta = list_meta(page);
    if context.resource.is_custom() && page.next.is_empty() {
        meta["continue"] = "".into();
    }
    meta
}

fn list_meta(page: &Page) -> Value {
    let mut meta = json!({"resourceVersion": page.revision.to_string()});
    if !page.next.is_empty() {
        meta["continue"] = page.next.as_str().into();
        if let Some(remaining) = page.remaining.filter(|r| *r > 0) {
            meta["remainingItemCount"] = remaining.into();
        }
    }
    meta
}

pub(super) fn without_type(context: &Context, mut value: Value) -> Value {
    if !context.resource.is_custom()
        && let Some(map) = value.as_object_mut()
    {
        map.remove("kind");
        map.remove("apiVersion");
    }
    value
}
