//! Equality of ordering keys with different field types.

use warren_amqp::table::ArrayBuilder;
use warren_amqp::{Array, Table, TableBuilder, Value};

use super::*;

/// Returns a queue with one message for each key.
fn with_keys(keys: &[Value<'_>]) -> World {
    let mut world = World::with(QueueSettings {
        ordering_key: Some(KeySource::header("customer")),
        ..logged()
    });
    for key in keys {
        let headers = TableBuilder::build(|table| _ = table.put("customer", *key));
        let properties = BasicProperties {
            headers: Some(Table::new(&headers)),
            ..BasicProperties::default()
        };
        world.publish_properties(&properties, "body", true);
    }
    world
}

/// Returns the number of messages that a consumer gets without an acknowledgement.
fn delivered_at_once(mut world: World) -> usize {
    world.subscribe(consumer(1), false, 0);
    world.take_deliveries().len()
}

fn decimal(unscaled: i32, scale: u8) -> Value<'static> {
    let unscaled = unscaled.cast_unsigned();
    Value::Decimal { scale, unscaled }
}

fn array(elements: &[Value<'_>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut builder = ArrayBuilder::new(&mut bytes);
    for element in elements {
        builder.push(*element);
    }
    bytes
}

fn table(entries: &[(&str, Value<'_>)]) -> Vec<u8> {
    TableBuilder::build(|table| {
        for (name, value) in entries {
            table.put(name, *value);
        }
    })
}

/// Checks that the values of each group are one key, and that the groups are different keys.
fn assert_groups(groups: &[&[Value<'_>]]) {
    for group in groups {
        assert_eq!(delivered_at_once(with_keys(group)), 1, "{group:?}");
    }
    assert_eq!(delivered_at_once(with_keys(&groups.concat())), groups.len());
}

#[test]
fn scalars_with_the_same_text_are_one_key() {
    assert_groups(&[
        &[
            "1".into(),
            Value::Binary(b"1"),
            Value::I8(1),
            Value::U8(1),
            Value::I16(1),
            Value::U16(1),
            Value::I32(1),
            Value::U32(1),
            Value::I64(1),
            Value::F32(1.0),
            Value::F64(1.0),
            Value::Timestamp(1),
            decimal(1, 0),
            decimal(100, 2),
        ],
        &[
            "-7".into(),
            Value::I8(-7),
            Value::F64(-7.0),
            decimal(-70, 1),
        ],
        &["0".into(), Value::I32(0), Value::F64(-0.0), decimal(0, 255)],
        &[
            "0.1".into(),
            Value::F32(0.1),
            Value::F64(0.1),
            decimal(10, 2),
        ],
        &["-0.05".into(), Value::F64(-0.05), decimal(-5, 2)],
        &["100".into(), decimal(100, 0), decimal(1_000, 1)],
        &[
            "4611686018427387904".into(),
            Value::I64(1 << 62),
            Value::F64(4_611_686_018_427_387_904.0),
        ],
        &[Value::I64((1 << 62) + 1)],
        &["true".into(), Value::Bool(true)],
        &[decimal(1_001, 0)],
        &[decimal(1_002, 0)],
        &[decimal(i32::MIN, 255)],
        &[Value::F64(f64::MAX)],
        &["01".into()],
        &["1.0".into()],
        &["".into(), Value::Binary(b"")],
    ]);
}

#[test]
fn arrays_and_tables_with_equal_elements_are_one_key() {
    let arrays = [
        array(&["tenant".into(), 1.into()]),
        array(&["tenant".into(), "1".into()]),
        array(&["tenant".into(), 2.into()]),
        array(&[1.into(), "tenant".into()]),
        array(&["tenant1".into()]),
        array(&[Value::Void]),
        array(&["".into()]),
        array(&[]),
    ];
    let arrays = arrays.each_ref().map(|it| Value::Array(Array::new(it)));
    let tables = [
        table(&[("a", 1.into()), ("b", arrays[0])]),
        table(&[("b", arrays[1]), ("a", Value::F64(1.0))]),
        table(&[("b", 1.into()), ("a", arrays[0])]),
        table(&[]),
    ];
    let tables = tables.each_ref().map(|it| Value::Table(Table::new(it)));
    let mut groups = vec![&arrays[..2], &tables[..2]];
    groups.extend(arrays[2..].chunks(1));
    groups.extend(tables[2..].chunks(1));
    assert_groups(&groups);
}

#[test]
fn deeply_nested_keys_differ_by_their_innermost_element() {
    let nested = [1, 1, 2].map(|innermost: i32| {
        let mut bytes = array(&[innermost.into()]);
        for _ in 0..100 {
            bytes = array(&[Value::Array(Array::new(&bytes))]);
        }
        bytes
    });
    let keys = nested.each_ref().map(|it| Value::Array(Array::new(it)));
    assert_groups(&[&keys[..2], &keys[2..]]);
}

#[test]
fn void_is_no_key() {
    let keys = [0.into(), Value::Void, Value::Void];
    assert_eq!(delivered_at_once(with_keys(&keys)), 3);
}

#[test]
fn keys_in_the_log_and_in_a_snapshot_are_compared_like_new_ones() {
    let world = with_keys(&[1.into(), "1".into(), decimal(1, 0), 2.into()]);
    assert_eq!(world.after_restarts().map(delivered_at_once), [2, 2]);
}

#[test]
fn statistics_show_a_key_as_its_text() {
    let mut world = with_keys(&[decimal(150, 2), decimal(15, 1)]);
    let busiest = world.key_statistics().busiest;
    assert_eq!(
        (busiest[0].name.as_deref(), busiest[0].ready),
        (Some("1.5"), 2)
    );
}
