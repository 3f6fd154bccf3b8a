//! Pod sources: the API server and static pod manifests.

mod api;
mod api_references;
mod files;
mod manifest;

pub(crate) use self::api::ApiSource;
pub(crate) use self::api_references::of_static_pod as static_pod_reference;
pub(crate) use self::files::FileSource;
