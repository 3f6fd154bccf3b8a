//! Paged lists that hold one page in memory.

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use engenho_import_plan::Resource;
use engenho_import_volumes::{CoreReader, Visitor};
use futures_util::future::BoxFuture;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::{RESPONSE_BYTES_MAX, ReadError, Reader, RetryPolicy};

/// The page size starts small, because Helm's Secrets can have a megabyte each, and doubles while pages are small.
const LIMIT_FIRST: usize = 125;
const LIMIT_MAX: usize = 2000;
/// Number of consecutive expired continue tokens after which a list fails.
const EXPIRED_MAX: u32 = 3;

/// The objects of one resource.
pub struct List<'a> {
    reader: &'a Reader,
    name: String,
    path: String,
    limit: usize,
    /// The continue token of the next page: empty for the first, and `None` after the last.
    token: Option<String>,
    items: std::vec::IntoIter<Bytes>,
}

#[derive(Deserialize)]
struct Page<'a> {
    metadata: Value,
    /// Null in an empty list of some servers. A response without the field is no list.
    #[serde(borrow, deserialize_with = "Option::deserialize")]
    items: Option<Vec<&'a RawValue>>,
}

pub(super) fn prefix(group: &str, version: &str) -> String {
    match group {
        "" => format!("/api/{version}"),
        _ => format!("/apis/{group}/{version}"),
    }
}

pub(super) fn path(resource: &Resource, namespace: Option<&str>) -> String {
    let scope = namespace.map(|name| format!("/namespaces/{name}")).unwrap_or_default();
    format!(
        "{}{scope}/{}",
        prefix(&resource.group, &resource.version),
        resource.plural
    )
}

fn continue_token(metadata: &Value) -> Option<String> {
    metadata["continue"]
        .as_str()
        .filter(|token| !token.is_empty())
        .map(str::to_owned)
}

impl Reader {
    /// Lists a resource in one namespace, or in all.
    pub fn list(&self, resource: &Resource, namespace: Option<&str>) -> List<'_> {
        self.list_at(resource.name(), path(resource, namespace))
    }

    fn list_at(&self, name: String, path: String) -> List<'_> {
        List {
            reader: self,
            name,
            path,
            limit: LIMIT_FIRST,
            token: Some(String::new()),
            items: Default::default(),
        }
    }
}

impl CoreReader for Reader {
    fn object<'a>(&'a self, path: &'a str) -> BoxFuture<'a, anyhow::Result<Value>> {
        Box::pin(async move { self.json(&format!("/api/v1/{path}")).await })
    }

    fn each<'a>(&'a self, path: &'a str, visit: Visitor<'a>) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move {
            let mut list = self.list_at(path.to_owned(), format!("/api/v1/{path}"));
            while let Some(object) = list.next().await? {
                visit(&object);
            }
            Ok(())
        })
    }
}

impl List<'_> {
    /// Returns the next object, or `None` once the list is complete.
    pub async fn next(&mut self) -> anyhow::Result<Option<Value>> {
        Ok(self.next_sized().await?.map(|(object, _)| object))
    }

    /// Like [`Self::next`], with the size of the object's JSON.
    pub(crate) async fn next_sized(&mut self) -> anyhow::Result<Option<(Value, usize)>> {
        loop {
            if let Some(item) = self.items.next() {
                let object: Value = serde_json::from_slice(&item).with_context(|| self.invalid())?;
                ensure!(
                    object["metadata"]["name"].is_string(),
                    "{}: an object has no name",
                    self.invalid()
                );
                return Ok(Some((object, item.len())));
            }
            let Some(token) = self.token.clone() else {
                return Ok(None);
            };
            let body = self.fetch(token).await?;
            // serde's message can quote a value.
            let page: Page = serde_json::from_slice(&body).map_err(|_| anyhow!(self.invalid()))?;
            let next = continue_token(&page.metadata);
            ensure!(next != self.token, "{}: it repeats a page", self.invalid());
            self.token = next;
            let items = page
                .items
                .iter()
                .flatten()
                .map(|item| body.slice_ref(item.get().as_bytes()));
            self.items = Vec::from_iter(items).into_iter();
            if body.len() < RESPONSE_BYTES_MAX / 8 {
                self.limit = (self.limit * 2).min(LIMIT_MAX);
            }
        }
    }

    fn invalid(&self) -> String {
        format!("{} sent an invalid list of {}", self.reader.server(), self.name)
    }

    async fn fetch(&mut self, mut token: String) -> anyhow::Result<Bytes> {
        let mut expired = 0;
        loop {
            let mut path = format!("{}?limit={}", self.path, self.limit);
            if !token.is_empty() {
                path.push_str("&continue=");
                path.extend(form_urlencoded::byte_serialize(token.as_bytes()));
            }
            let error = match self.reader.get(&path, RetryPolicy::PERSISTENT).await {
                Ok(body) => return Ok(body),
                Err(error) => error,
            };
            if matches!(error, ReadError::TooLarge) && self.limit > 1 {
                self.limit = self.limit.div_ceil(8);
            } else if let ReadError::Status { code: 410, status } = &error
                && let Some(fresh) = continue_token(&status["metadata"])
                && expired < EXPIRED_MAX
            {
                // The list's revision was compacted. This token goes on from the same key, at the newest revision.
                (token, expired) = (fresh, expired + 1);
            } else {
                return Err(self.reader.explain(&self.name, &error));
            }
        }
    }
}
