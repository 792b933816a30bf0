//! The exit codes of RabbitMQ's programs, which are those of `sysexits.h`.

/// Wrong arguments.
pub(super) const USAGE: u8 = 64;

/// A missing or wrong password, or an unknown queue.
pub(super) const DATA: u8 = 65;

/// The user does not exist.
pub(super) const NO_USER: u8 = 67;

/// The node does not run or refuses the command, or a check failed.
pub(super) const UNAVAILABLE: u8 = 69;

/// The user exists already, or Warren does not have the command.
pub(super) const SOFTWARE: u8 = 70;

/// No answer in time.
pub(super) const TEMPORARY: u8 = 75;

/// The user may not use the node.
pub(super) const NO_PERMISSION: u8 = 77;

/// Returns the exit code for an exit code of `warren`.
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
