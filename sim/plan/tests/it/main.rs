//! Tests of fault plans.

mod display;
mod health;
mod kind;
mod random;
mod relays;
mod rng;
mod rules;
mod scenarios;
mod shrink;
