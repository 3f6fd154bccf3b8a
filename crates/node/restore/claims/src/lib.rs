//! Restore of the data of claims and files from a moment in the past.
