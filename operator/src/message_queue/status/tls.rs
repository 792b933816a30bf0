//! Condition TLSReady, and problems with certificates.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::{Problem, Reason, StatusInput, TLS_READY};
use crate::message_queue::tls::cert_manager::{Issuance, NotReady};
use crate::message_queue::validate::PlannedTls;

/// Time that cert-manager has to issue a certificate.
const ISSUANCE_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);

/// The condition. It keeps its value while TLS settings are unknown.
pub(super) fn condition(input: &StatusInput<'_>) -> Condition {
    let unknown = if input.tls.is_none() {
        input.problem.clone()
    } else {
        None
    };
    let problem = overdue(input)
        .or(unknown)
        .or_else(|| not_issued(input.issuance?));
    if let Some(problem) = problem {
        return input.condition(TLS_READY, false, problem.reason, &problem.message);
    }
    match input.tls {
        Some(PlannedTls::Managed(certificates)) => {
            let message = format!(
                "the certificate is valid until {}",
                timestamp(certificates.leaf_not_after)
            );
            input.condition(TLS_READY, true, Reason::Managed, &message)
        }
        Some(PlannedTls::Secret { name, .. }) => match input.issuance {
            Some(issuance) => input.condition(
                TLS_READY,
                true,
                Reason::CertManager,
                &issued(issuance, name),
            ),
            None => {
                let message = format!("the certificate is in Secret {name}");
                input.condition(TLS_READY, true, Reason::Secret, &message)
            }
        },
        Some(PlannedTls::Disabled) => {
            let message = "spec.tls.mode is Disabled: passwords and messages are not encrypted";
            input.condition(TLS_READY, false, Reason::Disabled, message)
        }
        None => match input.previous_condition(TLS_READY) {
            Some(previous) => previous.clone(),
            None => {
                let message = "the state of the certificates is not known yet";
                input.condition(TLS_READY, false, Reason::Unknown, message)
            }
        },
    }
}

/// A certificate that will expire because its renewal failed.
pub(super) fn overdue(input: &StatusInput<'_>) -> Option<Problem> {
    let (expiry, cause) = match input.overdue {
        Some(expiry) => (timestamp(expiry), "the operator failed to renew it"),
        None => {
            let expiry = missed_renewal(input.issuance?, input.now)?;
            (expiry, "cert-manager has not renewed it")
        }
    };
    Some(Problem {
        reason: Reason::RenewalOverdue,
        message: format!(
            "the certificate expires at {expiry}, and {cause}. Clients will refuse to connect once it has expired"
        ),
    })
}

/// Returns the expiry if a quarter of the renewal window has passed without a renewal. The Ready condition won't tell us: it
/// stays true until expiry, or forever if cert-manager is down.
fn missed_renewal(issuance: &Issuance, now: Timestamp) -> Option<Timestamp> {
    if !issuance.is_issued || issuance.not_ready.is_some() {
        return None;
    }
    let Time(renewal) = issuance.renewal_time.as_ref()?;
    let Time(expiry) = issuance.not_after.as_ref()?;
    let renewal_window = expiry.duration_since(*renewal);
    if now.duration_since(*renewal) < renewal_window / 4 {
        return None;
    }
    Some(*expiry)
}

/// The certificate that the broker needs to start, while cert-manager has not issued it.
pub(super) fn missing_certificate(input: &StatusInput<'_>) -> Option<Problem> {
    let issuance = input.issuance.filter(|issuance| !issuance.is_issued)?;
    not_issued(issuance)
}

/// Reports a certificate that still isn't ready after [`ISSUANCE_TIMEOUT`].
pub(super) fn problem(input: &StatusInput<'_>) -> Option<Problem> {
    let issuance = input.issuance?;
    let NotReady { since, .. } = issuance.not_ready.as_ref()?;
    let is_timeout = since
        .as_ref()
        .is_none_or(|Time(since)| input.now.duration_since(*since) >= ISSUANCE_TIMEOUT);
    if !is_timeout {
        return None;
    }
    not_issued(issuance)
}

/// Reason why the certificate is not ready.
fn not_issued(issuance: &Issuance) -> Option<Problem> {
    let cause = issuance
        .not_ready
        .as_ref()
        .map(|not_ready| &not_ready.message);
    let (reason, message) = match (issuance.is_issued, cause) {
        (true, None) => return None,
        (true, Some(cause)) => (Reason::CertificateNotReady, cause.clone()),
        (false, None) => (
            Reason::CertificatePending,
            "the certificate was requested from cert-manager".to_owned(),
        ),
        (false, Some(cause)) => (
            Reason::CertificatePending,
            format!("the certificate has not been issued yet: {cause}"),
        ),
    };
    Some(Problem { reason, message })
}

fn issued(issuance: &Issuance, secret: &str) -> String {
    let expiry = issuance
        .not_after
        .as_ref()
        .map(|Time(expiry)| format!(" is valid until {expiry}"));
    format!(
        "the certificate in Secret {secret}{}; cert-manager renews it",
        expiry.unwrap_or_default()
    )
}

fn timestamp(seconds: i64) -> Timestamp {
    Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX)
}
