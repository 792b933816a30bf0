//! Field tables: RabbitMQ's types, limits and malicious tables.

use proptest::prelude::*;
use warren_amqp::limits::{TABLE, TABLE_BEFORE_LOGIN};
use warren_amqp::{Array, ReplyCode, Table, TableBuilder, TableError, TableLimits, Value};

/// Returns a table with a single entry named `k`.
fn entry(value: &[u8]) -> Vec<u8> {
    [b"\x01k", value].concat()
}

/// Returns tables nested `levels` deep, each the only entry of its parent.
fn nested_tables(levels: usize) -> Vec<u8> {
    nested(levels, b"\x01tF")
}

fn nested(levels: usize, head: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 1..levels {
        let length = u32::try_from(bytes.len()).expect("a short table");
        bytes = [head, &length.to_be_bytes(), &bytes].concat();
    }
    bytes
}

#[test]
fn every_field_type_of_rabbitmq_is_decoded() {
    let cases: [(&[u8], Value<'_>, &str); 20] = [
        (b"t\x00", Value::Bool(false), "bool"),
        (b"t\x02", Value::Bool(true), "bool"),
        (b"b\xff", Value::I8(-1), "byte"),
        (b"B\xff", Value::U8(255), "unsignedbyte"),
        (b"s\xff\xfe", Value::I16(-2), "short"),
        (b"u\xff\xfe", Value::U16(65_534), "unsignedshort"),
        (b"I\xff\xff\xff\xfd", Value::I32(-3), "signedint"),
        (
            b"i\xff\xff\xff\xfd",
            Value::U32(4_294_967_293),
            "unsignedint",
        ),
        (b"l\xff\xff\xff\xff\xff\xff\xff\xfc", Value::I64(-4), "long"),
        (b"L\xff\xff\xff\xff\xff\xff\xff\xfc", Value::I64(-4), "long"),
        (b"f\x3f\x80\x00\x00", Value::F32(1.0), "float"),
        (
            b"d\xc0\x00\x00\x00\x00\x00\x00\x00",
            Value::F64(-2.0),
            "double",
        ),
        (
            b"D\x02\x00\x00\x01\x3a",
            Value::Decimal {
                scale: 2,
                unscaled: 314,
            },
            "decimal",
        ),
        (
            b"S\x00\x00\x00\x02\xff\x00",
            Value::LongString(b"\xff\x00"),
            "longstr",
        ),
        (b"x\x00\x00\x00\x01\x80", Value::Binary(b"\x80"), "binary"),
        (
            b"A\x00\x00\x00\x02t\x01",
            Value::Array(Array::new(b"t\x01")),
            "array",
        ),
        (
            b"T\x00\x00\x00\x00\x5f\x5e\x10\x00",
            Value::Timestamp(1_600_000_000),
            "timestamp",
        ),
        (
            b"F\x00\x00\x00\x03\x01aV",
            Value::Table(Table::new(b"\x01aV")),
            "table",
        ),
        (b"F\x00\x00\x00\x00", Value::Table(Table::EMPTY), "table"),
        (b"V", Value::Void, "void"),
    ];
    for (bytes, value, name) in cases {
        let table = entry(bytes);
        let table = Table::new(&table);
        assert_eq!(table.iter().collect::<Vec<_>>(), [Ok(("k", value))]);
        assert_eq!(value.type_name(), name);
        assert_eq!(table.validate(&TABLE), Ok(()));
        assert_eq!(
            Array::new(bytes).iter().collect::<Vec<_>>(),
            [Ok(value)],
            "the same in an array"
        );
        let written = TableBuilder::build(|table| {
            table.put("k", value);
        });
        if bytes != b"t\x02" && bytes[0] != b'L' {
            assert_eq!(written, entry(bytes), "written as it was read");
        }
    }
}

#[test]
fn unknown_field_types_are_541() {
    let unknown = (b'a'..=b'z')
        .chain(b'A'..=b'Z')
        .filter(|kind| !b"tbBsuIilLfdDSxATFV".contains(kind));
    for kind in unknown.chain([0, b'0', 0xff]) {
        let table = entry(&[kind, 0, 0, 0, 0, 0, 0, 0, 0]);
        let error = Table::new(&table)
            .validate(&TABLE)
            .expect_err("an unknown type");
        assert_eq!(error, TableError::UnknownType(kind));
        assert_eq!(error.reply_code(), ReplyCode::InternalError);
    }
    let malformed: [(&[u8], TableError); 11] = [
        (b"\x01", TableError::Truncated),
        (b"\x01k", TableError::Truncated),
        (b"\x02kV", TableError::Truncated),
        (b"\x01kI\x00\x00\x00", TableError::Truncated),
        (b"\x01kS\x00\x00\x00\x02x", TableError::Truncated),
        (b"\x01kS\xff\xff\xff\xffx", TableError::Truncated),
        (b"\x01kF\x00\x00\x00\x01\x01", TableError::Truncated),
        (b"\x01kA\x00\x00\x00\x02S\x00", TableError::Truncated),
        (b"\x01kV\x00", TableError::Truncated),
        (b"\x01kf\x7f\x80\x00\x00", TableError::NotFinite),
        (
            b"\x01kd\x7f\xf8\x00\x00\x00\x00\x00\x00",
            TableError::NotFinite,
        ),
    ];
    for (bytes, expected) in malformed {
        let error = Table::new(bytes)
            .validate(&TABLE)
            .expect_err("a malformed table");
        assert_eq!(error, expected, "{bytes:?}");
        assert_eq!(error.reply_code(), ReplyCode::InternalError);
    }
}

#[test]
fn type_s_is_a_16_bit_integer() {
    // The specification defines `s` as a short string, which would be "ab" here. RabbitMQ reads a
    // number.
    let table = entry(b"s\x02ab");
    assert_eq!(
        Table::new(&table).iter().next(),
        Some(Ok(("k", Value::I16(0x0261))))
    );
    assert_eq!(
        Table::new(&table).validate(&TABLE),
        Err(TableError::Truncated)
    );
}

#[test]
fn invalid_utf8_in_a_name_is_502() {
    let error = Table::new(b"\x01\xffV")
        .validate(&TABLE)
        .expect_err("not UTF-8");
    assert_eq!(
        (error, error.reply_code()),
        (TableError::NameNotUtf8, ReplyCode::SyntaxError)
    );
}

#[test]
fn iteration_ends_at_the_first_error() {
    let table = Table::new(b"\x01aV\x01b?\x01cV");
    let entries: Vec<_> = table.iter().collect();
    assert_eq!(
        entries,
        [Ok(("a", Value::Void)), Err(TableError::UnknownType(b'?'))]
    );
    assert_eq!(table.get("a"), Ok(Some(Value::Void)));
    assert_eq!(table.get("c"), Err(TableError::UnknownType(b'?')));
}

#[test]
fn first_of_duplicate_names_is_used() {
    let bytes = TableBuilder::build(|table| {
        table.put("k", 1).put("k", 2);
    });
    assert_eq!(Table::new(&bytes).get("k"), Ok(Some(Value::I32(1))));
    assert_eq!(Table::new(&bytes).get("absent"), Ok(None));
    assert_eq!(Table::new(&bytes).iter().count(), 2);
}

#[test]
fn integers_of_all_widths_are_converted() {
    let seven = [
        Value::I8(7),
        Value::U8(7),
        Value::I16(7),
        Value::U16(7),
        Value::I32(7),
        Value::U32(7),
        Value::I64(7),
    ];
    assert!(seven.iter().all(|value| value.as_integer() == Some(7)));
    for other in [
        Value::Timestamp(7),
        Value::F64(7.0),
        Value::Bool(true),
        Value::Void,
        Value::LongString(b"7"),
    ] {
        assert_eq!(other.as_integer(), None);
    }
}

#[test]
fn nested_tables_and_arrays_round_trip() {
    let bytes = TableBuilder::build(|table| {
        table.put("product", "RabbitMQ");
        table.table("capabilities", |table| {
            table.put("basic.nack", true).put("limit", 5_i64);
        });
        table.array("list", |array| {
            array.push("one").push(false);
            array.table(|table| {
                table.put("inner", 2);
            });
            array.array(|array| {
                array.push(3);
            });
        });
    });
    let table = Table::new(&bytes);
    assert_eq!(table.validate(&TABLE), Ok(()));
    assert_eq!(
        table
            .get("product")
            .expect("walkable")
            .and_then(|value| value.as_str()),
        Some("RabbitMQ")
    );
    let capabilities = table
        .get("capabilities")
        .expect("walkable")
        .and_then(|value| value.as_table());
    let capabilities = capabilities.expect("a table");
    assert_eq!(capabilities.get("basic.nack"), Ok(Some(Value::Bool(true))));
    let list = table
        .get("list")
        .expect("walkable")
        .and_then(|value| value.as_array())
        .expect("an array");
    let elements: Vec<_> = list.iter().collect::<Result<_, _>>().expect("walkable");
    assert_eq!(elements[0].as_str(), Some("one"));
    assert_eq!(elements[1].as_bool(), Some(false));
    assert_eq!(
        elements[2].as_table().expect("a table").get("inner"),
        Ok(Some(Value::I32(2)))
    );
    assert_eq!(
        elements[3]
            .as_array()
            .expect("an array")
            .iter()
            .collect::<Vec<_>>(),
        [Ok(Value::I32(3))]
    );
}

/// Checks that a table at the limit is valid, and that one just above it fails with `expected`.
fn check_limit(
    limits: &TableLimits,
    make: impl Fn(usize) -> Vec<u8>,
    limit: usize,
    expected: TableError,
) {
    assert_eq!(
        Table::new(&make(limit)).validate(limits),
        Ok(()),
        "at the limit of {limit}"
    );
    let error = Table::new(&make(limit + 1))
        .validate(limits)
        .expect_err("one above the limit");
    assert_eq!(
        (error, error.reply_code()),
        (expected, ReplyCode::ResourceError)
    );
}

#[test]
fn limits_are_inclusive() {
    for limits in [TABLE, TABLE_BEFORE_LOGIN] {
        let too_deep = TableError::TooDeep {
            limit: limits.depth,
        };
        check_limit(&limits, nested_tables, limits.depth, too_deep);
        let arrays_in_table = |levels: usize| {
            let inner = nested(levels - 1, b"A");
            let length = u32::try_from(inner.len()).expect("a short array");
            entry(&[&b"A"[..], &length.to_be_bytes(), &inner].concat())
        };
        check_limit(&limits, arrays_in_table, limits.depth, too_deep);

        let too_many = TableError::TooManyEntries {
            limit: limits.entries,
        };
        check_limit(
            &limits,
            |entries| b"\x00V".repeat(entries),
            limits.entries,
            too_many,
        );
        let in_array = |entries: usize| {
            let length = u32::try_from(entries - 1).expect("a short array");
            entry(&[&b"A"[..], &length.to_be_bytes(), &b"V".repeat(entries - 1)].concat())
        };
        check_limit(&limits, in_array, limits.entries, too_many);

        let too_large = TableError::TooLarge {
            size: limits.bytes + 1,
            limit: limits.bytes,
        };
        let one_entry = |bytes: usize| {
            let text = vec![b'x'; bytes - 7];
            let length = u32::try_from(text.len()).expect("a short text");
            entry(&[&b"S"[..], &length.to_be_bytes(), &text].concat())
        };
        check_limit(&limits, one_entry, limits.bytes, too_large);
    }
}

#[test]
fn deep_nesting_uses_no_stack() {
    let bomb = nested(20_000, b"\x00F");
    assert!(bomb.len() > 100_000);
    let walk = move || {
        let table = Table::new(&bomb);
        assert_eq!(table.iter().count(), 1);
        let everything = TableLimits {
            depth: usize::MAX,
            entries: usize::MAX,
            bytes: usize::MAX,
        };
        assert_eq!(table.validate(&everything), Ok(()));
        assert!(table.validate(&TABLE).is_err());
    };
    // A 64 KiB stack would overflow if validation recursed for each level.
    std::thread::Builder::new()
        .stack_size(64 * 1_024)
        .spawn(walk)
        .expect("a thread starts")
        .join()
        .expect("the walk ends");
}

#[test]
fn depth_limit_of_zero_rejects_the_empty_table() {
    let none = TableLimits {
        depth: 0,
        entries: 0,
        bytes: 0,
    };
    assert_eq!(
        Table::EMPTY.validate(&none),
        Err(TableError::TooDeep { limit: 0 })
    );
    assert_eq!(
        Table::EMPTY.validate(&TableLimits { depth: 1, ..none }),
        Ok(())
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]

    #[test]
    fn arbitrary_bytes_do_not_panic_in_tables(bytes in prop::collection::vec(
        prop_oneof![any::<u8>(), Just(0), Just(1), prop::sample::select(b"tbBsuIilLfdDSxATFV".to_vec())], 0..200)
    ) {
        let table = Table::new(&bytes);
        let walked = table.iter().count();
        prop_assert!(walked <= bytes.len());
        let _ = table.get("k");
        let _ = Array::new(&bytes).iter().count();
        if table.validate(&TABLE).is_ok() {
            prop_assert!(table.iter().all(|entry| entry.is_ok()));
        }
    }

    #[test]
    fn entries_round_trip(entries in prop::collection::vec(
        (".{0,40}", prop_oneof![
            any::<bool>().prop_map(Value::Bool),
            any::<i8>().prop_map(Value::I8),
            any::<u8>().prop_map(Value::U8),
            any::<i16>().prop_map(Value::I16),
            any::<u16>().prop_map(Value::U16),
            any::<i32>().prop_map(Value::I32),
            any::<u32>().prop_map(Value::U32),
            any::<i64>().prop_map(Value::I64),
            prop::num::f32::NORMAL.prop_map(Value::F32),
            prop::num::f64::NORMAL.prop_map(Value::F64),
            any::<u64>().prop_map(Value::Timestamp),
            Just(Value::Void),
        ]), 0..20)
    ) {
        let bytes = TableBuilder::build(|table| {
            for (name, value) in &entries {
                table.put(name, *value);
            }
        });
        let read: Vec<_> = Table::new(&bytes).iter().collect::<Result<_, _>>()?;
        let put: Vec<_> = entries.iter().map(|(name, value)| (name.as_str(), *value)).collect();
        prop_assert_eq!(read, put);
    }
}
