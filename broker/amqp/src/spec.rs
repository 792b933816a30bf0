//! The methods of AMQP 0-9-1 and of RabbitMQ's and Warren's extensions, with one module per class.
//!
//! `build.rs` generates them from `spec/amqp0-9-1.txt`.

use alloc::vec::Vec;

use crate::error::DecodeError;

include!(concat!(env!("OUT_DIR"), "/spec.rs"));

/// Splits the payload of a method frame into class ID, method ID and fields.
#[inline]
fn split_ids(payload: &[u8]) -> Result<(u16, u16, &[u8]), DecodeError> {
    let Some((&[c1, c0, m1, m0], fields)) = payload.split_first_chunk::<4>() else {
        return Err(DecodeError::Truncated {
            what: "method frame",
            field: "class and method id",
        });
    };
    Ok((
        u16::from_be_bytes([c1, c0]),
        u16::from_be_bytes([m1, m0]),
        fields,
    ))
}

#[cold]
fn unsupported(class_id: u16, method_id: u16) -> DecodeError {
    match method_name(class_id, method_id) {
        Some(name) => DecodeError::WrongDirection {
            name,
            class_id,
            method_id,
        },
        None => DecodeError::UnknownMethod {
            class_id,
            method_id,
        },
    }
}
