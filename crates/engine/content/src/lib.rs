//! OCI image store of a node: pull, import, unpack and garbage collection.
//!
//! [`Images`] is the store. A container runtime pulls an image, reads its config, gets the lower directories for an
//! overlayfs mount, and releases them when the container is removed:
//!
//! ```no_run
//! # async fn example() -> Result<(), engenho_content::ContentError> {
//! use engenho_content::{Images, ImagesOptions};
//!
//! let images = Images::open(ImagesOptions::new("/var/lib/engenho/images"))?;
//! let image = images.pull("busybox:1.36", None, None).await?;
//! let entrypoint = images.config(&image).await?.config().clone();
//! let lower_dirs = images.layers(&image, "container-id").await?;
//! images.release("container-id").await?;
//! # Ok(())
//! # }
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `images` | public interface |
//! | `reference`, `digest`, `platform`, `manifest` | image references, digests, platform matching, manifests and indexes; pure |
//! | `store` | blob store, unpacked layers and image records on disk |
//! | `source` | trait for content sources, implemented by `registry` and `peers` |
//! | `mirror` | registry mirror for external runtimes such as containerd |
//! | `pull`, `download` | image pull; resumable download of one blob |
//! | `single_flight` | sharing of identical pulls |
//! | `tags` | agreement of the members on the latest build of a tag |
//! | `slow_peers` | fallback from slow peers to the registry |
//! | `go_json` | JSON decoding by Go's rules; pure |
//! | `window` | limit on the bytes in flight during a layer transfer |
//! | `unpack` | unpacking of layers into overlayfs lower directories |
//! | `import`, `export`, `carried` | image archives and OCI layouts |
//! | `copy` | copies of pulled images for a restore drill |
//! | `audience`, `private_layers` | access to private images and to their layers |
//! | `signatures` | cosign signatures, which are stored and shared but not verified |
//! | `irreplaceable` | images that no registry supplied, and announcements of their removal |
//! | `second_copy` | the inventory of imported images, and the copies of those that other members imported |
//! | `gc`, `last_copy` | image garbage collection; protection of images that exist nowhere else |

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod audience;
mod blocking;
mod carried;
mod copy;
mod digest;
mod download;
mod error;
mod export;
mod gc;
mod go_json;
mod images;
mod import;
mod irreplaceable;
mod last_copy;
mod manifest;
mod meter;
mod mirror;
mod options;
mod peers;
mod platform;
mod private_layers;
mod program;
mod pull;
mod reference;
mod registry;
mod second_copy;
mod signatures;
mod single_flight;
mod slow_peers;
mod source;
mod store;
mod tags;
#[cfg(feature = "testing")]
pub mod testing;
mod unpack;
mod window;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use carried::Carried;
pub use copy::PulledImages;
pub use digest::{Digest, Hasher, InvalidDigest};
pub use error::ContentError;
pub use gc::{GcPolicy, GcResult, Usage};
pub use images::Images;
pub use irreplaceable::irreplaceable_images;
pub use mirror::Mirror;
pub use options::ImagesOptions;
pub use peers::{Peers, Traffic};
pub use platform::Platform;
pub use program::EMPTY_IMAGE;
pub use pull::Progress;
pub use reference::{InvalidReference, Reference, Version};
pub use registry::credentials::Credentials;
pub use registry::endpoints::{Registries, RegistryOptions};
pub use registry::file::read_registries;
pub use second_copy::{Inventory, InventoryEntry, InventoryVersion};
pub use signatures::{Signature, SignatureFormat};
pub use store::index::check_store_format;
pub use store::records::{Image, Purpose};
pub use tags::{Refreshed, SurveyScope, TagObserver, TagSource, TagSurvey};
pub use window::window_bytes;
