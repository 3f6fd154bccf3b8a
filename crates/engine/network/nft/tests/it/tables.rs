//! nftables tables, sets and rules in the kernel.

use std::time::{Duration, Instant};

use engenho_nft::{
    Base, Batch, Chain, ChainType, CompareOp, ConntrackKey, DynamicSet, DynsetOp, Element, Error, Expression, Field,
    Header, Hook, Meta, Netlink, Protocol, Register, RejectWith, Rule, Set, Side, Table, Value, Verdict, Version, join,
    priority, steps,
};

use crate::it::netns;

const A: Register = Register::new(0);
const B: Register = Register::new(8);

fn base(kind: ChainType, hook: Hook) -> Base {
    Base {
        kind,
        hook,
        priority: priority::FILTER,
    }
}

fn address(last: u8) -> Vec<u8> {
    Value::Address([10, 0, 0, last].into()).bytes()
}

/// Returns valid rules that together use every kind of expression.
fn every_step() -> Vec<Chain> {
    let load = || Expression::Load {
        to: A,
        value: vec![10, 0, 0, 1],
    };
    let port = || Expression::Load {
        to: B,
        value: vec![0, 80],
    };
    let random = Expression::Random { to: A, modulus: 3 };
    let hash = Expression::Hash {
        from: A,
        length: 4,
        to: B,
        modulus: 7,
        seed: 1,
    };
    let range = Expression::Range {
        from: A,
        low: address(1),
        high: address(9),
    };
    let limit = Expression::Limit {
        packets: 10,
        per: Duration::from_secs(1),
        burst: 5,
    };
    let write = |how| Expression::Dynset {
        set: "sessions".into(),
        how,
        key: A,
        value: Some(B),
        timeout: (how != DynsetOp::Delete).then_some(Duration::from_secs(60)),
    };
    let map = Expression::Map {
        map: "sessions".into(),
        from: A,
        to: B,
    };
    let lookup = Expression::Lookup {
        set: "ranges".into(),
        from: A,
        not: true,
    };
    let decide = Expression::VerdictMap {
        map: "verdicts".into(),
        from: A,
    };
    let transport = Expression::Payload {
        to: A,
        header: Header::Transport,
        offset: 2,
        length: 2,
    };
    let below = Expression::Compare {
        from: A,
        is: CompareOp::Less,
        value: vec![4, 0],
    };
    let interface = Expression::Meta {
        to: A,
        key: Meta::InputInterface,
    };
    let tcp = [
        Expression::Meta {
            to: A,
            key: Meta::Protocol,
        },
        steps::equals(A, [Protocol::Tcp.number()]),
    ];
    let translate = |side| Expression::Nat {
        side,
        version: Version::V4,
        address: A,
        port: Some(B),
    };
    let verdict = |verdict| Rule::new([Expression::Verdict(verdict)]);
    let filter = vec![
        Rule::new(
            Version::V4
                .matches(A)
                .into_iter()
                .chain([Version::V4.load(Side::Source, A), lookup, range]),
        ),
        Rule::new([load(), decide]),
        Rule::new([load(), map]),
        Rule::new([load(), port(), write(DynsetOp::Update)]).comment("remember"),
        Rule::new([load(), port(), write(DynsetOp::Delete)]),
        Rule::new([random]),
        Rule::new([load(), hash]),
        Rule::new([transport, below, interface]),
        Rule::new(steps::tracked(
            ConntrackKey::State,
            steps::ESTABLISHED | steps::RELATED,
            A,
        )),
        Rule::new(steps::is_own(Side::Destination, A)),
        Rule::new([load(), Expression::SetMark { from: A }, limit, Expression::Counter]),
        verdict(Verdict::Jump("refuse".into())),
        verdict(Verdict::Return),
    ];
    let refuse = vec![
        Rule::new(tcp.into_iter().chain([Expression::Reject(RejectWith::Reset)])),
        Rule::new([Expression::Reject(RejectWith::Port)]),
        Rule::new([Expression::Reject(RejectWith::Prohibited)]),
    ];
    let to = [
        Rule::new([load(), port(), translate(Side::Destination)]),
        Rule::new([port(), Expression::Redirect { port: Some(B) }]),
    ];
    let from = [
        Rule::new([load(), port(), translate(Side::Source)]),
        Rule::new([Expression::Masquerade]),
    ];
    vec![
        Chain::new("refuse", refuse),
        Chain::base("input", base(ChainType::Filter, Hook::Input), filter),
        Chain::base("prerouting", base(ChainType::Nat, Hook::Prerouting), to),
        Chain::base("postrouting", base(ChainType::Nat, Hook::Postrouting), from),
        Chain::base(
            "output",
            base(ChainType::Route, Hook::Output),
            [verdict(Verdict::Accept)],
        ),
    ]
}

fn every_set() -> Vec<Set> {
    let sessions = Set {
        written: Some(DynamicSet {
            size: 100,
            timeout: Some(Duration::from_secs(9)),
        }),
        comment: Some("who was where".to_owned()),
        ..Set::map("sessions", &[Field::V4], &[Field::Port])
    };
    vec![
        sessions,
        Set::new("ranges", &[Field::V4]).of_ranges(),
        Set::new("boxes", &[Field::V6, Field::Port]).of_ranges(),
        Set::verdicts("verdicts", &[Field::V4]),
        Set::map(
            "endpoints",
            &[Field::V4, Field::Protocol, Field::Port, Field::Number],
            &[Field::V4, Field::Port],
        ),
    ]
}

#[test]
fn every_expression_and_set_is_accepted_and_listed() {
    let Some(netns) = netns() else { return };
    netns.run(|| {
        let table = Table::inet("all");
        let mut netlink = Netlink::open().unwrap();
        assert!(netlink.chains(&table).unwrap().is_empty() && netlink.sets(&table).unwrap().is_empty());
        let (sets, chains) = (
            every_set(),
            every_step().into_iter().map(Chain::stamped).collect::<Vec<_>>(),
        );
        let mut batch = Batch::new(&table);
        batch.add_table();
        sets.iter().for_each(|set| batch.add_set(set));
        chains.iter().for_each(|chain| batch.add_chain(chain));
        chains
            .iter()
            .for_each(|chain| batch.add_rules(&chain.name, &chain.rules));
        let service = [
            Value::Address([10, 0, 0, 1].into()),
            Value::Protocol(Protocol::Udp),
            Value::Port(53),
            Value::Number(2),
        ];
        let v6 = |last: u16| Value::Address([0xfd00, 0, 0, 0, 0, 0, 0, last].into());
        let elements = [
            (
                "ranges",
                vec![
                    Element::range(address(1), address(5)),
                    Element::range(address(6), address(6)).comment("next to it"),
                    Element::range([200, 0, 0, 0], [255; 4]),
                ],
            ),
            (
                "boxes",
                vec![Element::ranges(
                    join(&[v6(1), Value::Port(80)]),
                    join(&[v6(9), Value::Port(90)]),
                )],
            ),
            (
                "verdicts",
                vec![
                    Element::new(address(1))
                        .with_verdict(Verdict::Goto("refuse".into()))
                        .comment("default/web"),
                ],
            ),
            (
                "endpoints",
                vec![
                    Element::new(join(&service))
                        .with_value(join(&[Value::Address([10, 1, 0, 1].into()), Value::Port(5353)])),
                ],
            ),
        ];
        elements
            .iter()
            .for_each(|(set, elements)| batch.add_elements(set, elements));
        netlink.commit(batch).unwrap();

        let listed = netlink.chains(&table).unwrap();
        assert!(
            chains
                .iter()
                .all(|chain| listed.iter().any(|listed| listed.is_like(chain))),
            "{listed:?}"
        );
        let listed = netlink.sets(&table).unwrap();
        assert!(
            sets.iter().all(|set| listed.iter().any(|listed| listed.is_like(set))),
            "{listed:?}"
        );
        for (set, elements) in elements {
            let mut listed = netlink.elements(&table, set).unwrap();
            listed.sort();
            assert_eq!(listed, elements, "of {set}");
            let mut batch = Batch::new(&table);
            batch.delete_elements(set, &elements);
            netlink.commit(batch).unwrap();
            assert!(netlink.elements(&table, set).unwrap().is_empty());
        }
        let shown = std::process::Command::new("nft").args(["list", "ruleset"]).output();
        if let Ok(shown) = shown {
            assert!(
                shown.status.success(),
                "the command nft can't show the rules: {shown:?}"
            );
        }
        let mut batch = Batch::new(&table);
        batch.delete_table();
        netlink.commit(batch).unwrap();
        assert!(netlink.chains(&table).unwrap().is_empty());
    });
}

#[test]
fn rejected_batch_names_the_object_and_changes_nothing() {
    let Some(netns) = netns() else { return };
    netns.run(|| {
        let table = Table::inet("refused");
        let mut netlink = Netlink::open().unwrap();
        let mut batch = Batch::new(&table);
        batch.add_table();
        batch.add_set(&Set::verdicts("verdicts", &[Field::V4]));
        let good = Element::new(address(1)).with_verdict(Verdict::Drop);
        let bad = Element::new(address(2)).with_verdict(Verdict::Goto("nowhere".into()));
        batch.add_elements("verdicts", [&good, &bad]);
        let error = netlink.commit(batch).unwrap_err();
        assert!(error.is_not_found(), "{error}");
        let text = error.to_string();
        assert!(
            text.contains("element 0x0a000002 of verdicts in table refused"),
            "{text}"
        );
        assert!(netlink.sets(&table).unwrap().is_empty());

        let generation = netlink.generation().unwrap();
        let mut batch = Batch::since(&table, generation);
        batch.add_table();
        netlink.commit(batch.clone()).unwrap();
        assert!(matches!(netlink.commit(batch), Err(Error::Outdated)));
    });
}

/// 2,000 Services with 3 endpoints each need about ten thousand elements.
#[test]
fn many_elements_fit_into_one_transaction() {
    let Some(netns) = netns() else { return };
    netns.run(|| {
        let table = Table::inet("many");
        let mut netlink = Netlink::open().unwrap();
        let mut batch = Batch::new(&table);
        batch.add_table();
        batch.add_set(&Set::map(
            "endpoints",
            &[Field::V4, Field::Number],
            &[Field::V4, Field::Port],
        ));
        let element = |number: u32| {
            let key = [Value::Address(number.to_be_bytes().into()), Value::Number(number)];
            Element::new(join(&key)).with_value(join(&[Value::Address([10, 0, 0, 1].into()), Value::Port(80)]))
        };
        let elements: Vec<_> = (0..50_000).map(element).collect();
        batch.add_elements("endpoints", &elements);
        let bytes = batch.bytes();
        let start = Instant::now();
        netlink.commit(batch).unwrap();
        println!("{} elements, {bytes} bytes: {:?}", elements.len(), start.elapsed());
        let start = Instant::now();
        assert_eq!(netlink.elements(&table, "endpoints").unwrap().len(), elements.len());
        println!("listed in {:?}", start.elapsed());
    });
}
