//! Killed brokers, failing disks and full disks. No confirmed message may be lost, and no unknown
//! message may appear.

mod amplification;
mod busy_consumers;
mod cluster;
mod cluster_volumes;
mod copies;
mod corrupt_nodes;
mod dead_letters;
mod disk;
mod fanout;
mod flipped_bits;
mod flood;
mod histories;
mod kills;
mod load;
mod memory;
mod misdirected;
mod paging;
mod rabbitmq;
mod shared_state;
mod volume;
