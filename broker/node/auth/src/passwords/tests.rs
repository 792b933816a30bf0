//! Tests of passwords.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::num::NonZeroU16;
use std::time::Duration;

use futures::FutureExt;
use warren_telemetry::metrics::Metrics;
use warren_topology::limits::TopologyLimits;
use warren_topology::{AdministrationChange, Change, PreviousPassword, UserLimits, UserRecord};

use super::*;
use crate::hashing::tests::{hash, take_computed, with_one_hashing_thread};
use crate::limits::FAILURES_PER_MINUTE;

const LOCAL: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const FAR: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

/// Creates the passwords of a node with enough memory.
pub(crate) fn new_passwords(config: &Config) -> Passwords {
    let metrics = Metrics::new().expect("names differ");
    Passwords::new(config, Arc::new(Alarms::new(metrics)))
}

fn login(user: &str, password: &str) -> Login {
    Login {
        user: user.into(),
        password: password.as_bytes().into(),
    }
}

fn put(topology: &mut Topology, name: &str, password: Option<PasswordHash>) {
    put_with(topology, name, password, None);
}

fn put_with(
    topology: &mut Topology,
    name: &str,
    password: Option<PasswordHash>,
    previous: Option<PreviousPassword>,
) {
    let limits = UserLimits::default();
    let record = UserRecord {
        name: name.into(),
        password,
        previous,
        tags: Vec::new(),
        limits,
    };
    topology.apply(&Change::Administration(AdministrationChange::PutUser(
        Arc::new(record),
    )));
}

/// A topology with these users.
fn topology<const N: usize>(users: [(&str, Option<PasswordHash>); N]) -> Topology {
    let mut topology = Topology::new(NonZeroU16::MIN, TopologyLimits::default());
    users
        .into_iter()
        .for_each(|(name, password)| put(&mut topology, name, password));
    topology
}

async fn identity(
    passwords: &Passwords,
    topology: &Topology,
    login: Login,
) -> Result<Identity, LoginError> {
    passwords
        .check(topology, &login, FAR, &Arc::new(LoginThrottle::new()))
        .await
        .map(|found| found.identity)
}

fn with_default_user(user: DefaultUserConfig) -> Config {
    Config {
        default_user: Some(user),
        ..Config::default()
    }
}

/// Returns a user config whose password files are next to `name_file`.
fn files(name_file: &Path) -> DefaultUserConfig {
    let beside = |name: &str| name_file.with_file_name(name);
    DefaultUserConfig {
        name_file: name_file.to_path_buf(),
        password_file: beside("password"),
        next_password_file: Some(beside("next-password")),
        previous_password_file: Some(beside("previous-password")),
        previous_password_until_file: Some(beside("previous-password-until")),
    }
}

#[tokio::test]
async fn guest_logs_in_from_this_host_only() {
    let users = new_passwords(&Config::default());
    let topology = topology([]);
    let check = async |user, password, peer| {
        users
            .check(
                &topology,
                &login(user, password),
                peer,
                &Arc::new(LoginThrottle::new()),
            )
            .await
    };
    let mapped = IpAddr::V6(Ipv4Addr::LOCALHOST.to_ipv6_mapped());
    for peer in [LOCAL, IpAddr::V6(Ipv6Addr::LOCALHOST), mapped] {
        let found = check("guest", "guest", peer).await.expect("right");
        assert_eq!(found.identity, Identity::Node("guest".into()), "{peer}");
    }
    assert!(matches!(
        check("guest", "guest", FAR).await,
        Err(LoginError::LoopbackUser(_))
    ));
    for (user, password) in [
        ("guest", "wrong"),
        ("guest", ""),
        ("", ""),
        ("other", "guest"),
    ] {
        assert!(
            matches!(
                check(user, password, LOCAL).await,
                Err(LoginError::Credentials)
            ),
            "{user}"
        );
    }
}

#[tokio::test]
async fn loopback_users_are_those_of_the_configuration() {
    let mut config = Config::default();
    config.authentication.loopback_users = vec!["bob".to_owned()];
    let users = new_passwords(&config);
    let no_users = topology([]);
    let bob = topology([("bob", Some(hash(HashingAlgorithm::Sha256)))]);
    assert!(users.accepts_guest_from_other_hosts(&no_users));
    assert!(!users.accepts_guest_from_other_hosts(&bob));
    let guest = identity(&users, &no_users, login("guest", "guest")).await;
    assert_eq!(guest.expect("any address"), Identity::Node("guest".into()));
    let refused = identity(&users, &bob, login("bob", "secret")).await;
    assert!(matches!(refused, Err(LoginError::LoopbackUser(_))));
    users.set_loopback_users(vec!["guest".to_owned()]);
    let bob = identity(&users, &bob, login("bob", "secret")).await;
    assert!(bob.is_ok(), "{bob:?}");
    assert!(!users.accepts_guest_from_other_hosts(&no_users));
    let refused = identity(&users, &no_users, login("guest", "guest")).await;
    assert!(matches!(refused, Err(LoginError::LoopbackUser(_))));
}

#[tokio::test]
async fn user_from_variables_is_the_node_user() {
    let mut config = Config::default();
    for name in ["app", "guest"] {
        let credentials = DefaultCredentials::new(name, "canary", "WARREN_DEFAULT_USER");
        assert!(!format!("{credentials:?}").contains("canary"));
        config.default_variables.user = Some(credentials);
        let users = new_passwords(&config);
        let topology = topology([(name, Some(hash(HashingAlgorithm::Sha256)))]);
        let found = identity(&users, &topology, login(name, "canary")).await;
        assert_eq!(found.expect("correct"), Identity::Node(name.into()));
        assert_eq!(users.node_user_name(&topology).as_deref(), Some(name));
        for password in ["guest", "secret", ""] {
            let refused = identity(&users, &topology, login(name, password)).await;
            assert!(
                matches!(refused, Err(LoginError::Credentials)),
                "{password}"
            );
        }
    }
}

#[tokio::test]
async fn configured_user_replaces_guest() {
    let directory = tempfile::tempdir().expect("a directory for the secrets");
    let name_file = directory.path().join("username");
    let password_file = directory.path().join("password");
    std::fs::write(&name_file, "app\n").expect("written");
    std::fs::write(&password_file, "first").expect("written");
    let users = new_passwords(&with_default_user(DefaultUserConfig {
        password_file: password_file.clone(),
        ..files(&name_file)
    }));
    let topology = topology([
        ("bob", Some(hash(HashingAlgorithm::Sha256))),
        ("app", Some(hash(HashingAlgorithm::Sha512))),
    ]);
    let check = async |user, password| identity(&users, &topology, login(user, password)).await;
    assert_eq!(
        check("app", "first").await.expect("right"),
        Identity::Node("app".into())
    );
    assert!(matches!(
        check("guest", "guest").await,
        Err(LoginError::Credentials)
    ));
    assert!(
        check("app", "secret").await.is_err(),
        "the name is the node's own user's"
    );
    std::fs::write(&password_file, "\n").expect("written");
    assert!(
        check("app", "").await.is_err(),
        "an empty file lets nobody in"
    );
    std::fs::write(&password_file, "second\n").expect("written");
    assert!(check("app", "first").await.is_err());
    assert!(check("app", "second").await.is_ok());
    std::fs::remove_file(&password_file).expect("removed");
    assert!(matches!(
        check("app", "").await,
        Err(LoginError::Secret { .. })
    ));
    let other = check("app", "secret").await;
    assert!(
        matches!(other, Err(LoginError::Secret { .. })),
        "the name is the node's own user's still: {other:?}"
    );
    assert_eq!(users.node_user_name(&topology).as_deref(), Some("app"));
    assert_eq!(
        check("bob", "secret").await.expect("others go on"),
        Identity::User("bob".into())
    );
}

#[tokio::test]
async fn next_and_previous_password_of_the_configured_user_are_valid() {
    let directory = tempfile::tempdir().expect("a directory for the secrets");
    let write = |name: &str, text: &str| {
        std::fs::write(directory.path().join(name), text).expect("written")
    };
    write("username", "app");
    write("password", "now");
    let users = new_passwords(&with_default_user(files(
        &directory.path().join("username"),
    )));
    let topology = topology([]);
    let check = async |password| {
        identity(&users, &topology, login("app", password))
            .await
            .is_ok()
    };
    assert!(
        check("now").await && !check("next").await && !check("before").await && !check("").await
    );
    write("next-password", "next\n");
    write("previous-password", "before\n");
    assert!(
        check("now").await && check("next").await && check("before").await && !check("other").await
    );
    let seconds = wall_clock_ms() / 1_000;
    for (until, is_in) in [(seconds + 60, true), (seconds, false)] {
        write("previous-password-until", &format!("{until}\n"));
        assert_eq!(check("before").await, is_in, "{until}");
    }
    write("previous-password-until", "tomorrow");
    assert!(
        !check("before").await && check("now").await,
        "what cannot be read has passed"
    );
}

#[tokio::test]
async fn previous_password_is_valid_until_its_end() {
    let users = new_passwords(&Config::default());
    let mut topology = topology([]);
    let [old, new] = ["old", "new"].map(|password| hashing::hash(password.as_bytes()));
    let now = wall_clock_ms();
    for (until_ms, is_in) in [(now + 60_000, true), (now, false), (now + 60_000, true)] {
        let previous = Some(PreviousPassword {
            hash: old.clone(),
            until_ms,
        });
        put_with(&mut topology, "bob", Some(new.clone()), previous);
        for _ in 0..2 {
            assert_eq!(
                identity(&users, &topology, login("bob", "old"))
                    .await
                    .is_ok(),
                is_in,
                "{until_ms}"
            );
            assert!(
                identity(&users, &topology, login("bob", "new"))
                    .await
                    .is_ok()
            );
        }
    }
}

#[tokio::test]
async fn weak_hash_is_replaced() {
    let users = new_passwords(&Config::default());
    for algorithm in HashingAlgorithm::ALL {
        let mut topology = topology([("bob", Some(hash(algorithm)))]);
        let found = users
            .check(
                &topology,
                &login("bob", "secret"),
                FAR,
                &Arc::new(LoginThrottle::new()),
            )
            .await
            .expect("right");
        assert_eq!(
            found.identity,
            Identity::User("bob".into()),
            "{algorithm:?}"
        );
        let Some(RehashedPassword { old, new }) = found.rehashed else {
            assert_eq!(algorithm, HashingAlgorithm::Argon2id);
            continue;
        };
        assert_eq!(
            (old, new.algorithm),
            (hash(algorithm), HashingAlgorithm::Argon2id)
        );
        put(&mut topology, "bob", Some(new));
        let again = users
            .check(
                &topology,
                &login("bob", "secret"),
                FAR,
                &Arc::new(LoginThrottle::new()),
            )
            .await
            .expect("the new one is of it too");
        assert!(again.rehashed.is_none());
    }
}

#[tokio::test]
async fn known_user_does_not_wait_for_guesses_from_other_addresses() {
    let users = new_passwords(&Config::default());
    let guess = |number| {
        let source = Ipv4Addr::new(192, 0, 2, number).into();
        Box::pin(users.acquire_hash(Priority::Unknown, source))
    };
    let first = guess(1).await;
    let _second = guess(2).await;
    let mut waiting: Vec<_> = (3..100).map(guess).collect();
    for guess in &mut waiting {
        assert!(guess.now_or_never().is_none());
    }
    let mut known = Box::pin(users.acquire_hash(Priority::Known, FAR));
    assert!((&mut known).now_or_never().is_none());
    drop(first);
    assert!(
        waiting
            .iter_mut()
            .all(|guess| guess.now_or_never().is_none())
    );
    assert!(known.now_or_never().is_some());
}

#[tokio::test]
async fn returning_client_costs_no_hash() {
    let users = new_passwords(&Config::default());
    let mut topology = topology([("bob", Some(hash(HashingAlgorithm::Argon2id)))]);
    assert!(
        identity(&users, &topology, login("bob", "secret"))
            .await
            .is_ok()
    );
    let all = [users.acquire_permit().await, users.acquire_permit().await];
    for _ in 0..100 {
        assert!(
            identity(&users, &topology, login("bob", "secret"))
                .await
                .is_ok(),
            "no hash can be computed now"
        );
    }
    drop(all);
    for (user, password) in [("bob", "secre"), ("bobs", "ecret"), ("carol", "secret")] {
        assert!(
            identity(&users, &topology, login(user, password))
                .await
                .is_err(),
            "{user}"
        );
    }
    put(
        &mut topology,
        "bob",
        Some(PasswordHash {
            bytes: vec![1; 48].into(),
            ..hash(HashingAlgorithm::Argon2id)
        }),
    );
    assert!(
        identity(&users, &topology, login("bob", "secret"))
            .await
            .is_err(),
        "it is another one"
    );
    put(&mut topology, "bob", None);
    assert!(
        identity(&users, &topology, login("bob", "secret"))
            .await
            .is_err(),
        "it has none"
    );
}

#[tokio::test]
async fn repeated_wrong_password_does_not_delay_others_at_its_address() {
    let users = new_passwords(&Config::default());
    let throttle = Arc::new(LoginThrottle::new());
    let topology = topology([("bob", Some(hash(HashingAlgorithm::Sha512)))]);
    let check = async |password| {
        let login = login("bob", password);
        users.check(&topology, &login, FAR, &throttle).await
    };
    for _ in 0..1_000 {
        let refused = check("old").await;
        assert!(matches!(refused, Err(LoginError::Credentials)));
    }
    let bob = check("secret").await.expect("the password is correct");
    assert_eq!(bob.identity, Identity::User("bob".into()));
}

#[tokio::test]
async fn known_user_can_log_in_while_others_at_its_address_guess_names() {
    let users = new_passwords(&Config::default());
    let throttle = Arc::new(LoginThrottle::new());
    let topology = topology([("bob", Some(hash(HashingAlgorithm::Sha512)))]);
    let bob = login("bob", "secret");
    let first = users.check(&topology, &bob, FAR, &throttle).await;
    assert!(first.is_ok(), "{first:?}");
    let now = Instant::now();
    for number in 0..1_000 {
        throttle.record_failure(&number.to_string(), FAR, now);
    }
    while throttle
        .reserve_turn("carol", FAR, Priority::Unknown, now)
        .is_some()
    {}
    let guess = users
        .check(&topology, &login("dave", "x"), FAR, &throttle)
        .await;
    assert!(matches!(guess, Err(LoginError::TooManyFailures)));
    // Another hash of the same password has to be compared again.
    let topology = self::topology([("bob", Some(hash(HashingAlgorithm::Sha256)))]);
    let again = users.check(&topology, &bob, FAR, &throttle).await;
    assert!(again.is_ok(), "{again:?}");
}

#[tokio::test]
async fn passwords_hashed_at_once_are_limited() {
    let users = new_passwords(&Config::default());
    let permits = (0..=HASHES_AT_ONCE).map(|_| users.acquire_permit().now_or_never());
    let permits: Vec<_> = permits.collect();
    assert_eq!(permits.iter().flatten().count(), HASHES_AT_ONCE);
}

#[test]
fn simultaneous_logins_with_one_password_share_a_hash() {
    let users = new_passwords(&Config::default());
    let topology = topology([("bob", Some(hash(HashingAlgorithm::Sha512)))]);
    with_one_hashing_thread(async {
        let logins = (0..1_000).map(|_| identity(&users, &topology, login("bob", "secret")));
        let results = futures::future::join_all(logins).await;
        assert!(results.iter().all(Result::is_ok));
        let computed = take_computed().await;
        let is_argon2id = |algorithm: &&_| **algorithm == HashingAlgorithm::Argon2id;
        // The first few logins start before any result is cached.
        let count = computed.iter().filter(is_argon2id).count();
        assert!((1..=HASHES_AT_ONCE).contains(&count), "{count} hashes");
    });
}

#[tokio::test]
async fn configured_guest_can_log_in_from_other_hosts() {
    let directory = tempfile::tempdir().expect("a directory for the secrets");
    let name_file = directory.path().join("username");
    let password_file = directory.path().join("password");
    std::fs::write(&password_file, "first").expect("written");
    let topology = topology([("guest", Some(hash(HashingAlgorithm::Sha256)))]);
    for (name, password, is_match) in [("app", "secret", false), ("guest", "first", true)] {
        std::fs::write(&name_file, name).expect("written");
        let files = DefaultUserConfig {
            password_file: password_file.clone(),
            ..files(&name_file)
        };
        let result = identity(
            &new_passwords(&with_default_user(files)),
            &topology,
            login("guest", password),
        )
        .await;
        assert_eq!(result.is_ok(), is_match, "{name}: {result:?}");
        assert!(is_match || matches!(result, Err(LoginError::LoopbackUser(_))));
    }
}

#[tokio::test]
async fn built_in_guest_ends_with_the_first_user() {
    let users = new_passwords(&Config::default());
    let mut topology = topology([("bob", None)]);
    let check = async |topology: &Topology| {
        users
            .check(
                topology,
                &login("guest", "guest"),
                LOCAL,
                &Arc::new(LoginThrottle::new()),
            )
            .await
            .map(|found| found.identity)
    };
    assert!(matches!(
        check(&topology).await,
        Err(LoginError::Credentials)
    ));
    let delete = AdministrationChange::DeleteUser { name: "bob".into() };
    topology.apply(&Change::Administration(delete));
    assert!(matches!(
        check(&topology).await,
        Err(LoginError::Credentials)
    ));
    assert!(check(&self::topology([])).await.is_ok());
}

#[tokio::test]
async fn guest_of_the_topology_replaces_the_built_in_one() {
    let users = new_passwords(&Config::default());
    let topology = topology([("guest", Some(hash(HashingAlgorithm::Sha256)))]);
    let check = async |password, peer| {
        users
            .check(
                &topology,
                &login("guest", password),
                peer,
                &Arc::new(LoginThrottle::new()),
            )
            .await
    };
    assert!(matches!(
        check("guest", LOCAL).await,
        Err(LoginError::Credentials)
    ));
    assert_eq!(
        check("secret", LOCAL).await.expect("right").identity,
        Identity::User("guest".into())
    );
    assert!(matches!(
        check("secret", FAR).await,
        Err(LoginError::LoopbackUser(_))
    ));
}

#[tokio::test(start_paused = true)]
async fn failed_logins_are_delayed_but_returning_clients_are_not() {
    let users = new_passwords(&Config::default());
    let topology = topology([("bob", Some(hash(HashingAlgorithm::Argon2id)))]);
    let throttle = Arc::new(LoginThrottle::new());
    let check = async |password: &str| {
        let login = login("bob", password);
        users.check(&topology, &login, FAR, &throttle).await
    };
    assert!(check("secret").await.is_ok());
    let begin = Instant::now();
    let passwords: Vec<_> = (0..500).map(|number| format!("guess{number}")).collect();
    let guesses = passwords.iter().map(|password| check(password));
    let refused = futures::future::join_all(guesses).await;
    let compared = refused
        .iter()
        .filter(|result| matches!(result, Err(LoginError::Credentials)))
        .count();
    let unasked = refused
        .iter()
        .filter(|result| matches!(result, Err(LoginError::TooManyFailures)))
        .count();
    assert_eq!(compared + unasked, 500);
    assert!((8..=20).contains(&compared), "{compared} were compared");
    assert!(
        begin.elapsed() <= Duration::from_secs(6),
        "nobody waits longer: {:?}",
        begin.elapsed()
    );
    assert!(check("secret").await.is_ok(), "it is known");
}

/// A client that disconnects drops the future of its login. The hash it started continues.
#[tokio::test(start_paused = true)]
async fn abandoned_login_keeps_its_permit_and_counts_as_a_failure() {
    let users = new_passwords(&Config::default());
    let topology = topology([]);
    let throttle = Arc::new(LoginThrottle::new());
    let all_permits = async || drop([users.acquire_permit().await, users.acquire_permit().await]);
    for number in 0..FAILURES_PER_MINUTE {
        let wrong = login("bob", &format!("wrong{number}"));
        let mut check = Box::pin(users.check(&topology, &wrong, FAR, &throttle));
        assert!(
            futures::poll!(&mut check).is_pending(),
            "the password is being hashed"
        );
        drop(check);
        all_permits().await;
    }
    let now = Instant::now();
    assert!(
        throttle
            .reserve_turn("bob", FAR, Priority::Unknown, now)
            .is_none_or(|turn| turn > now),
        "the next login has to wait"
    );
}
