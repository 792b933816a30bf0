//! Checks the protocol between nodes against the frames in `wire_frames.txt`.
//!
//! Each frame must still decode, or an upgraded node couldn't understand an old one. It must also encode to the same JSON apart
//! from new fields, or the old node couldn't understand the upgraded one.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use warren_contract::survey::LogState;
use warren_replication::{Ballot, Body, RecordId, Standing};
use warren_storage::Missing;

use super::wire::{self, Answer, FileFrame, Hello, LeaderStatus, LogFrame, MessageFrame, Purpose};

const FRAMES: &str = include_str!("wire_frames.txt");

#[tokio::test(flavor = "multi_thread")]
async fn wire_format_is_stable() {
    for line in FRAMES.lines().filter(|line| !line.starts_with('#')) {
        let (name, json) = line.split_once(' ').unwrap();
        let mut frame = (json.len() as u32).to_le_bytes().to_vec();
        frame.extend(json.as_bytes());
        // The raw bytes that follow the frame.
        let is_compressed = json.starts_with(r#"{"CompressedPiece""#);
        let records: &[u8] = match name {
            "RecordsFrame" if is_compressed => b"\x70records",
            "RecordsFrame" if json.starts_with(r#"{"Piece""#) => b"records",
            _ => b"",
        };
        frame.extend(records);

        let sent = match name {
            "Hello" => resend::<Hello>(&frame).await,
            "Answer" => resend::<Answer>(&frame).await,
            "MessageFrame" => resend::<MessageFrame>(&frame).await,
            "LeaderStatus" => resend::<LeaderStatus>(&frame).await,
            "LogFrame" => resend::<LogFrame>(&frame).await,
            "FileFrame" => resend::<Option<FileFrame>>(&frame).await,
            "RecordId" => resend::<RecordId>(&frame).await,
            "Missing" => resend::<Option<Missing>>(&frame).await,
            "RecordsFrame" => resend_records(&frame, is_compressed).await,
            _ => panic!("unknown type in {line}"),
        };
        let sent = sent.unwrap_or_else(|error| panic!("{error}: {line}"));

        let mut rest = &sent[..];
        let mut new: Value = wire::receive(&mut rest).await.unwrap();
        let old: Value = serde_json::from_str(json).unwrap();
        remove_new_fields(&mut new, &old);
        assert_eq!((new, rest), (old, records), "{line}");
    }
}

/// An old node closes the connection on a variant that it doesn't know. Before you add a line for a new one, make sure that it
/// is only sent to nodes that understand it.
#[test]
fn every_variant_has_a_frame() {
    assert_variants_have_frames::<Purpose>();
    assert_variants_have_frames::<Answer>();
    assert_variants_have_frames::<LogState>();
    assert_variants_have_frames::<Body>();
    assert_variants_have_frames::<Ballot>();
    assert_variants_have_frames::<Standing>();
    assert_variants_have_frames::<Missing>();
}

#[track_caller]
fn assert_variants_have_frames<T: DeserializeOwned>() {
    // Serde's error lists the variants: "unknown variant `?`, expected one of `A`, `B`, `C`".
    let error = serde_json::from_str::<T>(r#""?""#)
        .err()
        .unwrap()
        .to_string();
    let variants: Vec<_> = error.split('`').skip(3).step_by(2).collect();
    assert!(!variants.is_empty(), "{error}");
    for variant in variants {
        let has_frame = FRAMES.contains(&format!("\"{variant}\""));
        assert!(has_frame, "wire_frames.txt has no frame with {variant}");
    }
}

/// Receives a frame, and returns the bytes that this version sends for the same value.
async fn resend<T: Serialize + DeserializeOwned>(mut frame: &[u8]) -> std::io::Result<Vec<u8>> {
    let value: T = wire::receive(&mut frame).await?;
    let mut sent = Vec::new();
    wire::send(&mut sent, &value).await?;
    Ok(sent)
}

/// Like [`resend`], for a replication connection.
async fn resend_records(mut frame: &[u8], compresses: bool) -> std::io::Result<Vec<u8>> {
    let value = wire::receive_from_leader(&mut frame).await?;
    let mut sent = Vec::new();
    wire::send_from_leader(&mut sent, &value, compresses).await?;
    Ok(sent)
}

/// Removes the object keys that `old` lacks from `new`, at any depth.
fn remove_new_fields(new: &mut Value, old: &Value) {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            new.retain(|key, _| old.contains_key(key));
            for (key, value) in new {
                remove_new_fields(value, &old[key]);
            }
        }
        (Value::Array(new), Value::Array(old)) => {
            for (new, old) in new.iter_mut().zip(old) {
                remove_new_fields(new, old);
            }
        }
        _ => {}
    }
}
