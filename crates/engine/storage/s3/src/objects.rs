//! Reading, writing and listing of objects of any kind.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Result, anyhow, ensure};
use bytes::Bytes;
use engenho_http::header::{CONTENT_RANGE, ETAG};
use engenho_http::{Method, Response, StatusCode};
use rusty_s3::S3Action;

use crate::attempts::Fault;
use crate::refusal::Refusal;
use crate::{Bucket, CONTENT_MD5, SIGNED_FOR, Sign, checksum, not_s3, read_past};

/// Maximum size of an object that is read into memory.
const OBJECT_BYTES_MAX: usize = 512 << 20;

/// The most memory that an announced length reserves.
const PREALLOCATED_BYTES_MAX: u64 = 16 << 20;

/// Maximum number of pages in a recursive listing.
const PAGES_MAX: usize = 50_000;

/// The server's answer to a deletion.
#[derive(Debug)]
pub enum Deletion {
    /// The object is gone, or did not exist.
    Done,
    /// A delete marker hides the object. The bucket has versioning or Object Lock, and keeps the data.
    Marked,
    /// A lock or a permission protects the object.
    Refused(anyhow::Error),
}

/// The object that an upload would replace.
pub enum Existing {
    /// There is none.
    Absent,
    /// Its content.
    Readable(Download),
    /// It exists, and the credentials may not read it.
    Unreadable,
    /// The credentials may neither read nor list it.
    Unknown,
}

/// The effect of an upload on an object of the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overwrite {
    /// The upload replaces it.
    Allowed,
    /// The server is asked to refuse the upload.
    Refused,
}

/// The body of an object, as a stream.
pub struct Download(Response);

impl Download {
    /// Returns the size that the server has announced.
    pub fn content_length(&self) -> Option<u64> {
        self.0.content_length()
    }

    /// Reads until there are more than `bytes`, or the object ends.
    pub async fn read_past(&mut self, bytes: usize) -> Result<Vec<u8>> {
        read_past(&mut self.0, bytes).await
    }

    /// Returns the next piece, or `None` at the end.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>> {
        Ok(self.0.chunk().await.map_err(engenho_http::Error::from)?)
    }
}

/// Reads until the body ends or has more than `bytes_max`, into one allocation if its length is announced.
async fn read_body(answer: &mut Response, bytes_max: usize) -> Result<Vec<u8>, engenho_http::Error> {
    let announced = answer.content_length().unwrap_or(0).min(PREALLOCATED_BYTES_MAX);
    let mut body = Vec::with_capacity(announced as usize);
    while body.len() <= bytes_max
        && let Some(piece) = answer.chunk().await?
    {
        body.extend_from_slice(&piece);
    }
    Ok(body)
}

impl Bucket {
    async fn request(&self, failed: &str, name: &str, range: Option<&str>) -> Result<Result<Response, Refusal>> {
        let key = self.key(name);
        let header = range.map(|range| ("range", range));
        let sign: Sign<'_> = &|bucket, keys| bucket.get_object(keys, &key).sign(SIGNED_FOR);
        Box::pin(self.exchange(failed, Method::GET, sign, header.as_slice(), Bytes::new())).await
    }

    /// Starts the download of an object.
    pub async fn get(&self, name: &str) -> Result<Download> {
        let failed = self.failed("download", name);
        let answer = self.request(&failed, name, None).await?;
        answer.map(Download).map_err(|refusal| refusal.error(&failed))
    }

    /// Returns the next piece of a download that has delivered `offset` bytes, or `None` at the end. After a lost
    /// connection it goes on from there, unless the object was replaced.
    pub async fn next_chunk(&self, name: &str, download: &mut Download, offset: u64) -> Result<Option<Bytes>> {
        let mut attempts = self.attempts();
        loop {
            let error = match download.chunk().await {
                Err(error) => error,
                chunk => return chunk,
            };
            let failed = self.failed("download", name);
            attempts.pause(Fault::NETWORK, error.context(failed.clone())).await?;
            let rest = self.request(&failed, name, Some(&format!("bytes={offset}-"))).await?;
            let rest = rest.map_err(|refusal| refusal.error(&failed))?;
            let range = rest.headers().get(CONTENT_RANGE).and_then(|range| range.to_str().ok());
            ensure!(
                (offset == 0 || range.is_some_and(|range| range.starts_with(&format!("bytes {offset}-"))))
                    && rest.headers().get(ETAG) == download.0.headers().get(ETAG),
                "{failed}: the connection was lost, and the server does not send the rest of the same object: try again"
            );
            download.0 = rest;
        }
    }

    /// Looks for the object that an upload would replace.
    pub async fn get_before_upload(&self, name: &str) -> Result<Existing> {
        let failed = self.failed("upload", name);
        match self.request(&failed, name, None).await? {
            Ok(answer) => Ok(Existing::Readable(Download(answer))),
            Err(refusal) if refusal.status == StatusCode::NOT_FOUND => Ok(Existing::Absent),
            // A name sorts before all others that begin with it, so the first page has it.
            Err(refusal) if refusal.status == StatusCode::FORBIDDEN => Ok(match self.list(name, 0).await {
                Ok(listed) if listed.iter().any(|(found, _)| found == name) => Existing::Unreadable,
                Ok(_) => Existing::Absent,
                Err(_) => Existing::Unknown,
            }),
            Err(refusal) => Err(refusal.error(&failed)),
        }
    }

    /// Reads an object, or as much of `range` as it has. Returns `None` if it does not exist.
    pub async fn read(&self, name: &str, range: Option<Range<usize>>) -> Result<Option<Bytes>> {
        self.read_at_most(name, range, OBJECT_BYTES_MAX).await
    }

    /// [`Self::read`], which fails for a response of more than `bytes_max` bytes.
    pub async fn read_at_most(
        &self,
        name: &str,
        range: Option<Range<usize>>,
        bytes_max: usize,
    ) -> Result<Option<Bytes>> {
        let failed = self.failed("download", name);
        let mut attempts = self.attempts();
        let header = range
            .as_ref()
            .map(|range| format!("bytes={}-{}", range.start, range.end.saturating_sub(1)));
        loop {
            let mut answer = match self.request(&failed, name, header.as_deref()).await? {
                Ok(answer) => answer,
                Err(refusal) if refusal.is_missing_object() => return Ok(None),
                // The object ends before the range.
                Err(refusal) if refusal.status == StatusCode::RANGE_NOT_SATISFIABLE => return Ok(Some(Bytes::new())),
                Err(refusal) => return Err(refusal.error(&failed)),
            };
            // Only a stall ends it, because several large reads may share a slow line.
            match read_body(&mut answer, bytes_max).await {
                Ok(body) => {
                    let length = body.len();
                    ensure!(length <= bytes_max, "{failed}: the object is too large");
                    // rclone sends a part with the status 200.
                    let is_part = answer.status() == StatusCode::PARTIAL_CONTENT
                        || answer.headers().contains_key("content-range");
                    return Ok(Some(match &range {
                        // A server may ignore the range.
                        Some(range) if !is_part => {
                            Bytes::copy_from_slice(&body[range.start.min(length)..range.end.min(length)])
                        }
                        _ => body.into(),
                    }));
                }
                Err(error) => {
                    let error = anyhow!(error).context(failed.clone());
                    attempts.pause(Fault::NETWORK, error).await?;
                }
            }
        }
    }

    async fn put(&self, name: &str, content: Bytes, condition: Option<(&str, &str)>) -> Result<Result<(), Refusal>> {
        let key = self.key(name);
        let checksum = checksum(&content);
        let sign: Sign<'_> = &|bucket, keys| {
            let mut action = bucket.put_object(keys, &key);
            action.headers_mut().insert(CONTENT_MD5, checksum.as_str());
            action.sign(SIGNED_FOR)
        };
        let mut headers = vec![(CONTENT_MD5, checksum.as_str())];
        headers.extend(condition);
        let failed = self.failed("upload", name);
        let answer = Box::pin(self.exchange(&failed, Method::PUT, sign, &headers, content)).await?;
        Ok(answer.map(drop))
    }

    /// Writes an object with one request.
    pub async fn write(&self, name: &str, content: Bytes) -> Result<()> {
        let answer = self.put(name, content, None).await?;
        answer.map_err(|refusal| refusal.error(&self.failed("upload", name)))
    }

    /// Writes an object unless it exists. A server without conditional writes replaces it.
    pub async fn write_if_absent(&self, name: &str, content: Bytes) -> Result<()> {
        let Err(refusal) = self.put(name, content.clone(), Some(("if-none-match", "*"))).await? else {
            return Ok(());
        };
        match refusal.status {
            StatusCode::PRECONDITION_FAILED | StatusCode::CONFLICT => Ok(()),
            StatusCode::NOT_IMPLEMENTED | StatusCode::BAD_REQUEST => self.write(name, content).await,
            _ => Err(refusal.error(&self.failed("upload", name))),
        }
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, name: &str) -> Result<()> {
        match self.try_delete(name).await? {
            Deletion::Done | Deletion::Marked => Ok(()),
            Deletion::Refused(error) => Err(error),
        }
    }

    /// Deletes an object if the bucket allows it.
    pub async fn try_delete(&self, name: &str) -> Result<Deletion> {
        let key = self.key(name);
        let failed = self.failed("delete", name);
        let sign: Sign<'_> = &|bucket, keys| bucket.delete_object(keys, &key).sign(SIGNED_FOR);
        match Box::pin(self.exchange(&failed, Method::DELETE, sign, &[], Bytes::new())).await? {
            Ok(answer) => Ok(match answer.headers().get("x-amz-delete-marker") {
                Some(marker) if marker == "true" => Deletion::Marked,
                _ => Deletion::Done,
            }),
            // For a missing object, AWS answers 204, and Google Cloud Storage 404.
            Err(refusal) if refusal.is_missing_object() => Ok(Deletion::Done),
            Err(refusal) if refusal.is_protected() => Ok(Deletion::Refused(refusal.advise(
                &failed,
                "the bucket locks the object, or the credentials may not delete it",
            ))),
            Err(refusal) => Err(refusal.error(&failed)),
        }
    }

    /// Returns the names and sizes of the objects that begin with `prefix`, at any depth. A result with more than
    /// `enough` objects may be incomplete.
    pub async fn list(&self, prefix: &str, enough: usize) -> Result<Vec<(String, u64)>> {
        let (mut objects, mut cursor) = (BTreeMap::new(), None);
        for _ in 0..PAGES_MAX {
            for entry in self.next_page(prefix, None, &mut cursor).await? {
                let name = entry
                    .key
                    .strip_prefix(&self.folder)
                    .filter(|name| name.starts_with(prefix));
                let (name, bytes) = name
                    .zip(entry.bytes)
                    .ok_or_else(|| not_s3("an object has no size, or another prefix"))?;
                // Web consoles represent a folder by an empty object.
                if !entry.key.ends_with('/') {
                    objects.insert(name.to_owned(), bytes);
                }
            }
            if cursor.is_none() || objects.len() > enough {
                return Ok(objects.into_iter().collect());
            }
        }
        Err(not_s3("the listing does not end"))
    }
}
