//! AMQP reply codes, and errors from decoding frame payloads.

pub(crate) type Result<T> = core::result::Result<T, DecodeError>;

/// Reason for closing a channel or connection, or for returning a message (AMQP 0-9-1 §1.7,
/// `reply-code`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u16)]
pub enum ReplyCode {
    /// No error.
    ReplySuccess = 200,
    /// The content exceeds the server's limit.
    ContentTooLarge = 311,
    /// A mandatory message could not be routed to any queue.
    NoRoute = 312,
    /// No consumer was available for an immediate message.
    NoConsumers = 313,
    /// An operator closed the connection.
    ConnectionForced = 320,
    /// The virtual host does not exist or is not accessible.
    InvalidPath = 402,
    /// The client lacks permission.
    AccessRefused = 403,
    /// The named object does not exist.
    NotFound = 404,
    /// Another connection owns the object.
    ResourceLocked = 405,
    /// The object exists with different settings, or the request is invalid in the object's current
    /// state.
    PreconditionFailed = 406,
    /// A frame could not be decoded.
    FrameError = 501,
    /// A field contains an invalid value.
    SyntaxError = 502,
    /// The method is not allowed in the current state.
    CommandInvalid = 503,
    /// The channel number is not allowed in the current state.
    ChannelError = 504,
    /// A valid frame of an unexpected type arrived.
    UnexpectedFrame = 505,
    /// The request exceeds a server limit.
    ResourceError = 506,
    /// The server does not allow this request.
    NotAllowed = 530,
    /// The server does not support this feature.
    NotImplemented = 540,
    /// An error in the server. RabbitMQ also uses this code for field tables that it cannot decode.
    InternalError = 541,
}

/// Scope of an error (AMQP 0-9-1 §1.7).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Severity {
    /// Closes the channel. Other channels of the connection stay open.
    Soft,
    /// Closes the connection.
    Hard,
}

impl ReplyCode {
    /// All codes in ascending order.
    pub const ALL: [Self; 19] = [
        Self::ReplySuccess,
        Self::ContentTooLarge,
        Self::NoRoute,
        Self::NoConsumers,
        Self::ConnectionForced,
        Self::InvalidPath,
        Self::AccessRefused,
        Self::NotFound,
        Self::ResourceLocked,
        Self::PreconditionFailed,
        Self::FrameError,
        Self::SyntaxError,
        Self::CommandInvalid,
        Self::ChannelError,
        Self::UnexpectedFrame,
        Self::ResourceError,
        Self::NotAllowed,
        Self::NotImplemented,
        Self::InternalError,
    ];

    /// Returns the code's number.
    pub const fn code(self) -> u16 {
        #[expect(
            clippy::as_conversions,
            reason = "the discriminants of a repr(u16) enum are the wire's numbers"
        )]
        {
            self as u16
        }
    }

    /// Returns the code with this number, or `None` if AMQP 0-9-1 does not define it.
    pub fn from_code(code: u16) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.code() == code)
    }

    /// Returns the code's name, such as `NOT_FOUND`, which is used as the prefix of reply texts.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ReplySuccess => "REPLY_SUCCESS",
            Self::ContentTooLarge => "CONTENT_TOO_LARGE",
            Self::NoRoute => "NO_ROUTE",
            Self::NoConsumers => "NO_CONSUMERS",
            Self::ConnectionForced => "CONNECTION_FORCED",
            Self::InvalidPath => "INVALID_PATH",
            Self::AccessRefused => "ACCESS_REFUSED",
            Self::NotFound => "NOT_FOUND",
            Self::ResourceLocked => "RESOURCE_LOCKED",
            Self::PreconditionFailed => "PRECONDITION_FAILED",
            Self::FrameError => "FRAME_ERROR",
            Self::SyntaxError => "SYNTAX_ERROR",
            Self::CommandInvalid => "COMMAND_INVALID",
            Self::ChannelError => "CHANNEL_ERROR",
            Self::UnexpectedFrame => "UNEXPECTED_FRAME",
            Self::ResourceError => "RESOURCE_ERROR",
            Self::NotAllowed => "NOT_ALLOWED",
            Self::NotImplemented => "NOT_IMPLEMENTED",
            Self::InternalError => "INTERNAL_ERROR",
        }
    }

    /// Returns the severity defined by the specification, or `None` for 200, which is not an error.
    /// The broker sometimes closes the connection even for a soft code, such as 403 after a failed
    /// login.
    pub const fn severity(self) -> Option<Severity> {
        match self {
            Self::ReplySuccess => None,
            Self::ContentTooLarge
            | Self::NoRoute
            | Self::NoConsumers
            | Self::AccessRefused
            | Self::NotFound
            | Self::ResourceLocked
            | Self::PreconditionFailed => Some(Severity::Soft),
            Self::ConnectionForced
            | Self::InvalidPath
            | Self::FrameError
            | Self::SyntaxError
            | Self::CommandInvalid
            | Self::ChannelError
            | Self::UnexpectedFrame
            | Self::ResourceError
            | Self::NotAllowed
            | Self::NotImplemented
            | Self::InternalError => Some(Severity::Hard),
        }
    }
}

impl core::fmt::Display for ReplyCode {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(self.name())
    }
}

/// Errors from decoding the payload of a method or header frame. The text can be used as a
/// `reply-text`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The payload ended inside a field.
    #[error("cannot decode {what}: {field} is truncated")]
    Truncated {
        /// The method, such as `basic.publish`, or `content header`.
        what: &'static str,
        /// The incomplete field.
        field: &'static str,
    },
    /// The payload has trailing bytes after the last field.
    #[error("cannot decode {what}: {count} bytes after the last field")]
    TrailingBytes {
        /// The method, such as `basic.publish`, or `content header`.
        what: &'static str,
        /// Number of trailing bytes.
        count: usize,
    },
    /// A short string is not UTF-8.
    #[error("cannot decode {what}: {field} is not UTF-8")]
    NotUtf8 {
        /// The method, such as `basic.publish`, or `content header`.
        what: &'static str,
        /// Name of the string field.
        field: &'static str,
    },
    /// A field table is malformed or exceeds its limits.
    #[error("{0}")]
    Table(#[from] TableError),
    /// Neither AMQP 0-9-1 nor RabbitMQ's extensions define this method.
    #[error("unknown method {method_id} of class {class_id}")]
    UnknownMethod {
        /// The received class ID.
        class_id: u16,
        /// The received method ID.
        method_id: u16,
    },
    /// Only the other peer may send this method.
    #[error("unimplemented method")]
    WrongDirection {
        /// The method, such as `basic.deliver`.
        name: &'static str,
        /// The received class ID.
        class_id: u16,
        /// The received method ID.
        method_id: u16,
    },
    /// The header has a property flag that class `basic` does not define.
    #[error("content header has unknown properties: flags {flags:#06x}")]
    UnknownProperty {
        /// All received flags.
        flags: u16,
    },
    /// The weight in a content header is not 0.
    #[error("content header has weight {weight} instead of 0")]
    WeightNotZero {
        /// The received weight.
        weight: u16,
    },
}

impl DecodeError {
    /// Returns the reply code to close the connection with, which is always [`Severity::Hard`].
    ///
    /// RabbitMQ differs in one case: it uses 501 for invalid UTF-8 in a method without content.
    pub const fn reply_code(&self) -> ReplyCode {
        match self {
            Self::Truncated { .. } | Self::TrailingBytes { .. } => ReplyCode::FrameError,
            Self::NotUtf8 { .. } | Self::UnknownProperty { .. } => ReplyCode::SyntaxError,
            Self::Table(error) => error.reply_code(),
            Self::UnknownMethod { .. } => ReplyCode::NotImplemented,
            Self::WrongDirection { .. } => ReplyCode::CommandInvalid,
            Self::WeightNotZero { .. } => ReplyCode::UnexpectedFrame,
        }
    }
}

/// Errors from decoding or validating a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    /// An entry extends past the end of its table.
    #[error("field table: an entry is truncated")]
    Truncated,
    /// RabbitMQ does not define this type.
    #[error("field table: unknown type octet {0:#04x}")]
    UnknownType(u8),
    /// The name of an entry is not UTF-8.
    #[error("field table: a name is not UTF-8")]
    NameNotUtf8,
    /// A floating-point value is infinite or not a number. RabbitMQ does not support these values
    /// either.
    #[error("field table: a floating point value is not finite")]
    NotFinite,
    /// The table is nested deeper than [`TableLimits::depth`](crate::TableLimits::depth).
    #[error("field table: nested deeper than {limit} levels")]
    TooDeep {
        /// The exceeded limit.
        limit: usize,
    },
    /// The table has more entries than [`TableLimits::entries`](crate::TableLimits::entries).
    #[error("field table: more than {limit} entries")]
    TooManyEntries {
        /// The exceeded limit.
        limit: usize,
    },
    /// The table is longer than [`TableLimits::bytes`](crate::TableLimits::bytes).
    #[error("field table: {size} bytes, more than {limit}")]
    TooLarge {
        /// Length of the table in bytes.
        size: usize,
        /// The exceeded limit.
        limit: usize,
    },
}

impl TableError {
    /// Returns the reply code to close the connection with: 541 if RabbitMQ couldn't decode the
    /// table either, 502 for an invalid name, and 506 for an exceeded limit.
    pub const fn reply_code(&self) -> ReplyCode {
        match self {
            Self::Truncated | Self::UnknownType(_) | Self::NotFinite => ReplyCode::InternalError,
            Self::NameNotUtf8 => ReplyCode::SyntaxError,
            Self::TooDeep { .. } | Self::TooManyEntries { .. } | Self::TooLarge { .. } => {
                ReplyCode::ResourceError
            }
        }
    }
}
