//! Host integration: installation, configuration, add-ons, support bundles and `engenho dev`.

mod addons;
mod addresses;
mod configuration;
mod dev;
mod dev_named;
mod dev_saves;
mod image_stream;
mod init;
mod install;
mod uninstall_source;

use std::time::Duration;

use anyhow::{Result, ensure};
use engenho_harness::{ApiClient, MemberProcess, eventually};
use serde_json::Value;

/// Maximum time for a change to take effect in a debug build on a busy machine.
const SOON: Duration = Duration::from_secs(60);

/// Waits until a GET of `path` has this status.
async fn until_status(api: &ApiClient, path: &str, status: u16) -> Result<()> {
    eventually(&format!("{path} answers {status}"), SOON, async || {
        api.get(path).await?.want(status).map(drop)
    })
    .await
}

/// Waits until `engenho status` has a warning with this text, or no longer has one if `is_wanted` is false.
async fn until_warning(member: &MemberProcess, text: &str, is_wanted: bool) -> Result<()> {
    eventually(&format!("the warning `{text}` is {is_wanted}"), SOON, async || {
        let status: Value = serde_json::from_str(&member.cli(&["status", "-o", "json"]).await?.ok()?)?;
        let warnings = status["warnings"].to_string();
        ensure!(warnings.contains(text) == is_wanted, "{warnings}");
        Ok(())
    })
    .await
}
