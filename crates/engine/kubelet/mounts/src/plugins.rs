//! Registration of kubelet plugins other than CSI drivers, which share the `plugins_registry` directory with them.

use std::path::{Path, PathBuf};

/// A plugin's response to `GetInfo`.
#[derive(Debug, Clone)]
pub struct PluginInfo {
    /// The driver's name.
    pub name: String,
    /// Socket of the plugin's own service.
    pub endpoint: PathBuf,
    /// Versions of that service, in the plugin's order.
    pub versions: Vec<String>,
}

/// Receives the plugins of one type. Each plugin is identified by its registration socket.
pub trait PluginHandler: Send + Sync {
    /// The plugin type that this handler takes, such as `DRAPlugin`.
    fn plugin_type(&self) -> &'static str;

    /// Starts using a plugin.
    ///
    /// # Errors
    /// The plugin is unusable. It is sent the message, and registration is retried with backoff.
    fn register(&self, socket: &Path, info: PluginInfo) -> Result<(), String>;

    /// Stops using a plugin whose registration socket was removed or replaced.
    fn deregister(&self, socket: &Path);
}
