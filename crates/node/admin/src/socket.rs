//! Location of the admin socket.

use std::path::Path;

use foundation::unix_socket::ShortPath;

/// The socket's name in the data directory.
pub const SOCKET_NAME: &str = "engenho.sock";

/// Returns true if a process is listening on the admin socket in `data_dir`.
pub fn is_answered(data_dir: &Path) -> bool {
    let connect = || std::os::unix::net::UnixStream::connect(ShortPath::new(data_dir, SOCKET_NAME)?.path());
    connect().is_ok()
}
