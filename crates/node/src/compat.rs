//! Deprecated aliases of public modules that moved to other crates.

#[deprecated(since = "0.2.0", note = "renamed to `engenho_host::addresses`")]
pub mod addresses {
    pub use engenho_host::addresses::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `engenho_admin`")]
pub mod admin {
    pub use engenho_admin::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `engenho_pods`")]
pub mod agent {
    pub use engenho_pods::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `engenho_images`")]
pub mod content {
    pub use engenho_images::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `engenho_host::data_dir`")]
pub mod data_dir {
    pub use engenho_host::data_dir::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `engenho_host::identity`")]
pub mod identity {
    pub use engenho_host::identity::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `engenho_apiconfig::file`")]
pub mod kubeconfig {
    pub use engenho_apiconfig::file::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `engenho_backup`")]
pub mod snapshot {
    pub use engenho_backup::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `engenho_upgrade`")]
pub mod upgrade {
    pub use engenho_upgrade::*;
}
