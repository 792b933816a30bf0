//! Simulation of certificate renewals over years, and of clients that verify them.

use proptest::prelude::*;

use super::*;

const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;

/// Time until brokers use a new certificate, and until mounted volumes contain a new `ca.crt`.
const ARRIVAL: i64 = 2 * MINUTE;

fn names() -> Vec<String> {
    ["orders.shop.svc", "orders", "*.orders-nodes.shop.svc"]
        .map(str::to_owned)
        .into()
}

const fn lifetimes(certificate: i64, ca: i64, overlap: i64) -> Lifetimes {
    const fn duration(seconds: i64) -> Duration {
        Duration::from_secs(seconds.unsigned_abs())
    }
    Lifetimes {
        certificate: duration(certificate),
        ca: duration(ca),
        overlap: duration(overlap),
    }
}

const LIFETIMES: Lifetimes = lifetimes(90 * DAY, 900 * DAY, 5 * DAY);

fn at<'a>(names: &'a [String], now: i64, rotate: Option<&'a str>) -> CertificateRequest<'a> {
    CertificateRequest {
        names,
        is_for_clients: false,
        lifetimes: LIFETIMES,
        rotate,
        now,
    }
}

fn stored(certificates: &Certificates) -> StoredCertificates {
    let Certificates { ca, leaf, .. } = certificates.clone();
    StoredCertificates {
        trust_bundle: ca.certificate.clone(),
        ca,
        leaf,
    }
}

/// Returns whether a client with the CAs in `bundle` accepts the certificate at `now`.
fn is_trusted(leaf: &str, bundle: &str, now: i64) -> bool {
    use rustls::client::danger::ServerCertVerifier;
    use rustls::pki_types::pem::PemObject;
    use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(
        CertificateDer::pem_slice_iter(bundle.as_bytes()).filter_map(Result::ok),
    );
    let provider = std::sync::Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier =
        rustls::client::WebPkiServerVerifier::builder_with_provider(roots.into(), provider)
            .build()
            .unwrap();
    let leaf = CertificateDer::from_pem_slice(leaf.as_bytes()).unwrap();
    let name = ServerName::try_from("orders-0.orders-nodes.shop.svc").unwrap();
    let now = UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(now).unwrap()));
    verifier
        .verify_server_cert(&leaf, &[], &name, &[], now)
        .is_ok()
}

fn authorities_in(bundle: &str) -> usize {
    bundle.matches("BEGIN CERTIFICATE").count()
}

#[test]
fn valid_certificates_are_kept_and_verified_by_the_bundle() {
    let names = names();
    let made = renew(
        &StoredCertificates::default(),
        &at(&names, 1_000 * DAY, None),
    )
    .unwrap();
    assert!(is_trusted(
        &made.leaf.certificate,
        &made.ca.certificate,
        1_000 * DAY
    ));
    assert_eq!(made.leaf_not_after, 1_090 * DAY);
    let kept = renew(&stored(&made), &at(&names, 1_059 * DAY, None)).unwrap();
    assert_eq!((&kept.leaf, &kept.ca), (&made.leaf, &made.ca));
    assert_eq!(kept.due_in, Duration::from_secs(DAY.unsigned_abs()));
}

#[test]
fn a_certificate_is_renewed_after_two_thirds_of_its_lifetime() {
    let names = names();
    let made = renew(&StoredCertificates::default(), &at(&names, 0, None)).unwrap();
    let renewed = renew(&stored(&made), &at(&names, 60 * DAY, None)).unwrap();
    assert_ne!(renewed.leaf, made.leaf);
    assert_eq!((renewed.ca, renewed.overdue), (made.ca.clone(), None));
    let late = renew(&stored(&made), &at(&names, 68 * DAY, None)).unwrap();
    assert_eq!(late.overdue, Some(90 * DAY));
}

#[test]
fn a_certificate_with_other_names_another_ca_or_corruption_is_replaced() {
    let names = names();
    let made = renew(&StoredCertificates::default(), &at(&names, 0, None)).unwrap();
    let other = renew(&StoredCertificates::default(), &at(&names, 0, None)).unwrap();
    let more = [names.clone(), vec!["orders.example.com".to_owned()]].concat();
    assert_ne!(
        renew(&stored(&made), &at(&more, DAY, None)).unwrap().leaf,
        made.leaf
    );
    let pair = |certificate: &str, key: &str| PemPair {
        certificate: certificate.into(),
        key: key.into(),
    };
    for leaf in [
        other.leaf.clone(),
        pair("", &made.leaf.key),
        pair(&made.leaf.certificate, ""),
        pair(&made.leaf.certificate, &other.leaf.key),
    ] {
        let renewed = renew(
            &StoredCertificates {
                leaf: leaf.clone(),
                ..stored(&made)
            },
            &at(&names, DAY, None),
        )
        .unwrap();
        assert_ne!(renewed.leaf, leaf);
        assert!(is_trusted(
            &renewed.leaf.certificate,
            &made.ca.certificate,
            DAY
        ));
    }
}

#[test]
fn no_certificate_outlives_its_authority() {
    let names = names();
    let lifetimes = lifetimes(90 * DAY, 90 * DAY, DAY);
    let made = renew(
        &StoredCertificates::default(),
        &CertificateRequest {
            lifetimes,
            ..at(&names, 0, None)
        },
    )
    .unwrap();
    let renewed = renew(
        &stored(&made),
        &CertificateRequest {
            lifetimes,
            ..at(&names, 60 * DAY, None)
        },
    )
    .unwrap();
    assert_ne!(renewed.leaf, made.leaf);
    assert_eq!(renewed.leaf_not_after, 90 * DAY);
}

#[test]
fn a_certificate_from_the_future_is_replaced_after_a_clock_correction() {
    let names = names();
    let made = renew(&StoredCertificates::default(), &at(&names, 0, None)).unwrap();
    let ahead = renew(&stored(&made), &at(&names, 700 * DAY, None)).unwrap();
    assert_eq!(authorities_in(&ahead.ca.certificate), 2);
    let right = renew(&stored(&ahead), &at(&names, DAY, None)).unwrap();
    assert!(is_trusted(
        &right.leaf.certificate,
        &made.ca.certificate,
        DAY
    ));
    let settled = renew(&stored(&right), &at(&names, 2 * DAY, None)).unwrap();
    assert_eq!(settled.ca, made.ca, "the CA from the future is forgotten");
}

#[test]
fn a_lost_ca_is_replaced_without_failed_connections() {
    let names = names();
    let made = renew(&StoredCertificates::default(), &at(&names, 0, None)).unwrap();
    let other = renew(&StoredCertificates::default(), &at(&names, 0, None)).unwrap();
    let foreign_key = PemPair {
        key: other.ca.key,
        ..made.ca.clone()
    };
    for ca in [
        PemPair::default(),
        PemPair {
            key: String::new(),
            ..made.ca.clone()
        },
        foreign_key,
    ] {
        let lost = StoredCertificates {
            ca,
            ..stored(&made)
        };
        let repaired = renew(&lost, &at(&names, DAY, None)).unwrap();
        assert_eq!(
            repaired.leaf, made.leaf,
            "it is good, and whom clients trust knows nobody else"
        );
        assert_eq!(authorities_in(&repaired.ca.certificate), 2);
        assert_eq!(
            renew(&stored(&repaired), &at(&names, DAY, None))
                .unwrap()
                .ca,
            repaired.ca
        );
        let replaced = renew(&stored(&repaired), &at(&names, 6 * DAY, None)).unwrap();
        assert!(is_trusted(
            &replaced.leaf.certificate,
            &repaired.ca.certificate,
            6 * DAY
        ));
        assert!(!is_trusted(
            &replaced.leaf.certificate,
            &made.ca.certificate,
            6 * DAY
        ));
    }
}

#[test]
fn each_value_of_the_annotation_replaces_the_ca_once() {
    let names = names();
    let mut now = renew(&StoredCertificates::default(), &at(&names, 0, None)).unwrap();
    let mut all = std::collections::BTreeSet::new();
    for day in 1..60 {
        let value = [None, Some(""), Some("two"), Some("two")][usize::try_from(day / 15).unwrap()];
        now = renew(&stored(&now), &at(&names, day * DAY, value)).unwrap();
        all.extend(
            now.ca
                .certificate
                .split_inclusive("-----END CERTIFICATE-----\n")
                .map(str::to_owned),
        );
    }
    assert_eq!((all.len(), authorities_in(&now.ca.certificate)), (3, 1));
}

/// A MessageQueue with its broker, the operator, and clients that have read `ca.crt`.
struct World {
    now: i64,
    lifetimes: Lifetimes,
    /// Previous lifetimes, and the latest expiry of a CA with them.
    lifetimes_before: Vec<(Lifetimes, i64)>,
    rotate: Option<String>,
    stored: StoredCertificates,
    due_in: i64,
    /// Stored CAs and broker certificates, with the time of each change.
    bundles: Vec<(i64, String)>,
    leaves: Vec<(i64, PemPair)>,
    /// Time until which some clients must read `ca.crt` again, because all their CAs were lost.
    excused: i64,
}

impl World {
    fn new(lifetimes: Lifetimes) -> Self {
        let mut world = Self {
            now: 20_000 * DAY,
            lifetimes,
            lifetimes_before: Vec::new(),
            rotate: None,
            stored: StoredCertificates::default(),
            due_in: 0,
            bundles: Vec::new(),
            leaves: Vec::new(),
            excused: 0,
        };
        world.look();
        world
    }

    /// Reconciles once, and stores new certificates.
    fn look(&mut self) {
        let names = names();
        let request = CertificateRequest {
            names: &names,
            is_for_clients: false,
            lifetimes: self.lifetimes,
            rotate: self.rotate.as_deref(),
            now: self.now,
        };
        let certificates = renew(&self.stored, &request).unwrap();
        self.due_in = i64::try_from(certificates.due_in.as_secs()).unwrap();
        self.stored = stored(&certificates);
        if self
            .bundles
            .last()
            .is_none_or(|(_, bundle)| *bundle != certificates.ca.certificate)
        {
            self.bundles.push((self.now, certificates.ca.certificate));
        }
        if self
            .leaves
            .last()
            .is_none_or(|(_, leaf)| *leaf != certificates.leaf)
        {
            self.leaves.push((self.now, certificates.leaf));
        }
        assert!(
            authorities_in(&self.stored.ca.certificate) <= 5,
            "they do not pile up"
        );
    }

    /// Reconciles when a renewal is due, and connects all clients in each step.
    fn run(&mut self, seconds: i64) {
        let end = self.now + seconds;
        while self.now + self.due_in < end {
            self.now += self.due_in;
            self.check();
            self.look();
            self.check();
        }
        self.due_in -= end - self.now;
        self.now = end;
    }

    /// Stops the operator for some time, and reconciles at its return.
    fn be_away(&mut self, seconds: i64) {
        self.now += seconds;
        self.check();
        self.look();
        self.check();
    }

    /// Shortest time that `of` returns for the lifetimes of a CA that exists at `moment`.
    fn least(&self, moment: i64, of: impl Fn(Lifetimes) -> Duration) -> i64 {
        let before = self
            .lifetimes_before
            .iter()
            .filter(|(_, end)| *end > moment)
            .map(|(lifetimes, _)| *lifetimes);
        i64::try_from(
            before
                .chain([self.lifetimes])
                .map(of)
                .min()
                .unwrap()
                .as_secs(),
        )
        .unwrap()
    }

    /// Checks that clients with a `ca.crt` younger than the overlap accept all brokers.
    fn check(&self) {
        if self.now < self.excused {
            return;
        }
        let mut read = self.now;
        for (made, bundle) in self.bundles.iter().rev() {
            if self.now - read >= self.least(read, |lifetimes| lifetimes.overlap) {
                return;
            }
            for (_, leaf) in since(&self.leaves, self.now - ARRIVAL) {
                let ago = self.now - read;
                assert!(
                    is_trusted(&leaf.certificate, bundle, self.now),
                    "who read it {ago} s ago, {:?}",
                    self.lifetimes
                );
            }
            read = *made;
        }
    }

    /// Longest time that the operator can be stopped repeatedly.
    fn longest_absence(&self) -> i64 {
        let of_ca = self.least(self.now, |lifetimes| lifetimes.ca) / 24;
        (of_ca.min(self.least(self.now, |lifetimes| lifetimes.certificate) / 6) - 2 * ARRIVAL)
            .max(0)
    }

    /// Notes a loss after which brokers need a certificate by a CA that not all clients know yet.
    /// The old certificate expires too early, and no known CA can sign.
    fn excuse(&mut self) {
        let late = self.longest_absence() + 3 * ARRIVAL;
        let overlap = i64::try_from(self.lifetimes.overlap.as_secs()).unwrap();
        let known = self.now + overlap + late;
        let ends = x509::read(&self.stored)
            .into_iter()
            .filter_map(|signer| Some(signer.leaf?.validity.not_after));
        let end = ends.max().unwrap_or(self.now);
        let signs_in_time = |ca: &Ca| {
            let made = ca.validity.not_before + rotation::BACKDATED_SECONDS;
            let is_known = ca.leaf.is_some() || made + overlap + late <= end;
            ca.has_key && is_known && ca.validity.not_after > known
        };
        let (_, shown) = self.leaves.last().unwrap();
        let left = x509::read(&StoredCertificates {
            leaf: shown.clone(),
            ..self.stored.clone()
        });
        if end <= known && !left.iter().any(signs_in_time) {
            self.excused = known;
        }
    }
}

/// Entries that were valid at any time since `moment`.
fn since<T>(all: &[(i64, T)], moment: i64) -> &[(i64, T)] {
    &all[all
        .iter()
        .rposition(|(from, _)| *from <= moment)
        .unwrap_or(0)..]
}

/// An event, followed by some time of normal operation.
#[derive(Clone, Copy, Debug)]
enum Event {
    /// The operator stops, for this share of the longest time that certificates allow.
    Away(f64),
    Annotated(u8),
    Lifetimes(Lifetimes),
    AuthoritySecretDeleted,
    AuthorityKeysLost,
    NewestKeyLost,
    NewestAuthorityCorrupt,
    CertificateSecretDeleted,
    CertificateCorrupt,
}

impl World {
    fn happens(&mut self, event: Event) {
        let StoredCertificates {
            ca,
            leaf,
            trust_bundle,
        } = &mut self.stored;
        match event {
            Event::Away(share) => {
                return self.be_away((self.longest_absence() as f64 * share) as i64);
            }
            Event::Annotated(value) => self.rotate = Some(value.to_string()),
            Event::Lifetimes(lifetimes) => {
                let before = std::mem::replace(&mut self.lifetimes, lifetimes);
                self.lifetimes_before.push((
                    before,
                    self.now + i64::try_from(before.ca.as_secs()).unwrap(),
                ));
            }
            Event::AuthoritySecretDeleted => *ca = PemPair::default(),
            Event::AuthorityKeysLost => ca.key.clear(),
            Event::NewestKeyLost => ca.key = ca.key.replacen("PRIVATE", "PUBLIC", 1),
            Event::NewestAuthorityCorrupt => ca.certificate = ca.certificate.replacen("MII", "", 1),
            Event::CertificateSecretDeleted => {
                *leaf = PemPair::default();
                *trust_bundle = String::new();
            }
            Event::CertificateCorrupt => leaf.certificate.truncate(300),
        }
        if !matches!(event, Event::Annotated(_) | Event::Lifetimes(_)) {
            self.excuse();
        }
        self.look();
        self.check();
    }
}

/// Valid lifetimes. CAs live up to five times as long as the shortest one. Short certificates of
/// long-lived CAs are left out, because there would be too many.
fn some_lifetimes(shortest: i64) -> impl Strategy<Value = Lifetimes> + Clone {
    let between = |least: i64, most: i64, share: f64| {
        (least as f64 * (most as f64 / least as f64).powf(share)) as i64
    };
    let shares = (0.0..=1.0_f64, 0.0..=1.0_f64, 0.0..=1.0_f64);
    shares.prop_map(move |(ca, certificate, overlap)| {
        let ca = between(shortest, 5 * shortest, ca);
        let certificate = between((shortest / 50).max(10 * MINUTE), ca, certificate);
        lifetimes(certificate, ca, between(5 * MINUTE, ca / 4, overlap))
    })
}

/// Initial lifetimes and a list of events.
fn some_life() -> impl Strategy<Value = (Lifetimes, Vec<(f64, Event)>)> {
    prop::sample::select(vec![HOUR, 5 * HOUR, DAY, 30 * DAY, 365 * DAY]).prop_flat_map(|shortest| {
        let lifetimes = some_lifetimes(shortest);
        (
            lifetimes.clone(),
            prop::collection::vec((0.0..=1.0_f64, some_event(lifetimes)), 0..12),
        )
    })
}

fn some_event(lifetimes: impl Strategy<Value = Lifetimes>) -> impl Strategy<Value = Event> {
    prop_oneof![
        4 => (0.0..=1.0).prop_map(Event::Away),
        2 => any::<u8>().prop_map(Event::Annotated),
        1 => lifetimes.prop_map(Event::Lifetimes),
        2 => prop::sample::select(vec![
            Event::AuthoritySecretDeleted,
            Event::AuthorityKeysLost,
            Event::NewestKeyLost,
            Event::NewestAuthorityCorrupt,
            Event::CertificateSecretDeleted,
            Event::CertificateCorrupt,
        ]),
    ]
}

proptest! {
    // Each run has the same cases, so that a failure comes from a change of the code.
    // PROPTEST_RNG_SEED and PROPTEST_CASES select others.
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn clients_with_a_current_trust_bundle_always_connect(
        (lifetimes, events) in some_life(),
    ) {
        let mut world = World::new(lifetimes);
        for (share, event) in events {
            let overlap = world.lifetimes.overlap.as_secs() as f64;
            world.run((share * 3.0 * overlap) as i64);
            world.happens(event);
        }
        let before = world.stored.ca.certificate.clone();
        let lives = world.lifetimes_before.iter().map(|(lifetimes, _)| lifetimes.ca).chain([world.lifetimes.ca]);
        world.run(2 * i64::try_from(lives.max().unwrap().as_secs()).unwrap());
        let after = blocks_of(&world.stored.ca.certificate);
        prop_assert!(!after.iter().any(|ca| before.contains(ca)), "nobody lives for ever");
        prop_assert!(after.len() <= 3);
    }
}

fn blocks_of(bundle: &str) -> Vec<&str> {
    bundle
        .split_inclusive("-----END CERTIFICATE-----\n")
        .collect()
}

/// With certificates shorter than the overlap, the operator once kept the previous CA for ever and
/// never created the next one.
#[test]
fn cas_are_renewed_with_short_certificate_lifetimes() {
    let mut world = World::new(lifetimes(DAY, 60 * DAY, 7 * DAY));
    world.run(200 * DAY);
    let all: std::collections::BTreeSet<_> = world
        .bundles
        .iter()
        .flat_map(|(_, bundle)| blocks_of(bundle))
        .collect();
    // One rotation every 40 days.
    assert_eq!(all.len(), 5);
    assert_eq!(authorities_in(&world.stored.ca.certificate), 1);
}

/// After a change from short lifetimes to the defaults, the operator once dropped the next CA when
/// the previous one expired.
#[test]
fn a_published_ca_signs_before_the_previous_one_expires() {
    let mut world = World::new(lifetimes(10 * HOUR, DAY, HOUR));
    world.happens(Event::Lifetimes(lifetimes(90 * DAY, 1_095 * DAY, 7 * DAY)));
    world.run(3 * DAY);
    assert_eq!(
        world
            .bundles
            .iter()
            .flat_map(|(_, bundle)| blocks_of(bundle))
            .collect::<std::collections::BTreeSet<_>>()
            .len(),
        2
    );
}

#[test]
fn certificate_without_the_service_names_is_verified_under_its_own() {
    let hosts = ["a.shop.svc", "a-0.a-nodes.shop.svc"].map(String::from);
    for (names, expected) in [
        (&["a.shop.svc", "*.a-nodes.shop.svc"][..], None),
        (&["a.shop.svc"], Some("a.shop.svc")),
        (&["192.0.2.7", "MQ.example.com"], Some("mq.example.com")),
        (&["*.example.com"], Some("warren.example.com")),
    ] {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let chain = rcgen::generate_simple_self_signed(names)
            .unwrap()
            .cert
            .pem();
        assert_eq!(other_server_name(&chain, &hosts).as_deref(), expected);
    }
}
