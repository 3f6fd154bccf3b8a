//! CEL (Common Expression Language) type checking, cost estimation and evaluation, as in Kubernetes. Used by CRD
//! validation rules, admission policies, webhook match conditions and DRA [`device`] selectors.
//!
//! [`compile`] parses an expression and type-checks it against an [`Environment`]; [`Program::evaluate`] evaluates it
//! with [`Bindings`], within a cost [`Budget`]. The crate reads no clock and never blocks. Expressions are user input,
//! so every traversal of an expression or a value is bounded.
//!
//! The `cel` crate provides the parser; types, functions, costs and messages follow Kubernetes.

mod authorizer;
mod bindings;
mod check;
mod convert;
mod declarations;
pub mod device;
mod environment;
mod error;
mod estimate;
mod eval;
mod expr;
mod format;
mod formats;
mod functions;
mod json;
mod lists;
mod literals;
mod macros;
mod meter;
pub mod mutation;
mod net;
mod operators;
mod parse;
mod patch_types;
mod patterns;
mod program;
mod re2;
mod schema;
mod semver;
mod strings;
mod time;
mod types;
mod url;
mod value;
mod zones;

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;

pub use authorizer::{Attributes, Authorizer, Decision, GroupCheck, Identity, PathCheck, ResourceCheck, Target};
pub use bindings::Bindings;
pub use environment::Environment;
pub use error::{CompileError, EvalError, Issue};
pub use estimate::{max_cardinality, max_elements, min_serialized_bytes};
pub use formats::NamedFormat;
pub use meter::Budget;
pub use net::Cidr;
pub use patterns::{Pattern, PatternError, pattern_states};
pub use program::{Program, compile, compile_new};
pub use schema::{RESERVED, escape, type_of_schema, unescape};
pub use semver::Version;
pub use time::{Duration, Offset, Timestamp};
pub use types::{StructType, Type};
pub use url::Url;
pub use value::{Key, List, Map, Text, Value};
