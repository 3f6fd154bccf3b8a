//! Tests of the netlink encoding of nftables transactions.

use proptest::prelude::*;

use crate::batch::{describe, following};
use crate::list::preceding;
use crate::object::{Chain, Element, Rule, Set, Table};
use crate::userdata::{COMMENT, comment, read_comment};
use crate::wire;
use crate::{Batch, Expression, Field, Value, Verdict, join};

#[test]
fn rejected_messages_are_described_by_object() {
    let mut batch = Batch::new(&Table::inet("t"));
    batch.add_table();
    batch.add_set(&Set::verdicts("services", &[Field::V4]));
    let rule = Rule::new([Expression::Verdict(Verdict::Drop)]).comment("no way");
    let chain = Chain::new("reject", [rule]);
    batch.add_chain(&chain);
    batch.add_rules(&chain.name, &chain.rules);
    let element = |last| Element::new(join(&[Value::Address([10, 0, 0, last].into())])).with_verdict(Verdict::Drop);
    batch.add_elements("services", &[element(1), element(2)]);
    let (bytes, last) = batch.close();
    let names: Vec<_> = (0..=last).map(|sequence| describe(&bytes, sequence, None)).collect();
    let wanted = [
        "the batch",
        "table t",
        "set services",
        "chain reject",
        "a rule of chain reject (no way)",
        "elements of services",
    ];
    assert_eq!(names, wanted);
    // An offset inside the second element.
    let message = wire::messages(&bytes).find(|message| message.sequence == last).unwrap();
    let offset = wire::HEADER_BYTES + message.payload.len() - 8;
    assert_eq!(
        describe(&bytes, last, Some(offset as u32)),
        "element 0x0a000002 of services"
    );
}

#[test]
fn large_element_lists_are_split_into_messages() {
    let mut batch = Batch::new(&Table::inet("t"));
    let elements: Vec<_> = (0..5000_u32).map(|number| Element::new(number.to_be_bytes())).collect();
    batch.add_elements("numbers", &elements);
    let (bytes, last) = batch.close();
    assert!(last > 2);
    let of_elements = |message: &wire::Received<'_>| message.kind == wire::message::ELEMENT_NEW;
    assert!(
        wire::messages(&bytes)
            .filter(of_elements)
            .all(|message| message.payload.len() < 40 << 10)
    );
}

#[test]
fn concatenated_keys_are_padded() {
    let key = join(&[Value::Protocol(crate::Protocol::Tcp), Value::Port(80)]);
    assert_eq!(key, [6, 0, 0, 0, 0, 80, 0, 0]);
    assert_eq!(Value::Port(80).bytes(), [0, 80]);
}

proptest! {
    #[test]
    fn preceding_inverts_following(key in prop::collection::vec(any::<u8>(), 1..17)) {
        if let Some(next) = following(&key) {
            prop_assert!(next > key);
            prop_assert_eq!(preceding(&next), key);
        }
    }

    #[test]
    fn comments_round_trip(text in "[a-z/é]{0,200}") {
        let read = comment(COMMENT, &text);
        let read = read_comment(COMMENT, &read).unwrap();
        prop_assert!(text.starts_with(read));
        prop_assert!(read.len() == text.len() || read.len() > 125);
    }

    /// Responses come from the kernel, but the parser must not rely on that.
    #[test]
    fn parsing_arbitrary_bytes_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        for message in wire::messages(&bytes) {
            let _ = wire::read_u32(message.attributes(), 1);
            let _ = wire::read_text(message.attributes(), 2);
        }
        let _ = read_comment(COMMENT, &bytes);
    }
}
