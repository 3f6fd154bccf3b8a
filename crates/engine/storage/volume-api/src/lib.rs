//! The Volume object, and the names and parameters of the volume provisioner.
