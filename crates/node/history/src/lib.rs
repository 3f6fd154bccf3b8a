//! The history of changes to the cluster's objects.
