//! Templates with variables.

use engenho_gateway_config::{Piece, Template};
use proptest::prelude::*;

proptest! {
    #[test]
    fn text_around_variables_is_kept(before in "[^$]{0,8}", after in "[^$]{0,8}") {
        let template = Template([before.as_str(), "${host}", after.as_str(), "$nope/"].concat());
        let expected = [Piece::Text(&before), Piece::Host, Piece::Text(&after), Piece::Unknown("nope"), Piece::Text("/")];
        prop_assert_eq!(Vec::from_iter(template.pieces()), expected);
        prop_assert_eq!(template.unknown_variable(), Some("nope"));
    }
}
