//! Images on this machine: pulled, imported, unpacked, collected.
//!
//! [`Images`] is the store. A runtime pulls an image, reads its configuration, gets folders for an overlayfs mount, and
//! lets go of them when the container is gone:
//!
//! ```no_run
//! # async fn example() -> Result<(), engenho_content::ContentError> {
//! use engenho_content::{Images, ImagesOptions};
//!
//! let images = Images::open(ImagesOptions::new("/var/lib/engenho/images"))?;
//! let image = images.pull("busybox:1.36", None, None).await?;
//! let entrypoint = images.config(&image).await?.config().clone();
//! let lower_folders = images.layers(&image, "id-of-the-container").await?;
//! images.release("id-of-the-container").await?;
//! # Ok(())
//! # }
//! ```
//!
//! | module | what it does |
//! |---|---|
//! | `images` | the interface |
//! | `reference`, `digest`, `platform`, `manifest` | names, content, machines and documents; pure |
//! | `store` | files on the disk, and what is known of them |
//! | `source` | where content comes from; `registry` and `peers` are such places |
//! | `mirror` | the store as a registry, for runtimes that have a store of their own |
//! | `pull`, `download` | brings an image here, blob by blob |
//! | `window` | how much of a blob may be on its way at once |
//! | `unpack` | turns layers into lower directories for overlayfs |
//! | `import`, `export` | images in files |
//! | `collect` | which images go when there is too little room |

mod blocking;
mod collect;
mod digest;
mod download;
mod error;
mod export;
mod images;
mod import;
mod manifest;
mod meter;
mod mirror;
mod options;
mod peers;
mod platform;
mod pull;
mod reference;
mod registry;
mod source;
mod store;
#[cfg(feature = "testing")]
pub mod testing;
mod unpack;
mod window;

pub use collect::{CollectPolicy, Collected, Usage};
pub use digest::{Digest, Hasher, NoDigest};
pub use error::ContentError;
pub use images::Images;
pub use mirror::Mirror;
pub use options::ImagesOptions;
pub use peers::{Peers, Traffic};
pub use platform::Platform;
pub use pull::Progress;
pub use reference::{NoReference, Reference, Version};
pub use registry::credentials::Credentials;
pub use registry::endpoints::{Registries, RegistryOptions};
pub use registry::file::read_registries;
pub use store::records::Image;
pub use window::window_bytes;
