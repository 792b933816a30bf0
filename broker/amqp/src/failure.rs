//! Why a job failed, as a worker reports it with [`job::Fail`].

use core::fmt;

use crate::job;

/// The cause of a failed attempt. It displays as text for people, such as `exit code 3`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The command exited with this code.
    ExitCode(u16),
    /// The command was killed by this signal.
    Signal(u16),
    /// The HTTP handler responded with this status.
    HttpStatus(u16),
    /// The job exceeded the worker's timeout.
    Timeout,
    /// The HTTP handler closed the connection without responding.
    Crash,
}

impl Failure {
    /// The header of a dead letter that holds the cause as text.
    pub const HEADER: &str = "x-last-failure";

    /// Returns the cause that `method` reports, or `None` if only a newer version knows it.
    pub fn of(method: &job::Fail) -> Option<Self> {
        Self::from_parts(method.cause, method.code)
    }

    /// The inverse of [`Self::parts`]. Returns `None` for an unknown cause.
    pub fn from_parts(cause: u8, code: u16) -> Option<Self> {
        match cause {
            1 => Some(Self::ExitCode(code)),
            2 => Some(Self::Signal(code)),
            3 => Some(Self::HttpStatus(code)),
            4 => Some(Self::Timeout),
            5 => Some(Self::Crash),
            _ => None,
        }
    }

    /// Returns the `cause` and `code` fields of [`job::Fail`].
    pub fn parts(self) -> (u8, u16) {
        match self {
            Self::ExitCode(code) => (1, code),
            Self::Signal(signal) => (2, signal),
            Self::HttpStatus(status) => (3, status),
            Self::Timeout => (4, 0),
            Self::Crash => (5, 0),
        }
    }

    /// Returns the method that rejects a delivery with this cause.
    pub fn method(self, delivery_tag: u64, requeue: bool) -> job::Fail {
        let (cause, code) = self.parts();
        job::Fail {
            delivery_tag,
            requeue,
            cause,
            code,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ExitCode(code) => write!(f, "exit code {code}"),
            Self::Signal(signal) => write!(f, "killed by signal {signal}"),
            Self::HttpStatus(status) => write!(f, "HTTP {status}"),
            Self::Timeout => f.write_str("timed out"),
            Self::Crash => f.write_str("no HTTP response"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_cause_survives_its_method() {
        for failure in [
            Failure::ExitCode(3),
            Failure::Signal(9),
            Failure::HttpStatus(500),
            Failure::Timeout,
            Failure::Crash,
        ] {
            assert_eq!(Failure::of(&failure.method(1, true)), Some(failure));
        }
    }
}
