//! A distant S3 server: rclone behind a slow link.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use engenho_harness::free_port;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use xtask::binary::existing;

use super::claims::until;
use super::slow_link;

const ROUND_TRIP: Duration = Duration::from_millis(100);
pub(super) const BUCKET: &str = "bucket";
pub(super) const CREDENTIALS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "secret")];

/// Serves until it is dropped.
pub(super) struct DistantS3 {
    /// The URL of the slow link.
    pub endpoint: String,
    _rclone: Child,
    _link: JoinSet<io::Result<()>>,
}

impl DistantS3 {
    /// Serves the bucket in `directory` on a free port of `address`.
    pub(super) async fn start(rclone: &Path, directory: &Path, address: Ipv4Addr) -> anyhow::Result<Self> {
        std::fs::create_dir_all(directory.join(BUCKET))?;
        let server = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port(Ipv4Addr::LOCALHOST.into())));
        let rclone = Command::new(existing(rclone)?)
            .args(["serve", "s3", "--auth-key", "key,secret"])
            .args(["--config", "", "--etag-hash", ""])
            .args(["--addr", &server.to_string()])
            .arg(directory)
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        until("rclone listens", async || Ok(TcpStream::connect(server).await?)).await?;
        let listener = TcpListener::bind((address, 0)).await?;
        let endpoint = format!("http://{}", listener.local_addr()?);
        let mut link = JoinSet::new();
        link.spawn(slow_link::serve(listener, server, ROUND_TRIP));
        Ok(Self {
            endpoint,
            _rclone: rclone,
            _link: link,
        })
    }
}
