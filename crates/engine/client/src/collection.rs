//! Untyped requests for one resource: paths, selectors and lists.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderValue, Method, header};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, ListMeta};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::client::{Client, Payload, build};
use crate::error::{Error, Result};

const METADATA_LIST: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b':');
/// Text in the `Warning` header with which engenho 0.4.0 answers a consistent read from its local copy.
const STALE_READ: &str = "stale read:";
/// Time after which a read that may be stale stops waiting for an election.
const CURRENT_WAIT: Duration = Duration::from_secs(5);

/// The field and label selectors of a list or a watch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Selector {
    fields: Option<String>,
    labels: Option<String>,
}

impl Selector {
    /// Selects every object.
    pub fn all() -> Self {
        Self::default()
    }

    /// Selects the object with this name.
    pub fn name(name: &str) -> Self {
        Self::fields(&format!("metadata.name={name}"))
    }

    /// Selects by a field selector.
    pub fn fields(selector: &str) -> Self {
        Self {
            fields: Some(selector.to_owned()),
            labels: None,
        }
    }

    /// Selects by a label selector.
    pub fn labels(selector: &str) -> Self {
        Self::all().and_labels(selector)
    }

    /// Sets the label selector.
    #[must_use]
    pub fn and_labels(self, selector: &str) -> Self {
        Self {
            labels: Some(selector.to_owned()),
            ..self
        }
    }
}

/// One response to a list request.
pub(crate) struct Page {
    pub metadata: ListMeta,
    pub items: Vec<Bytes>,
    /// The replica may be behind.
    pub is_stale: bool,
}

/// The objects of one resource, in one namespace or in all.
#[derive(Debug, Clone)]
pub(crate) struct Collection {
    pub client: Client,
    pub path: String,
    /// The field manager of writes. The default follows from the user agent.
    pub manager: Option<String>,
    pub consistency: Consistency,
}

/// The state that a read accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// Only the current one. The read fails without a quorum.
    Current,
    /// The current one, or a replica's last known state if that is unavailable.
    OrStale,
}

impl Collection {
    pub(crate) fn path_of(api_version: &str, resource: &str, namespace: &str) -> String {
        let root = if api_version.contains('/') { "apis" } else { "api" };
        if namespace.is_empty() {
            return format!("/{root}/{api_version}/{resource}");
        }
        let namespace = utf8_percent_encode(namespace, SEGMENT);
        format!("/{root}/{api_version}/namespaces/{namespace}/{resource}")
    }

    /// Returns the path of an object. Refuses a name that would address the whole collection or its parent.
    pub(crate) fn object(&self, name: &str) -> Result<String> {
        if matches!(name, "" | "." | "..") {
            return Err(Error::Request(format!("{name:?} is not the name of an object")));
        }
        Ok(format!("{}/{}", self.path, utf8_percent_encode(name, SEGMENT)))
    }

    /// Returns the path of the collection, with a query of the selector and `parameters`.
    pub(crate) fn query(&self, selector: &Selector, parameters: &[(&str, &str)]) -> String {
        let selectors = [("fieldSelector", &selector.fields), ("labelSelector", &selector.labels)];
        let selectors = selectors
            .into_iter()
            .filter_map(|(name, value)| Some((name, value.as_deref()?)));
        with_query(
            self.path.clone(),
            &Vec::from_iter(selectors.chain(parameters.iter().copied())),
        )
    }

    pub(crate) fn get(&self, name: &str) -> BoxFuture<'_, Result<Bytes>> {
        let path = self.object(name);
        Box::pin(async move { Ok(self.read(path?, None).await?.0) })
    }

    /// Sends a consistent read, and repeats it with `resourceVersion=0` if it is unavailable and that is allowed. Returns
    /// the body, and whether it may be stale.
    async fn read(&self, path: String, accept: Option<&'static str>) -> Result<(Bytes, bool)> {
        let request = |path: &str| {
            let mut request = build(Method::GET, path, None)?;
            let accept = accept.map(|media| (header::ACCEPT, HeaderValue::from_static(media)));
            request.headers_mut().extend(accept);
            Ok::<_, Error>(request)
        };
        let may_be_stale = self.consistency == Consistency::OrStale;
        let current = self.client.exchange(request(&path)?);
        let response = match may_be_stale {
            true => tokio::time::timeout(CURRENT_WAIT, current).await.ok(),
            false => Some(current.await),
        };
        let is_unavailable = |response: &Result<_>| response.as_ref().is_err_and(|error| error.code() == Some(503));
        let Some(response) = response.filter(|response| !may_be_stale || !is_unavailable(response)) else {
            let separator = if path.contains('?') { '&' } else { '?' };
            let request = request(&format!("{path}{separator}resourceVersion=0"))?;
            return Ok((self.client.exchange(request).await?.into_body(), true));
        };
        let response = response?;
        let mut warnings = response.headers().get_all(header::WARNING).iter();
        let is_stale = warnings.any(|warning| String::from_utf8_lossy(warning.as_bytes()).contains(STALE_READ));
        if is_stale && !may_be_stale {
            return Err(Error::Stale);
        }
        Ok((response.into_body(), is_stale))
    }

    pub(crate) fn delete(&self, name: &str, options: &DeleteOptions) -> BoxFuture<'_, Result<Bytes>> {
        match serde_json::to_string(options) {
            Ok(options) => self.request(Method::DELETE, self.object(name), Some(Payload::Json(options))),
            Err(error) => Box::pin(std::future::ready(Err(Error::Encode(error)))),
        }
    }

    /// Writes to the collection, or to an object or its subresource. Server-side apply is forced.
    pub(crate) fn write(
        &self,
        method: Method,
        name: Option<&str>,
        subresource: Option<&str>,
        payload: Payload,
    ) -> BoxFuture<'_, Result<Bytes>> {
        let manager = self.manager.as_deref().map(|manager| ("fieldManager", manager));
        let force = matches!(payload, Payload::Apply(_)).then_some(("force", "true"));
        let path = name.map_or_else(|| Ok(self.path.clone()), |name| self.object(name));
        let path = path.map(|mut path| {
            path.extend(subresource.into_iter().flat_map(|subresource| ["/", subresource]));
            with_query(path, &Vec::from_iter(manager.into_iter().chain(force)))
        });
        self.request(method, path, Some(payload))
    }

    fn request(&self, method: Method, path: Result<String>, payload: Option<Payload>) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move { self.client.request(method, &path?, payload).await })
    }

    /// Returns one page of PartialObjectMetadata, and the continue token of the next.
    pub(crate) async fn metadata_page(&self, limit: u32, token: &str) -> Result<(Vec<Bytes>, Option<String>)> {
        let limit = limit.to_string();
        let parameters = [("limit", limit.as_str()), ("continue", token)];
        let path = self.query(&Selector::all(), &parameters);
        let page = self.read_page(path, Some(METADATA_LIST)).await?;
        Ok((page.items, page.metadata.continue_.filter(|next| !next.is_empty())))
    }

    pub(crate) fn list(&self, selector: &Selector, parameters: &[(&str, &str)]) -> BoxFuture<'_, Result<Page>> {
        self.read_page(self.query(selector, parameters), None)
    }

    fn read_page(&self, path: String, accept: Option<&'static str>) -> BoxFuture<'_, Result<Page>> {
        #[derive(Deserialize)]
        struct List<'a> {
            #[serde(default)]
            metadata: ListMeta,
            /// May be null, but a response without it is not a list.
            #[serde(borrow, deserialize_with = "Option::deserialize")]
            items: Option<Vec<&'a RawValue>>,
        }
        Box::pin(async move {
            let (body, is_stale) = self.read(path, accept).await?;
            let list: List<'_> = serde_json::from_slice(&body).map_err(Error::Decode)?;
            let items = list.items.into_iter().flatten();
            Ok(Page {
                metadata: list.metadata,
                items: items.map(|item| body.slice_ref(item.get().as_bytes())).collect(),
                is_stale,
            })
        })
    }
}

fn with_query(path: String, parameters: &[(&str, &str)]) -> String {
    if parameters.is_empty() {
        return path;
    }
    let mut query = form_urlencoded::Serializer::new(String::new());
    format!("{path}?{}", query.extend_pairs(parameters).finish())
}
