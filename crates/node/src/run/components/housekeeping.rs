//! Upkeep of the data directory: the address book of peers and the reserve of disk space.

use std::sync::Arc;

use engenho_host::address_book::remember_peers;
use revoada_mesh::QuicMesh;

use super::Context;
use crate::run::startup::ADDRESS_BOOK;

/// Starts both tasks.
pub fn start(cx: &Context<'_>, mesh: Arc<QuicMesh>) {
    let address_book = remember_peers(mesh, cx.data_dir.join(ADDRESS_BOOK), cx.ending.clone());
    cx.member.supervise("peer addresses", address_book);
    cx.supervise("disk reserve", cx.data_dir.keep_reserve());
}
