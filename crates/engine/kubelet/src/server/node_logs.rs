//! `/logs/`: serves the node's `/var/log` as directory listings and files.

use std::ffi::OsStr;
use std::fmt::Write;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use foundation::ordered::Order;
use futures_util::stream;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};

use super::response::{Body, RequestError, full};

const ROOT: &str = "/var/log";
/// Parameters of upstream's NodeLogQuery, which is not implemented.
const LOG_QUERY: [&str; 6] = ["query", "boot", "pattern", "sinceTime", "untilTime", "tailLines"];
/// Maximum number of entries in a directory listing.
const ENTRIES_MAX: usize = 10_000;
/// Size of one read, in bytes.
const PIECE_BYTES: usize = 128 * 1024;
/// Number of bytes inspected to detect a text file.
const SNIFF_BYTES: usize = 512;
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The file or directory at a request path.
enum Entry {
    /// The names in a directory. Subdirectories end in a slash.
    Directory(Vec<Vec<u8>>),
    /// A directory requested without a trailing slash, which would break the relative links in its listing.
    MissingSlash,
    File(File, Vec<u8>),
}

/// Serves a path below `/var/log`. `path` is empty or begins with a slash.
pub(super) async fn handle(path: &str, query: &str) -> Result<Response<Body>, RequestError> {
    if let Some((name, _)) = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| LOG_QUERY.contains(&&**name)) {
        return Err(RequestError::bad_request(format!(
            "the parameter {name:?} is not supported: request a whole file by its path below /logs/"
        )));
    }
    let wanted = path.to_owned();
    let found = tokio::task::spawn_blocking(move || open_beneath(Path::new(ROOT), &wanted)).await;
    let found = found.map_err(|error| RequestError::internal(error.to_string()))?;
    match found {
        Ok(Entry::Directory(names)) => Ok(page(&names)),
        Ok(Entry::MissingSlash) => {
            let name = path
                .rsplit('/')
                .next()
                .filter(|name| !name.is_empty())
                .unwrap_or("logs");
            let to = HeaderValue::try_from(format!("{}/", percent_encode(name.as_bytes(), RESERVED)));
            let to = to.map_err(|error| RequestError::internal(error.to_string()))?;
            let mut response = Response::new(full(""));
            *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
            response.headers_mut().insert(header::LOCATION, to);
            Ok(response)
        }
        Ok(Entry::File(file, begin)) => Ok(content(file, begin)),
        Err(error) => Err(match error.kind() {
            io::ErrorKind::PermissionDenied => RequestError::Plain(StatusCode::FORBIDDEN, "403 Forbidden\n".to_owned()),
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => RequestError::not_found("404 page not found\n"),
            _ => RequestError::internal(error.to_string()),
        }),
    }
}

/// Opens a path. Symlinks cannot escape the root, because pods may have write access to it.
fn open_beneath(root: &Path, path: &str) -> io::Result<Entry> {
    let root = root.canonicalize()?;
    let wanted: PathBuf = path.split('/').filter(|part| !part.is_empty()).collect();
    let outside = || io::Error::from(io::ErrorKind::NotFound);
    let real = root.join(wanted).canonicalize()?;
    let inside = real.strip_prefix(&root).map_err(|_| outside())?;
    let inside = if inside.as_os_str().is_empty() {
        Path::new(".")
    } else {
        inside
    };
    // `openat2` rejects a symlink swapped in after the check above. `NONBLOCK` avoids blocking on a FIFO.
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_MAGICLINKS;
    let mut file = File::from(openat2(File::open(&root)?, inside, flags, Mode::empty(), resolve)?);
    let metadata = file.metadata()?;
    if metadata.is_dir() {
        return if path.ends_with('/') {
            Ok(Entry::Directory(names(&real)?))
        } else {
            Ok(Entry::MissingSlash)
        };
    }
    if !metadata.is_file() {
        return Err(outside());
    }
    let mut begin = Vec::new();
    file.by_ref().take(SNIFF_BYTES as u64).read_to_end(&mut begin)?;
    Ok(Entry::File(file, begin))
}

fn names(directory: &Path) -> io::Result<Vec<Vec<u8>>> {
    let entries = std::fs::read_dir(directory)?.flatten().take(ENTRIES_MAX);
    let names = entries.map(|entry| {
        let mut name = OsStr::as_bytes(&entry.file_name()).to_vec();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            name.push(b'/');
        }
        name
    });
    let mut names: Vec<Vec<u8>> = names.collect();
    names.order();
    Ok(names)
}

fn page(names: &[Vec<u8>]) -> Response<Body> {
    let mut page = String::from("<!doctype html>\n<meta name=\"viewport\" content=\"width=device-width\">\n<pre>\n");
    for name in names {
        let (plain, slash) = match name.strip_suffix(b"/") {
            Some(plain) => (plain, "/"),
            None => (&name[..], ""),
        };
        let shown = String::from_utf8_lossy(plain);
        let shown = shown.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        // Writing to a string cannot fail.
        let _ = writeln!(
            page,
            "<a href=\"{}{slash}\">{shown}{slash}</a>",
            percent_encode(plain, RESERVED)
        );
    }
    page.push_str("</pre>\n");
    typed(full(page), "text/html; charset=utf-8")
}

fn typed(body: Body, kind: &'static str) -> Response<Body> {
    let mut response = Response::new(body);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// Streams a file up to its current size, so that a growing file does not make the response endless.
fn content(file: File, begin: Vec<u8>) -> Response<Body> {
    let is_text = match std::str::from_utf8(&begin) {
        Ok(_) => !begin.contains(&0),
        // The last character may be truncated.
        Err(error) => error.error_len().is_none() && !begin.contains(&0),
    };
    let kind = if is_text {
        "text/plain; charset=utf-8"
    } else {
        "application/octet-stream"
    };
    let size = file.metadata().map_or(0, |metadata| metadata.len());
    let left = size.saturating_sub(begin.len() as u64);
    let pieces = stream::unfold((Some(begin), file.take(left)), |(begin, mut file)| async move {
        if let Some(begin) = begin {
            return Some((Ok(Frame::data(Bytes::from(begin))), (None, file)));
        }
        let read = tokio::task::spawn_blocking(move || {
            let mut piece = Vec::with_capacity(PIECE_BYTES);
            let read = file.by_ref().take(PIECE_BYTES as u64).read_to_end(&mut piece);
            (read, piece, file)
        });
        match read.await {
            Ok((Ok(1..), piece, file)) => Some((Ok(Frame::data(Bytes::from(piece))), (None, file))),
            Ok((Err(error), _, file)) => Some((Err(error), (None, file))),
            _ => None,
        }
    });
    typed(StreamBody::new(pieces).boxed_unsync(), kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn log_query_is_rejected() {
        let response = handle("/", "query=kubelet").await;
        assert!(matches!(response, Err(RequestError::Plain(StatusCode::BAD_REQUEST, _))));
    }

    #[test]
    fn paths_and_symlinks_cannot_escape_the_log_root() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("log");
        std::fs::create_dir_all(root.join("pods")).unwrap();
        std::fs::write(root.join("pods/a.log"), "hello").unwrap();
        std::fs::write(dir.path().join("secret"), "secret").unwrap();
        let link = |to: &Path, name: &str| std::os::unix::fs::symlink(to, root.join(name)).unwrap();
        link(&root.join("pods/a.log"), "inside");
        link(&dir.path().join("secret"), "outside");
        link(Path::new("../secret"), "relative");
        let content = |path: &str| match open_beneath(&root, path) {
            Ok(Entry::File(_, begin)) => String::from_utf8(begin).unwrap(),
            Ok(Entry::Directory(names)) => String::from_utf8(names.join(&b' ')).unwrap(),
            Ok(Entry::MissingSlash) => "misnamed".to_owned(),
            Err(error) => error.kind().to_string(),
        };
        assert_eq!(content("/pods/a.log"), "hello");
        assert_eq!(content("/inside"), "hello");
        assert_eq!(content("/"), "inside outside pods/ relative");
        assert_eq!(
            (content(""), content("/pods")),
            ("misnamed".to_owned(), "misnamed".to_owned())
        );
        for path in ["/outside", "/relative", "/../secret", "/none"] {
            assert_eq!(content(path), "entity not found", "{path}");
        }
    }

    #[test]
    fn file_names_are_escaped_in_listings() {
        let response = page(&[b"a<b>&/".to_vec()]);
        let body = futures_util::FutureExt::now_or_never(response.into_body().collect());
        let page = String::from_utf8(body.unwrap().unwrap().to_bytes().to_vec()).unwrap();
        assert!(page.contains("<a href=\"a%3Cb%3E%26/\">a&lt;b&gt;&amp;/</a>"), "{page}");
    }
}
