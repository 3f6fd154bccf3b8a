//! Reading, writing and listing of objects of any kind.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use engenho_http::{Method, Response, StatusCode};
use rusty_s3::S3Action;

use crate::refusal::Refusal;
use crate::{ATTEMPTS, BACKOFF, Bucket, SIGNED_FOR, Sign, not_s3, read_past};

/// Maximum size of an object that is read into memory.
const OBJECT_BYTES_MAX: usize = 512 << 20;

/// Maximum number of pages in a recursive listing.
const PAGES_MAX: usize = 50_000;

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

impl Bucket {
    async fn request(&self, failed: &str, name: &str, range: Option<&str>) -> Result<Result<Response, Refusal>> {
        let (key, header) = (self.key(name), range.map(|range| ("range", range)));
        let sign: Sign<'_> = &|bucket, keys| bucket.get_object(keys, &key).sign(SIGNED_FOR);
        Box::pin(self.exchange(failed, Method::GET, sign, header, Bytes::new())).await
    }

    /// Starts the download of an object.
    pub async fn get(&self, name: &str) -> Result<Download> {
        let failed = self.failed("download", name);
        let answer = self.request(&failed, name, None).await?;
        answer.map(Download).map_err(|refusal| refusal.error(&failed))
    }

    /// Returns the object that an upload would replace, if it exists and the credentials may read it.
    pub async fn get_before_upload(&self, name: &str) -> Result<Option<Download>> {
        let failed = self.failed("upload", name);
        match self.request(&failed, name, None).await? {
            Ok(answer) => Ok(Some(Download(answer))),
            Err(refusal) if matches!(refusal.status, StatusCode::NOT_FOUND | StatusCode::FORBIDDEN) => Ok(None),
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
        let (failed, mut attempt) = (self.failed("download", name), 1);
        let header = range
            .as_ref()
            .map(|range| format!("bytes={}-{}", range.start, range.end.saturating_sub(1)));
        loop {
            let mut answer = match self.request(&failed, name, header.as_deref()).await? {
                Ok(answer) => answer,
                Err(refusal) if refusal.is_missing_object() => return Ok(None),
                Err(refusal) => return Err(refusal.error(&failed)),
            };
            match read_past(&mut answer, bytes_max).await {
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
                Err(error) if attempt == ATTEMPTS => return Err(error).context(failed),
                Err(_) => {}
            }
            tokio::time::sleep(BACKOFF.delay(attempt)).await;
            attempt += 1;
        }
    }

    /// Writes an object with one request.
    pub async fn write(&self, name: &str, content: Bytes) -> Result<()> {
        let key = self.key(name);
        let sign: Sign<'_> = &|bucket, keys| bucket.put_object(keys, &key).sign(SIGNED_FOR);
        self.send("upload", name, Method::PUT, sign, content).await.map(drop)
    }

    /// Writes an object unless it exists. A server without conditional writes replaces it.
    pub async fn write_if_absent(&self, name: &str, content: Bytes) -> Result<()> {
        let (key, failed) = (self.key(name), self.failed("upload", name));
        let sign: Sign<'_> = &|bucket, keys| bucket.put_object(keys, &key).sign(SIGNED_FOR);
        let header = Some(("if-none-match", "*"));
        let Err(refusal) = self
            .exchange(&failed, Method::PUT, sign, header, content.clone())
            .await?
        else {
            return Ok(());
        };
        match refusal.status {
            StatusCode::PRECONDITION_FAILED | StatusCode::CONFLICT => Ok(()),
            StatusCode::NOT_IMPLEMENTED | StatusCode::BAD_REQUEST => self.write(name, content).await,
            _ => Err(refusal.error(&failed)),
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
