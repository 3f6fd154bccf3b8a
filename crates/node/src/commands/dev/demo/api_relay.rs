//! One API address for the demo's kubeconfig, which keeps working when a member is killed.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use engenho_engine::pki::write_private;
use foundation::input;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::super::relay;
use crate::commands::kubeconfig_file::Document;

/// A TCP relay to the first member that accepts the connection. TLS passes through it.
pub struct ApiRelay {
    address: SocketAddr,
    servers: watch::Sender<Vec<SocketAddr>>,
    _task: AbortOnDropHandle<()>,
}

impl ApiRelay {
    /// Listens on a free loopback port.
    pub fn start() -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        let (servers, current) = watch::channel(Vec::<SocketAddr>::new());
        let task = relay::tcp(listener, move || {
            let servers = current.borrow().clone();
            async move { TcpStream::connect(servers.as_slice()).await }
        })?;
        Ok(Self {
            address,
            servers,
            _task: task,
        })
    }

    /// Writes a copy of a member's kubeconfig that names this relay, and returns its path and text.
    pub fn write_kubeconfig(&self, data_dir: &Path) -> anyhow::Result<(PathBuf, String)> {
        let original = input::read(data_dir.join("admin.kubeconfig"), input::MIB)?;
        let mut access = Document::parse(&original)?.access(None)?;
        access.server = format!("https://{}", self.address);
        let text = access.render()?;
        let path = data_dir.join("demo.kubeconfig");
        write_private(&path, text.as_bytes())?;
        Ok((path, text.to_string()))
    }

    /// Sets the members for new connections, in the order of preference.
    pub fn set_servers(&self, servers: Vec<SocketAddr>) {
        self.servers.send_replace(servers);
    }
}
