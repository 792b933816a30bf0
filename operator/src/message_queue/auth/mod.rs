//! Credentials: the default user, CA certificates of token issuers, and the right of brokers to
//! review tokens.

pub mod default_user;
pub mod issuer_ca;
pub mod token_reviews;
