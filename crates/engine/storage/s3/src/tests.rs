//! Tests of the client against a server with scripted responses.

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::settings::tests::{KEYS, resolve};
use super::*;

const EMPTY: (u16, &str) = (200, "<ListBucketResult/>");

/// Runs `client`, which must use up `responses`, and returns its request lines. A body may begin with a header line.
async fn requests(variables: &str, responses: &[(u16, &str)], client: impl AsyncFnOnce(Bucket)) -> Vec<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let port = address.port();
    let settings = resolve(&format!("{KEYS} AWS_ENDPOINT_URL=http://s3.test:{port} {variables}")).unwrap();
    let mut s3 = Bucket::with_settings("b", "", settings).unwrap();
    let mut options = Options::new(Trust::Unverified);
    options.proxies = engenho_http::Proxies::default();
    options.addresses = vec![("s3.test".to_owned(), address), ("b.s3.test".to_owned(), address)];
    s3.client = options.client().unwrap();
    let server = async move {
        let mut seen = Vec::new();
        for (status, body) in responses {
            let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            let mut sent = vec![0_u8; length.unwrap_or("0").parse::<usize>().unwrap()];
            stream.read_exact(&mut sent).await.unwrap();
            if head.starts_with("PUT") {
                let is_signed = head.contains("SignedHeaders=content-md5%3Bhost");
                assert!(
                    is_signed && head.contains(&format!("content-md5: {}", checksum(&sent))),
                    "{head}"
                );
            }
            let condition = head.lines().find(|line| line.starts_with("if-none-match"));
            seen.push(head.lines().next().unwrap().to_owned() + condition.unwrap_or_default());
            let (headers, body) = body.split_at(body.find("\r\n").map_or(0, |end| end + 2));
            let response = format!("HTTP/1.1 {status} X\r\nconnection: close\r\netag: 1\r\n{headers}\r\n{body}");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
        seen
    };
    let both = Box::pin(futures_util::future::join(server, client(s3)));
    tokio::time::timeout(Duration::from_secs(300), both).await.unwrap().0
}

#[tokio::test]
async fn listing_survives_throttling_and_keeps_the_servers_region() {
    let page = "<ListBucketResult><IsTruncated>true</IsTruncated><NextMarker>m</NextMarker></ListBucketResult>";
    let responses = [
        (429, ""),
        (400, "<Error><Region>garage</Region></Error>"),
        (200, page),
        EMPTY,
    ];
    let seen = requests("", &responses, async |s3: Bucket| {
        assert!(s3.list_files("", "snapshot").await.unwrap().is_empty())
    })
    .await;
    assert!(seen[1].contains("us-east-1") && seen[3].contains("garage") && seen[3].contains("marker=m"));
}

#[tokio::test]
async fn refused_default_region_falls_back_and_a_missing_object_counts_as_deleted() {
    let delete = async |s3: Bucket| s3.delete("a").await.unwrap();
    let seen = requests("AWS_DEFAULT_REGION=eu-west-1", &[(400, ""), (404, "")], delete).await;
    assert!(seen[0].contains("eu-west-1") && seen[1].contains("us-east-1"));
}

#[tokio::test]
async fn object_that_cannot_be_read_is_not_taken_for_absent() {
    let denied = (403, "<Error><Code>AccessDenied</Code></Error>");
    let listed = "<ListBucketResult><Contents><Key>a</Key><Size>1</Size></Contents></ListBucketResult>";
    let responses = [denied, (200, listed), denied, EMPTY, denied, denied];
    requests("", &responses, async |s3: Bucket| {
        assert!(matches!(s3.get_before_upload("a").await, Ok(Existing::Unreadable)));
        assert!(matches!(s3.get_before_upload("a").await, Ok(Existing::Absent)));
        assert!(matches!(s3.get_before_upload("a").await, Ok(Existing::Unknown)));
    })
    .await;
}

#[tokio::test]
async fn upload_that_must_not_overwrite_is_conditional() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "content").unwrap();
    let responses = [(200, "<R><UploadId>1</UploadId></R>"), (200, ""), (412, ""), (204, "")];
    let seen = requests("", &responses, async |s3: Bucket| {
        let error = s3.upload("a", file.path(), Overwrite::Refused).await.unwrap_err();
        assert!(error.to_string().contains("choose another name"), "{error}");
    })
    .await;
    assert!(seen[2].ends_with("if-none-match: *"), "{seen:?}");
}

#[tokio::test]
async fn completion_that_fails_with_status_200_is_repeated() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "content").unwrap();
    let responses = [
        (200, "<R><UploadId>a&#43;b</UploadId></R>"),
        (200, ""),
        (
            200,
            " \n<?xml version=\"1.0\"?><Error><Code>InternalError</Code></Error>",
        ),
        (200, "<R><ETag>&quot;1&quot;</ETag></R>"),
    ];
    let seen = requests("", &responses, async |s3: Bucket| {
        s3.upload("a", file.path(), Overwrite::Allowed).await.unwrap()
    })
    .await;
    assert!(seen[3].starts_with("POST") && seen[3].contains("uploadId=a%2Bb"));
}

#[tokio::test]
async fn bucket_moves_into_the_host_name_if_the_server_asks() {
    let responses = [
        (403, "<Error><Code>PathStyleDomainForbidden</Code></Error>"),
        EMPTY,
        (204, ""),
    ];
    let client = async |s3: Bucket| {
        assert!(s3.list_files("", "snapshot").await.unwrap().is_empty());
        s3.delete("a").await.unwrap();
    };
    let seen = requests("AWS_DEFAULT_REGION=ap-tokyo", &responses, client).await;
    assert!(seen[0].starts_with("GET /b/?"));
    assert!(seen[2].starts_with("DELETE /a?") && seen[2].contains("ap-tokyo"));
}

#[tokio::test]
async fn denial_and_missing_bucket_are_not_hidden() {
    let responses = [
        (403, "<Error><Code>AccessDenied</Code></Error>"),
        (400, ""),
        (404, "<Error><Code>NoSuchBucket</Code></Error>"),
    ];
    let client = async |s3: Bucket| {
        for code in ["AccessDenied", "NoSuchBucket"] {
            let error = s3.delete("a").await.unwrap_err().to_string();
            assert!(error.contains(code), "{error}");
        }
    };
    requests("AWS_DEFAULT_REGION=eu-west-1", &responses, client).await;
}

#[tokio::test]
async fn range_is_read_even_if_the_server_ignores_it() {
    let client = async |s3: Bucket| {
        for expected in [Some("cd"), Some("cd"), Some("cd"), None] {
            assert_eq!(s3.read("a", Some(2..4)).await.unwrap(), expected.map(Bytes::from));
        }
        assert!(s3.read("a", None).await.is_err());
    };
    let part = (200, "content-range: bytes 2-3/6\r\ncd");
    requests("", &[(206, "cd"), part, (200, "abcdef"), (404, ""), (403, "")], client).await;
}

#[tokio::test]
async fn conditional_write_yields_to_an_object_and_falls_back_if_unsupported() {
    let client = async |s3: Bucket| {
        for name in ["a", "b"] {
            s3.write_if_absent(name, Bytes::new()).await.unwrap();
        }
    };
    let seen = requests("", &[(412, ""), (501, ""), (200, "")], client).await;
    assert!(seen[1].starts_with("PUT /b/b?") && seen[2].starts_with("PUT /b/b?"));
}

#[tokio::test]
async fn recursive_listing_never_drops_an_object() {
    let page = |size: &str| format!("<ListBucketResult><Contents><Key>a/b</Key>{size}</Contents></ListBucketResult>");
    let (good, bad) = (page("<Size>3</Size>"), page(""));
    let client = async |s3: Bucket| {
        assert_eq!(s3.list("a/", 9).await.unwrap(), [("a/b".to_owned(), 3)]);
        assert!(s3.list("a/", 9).await.is_err());
    };
    let seen = requests("", &[(200, good.as_str()), (200, bad.as_str())], client).await;
    assert!(!seen[0].contains("delimiter"));
}

#[test]
fn checksum_is_that_of_rfc_1864() {
    assert_eq!(checksum(b"Check Integrity!"), "nwqq6b6ua/tTDk7B5M184w==");
}

#[tokio::test]
async fn deletion_tells_markers_and_locks_from_failures() {
    let responses = [
        (204, ""),
        (204, "x-amz-delete-marker: true\r\n"),
        (403, "<Error><Code>AccessDenied</Code></Error>"),
        (409, "<Error><Code>ObjectLockedByBucketPolicy</Code></Error>"),
        (403, "<Error><Code>InvalidAccessKeyId</Code></Error>"),
    ];
    let client = async |s3: Bucket| {
        assert!(matches!(s3.try_delete("a").await, Ok(Deletion::Done)));
        assert!(matches!(s3.try_delete("a").await, Ok(Deletion::Marked)));
        for _ in 0..2 {
            assert!(matches!(s3.try_delete("a").await, Ok(Deletion::Refused(_))));
        }
        s3.try_delete("a").await.unwrap_err();
    };
    requests("", &responses, client).await;
}

#[tokio::test]
async fn responses_that_are_cut_off_are_repeated_or_resumed() {
    let cut = (200, "content-length: 6\r\nabc");
    let responses = [cut, EMPTY, cut, (206, "content-range: bytes 3-5/6\r\ndef")];
    let client = async |s3: Bucket| {
        assert!(s3.list("", 9).await.unwrap().is_empty());
        let mut download = s3.get("a").await.unwrap();
        let mut read = Vec::new();
        while let Some(chunk) = s3.next_chunk("a", &mut download, read.len() as u64).await.unwrap() {
            read.extend_from_slice(&chunk);
        }
        assert_eq!(read, b"abcdef");
    };
    requests("", &responses, client).await;
}

#[tokio::test]
async fn self_signed_server_needs_the_ca_bundle_and_is_not_retried_without_it() {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let certificate = params.self_signed(&key).unwrap();
    let key = rustls::pki_types::PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let config = rustls::ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key)
        .unwrap();
    let tls = tokio_rustls::TlsAcceptor::from(std::sync::Arc::new(config));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), foundation::text::as_saved_on_windows(&certificate.pem())).unwrap();
    for (bundle, refusal) in [
        (format!(" AWS_CA_BUNDLE={}", file.path().display()), None),
        (String::new(), Some("set AWS_CA_BUNDLE")),
        (
            " AWS_CA_BUNDLE=/missing".into(),
            Some("without AWS_CA_BUNDLE (failed to read /missing"),
        ),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let settings = resolve(&format!("{KEYS} AWS_ENDPOINT_URL=https://{address}{bundle}")).unwrap();
        let s3 = Bucket::with_settings("b", "", settings).unwrap();
        // It takes one connection, so a retry would end with another error.
        let server = async {
            let (stream, _) = listener.accept().await.unwrap();
            drop(listener);
            let Ok(stream) = tls.accept(stream).await else { return };
            let mut stream = BufReader::new(stream);
            while stream.read_line(&mut String::new()).await.unwrap() > 2 {}
            stream.write_all(b"HTTP/1.1 204 X\r\n\r\n").await.unwrap();
            stream.flush().await.unwrap();
        };
        let ((), deleted) = tokio::join!(Box::pin(server), Box::pin(s3.delete("a")));
        if let Some(refusal) = refusal {
            let error = deleted.unwrap_err().to_string();
            assert!(error.contains(refusal), "{error}");
        } else {
            deleted.unwrap();
        }
    }
}
