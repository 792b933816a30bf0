//! The trust bundle for certificates that the user or cert-manager provides.

use std::time::Duration;

use super::rotation::seconds;
use super::x509::blocks;

/// Limit for former CA certificates in a trust bundle.
const FORMER_MAX: usize = 8;

/// The CA certificates that clients must trust. Replaced CAs stay for one overlap, because brokers serve the old certificate
/// until they reload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustBundle {
    /// CA certificates in PEM, the current ones first.
    pub(crate) certificates: String,
    /// Expiry of each former CA certificate in the bundle, in their order. As Unix time.
    pub(crate) former_until: Vec<i64>,
}

impl TrustBundle {
    /// Returns the bundle updated for the CA certificates in `current`, without expired former ones.
    pub fn renewed(&self, current: &str, overlap: Duration, now: i64) -> Self {
        let end = now.saturating_add(seconds(overlap));
        let known = blocks(&self.certificates);
        let current_before = known.len().saturating_sub(self.former_until.len());
        // Shortening the overlap also applies to CAs that were already replaced.
        let until = std::iter::repeat_n(end, current_before)
            .chain(self.former_until.iter().map(|until| *until.min(&end)));
        let current_blocks = blocks(current);
        let (former, former_until): (Vec<_>, Vec<_>) = known
            .into_iter()
            .zip(until)
            .filter(|(block, until)| *until > now && !current_blocks.contains(block))
            .take(FORMER_MAX)
            .unzip();
        let certificates = if former.is_empty() {
            current.to_owned()
        } else {
            format!("{}\n{}", current.trim_end(), former.concat())
        };
        Self {
            certificates,
            former_until,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    fn pem(of: &str) -> String {
        format!("-----BEGIN CERTIFICATE-----\n{of}\n-----END CERTIFICATE-----\n")
    }

    #[test]
    fn removed_cas_stay_trusted_for_the_overlap() {
        let [a, b, c] = ["a", "b", "c"].map(pem);
        let first = TrustBundle::default().renewed(&a, HOUR, 0);
        assert_eq!(
            first,
            TrustBundle {
                certificates: a.clone(),
                former_until: Vec::new()
            }
        );
        let second = first.renewed(&b, HOUR, 10);
        assert_eq!(
            second,
            TrustBundle {
                certificates: format!("{b}{a}"),
                former_until: vec![3_610]
            }
        );
        assert_eq!(second.renewed(&b, HOUR, 20), second);
        let third = second.renewed(&c, HOUR, 30);
        assert_eq!(
            third,
            TrustBundle {
                certificates: format!("{c}{b}{a}"),
                former_until: vec![3_630, 3_610]
            }
        );
        assert_eq!(
            third.renewed(&c, HOUR, 3_610).certificates,
            format!("{c}{b}")
        );
        assert_eq!(
            third.renewed(&c, HOUR, 3_630),
            TrustBundle {
                certificates: c.clone(),
                former_until: Vec::new()
            }
        );
        assert_eq!(
            third.renewed(&c, Duration::ZERO, 40).certificates,
            c,
            "a shorter overlap counts at once"
        );
        assert_eq!(
            second.renewed(&a, HOUR, 20).certificates,
            format!("{a}{b}"),
            "a certificate that returns is treated like any other"
        );
    }

    #[test]
    fn current_certificates_are_unchanged_and_former_ones_are_limited() {
        assert_eq!(
            TrustBundle::default()
                .renewed("no PEM", HOUR, 0)
                .certificates,
            "no PEM"
        );
        let mut bundle = TrustBundle::default();
        for now in 0..100 {
            bundle = bundle.renewed(&pem(&now.to_string()), HOUR, now);
        }
        assert_eq!(blocks(&bundle.certificates).len(), 1 + FORMER_MAX);
    }
}
