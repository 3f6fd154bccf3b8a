//! Ordered connections that stall and break. Requests of a dead process may still arrive.

use engenho_replication::{Request, Response};

use crate::Checked;
use crate::world::{Event, NAMES, World};

pub(crate) struct Connection {
    pub from: usize,
    pub to: usize,
    broken: bool,
    /// The arrival of the last request and of the last response.
    last_ms: [u64; 2],
}

impl World {
    fn is_cut(&self, from: usize, to: usize) -> bool {
        from != to && self.cut_until_ms[from][to].max(self.cut_until_ms[to][from]) > self.now_ms
    }

    /// Opens a connection if there is none, and returns true if it did.
    pub(crate) fn dial(&mut self, from: usize, to: usize) -> bool {
        let reachable = !self.is_cut(from, to) && self.nodes[to].process.is_some();
        let Some(process) = self.nodes[from]
            .process
            .as_mut()
            .filter(|process| reachable && process.links[to].is_none())
        else {
            return false;
        };
        process.links[to] = Some(self.connections.len());
        process.primary.connected(NAMES[to]);
        self.connections.push(Connection {
            from,
            to,
            broken: false,
            last_ms: [0; 2],
        });
        true
    }

    pub(crate) fn transmit(&mut self, connection: usize, event: Event) {
        let stalls = self.stormy && self.rng.u16(0..300) == 0;
        let delay_ms = self.rng.u64(1..=if stalls { 3_000 } else { self.latency_ms_max });
        let is_local = self.connections[connection].from == self.connections[connection].to;
        let overtakes = is_local && matches!(&event, Event::Request(_, request) if request.may_overtake());
        let last_ms = &mut self.connections[connection].last_ms[usize::from(matches!(event, Event::Response(..)))];
        *last_ms = (*last_ms).max(self.now_ms + delay_ms);
        let at_ms = if overtakes { self.now_ms + delay_ms } else { *last_ms };
        self.schedule(at_ms, event);
    }

    /// Loses all further messages. The dialling end notices that late, or only by its own timeout.
    pub(crate) fn sever(&mut self, connection: usize) {
        if !std::mem::replace(&mut self.connections[connection].broken, true) && self.rng.u8(0..20) > 0 {
            let at_ms = self.now_ms + self.rng.u64(0..400);
            self.schedule(at_ms, Event::Reset(connection));
        }
    }

    fn carries(&mut self, connection: usize) -> bool {
        let Connection { from, to, .. } = self.connections[connection];
        if self.is_cut(from, to) {
            self.sever(connection);
        }
        !self.connections[connection].broken
    }

    pub(crate) fn deliver_request(&mut self, connection: usize, request: Request) {
        let Connection { from, to, .. } = self.connections[connection];
        if self.carries(connection)
            && let Some(process) = &mut self.nodes[to].process
        {
            trace!(self, "{} -> {} #{connection} {request:?}", NAMES[from], NAMES[to]);
            let request = Request::decode(&request.encode()).expect("a request survives encoding");
            if self.rng.bool() {
                process.replica.prepare(connection as u64, [&request]);
            }
            let response = process.replica.handle(NAMES[from], connection as u64, request);
            process.changed = true;
            // The planner then learns of the end of a resync long before the primary does.
            let has_joined = self.nodes[to]
                .disk
                .medium()
                .image
                .as_mut()
                .map(|image| std::mem::take(&mut image.has_joined));
            if has_joined == Some(true) && self.stormy && self.rng.u8(0..4) == 0 {
                let last_ms = &mut self.connections[connection].last_ms;
                *last_ms = last_ms.map(|at_ms| at_ms.max(self.now_ms + 1_500));
            }
            if !self.stop_if_due(to) {
                self.transmit(connection, Event::Response(connection, response));
            }
        }
    }

    pub(crate) fn deliver_response(&mut self, connection: usize, response: Response) -> Checked {
        let Connection { from, to, .. } = self.connections[connection];
        if self.carries(connection)
            && let Some(process) = &mut self.nodes[from].process
            && process.links[to] == Some(connection)
        {
            trace!(self, "{} <- {} #{connection} {response:?}", NAMES[from], NAMES[to]);
            process.primary.receive(
                NAMES[to],
                Response::decode(&response.encode()).expect("a response survives encoding"),
            );
            // A driver may gather several inputs before it polls.
            if self.rng.u8(0..4) == 0 {
                self.poll_within(from, 5);
            } else {
                self.poll(from)?;
            }
        }
        Ok(())
    }

    pub(crate) fn reset(&mut self, connection: usize) -> Checked {
        let Connection { from, to, .. } = self.connections[connection];
        if let Some(process) = &mut self.nodes[from].process
            && process.links[to].take_if(|link| *link == connection).is_some()
        {
            trace!(self, "{} loses #{connection}", NAMES[from]);
            process.primary.disconnected(NAMES[to]);
            self.poll(from)?;
        }
        Ok(())
    }
}
