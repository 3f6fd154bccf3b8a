//! Block devices that are served from user space.
