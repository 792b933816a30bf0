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
mod long;
mod memory;
mod misdirected;
mod paging;
mod shared_state;
mod soak;
mod volume;
