//! The simulated cluster and its event loop.

use std::collections::BTreeMap;

use engenho_replication::{Request, Response, Seed, Tuning};
use fastrand::Rng;

use crate::control::Control;
use crate::disk::{BLOCK_BYTES, REGION_BYTES};
use crate::history::{History, Writer};
use crate::network::Connection;
use crate::node::Node;
use crate::{Checked, Counts};

pub(crate) const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
/// The interval of the planner, the nodes' agents and the workload.
const TICK_MS: u64 = 100;

pub(crate) fn index_of(name: &str) -> usize {
    NAMES.iter().position(|known| *known == name).expect("a simulated node")
}

#[derive(Debug)]
pub(crate) enum Event {
    Request(usize, Request),
    Response(usize, Response),
    /// The dialling end notices that the connection is broken.
    Reset(usize),
    Poll(usize),
    Submit(usize),
}

pub(crate) struct World {
    pub rng: Rng,
    pub tracing: bool,
    pub now_ms: u64,
    pub tuning: Tuning,
    pub nodes: Vec<Node>,
    pub connections: Vec<Connection>,
    /// The end of the partition between each pair of nodes.
    pub cut_until_ms: [[u64; NAMES.len()]; NAMES.len()],
    pub latency_ms_max: u64,
    pub control: Control,
    pub history: History,
    pub newest_writer: Writer,
    /// Whether faults are being injected.
    pub stormy: bool,
    /// Whether a storm has corrupted a block since the volume was last healthy.
    pub corrupted: bool,
    /// The chance in percent that a device submits I/O in a tick.
    pub load: u8,
    pub counts: Counts,
    events: BTreeMap<(u64, u64), Box<Event>>,
    last_event: u64,
}

impl World {
    pub(crate) fn new(seed: u64, tracing: bool) -> Self {
        let mut rng = Rng::with_seed(seed);
        let replicas = [1, 2, 2, 2, 3, 3][rng.usize(0..6)];
        let nodes: Vec<Node> = (0..rng.usize(replicas.max(2)..=replicas + 2))
            .map(|_| Node::default())
            .collect();
        // A cluster below format level 6, or one that has just reached it.
        let layered_quarters = rng.u8(0..8);
        for node in &nodes {
            node.disk.medium().keeps_fallbacks = rng.u8(0..4) < layered_quarters;
        }
        let mut control = Control::new(nodes.len(), rng.usize(1..=3));
        let wish = &mut control.object.wish;
        wish.replicas = replicas;
        wish.size_bytes = rng.u64(8..48) * BLOCK_BYTES;
        wish.attached = Some(NAMES[0].to_owned());
        let mut content = Vec::new();
        if rng.u8(0..3) == 0 {
            let holder = rng.usize(0..nodes.len());
            content = (0..8).map(|block| u32::MAX - block).collect();
            nodes[holder].disk.medium().seed = Some(content.clone());
            wish.seed = Some(Seed::default());
            wish.seed_holders.insert(NAMES[holder].to_owned());
        }
        let tuning = Tuning {
            region_bytes: REGION_BYTES,
            block_bytes: crate::disk::BLOCK_BYTES,
            absent_ms: rng.u64(300..1_500),
            silent_ms: 2_000,
            ping_ms: 1_000,
            checkpoint_ms: rng.u64(100..1_500),
            hot_regions_max: rng.u64(2..20),
            retry_ms: rng.u64(200..2_000),
            copy_bytes_per_second: REGION_BYTES * rng.u64(5..60),
        };
        Self {
            latency_ms_max: [2, 20, 60][rng.usize(0..3)],
            rng,
            tracing,
            now_ms: 0,
            tuning,
            nodes,
            connections: Vec::new(),
            cut_until_ms: Default::default(),
            control,
            history: History::new(&content),
            newest_writer: (0, 0),
            stormy: false,
            corrupted: false,
            load: 0,
            counts: Counts::new(),
            events: BTreeMap::new(),
            last_event: 0,
        }
    }

    pub(crate) fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    pub(crate) fn schedule(&mut self, at_ms: u64, event: Event) {
        self.last_event += 1;
        self.events.insert((at_ms, self.last_event), Box::new(event));
    }

    /// Advances the time by one tick.
    pub(crate) fn tick(&mut self) -> Checked {
        let end_ms = self.now_ms + TICK_MS;
        self.run_planner()?;
        for node in 0..self.nodes.len() {
            self.run_agent(node)?;
            if self.nodes[node].device.is_some() && self.rng.u8(0..100) < self.load {
                let at_ms = self.rng.u64(self.now_ms..end_ms);
                self.schedule(at_ms, Event::Submit(node));
            }
        }
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 < end_ms) {
            self.now_ms = next.key().0;
            match *next.remove() {
                Event::Request(connection, request) => self.deliver_request(connection, request),
                Event::Response(connection, response) => self.deliver_response(connection, response)?,
                Event::Reset(connection) => self.reset(connection)?,
                Event::Poll(node) if self.nodes[node].poll_at_ms == self.now_ms => self.poll(node)?,
                Event::Poll(_) => {}
                Event::Submit(node) => self.submit_random(node)?,
            }
        }
        self.now_ms = end_ms;
        self.check_fallbacks()
    }
}
