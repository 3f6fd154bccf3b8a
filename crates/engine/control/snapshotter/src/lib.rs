//! Controllers for the VolumeSnapshot API.
