//! S3's error responses: whether to try again, in which region, and the advice for the operator.

use std::time::Duration;

use engenho_http::header::HeaderMap;
use engenho_http::{StatusCode, Url, retry};
use foundation::escape::clean;

use super::attempts::Fault;
use super::settings::is_region;
use super::xml::element;

/// An error response. The server's message is left out, because it can quote the signed request.
pub(super) struct Refusal {
    pub status: StatusCode,
    code: String,
    /// The bucket's region, if the server names it.
    pub region: Option<String>,
    retry_after: Duration,
    /// The origin of a redirect's target. It is not followed, because a signature holds for one host.
    location: Option<String>,
}

impl Refusal {
    pub(crate) fn new(status: StatusCode, headers: &HeaderMap, body: &str) -> Self {
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let region = header("x-amz-bucket-region").map(str::to_owned);
        let location = header("location").and_then(|url| Url::parse(url).ok());
        Self {
            status,
            code: clean(&format!(
                "{:.80}",
                element(body, "Code").as_deref().unwrap_or("no error code")
            )),
            region: region
                .or_else(|| element(body, "Region"))
                .filter(|region| is_region(region)),
            retry_after: retry::after(headers).unwrap_or_default(),
            location: location.map(|url| url.origin().ascii_serialization()),
        }
    }

    pub(crate) fn may_be_misaddressed(&self) -> bool {
        matches!(self.status.as_u16(), 301 | 307 | 400)
    }

    /// Alibaba's OSS and Tencent's COS accept a bucket's name only as part of the host name.
    pub(crate) fn wants_virtual_host(&self) -> bool {
        matches!(
            self.code.as_str(),
            "SecondLevelDomainForbidden" | "PathStyleDomainForbidden"
        )
    }

    pub(crate) fn is_missing_object(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && self.code != "NoSuchBucket"
    }

    /// Returns whether the answer to a deletion means that the object is protected, by a lock or by permissions.
    pub(crate) fn is_protected(&self) -> bool {
        match self.code.as_str() {
            "InvalidAccessKeyId"
            | "SignatureDoesNotMatch"
            | "RequestTimeTooSkewed"
            | "ExpiredToken"
            | "InvalidToken" => false,
            // MinIO's code for "WORM protected", and Alibaba's.
            "InvalidRequest" | "FileImmutable" => true,
            code => code.starts_with("ObjectLocked") || matches!(self.status.as_u16(), 403 | 405),
        }
    }

    pub(crate) fn fault(&self) -> Fault {
        if self.is_throttled() {
            Fault::Throttled(self.retry_after)
        } else if self.status == StatusCode::INSUFFICIENT_STORAGE || self.code == "BadDigest" {
            Fault::Brief
        } else if self.is_transient() {
            Fault::Unavailable(self.retry_after)
        } else {
            Fault::Permanent
        }
    }

    fn is_throttled(&self) -> bool {
        self.status == StatusCode::TOO_MANY_REQUESTS || self.code == "SlowDown"
    }

    fn is_transient(&self) -> bool {
        self.is_throttled()
            || retry::is_transient(self.status)
            // Gateways such as Cloudflare have statuses of their own.
            || matches!(self.status.as_u16(), 505..=599)
            || matches!(
                self.code.as_str(),
                "RequestTimeout"
                    | "InternalError"
                    | "OperationAborted"
                    | "ServiceUnavailable"
                    | "IncompleteBody"
                    | "ClientDisconnect"
            )
    }

    /// Returns the error, which begins with `failed`.
    pub(crate) fn error(&self, failed: &str) -> anyhow::Error {
        let advice = match (self.status.as_u16(), self.code.as_str()) {
            (_, "ExpiredToken" | "InvalidToken") => "set new credentials, with their AWS_SESSION_TOKEN",
            (_, "RequestTimeTooSkewed" | "ExpiredRequest") => "check this machine's clock",
            (_, "NoSuchUpload") => "try again",
            (_, "ObjectLockedByBucketPolicy") => "keep snapshots for longer than the bucket locks them",
            (_, "InvalidObjectState") => "use the provider's tools to bring the object back from its archive",
            (_, "BadDigest") => "the data changed on its way: check the network and this machine's memory",
            (507, _) | (_, "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded") => {
                "check the bucket's quota and free space"
            }
            (412, _) => "choose another name, because an object has this one",
            (401 | 403, _) => "check the credentials, their permissions and the clock",
            (404, _) => "check the bucket and the name",
            _ if self.is_transient() || self.status.is_success() => "try again later",
            _ => "check --s3-endpoint and --s3-region",
        };
        self.advise(failed, advice)
    }

    /// Returns the error with this advice.
    pub(crate) fn advise(&self, failed: &str, advice: &str) -> anyhow::Error {
        let mut details = format!("{}, {}", self.status, self.code);
        details.extend(self.region.iter().map(|region| format!(", region {region}")));
        details.extend(
            self.location
                .iter()
                .map(|origin| format!(", redirected to {origin:.300}")),
        );
        anyhow::anyhow!("{failed} ({details}): {advice}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_on_the_servers_clock() {
        for (value, seconds) in [("7", 7), ("Fri, 01 Jan 2027 00:00:09 GMT", 9), ("-1", 0), ("soon", 0)] {
            let mut headers = HeaderMap::new();
            headers.insert("date", "Fri, 01 Jan 2027 00:00:00 GMT".parse().unwrap());
            headers.insert("retry-after", value.parse().unwrap());
            let refusal = Refusal::new(StatusCode::TOO_MANY_REQUESTS, &headers, "");
            assert_eq!(refusal.retry_after.as_secs(), seconds, "{value}");
        }
    }

    #[test]
    fn advice_follows_the_code_before_the_status() {
        for (status, code, advice) in [
            (400, "ExpiredRequest", "clock"),
            (400, "ClientDisconnect", "try again later"),
            (403, "ObjectLockedByBucketPolicy", "locks them"),
            (404, "NoSuchUpload", "try again"),
        ] {
            let body = format!("<Error><Code>{code}</Code></Error>");
            let refusal = Refusal::new(StatusCode::from_u16(status).unwrap(), &HeaderMap::new(), &body);
            assert!(refusal.error("failed").to_string().ends_with(advice), "{code}");
        }
    }

    #[test]
    fn region_cannot_name_another_host() {
        let body = "<Error><Region>example.org/</Region></Error>";
        assert_eq!(
            Refusal::new(StatusCode::BAD_REQUEST, &HeaderMap::new(), body).region,
            None
        );
    }
}
