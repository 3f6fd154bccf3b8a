//! S3 client for snapshots and volume backups. `rusty-s3` signs the requests.

mod attempts;
mod listing;
mod objects;
mod refusal;
mod settings;
pub mod variables;
mod xml;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use engenho_http::header::{CONTENT_LENGTH, ETAG, HeaderMap};
use engenho_http::{Client, Method, Options, Remedies, Response, StatusCode, Trust, Url};
use foundation::escape::clean;
use futures_util::future::BoxFuture;
use md5::{Digest, Md5};
use parking_lot::Mutex;
use rusty_s3::{Bucket as Address, Credentials, S3Action};
use tokio::io::AsyncReadExt;

use self::attempts::{Attempts, Availability, Fault};
pub use self::listing::{Object, Page, parse_listing};
pub use self::objects::{Deletion, Download, Existing, Overwrite};
use self::refusal::Refusal;
use self::settings::Settings;
use self::xml::element;

const SCHEME: &str = "s3://";

/// Part size of a multipart upload. One part is in memory at a time, and S3 allows 10,000 parts.
const PART_BYTES: u64 = 8 << 20;

/// Maximum size of a response that is read into memory.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// Maximum number of pages in a listing, of 1,000 objects each.
const PAGES_MAX: usize = 100;

/// Maximum number of snapshots in a listing.
const OBJECTS_MAX: usize = 50_000;

/// Validity of a signed request.
const SIGNED_FOR: Duration = Duration::from_secs(15 * 60);

/// Maximum time without progress. A server with slow disks takes long to store a part.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

const REMEDIES: Remedies = {
    let mut remedies = Remedies::new("AWS_CA_BUNDLE");
    remedies.plain_http = Some("an http:// URL as --s3-endpoint");
    remedies
};

/// Timeout for a whole body that is read into memory. S3 sends whitespace while it completes an upload.
const BODY_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// The checksum of an upload. A bucket with Object Lock demands one, and this is the one that all servers know.
const CONTENT_MD5: &str = "content-md5";

/// Returns a request's signed URL. Each attempt is signed anew, because the region can change.
type Sign<'a> = &'a (dyn Fn(&Address, Option<&Credentials>) -> Url + Sync);

/// The query parameter that selects a page of a listing.
type Cursor = (&'static str, String);

/// The S3 endpoint and region.
#[derive(Debug, Clone, Default)]
pub struct Server {
    /// Endpoint URL. Defaults to `AWS_ENDPOINT_URL`, `AWS_ENDPOINT_URL_S3`, then to AWS.
    pub endpoint: Option<String>,
    /// Defaults to `AWS_REGION`, `AWS_DEFAULT_REGION`, then to `us-east-1`.
    pub region: Option<String>,
}

/// Client for one folder (key prefix) of a bucket. Once a request has succeeded, the others wait out an outage of up to
/// 15 minutes. Drop a request's future to cancel it.
#[derive(Debug)]
pub struct Bucket {
    /// The bucket in the configured region.
    bucket: Address,
    /// The address and region with which the last request succeeded.
    confirmed: Mutex<Option<Address>>,
    availability: Availability,
    /// Empty, or ends with a slash.
    folder: String,
    settings: Settings,
    /// The unusable variables, as a clause for errors, because the command line shows no log. Usually empty.
    ignored: String,
    client: Client,
}

/// Splits `s3://BUCKET/FOLDER/NAME` into the folder's URL and the name. Returns `None` for a local path.
pub fn split_url(path: &Path) -> Option<(&str, &str)> {
    let url = path.to_str().filter(|url| url.starts_with(SCHEME))?;
    Some(
        url.rsplit_once('/')
            .filter(|(folder, _)| folder.starts_with(SCHEME))
            .unwrap_or((url, "")),
    )
}

impl Bucket {
    /// Creates a client for `s3://BUCKET[/FOLDER]`, with credentials from the environment. Sends no request.
    pub fn new(url: &str, server: &Server) -> Result<Self> {
        let location = url.strip_prefix(SCHEME).unwrap_or_default().trim_end_matches('/');
        let (bucket, folder) = location.split_once('/').unwrap_or((location, ""));
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        ensure!(
            !bucket.is_empty() && bucket.bytes().all(is_name),
            "{url:?} is not an S3 location: use the form s3://BUCKET/FOLDER"
        );
        Self::with_settings(bucket, folder, Settings::resolve(server, &variables::lookup()?)?)
    }

    fn with_settings(bucket: &str, folder: &str, settings: Settings) -> Result<Self> {
        let mut ignored = String::new();
        // The variable may be meant for another program, so it must not keep a member from starting.
        let trust = Trust::host_and_file(settings.ca_bundle.as_deref().map(Path::new)).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to load AWS_CA_BUNDLE");
            ignored = format!(", without AWS_CA_BUNDLE ({error})");
            Trust::HostAnd(Vec::new())
        });
        if settings.has_overridden_endpoint {
            attempts::warn(
                "AWS_ENDPOINT_URL_S3 is ignored, because AWS_ENDPOINT_URL is set: unset one, or pass --s3-endpoint",
            );
        }
        let mut options = Options::new(trust);
        options.stall_timeout = STALL_TIMEOUT;
        if let Err(error) = options.proxies.check() {
            ignored += &format!(", without a proxy ({error})");
        }
        Ok(Self {
            bucket: settings.bucket(bucket, &settings.region, false)?,
            confirmed: Mutex::default(),
            availability: Availability::default(),
            folder: if folder.is_empty() {
                String::new()
            } else {
                format!("{folder}/")
            },
            settings,
            ignored,
            client: options.client()?,
        })
    }

    /// Returns the URL of `name` in the folder.
    pub fn url(&self, name: &str) -> String {
        format!("{SCHEME}{}/{}", self.bucket.name(), self.key(name))
    }

    /// Makes requests fail quickly again, until one succeeds. A client that lives long calls it before each job.
    pub fn reset(&self) {
        self.availability.reset();
    }

    /// Returns the reason while a request waits out an outage.
    pub fn outage(&self) -> Option<String> {
        self.availability.outage()
    }

    fn attempts(&self) -> Attempts<'_> {
        Attempts::new(&self.availability, self.settings.attempts)
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.folder)
    }

    /// Returns the objects whose names begin with `prefix` and have a file name extension, oldest first.
    pub fn list_files<'a>(&'a self, prefix: &'a str, extension: &'a str) -> BoxFuture<'a, Result<Vec<Object>>> {
        Box::pin(async move {
            let (mut objects, mut cursor) = (Vec::<Object>::new(), None);
            for _ in 0..PAGES_MAX {
                let entries = self.next_page(prefix, Some("/"), &mut cursor).await?;
                objects.extend(listing::files(entries, self.bucket.name(), &self.folder, extension));
                if objects.len() > OBJECTS_MAX {
                    break;
                }
                if cursor.is_none() {
                    // An object that is listed twice would count twice towards the number to keep.
                    objects.sort_by(|a, b| a.name.cmp(&b.name));
                    objects.dedup_by(|a, b| a.name == b.name);
                    objects.sort_by(|a, b| (a.modified_ms, &a.name).cmp(&(b.modified_ms, &b.name)));
                    return Ok(objects);
                }
            }
            bail!("{} has too many objects: use a folder only for snapshots", self.url(""))
        })
    }

    /// Returns the page of a listing at `cursor`, and advances it. It is `None` at the start and at the end.
    async fn next_page(
        &self,
        prefix: &str,
        delimiter: Option<&'static str>,
        cursor: &mut Option<Cursor>,
    ) -> Result<Vec<listing::Entry>> {
        let current = cursor.take();
        let sign: Sign<'_> = &|bucket, keys| {
            let mut action = bucket.list_objects_v2(keys);
            action.with_prefix(self.key(prefix));
            if let Some(delimiter) = delimiter {
                action.with_delimiter(delimiter);
            }
            if let Some((parameter, value)) = current.clone() {
                action.query_mut().insert(parameter, value);
            }
            action.sign(SIGNED_FOR)
        };
        let page = listing::parse(
            &self
                .send_for_text("list", "", Method::GET, sign, &[], Bytes::new())
                .await?,
        )?;
        let token = page.token.map(|token| ("continuation-token", token));
        *cursor = token.or(page.marker.map(|marker| ("marker", marker)));
        if cursor.is_some() && *cursor == current {
            return Err(not_s3("the listing repeats a page"));
        }
        Ok(page.entries)
    }

    /// Uploads a file. The object appears only once it is complete.
    pub fn upload<'a>(&'a self, name: &'a str, path: &'a Path, overwrite: Overwrite) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let file = tokio::fs::File::open(path).await;
            let file = file.with_context(|| format!("failed to open {}", path.display()))?;
            let key = self.key(name);
            let sign: Sign<'_> = &|bucket, keys| bucket.create_multipart_upload(keys, &key).sign(SIGNED_FOR);
            let answer = self
                .send_for_text("upload", name, Method::POST, sign, &[], Bytes::new())
                .await?;
            let id = element(&answer, "UploadId").ok_or_else(|| not_s3("no upload ID"))?;
            let uploaded = self.upload_parts(name, &id, file, overwrite).await;
            if uploaded.is_err() {
                let abort: Sign<'_> = &|bucket, keys| bucket.abort_multipart_upload(keys, &key, &id).sign(SIGNED_FOR);
                // Report the upload's error, not that of the abort.
                let _ = self.send("abort", name, Method::DELETE, abort, &[], Bytes::new()).await;
            }
            uploaded
        })
    }

    async fn upload_parts(&self, name: &str, id: &str, mut file: tokio::fs::File, overwrite: Overwrite) -> Result<()> {
        let (key, mut etags) = (self.key(name), Vec::<String>::new());
        for number in 1..u16::MAX {
            let mut part = Vec::new();
            if (&mut file).take(PART_BYTES).read_to_end(&mut part).await? == 0 {
                break;
            }
            let checksum = checksum(&part);
            let sign: Sign<'_> = &|bucket, keys| {
                let mut action = bucket.upload_part(keys, &key, number, id);
                action.headers_mut().insert(CONTENT_MD5, checksum.as_str());
                action.sign(SIGNED_FOR)
            };
            let headers = [(CONTENT_MD5, checksum.as_str())];
            let answer = self
                .send("upload", name, Method::PUT, sign, &headers, part.into())
                .await?;
            let etag = answer.headers().get(ETAG).and_then(|etag| etag.to_str().ok());
            etags.push(etag.ok_or_else(|| not_s3("a part has no ETag"))?.to_owned());
        }
        let body = self
            .bucket
            .complete_multipart_upload(None, &key, id, etags.iter().map(String::as_str))
            .body();
        let sign: Sign<'_> = &|bucket, keys| {
            // The signature does not cover the body.
            bucket
                .complete_multipart_upload(keys, &key, id, std::iter::empty::<&str>())
                .sign(SIGNED_FOR)
        };
        let condition = (overwrite == Overwrite::Refused).then_some(("if-none-match", "*"));
        let mut attempts = self.attempts();
        loop {
            let answer = self
                .send_for_text(
                    "upload",
                    name,
                    Method::POST,
                    sign,
                    condition.as_slice(),
                    body.clone().into(),
                )
                .await?;
            // CompleteMultipartUpload can fail with status 200.
            if element(&answer, "ETag").is_some() && element(&answer, "Code").is_none() {
                return Ok(());
            }
            let refusal = Refusal::new(StatusCode::OK, &HeaderMap::new(), &answer);
            let error = refusal.error(&self.failed("upload", name));
            attempts.pause(refusal.fault(), error).await?;
        }
    }

    fn failed(&self, verb: &str, name: &str) -> String {
        format!("failed to {verb} {}", self.url(name))
    }

    /// Sends a request, and fails unless it succeeds.
    async fn send(
        &self,
        verb: &str,
        name: &str,
        method: Method,
        sign: Sign<'_>,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Response> {
        let failed = self.failed(verb, name);
        let answer = Box::pin(self.exchange(&failed, method, sign, headers, body)).await?;
        answer.map_err(|refusal| refusal.error(&failed))
    }

    /// Sends a request and returns the body of its response. Repeats it if the connection is lost during the body.
    async fn send_for_text(
        &self,
        verb: &str,
        name: &str,
        method: Method,
        sign: Sign<'_>,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<String> {
        let mut attempts = self.attempts();
        loop {
            match text(
                self.send(verb, name, method.clone(), sign, headers, body.clone())
                    .await?,
            )
            .await
            {
                Err(error) if error.is::<engenho_http::Error>() => {
                    let error = error.context(self.failed(verb, name));
                    attempts.pause(Fault::NETWORK, error).await?;
                }
                text => return text,
            }
        }
    }

    /// Sends a request, and repeats it if the server wants another region or form of address.
    async fn exchange(
        &self,
        failed: &str,
        method: Method,
        sign: Sign<'_>,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Result<Response, Refusal>> {
        let confirmed = self.confirmed.lock().clone();
        let fallback = self.settings.fallback_region.filter(|_| confirmed.is_none());
        let mut bucket = confirmed.unwrap_or_else(|| self.bucket.clone());
        let mut answer = self.retry(failed, &bucket, &method, sign, headers, &body).await?;
        let other = match &answer {
            Err(refusal) => self.other_address(&bucket, refusal, fallback),
            Ok(_) => None,
        };
        if let Some((other, is_guess)) = other {
            match self.retry(failed, &other, &method, sign, headers, &body).await {
                // The guess was wrong, so the first refusal has the cause.
                Err(_) if is_guess => {}
                Ok(Err(refusal)) if is_guess && refusal.may_be_misaddressed() => {}
                second => (answer, bucket) = (second?, other),
            }
        }
        if answer.is_ok() {
            *self.confirmed.lock() = Some(bucket);
            self.availability.record_success();
        }
        Ok(answer)
    }

    /// Returns the address to try after `tried` was refused, and true if the server has not asked for it.
    fn other_address(&self, tried: &Address, refusal: &Refusal, fallback: Option<&str>) -> Option<(Address, bool)> {
        if !refusal.may_be_misaddressed() && refusal.status != StatusCode::FORBIDDEN {
            return None;
        }
        let is_guess = refusal.region.is_none() && !refusal.wants_virtual_host();
        let region = if is_guess {
            fallback?
        } else {
            refusal.region.as_deref().unwrap_or(tried.region())
        };
        let is_virtual = refusal.wants_virtual_host() || tried.base_url() != self.bucket.base_url();
        let other = self.settings.bucket(tried.name(), region, is_virtual).ok()?;
        (other != *tried).then_some((other, is_guess))
    }

    /// Sends a request, with retries. Errors never include its URL, because the signature is a credential.
    async fn retry(
        &self,
        failed: &str,
        bucket: &Address,
        method: &Method,
        sign: Sign<'_>,
        headers: &[(&str, &str)],
        body: &Bytes,
    ) -> Result<Result<Response, Refusal>> {
        let mut attempts = self.attempts();
        loop {
            let mut request = self
                .client
                .request(method.clone(), sign(bucket, Some(&self.settings.credentials)));
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            if *method == Method::POST {
                request = request.header(CONTENT_LENGTH, body.len()).body(body.clone());
            }
            let answer = if *method == Method::PUT {
                self.client.upload(request, body.clone()).await
            } else {
                self.client.send(request).await
            };
            match answer {
                Ok(answer) if answer.status().is_success() => return Ok(Ok(answer)),
                Ok(answer) => {
                    let (status, headers) = (answer.status(), answer.headers().clone());
                    let refusal = Refusal::new(status, &headers, &text(answer).await.unwrap_or_default());
                    if !attempts.wait(refusal.fault(), &refusal.error(failed)).await {
                        return Ok(Err(refusal));
                    }
                }
                Err(error) => {
                    let fault = if error.is_transient() {
                        Fault::NETWORK
                    } else {
                        Fault::Permanent
                    };
                    attempts.pause(fault, self.describe(failed, bucket, error)).await?;
                }
            }
        }
    }

    /// Returns the error of a request that got no response.
    fn describe(&self, failed: &str, bucket: &Address, error: engenho_http::Error) -> anyhow::Error {
        let server = bucket.base_url().origin().ascii_serialization();
        let ignored = &self.ignored;
        match REMEDIES.describe_tls(&error) {
            Some(described) => anyhow!("{failed} at {server}{ignored}: {described}"),
            None if error.is_proxy() => anyhow!("{failed} at {server}: {error}"),
            None => anyhow!(error).context(format!("{failed}{ignored}: check that {server} can be reached")),
        }
    }
}

/// Returns the value of [`CONTENT_MD5`].
fn checksum(body: &[u8]) -> String {
    data_encoding::BASE64.encode(&Md5::digest(body))
}

/// Reads the body until it has more than `bytes` or ends.
async fn read_past(answer: &mut Response, bytes: usize) -> Result<Vec<u8>> {
    let read = tokio::time::timeout(BODY_TIMEOUT, engenho_http::read_past(answer, bytes)).await;
    Ok(read.map_err(|_| not_s3("the body does not end"))??)
}

async fn text(mut answer: Response) -> Result<String> {
    let body = read_past(&mut answer, RESPONSE_BYTES_MAX).await?;
    if body.len() > RESPONSE_BYTES_MAX {
        return Err(not_s3("the body is too large"));
    }
    Ok(String::from_utf8_lossy(&body).into_owned())
}

fn not_s3(error: impl std::fmt::Display) -> anyhow::Error {
    anyhow!(
        "invalid S3 response ({}): check --s3-endpoint",
        clean(&error.to_string().chars().take(200).collect::<String>())
    )
}

#[cfg(test)]
mod tests;
