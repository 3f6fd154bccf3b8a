//! Authenticated, encrypted connections between data paths.
