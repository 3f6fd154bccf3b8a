//! The API address and the kubeconfig of a development cluster, which keep working when a member is lost.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use anyhow::Result;
use engenho_cli::kubeconfig_file::Document;
use engenho_http::StatusCode;
use engenho_pki::{Kubeconfig, write_private};
use foundation::clock::now_ms;
use foundation::input;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::namespaces::NamespaceThread;
use super::relay;

/// The kubeconfig that names the relay, in the cluster's directory.
pub(crate) const KUBECONFIG: &str = "dev.kubeconfig";

/// Reads a kubeconfig that engenho wrote.
pub(crate) fn read_kubeconfig(path: &Path) -> Result<Kubeconfig> {
    Document::parse(&input::read(path, input::MIB)?)?.access(None)
}

/// A member's listener, on the loopback interface of its network namespace.
#[derive(Clone)]
pub(crate) struct Backend {
    pub address: SocketAddr,
    pub namespace: Option<NamespaceThread>,
}

impl Backend {
    pub(crate) async fn connect(self) -> io::Result<TcpStream> {
        let socket = match &self.namespace {
            Some(thread) => thread.run(TcpSocket::new_v4),
            None => TcpSocket::new_v4(),
        };
        socket?.connect(self.address).await
    }
}

/// A TCP relay to the first member that accepts the connection. TLS passes through it.
pub(crate) struct ApiRelay {
    pub address: SocketAddr,
    pub kubeconfig: PathBuf,
    /// Replaces the names that the member gives the kubeconfig's entries.
    context: Option<String>,
    backends: watch::Sender<Vec<Backend>>,
    _task: AbortOnDropHandle<()>,
}

impl ApiRelay {
    pub(crate) fn start(listener: TcpListener, cluster_dir: &Path, context: Option<String>) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let (backends, current) = watch::channel(Vec::<Backend>::new());
        let task = relay::tcp(listener, move || {
            let backends = current.borrow().clone();
            async move {
                for backend in backends {
                    if let Ok(stream) = backend.connect().await {
                        return Ok(stream);
                    }
                }
                Err(io::Error::from(io::ErrorKind::ConnectionRefused))
            }
        })?;
        Ok(Self {
            address,
            kubeconfig: cluster_dir.join(KUBECONFIG),
            context,
            backends,
            _task: task,
        })
    }

    /// Sets the members for new connections, in the order of preference.
    pub(crate) fn set_backends(&self, backends: Vec<Backend>) {
        self.backends.send_replace(backends);
    }

    /// Writes the kubeconfig with the credentials of the member in `data_dir`, unless the file is still good. Returns
    /// its text.
    pub(crate) async fn refresh_kubeconfig(&self, data_dir: &Path) -> Result<String> {
        let mut access = read_kubeconfig(&data_dir.join("admin.kubeconfig"))?;
        access.server = format!("https://{}", self.address);
        if let Some(name) = &self.context {
            (access.cluster, access.user, access.context) = (name.clone(), name.clone(), name.clone());
        }
        if let Ok(old) = read_kubeconfig(&self.kubeconfig)
            && (&old.server, &old.authority_pem) == (&access.server, &access.authority_pem)
            && !old.client.renewal_due(0, now_ms())
            && !is_revoked(&old).await
        {
            return Ok(old.render()?.to_string());
        }
        let text = access.render()?;
        write_private(&self.kubeconfig, text.as_bytes())?;
        Ok(text.to_string())
    }
}

/// Returns whether the cluster refuses the certificate, as it does once the member that issued it has been expelled.
async fn is_revoked(access: &Kubeconfig) -> bool {
    let Ok(client) = engenho_cli::kubeconfig::client(access) else {
        return true;
    };
    let response = client.get(format!("{}/api", access.server)).send().await;
    response.is_ok_and(|response| response.status() == StatusCode::UNAUTHORIZED)
}
