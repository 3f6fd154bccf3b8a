//! Registry mirror for containerd: serves the cluster's images on loopback, and writes the `hosts.toml` files that
//! point to it.
//!
//! See <https://github.com/containerd/containerd/blob/main/docs/hosts.md>. containerd reads these files at each pull,
//! and falls back to the registry when the mirror is down or lacks the image.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context, Result};
use engenho_apiserver::{Body, ServeOptions, Status, body, serve_stream};
use engenho_content::{Images, Mirror, Registries};
use engenho_host::listen;
use engenho_pki::write_private;
use foundation::input;
use futures_util::{TryFutureExt, TryStreamExt};
use http::Request;
use http_body_util::StreamBody;
use hyper::body::Frame;
use revoada::Member;
use tokio::net::TcpListener;

/// Privileged ports, so that no unprivileged user can impersonate the mirror while this member is down.
const PORTS: std::ops::Range<u16> = 744..1024;
/// Header with a secret that only readers of the `hosts.toml` files know.
const SECRET_HEADER: &str = "x-engenho-mirror";
/// First line of the files that engenho owns and may replace.
const MARK: &str = "# Written by engenho at each start. Without this line the file is left alone.";
/// Registries that get a `hosts.toml`. `_default` covers all others in containerd 1.7 and later.
const HOSTS: [&str; 8] = [
    "_default",
    "docker.io",
    "registry.k8s.io",
    "ghcr.io",
    "quay.io",
    "gcr.io",
    "public.ecr.aws",
    "localhost",
];

/// Serves the mirror until the member stops.
pub fn start(member: &Member, images: Images, hosts_dir: &Path, registries: &Registries) -> Result<()> {
    let listener = PORTS
        .into_iter()
        .find_map(|port| std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok());
    let listener = listener.context("failed to bind a loopback TCP port from 744 to 1023")?;
    listener.set_nonblocking(true)?;
    let mut secret = [0; 16];
    member.entropy().fill(&mut secret);
    let secret = data_encoding::HEXLOWER.encode(&secret);
    let host = format!("host.\"http://{}\"", listener.local_addr()?);
    let text = format!(
        "{MARK}\n[{host}]\ncapabilities = [\"pull\", \"resolve\"]\n[{host}.header]\n{SECRET_HEADER} = \"{secret}\"\n"
    );
    forget(hosts_dir)?;
    let all = hosts_dir.join(HOSTS[0]);
    anyhow::ensure!(
        !all.exists(),
        "{} already configures all registries: move those settings to --registries",
        all.display()
    );
    let own = registries
        .keys()
        .map(String::as_str)
        .filter(|name| !name.contains(['*', '/']));
    for dir in HOSTS.into_iter().chain(own).map(|name| hosts_dir.join(name)) {
        // An existing directory holds the operator's own settings or certificates.
        if !dir.exists() {
            let written =
                std::fs::create_dir_all(&dir).and_then(|()| write_private(&dir.join("hosts.toml"), text.as_bytes()));
            written.with_context(|| format!("failed to write hosts.toml in {}", dir.display()))?;
        }
    }
    tracing::info!(
        config_path = %hosts_dir.display(),
        "started the registry mirror; set containerd's registry.config_path to this directory to use it"
    );

    let (mirror, secret, stop) = (
        Mirror::new(images),
        blake3::hash(secret.as_bytes()),
        member.stop_token(),
    );
    let service = tower::service_fn(move |request: Request<Body>| {
        let (mirror, (head, _)) = (mirror.clone(), request.into_parts());
        async move {
            if head
                .headers
                .get(SECRET_HEADER)
                .is_none_or(|shown| blake3::hash(shown.as_bytes()) != secret)
            {
                return Ok::<_, Infallible>(Status::unauthorized().into_response());
            }
            let answer = mirror.answer(&head.method, &head.uri, &head.headers).await;
            Ok(answer.map(|pieces| body::boxed(StreamBody::new(pieces.map_ok(Frame::data)))))
        }
    });
    let listener = TcpListener::from_std(listener)?;
    listen::accept(
        member,
        "the registry mirror",
        stop.clone(),
        move |cx| listener.poll_accept(cx),
        move |(stream, _)| {
            serve_stream(stream, service.clone(), &ServeOptions::default(), stop.clone())
                .map_err(anyhow::Error::from_boxed)
        },
    );
    Ok(())
}

/// Removes the `hosts.toml` files that engenho wrote.
pub fn forget(hosts_dir: &Path) -> Result<()> {
    for entry in std::fs::read_dir(hosts_dir).into_iter().flatten().flatten() {
        let file = entry.path().join("hosts.toml");
        if input::read_to_string(&file, input::FILE_BYTES_MAX).is_ok_and(|text| text.starts_with(MARK)) {
            std::fs::remove_file(&file).with_context(|| format!("failed to remove {}", file.display()))?;
            // This fails, as intended, if the directory has other files.
            let _ = std::fs::remove_dir(entry.path());
        }
    }
    Ok(())
}
