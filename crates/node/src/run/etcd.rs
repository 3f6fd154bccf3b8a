//! Listeners of the etcd v3 API: a Unix socket in the data directory, and TCP if `--etcd` is set.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_apiserver::Revocations;
use engenho_authz::identity_from_certificate;
use engenho_host::listen;
use engenho_member::etcd::EtcdProxy;
use engenho_member::revocation::ChainRevocations;
use engenho_settings::config::EtcdConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

/// Name of the socket in the data directory.
const SOCKET_NAME: &str = "etcd.sock";
/// The group that a client certificate must have. It grants access to the whole store.
const GROUP: &str = "system:masters";
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(10);

/// Returns the URL of the TCP listener. `host` replaces an unspecified address.
pub fn url(config: &EtcdConfig, mut address: std::net::SocketAddr, host: IpAddr) -> String {
    if address.ip().is_unspecified() {
        address.set_ip(host);
    }
    format!("{}://{address}", if config.insecure { "http" } else { "https" })
}

/// Accepts connections until `stop`, on the Unix socket and on `tcp`. The TCP listener uses `tls` if it is set.
pub async fn listen(
    entrance: EtcdProxy,
    data_dir: &Path,
    tcp: Option<TcpListener>,
    tls: Option<(TlsAcceptor, ChainRevocations)>,
    stop: &CancellationToken,
) -> Result<()> {
    let opened = foundation::unix_socket::bind(data_dir, SOCKET_NAME).await;
    let (socket, _) = opened.with_context(|| {
        format!(
            "failed to create the etcd socket {}",
            data_dir.join(SOCKET_NAME).display()
        )
    })?;
    let (member, local) = (entrance.member.clone(), entrance.clone());
    listen::accept(
        &member,
        "etcd",
        stop.clone(),
        move |cx| socket.poll_accept(cx),
        move |(stream, _)| {
            local
                .clone()
                .serve(Box::new(engenho_kubelet::grpc::Lenient::new(stream)))
        },
    );
    if let Some(tcp) = tcp {
        listen::accept(
            &member,
            "etcd",
            stop.clone(),
            move |cx| tcp.poll_accept(cx),
            move |(stream, _)| admit(entrance.clone(), stream, tls.clone()),
        );
    }
    Ok(())
}

async fn admit(entrance: EtcdProxy, stream: TcpStream, tls: Option<(TlsAcceptor, ChainRevocations)>) -> Result<()> {
    stream.set_nodelay(true)?;
    let Some((tls, revocations)) = tls else {
        return entrance.serve(Box::new(stream)).await;
    };
    let stream = tokio::time::timeout(HANDSHAKE_DEADLINE, tls.accept(stream)).await??;
    let shown = stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(|chain| chain.first())
        .context("the etcd client presented no certificate")?;
    let identity = identity_from_certificate(shown)?;
    if !identity.groups.iter().any(|group| group == GROUP) {
        tracing::warn!(
            user = identity.user,
            "rejected etcd client: its certificate is not in the group {GROUP}"
        );
        return Ok(());
    }
    let revoked = revocations.until_revoked(shown);
    tokio::select! {
        ended = entrance.serve(Box::new(stream)) => ended,
        () = revoked => Ok(()),
    }
}
