//! sekiban: admission of signed images. An ImagePolicy names who must have signed which images with cosign.
//!
//! | module | purpose |
//! |---|---|
//! | `policy` | the ImagePolicy kind, and its verdict on a set of signatures |
//! | `signer`, `crypto` | verification of one signature |
//! | `checker` | the search for an image's signatures, and the cache of verdicts |
//! | `workload`, `admission`, `receipt`, `existing_pods` | the admission plugin |

mod admission;
mod checker;
mod crypto;
mod existing_pods;
#[doc(hidden)]
pub mod fuzzing;
mod policy;
mod receipt;
mod signer;
mod workload;

pub use admission::ImageAdmission;
pub use checker::ImageAccess;

/// The API group of ImagePolicy.
pub const GROUP: &str = "sekiban.engenho.io";
/// The definition of the kind, for the API server.
pub const KINDS: &str = include_str!("kinds.yaml");
