//! Session tests with a real topology and real shards, but without sockets and clock.

mod acknowledge;
mod attributes;
mod blocked;
mod channel;
mod confirm;
mod consume;
mod content;
mod credentials;
mod declare;
mod direct_reply;
mod handshake;
mod keep_addresses;
mod permissions;
mod prefetch;
mod publish_once;
mod sender_selected;
mod statistics;
mod stream;
mod test_broker;
mod time;
mod timeout;
mod trace;
mod transaction;
