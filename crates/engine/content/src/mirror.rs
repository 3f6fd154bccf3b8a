//! Registry mirror for an external runtime that has its own image store.
//!
//! Implements the pull endpoints of [the distribution
//! specification](https://github.com/opencontainers/distribution-spec/blob/main/spec.md#pull), with the `ns` query
//! parameter by which containerd names the upstream registry.
//!
//! A manifest request starts a pull from peers or the registry, and a blob request waits until the blob is stored.
//! Every failure returns 404, so the runtime falls back to the registry with the credentials that only the runtime has.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foundation::task;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryFutureExt as _};
use http::{HeaderMap, Method, Response, StatusCode, Uri, header};
use parking_lot::Mutex;
use tokio_util::io::ReaderStream;
use tokio_util::task::AbortOnDropHandle;

use crate::blocking::blocking;
use crate::digest::Digest;
use crate::error::ContentError;
use crate::images::Images;
use crate::manifest::{MANIFEST_BYTES_MAX, MANIFEST_TYPES, Manifest};
use crate::pull;
use crate::reference::{Reference, Version};
use crate::tags::TagSource;

/// Maximum wait for a blob before the response headers are sent. Runtimes wait 30 s for the headers, and longer for the
/// body.
const HEADERS_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for resolving a tag at the registry when the image is already stored.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(27);
const POLL: Duration = Duration::from_millis(20);
/// Maximum number of concurrent pulls.
const PULLS_MAX: usize = 256;

type Body = BoxStream<'static, io::Result<Bytes>>;

/// Serves registry requests from the image store. Cheap to clone; dropping the last clone cancels its pulls.
#[derive(Clone)]
pub struct Mirror {
    images: Images,
    pulls: Arc<Mutex<HashMap<Reference, AbortOnDropHandle<()>>>>,
}

fn short(status: StatusCode, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(stream::iter([Ok(body.into())]).boxed());
    *response.status_mut() = status;
    response
}

fn with(mut response: Response<Body>, name: &'static str, value: impl ToString) -> Response<Body> {
    if let Ok(value) = value.to_string().parse() {
        response.headers_mut().insert(name, value);
    }
    response
}

impl Mirror {
    /// Creates a mirror that serves `images`.
    pub fn new(images: Images) -> Mirror {
        Mirror {
            images,
            pulls: Arc::default(),
        }
    }

    /// Handles one request. The caller must have checked that the client may read all images.
    pub fn answer<'a>(
        &'a self,
        method: &'a Method,
        uri: &'a Uri,
        headers: &'a HeaderMap,
    ) -> BoxFuture<'a, Response<Body>> {
        Box::pin(async move {
            if !matches!(*method, Method::GET | Method::HEAD) {
                return short(StatusCode::METHOD_NOT_ALLOWED, "");
            }
            self.find(uri, headers).await.unwrap_or_else(|error| {
                tracing::debug!(%uri, %error, "failed to serve registry mirror request; returning 404");
                let errors = serde_json::json!({"errors": [{"code": "NAME_UNKNOWN", "message": error.to_string()}]});
                short(StatusCode::NOT_FOUND, errors.to_string())
            })
        })
    }

    async fn find(&self, uri: &Uri, headers: &HeaderMap) -> Result<Response<Body>, ContentError> {
        let unknown = || ContentError::Invalid("expected /v2/REPOSITORY/(manifests|blobs)/NAME?ns=REGISTRY".to_owned());
        let path = uri.path().strip_prefix("/v2/").ok_or_else(unknown)?;
        if path.is_empty() {
            return Ok(short(StatusCode::OK, "{}"));
        }
        let mut query = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
        let (_, registry) = query.find(|(name, _)| name == "ns").ok_or_else(unknown)?;
        let (path, name) = path.rsplit_once('/').ok_or_else(unknown)?;
        let (repository, kind) = path.rsplit_once('/').ok_or_else(unknown)?;
        let separator = if name.contains(':') { '@' } else { ':' };
        let reference: Reference = format!("{registry}/{repository}{separator}{name}").parse()?;
        match (kind, reference.version().clone()) {
            ("manifests", _) => self.manifest(reference).await,
            ("blobs", Version::Digest(digest)) => self.blob(reference.name(), digest, offset(headers)).await,
            _ => Err(unknown()),
        }
    }

    async fn manifest(&self, reference: Reference) -> Result<Response<Body>, ContentError> {
        let asking = Box::pin(pull::document(self.images.0.clone(), reference.clone()));
        let (digest, document) = match (reference.version(), self.images.offer(&reference)) {
            (Version::Digest(digest), _) if self.is_public(digest) => self.read(digest.clone()).await?,
            (Version::Tag(_), Some(stored)) => match tokio::time::timeout(RESOLVE_TIMEOUT, asking).await {
                Ok(Ok(found)) => found,
                _ => {
                    let reason = "neither the registry nor a member resolved the tag".to_owned();
                    let source = match stored.is_imported_as(&reference.to_string()) {
                        true => TagSource::Fallback(reason),
                        false => TagSource::Unconfirmed(reason),
                    };
                    self.images.0.tag_observers.note(&reference, source);
                    self.read(stored.manifest.clone()).await?
                }
            },
            _ => asking.await?,
        };
        let (declared_type, default_type) = match Manifest::parse(&document).map_err(ContentError::Invalid)? {
            Manifest::Index(index) => (index.media_type().clone(), MANIFEST_TYPES[0]),
            Manifest::Image(image) => (image.media_type().clone(), MANIFEST_TYPES[1]),
        };
        // A tag can move back to an image that is still stored.
        let stored = match reference.version() {
            Version::Tag(_) => self.images.find(&reference.to_string()),
            Version::Digest(_) => self.images.find(&digest.to_string()),
        };
        if !stored.is_some_and(|image| image.documents.contains_key(&digest)) {
            self.pull(reference);
        }
        let length = document.len();
        let response = with(short(StatusCode::OK, document), "content-length", length);
        let response = with(
            response,
            "content-type",
            declared_type.map_or(default_type.to_owned(), |declared_type| declared_type.to_string()),
        );
        Ok(with(response, "docker-content-digest", digest))
    }

    /// Returns true if the manifest or index is stored and its image is not private.
    fn is_public(&self, digest: &Digest) -> bool {
        self.images.blob_path(digest).is_some()
            && self
                .images
                .find(&digest.to_string())
                .is_some_and(|image| !image.private)
    }

    async fn read(&self, digest: Digest) -> Result<(Digest, Vec<u8>), ContentError> {
        let store = self.images.0.store.clone();
        blocking(move |_| {
            store
                .blobs
                .read(&digest, MANIFEST_BYTES_MAX)
                .map(|document| (digest, document))
        })
        .await
    }

    fn pull(&self, reference: Reference) {
        let (images, name) = (self.images.clone(), reference.to_string());
        let pulling = async move {
            if let Err(error) = images.pull(&name, None, None).await {
                tracing::warn!(
                    %error,
                    "failed to pull image for the registry mirror; the runtime falls back to the registry"
                );
            }
        };
        let mut pulls = self.pulls.lock();
        pulls.retain(|_, pull| !pull.is_finished());
        if pulls.len() < PULLS_MAX {
            pulls
                .entry(reference)
                .or_insert_with(|| AbortOnDropHandle::new(task::isolated("registry mirror pull", pulling).spawn()));
        }
    }

    /// Waits until a blob is stored and opens it. Fails when no running pull from `repository` could provide it.
    async fn arrived(self, repository: String, digest: Digest, offset: u64) -> io::Result<tokio::fs::File> {
        loop {
            let may_come = self
                .pulls
                .lock()
                .iter()
                .any(|(reference, pull)| !pull.is_finished() && reference.name() == repository);
            match self.images.open_blob(&digest, offset) {
                Ok((file, true)) => return Ok(tokio::fs::File::from_std(file)),
                _ if may_come => tokio::time::sleep(POLL).await,
                _ => return Err(io::ErrorKind::NotFound.into()),
            }
        }
    }

    async fn blob(&self, repository: String, digest: Digest, offset: u64) -> Result<Response<Body>, ContentError> {
        let read = |file| ReaderStream::with_capacity(file, 256 << 10);
        let gone = |_| ContentError::NotPresent(format!("with blob {digest}"));
        let arriving = |offset| self.clone().arrived(repository.clone(), digest.clone(), offset);
        let Ok(file) = tokio::time::timeout(HEADERS_TIMEOUT, arriving(offset)).await else {
            return Ok(Response::new(arriving(0).map_ok(read).try_flatten_stream().boxed()));
        };
        let file = file.map_err(gone)?;
        let size = file.metadata().await.map_err(gone)?.len();
        if offset > 0 && offset >= size {
            return Ok(short(StatusCode::RANGE_NOT_SATISFIABLE, ""));
        }
        let mut response = with(Response::new(read(file).boxed()), "content-length", size - offset);
        if offset > 0 {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            response = with(response, "content-range", format!("bytes {offset}-{}/{size}", size - 1));
        }
        Ok(response)
    }
}

/// Returns N of a `Range: bytes=N-` header. Returns 0 for other forms, because HTTP allows ignoring a range.
fn offset(headers: &HeaderMap) -> u64 {
    let offset = || {
        headers
            .get(header::RANGE)?
            .to_str()
            .ok()?
            .strip_prefix("bytes=")?
            .strip_suffix('-')?
            .parse()
            .ok()
    };
    offset().unwrap_or(0)
}
