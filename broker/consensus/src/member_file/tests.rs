use super::*;

/// Returns the longest commit history that the file can store.
fn committed() -> LogTerms {
    let mut terms = LogTerms::default();
    for term in 1..COMMITTED_TERMS_MAX as u64 {
        let index = 3 * term;
        terms.extend(RecordId { term, index });
    }
    terms
}

fn file() -> MemberFile {
    let node = |id| NodeId(id);
    MemberFile {
        revision: 9,
        cluster: 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10,
        generation: 2,
        node: node(77),
        term: 5,
        vote: Some(node(78)),
        later_generation: Some(3),
        needs_new_id: true,
        location: NonZeroU64::new(11),
        committed: committed(),
        corruption: Some(Corruption {
            last: Some(RecordId {
                term: 4,
                index: 1000,
            }),
        }),
        pending_copy: Some(OldRecords::Quarantine),
        may_lead_alone: true,
        membership: Membership {
            current: Members {
                voters: vec![node(77), node(78), node(79)],
                learners: vec![node(80)],
                limit: 5,
            },
            previous: Members {
                voters: vec![node(77)],
                learners: vec![],
                limit: 3,
            },
            changed_by: RecordId {
                term: 3,
                index: 900,
            },
            previous_changed_by: RecordId {
                term: 2,
                index: 800,
            },
        },
    }
}

#[test]
fn file_contains_all_fields() {
    let file = file();
    let slot = file.encode();
    assert_eq!(slot.len(), SLOT_LEN);
    assert_eq!(MemberFile::decode(&[slot.clone(), slot].concat()), Ok(file));
    let new = MemberFile::new(NodeId(1));
    assert_eq!(MemberFile::decode(&new.encode()), Ok(new));
}

/// Existing data directories contain these bytes, so they must never change.
#[test]
fn member_file_has_the_documented_format() {
    let mut file = file();
    let first_records = vec![RecordId::default(), RecordId { term: 4, index: 1 }];
    file.committed = LogTerms::from_first_records(first_records, 6).unwrap();
    let numbers = |fields: &[&[u64]]| -> Vec<u8> {
        fields
            .concat()
            .into_iter()
            .flat_map(u64::to_le_bytes)
            .collect()
    };
    let current: &[u64] = &[3, 77, 78, 79, 1, 80];
    let mut slot = b"WARRENMF\x02\0\0\0\x3f\0\0\0".to_vec();
    slot.extend(numbers(&[
        &[9, 0x090a_0b0c_0d0e_0f10, 0x0102_0304_0506_0708], // revision and cluster
        &[2, 3, 77, 5, 78],                                 // generations, node, term and vote
        &[4, 1000, 3, 900], // corruption, and the last membership change
        current,
        &[1, 77, 0],         // previous members
        &[5, 3, 2, 800],     // limits, and the previous membership change
        &[6, 2, 0, 0, 4, 1], // committed records
        &[11],               // location
    ]));
    slot.resize(4092, 0);
    slot.extend(crc32c::crc32c(&slot).to_le_bytes());
    assert_eq!(file.encode(), slot);
    assert_eq!(file.membership.current.encode(), numbers(&[current, &[5]]));

    use flag::*;
    let flags = [
        COPIES_LOG,
        LEADS_ALONE,
        QUARANTINES_LOG,
        CORRUPT,
        KNOWS_LAST_RECORD,
        NEEDS_NEW_ID,
    ];
    assert_eq!(flags, [1, 2, 4, 8, 16, 32]);
}

#[test]
fn largest_cluster_fits_into_a_slot() {
    let mut file = file();
    file.membership.current.voters = (1..MEMBERS_MAX as u64).map(NodeId).collect();
    file.membership.previous = file.membership.current.clone();
    assert_eq!(MemberFile::decode(&file.encode()), Ok(file));
}

#[test]
fn one_corrupt_or_old_slot_is_harmless() {
    let mut file = file();
    let old = file.encode();
    file.revision += 1;
    file.term += 1;
    let new = file.encode();
    let mut corrupt = new.clone();
    corrupt[70] ^= 1;
    for slots in [
        [&old, &new],
        [&new, &old],
        [&new, &corrupt],
        [&corrupt, &new],
    ] {
        let bytes: Vec<u8> = slots.into_iter().flatten().copied().collect();
        assert_eq!(MemberFile::decode(&bytes), Ok(file.clone()));
    }
    for bytes in [
        vec![],
        corrupt.clone(),
        [corrupt.clone(), corrupt].concat(),
        vec![0; 10],
    ] {
        assert_eq!(MemberFile::decode(&bytes), Err(MemberFileError::Corrupt));
    }
}

#[test]
fn newer_format_is_reported() {
    let mut slot = file().encode();
    slot[8] = 3;
    let crc = crc32c::crc32c(&slot[..SLOT_LEN - 4]);
    slot[SLOT_LEN - 4..].copy_from_slice(&crc.to_le_bytes());
    assert_eq!(MemberFile::decode(&slot), Err(MemberFileError::Version(3)));
}

#[test]
fn members_are_the_payload_of_a_record() {
    let members = file().membership.current;
    let payload = members.encode();
    assert_eq!(Members::decode(&payload), Some(members.clone()));
    assert_eq!(Members::decode(&payload[..payload.len() - 1]), None);
    assert_eq!(Members::decode(&[payload, vec![0]].concat()), None);
    assert_eq!(Members::decode(&u64::MAX.to_le_bytes()), None);
    let unlimited = Members {
        limit: 0,
        ..members
    };
    assert_eq!(Members::decode(&unlimited.encode()), Some(unlimited));
}

#[test]
fn change_in_the_log_replaces_a_removed_one_in_the_member_file() {
    let members = |limit| Members {
        limit,
        ..Members::default()
    };
    let mut log = LogTerms::default();
    log.extend(RecordId { term: 1, index: 5 });
    log.extend(RecordId { term: 2, index: 9 });
    for index in 6..=9 {
        let mut membership = Membership::default();
        membership.apply(members(1), RecordId { term: 1, index: 7 });
        membership.update(&log, [(RecordId { term: 2, index }, members(2))]);
        assert_eq!(
            (membership.previous, membership.current),
            (members(0), members(2))
        );
    }
}
