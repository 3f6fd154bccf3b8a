//! The helper process that serves and replicates volumes.
