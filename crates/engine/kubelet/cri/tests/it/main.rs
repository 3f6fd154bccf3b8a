//! The client of the Container Runtime Interface, with a server that misbehaves and with containerd.

mod containerd;
mod odd_server;
