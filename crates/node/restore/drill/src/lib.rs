//! Restore drills in isolation, beside production.
