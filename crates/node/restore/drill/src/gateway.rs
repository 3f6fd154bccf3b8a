//! A read-only S3 server in front of a repository's bucket. It runs outside the drill, and listens inside it.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Write;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use engenho_s3::Bucket;
use foundation::task;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

/// The name under which the repository's folder is served.
pub(crate) const BUCKET: &str = "drill";
const CONNECTIONS_MAX: usize = 256;
const PAGE_OBJECTS: usize = 1000;
const OBJECTS_MAX: usize = 5_000_000;
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The requests that are passed on.
#[derive(Debug, PartialEq, Eq)]
enum Read {
    Object(String, Option<Range<usize>>),
    /// A prefix, and the last name of the previous page.
    List(String, Option<String>),
}

/// Returns whether a name stays in the folder, and needs no escaping. restic has no others.
fn is_plain(name: &str) -> bool {
    name.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"/-_".contains(&byte))
}

fn parse<B>(request: &Request<B>) -> Option<Read> {
    let path = request.uri().path().strip_prefix('/')?.strip_prefix(BUCKET)?;
    let name = path
        .strip_prefix('/')
        .filter(|name| request.method() == Method::GET && is_plain(name))?;
    if name.is_empty() {
        let query = request.uri().query().unwrap_or_default();
        let mut query = BTreeMap::from_iter(form_urlencoded::parse(query.as_bytes()).into_owned());
        let prefix = query.remove("prefix").unwrap_or_default();
        return is_plain(&prefix).then(|| Read::List(prefix, query.remove("continuation-token")));
    }
    let Some(range) = request.headers().get(header::RANGE) else {
        return Some(Read::Object(name.to_owned(), None));
    };
    let (first, last) = range.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
    let range = first.parse().ok()?..last.parse::<usize>().ok()?.checked_add(1)?;
    (!range.is_empty()).then(|| Read::Object(name.to_owned(), Some(range)))
}

/// Returns the page of a sorted listing that follows the name `after`.
fn page(objects: &[(String, u64)], after: &str) -> String {
    let rest = &objects[objects.partition_point(|(name, _)| name.as_str() <= after)..];
    let mut text = "<ListBucketResult>".to_owned();
    for (name, bytes) in rest.iter().take(PAGE_OBJECTS) {
        let _ = write!(text, "<Contents><Key>{name}</Key><Size>{bytes}</Size></Contents>");
    }
    if rest.len() > PAGE_OBJECTS {
        let last = &rest[PAGE_OBJECTS - 1].0;
        let _ = write!(text, "<NextContinuationToken>{last}</NextContinuationToken>");
    }
    text + "</ListBucketResult>"
}

fn refusal(status: StatusCode, code: &str, message: &str) -> (StatusCode, Bytes) {
    let message = message.replace('&', "&amp;").replace('<', "&lt;");
    let text = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
    (status, text.into())
}

struct Gateway {
    bucket: Bucket,
    /// The last listing of each prefix, for its further pages.
    listings: Mutex<BTreeMap<String, Vec<(String, u64)>>>,
}

impl Gateway {
    async fn answer(&self, read: Option<Read>) -> Result<(StatusCode, Bytes)> {
        match read {
            None => Ok(refusal(StatusCode::FORBIDDEN, "AccessDenied", "a drill only reads")),
            Some(Read::Object(name, range)) => Ok(match self.bucket.read(&name, range.clone()).await? {
                None => refusal(StatusCode::NOT_FOUND, "NoSuchKey", "no such object"),
                Some(part) if range.is_some() => (StatusCode::PARTIAL_CONTENT, part),
                Some(content) => (StatusCode::OK, content),
            }),
            Some(Read::List(prefix, after)) => {
                if after.is_none() {
                    let mut objects = self.bucket.list(&prefix, OBJECTS_MAX).await?;
                    objects.retain(|(name, _)| is_plain(name));
                    self.listings.lock().insert(prefix.clone(), objects);
                }
                let listings = self.listings.lock();
                let objects = listings.get(&prefix).map_or(&[][..], Vec::as_slice);
                Ok((StatusCode::OK, page(objects, &after.unwrap_or_default()).into()))
            }
        }
    }

    async fn respond(self: Arc<Self>, read: Option<Read>) -> Result<Response<Full<Bytes>>, Infallible> {
        // The client of the real bucket has made its retries, so the status asks for no more.
        let failed = |error| refusal(StatusCode::FAILED_DEPENDENCY, "Upstream", &format!("{error:#}"));
        let (status, body) = Box::pin(self.answer(read)).await.unwrap_or_else(failed);
        let mut response = Response::new(Full::new(body));
        *response.status_mut() = status;
        Ok(response)
    }
}

/// Serves `bucket` until the handle is dropped.
pub(crate) fn serve(listener: std::net::TcpListener, bucket: Bucket) -> io::Result<AbortOnDropHandle<()>> {
    listener.set_nonblocking(true)?;
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let listings = Mutex::default();
    let gateway = Arc::new(Gateway { bucket, listings });
    let accept = async move {
        let mut open = JoinSet::new();
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            };
            while open.try_join_next().is_some() {}
            if open.len() < CONNECTIONS_MAX && stream.set_nodelay(true).is_ok() {
                let gateway = Arc::clone(&gateway);
                let service = service_fn(move |request| Arc::clone(&gateway).respond(parse(&request)));
                let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
                task::isolated("drill S3 connection", connection).spawn_in(&mut open);
            }
        }
    };
    Ok(AbortOnDropHandle::new(
        task::critical("drill S3 gateway", accept).spawn(),
    ))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parsed(method: &str, target: &str, range: Option<&str>) -> Option<Read> {
        let mut request = Request::builder().method(method).uri(target);
        if let Some(range) = range {
            request = request.header(header::RANGE, range);
        }
        parse(&request.body(()).ok()?)
    }

    #[test]
    fn reads_are_parsed() {
        let part = Read::Object("data/ab/ab12".to_owned(), Some(4..10));
        assert_eq!(
            parsed("GET", "/drill/data/ab/ab12?X-Amz=1", Some("bytes=4-9")),
            Some(part)
        );
        let list = Read::List("index/".to_owned(), Some("index/a".to_owned()));
        let query = "/drill/?list-type=2&prefix=index%2F&continuation-token=index%2Fa";
        assert_eq!(parsed("GET", query, None), Some(list));
    }

    #[test]
    fn pages_hold_each_object_once() {
        let objects = Vec::from_iter((0..=PAGE_OBJECTS).map(|number| (format!("{number:04}"), 1)));
        let first = page(&objects, "");
        assert!(first.contains("<NextContinuationToken>0999<") && !first.contains("1000"));
        let rest = "<ListBucketResult><Contents><Key>1000</Key><Size>1</Size></Contents></ListBucketResult>";
        assert_eq!(page(&objects, "0999"), rest);
    }

    proptest! {
        #[test]
        fn only_reads_within_the_folder_pass(
            method in "GET|PUT|POST|DELETE|HEAD",
            target in "/drill(/|\\.\\.|%2e|a|\\?prefix=){0,5}",
            range in proptest::option::of("(bytes=)?[0-9]{0,21}-[0-9]{0,21}"),
        ) {
            if let Some(Read::Object(name, _) | Read::List(name, _)) = parsed(&method, &target, range.as_deref()) {
                prop_assert!(method == "GET" && !name.contains(['.', '%']), "{}", name);
            }
        }
    }
}
