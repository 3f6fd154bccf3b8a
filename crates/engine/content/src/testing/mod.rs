//! In-process test images and test registry, which need no external network, tools or Docker.

#![allow(clippy::disallowed_methods)]

mod image;
mod registry;

pub use image::{ImageBuilder, TestImage};
pub use registry::{Access, Faults, TestRegistry};
