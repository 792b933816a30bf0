//! Tests that logins do not reveal which users exist, nor any secret.

use std::net::Ipv4Addr;
use std::num::NonZeroU16;
use std::panic::catch_unwind;

use warren_topology::limits::TopologyLimits;
use warren_topology::{AdministrationChange, Change, HashingAlgorithm, UserLimits, UserRecord};

use super::hashing::tests::{hash, take_computed, with_one_hashing_thread};
use super::passwords::tests::new_passwords;
use super::*;

const PEER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

/// Hashing dominates login time, so equal hashes mean equal timing.
#[test]
fn each_refused_login_computes_the_same_hashes() {
    let mut topology = Topology::new(NonZeroU16::MIN, TopologyLimits::default());
    let algorithms =
        HashingAlgorithm::ALL.map(|algorithm| (algorithm.name(), Some(hash(algorithm))));
    for (name, password) in algorithms.into_iter().chain([("without a password", None)]) {
        let record = UserRecord {
            name: name.into(),
            password,
            previous: None,
            tags: Vec::new(),
            limits: UserLimits::default(),
        };
        topology.apply(&Change::Administration(AdministrationChange::PutUser(
            Arc::new(record),
        )));
    }
    let passwords = new_passwords(&Config::default());
    let computed_for = async |name: &str| {
        let login = Login {
            user: name.into(),
            password: b"wrong"[..].into(),
        };
        let refused = passwords
            .check(&topology, &login, PEER, &Arc::new(LoginThrottle::new()))
            .await;
        assert!(matches!(refused, Err(LoginError::Credentials)), "{name}");
        take_computed().await
    };
    with_one_hashing_thread(async {
        let expected = computed_for("nobody").await;
        assert!(expected.contains(&HashingAlgorithm::Argon2id));
        for name in HashingAlgorithm::ALL.map(HashingAlgorithm::name) {
            assert_eq!(computed_for(name).await, expected, "{name}");
        }
        assert_eq!(computed_for("without a password").await, expected);
    });
}

/// Panic messages end up in the logs.
#[test]
fn panic_message_does_not_contain_the_secret() {
    const CANARY: &[u8] = b"canary-7f3a-canary-7f3a";
    let login = || Login {
        user: "alice".into(),
        password: CANARY.into(),
    };
    let shown = [
        format!("{:?}", login()),
        format!("{:#?}", Credentials::Password(login())),
        format!("{:?}", Credentials::Bearer(CANARY.into())),
        format!("{:?}", warren_session::LoginRequest::Password(login())),
    ];
    let refused = || -> Result<(), Credentials> { Err(Credentials::Bearer(CANARY.into())) };
    let unwrapped = catch_unwind(|| refused().expect("a defect"));
    let payload = unwrapped.expect_err("it panics");
    let unwrapped = payload
        .downcast_ref::<String>()
        .expect("a sentence")
        .clone();
    for said in shown.into_iter().chain([unwrapped]) {
        assert!(
            said.contains("[redacted]") && !said.contains("canary"),
            "{said}"
        );
        // The secret may also appear as a list of bytes.
        assert!(!said.contains(&format!("{CANARY:?}")[1..20]), "{said}");
    }
}
