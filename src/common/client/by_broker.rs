//! Groups the parts of a request by their destination.

/// One value per broker, in the order of the ids. Brokers are few, and a `BTreeMap` would be compiled again for every value type.
pub(crate) type ByBroker<T> = Vec<(i32, T)>;

/// The broker's value, which starts as the default.
#[expect(
    clippy::indexing_slicing,
    reason = "the entry was just found or inserted"
)]
pub(crate) fn entry<T: Default>(values: &mut ByBroker<T>, broker: i32) -> &mut T {
    let index = values.partition_point(|(id, _)| *id < broker);
    if values.get(index).is_none_or(|(id, _)| *id != broker) {
        values.insert(index, (broker, T::default()));
    }
    &mut values[index].1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_broker_has_one_entry_in_id_order() {
        let mut counts: ByBroker<u8> = Vec::new();
        for broker in [3, -1, 2, 3, 7, -1] {
            *entry(&mut counts, broker) += 1;
        }
        assert_eq!(counts, [(-1, 2), (2, 1), (3, 2), (7, 1)]);
    }
}
