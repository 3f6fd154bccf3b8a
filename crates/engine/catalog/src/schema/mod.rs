//! OpenAPI schemas of objects: one node type for built-in kinds and custom resources, and a handle to traverse it.

pub mod definitions;
mod description;
mod handle;
mod json;
mod node;
mod render;
mod text;
mod zeros;

pub use description::{Description, Descriptions};
pub use handle::Schema;
pub use json::{SchemaError, UnknownKeywords};
pub use node::{ListKind, MapKind, Node, PatchStrategy, Reference, SchemaType};
pub use render::{Dialect, Rendered};
pub use text::TextError;
pub use zeros::Zero;
