//! Controllers that provision, attach, grow and repair volumes.
