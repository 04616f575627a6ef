use super::*;

#[test]
fn a_name_is_too_long_for_a_copy_where_it_is_for_kafkas() {
    let named = |len: usize| TopicPartition::new("x".repeat(len), 0);
    let longest = 255 - "-0".len() - ".0123456789abcdef0123456789abcdef-future".len();
    assert!(can_be_moved(&named(longest)) && !can_be_moved(&named(longest + 1)));
}
