//! Exit codes used by RabbitMQ's tools, which follow `sysexits.h`.

/// Wrong arguments.
pub(super) const USAGE: u8 = 64;

/// A missing or wrong password, or an unknown queue.
pub(super) const DATA: u8 = 65;

/// The user does not exist.
pub(super) const NO_USER: u8 = 67;

/// The node is down or rejected the command, or a check failed.
pub(super) const UNAVAILABLE: u8 = 69;

/// The user already exists, or Warren doesn't support the command.
pub(super) const SOFTWARE: u8 = 70;

/// The request timed out.
pub(super) const TEMPORARY: u8 = 75;

/// The user may not use the node.
pub(super) const NO_PERMISSION: u8 = 77;

/// Translates a `warren` exit code to RabbitMQ's.
pub(super) fn of_command(code: u8) -> u8 {
    match code {
        0 => 0,
        2 => USAGE,
        5 => NO_PERMISSION,
        7 => TEMPORARY,
        code if code >= USAGE => code,
        _ => UNAVAILABLE,
    }
}
