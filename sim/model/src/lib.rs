//! Exhaustive model checks of role transitions and volume failover.
