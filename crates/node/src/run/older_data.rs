//! Start on a data directory below the base format level, which a release before 0.4.0 may have written.

use anyhow::Result;
use engenho_host::address_book::read_book;
use engenho_member::os::OsClock;
use engenho_settings::config::RunConfig;
use foundation::failure::refused;
use foundation::paths::ADDONS_DIR;
use revoada::{Member, MembershipView, older_members};
use revoada_core::env::Clock;
use revoada_core::format;
use revoada_core::key::SecretKey;

use super::VERSION;
use super::startup::ADDRESS_BOOK;

/// Refuses to start while a member of an older release runs, and otherwise prepares the data for the base level. Call it
/// before any write, so that the old binary still opens the directory after a refusal.
pub(super) async fn prepare(config: &RunConfig, key: &SecretKey, known: &MembershipView) -> Result<()> {
    if format::has_base(known.state().level()) {
        return Ok(());
    }
    let book = read_book(&config.data_dir.join(ADDRESS_BOOK));
    let checked = older_members::check(key, known, &book, &config.peers, VERSION, OsClock.unix_ms());
    checked.await.map_err(|older| refused(older.to_string()))?;
    // A cluster whose first start was interrupted has no older add-ons.
    if config.data_dir.join(engenho_host::data_dir::FOUNDING_FILE).exists() {
        return Ok(());
    }
    let addons = config.data_dir.join(ADDONS_DIR);
    engenho_addons::skip_subfolders(&addons).map_err(|error| {
        refused(format!(
            "the subfolders of {} were ignored so far, and cannot be marked as skipped ({error}): add an empty file \
             NAME.skip beside each, or move them away",
            addons.display()
        ))
    })
}

/// Starts the task that raises the format level once every member can.
pub(super) fn raise_level(member: &Member) {
    let raising = member.clone().reach_base_level();
    let stop = member.stop_token();
    member.supervise("format level", async move {
        stop.run_until_cancelled(raising).await;
        stop.cancelled().await;
    });
}
