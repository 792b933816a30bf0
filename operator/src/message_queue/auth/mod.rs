//! Authentication: the default user, CA certificates for token issuers, and the brokers' access to the TokenReview API.

pub mod default_user;
pub mod issuer_ca;
pub mod token_reviews;
