//! In-memory model of an nftables table, for tests. It applies changes, panics where the kernel would reject them, and
//! evaluates packets against its rules.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use engenho_nft::{
    Chain, CompareOp, ConntrackKey, Element, Expression, Extent, Header, Hook, Meta, Name, Protocol, Register, Set,
    Side, Target, Value, Verdict, Version, steps,
};
use foundation::ordered::Order;

use crate::desired::{Changes, DesiredState, ObjectKey};

/// Writes a desired state to a table of the real kernel.
pub(crate) fn install(table: &str, desired: DesiredState) {
    let mut syncer = crate::syncer::TableSyncer::open(table).unwrap();
    syncer.desired = desired;
    syncer.rebuild().unwrap();
}

/// A simulated nftables table.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Model {
    sets: BTreeMap<Name, (Arc<Set>, BTreeMap<Box<[u8]>, Element>)>,
    chains: BTreeMap<Name, Arc<Chain>>,
}

/// The first packet of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Packet {
    pub source: IpAddr,
    pub destination: SocketAddr,
    pub protocol: Protocol,
    /// The value that `numgen random` draws for this packet.
    pub roll: u32,
    /// True if the packet was masqueraded.
    pub masqueraded: bool,
    pub mark: u32,
}

/// The reason why a packet was not delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lost {
    Dropped,
    Refused,
}

/// The outcome of a matching rule.
enum Done {
    Verdict(Verdict),
    Translated,
    Refused,
}

/// The outcome of a chain.
enum End {
    /// Continue with the next rule, or return to the calling chain.
    Next,
    Accepted,
    Lost(Lost),
}

impl Packet {
    pub(crate) fn new(source: &str, destination: &str, protocol: Protocol) -> Self {
        Self {
            source: source.parse().unwrap(),
            destination: destination.parse().unwrap(),
            protocol,
            roll: 0,
            masqueraded: false,
            mark: 0,
        }
    }

    fn header(&self, header: Header, offset: u32, length: u32) -> Vec<u8> {
        let address = |address| Value::Address(address).bytes();
        match (header, offset, length) {
            (Header::Network, 12, 4) | (Header::Network, 8, 16) => address(self.source),
            (Header::Network, 16, 4) | (Header::Network, 24, 16) => address(self.destination.ip()),
            (Header::Transport, 2, 2) => Value::Port(self.destination.port()).bytes(),
            other => panic!("no such field: {other:?}"),
        }
    }
}

/// The registers of one rule evaluation.
struct Registers([u8; 64]);

impl Registers {
    fn at(register: Register) -> usize {
        let text = format!("{register:?}");
        let digits: String = text.chars().filter(char::is_ascii_digit).collect();
        4 * digits.parse::<usize>().unwrap()
    }

    fn put(&mut self, to: Register, bytes: &[u8]) {
        let at = Self::at(to);
        self.0[at..at + bytes.len().next_multiple_of(4)].fill(0);
        self.0[at..at + bytes.len()].copy_from_slice(bytes);
    }

    fn get(&self, from: Register, length: usize) -> &[u8] {
        let at = Self::at(from);
        &self.0[at..at + length]
    }

    fn number(&self, from: Register) -> u32 {
        u32::from_ne_bytes(self.get(from, 4).try_into().unwrap())
    }
}

impl Model {
    /// Applies the pending changes and marks them as committed.
    pub(crate) fn sync(&mut self, desired: &mut DesiredState) -> Changes {
        let changes = desired.changes();
        self.apply(&changes);
        desired.done();
        assert!(desired.changes().is_empty());
        changes
    }

    fn apply(&mut self, changes: &Changes) {
        for (set, elements) in &changes.gone {
            let (_, held) = self.sets.get_mut(set).expect("the set of a deleted element exists");
            for element in elements {
                assert!(
                    held.remove(&element.key).is_some(),
                    "deleted element of {set} does not exist"
                );
            }
        }
        for (set, constant) in &changes.sets {
            let constant = constant.iter().flat_map(|elements| elements.iter());
            let elements = constant.map(|element| (element.key.clone(), element.clone())).collect();
            let before = self.sets.insert(set.name.clone(), (set.clone(), elements));
            assert!(before.is_none(), "set {} already exists", set.name);
        }
        for chain in &changes.chains {
            let before = self.chains.insert(chain.name.clone(), chain.clone());
            assert_eq!(
                before.is_some(),
                changes.rewritten.contains(&chain.name),
                "chain {}",
                chain.name
            );
        }
        for (set, elements) in &changes.elements {
            let (_, held) = self.sets.get_mut(set).unwrap_or_else(|| panic!("no set {set}"));
            for element in elements {
                let before = held.insert(element.key.clone(), element.as_ref().clone());
                assert!(before.is_none(), "added element of {set} already exists");
            }
        }
        self.check();
    }

    /// Deletes the unclaimed chains and sets.
    pub(crate) fn sweep(&mut self, desired: &mut DesiredState) {
        for object_key in desired.idle() {
            let gone = match object_key {
                ObjectKey::Set(name) => self.sets.remove(name).is_some(),
                ObjectKey::Chain(name) => self.chains.remove(name).is_some(),
                ObjectKey::Element(..) => false,
            };
            assert!(gone, "{object_key:?} can't be removed");
        }
        desired.swept();
        self.check();
    }

    /// Asserts that every referenced chain and set exists.
    fn check(&self) {
        let verdicts = self.sets.values().flat_map(|(_, elements)| elements.values());
        let verdicts = verdicts.filter_map(|element| match &element.target {
            Some(Target::Verdict(verdict)) => Some(verdict),
            _ => None,
        });
        let steps = self
            .chains
            .values()
            .flat_map(|chain| chain.rules.iter().flat_map(|rule| &rule.steps));
        for step in steps.clone() {
            if let Expression::Lookup { set, .. }
            | Expression::Map { map: set, .. }
            | Expression::VerdictMap { map: set, .. }
            | Expression::Dynset { set, .. } = step
            {
                assert!(self.sets.contains_key(set), "no set {set}");
            }
        }
        let in_rules = steps.filter_map(|step| match step {
            Expression::Verdict(verdict) => Some(verdict),
            _ => None,
        });
        for verdict in verdicts.chain(in_rules) {
            if let Verdict::Jump(chain) | Verdict::Goto(chain) = verdict {
                assert!(self.chains.contains_key(chain), "no chain {chain}");
            }
        }
    }

    /// Returns the number of elements in a set.
    pub(crate) fn elements(&self, set: &str) -> usize {
        self.sets.get(set).map_or(0, |(_, elements)| elements.len())
    }

    /// Returns the number of elements that packets can add to all sets.
    pub(crate) fn dynamic_capacity(&self) -> u32 {
        let limits = self.sets.values().filter_map(|(set, _)| set.written);
        limits.map(|limit| limit.size).sum()
    }

    /// Passes a packet through the hooks of a node with the addresses `own`. A packet from one of them is locally
    /// generated.
    pub(crate) fn send(&self, own: &[IpAddr], packet: &Packet) -> Result<Packet, Lost> {
        let mut packet = packet.clone();
        let hook = |hook, packet: &mut Packet| self.hook(hook, own, packet);
        if own.contains(&packet.source) {
            hook(Hook::Output, &mut packet)?;
        } else {
            hook(Hook::Prerouting, &mut packet)?;
            if own.contains(&packet.destination.ip()) {
                hook(Hook::Input, &mut packet)?;
                return Ok(packet);
            }
            hook(Hook::Forward, &mut packet)?;
        }
        hook(Hook::Postrouting, &mut packet)?;
        Ok(packet)
    }

    fn hook(&self, hook: Hook, own: &[IpAddr], packet: &mut Packet) -> Result<(), Lost> {
        let at = |chain: &&Arc<Chain>| chain.base.is_some_and(|base| base.hook == hook);
        let mut chains: Vec<_> = self.chains.values().filter(at).collect();
        chains.order_by_key(|chain| chain.base.map(|base| base.priority));
        for chain in chains {
            if let End::Lost(lost) = self.chain(&chain.name, own, packet) {
                return Err(lost);
            }
        }
        Ok(())
    }

    fn chain(&self, name: &str, own: &[IpAddr], packet: &mut Packet) -> End {
        for rule in &self.chains[name].rules {
            let end = match self.rule(&rule.steps, own, packet) {
                None => End::Next,
                Some(Done::Refused) => End::Lost(Lost::Refused),
                Some(Done::Translated | Done::Verdict(Verdict::Accept)) => End::Accepted,
                Some(Done::Verdict(Verdict::Drop)) => End::Lost(Lost::Dropped),
                Some(Done::Verdict(Verdict::Return)) => return End::Next,
                Some(Done::Verdict(Verdict::Jump(chain))) => self.chain(&chain, own, packet),
                Some(Done::Verdict(Verdict::Goto(chain))) => return self.chain(&chain, own, packet),
            };
            if !matches!(end, End::Next) {
                return end;
            }
        }
        End::Next
    }

    /// Evaluates a rule's expressions until one does not match.
    fn rule(&self, steps: &[Expression], own: &[IpAddr], packet: &mut Packet) -> Option<Done> {
        let mut registers = Registers([0; 64]);
        for step in steps {
            match step {
                Expression::Payload {
                    to,
                    header,
                    offset,
                    length,
                } => {
                    registers.put(*to, &packet.header(*header, *offset, *length));
                }
                Expression::Meta { to, key } => match key {
                    Meta::Mark => registers.put(*to, &packet.mark.to_ne_bytes()),
                    Meta::Family if packet.source.is_ipv4() => registers.put(*to, &[2]),
                    Meta::Family => registers.put(*to, &[10]),
                    Meta::Protocol => registers.put(*to, &[packet.protocol.number()]),
                    other => panic!("{other:?}"),
                },
                Expression::SetMark { from } => packet.mark = registers.number(*from),
                Expression::Conntrack {
                    to,
                    key: ConntrackKey::State,
                } => registers.put(*to, &steps::NEW.to_ne_bytes()),
                Expression::AddressKind { to, of } => {
                    let address = match of {
                        Side::Source => packet.source,
                        Side::Destination => packet.destination.ip(),
                    };
                    let kind: u32 = if own.contains(&address) { 2 } else { 1 };
                    registers.put(*to, &kind.to_ne_bytes());
                }
                Expression::Bitwise { from, to, mask, flip } => {
                    let bytes = registers.get(*from, mask.len()).iter().zip(mask).zip(flip);
                    let bytes: Vec<u8> = bytes.map(|((byte, mask), flip)| (byte & mask) ^ flip).collect();
                    registers.put(*to, &bytes);
                }
                Expression::Compare { from, is, value } => {
                    let same = registers.get(*from, value.len()) == value.as_slice();
                    let wanted = match is {
                        CompareOp::Equal => true,
                        CompareOp::Unequal => false,
                        other => panic!("{other:?}"),
                    };
                    if same != wanted {
                        return None;
                    }
                }
                Expression::Lookup { set, from, not } => {
                    if self.find(set, &registers, *from).is_some() == *not {
                        return None;
                    }
                }
                Expression::Map { map, from, to } => match &self.find(map, &registers, *from)?.target {
                    Some(Target::Bytes(bytes)) => registers.put(*to, bytes),
                    other => panic!("{other:?}"),
                },
                Expression::VerdictMap { map, from } => match &self.find(map, &registers, *from)?.target {
                    Some(Target::Verdict(verdict)) => return Some(Done::Verdict(verdict.clone())),
                    other => panic!("{other:?}"),
                },
                Expression::Random { to, modulus } => registers.put(*to, &(packet.roll % modulus).to_ne_bytes()),
                Expression::Nat {
                    side: Side::Destination,
                    version,
                    address,
                    port: Some(port),
                } => {
                    let port = u16::from_be_bytes(registers.get(*port, 2).try_into().unwrap());
                    packet.destination = match version {
                        Version::V4 => (<[u8; 4]>::try_from(registers.get(*address, 4)).unwrap(), port).into(),
                        Version::V6 => (<[u8; 16]>::try_from(registers.get(*address, 16)).unwrap(), port).into(),
                    };
                    return Some(Done::Translated);
                }
                Expression::Masquerade => {
                    packet.masqueraded = true;
                    return Some(Done::Translated);
                }
                Expression::Verdict(verdict) => return Some(Done::Verdict(verdict.clone())),
                Expression::Reject(_) => return Some(Done::Refused),
                // Dynamic sets are not modelled, so each packet is its client's first.
                Expression::Dynset { .. } => {}
                other => panic!("{other:?}"),
            }
        }
        None
    }

    fn find(&self, set: &str, registers: &Registers, from: Register) -> Option<&Element> {
        let (set, elements) = &self.sets[set];
        let lengths = set.key.iter().map(|field| field.bytes() as usize);
        let length = match set.key.as_slice() {
            [field] => field.bytes() as usize,
            _ => lengths.clone().map(|length| length.next_multiple_of(4)).sum(),
        };
        let key = registers.get(from, length);
        elements.values().find(|element| match &element.extent {
            Extent::Key => *element.key == *key,
            Extent::To(last) => *element.key <= *key && *key <= **last,
            Extent::EachTo(last) => {
                let mut at = 0;
                lengths.clone().all(|length| {
                    let field = at..at + length;
                    at += length.next_multiple_of(4);
                    element.key[field.clone()] <= key[field.clone()] && key[field.clone()] <= last[field]
                })
            }
        })
    }
}
