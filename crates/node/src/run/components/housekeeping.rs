//! Upkeep of the memory and the data directory: the peers' addresses and host names, the reserve of disk space, and the
//! files for `install`.

use std::net::IpAddr;
use std::sync::Arc;

use engenho_host::address_book::remember_peers;
use engenho_host::peer_names;
use engenho_install::{install_guard, join_wait};
use revoada_mesh::QuicMesh;

use super::Context;
use crate::allocator::release_after_load;
use crate::run::startup::ADDRESS_BOOK;

/// Starts the tasks.
pub(crate) fn start(cx: &Context<'_>, mesh: Arc<QuicMesh>) {
    let names = cx
        .config
        .advertise
        .iter()
        .filter(|host| host.parse::<IpAddr>().is_err());
    let port = mesh.local_addr().port();
    cx.member
        .announce_mesh_names(names.map(|name| format!("{name}:{port}")).collect());
    cx.supervise(
        "peer names",
        peer_names::follow(cx.member.clone(), cx.data_dir.join(peer_names::FILE)),
    );
    let address_book = remember_peers(mesh, cx.data_dir.join(ADDRESS_BOOK), cx.ending.clone());
    cx.member.supervise("peer addresses", address_book);
    cx.supervise("disk reserve", cx.data_dir.keep_reserve());
    let stores = Arc::clone(&cx.stores);
    let member = cx.member.clone();
    let release_caches = move || {
        member.release_memory();
        if let Some(store) = stores.current() {
            store.release_memory();
        }
    };
    cx.supervise("memory release", Box::pin(release_after_load(release_caches)));
    cx.supervise("service ordering", engenho_install::order_own_service());
    join_wait::clear(cx.data_dir.path());
    if install_guard::is_installed(cx.data_dir.path(), cx.settings.started.effective.file.as_deref()) {
        let guard = install_guard::follow(&cx.member, cx.data_dir.path());
        cx.supervise("install guard", guard);
    }
}
